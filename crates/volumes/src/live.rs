//! The runtime state of a volume: tree, state, limits and counters.

use crate::error::VolumeDamage;
use crate::limits::VOLUME_REQUEST_BLOCKS_MAX;
use crate::owner::VolumeOwner;
use crate::page::BLOCK_BYTES;
use crate::row::{BlockMapTree, VolumeKind, VolumeLimits, VolumeName, VolumeRow, levels_of};
use crate::tree::TreeGrowth;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_base::token_bucket::TokenBucket;
use {VolumeEvent as E, VolumeState as S};

pub(crate) struct LiveVolume {
    pub id: u32,
    pub owner: VolumeOwner,
    pub name: VolumeName,
    pub state: VolumeState,
    pub tenant: Option<Tenant>,
    pub levels: u8,
    pub kind: VolumeKind,
    pub blocks: u64,
    /// The volume's map tree, including the changes of the open transaction.
    pub tree: BlockMapTree,
    pub growth: TreeGrowth,
    /// How often a rollback or an import has replaced the tree since the mount.
    pub replacements: u64,
    /// Whether data was lost; persisted in the volume's row.
    pub is_damaged: bool,
    /// The number of running requests.
    pub pending: usize,
    pub counters: VolumeCounters,
    /// The latest damage since the mount. Damage to a data block does not replace damage to the block map.
    pub last_damage: Option<VolumeDamage>,
    /// Whether the damage has been reported in the kernel log.
    pub is_damage_logged: bool,
    requests: Option<TokenBucket>,
    bytes: Option<TokenBucket>,
}

impl LiveVolume {
    /// Whether it has damage that its owner repairs from other nodes.
    pub(crate) fn awaits_repair(&self) -> bool {
        self.is_damaged && self.owner.repairs_damage()
    }

    pub(crate) fn has_damaged_map(&self) -> bool {
        self.last_damage.is_some_and(|it| it.is_in_map())
    }

    /// Whether there is unrepaired damage.
    pub(crate) const fn has_damage(&self) -> bool {
        self.is_damaged || self.last_damage.is_some()
    }
}

counters! {
    /// Request counters of a volume since it was mounted.
    #[derive(Copy)]
    pub struct VolumeCounters: "volume" {
        /// Read requests to a volume.
        reads,
        /// Write requests to a volume.
        writes,
        /// Flush requests to a volume.
        flushes,
        /// Discard requests to a volume.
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
            owner: row.owner,
            name: row.name.clone(),
            state,
            tenant: row.tenant,
            levels: levels_of(row.kind, row.blocks).unwrap_or(1),
            kind: row.kind,
            blocks: row.blocks,
            tree: row.tree,
            growth: TreeGrowth::starting_at(&row.tree),
            replacements: 0,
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

    /// Checks a request of size `bytes` against the rate limits. If the request must wait, returns the time at which to
    /// retry.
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

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum VolumeState {
        /// The volume's creation is not durable yet.
        Created => "created",
        /// The pool is being mounted.
        Initializing => "initializing",
        Available => "available",
        /// In exclusive use by a tenant.
        Attached => "attached",
        /// A snapshot is being committed.
        Snapshotting => "snapshotting",
        /// Some data is unreadable on all disks, or a disk is missing.
        Degraded => "degraded",
        /// New requests are rejected while the running ones drain.
        Detaching => "detaching",
        /// No longer visible; its blocks are being freed.
        Deleted => "deleted",
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum VolumeEvent {
    /// The volume's creation was committed.
    Durable,
    /// The pool's reference counts are known.
    Counted,
    Attach,
    Detach,
    /// The last request from the volume's tenant has ended.
    Drained,
    Snapshot,
    SnapshotDone,
    Restore,
    Damage,
    /// All blocks were verified on all disks.
    Repaired,
    Delete,
}

impl VolumeState {
    /// The state after `event`; `None` if the transition is not allowed.
    pub(crate) const fn after(self, event: VolumeEvent, has_tenant: bool) -> Option<Self> {
        let steady = if has_tenant {
            S::Attached
        } else {
            S::Available
        };
        Some(match (self, event) {
            (S::Created, E::Durable) => S::Initializing,
            (S::Initializing, E::Counted) => steady,
            (S::Initializing, E::Damage) => S::Degraded,
            (S::Available, E::Attach) => S::Attached,
            (S::Available | S::Attached, E::Snapshot) => S::Snapshotting,
            (S::Available | S::Degraded, E::Restore) if !has_tenant => self,
            (S::Available | S::Attached | S::Snapshotting | S::Degraded, E::Damage) => S::Degraded,
            (S::Attached, E::Detach) => S::Detaching,
            (S::Detaching, E::Damage) => S::Detaching,
            (S::Detaching, E::Drained) => S::Available,
            (S::Snapshotting, E::SnapshotDone) => steady,
            // A snapshot can still preserve the remaining data.
            (S::Degraded, E::Snapshot | E::SnapshotDone) => S::Degraded,
            (S::Degraded, E::Detach) if has_tenant => S::Detaching,
            (S::Degraded, E::Repaired) => steady,
            (S::Available | S::Degraded, E::Delete) if !has_tenant => S::Deleted,
            _ => return None,
        })
    }

    /// Whether the volume serves reads and writes.
    pub(crate) const fn is_served(self) -> bool {
        matches!(
            self,
            S::Available | S::Attached | S::Snapshotting | S::Degraded | S::Detaching
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::vec::Vec;

    const EVENTS: [VolumeEvent; 11] = [
        E::Durable,
        E::Counted,
        E::Attach,
        E::Detach,
        E::Drained,
        E::Snapshot,
        E::SnapshotDone,
        E::Restore,
        E::Damage,
        E::Repaired,
        E::Delete,
    ];

    /// The allowed transitions, as `(from, event, has_tenant, to)`. All others are rejected.
    const ALLOWED: &[(VolumeState, VolumeEvent, bool, VolumeState)] = &[
        (S::Created, E::Durable, false, S::Initializing),
        (S::Created, E::Durable, true, S::Initializing),
        (S::Initializing, E::Counted, false, S::Available),
        (S::Initializing, E::Counted, true, S::Attached),
        (S::Initializing, E::Damage, false, S::Degraded),
        (S::Initializing, E::Damage, true, S::Degraded),
        (S::Available, E::Attach, false, S::Attached),
        (S::Available, E::Attach, true, S::Attached),
        (S::Available, E::Snapshot, false, S::Snapshotting),
        (S::Available, E::Snapshot, true, S::Snapshotting),
        (S::Available, E::Restore, false, S::Available),
        (S::Available, E::Damage, false, S::Degraded),
        (S::Available, E::Damage, true, S::Degraded),
        (S::Available, E::Delete, false, S::Deleted),
        (S::Attached, E::Snapshot, false, S::Snapshotting),
        (S::Attached, E::Snapshot, true, S::Snapshotting),
        (S::Attached, E::Damage, false, S::Degraded),
        (S::Attached, E::Damage, true, S::Degraded),
        (S::Attached, E::Detach, false, S::Detaching),
        (S::Attached, E::Detach, true, S::Detaching),
        (S::Snapshotting, E::SnapshotDone, false, S::Available),
        (S::Snapshotting, E::SnapshotDone, true, S::Attached),
        (S::Snapshotting, E::Damage, false, S::Degraded),
        (S::Snapshotting, E::Damage, true, S::Degraded),
        (S::Degraded, E::Snapshot, false, S::Degraded),
        (S::Degraded, E::Snapshot, true, S::Degraded),
        (S::Degraded, E::SnapshotDone, false, S::Degraded),
        (S::Degraded, E::SnapshotDone, true, S::Degraded),
        (S::Degraded, E::Damage, false, S::Degraded),
        (S::Degraded, E::Damage, true, S::Degraded),
        (S::Degraded, E::Restore, false, S::Degraded),
        (S::Degraded, E::Detach, true, S::Detaching),
        (S::Degraded, E::Repaired, false, S::Available),
        (S::Degraded, E::Repaired, true, S::Attached),
        (S::Degraded, E::Delete, false, S::Deleted),
        (S::Detaching, E::Drained, false, S::Available),
        (S::Detaching, E::Drained, true, S::Available),
        (S::Detaching, E::Damage, false, S::Detaching),
        (S::Detaching, E::Damage, true, S::Detaching),
    ];

    #[test]
    fn every_edge_of_the_table_is_allowed_and_every_other_is_refused() {
        let mut seen = Vec::new();
        for from in VolumeState::ALL {
            for event in EVENTS {
                for has_tenant in [false, true] {
                    if let Some(to) = from.after(event, has_tenant) {
                        seen.push((from, event, has_tenant, to));
                    }
                }
            }
        }
        for edge in &seen {
            assert!(ALLOWED.contains(edge), "{edge:?} is not meant to be");
        }
        for edge in ALLOWED {
            assert!(seen.contains(edge), "{edge:?} is missing");
        }
    }
}
