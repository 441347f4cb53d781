//! What every step of a connection is given: time, memory, counters.

use crate::chunks::ChunkPool;
use crate::view::TcpCounters;
use rayos_base::time::Instant;

pub struct TcpContext<'a> {
    pub now: Instant,
    pub pool: &'a mut ChunkPool,
    pub counters: &'a mut TcpCounters,
}

/// The clock that timestamps show (RFC 7323): milliseconds, begun where nobody can guess.
pub const fn clock_at(now: Instant, offset: u32) -> u32 {
    ((now.as_nanos() / 1_000_000) as u32).wrapping_add(offset)
}
