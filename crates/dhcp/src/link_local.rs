//! Link-local addresses (RFC 3927), used while no server answers.

use crate::conflict::{ConflictAction, Defence, ObservedArp, Probe, ProbeStep};
use crate::timing::{FAILURE_WAIT, FAILURES_MAX, STANDARD_PROBE};
use core::net::Ipv4Addr;
use rayos_base::prng::Prng;
use rayos_base::time::Instant;

#[derive(Clone, Debug)]
pub(crate) struct LinkLocal {
    /// Picks candidate addresses. It is seeded with the hardware address, so a host always tries the same ones.
    prng: Prng,
    conflicts: u32,
    state: State,
}

#[derive(Clone, Debug)]
enum State {
    Off,
    /// Backing off after too many conflicts.
    Waiting {
        until: Instant,
    },
    Probing {
        probe: Probe,
    },
    Held {
        address: Ipv4Addr,
        defence: Defence,
    },
}

/// An action for the client to carry out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LinkLocalAction {
    Probe(Ipv4Addr),
    Claim(Ipv4Addr),
    Announce(Ipv4Addr),
    Abandon(Ipv4Addr),
}

impl LinkLocal {
    pub(crate) fn new(hardware_address: [u8; 6]) -> Self {
        let [a, b, c, d, e, f] = hardware_address;
        Self {
            prng: Prng::new(u64::from_be_bytes([0, 0, a, b, c, d, e, f])),
            conflicts: 0,
            state: State::Off,
        }
    }

    pub(crate) const fn is_off(&self) -> bool {
        matches!(self.state, State::Off)
    }

    pub(crate) const fn address(&self) -> Option<Ipv4Addr> {
        match &self.state {
            State::Held { address, .. } => Some(*address),
            _ => None,
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        match &self.state {
            State::Off => None,
            State::Waiting { until } => Some(*until),
            State::Probing { probe } => Some(probe.next_deadline()),
            State::Held { defence, .. } => defence.next_deadline(),
        }
    }

    pub(crate) fn begin(&mut self, now: Instant) {
        let address = self.candidate();
        self.state = State::Probing {
            probe: Probe::begin(address, STANDARD_PROBE, now, &mut self.prng),
        };
    }

    /// Stops and returns the address that was in use.
    pub(crate) fn end(&mut self) -> Option<Ipv4Addr> {
        let address = self.address();
        self.state = State::Off;
        address
    }

    /// Stops looking for an address, because probes cannot be answered. An address in use is kept.
    pub(crate) fn on_link_down(&mut self) {
        if self.address().is_none() {
            self.state = State::Off;
        }
    }

    /// Announces the address in use again.
    pub(crate) fn on_link_up(&mut self, now: Instant) {
        if let State::Held { defence, .. } = &mut self.state {
            *defence = Defence::begin(now);
        }
    }

    pub(crate) fn on_timer(&mut self, now: Instant) -> Option<LinkLocalAction> {
        match &mut self.state {
            State::Probing { probe } => {
                let address = probe.address();
                match probe.on_timer(now, &mut self.prng) {
                    ProbeStep::Wait => None,
                    ProbeStep::Send => Some(LinkLocalAction::Probe(address)),
                    ProbeStep::NoConflict => {
                        let defence = Defence::begin(now);
                        self.state = State::Held { address, defence };
                        self.conflicts = 0;
                        Some(LinkLocalAction::Claim(address))
                    }
                }
            }
            State::Held { address, defence } => {
                let address = *address;
                defence
                    .on_timer(now)
                    .then_some(LinkLocalAction::Announce(address))
            }
            State::Waiting { until } if *until <= now => {
                self.begin(now);
                None
            }
            State::Waiting { .. } | State::Off => None,
        }
    }

    pub(crate) fn on_arp(&mut self, now: Instant, arp: ObservedArp) -> Option<LinkLocalAction> {
        match &mut self.state {
            State::Probing { probe } if probe.conflicts_with(arp) => {
                self.try_another(now);
                None
            }
            State::Held { address, defence } if arp.sender == *address => {
                let address = *address;
                match defence.on_conflict(now) {
                    ConflictAction::Defend => Some(LinkLocalAction::Announce(address)),
                    ConflictAction::Abandon => {
                        self.try_another(now);
                        Some(LinkLocalAction::Abandon(address))
                    }
                }
            }
            _ => None,
        }
    }

    fn try_another(&mut self, now: Instant) {
        self.conflicts = self.conflicts.saturating_add(1);
        if self.conflicts < FAILURES_MAX {
            self.begin(now);
        } else {
            let until = now + FAILURE_WAIT;
            self.state = State::Waiting { until };
        }
    }

    /// Picks an address between 169.254.1.0 and 169.254.254.255 (RFC 3927 2.1).
    fn candidate(&mut self) -> Ipv4Addr {
        let number = self.prng.below(254 * 256) as u16 + 256;
        let [high, low] = number.to_be_bytes();
        Ipv4Addr::new(169, 254, high, low)
    }
}
