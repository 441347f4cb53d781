//! Handles server messages according to the client's state.

use crate::client::DhcpClient;
use crate::lease::Lease;
use crate::state::{ActiveLease, DhcpEventKind, Offer, State};
use crate::timing::{FAILURES_MAX, nak_backoff};
use crate::unconfirmed::UnconfirmedLease;
use crate::wire::{DhcpMessage, DhcpMessageType};
use crate::{DhcpOutput, DhcpOutputs, DhcpSource, put};
use rayos_base::time::Instant;

/// A server message, with its source and arrival time.
struct Reply<'a> {
    message: &'a DhcpMessage,
    sender: DhcpSource,
    now: Instant,
}

impl DhcpClient {
    #[inline(never)]
    pub(crate) fn on_datagram(
        &mut self,
        now: Instant,
        bytes: &[u8],
        sender: DhcpSource,
        out: &mut DhcpOutputs,
    ) {
        let message = match DhcpMessage::parse(bytes, &mut self.errors) {
            Ok(message) => message,
            Err(error) => return self.errors.increment(error),
        };
        let reply = Reply {
            message: &message,
            sender,
            now,
        };

        let inform = self
            .inform
            .filter(|inform| inform.exchange.transaction == message.transaction);
        let own = self.state.exchange().map(|exchange| exchange.transaction);
        let is_known = own == Some(message.transaction) || inform.is_some();
        let is_ours = message.hardware_address == self.identity.hardware_address;
        match (is_known, is_ours) {
            (false, false) => return self.errors.increment(DhcpError::OtherClient),
            (true, false) => return self.errors.increment(DhcpError::HardwareAddress),
            (false, true) => return self.errors.increment(DhcpError::Transaction),
            (true, true) => self.messages.count(message.kind),
        }

        if inform.is_some() {
            return self.on_inform_reply(&reply, out);
        }
        self.transition(|client, state| match message.kind {
            DhcpMessageType::Offer => client.on_offer(state, &reply, out),
            DhcpMessageType::Ack => client.on_ack(state, &reply, out),
            _ => client.on_nak(state, &reply, out),
        });
    }

    /// Counts the error and leaves the state unchanged.
    fn reject(&mut self, error: DhcpError, state: State) -> State {
        self.errors.increment(error);
        state
    }

    #[inline(never)]
    fn on_offer(&mut self, state: State, reply: &Reply<'_>, out: &mut DhcpOutputs) -> State {
        let State::Selecting { exchange, fallback } = state else {
            return self.reject(DhcpError::Unexpected, state);
        };
        let now = reply.now;
        let lease = match Lease::from_reply(reply.message, now, &mut self.errors) {
            Ok(lease) => lease,
            Err(error) => return self.reject(error, State::Selecting { exchange, fallback }),
        };
        let offer = Offer {
            address: lease.address,
            server: lease.server,
            hardware_address: reply.sender.hardware_address,
        };
        let address = Some(offer.address);
        let server = Some(offer.server);
        self.record_exchange(now, DhcpEventKind::Offered, &exchange, address, server);
        if self.failed_server == Some(offer.server) {
            let fallback = fallback.or(Some(offer));
            return State::Selecting { exchange, fallback };
        }
        self.request_offer(exchange.next_message(), offer, now, out)
    }

    /// Checks that the reply comes from a server that the request was addressed to.
    fn check_server(&self, state: &State, reply: &Reply<'_>) -> Result<(), DhcpError> {
        let server = reply.message.server.ok_or(DhcpError::Server)?;
        let expected = match state {
            State::Requesting { offer, .. } => {
                let is_same = offer.hardware_address == reply.sender.hardware_address;
                if offer.server == server && !is_same {
                    return Err(DhcpError::Forged);
                }
                Some(offer.server)
            }
            State::Renewing { held, .. } => Some(held.lease.server),
            State::InitReboot { .. } | State::Rebinding { .. } => None,
            State::Selecting { .. } if self.expired_address().is_some() => None,
            _ => return Err(DhcpError::Unexpected),
        };
        if expected.is_none_or(|expected| expected == server) {
            Ok(())
        } else {
            Err(DhcpError::Server)
        }
    }

    #[inline(never)]
    fn on_ack(&mut self, state: State, reply: &Reply<'_>, out: &mut DhcpOutputs) -> State {
        if let Err(error) = self.check_server(&state, reply) {
            return self.reject(error, state);
        }
        let Some(exchange) = state.exchange().copied() else {
            return self.reject(DhcpError::Unexpected, state);
        };
        let lease = match Lease::from_reply(reply.message, exchange.sent_at, &mut self.errors) {
            Ok(lease) => lease,
            Err(error) => return self.reject(error, state),
        };
        let now = reply.now;
        if lease.times.is_expired(now) {
            // The lease expired before its ACK arrived.
            return self.reject(DhcpError::LeaseTime, state);
        }
        let address = Some(lease.address);
        let server = Some(lease.server);
        self.record_exchange(now, DhcpEventKind::Acknowledged, &exchange, address, server);
        match state {
            State::Renewing { held, .. } | State::Rebinding { held, .. } => {
                self.extend(held, lease, now, out)
            }
            // The server may assign a different address from the one requested.
            _ => match self.take_unconfirmed(lease.address) {
                Some(held) => self.extend(held, lease, now, out),
                None => self.begin_probing(lease, now),
            },
        }
    }

    #[inline(never)]
    fn extend(
        &mut self,
        held: ActiveLease,
        lease: Lease,
        now: Instant,
        out: &mut DhcpOutputs,
    ) -> State {
        if lease.address != held.lease.address {
            self.unconfirmed = Some(UnconfirmedLease::Current(held));
            self.on_address_refused(now, out);
            return self.begin_probing(lease, now);
        }
        if !lease.has_same_config(&held.lease) {
            put(out, DhcpOutput::Configure(lease.clone()));
        }
        let address = Some(lease.address);
        let server = Some(lease.server);
        self.record(now, DhcpEventKind::Renewed, address, server);
        put(out, DhcpOutput::LeaseTimesChanged);
        let defence = held.defence;
        self.become_bound(ActiveLease { lease, defence })
    }

    /// Looks for another address after a NAK. The delay before the next attempt grows with each consecutive NAK.
    #[inline(never)]
    fn on_nak(&mut self, state: State, reply: &Reply<'_>, out: &mut DhcpOutputs) -> State {
        if let Err(error) = self.check_server(&state, reply) {
            return self.reject(error, state);
        }
        let now = reply.now;
        let address = match &state {
            State::Requesting { offer, .. } => Some(offer.address),
            State::InitReboot { address, .. } => Some(*address),
            State::Selecting { .. } => self.expired_address(),
            state => state.active_lease().map(|held| held.lease.address),
        };
        if let State::Requesting { offer, .. } = &state {
            self.failed_server = Some(offer.server);
        }
        if let Some(held) = state.active_lease() {
            self.unconfirmed = Some(UnconfirmedLease::Current(held.clone()));
        }
        self.on_address_refused(now, out);
        self.record(now, DhcpEventKind::Refused, address, reply.message.server);
        self.inform = None;
        self.failures = self.failures.saturating_add(1);
        if self.failures >= FAILURES_MAX {
            return self.fail("the servers reject requests for their own offers", now);
        }
        State::Init {
            wake_at: Some(now + nak_backoff(self.failures)),
        }
    }

    /// Handles the reply to an INFORM, in which `yiaddr` and the lease times are ignored.
    #[inline(never)]
    fn on_inform_reply(&mut self, reply: &Reply<'_>, out: &mut DhcpOutputs) {
        let now = reply.now;
        if reply.message.kind != DhcpMessageType::Ack {
            return self.errors.increment(DhcpError::Unexpected);
        }
        let Some(inform) = self.inform.filter(|_| reply.message.server.is_some()) else {
            return self.errors.increment(DhcpError::Server);
        };
        self.inform = None;
        let kind = DhcpEventKind::Acknowledged;
        let address = Some(inform.address);
        let server = reply.message.server;
        self.record_exchange(now, kind, &inform.exchange, address, server);
        let parameters = reply.message.parameters.clone();
        let Some(held) = self.state.active_lease_mut() else {
            return put(out, DhcpOutput::Informed(parameters));
        };
        if held.lease.parameters != parameters {
            held.lease.set_parameters(parameters, &mut self.errors);
            put(out, DhcpOutput::Configure(held.lease.clone()));
        }
    }
}

named_enum! {
    /// Why a message was dropped, or a part of it ignored.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum DhcpError {
        /// The message is shorter than the fixed header.
        TooShort => "too_short",
        /// The message is not from a server, is not for Ethernet, or lacks the magic cookie.
        NotDhcp => "not_dhcp",
        /// An option extends past the end of its field.
        OptionTruncated => "option_truncated",
        /// An option has an invalid length.
        OptionLength => "option_length",
        /// An option is longer than `DHCP_OPTION_BYTES_MAX` when its parts are joined.
        OptionTooLong => "option_too_long",
        /// The overload option (52) has an invalid value, or appears in the `file` or `sname` field.
        Overload => "overload",
        /// An invalid name or text.
        OptionText => "option_text",
        /// More addresses, routes or domains than can be stored.
        OptionCount => "option_count",
        /// The message type is missing, or is not one that servers send.
        MessageType => "message_type",
        /// Addressed to another client.
        OtherClient => "other_client",
        /// The message has our transaction id, but another client's hardware address.
        HardwareAddress => "hardware_address",
        /// Addressed to us, but not part of the current transaction.
        Transaction => "transaction",
        /// A missing or unexpected server identifier.
        Server => "server",
        /// The message names the chosen server, but comes from a different hardware address than that server's offer.
        Forged => "forged",
        /// Not expected in the current state.
        Unexpected => "unexpected",
        /// The offered address is not a valid host address.
        Address => "address",
        /// A non-contiguous or all-zero subnet mask.
        Mask => "mask",
        /// No lease time, or one too short to be used.
        LeaseTime => "lease_time",
        /// The renewal time (T1), the rebinding time (T2) and the end of the lease are not in that order.
        Timers => "timers",
        /// An invalid router, name server or time server address.
        ServerAddress => "server_address",
        /// An MTU that IP does not allow.
        Mtu => "mtu",
    }
}

/// A counter for each kind of error.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DhcpErrorCounts([u64; DhcpError::ALL.len()]);

impl DhcpErrorCounts {
    pub const fn increment(&mut self, error: DhcpError) {
        self.0[error as usize] += 1;
    }

    pub const fn count_of(&self, error: DhcpError) -> u64 {
        self.0[error as usize]
    }

    /// The errors that occurred and their counts, in parsing order.
    pub fn nonzero(&self) -> impl Iterator<Item = (DhcpError, u64)> {
        let counts = DhcpError::ALL.into_iter().zip(self.0);
        counts.filter(|(_, count)| *count > 0)
    }
}
