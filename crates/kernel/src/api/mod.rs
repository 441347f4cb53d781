//! The HTTP API, the SSH server, the guest agent and the status page.
//!
//! Each request becomes a command line, which a worker feeds to its own shell session, relaying the response. The shell
//! and the API therefore share the same handlers.

pub mod agent;
mod commands;
mod credentials;
pub mod limits;
pub mod line;
mod live;
mod openapi;
mod origin;
mod page;
mod route;
mod service;
pub(crate) mod ssh;
mod terminal;
#[cfg(test)]
mod tests;
pub(crate) mod web;
mod worker;

pub use credentials::ApiAuthError;
pub use service::Api;
