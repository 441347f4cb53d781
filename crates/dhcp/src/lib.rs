//! DHCP client: obtains, renews and releases an IPv4 address.
//!
//! RFC 2131 and 2132 with the address conflict detection of RFC 5227, client
//! identifiers of RFC 4361, classless routes of RFC 3442 and, as long as no server
//! answers, a link-local address of RFC 3927.
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod client;
mod clients;
mod conflict;
mod counters;
mod domain_names;
mod emit;
mod events;
mod history;
mod lease;
mod link_local;
mod messages;
mod options;
mod output;
mod parameters;
mod replies;
mod state;
mod timing;
mod view;
mod wire;

pub use client::DhcpClient;
pub use clients::{DhcpClients, DhcpCommand, DhcpInterfaceView, DhcpInterfaces, InterfaceName};
pub use counters::{DhcpError, DhcpErrorCounts};
pub use history::{DhcpEvent, DhcpEventKind, DhcpHistory};
pub use lease::{LEASE_INFINITE, LEASE_ROUTES_TOTAL_MAX, LEASE_SECONDS_MIN, Lease, LeaseTimes};
pub use options::code;
pub use parameters::{DhcpParameters, LeaseAddresses, LeaseName, LeasedRoute};
pub use view::{DhcpClientView, DhcpMessageCounts};
pub use wire::{
    CLIENT_MESSAGE_BYTES_MAX, CLIENT_PORT, COOKIE, DhcpMessage, DhcpMessageType, HEADER_BYTES,
    MESSAGE_BYTES_MIN, SERVER_PORT,
};

use core::net::Ipv4Addr;
use rayos_base::fixed::{Outbox, Vec};
use rayos_base::limits::DHCP_OUTPUTS_MAX;

/// What a client does in one step.
pub type DhcpOutputs = Outbox<DhcpOutput, DHCP_OUTPUTS_MAX>;

/// Who a client is; the same after every boot.
#[derive(Clone, Debug)]
pub struct DhcpIdentity {
    pub hardware_address: [u8; 6],
    /// Type 255, IAID, DUID (RFC 4361 6.1).
    pub client_id: Vec<u8, 32>,
    /// What it would like to be called; may be empty.
    pub host_name: LeaseName,
}

impl DhcpIdentity {
    /// `machine` is the hardware address by which the whole machine is known, `interface` the
    /// number of the interface on it.
    pub fn new(
        hardware_address: [u8; 6],
        machine: [u8; 6],
        interface: u32,
        host_name: &str,
    ) -> Self {
        let mut client_id = Vec::new();
        let [a, b, c, d] = interface.to_be_bytes();
        let [m, a1, a2, a3, a4, a5] = machine;
        // A DUID of type 3: by the address of an Ethernet (type 1) port.
        let bytes = [255, a, b, c, d, 0, 3, 0, 1, m, a1, a2, a3, a4, a5];
        let pushed = client_id.extend_from_slice(&bytes);
        invariant!(
            pushed.is_ok(),
            "a client identifier of 15 bytes has no room"
        );
        Self {
            hardware_address,
            client_id,
            host_name: LeaseName::truncated(host_name),
        }
    }
}

/// Where a datagram came from: the source of its frame and of its IP packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DhcpSource {
    pub hardware_address: [u8; 6],
    pub address: Ipv4Addr,
}

#[derive(Clone, Copy, Debug)]
pub enum DhcpInput<'a> {
    /// The interface is to have an address; one that it had before is asked for again.
    Start {
        previous_address: Option<Ipv4Addr>,
    },
    LinkUp,
    LinkDown,
    /// The payload of a UDP datagram for port 68, to the interface's hardware address or to all.
    Datagram {
        bytes: &'a [u8],
        sender: DhcpSource,
    },
    /// An ARP packet on the link, request or reply, whomever it is for.
    ArpSeen {
        sender_mac: [u8; 6],
        sender_ip: Ipv4Addr,
        target_ip: Ipv4Addr,
    },
    /// Asks for a new lease time now, or for a lease.
    Renew,
    /// Gives the address back; `Renew` or `Start` begin anew.
    Release,
    /// Asks for the parameters of the network only; `address` is the one set by hand where
    /// none is leased.
    Inform {
        address: Option<Ipv4Addr>,
    },
    /// A deadline has come.
    Timer,
}

#[derive(Clone, Debug)]
pub enum DhcpOutput {
    /// A datagram from port 68 to port 67. `source` is to be used as it is, even if the
    /// interface does not have it (any more).
    SendDatagram {
        source: Ipv4Addr,
        destination: Ipv4Addr,
        repr: DhcpMessage,
    },
    /// An ARP request for the address, from 0.0.0.0.
    ArpProbe { address: Ipv4Addr },
    /// An ARP request for the address from itself, to all.
    ArpAnnounce { address: Ipv4Addr },
    /// The interface has this address and these parameters, instead of what it had.
    Configure(Lease),
    /// The interface has this address in 169.254.0.0/16, with no router.
    ConfigureLinkLocal { address: Ipv4Addr },
    /// The interface no longer has this address.
    Deconfigure { address: Ipv4Addr },
    /// An answer to `Inform` on an interface whose address was set by hand.
    Informed(DhcpParameters),
    /// Something that `history` shows and the log may want.
    History(DhcpEvent),
}

/// Puts it into the outbox; no step has more to say than fits, and what does not is counted there.
fn put(out: &mut DhcpOutputs, output: DhcpOutput) {
    let _ = out.push(output);
}

#[cfg(test)]
mod tests;
