//! SYN cookies: answering a SYN without keeping state.
//!
//! RFC 4987, section 3.6.
//!
//! The sequence number of the SYN-ACK holds a keyed hash and the peer's MSS. As in Linux, the low bits of our timestamp
//! encode the peer's other options; without timestamps the connection has neither window scaling nor SACK.

use crate::Tcp;
use crate::connection::{WINDOW_SHIFT, ip_and_tcp_bytes};
use crate::context::clock_at;
use crate::flow::Flow;
use crate::half_open::HalfOpen;
use crate::header::{Header, Timestamps, flags};
use crate::limits::TCP_CHUNK_BYTES;
use crate::sequence::Sequence;
use rayos_base::time::{Duration, Instant};

/// A cookie is valid in the period in which it was sent and in the next.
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

impl Tcp {
    pub(crate) fn send_cookie(&mut self, now: Instant, flow: Flow, syn: &Header) {
        let fallback = crate::connection::default_mss(flow.remote.address) as u16;
        let mss = syn.mss.unwrap_or(fallback);
        let size = MSS_TABLE.iter().rposition(|size| *size <= mss);
        let cookie = self.cookie(&flow, syn.sequence, period(now)) & !MSS_BITS;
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
        let (syn_ack, syn) = (header.acknowledgement - 1, header.sequence - 1);
        let (current, number) = (period(now), syn_ack.number());
        let is_valid = [current, current.wrapping_sub(1)]
            .into_iter()
            .any(|period| self.cookie(&flow, syn, period) & !MSS_BITS == number & !MSS_BITS);
        if !is_valid {
            return None;
        }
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
            // Replaced by the route's MTU on the first transmission.
            mtu: usize::from(mss) + ip_and_tcp_bytes(flow.remote.address),
            sent: now,
            was_retransmitted: true,
            is_due: false,
            retries: 0,
        })
    }

    fn cookie(&self, flow: &Flow, syn: Sequence, period: u32) -> u32 {
        self.secret.cookie(flow, syn, period)
    }
}

const fn period(now: Instant) -> u32 {
    (now.as_nanos() / PERIOD.as_nanos()) as u32
}

/// Encodes the options in the low bits of `clock`. The result is never later than `clock`.
const fn encode_options(clock: u32, shift: Option<u8>, has_sack: bool) -> u32 {
    let shift = match shift {
        Some(shift) => shift as u32,
        None => NO_SHIFT,
    };
    let sack = if has_sack { SACK_BIT } else { 0 };
    let value = clock & !CLOCK_BITS | shift | sack;
    match value & CLOCK_BITS > clock & CLOCK_BITS {
        true => value.wrapping_sub(CLOCK_BITS + 1),
        false => value,
    }
}
