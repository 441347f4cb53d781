//! The mesh between third-party clients and servers.

mod clients;
mod tls;
