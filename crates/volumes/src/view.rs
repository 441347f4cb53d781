//! State and counters of the pool and its volumes.

use crate::limits::{VOLUME_SNAPSHOTS_MAX, VOLUMES_DISTSTORE_MAX, VOLUMES_MAX};
use crate::live::{LiveVolume, VolumeCounters, VolumeState};
use crate::members::PoolMember;
use crate::page::BLOCK_BYTES;
use crate::row::{VolumeKind, VolumeLimits, VolumeName};
use crate::scrub::{LostBlock, ScrubProgress};
use crate::{Phase, PoolFailure, VolumeId, VolumeOwner, Volumes};
use rayos_base::log::{Level, LogFn};
use rayos_base::metric::Usage;
use rayos_base::subject::UserId;
use rayos_base::tenant::Tenant;
use rayos_base::time::Duration;

#[derive(Clone, Copy, Debug)]
pub struct PoolView {
    pub state: &'static str,
    pub failure: Option<PoolFailure>,
    pub is_degraded: bool,
    /// The size without the area of the space map.
    pub size_bytes: u64,
    pub used_bytes: u64,
    pub free_bytes: u64,
    /// The space used by block maps.
    pub metadata_bytes: u64,
    /// Whether deleted trees are still being freed.
    pub is_reclaiming: bool,
    pub lost_pages: u64,
    /// How often the space map was rebuilt from the block maps since the mount began.
    pub rebuilds: u64,
    pub transactions: u64,
    pub commit_latency_max: Duration,
    pub checkpoints: u64,
    pub page_misses: u64,
    /// The number of disk completions that matched no transfer.
    pub stray_completions: u64,
    /// The number of reference count underflows. An underflow indicates a forged map.
    pub underflows: u64,
    pub running: Option<ScrubProgress>,
    pub scrubbed: Option<ScrubProgress>,
}

#[derive(Clone, Copy, Debug)]
pub struct VolumeView<'a> {
    pub name: &'a VolumeName,
    pub kind: Option<VolumeKind>,
    pub state: VolumeState,
    /// Whether a read or a scrub has found a block that no disk of the pool has.
    pub is_damaged: bool,
    pub size_bytes: u64,
    pub referenced_bytes: u64,
    /// The data and map pages that it holds and that were written since it was created, cloned, restored or mounted. If
    /// it is charged to a user, since its latest snapshot.
    pub new_bytes: u64,
    /// Space that deleting the volume would free; `None` until counted.
    pub exclusive_bytes: Option<u64>,
    /// Who is charged for it.
    pub user: Option<UserId>,
    pub tenant: Option<Tenant>,
    pub limits: VolumeLimits,
    pub counters: VolumeCounters,
    pub latest_snapshot: Option<&'a VolumeName>,
}

#[derive(Clone, Copy, Debug)]
pub struct SnapshotView<'a> {
    pub name: &'a VolumeName,
    /// The name of the snapshot's source volume, or `None` if that volume was deleted.
    pub volume: Option<&'a VolumeName>,
    pub parent: Option<&'a VolumeName>,
    pub kind: VolumeKind,
    pub size_bytes: u64,
    pub referenced_bytes: u64,
    pub exclusive_bytes: Option<u64>,
}

const MAP_LOST: &str = "read-only, because part of a block map cannot be read; see storage status";
const DATA_LOST: &str = "data of this volume is lost; see storage volumes";
const COPY_DAMAGED: &str = "this node's copy is damaged, and waits for its repair";

const fn bytes(blocks: u64) -> u64 {
    blocks.saturating_mul(BLOCK_BYTES as u64)
}

impl Volumes {
    pub fn view(&self) -> PoolView {
        let pool = &self.pool;
        let (state, failure) = match &pool.phase {
            Phase::Unmounted => ("absent", None),
            Phase::Mounting => ("mounting", None),
            Phase::Rebuilding => ("rebuilding", None),
            Phase::Ready if pool.lost_pages > 0 => ("read-only", None),
            Phase::Ready if pool.is_degraded() => ("degraded", None),
            Phase::Ready => ("ready", None),
            Phase::Failed(failure) => ("failed", Some(*failure)),
        };

        PoolView {
            state,
            failure,
            is_degraded: matches!(pool.phase, Phase::Ready) && pool.is_degraded(),
            size_bytes: bytes(u64::from(pool.counts.capacity())),
            used_bytes: bytes(u64::from(pool.counts.used())),
            free_bytes: bytes(u64::from(pool.counts.free())),
            // Add one block for the pool's header.
            metadata_bytes: bytes(pool.counts.map_pages.saturating_add(1)),
            is_reclaiming: !pool.reaper.is_idle(),
            lost_pages: pool.lost_pages,
            rebuilds: pool.rebuilds,
            transactions: pool.commit.count,
            commit_latency_max: pool.commit.latency_max,
            checkpoints: pool.commit.checkpoints,
            page_misses: pool.cache.misses,
            stray_completions: pool.transfers.stray_completions,
            underflows: pool.counts.underflows(),
            running: self.scrub.progress(),
            scrubbed: self.scrub.last,
        }
    }

    /// Reports data loss in the pool and its volumes, for `status`.
    pub fn visit_problems(&self, visit: &mut dyn FnMut(&str, &'static str)) {
        if self.pool.lost_pages > 0 {
            visit("pool", MAP_LOST);
        }
        for live in self.damaged().filter(|it| !it.owner.repairs_damage()) {
            visit(&live.name, DATA_LOST);
        }
    }

    /// Reports the damaged volumes and snapshots that their owners repair from other copies, for `status`.
    pub fn visit_repairs(&self, visit: &mut dyn FnMut(&str, &'static str)) {
        for live in self.damaged().filter(|it| it.owner.repairs_damage()) {
            visit(&live.name, COPY_DAMAGED);
        }

        // These are unpacked images, which are made from layers.
        for name in self.blocking_snapshots(VolumeOwner::Containers) {
            visit(name, COPY_DAMAGED);
        }
    }

    fn damaged(&self) -> impl Iterator<Item = &LiveVolume> {
        self.pool.live.iter().flatten().filter(|it| it.has_damage())
    }

    /// Writes each damage, and its repair, to the kernel log once.
    pub fn log_events(&mut self, log: &mut LogFn<'_>) {
        if self.pool.lost_pages > 0 && !self.is_loss_logged {
            log(Level::Error, format_args!("pool: {MAP_LOST}"));
        }
        self.is_loss_logged = self.pool.lost_pages > 0;
        if !core::mem::take(&mut self.pool.has_damage_news) {
            return;
        }
        for live in self.pool.live.iter_mut().flatten() {
            let (level, text) = match (live.has_damage(), live.owner.repairs_damage()) {
                (true, true) => (Level::Warn, COPY_DAMAGED),
                (true, false) => (Level::Error, DATA_LOST),
                (false, _) => (Level::Info, "repaired"),
            };
            if live.has_damage() != live.is_damage_logged {
                log(level, format_args!("{}: {text}", live.name));
            }
            live.is_damage_logged = live.has_damage();
        }
    }

    /// The number of volumes that distributed storage may have, or `None` unless the pool is mounted.
    pub fn diststore_volumes_max(&self) -> Option<usize> {
        self.is_ready().then(|| self.pool.diststore_volumes_max())
    }

    pub fn visit_volumes(&self, owner: VolumeOwner, visit: &mut dyn FnMut(&VolumeView<'_>)) {
        self.visit_views(owner, true, visit);
    }

    /// Visits the volumes for lists and metrics. These leave out the intact forks of distributed storage: nearly all of
    /// them are snapshots, and there can be thousands.
    pub fn visit_listed_volumes(&self, owner: VolumeOwner, visit: &mut dyn FnMut(&VolumeView<'_>)) {
        self.visit_views(owner, owner != VolumeOwner::Diststore, visit);
    }

    fn visit_views(
        &self,
        owner: VolumeOwner,
        includes_intact_forks: bool,
        visit: &mut dyn FnMut(&VolumeView<'_>),
    ) {
        let pool = &self.pool;
        let generation = pool.table.generation();
        for (slot, live) in pool.live.iter().enumerate() {
            let Some(live) = live.as_ref().filter(|live| live.owner == owner) else {
                continue;
            };
            let row = pool.table.volume(slot).filter(|row| row.id == live.id);
            let is_fork = row.is_some_and(|row| row.family != row.id);
            if is_fork && !live.has_damage() && !includes_intact_forks {
                continue;
            }

            let exclusive = self
                .scrub
                .exclusive_blocks(live.id, generation)
                .filter(|_| !pool.open.changed_trees.contains(&slot));
            visit(&VolumeView {
                name: &live.name,
                kind: row.map(|row| row.kind),
                state: live.state,
                is_damaged: live.has_damage(),
                user: pool.user_of(live.id),
                size_bytes: bytes(live.blocks),
                referenced_bytes: bytes(live.tree.data_blocks + live.tree.map_pages),
                new_bytes: bytes(live.growth.blocks),
                exclusive_bytes: exclusive.map(bytes),
                tenant: live.tenant,
                limits: row.map(|row| row.limits).unwrap_or_default(),
                counters: live.counters,
                latest_snapshot: row
                    .and_then(|row| pool.table.name_of_snapshot(row.latest_snapshot)),
            });
        }
    }

    /// The data and map pages of one volume. Unlike `visit_volumes`, this is cheap enough for every tick.
    pub fn referenced_bytes(&self, volume: VolumeId) -> Option<u64> {
        let tree = self.pool.live_of(volume)?.tree;
        Some(bytes(tree.data_blocks.saturating_add(tree.map_pages)))
    }

    /// Whether a read or a scrub has found that the volume has lost data.
    pub fn is_damaged(&self, volume: VolumeId) -> bool {
        self.pool.live_of(volume).is_some_and(|it| it.has_damage())
    }

    /// Whether a page of the volume's block map was found to be unreadable since the mount.
    pub fn has_damaged_map(&self, volume: VolumeId) -> bool {
        let live = self.pool.live_of(volume);
        live.is_some_and(LiveVolume::has_damaged_map)
    }

    /// The snapshots of `owner` whose damaged block maps keep the pool read-only.
    pub fn blocking_snapshots(&self, owner: VolumeOwner) -> impl Iterator<Item = &VolumeName> {
        let ids = self.mount.damaged_snapshots.iter();
        let rows = ids.filter_map(|id| self.pool.table.snapshot_with_id(*id));
        rows.filter(move |row| row.owner == owner)
            .map(|row| &row.name)
    }

    pub fn visit_snapshots(&self, owner: VolumeOwner, visit: &mut dyn FnMut(&SnapshotView<'_>)) {
        let pool = &self.pool;
        let generation = pool.table.generation();
        for (_, row) in pool.table.snapshots().filter(|(_, row)| row.owner == owner) {
            visit(&SnapshotView {
                name: &row.name,
                volume: pool.table.name_of_volume(row.volume),
                parent: pool.table.name_of_snapshot(row.parent),
                kind: row.kind,
                size_bytes: bytes(row.blocks),
                referenced_bytes: bytes(row.tree.data_blocks.saturating_add(row.tree.map_pages)),
                exclusive_bytes: self.scrub.exclusive_blocks(row.id, generation).map(bytes),
            });
        }
    }

    pub fn members(&self) -> impl Iterator<Item = &PoolMember> {
        let count = self.pool_row().map_or(0, |pool| usize::from(pool.members));
        (0..count).map(|member| self.pool.members.get(member))
    }

    /// Visits the lost blocks found by recent walks, oldest first.
    pub fn visit_lost_blocks(&self, visit: &mut dyn FnMut(&LostBlock)) {
        self.pool.lost_blocks.iter().for_each(visit);
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        let volumes = self
            .pool
            .volume_count(VolumeOwner::Users)
            .min(self.pool.volumes_max());
        let replicas = self.pool.volume_count(VolumeOwner::Diststore);
        let snapshots = self.pool.table.snapshots().len() as u64;
        visit(&Usage {
            capacity: self.pool.volumes_max() as u64,
            ..usage!(VOLUMES_MAX, used: volumes)
        });
        visit(&Usage {
            capacity: self.pool.diststore_volumes_max() as u64,
            ..usage!(VOLUMES_DISTSTORE_MAX, used: replicas)
        });
        visit(&Usage {
            capacity: self.pool.snapshots_max() as u64,
            ..usage!(VOLUME_SNAPSHOTS_MAX, used: snapshots)
        });
        visit(&self.requests.usage());
        visit(&self.pool.transfers.usage());
        visit(&self.changes.usage());
        visit(&self.pool.reaper.usage());
        visit(&self.pool.counts.usage());
        visit(&self.commands.usage());
        self.pool.cache.usages().iter().for_each(visit);
    }
}
