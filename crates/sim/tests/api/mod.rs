//! The HTTP API and the SSH server.

pub mod docker_client;
mod docker_lifecycle;
mod docker_streams;
mod docker_tls;
mod http;
pub mod lab;
pub mod login;
mod openapi;
mod ssh;
pub mod ssh_logins;
