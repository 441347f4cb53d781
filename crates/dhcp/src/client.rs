//! The state machine of a DHCP client: timeouts and state changes.
//!
//! States are passed by value, so event handlers are never inlined: their combined frames would take a third of a
//! kernel stack.
//!
//! Invariants: renew <= rebind <= expire; an address is used only after a probe found no conflict, and never beyond its
//! lease; the transaction id stays the same from the first DISCOVER to the ACK.

use super::timing::*;
use crate::conflict::{Defence, ObservedArp, Probe, ProbeStep};
use crate::counters::DhcpErrorCounts;
use crate::history::{DhcpEventKind, DhcpHistory};
use crate::lease::Lease;
use crate::link_local::LinkLocal;
use crate::state::{ActiveLease, Exchange, Offer, State, earlier};
use crate::view::{DhcpClientView, DhcpMessageCounts};
use crate::{DhcpIdentity, DhcpInput, DhcpOutput, DhcpOutputs, put};
use core::net::Ipv4Addr;
use rayos_base::prng::Prng;
use rayos_base::time::Instant;

/// One interface's client.
#[derive(Clone, Debug)]
pub struct DhcpClient {
    pub(crate) identity: DhcpIdentity,
    pub(crate) prng: Prng,
    pub(crate) state: State,
    pub(crate) is_started: bool,
    pub(crate) is_link_up: bool,
    /// The address to request again.
    pub(crate) previous_address: Option<Ipv4Addr>,
    /// The lease from before the link went down.
    pub(crate) previous_lease: Option<Lease>,
    /// The last server that made an offer and then sent a NAK or nothing.
    pub(crate) failed_server: Option<Ipv4Addr>,
    /// Consecutive NAKs and address conflicts.
    pub(crate) failures: u32,
    pub(crate) inform: Option<Inform>,
    pub(crate) link_local: LinkLocal,
    pub(crate) history: DhcpHistory,
    pub(crate) errors: DhcpErrorCounts,
    pub(crate) messages: DhcpMessageCounts,
    /// Number of inputs that did not apply to the current state.
    pub(crate) ignored: u64,
}

/// A pending DHCPINFORM; its transaction is independent of the lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Inform {
    pub exchange: Exchange,
    pub address: Ipv4Addr,
}

impl DhcpClient {
    /// `seed` should be unpredictable, as transaction ids are derived from it.
    pub fn new(identity: DhcpIdentity, seed: u64) -> Self {
        Self {
            link_local: LinkLocal::new(identity.hardware_address),
            identity,
            prng: Prng::new(seed),
            state: State::Init { wake_at: None },
            is_started: false,
            is_link_up: false,
            previous_address: None,
            previous_lease: None,
            failed_server: None,
            failures: 0,
            inform: None,
            history: DhcpHistory::default(),
            errors: DhcpErrorCounts::default(),
            messages: DhcpMessageCounts::default(),
            ignored: 0,
        }
    }

    pub fn step(&mut self, now: Instant, input: DhcpInput<'_>, out: &mut DhcpOutputs) {
        // Expire the lease first, so that no input acts on an expired address.
        self.maybe_expire(now, out);
        match input {
            DhcpInput::Timer => self.on_timer(now, out),
            DhcpInput::Datagram { bytes, sender } => self.on_datagram(now, bytes, sender, out),
            DhcpInput::ArpSeen {
                sender_mac,
                sender_ip,
                target_ip,
            } if sender_mac != self.identity.hardware_address => {
                let arp = ObservedArp {
                    sender: sender_ip,
                    target: target_ip,
                };
                self.on_arp(now, arp, out);
            }
            DhcpInput::Start { previous_address } if !self.is_started => {
                self.is_started = true;
                self.previous_address = previous_address;
                self.begin(now, out);
            }
            DhcpInput::LinkUp if !self.is_link_up => {
                self.is_link_up = true;
                self.record(now, DhcpEventKind::LinkUp, None, None);
                self.begin(now, out);
            }
            DhcpInput::LinkDown if self.is_link_up => self.on_link_down(now, out),
            DhcpInput::Renew => self.on_renew(now, out),
            DhcpInput::Release => self.on_release(now, out),
            DhcpInput::Inform { address } => self.on_inform(now, address, out),
            DhcpInput::ArpSeen { .. }
            | DhcpInput::Start { .. }
            | DhcpInput::LinkUp
            | DhcpInput::LinkDown => {
                self.ignored += 1;
            }
        }
    }

    /// When `DhcpInput::Timer` is next due.
    pub fn next_deadline(&self) -> Option<Instant> {
        let held = self.state.held();
        let defence = held.and_then(|held| held.defence.next_deadline());
        let inform = self.inform.map(|inform| inform.exchange.next_at);
        let others = earlier(defence, inform);
        let own = earlier(self.state.next_deadline(), self.link_local.next_deadline());
        earlier(own, others)
    }

    pub fn view(&self) -> DhcpClientView<'_> {
        DhcpClientView {
            identity: &self.identity,
            state: self.state.name(),
            error: match &self.state {
                State::Error { reason, .. } => Some(reason),
                _ => None,
            },
            lease: self.state.held().map(|held| &held.lease),
            link_local: self.link_local.address(),
            transaction: self.state.exchange().map(|exchange| exchange.transaction),
            next_at: self.next_deadline(),
            messages: &self.messages,
            errors: &self.errors,
            ignored: self.ignored,
            history: &self.history,
        }
    }

    /// Replaces the state with the result of `next`.
    pub(crate) fn transition(&mut self, next: impl FnOnce(&mut Self, State) -> State) {
        let state = core::mem::replace(&mut self.state, State::Init { wake_at: None });
        self.state = next(self, state);
    }
    #[inline(never)]
    fn begin(&mut self, now: Instant, out: &mut DhcpOutputs) {
        let waits = matches!(self.state, State::Init { wake_at: None });
        if !(self.is_started && self.is_link_up && waits) {
            return;
        }
        self.state = match self.previous_address {
            Some(address) => {
                let exchange = Exchange::begin(now, &mut self.prng);
                self.request_previous(exchange, address, now, out)
            }
            None => self.begin_selecting(now, out),
        };
    }
    #[inline(never)]
    fn on_timer(&mut self, now: Instant, out: &mut DhcpOutputs) {
        self.transition(|client, state| client.on_state_timer(state, now, out));
        if let Some(held) = self.state.held_mut()
            && held.defence.on_timer(now)
        {
            let address = held.lease.address;
            put(out, DhcpOutput::ArpAnnounce { address });
        }
        if let Some(action) = self.link_local.on_timer(now) {
            self.apply_link_local(action, now, out);
        }
        self.send_inform_if_due(now, out);
    }
    #[inline(never)]
    fn on_state_timer(&mut self, state: State, now: Instant, out: &mut DhcpOutputs) -> State {
        match state {
            State::Init { wake_at: Some(at) } if at <= now => self.begin_selecting(now, out),
            State::Declined { until, .. } | State::Error { until, .. } if until <= now => {
                self.begin_selecting(now, out)
            }
            State::Selecting { exchange, fallback } if exchange.is_due(now) => match fallback {
                Some(offer) => self.request_offer(exchange.next_message(), offer, now, out),
                None => self.retry_discover(exchange, now, out),
            },
            State::Requesting { exchange, offer } if exchange.is_due(now) => {
                if exchange.sent < REQUESTS_MAX {
                    return self.request_offer(exchange, offer, now, out);
                }
                self.failed_server = Some(offer.server);
                self.record_unanswered(&exchange, now);
                self.begin_selecting(now, out)
            }
            State::InitReboot { exchange, address } if exchange.is_due(now) => {
                if exchange.sent < REBOOT_REQUESTS_MAX {
                    return self.request_previous(exchange, address, now, out);
                }
                self.record_unanswered(&exchange, now);
                self.begin_selecting(now, out)
            }
            State::Probing { lease, probe } => self.advance_probe(lease, probe, now, out),
            state => self.maintain_lease(state, now, out),
        }
    }

    /// Renews at T1, rebinds at T2, and retransmits those requests.
    #[inline(never)]
    fn maintain_lease(&mut self, state: State, now: Instant, out: &mut DhcpOutputs) -> State {
        let is_past = |at: Option<Instant>| at.is_some_and(|at| at <= now);
        match state {
            State::Bound { held } if is_past(held.lease.times.renew) => {
                let exchange = Exchange::begin(now, &mut self.prng);
                self.renew(held, exchange, now, out)
            }
            State::Renewing { held, exchange } if is_past(held.lease.times.rebind) => {
                self.rebind(held, exchange, now, out)
            }
            State::Renewing { held, exchange } if exchange.is_due(now) => {
                let is_on_demand = !is_past(held.lease.times.renew);
                if is_on_demand && exchange.sent >= REQUESTS_MAX {
                    self.record_unanswered(&exchange, now);
                    return State::Bound { held };
                }
                self.renew(held, exchange, now, out)
            }
            State::Rebinding { held, exchange } if exchange.is_due(now) => {
                self.rebind(held, exchange, now, out)
            }
            state => state,
        }
    }
    #[inline(never)]
    pub(crate) fn begin_selecting(&mut self, now: Instant, out: &mut DhcpOutputs) -> State {
        let exchange = Exchange::begin(now, &mut self.prng);
        self.discover(exchange, now, out)
    }

    /// Repeats an unanswered DISCOVER, falling back to the previous lease or a link-local address.
    #[inline(never)]
    fn retry_discover(&mut self, exchange: Exchange, now: Instant, out: &mut DhcpOutputs) -> State {
        if exchange.sent >= FALL_BACK_DISCOVERS {
            let previous_lease = self.previous_lease.take();
            if let Some(lease) = previous_lease.filter(|lease| !lease.times.is_expired(now)) {
                // RFC 2131 3.2: without a reply, the previous lease may be used until it expires.
                return self.begin_probing(lease, now);
            }
            if self.link_local.is_off() {
                self.link_local.begin(now);
            }
        }
        self.discover(exchange, now, out)
    }
    #[inline(never)]
    fn discover(&mut self, mut exchange: Exchange, now: Instant, out: &mut DhcpOutputs) -> State {
        exchange.stamp_seconds(now);
        let message = self.identity.discover(&exchange, self.previous_address);
        self.broadcast(message, out);
        exchange.on_sent(now, &mut self.prng);
        self.record_exchange(now, DhcpEventKind::Discovered, &exchange, None, None);
        State::Selecting {
            exchange,
            fallback: None,
        }
    }
    #[inline(never)]
    pub(crate) fn request_offer(
        &mut self,
        mut exchange: Exchange,
        offer: Offer,
        now: Instant,
        out: &mut DhcpOutputs,
    ) -> State {
        let message = self.identity.request_offered(&exchange, &offer);
        self.broadcast(message, out);
        exchange.on_sent(now, &mut self.prng);
        let (address, server) = (Some(offer.address), Some(offer.server));
        self.record_exchange(now, DhcpEventKind::Requested, &exchange, address, server);
        State::Requesting { exchange, offer }
    }
    #[inline(never)]
    fn request_previous(
        &mut self,
        mut exchange: Exchange,
        address: Ipv4Addr,
        now: Instant,
        out: &mut DhcpOutputs,
    ) -> State {
        exchange.stamp_seconds(now);
        let message = self.identity.request_previous(&exchange, address);
        self.broadcast(message, out);
        exchange.on_sent(now, &mut self.prng);
        let kind = DhcpEventKind::Requested;
        self.record_exchange(now, kind, &exchange, Some(address), None);
        State::InitReboot { exchange, address }
    }

    pub(crate) fn begin_probing(&mut self, lease: Lease, now: Instant) -> State {
        let probe = Probe::begin(lease.address, LEASE_PROBE, now, &mut self.prng);
        State::Probing { lease, probe }
    }
    #[inline(never)]
    fn advance_probe(
        &mut self,
        lease: Lease,
        mut probe: Probe,
        now: Instant,
        out: &mut DhcpOutputs,
    ) -> State {
        let address = probe.address();
        match probe.on_timer(now, &mut self.prng) {
            ProbeStep::Wait => State::Probing { lease, probe },
            ProbeStep::Send => {
                put(out, DhcpOutput::ArpProbe { address });
                self.record(now, DhcpEventKind::Probed, Some(address), None);
                State::Probing { lease, probe }
            }
            ProbeStep::NoConflict => self.enter_bound(lease, now, out),
        }
    }
    #[inline(never)]
    fn enter_bound(&mut self, lease: Lease, now: Instant, out: &mut DhcpOutputs) -> State {
        self.end_link_local(out);
        self.previous_address = Some(lease.address);
        self.previous_lease = None;
        self.failed_server = None;
        self.failures = 0;
        put(out, DhcpOutput::Configure(lease.clone()));
        let (address, server) = (Some(lease.address), Some(lease.server));
        self.record(now, DhcpEventKind::Bound, address, server);
        let defence = Defence::begin(now);
        State::Bound {
            held: ActiveLease { lease, defence },
        }
    }
    #[inline(never)]
    pub(crate) fn renew(
        &mut self,
        held: ActiveLease,
        mut exchange: Exchange,
        now: Instant,
        out: &mut DhcpOutputs,
    ) -> State {
        let (times, address, server) = (held.lease.times, held.lease.address, held.lease.server);
        exchange.stamp_seconds(now);
        let message = self.identity.request_extension(&exchange, address);
        self.send(address, server, message, out);
        match times
            .rebind
            .filter(|_| times.renew.is_some_and(|at| at <= now))
        {
            Some(rebind) => exchange.on_sent_with_delay(now, renew_after(rebind - now)),
            // An on-demand renewal before T1.
            None => exchange.on_sent(now, &mut self.prng),
        }
        let (address, server) = (Some(address), Some(server));
        self.record_exchange(now, DhcpEventKind::Requested, &exchange, address, server);
        State::Renewing { held, exchange }
    }
    #[inline(never)]
    pub(crate) fn rebind(
        &mut self,
        held: ActiveLease,
        mut exchange: Exchange,
        now: Instant,
        out: &mut DhcpOutputs,
    ) -> State {
        let address = held.lease.address;
        exchange.stamp_seconds(now);
        let message = self.identity.request_extension(&exchange, address);
        self.send(address, Ipv4Addr::BROADCAST, message, out);
        let left = held.lease.times.expire.unwrap_or(Instant::FAR_FUTURE) - now;
        exchange.on_sent_with_delay(now, renew_after(left));
        let kind = DhcpEventKind::Requested;
        self.record_exchange(now, kind, &exchange, Some(address), None);
        State::Rebinding { held, exchange }
    }

    /// Drops an expired lease and restarts discovery.
    #[inline(never)]
    fn maybe_expire(&mut self, now: Instant, out: &mut DhcpOutputs) {
        let lease = match &self.state {
            State::Probing { lease, .. } => Some(lease),
            state => state.held().map(|held| &held.lease),
        };
        let Some(lease) = lease.filter(|lease| lease.times.is_expired(now)) else {
            return;
        };
        let (address, server) = (lease.address, lease.server);
        if self.state.held().is_some() {
            put(out, DhcpOutput::Deconfigure { address });
        }
        let kind = DhcpEventKind::Expired;
        self.record(now, kind, Some(address), Some(server));
        self.state = self.begin_selecting(now, out);
    }
}
