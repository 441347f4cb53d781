//! The HTTP and Docker APIs, the SSH server, the guest agent, the status page.

pub mod agent;
pub mod docker;
pub(crate) mod ssh;
pub mod web;
