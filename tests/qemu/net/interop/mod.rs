//! The network stack against other implementations.

mod names;
mod quic;
mod tls;
mod virtual_networks;
