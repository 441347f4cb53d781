//! The HTTP API and the SSH server.

mod http;
mod ssh;
