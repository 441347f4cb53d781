//! The state of one TCP connection.

use crate::chunks::ChunkPool;
use crate::half_open::HalfOpen;
use crate::header::{Header, TIMESTAMPS_BYTES, Timestamps};
use crate::receiver::{AckDue, Receiver};
use crate::ring::Ring;
use crate::sender::{NegotiatedOptions, Sender};
use crate::sequence::Sequence;
use crate::socket::{TcpCloseReason, TcpEvent, TcpOptions, TcpState, TcpStatus};
use crate::table::Flow;
use crate::view::{ConnectionView, TcpCounters};
use core::net::IpAddr;
use rayos_base::time::{Duration, Instant};
use rayos_socket::stream::SocketOwner;

/// The MSS assumed if the peer sends no MSS option (RFC 9293, section 3.7.1).
pub(crate) const DEFAULT_MSS_V4: usize = 536;
pub(crate) const DEFAULT_MSS_V6: usize = 1220;
/// How long a reduced path MTU applies. It expires because the MTU may have grown again (RFC 1191, section 6.3).
const PATH_MTU_LIFETIME: Duration = Duration::from_secs(600);
/// Minimum interval between ACKs for unacceptable segments (RFC 5961, section 7).
const CHALLENGE_INTERVAL: Duration = Duration::from_millis(500);

/// The maximum number of SYN retransmissions. They take about two minutes in total.
const SYN_RETRIES_MAX: u32 = 6;
/// The number of consecutive timeouts after which a connection fails. They take about 15 minutes in total.
const TIMEOUTS_MAX: u32 = 15;
/// Number of keep-alive probes, and the interval between them.
const KEEP_ALIVE_PROBES_MAX: u8 = 9;
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(75);

/// The connection state, with the data specific to it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum State {
    /// Our SYN has been sent or is due.
    SynSent {
        is_due: bool,
        retry_at: Instant,
    },
    /// Both sides have sent a SYN (simultaneous open).
    SynReceived {
        is_due: bool,
        retry_at: Instant,
    },
    Established,
    FinWait1,
    FinWait2,
    CloseWait,
    Closing,
    LastAck,
    /// Both FINs are acknowledged; the TIME-WAIT table takes over.
    TimeWait,
    Closed(TcpCloseReason),
}

impl State {
    pub(crate) const fn name(self) -> TcpState {
        match self {
            Self::SynSent { .. } => TcpState::SynSent,
            Self::SynReceived { .. } => TcpState::SynReceived,
            Self::Established => TcpState::Established,
            Self::FinWait1 => TcpState::FinWait1,
            Self::FinWait2 => TcpState::FinWait2,
            Self::CloseWait => TcpState::CloseWait,
            Self::Closing => TcpState::Closing,
            Self::LastAck => TcpState::LastAck,
            Self::TimeWait => TcpState::TimeWait,
            Self::Closed(_) => TcpState::Closed,
        }
    }

    /// Whether the connection has ended and receives no more segments.
    pub(crate) const fn is_closed(self) -> bool {
        matches!(self, Self::TimeWait | Self::Closed(_))
    }

    pub(crate) const fn is_opening(self) -> bool {
        matches!(self, Self::SynSent { .. } | Self::SynReceived { .. })
    }
}

/// The kind of a connection, which determines whether it can be evicted from a full table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ConnectionKind {
    /// Opened locally; never evicted.
    Outbound,
    /// Opened by the peer; in use or waiting to be accepted.
    Inbound,
    /// Released, but its last data and FIN may still be unacknowledged.
    Orphan,
}

pub(crate) struct Connection {
    pub flow: Flow,
    pub hash: u32,
    pub state: State,
    pub sender: Sender,
    pub receiver: Receiver,
    pub options: TcpOptions,
    pub initial_sequence: Sequence,
    pub has_sack: bool,
    pub has_timestamps: bool,
    pub clock_offset: u32,
    /// The peer's MSS, before subtracting options.
    pub peer_mss: usize,
    pub mtu: usize,
    pub path_mtu: Option<(usize, Instant)>,
    pub last_received: Instant,
    pub keep_alive_probes: u8,
    /// Bit set of events not yet delivered to the owner.
    pub events: u8,
    pub owner: SocketOwner,
    pub is_in_flow_table: bool,
    /// Whether the owner has released the connection's id.
    pub is_released: bool,
    /// The listener that holds the connection until `accept`, and whether the connection is in the accept queue.
    pub listener: Option<u16>,
    pub is_queued: bool,
    /// Hash bucket of the peer's address, for fair sharing.
    pub group: u16,
    pub kind: ConnectionKind,
    /// The client for which a proxy has opened the connection.
    pub client: Option<IpAddr>,
    /// When data was last received or acknowledged. `ranked_at` is a copy of this time from the last update of the LRU
    /// order.
    pub progress_at: Instant,
    pub ranked_at: Instant,
    /// When the connection last finished transferring `BUSY_BYTES`, or else when it was opened. The next field counts
    /// the bytes transferred since then.
    pub busy_at: Instant,
    pub busy_bytes: u16,
    /// The connection is closed after this long without progress.
    pub idle_timeout: Option<Duration>,
    last_challenge: Option<Instant>,
    /// The window advertised in our SYN.
    pub syn_window: u16,
    /// The last non-fatal error. It is reported if the connection times out.
    pub soft_error: Option<TcpCloseReason>,
}

impl Connection {
    /// Creates a connection for an active open.
    pub(crate) fn active_open(
        now: Instant,
        flow: Flow,
        hash: u32,
        initial_sequence: Sequence,
        clock_offset: u32,
        syn_window: u16,
        group: u16,
    ) -> Self {
        let mss = default_mss(flow.remote.address);
        let mut sender = Sender::new(initial_sequence + 1, Ring::new(group), mss);
        sender.rto_start = now;

        Self {
            flow,
            hash,
            state: State::SynSent {
                is_due: true,
                retry_at: now,
            },
            sender,
            // Placeholders until the peer's SYN arrives.
            receiver: Receiver::new(Ring::new(group)),
            options: TcpOptions::default(),
            initial_sequence,
            has_sack: true,
            has_timestamps: true,
            clock_offset,
            peer_mss: mss,
            mtu: mss + ip_and_tcp_bytes(flow.remote.address),
            path_mtu: None,
            last_received: now,
            keep_alive_probes: 0,
            events: 0,
            owner: 0,
            is_in_flow_table: true,
            is_released: false,
            listener: None,
            is_queued: false,
            group,
            kind: ConnectionKind::Outbound,
            client: None,
            progress_at: now,
            ranked_at: now,
            busy_at: now,
            busy_bytes: 0,
            idle_timeout: None,
            last_challenge: None,
            syn_window,
            soft_error: None,
        }
    }

    /// Creates a connection from a completed passive open.
    pub(crate) fn passive_open(now: Instant, hash: u32, half_open: &HalfOpen, group: u16) -> Self {
        let mut connection = Self::active_open(
            now,
            half_open.flow,
            hash,
            half_open.initial_sequence,
            half_open.clock_offset,
            half_open.window,
            group,
        );
        connection.state = State::Established;
        connection.mtu = half_open.mtu;
        connection.apply_syn(now, &half_open.syn);
        if !half_open.was_retransmitted {
            let span = now.since(half_open.sent);
            connection.sender.rtt.add_sample(now, span);
        }
        connection.listener = Some(half_open.listener);
        connection.kind = ConnectionKind::Inbound;
        connection
    }

    /// Applies the sequence number, window and options of the peer's SYN.
    pub(crate) fn apply_syn(&mut self, now: Instant, syn: &Header) {
        let mss = default_mss(self.flow.remote.address);
        self.peer_mss = syn.mss.map_or(mss, |bytes| {
            // Enforce a minimum of 88 bytes, because a smaller MSS indicates an attack rather than a real network.
            usize::from(bytes).max(88)
        });
        self.has_sack = syn.is_sack_permitted;
        self.has_timestamps = syn.timestamps.is_some();
        let next = syn.sequence + 1;
        self.receiver.restart(next, usize::from(self.syn_window));
        if let Some(timestamps) = syn.timestamps {
            self.receiver.start_timestamps(now, timestamps.value);
        }
        self.sender.window_shift = syn.window_shift.unwrap_or(0);
        self.receiver.window_shift = syn.window_shift.map_or(0, |_| WINDOW_SHIFT);
        self.sender.window = usize::from(syn.window);
        self.sender.window_max = self.sender.window;
        self.sender.last_window_update = (syn.sequence, self.sender.unacked);
        self.sender.rto_start = now;
        self.sender.last_sent = now;
        self.sender.congestion = rayos_socket::cubic::Cubic::new(self.mss());
    }

    /// Maximum payload of a segment with `options_bytes` of options.
    pub(crate) fn mss_with(&self, options_bytes: usize) -> usize {
        let mtu = self
            .path_mtu
            .map_or(self.mtu, |(path, _)| path.min(self.mtu));
        let path_mss = mtu.saturating_sub(ip_and_tcp_bytes(self.flow.remote.address));
        // The lower bound leaves space for some payload after the options.
        path_mss
            .min(self.peer_mss)
            .max(88)
            .saturating_sub(options_bytes)
    }

    /// Maximum payload of a segment without SACK blocks.
    pub(crate) fn mss(&self) -> usize {
        self.mss_with(if self.has_timestamps {
            TIMESTAMPS_BYTES
        } else {
            0
        })
    }

    /// Returns the largest payload size of a segment from the peer, as sent on the wire.
    pub(crate) fn receive_mss(&self) -> usize {
        self.mtu
            .saturating_sub(ip_and_tcp_bytes(self.flow.remote.address))
            .max(88)
    }

    pub(crate) fn negotiated(&self) -> NegotiatedOptions {
        NegotiatedOptions {
            has_sack: self.has_sack,
            mss: self.mss(),
            clock_offset: self.clock_offset,
        }
    }

    pub(crate) fn timestamps(&self, now: Instant) -> Option<Timestamps> {
        self.has_timestamps.then(|| Timestamps {
            value: clock_at(now, self.clock_offset),
            echo: self.receiver.timestamp_echo(),
        })
    }

    pub(crate) fn set_route_mtu(&mut self, now: Instant, mtu: usize) {
        if self
            .path_mtu
            .is_some_and(|(_, at)| now.since(at) > PATH_MTU_LIFETIME)
        {
            self.path_mtu = None;
        }
        if mtu != self.mtu {
            self.change_mtu(|connection| connection.mtu = mtu);
        }
    }

    /// Lowers the path MTU after an ICMP report.
    pub(crate) fn reduce_path_mtu(&mut self, now: Instant, mtu: usize) {
        let min = match self.flow.remote.address {
            IpAddr::V4(_) => 552,
            IpAddr::V6(_) => 1280,
        };
        let mtu = mtu.max(min);
        if self.path_mtu.is_none_or(|(path, _)| mtu < path) && mtu < self.mtu {
            self.change_mtu(|connection| connection.path_mtu = Some((mtu, now)));
            // Oversized segments were dropped; retransmit their data in smaller ones.
            self.sender.scoreboard.mark_lost(|_| true);
        }
    }

    fn change_mtu(&mut self, change: impl FnOnce(&mut Self)) {
        let before = self.mss();
        change(self);
        let after = self.mss();
        self.sender.congestion.on_mss_change(before, after);
    }

    /// Returns all buffers to the pool.
    pub(crate) fn release_buffers(&mut self, pool: &mut ChunkPool) {
        self.sender.release(pool);
        self.receiver.ring.clear(pool);
        self.receiver.reassembly.release(&mut pool.reassembly);
    }

    /// Whether `idle_timeout` has passed without progress.
    pub(crate) fn is_idle_expired(&self, now: Instant) -> bool {
        self.idle_timeout
            .is_some_and(|timeout| self.progress_at + timeout <= now)
    }

    pub(crate) fn notify(&mut self, event: TcpEvent) {
        self.events |= 1 << event as u8;
    }

    pub(crate) fn close_with(&mut self, end: TcpCloseReason) {
        if !self.state.is_closed() {
            self.state = State::Closed(end);
            self.notify(TcpEvent::Closed);
        }
    }

    /// Schedules an ACK unless rate-limited (RFC 5961, section 7). Returns whether an ACK was scheduled.
    pub(crate) fn ack_rate_limited(&mut self, now: Instant) -> bool {
        let is_due = self
            .last_challenge
            .is_none_or(|at| now.since(at) >= CHALLENGE_INTERVAL);
        if is_due {
            self.last_challenge = Some(now);
            self.receiver.ack_due = AckDue::Now;
        }
        is_due
    }

    /// Whether there may be something to send. A false positive costs one extra check.
    pub(crate) fn wants_to_send(&self, pool: &ChunkPool) -> bool {
        match self.state {
            State::SynSent { is_due, .. } | State::SynReceived { is_due, .. } => is_due,
            State::TimeWait | State::Closed(_) => false,
            _ => {
                let sender = &self.sender;
                self.receiver.ack_due == AckDue::Now
                    || sender.scoreboard.lost() > 0
                    || sender.is_probe_due
                    || sender.is_window_probe_due
                    || sender.unsent() > 0
                    || sender.is_fin_pending()
                    || self.receiver.needs_window_update(pool, self.receive_mss())
            }
        }
    }

    pub(crate) fn status(&self) -> TcpStatus {
        let end = match self.state {
            State::Closed(end) => Some(end),
            State::TimeWait => Some(TcpCloseReason::Finished),
            _ => None,
        };
        let sender = &self.sender;
        TcpStatus {
            state: self.state.name(),
            is_end_of_stream: self.receiver.readable == 0
                && (self.receiver.is_ended || self.state.is_closed()),
            is_flushed: sender.queued == 0 && (!sender.is_finished || sender.is_fin_acked()),
            end,
        }
    }

    pub(crate) fn view(&self) -> ConnectionView {
        let sender = &self.sender;
        ConnectionView {
            tenant: self.flow.tenant,
            local: self.flow.local,
            remote: self.flow.remote,
            state: self.state.name(),
            congestion_window_bytes: sender.congestion.window(),
            segment_bytes: self.mss(),
            send_queue_bytes: sender.queued,
            receive_queue_bytes: self.receiver.readable,
        }
    }

    #[cfg(test)]
    pub(crate) fn assert_consistent(&self) {
        self.sender.assert_consistent();
        if !self.state.is_opening() {
            self.receiver.assert_consistent();
        }
    }

    /// When `on_deadline` is to be called.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        match self.state {
            State::SynSent { is_due, retry_at } | State::SynReceived { is_due, retry_at } => {
                (!is_due).then_some(retry_at)
            }
            State::TimeWait | State::Closed(_) => None,
            _ => {
                let ack = match self.receiver.ack_due {
                    AckDue::By(at) => Some(at),
                    AckDue::No | AckDue::Now => None,
                };
                let end = self.idle_timeout.map(|timeout| self.progress_at + timeout);
                let all = [self.sender.deadline(), ack, end, self.keep_alive_at()];
                all.into_iter().flatten().min()
            }
        }
    }

    pub(crate) fn on_deadline(&mut self, context: &mut TcpContext<'_>) {
        let now = context.now;
        if self.state.is_closed() {
            return;
        }
        if self.state.is_opening() {
            self.maybe_retransmit_syn(context);
            return;
        }
        if matches!(self.receiver.ack_due, AckDue::By(at) if at <= now) {
            self.receiver.on_ack_timeout();
        }
        if self.sender.scoreboard.is_empty() {
            self.maybe_probe_window(now);
        } else {
            self.maybe_retransmit(context);
        }
        if self.keep_alive_at().is_some_and(|at| at <= now) {
            self.keep_alive(now);
        }
    }

    fn maybe_retransmit_syn(&mut self, context: &mut TcpContext<'_>) {
        let (State::SynSent { is_due, retry_at } | State::SynReceived { is_due, retry_at }) =
            &mut self.state
        else {
            return;
        };
        if *is_due || *retry_at > context.now {
            return;
        }
        if self.sender.rtt.backoff_count() >= SYN_RETRIES_MAX {
            let end = self.soft_error.unwrap_or(TcpCloseReason::TimedOut);
            self.close_with(end);
            return;
        }
        *is_due = true;
        self.sender.rtt.back_off();
        context.counters.segments_retransmitted += 1;
    }

    fn maybe_retransmit(&mut self, context: &mut TcpContext<'_>) {
        let now = context.now;
        let sender = &mut self.sender;
        if sender.retransmit_at() <= now {
            if sender.rtt.backoff_count() >= TIMEOUTS_MAX {
                self.close_with(self.soft_error.unwrap_or(TcpCloseReason::TimedOut));
                return;
            }
            let negotiated = self.negotiated();
            self.sender.on_timeout(context, negotiated);
        } else if sender.reorder_at.is_some_and(|at| at <= now) {
            let negotiated = self.negotiated();
            self.sender.detect_losses(context, negotiated);
        } else if sender.probe_at.is_some_and(|at| at <= now) {
            sender.probe_at = None;
            sender.is_probe_due = true;
        }
    }

    fn maybe_probe_window(&mut self, now: Instant) {
        if self.sender.persist_at.is_none_or(|at| at > now) {
            return;
        }
        if self.sender.window_probes_unanswered >= TIMEOUTS_MAX {
            self.close_with(self.soft_error.unwrap_or(TcpCloseReason::TimedOut));
            return;
        }
        self.sender.persist_at = None;
        self.sender.window_probes += 1;
        self.sender.window_probes_unanswered += 1;
        self.sender.is_window_probe_due = true;
    }

    fn keep_alive_at(&self) -> Option<Instant> {
        let idle = self.options.keep_alive?;
        let waited = u64::from(self.keep_alive_probes) * KEEP_ALIVE_INTERVAL.as_nanos();
        Some(self.last_received + idle + Duration::from_nanos(waited))
    }

    fn keep_alive(&mut self, now: Instant) {
        if self.keep_alive_probes >= KEEP_ALIVE_PROBES_MAX {
            self.close_with(TcpCloseReason::TimedOut);
            return;
        }
        self.keep_alive_probes += 1;
        // Data in flight already acts as a probe.
        if self.sender.scoreboard.is_empty() {
            self.sender.is_window_probe_due = true;
        } else {
            self.last_received = now;
        }
    }
}

/// The smallest window scale that can advertise a full ring.
pub(crate) const WINDOW_SHIFT: u8 = 6;

const _: () = assert!((u16::MAX as usize) << WINDOW_SHIFT >= crate::ring::RING_BYTES_MAX);

pub(crate) const fn default_mss(address: IpAddr) -> usize {
    match address {
        IpAddr::V4(_) => DEFAULT_MSS_V4,
        IpAddr::V6(_) => DEFAULT_MSS_V6,
    }
}

/// Size of the IP and TCP headers without options.
pub(crate) const fn ip_and_tcp_bytes(address: IpAddr) -> usize {
    match address {
        IpAddr::V4(_) => 40,
        IpAddr::V6(_) => 60,
    }
}

pub(crate) struct TcpContext<'a> {
    pub now: Instant,
    pub pool: &'a mut ChunkPool,
    pub counters: &'a mut TcpCounters,
}

/// The timestamp clock (RFC 7323): milliseconds plus an unpredictable offset.
pub(crate) const fn clock_at(now: Instant, offset: u32) -> u32 {
    ((now.as_nanos() / 1_000_000) as u32).wrapping_add(offset)
}
