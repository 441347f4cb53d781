//! The mesh between other clients and servers.

mod clients;
mod tls;
