//! The network stack, from NIC frames to connection byte streams.
//!
//! `Network` owns the components: `NicLinks` (NIC state), `Stack` (everything below TCP), TCP, TLS, QUIC, mDNS and
//! `Netio` (virtual networks). Each borrows only the components that it uses. In each tick the kernel calls
//! `receive`, `step` and `transmit`, passing the NICs and the device handlers.
//!
//! To send between these calls, borrow a `Tx` from `Network::tx`. It builds packets directly in the NIC's frames; the
//! device is notified when `transmit` flushes. `Tx` is TCP's `SegmentSink` and UDP's send path.

mod attachments;
mod commands;
mod devices;
pub(crate) mod directory;
pub mod fabric;
mod mdns;
mod netio;
pub mod network;
mod quic_sockets;
mod resources;
mod saved_lease;
mod service_sockets;
pub mod services;
mod subsystem;
pub mod tls;

use crate::subsystem::uses;
pub use commands::ping::report as report_ping;
pub(crate) use network::Network;
pub use subsystem::ENTRY;

uses!(Network);
