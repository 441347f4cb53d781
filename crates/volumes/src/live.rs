//! The runtime state of a volume: tree, state, limits and counters.

use crate::error::VolumeDamage;
use crate::limits::VOLUME_REQUEST_BLOCKS_MAX;
use crate::pointer::BLOCK_BYTES;
use crate::row::{MapTree, VolumeKind, VolumeLimits, VolumeName, VolumeRow, levels_of};
use crate::state::{VolumeEvent, VolumeState};
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_base::token_bucket::TokenBucket;

pub(crate) struct LiveVolume {
    pub id: u32,
    pub name: VolumeName,
    pub state: VolumeState,
    pub tenant: Option<Tenant>,
    pub levels: u8,
    pub kind: VolumeKind,
    pub blocks: u64,
    /// Includes the changes of the open transaction.
    pub tree: MapTree,
    /// Whether `tree` differs from the one in the table.
    pub is_dirty: bool,
    /// Whether data was lost; persisted in the volume's row.
    pub is_damaged: bool,
    /// Requests that are running.
    pub pending: usize,
    pub counters: VolumeCounters,
    pub last_damage: Option<VolumeDamage>,
    /// Whether the damage has been reported in the kernel log.
    pub is_damage_logged: bool,
    requests: Option<TokenBucket>,
    bytes: Option<TokenBucket>,
}

impl LiveVolume {
    /// Whether there is unrepaired damage.
    pub(crate) const fn has_damage(&self) -> bool {
        self.is_damaged || self.last_damage.is_some()
    }
}

counters! {
    /// Request counters of a volume since it was mounted.
    #[derive(Copy)]
    pub struct VolumeCounters: "volume" {
        /// Reads of a volume.
        reads,
        /// Writes to a volume.
        writes,
        /// Flushes of a volume.
        flushes,
        /// Discarded ranges of a volume.
        discards,
        /// Bytes read from a volume.
        read_bytes,
        /// Bytes written to a volume.
        written_bytes,
        /// Requests delayed by a volume's rate limits.
        throttled,
        /// Requests to a volume that failed.
        failed,
        /// Blocks found to be damaged on at least one disk of the pool.
        damaged,
        /// Damaged blocks rewritten from an intact copy.
        repaired,
        /// Total duration of successful requests.
        busy: Duration,
    }
}

impl LiveVolume {
    pub(crate) fn new(row: &VolumeRow, state: VolumeState) -> Self {
        let mut live = Self {
            id: row.id,
            name: row.name.clone(),
            state,
            tenant: row.tenant,
            levels: levels_of(row.kind, row.blocks).unwrap_or(1),
            kind: row.kind,
            blocks: row.blocks,
            tree: row.tree,
            is_dirty: false,
            is_damaged: row.is_damaged,
            pending: 0,
            counters: VolumeCounters::default(),
            last_damage: None,
            is_damage_logged: false,
            requests: None,
            bytes: None,
        };
        live.set_limits(&row.limits);
        live
    }

    /// Replaces the rate limits.
    pub(crate) fn set_limits(&mut self, limits: &VolumeLimits) {
        // Allow a burst of 100 ms, and at least the largest request.
        let bucket = |rate: u64, min_burst: u64| TokenBucket::new(rate, (rate / 10).max(min_burst));
        let largest = (VOLUME_REQUEST_BLOCKS_MAX * BLOCK_BYTES) as u64;
        self.requests = limits.requests_per_s.map(|rate| bucket(rate, 1));
        self.bytes = limits.bytes_per_s.map(|rate| bucket(rate, largest));
    }

    /// Admits a request of size `bytes`, or returns the time to retry.
    pub(crate) fn admit(&mut self, now: Instant, bytes: u64) -> Result<(), Instant> {
        let later = |at: Option<Instant>| at.unwrap_or(Instant::FAR_FUTURE);
        if let Some(requests) = &mut self.requests {
            requests.take(now, 1).map_err(later)?;
        }
        if let Some(bucket) = &mut self.bytes
            && let Err(at) = bucket.take(now, bytes)
        {
            if let Some(requests) = &mut self.requests {
                requests.refund(1);
            }
            return Err(later(at));
        }
        Ok(())
    }

    /// Applies a state transition. Returns `false` if the event is not allowed.
    pub(crate) fn transition(&mut self, event: VolumeEvent) -> bool {
        match self.state.after(event, self.tenant.is_some()) {
            Some(next) => {
                self.state = next;
                true
            }
            None => false,
        }
    }
}
