//! The directories of projects, which every node serves as `/projects/NAME`.
//!
//! A project's *directory* holds the sources of its bind mounts. It is an ext4 volume, which only a Linux virtual
//! machine can read, and only on one node at a time: the directory's *home*. The home is the node of the services that
//! mount the volume, so it can change between two requests.
//!
//! `ProjectFile` is the client. It sends each request to the `DirectoryServer` of the home, over the cluster's network
//! if that is another node, and repeats the request if the home has changed.

pub(crate) mod client;
pub(crate) mod commands;
pub(super) mod forward;
pub(crate) mod server;
pub(crate) mod sync;

pub use server::{DirectoryReply, DirectoryRequest};
