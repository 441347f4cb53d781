//! The state of a client, and its recent events.

use crate::conflict::{Defence, Probe};
use crate::lease::Lease;
use crate::limits::DHCP_HISTORY_MAX;
use crate::timing;
use core::net::Ipv4Addr;
use rayos_base::fixed::Ring;
use rayos_base::metric::Usage;
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};

#[derive(Clone, Debug)]
pub(crate) enum State {
    /// Waits to start discovery at `wake_at`. That time is `None` until the link is up and `Start` has arrived.
    Init {
        wake_at: Option<Instant>,
    },
    /// Waits for offers. An offer from a server that failed earlier is kept as a fallback.
    Selecting {
        exchange: Exchange,
        fallback: Option<Offer>,
    },
    Requesting {
        exchange: Exchange,
        offer: Offer,
    },
    /// Requests the previous address.
    InitReboot {
        exchange: Exchange,
        address: Ipv4Addr,
    },
    /// Checks by ARP that the address is free.
    Probing {
        lease: Lease,
        probe: Probe,
    },
    Bound {
        held: ActiveLease,
    },
    Renewing {
        held: ActiveLease,
        exchange: Exchange,
    },
    Rebinding {
        held: ActiveLease,
        exchange: Exchange,
    },
    Released,
    Declined {
        until: Instant,
    },
    Error {
        reason: &'static str,
        until: Instant,
    },
}

/// A lease whose address is in use.
#[derive(Clone, Debug)]
pub(crate) struct ActiveLease {
    pub lease: Lease,
    pub defence: Defence,
}

/// An offered address and the server that offered it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Offer {
    pub address: Ipv4Addr,
    pub server: Ipv4Addr,
    pub hardware_address: [u8; 6],
}

/// A transaction that awaits a reply; its id stays the same throughout.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Exchange {
    pub transaction: u32,
    pub began_at: Instant,
    pub sent_at: Instant,
    /// The `secs` header field: time from the start to the latest DISCOVER or renewal.
    pub seconds: u16,
    pub sent: u32,
    pub next_at: Instant,
}

impl Exchange {
    pub(crate) fn begin(now: Instant, prng: &mut Prng) -> Self {
        Self {
            transaction: (prng.next_u64() >> 32) as u32,
            began_at: now,
            sent_at: now,
            seconds: 0,
            sent: 0,
            next_at: now,
        }
    }

    /// Records a transmission and schedules a retry with the standard backoff.
    pub(crate) fn on_sent(&mut self, now: Instant, prng: &mut Prng) {
        self.on_sent_with_delay(now, Duration::ZERO);
        self.next_at = now + timing::retransmit_after(self.sent, prng);
    }

    /// Records a transmission and schedules a retry after `wait`.
    pub(crate) fn on_sent_with_delay(&mut self, now: Instant, wait: Duration) {
        self.sent = self.sent.saturating_add(1);
        self.sent_at = now;
        self.next_at = now + wait;
    }

    /// Returns the exchange for the next message of the same transaction. Its transmission count is reset.
    pub(crate) const fn next_message(self) -> Self {
        Self { sent: 0, ..self }
    }

    pub(crate) fn stamp_seconds(&mut self, now: Instant) {
        let seconds = now.since(self.began_at).as_millis() / 1_000;
        self.seconds = seconds.min(u64::from(u16::MAX)) as u16;
    }

    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.next_at <= now
    }
}

impl State {
    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Init { .. } => "init",
            Self::Selecting { .. } => "selecting",
            Self::Requesting { .. } => "requesting",
            Self::InitReboot { .. } => "init-reboot",
            Self::Probing { .. } => "probing",
            Self::Bound { .. } => "bound",
            Self::Renewing { .. } => "renewing",
            Self::Rebinding { .. } => "rebinding",
            Self::Released => "released",
            Self::Declined { .. } => "declined",
            Self::Error { .. } => "error",
        }
    }

    /// The lease whose address is in use.
    pub(crate) const fn active_lease(&self) -> Option<&ActiveLease> {
        match self {
            Self::Bound { held } | Self::Renewing { held, .. } | Self::Rebinding { held, .. } => {
                Some(held)
            }
            _ => None,
        }
    }

    pub(crate) const fn active_lease_mut(&mut self) -> Option<&mut ActiveLease> {
        match self {
            Self::Bound { held } | Self::Renewing { held, .. } | Self::Rebinding { held, .. } => {
                Some(held)
            }
            _ => None,
        }
    }

    pub(crate) const fn exchange(&self) -> Option<&Exchange> {
        match self {
            Self::Selecting { exchange, .. }
            | Self::Requesting { exchange, .. }
            | Self::InitReboot { exchange, .. }
            | Self::Renewing { exchange, .. }
            | Self::Rebinding { exchange, .. } => Some(exchange),
            _ => None,
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let times = self.active_lease().map(|held| &held.lease.times);
        match self {
            Self::Init { wake_at } => *wake_at,
            Self::Selecting { exchange, .. }
            | Self::Requesting { exchange, .. }
            | Self::InitReboot { exchange, .. } => Some(exchange.next_at),
            Self::Probing { lease, probe } => {
                earlier(Some(probe.next_deadline()), lease.times.expire)
            }
            Self::Bound { .. } => earlier(times?.renew, times?.expire),
            Self::Renewing { exchange, .. } => earlier(
                Some(exchange.next_at),
                earlier(times?.rebind, times?.expire),
            ),
            Self::Rebinding { exchange, .. } => earlier(Some(exchange.next_at), times?.expire),
            Self::Released => None,
            Self::Declined { until, .. } | Self::Error { until, .. } => Some(*until),
        }
    }
}

pub(crate) fn earlier(one: Option<Instant>, other: Option<Instant>) -> Option<Instant> {
    one.into_iter().chain(other).min()
}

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
        /// The lease from before the boot is in use again.
        Restored => "lease restored",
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
        usage!(DHCP_HISTORY_MAX, used: self.events.len()).evicting()
    }

    /// Records an event. If it equals the newest event, only the repeat count is incremented.
    pub(crate) fn push(
        &mut self,
        at: Instant,
        kind: DhcpEventKind,
        transaction: Option<u32>,
        address: Option<Ipv4Addr>,
        server: Option<Ipv4Addr>,
    ) {
        let event = DhcpEvent {
            at,
            kind,
            transaction,
            address,
            server,
            times: 1,
        };
        let key = |it: &DhcpEvent| (it.kind, it.transaction, it.address, it.server);
        match self.events.newest().filter(|it| key(it) == key(&event)) {
            Some(newest) => {
                let times = newest.times.saturating_add(1);
                self.events.replace_newest(DhcpEvent { times, ..event });
            }
            None => self.events.push(event),
        }
    }
}
