//! Line editor tests: scripted sessions and random input.

mod guarantees;
mod rig;
mod sessions;
mod storm;
mod terminal;
