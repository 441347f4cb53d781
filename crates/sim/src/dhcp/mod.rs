//! Simulated DHCP: correct and faulty servers, and a link to test clients on.

mod checker;
mod faults;
mod host;
mod link;
mod server;

pub use checker::Checker;
pub use faults::Fault;
pub use host::DhcpHost;
pub use link::Link;
pub use server::{Binding, DhcpReply, DhcpServer};
