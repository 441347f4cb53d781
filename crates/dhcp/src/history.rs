//! The recent events of a client.

use crate::limits::DHCP_HISTORY_MAX;
use core::net::Ipv4Addr;
use rayos_base::fixed::Ring;
use rayos_base::metric::Usage;
use rayos_base::time::Instant;

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum DhcpEventKind {
        Discovered => "discover sent",
        Offered => "offer received",
        Requested => "request sent",
        Acknowledged => "acknowledged",
        Refused => "refused by the server",
        Declined => "decline sent",
        Released => "release sent",
        Informed => "inform sent",
        Probed => "address probed",
        Bound => "bound",
        Renewed => "lease extended",
        Expired => "lease expired",
        /// Another host uses the address.
        Conflict => "address conflict",
        /// The address was announced again because another host claimed it.
        Defended => "address defended",
        LinkLocal => "link-local address",
        LinkUp => "link up",
        LinkDown => "link down",
        /// All retransmissions went unanswered.
        Unanswered => "no answer",
        /// Too many failures in a row; the client waits.
        Failed => "too many failures",
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DhcpEvent {
    pub at: Instant,
    pub kind: DhcpEventKind,
    pub transaction: Option<u32>,
    pub address: Option<Ipv4Addr>,
    pub server: Option<Ipv4Addr>,
    /// Number of consecutive occurrences, including this one.
    pub times: u32,
}

/// The latest `DHCP_HISTORY_MAX` events; consecutive duplicates are merged.
#[derive(Clone, Debug, Default)]
pub struct DhcpHistory {
    events: Ring<DhcpEvent, DHCP_HISTORY_MAX>,
}

impl DhcpHistory {
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &DhcpEvent> {
        self.events.iter()
    }

    pub(crate) fn usage(&self) -> Usage {
        usage!(DHCP_HISTORY_MAX, used: self.events.len()).ring()
    }

    /// Records the event, or counts it as a repeat of the newest.
    pub(crate) fn push(&mut self, event: DhcpEvent) {
        let is_repeat = |newest: &&DhcpEvent| {
            let retimed = DhcpEvent {
                at: event.at,
                times: event.times,
                ..**newest
            };
            retimed == event
        };
        match self.events.newest().filter(is_repeat) {
            Some(newest) => {
                let times = newest.times.saturating_add(1);
                self.events.replace_newest(DhcpEvent { times, ..event });
            }
            None => self.events.push(event),
        }
    }
}
