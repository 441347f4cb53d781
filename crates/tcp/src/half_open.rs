//! Half-open connections, and SYN cookies, which keep no state.
//!
//! Half-open connections use no buffers. While the table is full, SYNs are answered with cookies, so a SYN flood cannot
//! lock clients out.
//!
//! For SYN cookies, see RFC 4987, section 3.6.
//!
//! The sequence number of the SYN-ACK holds a keyed hash and the peer's MSS. As in Linux, the low bits of our timestamp
//! encode the peer's other options; without timestamps the connection has neither window scaling nor SACK.

use crate::Tcp;
use crate::connection::{WINDOW_SHIFT, clock_at, ip_and_tcp_bytes};
use crate::header::{Header, Timestamps, flags};
use crate::limits::{TCP_CHUNK_BYTES, TCP_HALF_OPEN_MAX};
use crate::sequence::Sequence;
use crate::table::Flow;
use crate::timers::Timers;
use alloc::boxed::Box;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};

/// The maximum number of SYN-ACK retransmissions. The delays before them are 1, 2, 4, 8 and 16 s.
const RETRIES_MAX: u32 = 5;

/// How often SYN cookies change. A cookie is valid in the period in which it was sent and in the next.
const PERIOD: Duration = Duration::from_secs(64);
/// MSS values that a cookie can encode; the largest that the peer accepts is chosen.
const MSS_TABLE: [u16; 8] = [88, 536, 1200, 1360, 1400, 1440, 1460, 8940];
const MSS_BITS: u32 = 0b111;
/// The window advertised with every cookie.
const WINDOW: u16 = TCP_CHUNK_BYTES as u16;

/// Timestamp bits that encode the peer's window scale, if any, and SACK support.
const CLOCK_BITS: u32 = 0b11_1111;
const SHIFT_BITS: u32 = 0b1111;
const NO_SHIFT: u32 = 0b1111;
const SACK_BIT: u32 = 0b1_0000;

#[derive(Clone, Copy, Debug)]
pub(crate) struct HalfOpen {
    pub flow: Flow,
    pub listener: u16,
    pub syn: Header,
    pub initial_sequence: Sequence,
    pub clock_offset: u32,
    /// The window advertised in the SYN-ACK, and the MTU of its route.
    pub window: u16,
    pub mtu: usize,
    /// When the SYN-ACK was last sent.
    pub sent: Instant,
    pub was_retransmitted: bool,
    pub is_due: bool,
    pub retries: u32,
}

impl HalfOpen {
    /// Builds the SYN-ACK with the options that the peer offered.
    pub(crate) fn syn_ack(&self, clock: u32, mss: u16) -> Header {
        Header {
            sequence: self.initial_sequence,
            acknowledgement: self.syn.sequence + 1,
            flags: flags::SYN | flags::ACK,
            window: self.window,
            mss: Some(mss),
            window_shift: self
                .syn
                .window_shift
                .map(|_| crate::connection::WINDOW_SHIFT),
            is_sack_permitted: self.syn.is_sack_permitted,
            timestamps: self.syn.timestamps.map(|theirs| Timestamps {
                value: clock,
                echo: theirs.value,
            }),
            ..Header::default()
        }
    }
}

pub(crate) struct HalfOpenTable {
    entries: Box<[Option<HalfOpen>]>,
    pub timers: Timers,
    count: usize,
    high_water: usize,
}

impl HalfOpenTable {
    pub(crate) fn new() -> Self {
        Self {
            entries: alloc::vec![None; TCP_HALF_OPEN_MAX].into_boxed_slice(),
            timers: Timers::new(TCP_HALF_OPEN_MAX),
            count: 0,
            high_water: 0,
        }
    }

    pub(crate) fn get(&self, index: u16) -> Option<&HalfOpen> {
        self.entries.get(usize::from(index))?.as_ref()
    }

    pub(crate) fn get_mut(&mut self, index: u16) -> Option<&mut HalfOpen> {
        self.entries.get_mut(usize::from(index))?.as_mut()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.count == self.entries.len()
    }

    pub(crate) fn insert(&mut self, half_open: HalfOpen) -> Option<u16> {
        let index = self.entries.iter().position(Option::is_none)?;
        self.entries[index] = Some(half_open);
        self.count += 1;
        self.high_water = self.high_water.max(self.count);
        Some(index as u16)
    }

    pub(crate) fn remove(&mut self, index: u16) -> Option<HalfOpen> {
        let entry = self.entries.get_mut(usize::from(index))?.take()?;
        self.count -= 1;
        self.timers.disarm(index);
        Some(entry)
    }

    /// Records that the SYN-ACK was sent and arms its retransmission timer.
    pub(crate) fn on_sent(&mut self, index: u16, now: Instant) {
        let entry = invariant!(some self.get_mut(index), "its SYN-ACK was just built");
        entry.is_due = false;
        entry.sent = now;
        let wait = Duration::from_secs(1).doubled(entry.retries.min(RETRIES_MAX));
        self.timers.arm(index, now + wait);
    }

    /// Marks the SYN-ACK for retransmission. Returns false if the retries are used up.
    pub(crate) fn on_deadline(&mut self, index: u16) -> bool {
        let entry = invariant!(some self.get_mut(index), "removal disarms the timer");
        entry.retries += 1;
        entry.was_retransmitted = true;
        entry.is_due = true;
        entry.retries <= RETRIES_MAX
    }

    /// Finds any entry that belongs to `listener`.
    pub(crate) fn find_by_listener(&self, listener: u16) -> Option<u16> {
        let mut entries = self.entries.iter();
        entries
            .position(|entry| entry.is_some_and(|entry| entry.listener == listener))
            .map(|index| index as u16)
    }

    pub(crate) const fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn usage(&self) -> Usage {
        usage!(TCP_HALF_OPEN_MAX, used: self.count(), high_water: self.high_water).evicting()
    }
}

impl Tcp {
    pub(crate) fn send_cookie(&mut self, now: Instant, flow: Flow, syn: &Header) {
        let fallback = crate::connection::default_mss(flow.remote.address) as u16;
        let mss = syn.mss.unwrap_or(fallback);
        let size = MSS_TABLE.iter().rposition(|size| *size <= mss);
        let cookie = self.secret.cookie(&flow, syn.sequence, period(now)) & !MSS_BITS;
        let timestamps = syn.timestamps.map(|theirs| Timestamps {
            value: encode_options(
                clock_at(now, self.clock_offset(&flow)),
                syn.window_shift,
                syn.is_sack_permitted,
            ),
            echo: theirs.value,
        });
        let syn_ack = Header {
            sequence: Sequence::new(cookie | size.unwrap_or(0) as u32),
            acknowledgement: syn.sequence + 1,
            flags: flags::SYN | flags::ACK,
            window: WINDOW,
            window_shift: syn
                .window_shift
                .filter(|_| timestamps.is_some())
                .map(|_| WINDOW_SHIFT),
            is_sack_permitted: syn.is_sack_permitted && timestamps.is_some(),
            timestamps,
            ..Header::default()
        };
        self.cookies_until = now + PERIOD + PERIOD;
        self.counters.cookies_sent += 1;
        self.replies.push(flow, syn_ack);
    }

    /// Whether a segment with this header completes a handshake that was answered with a cookie.
    pub fn acknowledges_cookie(&self, now: Instant, flow: Flow, header: &[u8]) -> bool {
        let (Some(listener), Ok(header)) = (self.listeners.find(&flow), Header::parse(header))
        else {
            return false;
        };
        self.check_cookie(now, flow, listener, &header).is_some()
    }

    /// Rebuilds the half-open state if the segment acknowledges a valid cookie.
    pub(crate) fn check_cookie(
        &self,
        now: Instant,
        flow: Flow,
        listener: u16,
        header: &Header,
    ) -> Option<HalfOpen> {
        let is_plain_ack = header.flags & (flags::ACK | flags::SYN | flags::RST) == flags::ACK;
        if !is_plain_ack || now >= self.cookies_until {
            return None;
        }

        let syn_ack = header.acknowledgement - 1;
        let syn = header.sequence - 1;
        let current = period(now);
        let number = syn_ack.number();
        let is_valid = [current, current.wrapping_sub(1)]
            .into_iter()
            .any(|period| self.secret.cookie(&flow, syn, period) & !MSS_BITS == number & !MSS_BITS);
        if !is_valid {
            return None;
        }

        // The cookie holds the MSS, and the echoed timestamp holds the other options of the SYN.
        let mss = MSS_TABLE[(number & MSS_BITS) as usize];
        let clock = header.timestamps.map(|timestamps| timestamps.echo);
        let shift = clock.map_or(NO_SHIFT, |clock| clock & SHIFT_BITS);
        Some(HalfOpen {
            flow,
            listener,
            syn: Header {
                sequence: syn,
                flags: flags::SYN,
                mss: Some(mss),
                window_shift: (shift != NO_SHIFT).then_some(shift as u8),
                is_sack_permitted: clock.is_some_and(|clock| clock & SACK_BIT != 0),
                timestamps: header.timestamps,
                ..Header::default()
            },
            initial_sequence: syn_ack,
            clock_offset: self.clock_offset(&flow),
            window: WINDOW,
            // This estimate is replaced by the route's MTU on the first transmission.
            mtu: usize::from(mss) + ip_and_tcp_bytes(flow.remote.address),
            sent: now,
            was_retransmitted: true,
            is_due: false,
            retries: 0,
        })
    }
}

const fn period(now: Instant) -> u32 {
    (now.as_nanos() / PERIOD.as_nanos()) as u32
}

/// Encodes the options in the low bits of `clock`. The result is never later than `clock`.
fn encode_options(clock: u32, shift: Option<u8>, has_sack: bool) -> u32 {
    let shift = shift.map_or(NO_SHIFT, u32::from);
    let sack = if has_sack { SACK_BIT } else { 0 };
    let value = clock & !CLOCK_BITS | shift | sack;
    if value & CLOCK_BITS > clock & CLOCK_BITS {
        value.wrapping_sub(CLOCK_BITS + 1)
    } else {
        value
    }
}
