//! The promises of the policy, for the built-in one and random ones.

mod changes;
mod digest;
mod explain;
mod first_match;
mod reference;
mod rig;
mod shipped;
mod speed;
mod transitions;
mod words;
