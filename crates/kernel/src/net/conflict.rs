//! Other machines that claim a fixed address of ours (RFC 5227, 2.4).
//!
//! The address is defended: all are told again whose it is, but not more often than every ten
//! seconds, so that two that insist do not flood the link. DHCP clients look after theirs.

use core::fmt;
use core::net::Ipv4Addr;
use rayos_base::time::{Duration, Instant};
use smoltcp::wire::EthernetAddress;

const DEFEND_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AddressConflict {
    pub address: Ipv4Addr,
    /// Who claims it.
    pub mac: EthernetAddress,
}

#[derive(Default)]
pub struct AddressDefence {
    defended_at: Option<Instant>,
    unlogged: Option<AddressConflict>,
}

impl AddressDefence {
    /// Is the address to be defended now?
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

    /// What the log does not say yet.
    pub const fn take_unlogged(&mut self) -> Option<AddressConflict> {
        self.unlogged.take()
    }
}

impl fmt::Display for AddressConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { address, mac } = self;
        write!(
            f,
            "{mac} claims this machine's address {address}; one of the two needs another"
        )
    }
}
