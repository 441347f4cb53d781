//! IPv4 and IPv6: everything between Ethernet frames and TCP.
//!
//! [`stack::Stack`] holds the state. For each call, the caller lends it the time and the NICs (`nics`), which gives an
//! [`rx::Rx`] to receive frames and run timers, or a [`tx::Tx`] to send. Packets are parsed and built in the NICs' frames.
//!
//! Interfaces to other engines:
//!
//! - `rayos_tcp`: `on_segment` for every segment that the firewall allows, `transmit`, `next_deadline`,
//!   and `on_unreachable` for ICMP errors.
//! - `rayos_dhcp`: one state machine per interface. Its inputs are UDP payloads, link changes and
//!   ARP packets; its outputs are payloads to send and addresses to probe, use or drop.
//! - `rayos_firewall`: `check` returns a verdict for each complete IP packet.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod arp;
pub mod cluster_address;
pub mod counters;
mod dhcp;
mod discovery;
pub mod floating;
pub mod forwarding;
pub mod frame_port;
pub mod handoff;
mod host;
mod icmp;
pub mod interface;
pub mod limits;
mod link_peers;
pub mod mdns;
mod neighbours;
pub mod nics;
pub mod ping;
mod reassembly;
mod routers;
pub mod routes;
pub mod rx;
pub mod segmentation;
mod slaac;
pub mod stack;
#[cfg(test)]
mod tests;
pub mod transport;
pub mod tx;
pub mod udp;
pub mod uplink;
pub mod vm_nics;
