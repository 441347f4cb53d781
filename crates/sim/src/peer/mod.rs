//! A host running smoltcp: an independent peer for the kernel's TCP.

mod device;
mod stack;

pub use stack::Peer;
