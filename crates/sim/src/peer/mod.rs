//! A host running smoltcp: an independent peer for the kernel's TCP.

mod device;
mod http;
mod stack;

pub use http::Response;
pub use stack::Peer;
