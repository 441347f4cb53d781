//! The HTTP API and the SSH server.

mod http;
pub mod lab;
mod openapi;
mod ssh;
pub mod ssh_logins;
