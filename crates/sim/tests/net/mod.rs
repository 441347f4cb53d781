//! The network stack and its protocols.

mod configuration;
mod dhcp;
mod dhcp_network;
mod fabric;
mod network;
mod tcp_peer;
mod time;
mod tls;
