//! Simulated DHCP: correct and faulty servers, and a link to test clients on.

mod host;
mod link;
mod server;

pub use host::DhcpHost;
pub(crate) use host::ipv4_packet;
pub use link::ClientChecker;
pub use link::Link;
pub use server::Fault;
pub use server::{Binding, DhcpReply, DhcpServer};
