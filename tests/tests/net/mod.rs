//! The network stack and its protocols.

mod attack;
mod dhcp;
mod forwarding_cores;
mod laboratory;
mod names;
mod network;
mod quic;
pub mod tls;
mod virtual_networks;
