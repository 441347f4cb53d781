//! The promises of the policy, for the built-in one and random ones.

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
