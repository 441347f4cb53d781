//! The network stack against other implementations.

mod acme;
mod mail;
mod names;
mod quic;
mod tls;
mod virtual_networks;
