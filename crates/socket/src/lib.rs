//! Addresses, packet buffers, socket traits and congestion control.
//!
//! Protocols use [`stream::Streams`] and [`datagram::DatagramSockets`], so they run on the kernel's network stack or,
//! in tests, in memory. A [`packet::Endpoint`] is an address and a port, and a [`packet_buffer::PacketBuffer`] holds
//! one frame. TCP and QUIC share [`cubic`].
//!
//! ```
//! use rayos_socket::stream::{Streams, memory::MemoryStreams};
//!
//! let mut streams = MemoryStreams::default();
//! let client = streams.dial(7);
//! streams.write(client, b"hello");
//! let server = streams.accept(7).unwrap();
//! assert_eq!(streams.readable(server), b"hello");
//! streams.consume(server, 5);
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

pub mod address;
pub mod checksum;
pub mod cubic;
pub mod datagram;
pub mod fairness;
pub mod ip;
pub mod lists;
pub mod packet;
pub mod packet_buffer;
pub mod rtt;
mod slow_start;
pub mod stream;
