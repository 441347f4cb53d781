//! Tests of the HTTP API and the SSH server with stock clients.

mod dashboard;
mod openapi;
mod ssh;
