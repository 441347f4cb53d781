//! The directories of projects, which every node serves as `/projects/NAME`.
//!
//! A project's directory is an ext4 volume, so it is read through a sandbox. Only its home can mount the volume. The
//! home is wherever the services that mount the volume run, so it can change between two requests.
//!
//! `ProjectFile` is the client. It sends each request to the `DirectoryServer` of the home, over the cluster's network
//! if that is another node, and repeats the request if the home has changed.

pub(crate) mod client;
pub(crate) mod commands;
pub(super) mod forward;
pub(crate) mod server;
pub(crate) mod sync;

pub use server::{DirectoryReply, DirectoryRequest};
