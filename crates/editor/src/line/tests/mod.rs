//! Keys in, screen out; and storms of bytes that leave a prompt.

mod guarantees;
mod rig;
mod sessions;
mod storm;
mod terminal;
