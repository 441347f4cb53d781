//! The HTTP API, the SSH server, the guest agent and the status page.

pub mod agent;
pub(crate) mod ssh;
pub mod web;
