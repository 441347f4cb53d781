//! The HTTP API and the SSH server.

mod http;
mod interop;
mod ssh;
