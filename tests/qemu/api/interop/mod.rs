//! Tests of the HTTP API and the SSH server with stock clients.

mod openapi;
mod ssh;
