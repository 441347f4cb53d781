//! L7: the HTTP API, the SSH server, the guest agent and the status page.
//!
//! A request becomes a command line; a worker types it into a shell session of its own
//! and passes the session's answer on. So what a person sees and what a program gets
//! comes from the same handlers.

pub mod agent;
mod commands;
mod credentials;
pub mod line;
mod live;
mod origin;
mod page;
mod route;
mod service;
pub mod ssh;
mod terminal;
#[cfg(test)]
mod tests;
mod upload;
pub mod web;
mod worker;

pub use credentials::ApiAuthError;
pub use service::Api;
