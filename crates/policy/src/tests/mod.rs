//! Tests of the built-in policy and of random policies.

mod builtin;
mod changes;
mod digest;
mod explain;
mod first_match;
mod parser;
mod reference;
mod rig;
mod speed;
mod transitions;
