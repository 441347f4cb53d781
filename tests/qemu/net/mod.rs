//! The network stack and its protocols.

mod attack;
mod dhcp;
mod forwarding_cores;
mod https;
mod interop;
mod laboratory;
mod network;
