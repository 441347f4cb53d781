//! The state machine of a DHCP client: timeouts, events and commands.
//!
//! Event handlers are never inlined. They take states by value, so their combined frames would fill a third of a kernel
//! stack.
//!
//! Invariants: renew <= rebind <= expire; a new address is used only after a probe found no conflict; only an
//! unconfirmed lease is used beyond its end; the transaction id stays the same from the first DISCOVER to the ACK.

use super::timing::*;
use crate::clients::DhcpCommand;
use crate::conflict::{ConflictAction, Defence, ObservedArp, Probe, ProbeStep};
use crate::lease::Lease;
use crate::link_local::{LinkLocal, LinkLocalAction};
use crate::replies::DhcpErrorCounts;
use crate::state::{ActiveLease, DhcpEventKind, DhcpHistory, Exchange, Offer, State, earlier};
use crate::timing::{DECLINE_WAIT, FAILURE_WAIT, FAILURES_MAX, INFORMS_MAX};
use crate::unconfirmed::UnconfirmedLease;
use crate::wire::{DhcpMessage, DhcpMessageType};
use crate::{DhcpIdentity, DhcpInput, DhcpOutput, DhcpOutputs, put};
use core::net::Ipv4Addr;
use rayos_base::prng::Prng;
use rayos_base::time::Instant;

/// The DHCP client of one network interface.
#[derive(Clone, Debug)]
pub struct DhcpClient {
    pub(crate) identity: DhcpIdentity,
    pub(crate) prng: Prng,
    pub(crate) state: State,
    pub(crate) is_started: bool,
    pub(crate) is_link_up: bool,
    /// The address to request again.
    pub(crate) previous_address: Option<Ipv4Addr>,
    /// A lease that stays in use while `state` looks for another; see `unconfirmed`. It is `None` while `state` has a
    /// lease in use, and it is not in use while there is a link-local address.
    pub(crate) unconfirmed: Option<UnconfirmedLease>,
    /// The last server that made an offer and then either sent a NAK or did not reply.
    pub(crate) failed_server: Option<Ipv4Addr>,
    /// The number of consecutive NAKs and address conflicts.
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
    /// Creates a client. `seed` should be unpredictable, as transaction ids are derived from it.
    pub fn new(identity: DhcpIdentity, seed: u64) -> Self {
        Self {
            link_local: LinkLocal::new(identity.hardware_address),
            identity,
            prng: Prng::new(seed),
            state: State::Init { wake_at: None },
            is_started: false,
            is_link_up: false,
            previous_address: None,
            unconfirmed: None,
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
        // Expire the lease first, so that no input takes an expired lease for a valid one.
        self.maybe_expire(now, out);
        self.maybe_expire_unconfirmed(now, out);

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
            DhcpInput::Restore { saved, age } => self.on_restore(now, saved, age, out),
            DhcpInput::LinkUp if !self.is_link_up => self.on_link_up(now, out),
            DhcpInput::LinkDown if self.is_link_up => self.on_link_down(now),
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
        let held = self.lease_in_use();
        let defence = held.and_then(|held| held.defence.next_deadline());
        let inform = self.inform.map(|inform| inform.exchange.next_at);
        let others = earlier(earlier(defence, inform), self.unconfirmed_deadline());
        let own = earlier(self.state.next_deadline(), self.link_local.next_deadline());
        earlier(own, others)
    }

    fn lease_in_use(&self) -> Option<&ActiveLease> {
        let unconfirmed = self.unconfirmed.as_ref().and_then(UnconfirmedLease::in_use);
        self.state.active_lease().or(unconfirmed)
    }

    pub fn view(&self) -> DhcpClientView<'_> {
        DhcpClientView {
            identity: &self.identity,
            state: self.state.name(),
            error: match &self.state {
                State::Error { reason, .. } => Some(reason),
                _ => None,
            },
            lease: self.lease_in_use().map(|held| &held.lease),
            is_lease_expired: matches!(self.unconfirmed, Some(UnconfirmedLease::Expired(_))),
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
        self.probe_saved(now, out);
        let unconfirmed = self
            .unconfirmed
            .as_mut()
            .and_then(UnconfirmedLease::in_use_mut);
        if let Some(held) = self.state.active_lease_mut().or(unconfirmed)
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

    /// Starts renewing the lease at time T1 and rebinding at time T2, and retransmits unanswered requests.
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

    /// Repeats an unanswered DISCOVER. After several attempts without an address, falls back to a link-local one.
    #[inline(never)]
    fn retry_discover(&mut self, exchange: Exchange, now: Instant, out: &mut DhcpOutputs) -> State {
        if exchange.sent >= FALL_BACK_DISCOVERS {
            self.fall_back_to_link_local(now);
        }
        self.discover(exchange, now, out)
    }

    /// Looks for a link-local address, unless there is an unconfirmed lease. `state` must have no lease in use.
    ///
    /// A client that has had to give up its unconfirmed lease does this at once, because the nodes of a cluster need an
    /// address to reach each other.
    pub(crate) fn fall_back_to_link_local(&mut self, now: Instant) {
        if self.is_link_up && self.unconfirmed.is_none() && self.link_local.is_off() {
            self.link_local.begin(now);
        }
    }

    #[inline(never)]
    fn discover(&mut self, mut exchange: Exchange, now: Instant, out: &mut DhcpOutputs) -> State {
        exchange.stamp_seconds(now);
        self.maybe_request_expired(&exchange, now, out);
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
        let address = Some(offer.address);
        let server = Some(offer.server);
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
        self.end_unconfirmed(out);
        put(out, DhcpOutput::Configure(lease.clone()));
        let address = Some(lease.address);
        let server = Some(lease.server);
        self.record(now, DhcpEventKind::Bound, address, server);
        let defence = Defence::begin(now);
        self.become_bound(ActiveLease { lease, defence })
    }

    pub(crate) fn become_bound(&mut self, held: ActiveLease) -> State {
        self.previous_address = Some(held.lease.address);
        self.failed_server = None;
        self.failures = 0;
        State::Bound { held }
    }
    #[inline(never)]
    pub(crate) fn renew(
        &mut self,
        held: ActiveLease,
        mut exchange: Exchange,
        now: Instant,
        out: &mut DhcpOutputs,
    ) -> State {
        let times = held.lease.times;
        let address = held.lease.address;
        let server = held.lease.server;
        exchange.stamp_seconds(now);
        let message = self.identity.request_extension(&exchange, address);
        self.send(address, server, message, out);
        match times
            .rebind
            .filter(|_| times.renew.is_some_and(|at| at <= now))
        {
            Some(rebind) => exchange.on_sent_with_delay(now, renew_after(rebind - now)),
            // This renewal was requested on demand, before the renewal time T1.
            None => exchange.on_sent(now, &mut self.prng),
        }
        let address = Some(address);
        let server = Some(server);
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

    /// Restarts discovery once the lease has expired. A lease that is in use becomes unconfirmed.
    #[inline(never)]
    fn maybe_expire(&mut self, now: Instant, out: &mut DhcpOutputs) {
        let lease = match &self.state {
            State::Probing { lease, .. } => Some(lease),
            state => state.active_lease().map(|held| &held.lease),
        };
        let Some(lease) = lease.filter(|lease| lease.times.is_expired(now)) else {
            return;
        };

        if let Some(held) = self.state.active_lease() {
            self.unconfirmed = Some(UnconfirmedLease::Current(held.clone()));
            self.maybe_expire_unconfirmed(now, out);
        } else {
            let address = Some(lease.address);
            let server = Some(lease.server);
            self.record(now, DhcpEventKind::Expired, address, server);
        }
        self.state = self.begin_selecting(now, out);
    }

    /// Checks that the command applies in the current state, or returns why not.
    pub(crate) fn check_command(
        &self,
        command: DhcpCommand,
        static_address: Option<Ipv4Addr>,
    ) -> Result<(), &'static str> {
        let is_held = self.lease_in_use().is_some();
        match command {
            _ if !self.is_link_up => Err("the interface has no link"),
            DhcpCommand::Renew if matches!(self.state, State::Declined { .. }) => {
                Err("an address was declined; a new one is requested in a few seconds")
            }
            DhcpCommand::Renew if matches!(self.state, State::Probing { .. }) => {
                Err("a new address is being probed; try again in a second")
            }
            DhcpCommand::Release if !is_held => Err("no address is leased"),
            DhcpCommand::Inform if !is_held && static_address.is_none() => {
                Err("the interface has no address; use dhcp renew")
            }
            _ => Ok(()),
        }
    }

    /// Announces the address in use and asks for its confirmation, because the link may lead to another network now.
    #[inline(never)]
    fn on_link_up(&mut self, now: Instant, out: &mut DhcpOutputs) {
        self.is_link_up = true;
        self.record(now, DhcpEventKind::LinkUp, None, None);
        self.link_local.on_link_up(now);
        self.recheck_unconfirmed(now, out);
        self.begin(now, out);
    }

    /// Ends all exchanges. The address stays, so that connections outlast the outage.
    #[inline(never)]
    fn on_link_down(&mut self, now: Instant) {
        self.is_link_up = false;
        self.record(now, DhcpEventKind::LinkDown, None, None);
        self.link_local.on_link_down();
        self.inform = None;
        self.transition(|client, state| {
            if matches!(state, State::Released) {
                return state;
            }
            if let Some(held) = state.active_lease() {
                client.unconfirmed = Some(UnconfirmedLease::Current(held.clone()));
            }
            State::Init { wake_at: None }
        });
    }

    #[inline(never)]
    pub(crate) fn on_renew(&mut self, now: Instant, out: &mut DhcpOutputs) {
        self.is_started = true;
        if !self.is_link_up {
            // Discovery starts when the link comes up.
            self.state = State::Init { wake_at: None };
            return;
        }
        self.transition(|client, state| match state {
            State::Bound { held } => {
                let exchange = Exchange::begin(now, &mut client.prng);
                client.renew(held, exchange, now, out)
            }
            State::Renewing { held, exchange } => client.renew(held, exchange, now, out),
            State::Rebinding { held, exchange } => client.rebind(held, exchange, now, out),
            // Ignore the command: the wait after a DECLINE must not be shortened, and a probe ends soon anyway.
            State::Declined { .. } | State::Probing { .. } => {
                client.ignored += 1;
                state
            }
            _ => client.begin_selecting(now, out),
        });
    }

    #[inline(never)]
    pub(crate) fn on_release(&mut self, now: Instant, out: &mut DhcpOutputs) {
        self.end_link_local(out);
        self.inform = None;
        let unconfirmed = self.unconfirmed.take();
        let unconfirmed = unconfirmed.as_ref().and_then(UnconfirmedLease::in_use);
        self.transition(|client, state| {
            let Some(held) = state.active_lease().or(unconfirmed) else {
                return State::Released;
            };
            let address = held.lease.address;
            let server = held.lease.server;
            let transaction = client.new_transaction();
            let message = client.identity.release(transaction, address, server);
            client.send(address, server, message, out);
            put(out, DhcpOutput::Deconfigure { address });
            let kind = DhcpEventKind::Released;
            client.record(now, kind, Some(address), Some(server));
            State::Released
        });
    }

    #[inline(never)]
    pub(crate) fn on_inform(
        &mut self,
        now: Instant,
        static_address: Option<Ipv4Addr>,
        out: &mut DhcpOutputs,
    ) {
        let leased = self.state.active_lease().map(|held| held.lease.address);
        let Some(address) = leased.or(static_address).filter(|_| self.is_link_up) else {
            self.ignored += 1;
            return;
        };
        let exchange = Exchange::begin(now, &mut self.prng);
        self.inform = Some(Inform { exchange, address });
        self.send_inform_if_due(now, out);
    }

    #[inline(never)]
    pub(crate) fn send_inform_if_due(&mut self, now: Instant, out: &mut DhcpOutputs) {
        let Some(mut inform) = self.inform.filter(|inform| inform.exchange.is_due(now)) else {
            return;
        };
        if inform.exchange.sent >= INFORMS_MAX {
            self.inform = None;
            self.record_unanswered(&inform.exchange, now);
            return;
        }
        inform.exchange.stamp_seconds(now);
        let message = self.identity.inform(&inform.exchange, inform.address);
        self.send(inform.address, Ipv4Addr::BROADCAST, message, out);
        inform.exchange.on_sent(now, &mut self.prng);
        self.inform = Some(inform);
        let kind = DhcpEventKind::Informed;
        let address = Some(inform.address);
        self.record_exchange(now, kind, &inform.exchange, address, None);
    }

    #[inline(never)]
    pub(crate) fn on_arp(&mut self, now: Instant, arp: ObservedArp, out: &mut DhcpOutputs) {
        if let Some(action) = self.link_local.on_arp(now, arp) {
            self.apply_link_local(action, now, out);
        }
        self.defend_unconfirmed(now, arp, out);
        self.transition(|client, state| match state {
            State::Probing { lease, probe } if probe.conflicts_with(arp) => {
                client.decline(&lease, now, out)
            }
            state => client.defend(state, arp, now, out),
        });
    }

    #[inline(never)]
    fn defend(
        &mut self,
        mut state: State,
        arp: ObservedArp,
        now: Instant,
        out: &mut DhcpOutputs,
    ) -> State {
        let Some(held) = state.active_lease_mut() else {
            return state;
        };
        let address = held.lease.address;
        if arp.sender != address {
            return state;
        }
        match held.defence.on_conflict(now) {
            ConflictAction::Defend => {
                put(out, DhcpOutput::ArpAnnounce { address });
                self.record(now, DhcpEventKind::Defended, Some(address), None);
                state
            }
            ConflictAction::Abandon => {
                let lease = held.lease.clone();
                put(out, DhcpOutput::Deconfigure { address });
                self.decline(&lease, now, out)
            }
        }
    }

    /// Sends a DECLINE for an address in use, and waits before requesting another.
    #[inline(never)]
    fn decline(&mut self, lease: &Lease, now: Instant, out: &mut DhcpOutputs) -> State {
        let address = lease.address;
        let server = lease.server;
        self.record(now, DhcpEventKind::Conflict, Some(address), None);
        let transaction = self.new_transaction();
        let message = self.identity.decline(transaction, address, server);
        self.broadcast(message, out);
        let kind = DhcpEventKind::Declined;
        self.record(now, kind, Some(address), Some(server));
        self.previous_address = None;
        self.inform = None;
        self.failures = self.failures.saturating_add(1);
        if self.failures >= FAILURES_MAX {
            let reason = "every offered address is in use by another host";
            return self.fail(reason, now);
        }
        let until = now + DECLINE_WAIT;
        State::Declined { until }
    }

    pub(crate) fn fail(&mut self, reason: &'static str, now: Instant) -> State {
        self.record(now, DhcpEventKind::Failed, None, None);
        let until = now + FAILURE_WAIT;
        State::Error { reason, until }
    }

    pub(crate) fn apply_link_local(
        &mut self,
        action: LinkLocalAction,
        now: Instant,
        out: &mut DhcpOutputs,
    ) {
        match action {
            LinkLocalAction::Probe(address) => put(out, DhcpOutput::ArpProbe { address }),
            LinkLocalAction::Announce(address) => put(out, DhcpOutput::ArpAnnounce { address }),
            LinkLocalAction::Claim(address) => {
                put(out, DhcpOutput::ConfigureLinkLocal { address });
                self.record(now, DhcpEventKind::LinkLocal, Some(address), None);
            }
            LinkLocalAction::Abandon(address) => {
                put(out, DhcpOutput::Deconfigure { address });
                self.record(now, DhcpEventKind::Conflict, Some(address), None);
            }
        }
    }

    pub(crate) fn end_link_local(&mut self, out: &mut DhcpOutputs) {
        if let Some(address) = self.link_local.end() {
            put(out, DhcpOutput::Deconfigure { address });
        }
    }

    fn new_transaction(&mut self) -> u32 {
        (self.prng.next_u64() >> 32) as u32
    }

    /// Broadcasts a message from 0.0.0.0.
    pub(crate) fn broadcast(&mut self, message: DhcpMessage, out: &mut DhcpOutputs) {
        self.send(Ipv4Addr::UNSPECIFIED, Ipv4Addr::BROADCAST, message, out);
    }

    #[inline(never)]
    pub(crate) fn send(
        &mut self,
        source: Ipv4Addr,
        destination: Ipv4Addr,
        message: DhcpMessage,
        out: &mut DhcpOutputs,
    ) {
        self.messages.count(message.kind);
        put(
            out,
            DhcpOutput::SendDatagram {
                source,
                destination,
                repr: message,
            },
        );
    }

    pub(crate) fn record_exchange(
        &mut self,
        at: Instant,
        kind: DhcpEventKind,
        exchange: &Exchange,
        address: Option<Ipv4Addr>,
        server: Option<Ipv4Addr>,
    ) {
        let transaction = Some(exchange.transaction);
        self.history.push(at, kind, transaction, address, server);
    }

    pub(crate) fn record_unanswered(&mut self, exchange: &Exchange, at: Instant) {
        self.record_exchange(at, DhcpEventKind::Unanswered, exchange, None, None);
    }

    /// Records an event that belongs to no exchange.
    pub(crate) fn record(
        &mut self,
        at: Instant,
        kind: DhcpEventKind,
        address: Option<Ipv4Addr>,
        server: Option<Ipv4Addr>,
    ) {
        self.history.push(at, kind, None, address, server);
    }
}

/// The number of messages of each type that this client has sent or received.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DhcpMessageCounts([u64; DhcpMessageType::ALL.len()]);

impl DhcpMessageCounts {
    pub(crate) const fn count(&mut self, kind: DhcpMessageType) {
        self.0[kind as usize - 1] += 1;
    }

    pub const fn count_of(&self, kind: DhcpMessageType) -> u64 {
        self.0[kind as usize - 1]
    }
}

#[derive(Clone, Copy, Debug)]
pub struct DhcpClientView<'a> {
    pub identity: &'a DhcpIdentity,
    pub state: &'static str,
    /// Why the client is in the error state, if it is.
    pub error: Option<&'static str>,
    /// The lease whose address is in use.
    pub lease: Option<&'a Lease>,
    /// Whether `lease` has expired, and stays in use only because no server answers.
    pub is_lease_expired: bool,
    pub link_local: Option<Ipv4Addr>,
    pub transaction: Option<u32>,
    /// The client's next timer deadline.
    pub next_at: Option<Instant>,
    pub messages: &'a DhcpMessageCounts,
    pub errors: &'a DhcpErrorCounts,
    /// Number of inputs that did not apply to the current state.
    pub ignored: u64,
    pub history: &'a DhcpHistory,
}
