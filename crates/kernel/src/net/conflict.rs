//! Conflict detection for static IPv4 addresses (RFC 5227, 2.4).
//!
//! An address is defended with an ARP announcement, at most every ten seconds so that two conflicting hosts do not
//! flood the link. DHCP clients defend their own addresses.

use core::net::Ipv4Addr;
use rayos_base::time::{Duration, Instant};
use smoltcp::wire::EthernetAddress;

const DEFEND_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{mac} claims this machine's address {address}; one of the two needs another")]
pub struct AddressConflict {
    pub address: Ipv4Addr,
    /// The conflicting host.
    pub mac: EthernetAddress,
}

#[derive(Default)]
pub struct AddressDefence {
    defended_at: Option<Instant>,
    unlogged: Option<AddressConflict>,
}

impl AddressDefence {
    /// Returns whether to defend the address now.
    pub fn on_claim(&mut self, now: Instant, conflict: AddressConflict) -> bool {
        let is_due = self
            .defended_at
            .is_none_or(|before| now.since(before) >= DEFEND_INTERVAL);
        if is_due {
            self.defended_at = Some(now);
            self.unlogged = Some(conflict);
        }
        is_due
    }

    /// Takes the conflict that has not been logged yet.
    pub const fn take_unlogged(&mut self) -> Option<AddressConflict> {
        self.unlogged.take()
    }
}
