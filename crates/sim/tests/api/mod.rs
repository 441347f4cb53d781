//! The HTTP API and the SSH server.

mod ssh;
