//! Other machines that claim a fixed address of ours (RFC 5227, 2.4).
//!
//! The address is defended: all are told again whose it is, but not more often than every ten
//! seconds, so that two that insist do not flood the link. DHCP clients look after theirs.

use core::fmt;
use core::net::Ipv4Addr;
use rayos_base::time::{Duration, Instant};
use smoltcp::wire::EthernetAddress;

const DEFEND_EVERY: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Conflict {
    pub address: Ipv4Addr,
    /// Who claims it.
    pub hardware: EthernetAddress,
}

#[derive(Default)]
pub struct Conflicts {
    defended_at: Option<Instant>,
    news: Option<Conflict>,
}

impl Conflicts {
    /// Is the address to be defended now?
    pub fn on_claim(&mut self, now: Instant, conflict: Conflict) -> bool {
        let is_due = self
            .defended_at
            .is_none_or(|before| now.since(before) >= DEFEND_EVERY);
        if is_due {
            self.defended_at = Some(now);
            self.news = Some(conflict);
        }
        is_due
    }

    /// What the log does not say yet.
    pub const fn take_news(&mut self) -> Option<Conflict> {
        self.news.take()
    }
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { address, hardware } = self;
        write!(
            f,
            "{hardware} claims this machine's address {address}; one of the two needs another"
        )
    }
}
