//! Link changes, ARP packets and user commands that reach a client.

use crate::client::{DhcpClient, Inform};
use crate::clients::DhcpCommand;
use crate::conflict::{ConflictAction, ObservedArp};
use crate::history::DhcpEventKind;
use crate::lease::Lease;
use crate::link_local::LinkLocalAction;
use crate::state::{Exchange, State};
use crate::timing::{DECLINE_WAIT, FAILURE_WAIT, FAILURES_MAX, INFORMS_MAX};
use crate::{DhcpOutput, DhcpOutputs, put};
use core::net::Ipv4Addr;
use rayos_base::time::Instant;

impl DhcpClient {
    /// Checks that the command applies in the current state, or returns why not.
    pub(crate) fn check_command(
        &self,
        command: DhcpCommand,
        static_address: Option<Ipv4Addr>,
    ) -> Result<(), &'static str> {
        let is_held = self.state.held().is_some();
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

    /// Drops the address, because the link may come back on a different network.
    #[inline(never)]
    pub(crate) fn on_link_down(&mut self, now: Instant, out: &mut DhcpOutputs) {
        self.is_link_up = false;
        self.record(now, DhcpEventKind::LinkDown, None, None);
        self.end_link_local(out);
        self.inform = None;
        self.transition(|client, state| {
            if matches!(state, State::Released) {
                return state;
            }
            if let Some(held) = state.held() {
                let address = held.lease.address;
                put(out, DhcpOutput::Deconfigure { address });
                client.previous_lease = Some(held.lease.clone());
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
            // The wait after a DECLINE must not be shortened, and probing ends soon.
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
        self.previous_lease = None;
        self.transition(|client, state| {
            let Some(held) = state.held() else {
                return State::Released;
            };
            let (address, server) = (held.lease.address, held.lease.server);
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
        let leased = self.state.held().map(|held| held.lease.address);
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
        let (kind, address) = (DhcpEventKind::Informed, Some(inform.address));
        self.record_exchange(now, kind, &inform.exchange, address, None);
    }

    #[inline(never)]
    pub(crate) fn on_arp(&mut self, now: Instant, arp: ObservedArp, out: &mut DhcpOutputs) {
        if let Some(action) = self.link_local.on_arp(now, arp) {
            self.apply_link_local(action, now, out);
        }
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
        let Some(held) = state.held_mut() else {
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
        let (address, server) = (lease.address, lease.server);
        self.record(now, DhcpEventKind::Conflict, Some(address), None);
        let transaction = self.new_transaction();
        let message = self.identity.decline(transaction, address, server);
        self.broadcast(message, out);
        let kind = DhcpEventKind::Declined;
        self.record(now, kind, Some(address), Some(server));
        self.previous_address = None;
        self.previous_lease = None;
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
}
