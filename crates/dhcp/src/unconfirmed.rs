//! Keeps a lease in use over a lost link, a boot, its expiry and a refusal.
//!
//! A lease is *unconfirmed* from the loss of the link or from a boot until a server acknowledges it. The interface
//! keeps the address meanwhile (RFC 2131 3.2 and 3.7), because a switch is often back minutes before the DHCP server.
//!
//! RFC 2131 has a client drop its address when a NAK arrives. A node that is silent for two seconds loses its
//! workloads, so this client keeps the address until the next one has been probed, but at most for `REFUSED_GRACE`. It
//! yields sooner if another host claims the address.
//!
//! RFC 2131 also has a client drop its address when the lease expires. But the server may be a container of this
//! cluster, which can start only on a node that has an address in its subnet. So this client keeps an expired lease
//! until a server answers. It probes the address, and never defends it.

use crate::client::DhcpClient;
use crate::conflict::{ConflictAction, Defence, ObservedArp, Probe, ProbeStep};
use crate::lease::{LEASE_INFINITE, LEASE_SECONDS_MIN, Lease};
use crate::replies::DhcpErrorCounts;
use crate::state::{ActiveLease, DhcpEventKind, Exchange, State};
use crate::timing::{REFUSED_GRACE, STANDARD_PROBE};
use crate::wire::{DhcpMessage, DhcpMessageType};
use crate::{DhcpOutput, DhcpOutputs, put};
use alloc::vec::Vec;
use core::net::Ipv4Addr;
use rayos_base::time::{Duration, Instant};

/// Enough for a message with every list of a lease full.
const SAVED_BYTES_MAX: usize = 1500;

#[derive(Clone, Debug)]
pub(crate) enum UnconfirmedLease {
    /// The address is in use, and the lease has time left.
    Current(ActiveLease),
    /// The address is still in use, because no server has refused it and no other host has claimed it.
    Expired(ActiveLease),
    /// The lease has expired while the machine was off. Its address is used only after the probe, which needs a link.
    Probing { lease: Lease, probe: Probe },
}

impl UnconfirmedLease {
    pub(crate) const fn in_use(&self) -> Option<&ActiveLease> {
        match self {
            Self::Current(held) | Self::Expired(held) => Some(held),
            Self::Probing { .. } => None,
        }
    }

    pub(crate) const fn in_use_mut(&mut self) -> Option<&mut ActiveLease> {
        match self {
            Self::Current(held) | Self::Expired(held) => Some(held),
            Self::Probing { .. } => None,
        }
    }
}

impl Lease {
    /// Encodes the lease for `DhcpInput::Restore`, as an ACK to the client with this hardware address.
    pub fn to_saved(&self, hardware_address: [u8; 6]) -> Option<Vec<u8>> {
        let seconds = match self.times.expire {
            Some(expire) => whole_seconds(expire.since(self.times.obtained))?,
            None => LEASE_INFINITE,
        };
        let message = DhcpMessage {
            your_address: self.address,
            server: Some(self.server),
            lease_seconds: Some(seconds),
            parameters: self.parameters.clone(),
            ..DhcpMessage::new(DhcpMessageType::Ack, 0, hardware_address)
        };

        let mut bytes = alloc::vec![0; SAVED_BYTES_MAX];
        let length = message.emit(&mut bytes).ok()?;
        bytes.truncate(length);
        Some(bytes)
    }

    /// Returns the hardware address of the card that obtained a saved lease.
    pub fn owner_of_saved(saved: &[u8]) -> Option<[u8; 6]> {
        let message = DhcpMessage::parse(saved, &mut DhcpErrorCounts::default());
        Some(message.ok()?.hardware_address)
    }

    /// Returns what is left of a saved lease. It may have expired. Returns `None` if it belongs to another card.
    #[inline(never)]
    fn from_saved(
        saved: &[u8],
        hardware_address: [u8; 6],
        age: Duration,
        now: Instant,
    ) -> Option<Self> {
        let errors = &mut DhcpErrorCounts::default();
        let mut message = DhcpMessage::parse(saved, errors).ok()?;
        if message.hardware_address != hardware_address {
            return None;
        }

        let mut seconds = message.lease_seconds?;
        if seconds != LEASE_INFINITE {
            seconds = seconds.saturating_sub(whole_seconds(age).unwrap_or(u32::MAX));
        }

        // A lease that is too short to be renewed counts as expired.
        message.lease_seconds = Some(seconds.max(LEASE_SECONDS_MIN));
        let mut lease = Self::from_reply(&message, now, errors).ok()?;
        if seconds < LEASE_SECONDS_MIN {
            lease.times.limit(now);
        }
        Some(lease)
    }
}

fn whole_seconds(span: Duration) -> Option<u32> {
    u32::try_from(span.as_millis() / 1_000).ok()
}

impl DhcpClient {
    #[inline(never)]
    pub(crate) fn on_restore(
        &mut self,
        now: Instant,
        saved: &[u8],
        age: Duration,
        out: &mut DhcpOutputs,
    ) {
        let is_searching = matches!(self.state, State::Init { .. } | State::Selecting { .. });
        if !is_searching || self.unconfirmed.is_some() {
            self.ignored += 1;
            return;
        }
        let Some(lease) = Lease::from_saved(saved, self.identity.hardware_address, age, now) else {
            return;
        };

        self.previous_address = Some(lease.address);
        self.unconfirmed = Some(if lease.times.is_expired(now) {
            let probe = Probe::begin(lease.address, STANDARD_PROBE, now, &mut self.prng);
            UnconfirmedLease::Probing { lease, probe }
        } else {
            UnconfirmedLease::Current(self.use_saved(lease, now, out))
        });
    }

    fn use_saved(&mut self, lease: Lease, now: Instant, out: &mut DhcpOutputs) -> ActiveLease {
        self.end_link_local(out);
        put(out, DhcpOutput::Configure(lease.clone()));
        let address = Some(lease.address);
        self.record(now, DhcpEventKind::Restored, address, Some(lease.server));
        let defence = Defence::begin(now);
        ActiveLease { lease, defence }
    }

    /// When the unconfirmed lease expires, or its probe takes the next step.
    pub(crate) fn unconfirmed_deadline(&self) -> Option<Instant> {
        match self.unconfirmed.as_ref()? {
            UnconfirmedLease::Current(held) => held.lease.times.expire,
            UnconfirmedLease::Expired(_) => None,
            UnconfirmedLease::Probing { probe, .. } => {
                self.is_link_up.then(|| probe.next_deadline())
            }
        }
    }

    #[inline(never)]
    pub(crate) fn probe_saved(&mut self, now: Instant, out: &mut DhcpOutputs) {
        if self.is_link_up
            && let Some(UnconfirmedLease::Probing { lease, probe }) = &mut self.unconfirmed
        {
            let address = lease.address;
            match probe.on_timer(now, &mut self.prng) {
                ProbeStep::Wait => {}
                ProbeStep::Send => {
                    put(out, DhcpOutput::ArpProbe { address });
                    self.record(now, DhcpEventKind::Probed, Some(address), None);
                }
                ProbeStep::NoConflict => {
                    let lease = lease.clone();
                    let held = self.use_saved(lease, now, out);
                    self.unconfirmed = Some(UnconfirmedLease::Expired(held));
                }
            }
        }
    }

    /// Looks for conflicts again after the link has returned.
    pub(crate) fn recheck_unconfirmed(&mut self, now: Instant, out: &mut DhcpOutputs) {
        match &mut self.unconfirmed {
            None => {}
            Some(UnconfirmedLease::Current(held)) => held.defence = Defence::begin(now),
            Some(UnconfirmedLease::Expired(held)) => {
                held.defence = Defence::begin(now);
                let address = held.lease.address;
                put(out, DhcpOutput::ArpProbe { address });
            }
            Some(UnconfirmedLease::Probing { lease, probe }) => {
                *probe = Probe::begin(lease.address, STANDARD_PROBE, now, &mut self.prng);
            }
        }
    }

    /// The address of an expired lease that is still in use.
    pub(crate) const fn expired_address(&self) -> Option<Ipv4Addr> {
        match &self.unconfirmed {
            Some(UnconfirmedLease::Expired(held)) => Some(held.lease.address),
            _ => None,
        }
    }

    /// Requests the address of an expired lease as in INIT-REBOOT. This must directly precede each DISCOVER.
    ///
    /// A server pings an address before it offers it. This host would answer, and so be offered another address.
    #[inline(never)]
    pub(crate) fn maybe_request_expired(
        &mut self,
        exchange: &Exchange,
        now: Instant,
        out: &mut DhcpOutputs,
    ) {
        if let Some(address) = self.expired_address() {
            let message = self.identity.request_previous(exchange, address);
            self.broadcast(message, out);
            self.record_exchange(now, DhcpEventKind::Requested, exchange, Some(address), None);
        }
    }

    /// Takes the unconfirmed lease out of the client, if `address` is in use under it.
    pub(crate) fn take_unconfirmed(&mut self, address: Ipv4Addr) -> Option<ActiveLease> {
        let held = self.unconfirmed.as_ref()?.in_use()?;
        if held.lease.address != address {
            return None;
        }
        self.unconfirmed.take()?.in_use().cloned()
    }

    /// Stops asking for the previous address and limits its use, because a server has refused it.
    #[inline(never)]
    pub(crate) fn on_address_refused(&mut self, now: Instant, out: &mut DhcpOutputs) {
        self.previous_address = None;
        let end = now + REFUSED_GRACE;
        let mut held = match self.unconfirmed.take() {
            None | Some(UnconfirmedLease::Probing { .. }) => return,
            Some(UnconfirmedLease::Current(held)) => held,
            Some(UnconfirmedLease::Expired(mut held)) => {
                held.lease.times.expire = Some(end);
                held
            }
        };
        held.lease.times.limit(end);
        self.unconfirmed = Some(UnconfirmedLease::Current(held));
        put(out, DhcpOutput::LeaseTimesChanged);
    }

    #[inline(never)]
    pub(crate) fn end_unconfirmed(&mut self, out: &mut DhcpOutputs) {
        if let Some(held) = self.unconfirmed.as_ref().and_then(UnconfirmedLease::in_use) {
            let address = held.lease.address;
            put(out, DhcpOutput::Deconfigure { address });
        }
        self.unconfirmed = None;
    }

    /// Ends an expired lease if a server has refused its address, and otherwise keeps it in use.
    #[inline(never)]
    pub(crate) fn maybe_expire_unconfirmed(&mut self, now: Instant, out: &mut DhcpOutputs) {
        let held = match &self.unconfirmed {
            Some(UnconfirmedLease::Current(held)) if held.lease.times.is_expired(now) => {
                held.clone()
            }
            _ => return,
        };
        let address = held.lease.address;
        let server = Some(held.lease.server);
        self.record(now, DhcpEventKind::Expired, Some(address), server);

        if self.previous_address != Some(address) {
            self.end_unconfirmed(out);
            self.fall_back_to_link_local(now);
            return;
        }
        self.unconfirmed = Some(UnconfirmedLease::Expired(held));
        put(out, DhcpOutput::LeaseTimesChanged);
        if self.is_link_up {
            put(out, DhcpOutput::ArpProbe { address });
        }
    }

    #[inline(never)]
    pub(crate) fn defend_unconfirmed(
        &mut self,
        now: Instant,
        arp: ObservedArp,
        out: &mut DhcpOutputs,
    ) {
        let address = match &mut self.unconfirmed {
            Some(UnconfirmedLease::Current(held)) if held.lease.address == arp.sender => {
                // An address that a server has refused is not the client's to defend.
                let address = arp.sender;
                let is_refused = self.previous_address != Some(address);
                if !is_refused && held.defence.on_conflict(now) == ConflictAction::Defend {
                    put(out, DhcpOutput::ArpAnnounce { address });
                    self.record(now, DhcpEventKind::Defended, Some(address), None);
                    return;
                }
                address
            }
            Some(UnconfirmedLease::Expired(held)) if held.lease.address == arp.sender => arp.sender,
            Some(UnconfirmedLease::Probing { probe, .. }) if probe.conflicts_with(arp) => {
                probe.address()
            }
            _ => return,
        };

        self.record(now, DhcpEventKind::Conflict, Some(address), None);
        self.end_unconfirmed(out);
        self.previous_address = None;
        self.fall_back_to_link_local(now);
        // The next retransmission may be a minute away, and until then the interface would have no address.
        if matches!(
            self.state,
            State::InitReboot { .. } | State::Selecting { .. }
        ) {
            self.state = self.begin_selecting(now, out);
        }
    }
}
