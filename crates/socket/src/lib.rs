//! Addresses, packet buffers, socket traits and congestion control.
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
pub mod packet;
pub mod packet_buffer;
pub mod rtt;
mod slow_start;
pub mod stream;
