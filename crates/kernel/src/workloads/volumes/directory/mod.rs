//! The directories of projects, which every node serves as `/projects/NAME`.
//!
//! A project's *directory* holds the sources of its bind mounts. It is an ext4 volume, so it is read through a Linux
//! virtual machine. Only one node at a time can mount the volume; that node is the directory's *home*. The home is
//! wherever the services that mount the volume run, so it can change between two requests.
//!
//! `ProjectFile` is the client. It sends each request to the `DirectoryServer` of the home, over the cluster's network
//! if that is another node, and repeats the request if the home has changed.

pub(crate) mod client;
pub(crate) mod commands;
pub(super) mod forward;
pub(crate) mod server;
pub(crate) mod sync;

pub use server::{DirectoryReply, DirectoryRequest};
