//! The network stack, from NIC frames to connection byte streams.
//!
//! `Network` owns the components: `NicLinks` (NIC state), `Stack` (everything below TCP), TCP, TLS, QUIC, mDNS and the
//! `Fabric` of virtual networks. Each borrows only the components that it uses. In each tick the kernel calls
//! `receive`, `step` and `transmit`, passing the NICs and the device handlers.
//!
//! To send between these calls, borrow a `Tx` from `Network::tx`. It builds packets directly in the NIC's frames; the
//! device is notified when `transmit` flushes. `Tx` is TCP's `SegmentSink` and UDP's send path.
//!
//! Interfaces to the engine crates:
//!
//! - `rayos_tcp`: `on_segment` for every segment that the firewall allows, `transmit`, `next_deadline`,
//!   and `on_unreachable` for ICMP errors.
//! - `rayos_dhcp`: one state machine per interface. Its inputs are UDP payloads, link changes and
//!   ARP packets; its outputs are payloads to send and addresses to probe, use or drop.
//! - `rayos_firewall`: `check` returns a verdict for each complete IP packet.

pub(crate) mod arp;
mod commands;
pub(crate) mod counters;
mod dhcp;
pub(crate) mod directory;
mod discovery;
pub mod fabric;
mod floating;
pub(crate) mod frame_port;
mod icmp;
pub(crate) mod interface;
pub(crate) mod limits;
pub mod mdns;
pub(crate) mod neighbours;
pub mod network;
pub mod ntp;
pub(crate) mod ping;
mod quic_sockets;
pub(crate) mod reassembly;
mod resources;
pub(crate) mod routers;
pub(crate) mod routes;
pub(crate) mod rx;
mod segmentation;
pub(crate) mod service_sockets;
pub mod services;
pub(crate) mod slaac;
pub(crate) mod stack;
mod subsystem;
pub mod tls;
pub mod transport;
pub(crate) mod tx;
pub mod udp;
pub(crate) mod vm_nics;

#[cfg(test)]
mod tests;

pub use ping::report as report_ping;
pub use subsystem::ENTRY;
