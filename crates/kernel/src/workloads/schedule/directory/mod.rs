//! The directories of projects, which every node serves as `/projects/NAME`.
//!
//! A directory is an ext4 volume, which only Linux reads, and only on one node: its home. A `client` sends each request
//! to the `server` of that node, if necessary through `forward`.

pub(crate) mod client;
pub(crate) mod commands;
pub mod forward;
pub(super) mod server;
pub(crate) mod sync;
