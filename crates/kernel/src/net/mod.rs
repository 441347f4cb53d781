//! L3: the network, from the frame of a port to the byte of a connection.
//!
//! `Network` owns everything; the kernel owns it and calls, in each tick,
//! `receive`, `step` and `transmit`, each with the ports and the device handlers.
//!
//! Whoever wants to send between these calls borrows an `Outlet` from `Network::outlet`:
//! it builds packets in place in frames of the port, and the device hears of them when
//! `transmit` flushes. It is the `SegmentSink` of TCP and the way out of UDP.
//!
//! What is expected of the neighbours in this folder:
//!
//! - TCP: `receive(now, &Arrival, &mut dyn SegmentSink)` for every segment that the
//!   firewall let in, `step(now, &mut dyn SegmentSink)`, `next_deadline()`, and
//!   `on_unreachable(now, local, remote)` when a host on the way says so.
//! - DHCP: one machine an interface. Its packets are UDP payloads that come by
//!   reference; it hears of the link, of ARP packets about its candidate address,
//!   and answers with payloads to send, addresses to probe, to use and to drop.
//! - Firewall: `check(now, &PacketFacts, is_connected) -> verdict` for each whole IP packet.

pub mod advertisement;
mod arp;
mod commands;
pub mod conflict;
pub mod counters;
mod datagrams;
mod dhcp;
pub mod directory;
mod discovery;
pub mod fabric;
mod floating;
pub mod frame_port;
mod icmp;
pub mod interface;
pub mod ip;
mod links;
pub mod mdns;
pub mod neighbours;
pub mod network;
pub mod nics;
pub mod ntp;
pub mod path_mtu;
mod persist;
pub mod ping;
mod ping_operation;
mod quic_sockets;
pub mod reassembly;
mod reject;
pub mod routers;
pub mod routes;
pub mod rx;
mod scatter_gather;
mod segmentation;
pub mod service_sockets;
pub mod services;
pub mod slaac;
pub mod stack;
mod subsystem;
mod timers;
pub mod tls;
pub mod transport;
pub mod tx;
pub mod udp;
pub mod unreachable;
pub mod view;
pub mod vm_nics;

#[cfg(test)]
mod tests;

pub use ping_operation::report as report_ping;
pub use subsystem::ENTRY;
