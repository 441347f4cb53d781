//! The time, buffer pool and counters passed to connection methods.

use crate::chunks::ChunkPool;
use crate::view::TcpCounters;
use rayos_base::time::Instant;

pub(crate) struct TcpContext<'a> {
    pub now: Instant,
    pub pool: &'a mut ChunkPool,
    pub counters: &'a mut TcpCounters,
}

/// The timestamp clock (RFC 7323): milliseconds plus an unpredictable offset.
pub(crate) const fn clock_at(now: Instant, offset: u32) -> u32 {
    ((now.as_nanos() / 1_000_000) as u32).wrapping_add(offset)
}
