//! DHCP client: obtains, renews and releases an IPv4 address.
//!
//! The client implements RFC 2131 and 2132, with address conflict detection (RFC 5227), client identifiers (RFC 4361)
//! and classless routes (RFC 3442). While no server answers, it keeps its last lease, or else uses a link-local
//! address (RFC 3927).
//!
//! [`DhcpClient`] serves one interface and does no I/O: each step turns a [`DhcpInput`] into [`DhcpOutput`]s for the
//! caller to carry out. [`DhcpClients`] holds the clients of all interfaces.
//!
//! ```
//! use rayos_base::time::Instant;
//! use rayos_dhcp::{DhcpClient, DhcpIdentity, DhcpInput, DhcpMessageType, DhcpOutput, DhcpOutputs};
//!
//! let (mac, seed) = ([2, 0, 0, 0, 0, 1], 1);
//! let mut client = DhcpClient::new(DhcpIdentity::new(mac, mac, 0, "node1"), seed);
//! let mut out = DhcpOutputs::new();
//! client.step(Instant::ZERO, DhcpInput::Start { previous_address: None }, &mut out);
//! client.step(Instant::ZERO, DhcpInput::LinkUp, &mut out);
//!
//! let sent = core::iter::from_fn(|| out.pop()).find_map(|output| match output {
//!     DhcpOutput::SendDatagram { repr, .. } => Some(repr.kind),
//!     _ => None,
//! });
//! assert_eq!(sent, Some(DhcpMessageType::Discover));
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod client;
mod clients;
mod conflict;
mod domain_names;
mod lease;
pub mod limits;
mod link_local;
mod messages;
mod parameters;
mod replies;
mod state;
mod timing;
mod unconfirmed;
mod wire;

pub use client::DhcpClient;
pub use client::{DhcpClientView, DhcpMessageCounts};
pub use clients::{DhcpClients, DhcpCommand, DhcpInterfaceView, InterfaceName};
pub use lease::{LEASE_INFINITE, Lease, LeaseTimes};
pub use parameters::{DhcpParameters, LeaseAddresses, LeaseName, LeasedRoute};
pub use replies::{DhcpError, DhcpErrorCounts};
pub use state::{DhcpEvent, DhcpEventKind, DhcpHistory};
pub use wire::code;
pub use wire::{
    CLIENT_MESSAGE_BYTES_MAX, CLIENT_PORT, DhcpMessage, DhcpMessageType, HEADER_BYTES,
    MAGIC_COOKIE, SERVER_PORT,
};

use crate::limits::DHCP_OUTPUTS_MAX;
use core::net::Ipv4Addr;
use rayos_base::fixed::{Outbox, Vec};
use rayos_base::time::Duration;

/// The outputs of one client step.
pub type DhcpOutputs = Outbox<DhcpOutput, DHCP_OUTPUTS_MAX>;

/// The identity of a client; stable across reboots.
#[derive(Clone, Debug)]
pub struct DhcpIdentity {
    pub hardware_address: [u8; 6],
    /// The client identifier (RFC 4361 6.1). It consists of the type byte 255, the interface's ID (IAID) and the
    /// machine's ID (DUID).
    pub client_id: Vec<u8, 32>,
    /// The requested host name; may be empty.
    pub host_name: LeaseName,
}

impl DhcpIdentity {
    /// Creates an identity from the MAC address that identifies the machine (DUID) and the interface number (IAID).
    pub fn new(
        hardware_address: [u8; 6],
        machine: [u8; 6],
        interface: u32,
        host_name: &str,
    ) -> Self {
        let mut client_id = Vec::new();
        let [a, b, c, d] = interface.to_be_bytes();
        let [m, a1, a2, a3, a4, a5] = machine;
        // DUID-LL (type 3) with hardware type Ethernet (1).
        let bytes = [255, a, b, c, d, 0, 3, 0, 1, m, a1, a2, a3, a4, a5];
        let pushed = client_id.extend_from_slice(&bytes);
        invariant!(pushed.is_ok(), "a 15-byte client identifier does not fit");
        Self {
            hardware_address,
            client_id,
            host_name: LeaseName::truncated(host_name),
        }
    }
}

/// The source MAC and IP addresses of a datagram.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DhcpSource {
    pub hardware_address: [u8; 6],
    pub address: Ipv4Addr,
}

#[derive(Clone, Copy, Debug)]
pub enum DhcpInput<'a> {
    /// Starts acquiring an address, requesting the previous one if there is one.
    Start {
        previous_address: Option<Ipv4Addr>,
    },
    /// Uses a lease from before the boot, unless a server has answered. `saved` is from `Lease::to_saved`, and `age`
    /// is the time since the lease was obtained.
    Restore {
        saved: &'a [u8],
        age: Duration,
    },
    LinkUp,
    LinkDown,
    /// The payload of a UDP datagram for port 68, sent to the interface's MAC address or broadcast.
    Datagram {
        bytes: &'a [u8],
        sender: DhcpSource,
    },
    /// Any ARP request or reply seen on the link.
    ArpSeen {
        sender_mac: [u8; 6],
        sender_ip: Ipv4Addr,
        target_ip: Ipv4Addr,
    },
    /// Renews the lease now, or requests one.
    Renew,
    /// Releases the address; `Renew` restarts the client.
    Release,
    /// Requests only the network parameters. `address` is the static address, used if none is leased.
    Inform {
        address: Option<Ipv4Addr>,
    },
    /// A deadline has passed.
    Timer,
}

#[derive(Clone, Debug)]
pub enum DhcpOutput {
    /// Send a datagram from port 68 to port 67. `source` must be used even if the interface does not have that address.
    SendDatagram {
        source: Ipv4Addr,
        destination: Ipv4Addr,
        repr: DhcpMessage,
    },
    /// Send an ARP request for the address, with 0.0.0.0 as the sender.
    ArpProbe { address: Ipv4Addr },
    /// Broadcast an ARP request with the address as both sender and target.
    ArpAnnounce { address: Ipv4Addr },
    /// Replace the interface's address and parameters with those of the lease.
    Configure(Lease),
    /// The lease in use has just expired, or ends at another time now.
    LeaseTimesChanged,
    /// Assign this address in 169.254.0.0/16, with no router.
    ConfigureLinkLocal { address: Ipv4Addr },
    /// Remove this address from the interface.
    Deconfigure { address: Ipv4Addr },
    /// The reply to `Inform` on an interface with a static address.
    Informed(DhcpParameters),
}

/// Queues an output. The outbox is large enough for any step and counts overflows.
fn put(out: &mut DhcpOutputs, output: DhcpOutput) {
    let _ = out.push(output);
}

#[cfg(test)]
mod tests;
