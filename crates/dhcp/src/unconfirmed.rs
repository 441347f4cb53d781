//! Keeps a lease in use over a lost link, a boot and a change of address.
//!
//! A lease is *unconfirmed* from the loss of the link or from a boot until a server acknowledges it. The interface
//! keeps the address meanwhile (RFC 2131 3.2 and 3.7), because a switch is often back minutes before the DHCP server.
//!
//! RFC 2131 has a client drop its address when a NAK arrives. A node that is silent for two seconds loses its
//! workloads, so this client keeps the address until the next one has been probed, but at most for `REFUSED_GRACE`. It
//! yields sooner if another host claims the address.

use crate::client::DhcpClient;
use crate::conflict::{ConflictAction, Defence, ObservedArp};
use crate::lease::{LEASE_INFINITE, Lease};
use crate::replies::DhcpErrorCounts;
use crate::state::{ActiveLease, DhcpEventKind, State};
use crate::timing::REFUSED_GRACE;
use crate::wire::{DhcpMessage, DhcpMessageType};
use crate::{DhcpOutput, DhcpOutputs, put};
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};

/// Enough for a message with every list of a lease full.
const SAVED_BYTES_MAX: usize = 1500;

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

    /// Returns what is left of a saved lease. Returns `None` if it has expired, or belongs to another network card.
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

        let seconds = message.lease_seconds?;
        if seconds != LEASE_INFINITE {
            message.lease_seconds = seconds.checked_sub(whole_seconds(age)?);
        }
        Self::from_reply(&message, now, errors).ok()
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

        self.end_link_local(out);
        put(out, DhcpOutput::Configure(lease.clone()));
        let address = Some(lease.address);
        self.record(now, DhcpEventKind::Restored, address, Some(lease.server));
        self.previous_address = address;
        let defence = Defence::begin(now);
        self.unconfirmed = Some(ActiveLease { lease, defence });
    }

    /// Stops asking for the previous address and shortens its lease, because a server has refused it.
    pub(crate) fn on_address_refused(&mut self, now: Instant, out: &mut DhcpOutputs) {
        self.previous_address = None;
        if let Some(held) = &mut self.unconfirmed {
            held.lease.times.limit(now + REFUSED_GRACE);
            put(out, DhcpOutput::LeaseTimesChanged);
        }
    }

    #[inline(never)]
    pub(crate) fn end_unconfirmed(&mut self, out: &mut DhcpOutputs) {
        if let Some(held) = self.unconfirmed.take() {
            let address = held.lease.address;
            put(out, DhcpOutput::Deconfigure { address });
        }
    }

    pub(crate) fn maybe_expire_unconfirmed(&mut self, now: Instant, out: &mut DhcpOutputs) {
        let held = self.unconfirmed.as_ref();
        let Some(held) = held.filter(|it| it.lease.times.is_expired(now)) else {
            return;
        };
        let address = Some(held.lease.address);
        let server = Some(held.lease.server);
        self.record(now, DhcpEventKind::Expired, address, server);
        self.end_unconfirmed(out);
        self.fall_back_to_link_local(now);
    }

    #[inline(never)]
    pub(crate) fn defend_unconfirmed(
        &mut self,
        now: Instant,
        arp: ObservedArp,
        out: &mut DhcpOutputs,
    ) {
        let address = arp.sender;
        let held = self.unconfirmed.as_mut();
        let Some(held) = held.filter(|it| it.lease.address == address) else {
            return;
        };

        // An address that a server has refused is not the client's to defend.
        let is_refused = self.previous_address != Some(address);
        if !is_refused && held.defence.on_conflict(now) == ConflictAction::Defend {
            put(out, DhcpOutput::ArpAnnounce { address });
            self.record(now, DhcpEventKind::Defended, Some(address), None);
            return;
        }

        self.record(now, DhcpEventKind::Conflict, Some(address), None);
        self.end_unconfirmed(out);
        self.previous_address = None;
        // The next retransmission may be a minute away, and until then the interface would have no address.
        if matches!(
            self.state,
            State::InitReboot { .. } | State::Selecting { .. }
        ) {
            self.state = self.begin_selecting(now, out);
        }
    }
}
