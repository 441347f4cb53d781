//! The flow cache: a verdict is decided once, and then looked up.
//!
//! A verdict expires after a second. Recomputing it refreshes the MAC, connection and neighbour tables, so cache hits
//! touch none of them.
//! Invariant: no verdict outlives `invalidate`; an active flow is never evicted.

use super::CACHED_FLOWS_MAX;
use super::decide::FlowVerdict;
use super::headers::FrameKey;
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_firewall::SeededHash;

const VERDICT_TTL: Duration = Duration::from_secs(1);
const IDLE_AFTER: Duration = Duration::from_millis(250);
const BUCKETS: usize = 4 * CACHED_FLOWS_MAX;
const NO_SLOT: u16 = u16::MAX;

/// A packet's flow hash, and its cache slot if the flow is cached.
#[derive(Clone, Copy)]
pub struct FlowTag {
    pub hash: u32,
    slot: u16,
}

impl FlowTag {
    pub const NONE: Self = Self {
        hash: 0,
        slot: NO_SLOT,
    };

    pub const fn is_cached(self) -> bool {
        self.slot != NO_SLOT
    }
}

#[derive(Clone)]
pub struct CachedFlow {
    pub key: FrameKey,
    hash: u32,
    next: u16,
    pub verdict: FlowVerdict,
    epoch: u64,
    expires_at: Instant,
    pub seen_at: Instant,
    pub packets: u64,
    pub bytes: u64,
    /// Frames sent; the next two fields are their latency on the data path.
    pub sent: u64,
    pub total_latency: Duration,
    pub max_latency: Duration,
}

pub struct FlowCache {
    pub seed: SeededHash,
    buckets: Vec<u16>,
    pub entries: Vec<CachedFlow>,
    epoch: u64,
    /// The clock hand: the next eviction candidate.
    hand: usize,
}

impl FlowCache {
    pub fn new(seed: SeededHash) -> Self {
        Self {
            seed,
            buckets: alloc::vec![NO_SLOT; BUCKETS],
            entries: Vec::with_capacity(CACHED_FLOWS_MAX),
            epoch: 0,
            hand: 0,
        }
    }

    pub const fn invalidate(&mut self) {
        self.epoch += 1;
    }

    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The verdict if it still holds, without counting a packet.
    #[inline]
    pub fn verdict(&self, now: Instant, tag: FlowTag) -> Option<&FlowVerdict> {
        let flow = self.entries.get(usize::from(tag.slot))?;
        (flow.epoch == self.epoch && now < flow.expires_at).then_some(&flow.verdict)
    }

    #[inline]
    pub fn find(&self, key: &FrameKey) -> FlowTag {
        let hash = key.hash(self.seed);
        let mut slot = self.buckets[hash as usize % BUCKETS];
        while let Some(flow) = self.entries.get(usize::from(slot))
            && (flow.hash != hash || flow.key != *key)
        {
            slot = flow.next;
        }
        FlowTag { hash, slot }
    }

    /// Counts a packet; returns the verdict if it still holds.
    #[inline]
    pub fn on_packet(&mut self, now: Instant, tag: FlowTag, bytes: usize) -> Option<&FlowVerdict> {
        let flow = self.entries.get_mut(usize::from(tag.slot))?;
        flow.packets += 1;
        flow.bytes += bytes as u64;
        flow.seen_at = now;
        self.verdict(now, tag)
    }

    #[inline]
    pub fn on_sent(&mut self, tag: FlowTag, latency: Duration) {
        if let Some(flow) = self
            .entries
            .get_mut(usize::from(tag.slot))
            .filter(|it| it.hash == tag.hash)
        {
            flow.sent += 1;
            flow.total_latency = flow.total_latency.plus(latency);
            flow.max_latency = flow.max_latency.max(latency);
        }
    }

    /// Caches a verdict if a slot is available. A new entry counts one packet, unless `bytes` is 0.
    pub fn insert(
        &mut self,
        now: Instant,
        tag: &mut FlowTag,
        key: &FrameKey,
        bytes: usize,
        verdict: FlowVerdict,
    ) {
        let expires_at = if verdict.is_uncacheable {
            now
        } else {
            now + VERDICT_TTL
        };
        if let Some(flow) = self.entries.get_mut(usize::from(tag.slot)) {
            (flow.verdict, flow.epoch, flow.expires_at) = (verdict, self.epoch, expires_at);
            return;
        }
        let Some(slot) = self.allocate_slot(now) else {
            return;
        };
        tag.slot = slot as u16;
        let flow = CachedFlow {
            key: *key,
            hash: tag.hash,
            next: core::mem::replace(&mut self.buckets[tag.hash as usize % BUCKETS], tag.slot),
            verdict,
            epoch: self.epoch,
            expires_at,
            seen_at: now,
            packets: u64::from(bytes > 0),
            bytes: bytes as u64,
            sent: 0,
            total_latency: Duration::ZERO,
            max_latency: Duration::ZERO,
        };
        match self.entries.get_mut(slot) {
            Some(old) => *old = flow,
            None => self.entries.push(flow),
        }
    }

    fn allocate_slot(&mut self, now: Instant) -> Option<usize> {
        if self.entries.len() < CACHED_FLOWS_MAX {
            return Some(self.entries.len());
        }
        self.hand = (self.hand + 1) % CACHED_FLOWS_MAX;
        let CachedFlow {
            hash,
            next,
            seen_at,
            ..
        } = self.entries[self.hand];
        if now < seen_at + IDLE_AFTER {
            return None;
        }
        let mut link = &mut self.buckets[hash as usize % BUCKETS];
        while usize::from(*link) != self.hand {
            let slot = usize::from(*link);
            link = &mut self.entries[slot].next;
        }
        *link = next;
        Some(self.hand)
    }
}
