//! Pending table changes: applied at seal time, completed once durable.
//!
//! Limits: `VOLUME_CHANGES_MAX` at a time, including uncollected results.
//! Invariant: a change is applied atomically, in the same transaction as the trees it affects, or is rejected without
//! effect.

use crate::apply::VolumeOrigin;
use crate::error::VolumeError;
use crate::limits::{
    VOLUME_CHANGES_MAX, VOLUME_SLOTS, VOLUME_SNAPSHOTS_MAX, VOLUMES_DISTSTORE_MAX, VOLUMES_MAX,
    VOLUMES_RESERVED,
};
use crate::live::{LiveVolume, VolumeEvent, VolumeState};
use crate::objects::Objects;
use crate::owner::VolumeOwner;
use crate::page::BLOCK_BYTES;
use crate::row::{VolumeKind, VolumeLimits, VolumeName, is_valid_name};
use crate::{BlockPool, DistributedVolumes, Volumes};
use rayos_base::fixed::Table;
use rayos_base::metric::Usage;
use rayos_base::subject::UserId;
use rayos_base::tenant::Tenant;

/// Largest volume that four levels of map pages can address.
pub(crate) const BYTES_MAX: u64 = 252 * 252 * 252 * 252 * BLOCK_BYTES as u64;

/// The numbers of volumes and snapshots that fit into any log.
const VOLUMES_MIN: usize = 32;
const SNAPSHOTS_MIN: usize = 128;
/// The sectors of the log for each volume and each snapshot. A checkpoint then takes at most a fifth of the log: a
/// row and its charge have less than 128 bytes on average, and are written twice.
const SECTORS_PER_ROW: u64 = 4;

/// Its names are those of the owner who submits it, who also owns what it creates. That is charged to the share of
/// `user`, who is `None` for admins and the kernel.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VolumeChange {
    Create {
        name: VolumeName,
        kind: VolumeKind,
        bytes: u64,
        user: Option<UserId>,
    },
    /// Without a user, the snapshot is charged to the user of the volume, and is never refused for that.
    Snapshot {
        volume: VolumeName,
        name: VolumeName,
        user: Option<UserId>,
    },
    Restore {
        volume: VolumeName,
        snapshot: VolumeName,
    },
    Clone {
        snapshot: VolumeName,
        name: VolumeName,
        user: Option<UserId>,
    },
    /// Clones a snapshot, or the current state of a volume, *of the users*.
    Copy {
        volume: VolumeName,
        name: VolumeName,
        user: Option<UserId>,
    },
    /// Clones the current state of one of the owner's volumes. The blocks keep their births.
    Fork {
        from: VolumeName,
        name: VolumeName,
    },
    Rename {
        volume: VolumeName,
        name: VolumeName,
    },
    /// Hands a volume over *to the users*, who know it as `name`. Its handle stays valid.
    Publish {
        volume: VolumeName,
        name: VolumeName,
    },
    /// Moves the contents of a volume to `target`, a block volume *of the users* of the same size, and deletes it. The
    /// target keeps its handle, its limits, its snapshots and its user.
    Replace {
        volume: VolumeName,
        target: VolumeName,
    },
    /// Raises the size to at least `bytes`, even in use. A `user` must be the one who is charged for the volume.
    Grow {
        volume: VolumeName,
        bytes: u64,
        user: Option<UserId>,
    },
    /// Deletes a volume or a snapshot.
    Delete {
        name: VolumeName,
    },
    /// Discards all blocks of a volume. Unlike a request, this also works if its block map is damaged.
    Erase {
        volume: VolumeName,
    },
    Attach {
        volume: VolumeName,
        tenant: Tenant,
    },
    Detach {
        volume: VolumeName,
    },
    Limit {
        volume: VolumeName,
        limits: VolumeLimits,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ChangeId(u64);

#[derive(Default)]
pub(crate) struct ChangeQueue {
    pending: Table<PendingChange, VOLUME_CHANGES_MAX>,
    last: u64,
}

struct PendingChange {
    id: ChangeId,
    owner: VolumeOwner,
    change: VolumeChange,
    progress: ChangeProgress,
    /// Whether a caller will collect the result.
    is_awaited: bool,
}

#[derive(Clone, PartialEq, Eq)]
enum ChangeProgress {
    Waiting,
    /// Part of the transaction with this generation.
    Sealed(u64),
    Done(Result<(), VolumeError>),
}

impl ChangeQueue {
    pub(crate) fn usage(&self) -> Usage {
        self.pending.usage("VOLUME_CHANGES_MAX")
    }

    /// Fails all unfinished changes with `error`.
    pub(crate) fn fail_all(&mut self, error: &VolumeError) -> bool {
        let mut has_progressed = false;
        for pending in self.pending.iter_mut() {
            if !matches!(pending.progress, ChangeProgress::Done(_)) {
                pending.progress = ChangeProgress::Done(Err(error.clone()));
                has_progressed = true;
            }
        }
        self.sweep();
        has_progressed
    }

    fn sweep(&mut self) {
        let is_over = |pending: &PendingChange| {
            !pending.is_awaited && matches!(pending.progress, ChangeProgress::Done(_))
        };
        while let Some(index) = self.pending.iter().position(is_over) {
            self.pending.remove(index);
        }
    }
}

impl Volumes {
    /// Queues a change; `poll_change` reports when it is durable.
    pub fn submit_change(
        &mut self,
        owner: VolumeOwner,
        change: VolumeChange,
    ) -> Result<ChangeId, VolumeError> {
        self.pool.check_ready()?;
        let capacity = self.changes.pending.check_capacity();
        capacity.map_err(|_| VolumeError::Busy)?;
        change.check(owner, &self.pool, &self.distributed)?;

        match &change {
            VolumeChange::Snapshot { volume, .. } => {
                self.pool.on_event(owner, volume, VolumeEvent::Snapshot)
            }
            VolumeChange::Detach { volume } => {
                self.pool.on_event(owner, volume, VolumeEvent::Detach)
            }
            _ => {}
        }

        self.changes.last += 1;
        let id = ChangeId(self.changes.last);
        let pending = PendingChange {
            id,
            owner,
            change,
            progress: ChangeProgress::Waiting,
            is_awaited: true,
        };
        // Capacity was checked above.
        let _ = self.changes.pending.push(pending);
        Ok(id)
    }

    pub fn can_submit_change(&self) -> bool {
        self.changes.pending.len() < VOLUME_CHANGES_MAX
    }

    /// Takes the result of a change; `None` while it is in progress.
    pub fn poll_change(&mut self, id: ChangeId) -> Option<Result<(), VolumeError>> {
        let pending = &mut self.changes.pending;
        let index = pending.iter().position(|it| it.id == id)?;
        let ChangeProgress::Done(result) = pending[index].progress.clone() else {
            return None;
        };
        pending.remove(index);
        Some(result)
    }

    /// Discards the result of a change, without cancelling it.
    pub fn forget_change(&mut self, id: ChangeId) {
        if let Some(pending) = self
            .changes
            .pending
            .iter_mut()
            .find(|pending| pending.id == id)
        {
            pending.is_awaited = false;
        }
        self.changes.sweep();
    }

    pub fn check_new_name(&self, owner: VolumeOwner, name: &VolumeName) -> Result<(), VolumeError> {
        self.pool.check_name(owner, name, &self.distributed)
    }
}

impl ChangeQueue {
    /// Whether a waiting change can be applied now.
    pub(crate) fn has_ready(&self, pool: &BlockPool, objects: &Objects) -> bool {
        let is_ready = |pending: &PendingChange| {
            pending.progress == ChangeProgress::Waiting
                && pending.change.can_apply(pending.owner, pool, objects)
        };
        pool.can_delete_leftover() || self.pending.iter().any(is_ready)
    }

    pub(crate) fn is_restore_waiting(&self, owner: VolumeOwner, name: &VolumeName) -> bool {
        self.pending.iter().any(|pending| {
            pending.progress == ChangeProgress::Waiting
                && pending.owner == owner
                && matches!(&pending.change, VolumeChange::Restore { volume, .. } if volume == name)
        })
    }
}

impl BlockPool {
    pub(crate) fn live_named(&self, owner: VolumeOwner, name: &VolumeName) -> Option<&LiveVolume> {
        let (slot, _) = self.table.volume_named(owner, name).ok()?;
        self.live[slot].as_ref()
    }

    pub(crate) fn on_event(&mut self, owner: VolumeOwner, name: &VolumeName, event: VolumeEvent) {
        if let Ok((slot, _)) = self.table.volume_named(owner, name) {
            self.live_mut(slot).transition(event);
        }
    }

    /// The volume in `slot`, which must have a row in the table or a running request.
    pub(crate) fn live_mut(&mut self, slot: usize) -> &mut LiveVolume {
        invariant!(some self.live[slot].as_mut(), "the slot is in use")
    }
}

impl VolumeChange {
    /// Whether the change can be applied now. A detach or a restore waits for running operations on its volume, and a
    /// change that drops a tree waits until the reaper can take it.
    fn can_apply(&self, owner: VolumeOwner, pool: &BlockPool, objects: &Objects) -> bool {
        let can_allocate = !pool.is_recount_due() && !pool.retry.is_waiting();
        if !can_allocate && self.may_add_levels(owner, pool) {
            return false;
        }
        match self {
            VolumeChange::Detach { volume } => pool
                .live_named(owner, volume)
                .is_none_or(|it| it.pending == 0),
            VolumeChange::Restore { volume, .. } => {
                !objects.is_running_on(pool, owner, volume) && pool.reaper.has_space()
            }
            _ => !self.drops_tree() || pool.reaper.has_space(),
        }
    }

    const fn drops_tree(&self) -> bool {
        matches!(
            self,
            Self::Delete { .. } | Self::Erase { .. } | Self::Replace { .. }
        )
    }

    fn may_add_levels(&self, owner: VolumeOwner, pool: &BlockPool) -> bool {
        match self {
            VolumeChange::Grow { .. } => true,
            VolumeChange::Restore { volume, snapshot } => {
                let current = pool.live_named(owner, volume).map(|it| it.blocks);
                let saved = pool.table.snapshot_named(owner, snapshot);
                saved.is_ok_and(|(_, row)| Some(row.blocks) != current)
            }
            _ => false,
        }
    }

    /// Validates the change again when the transaction is sealed, because an earlier change in the transaction may
    /// conflict with it.
    fn recheck(
        &self,
        owner: VolumeOwner,
        pool: &BlockPool,
        distributed: &DistributedVolumes,
    ) -> Result<(), VolumeError> {
        match self {
            Self::Snapshot { volume, name, .. } => {
                pool.check_name(owner, name, distributed)?;
                pool.table.volume_named(owner, volume).map(drop)
            }
            Self::Detach { volume } => pool.table.volume_named(owner, volume).map(drop),
            _ => self.check(owner, pool, distributed),
        }
    }

    /// Validates a change against the current state.
    fn check(
        &self,
        owner: VolumeOwner,
        pool: &BlockPool,
        distributed: &DistributedVolumes,
    ) -> Result<(), VolumeError> {
        let check_event = |name, event| pool.check_event(owner, name, event, distributed);
        if pool.lost_pages > 0 && !matches!(self, Self::Delete { .. } | Self::Erase { .. }) {
            return Err(VolumeError::ReadOnly);
        }
        if let Self::Delete { name: volume }
        | Self::Erase { volume }
        | Self::Restore { volume, .. }
        | Self::Attach { volume, .. } = self
        {
            pool.check_name_unlocked(owner, volume)?;
        }

        match self {
            VolumeChange::Create { name, bytes, .. } => {
                pool.check_name(owner, name, distributed)?;
                let max_bytes = BYTES_MAX;
                if !(1..=max_bytes).contains(bytes) {
                    return Err(VolumeError::TooLarge { max_bytes });
                }
                pool.free_slot(owner).map(drop)
            }
            VolumeChange::Snapshot { volume, name, .. } => {
                pool.check_name(owner, name, distributed)?;
                check_event(volume, VolumeEvent::Snapshot)?;
                pool.free_snapshot_slot().map(drop)
            }
            VolumeChange::Restore { volume, snapshot } => {
                let (_, row) = pool.table.volume_named(owner, volume)?;
                let (_, of) = pool.table.snapshot_named(owner, snapshot)?;
                if of.volume != row.id {
                    return Err(VolumeError::ForeignSnapshot);
                }
                check_event(volume, VolumeEvent::Restore)
            }
            VolumeChange::Clone { snapshot, name, .. } => {
                pool.check_name(owner, name, distributed)?;
                pool.table.snapshot_named(owner, snapshot)?;
                pool.free_slot(owner).map(drop)
            }
            VolumeChange::Copy { volume, name, .. } => {
                pool.check_name(owner, name, distributed)?;
                VolumeOrigin::of_users(pool, volume)?;
                pool.free_slot(owner).map(drop)
            }
            VolumeChange::Fork { from, name } => {
                pool.check_name(owner, name, distributed)?;
                pool.table.volume_named(owner, from)?;
                pool.free_slot(owner).map(drop)
            }
            VolumeChange::Rename { volume, name } => {
                pool.check_name(owner, name, distributed)?;
                pool.table.volume_named(owner, volume).map(drop)
            }
            VolumeChange::Publish { volume, name } => {
                pool.check_name(VolumeOwner::Users, name, distributed)?;
                pool.table.volume_named(owner, volume).map(drop)
            }
            VolumeChange::Replace { volume, target } => {
                let (_, new) = pool.table.volume_named(owner, volume)?;
                let (_, old) = pool.table.volume_named(VolumeOwner::Users, target)?;
                if new.kind.has_keys()
                    || old.kind.has_keys()
                    || old.blocks != new.blocks
                    || old.id == new.id
                {
                    return Err(VolumeError::Gone);
                }

                check_event(volume, VolumeEvent::Delete)?;
                pool.check_name_unlocked(VolumeOwner::Users, target)?;
                pool.check_event(
                    VolumeOwner::Users,
                    target,
                    VolumeEvent::Restore,
                    distributed,
                )
            }
            VolumeChange::Grow { volume, user, .. } => {
                let (_, row) = pool.table.volume_named(owner, volume)?;
                if user.is_some() && *user != pool.user_of(row.id) {
                    return Err(VolumeError::ForeignVolume);
                }
                Ok(())
            }
            VolumeChange::Delete { name } => match pool.table.snapshot_named(owner, name) {
                Ok(_) => Ok(()),
                Err(_) => check_event(name, VolumeEvent::Delete),
            },
            VolumeChange::Erase { volume } => check_event(volume, VolumeEvent::Restore),
            VolumeChange::Attach { volume, .. } => check_event(volume, VolumeEvent::Attach),
            VolumeChange::Detach { volume } => {
                let live = pool
                    .live_named(owner, volume)
                    .ok_or(VolumeError::NoVolume)?;
                if live.tenant.is_none() {
                    let name = volume.clone();
                    return Err(VolumeError::NotAttached { name });
                }
                check_event(volume, VolumeEvent::Detach)
            }
            VolumeChange::Limit { volume, .. } => pool.table.volume_named(owner, volume).map(drop),
        }
    }
}

impl BlockPool {
    fn check_name(
        &self,
        owner: VolumeOwner,
        name: &VolumeName,
        distributed: &DistributedVolumes,
    ) -> Result<(), VolumeError> {
        if !is_valid_name(name) {
            return Err(VolumeError::BadName);
        }
        if self.table.is_taken(owner, name) || distributed.has(owner, name) {
            Err(VolumeError::NameTaken { name: name.clone() })
        } else {
            Ok(())
        }
    }

    fn check_event(
        &self,
        owner: VolumeOwner,
        name: &VolumeName,
        event: VolumeEvent,
        distributed: &DistributedVolumes,
    ) -> Result<(), VolumeError> {
        let missing = if distributed.has(owner, name) {
            VolumeError::NotLocal
        } else {
            VolumeError::NoVolume
        };
        let live = self.live_named(owner, name).ok_or(missing)?;
        let has_tenant = live.tenant.is_some();
        if live.state.after(event, has_tenant).is_some() {
            return Ok(());
        }
        let name = name.clone();
        Err(match live.tenant {
            Some(tenant) if live.state != VolumeState::Detaching => {
                VolumeError::AttachedTo { name, tenant }
            }
            _ => VolumeError::State {
                name,
                state: live.state,
            },
        })
    }

    /// The number of volumes, or of snapshots, that the journal has space for.
    fn rows_max(&self) -> usize {
        (self.journal_sectors / SECTORS_PER_ROW / 2) as usize
    }

    pub(crate) fn volumes_max(&self) -> usize {
        self.rows_max().clamp(VOLUMES_MIN, VOLUMES_MAX)
    }

    pub(crate) fn snapshots_max(&self) -> usize {
        self.rows_max().clamp(SNAPSHOTS_MIN, VOLUME_SNAPSHOTS_MAX)
    }

    /// Most volumes of distributed storage are snapshots, so it has as many in a small log.
    pub(crate) fn diststore_volumes_max(&self) -> usize {
        self.rows_max().clamp(SNAPSHOTS_MIN, VOLUMES_DISTSTORE_MAX)
    }

    /// The number of volumes that count towards the same limit as those of `owner`.
    pub(crate) fn volume_count(&self, owner: VolumeOwner) -> usize {
        let is_diststore = |owner| owner == VolumeOwner::Diststore;
        let volumes = self.live.iter().flatten();
        volumes
            .filter(|live| is_diststore(live.owner) == is_diststore(owner))
            .count()
    }

    pub(crate) fn free_slot(&self, owner: VolumeOwner) -> Result<usize, VolumeError> {
        // Layers arrive from other nodes unasked, and each start of a container needs a slot for its root disk.
        let own = self.live.iter().flatten().filter(|it| it.owner == owner);
        if owner == VolumeOwner::Layers && own.count() >= self.volumes_max() * 3 / 4 {
            return Err(VolumeError::TooManyLayers);
        }
        let limit = match owner {
            VolumeOwner::Diststore => self.diststore_volumes_max(),
            _ if owner.may_use_reserve() => self.volumes_max() + VOLUMES_RESERVED,
            _ => self.volumes_max(),
        };
        let slot = self.live.iter().take_while(|live| live.is_some()).count();
        let slot =
            Some(slot).filter(|slot| *slot < VOLUME_SLOTS && self.volume_count(owner) < limit);
        slot.ok_or(VolumeError::TooManyVolumes)
    }

    pub(crate) fn free_snapshot_slot(&self) -> Result<usize, VolumeError> {
        let slot = Some(self.table.free_snapshot()).filter(|slot| *slot < self.snapshots_max());
        slot.ok_or(VolumeError::TooManySnapshots)
    }
}

impl ChangeQueue {
    /// Applies as many waiting changes as fit into the record.
    pub(crate) fn apply(
        &mut self,
        pool: &mut BlockPool,
        objects: &Objects,
        distributed: &DistributedVolumes,
    ) {
        pool.delete_leftovers();
        for pending in self.pending.iter_mut() {
            let owner = pending.owner;
            let change = &pending.change;
            if pending.progress != ChangeProgress::Waiting
                || !pool.commit.record.can_fit_change()
                || !change.can_apply(owner, pool, objects)
            {
                continue;
            }
            let checked = change.recheck(owner, pool, distributed);
            pending.progress = match checked.and_then(|()| pool.apply_change(owner, change)) {
                Ok(()) => ChangeProgress::Sealed(pool.open.generation),
                Err(VolumeError::Busy) => ChangeProgress::Waiting,
                Err(error) => {
                    pool.on_change_done(owner, change);
                    ChangeProgress::Done(Err(error))
                }
            };
        }
        self.sweep();
    }

    /// Completes the changes of a transaction that has become durable.
    pub(crate) fn on_durable(&mut self, pool: &mut BlockPool) {
        for pending in self.pending.iter_mut() {
            if pending.progress != ChangeProgress::Sealed(pool.commit.durable) {
                continue;
            }
            pending.progress = ChangeProgress::Done(Ok(()));
            let drops_tree = pending.change.drops_tree();
            pool.needs_recount |= drops_tree && pool.lost_pages > 0;
            pool.has_deleted |= drops_tree;
            let owner = pending.owner;
            pool.on_change_done(owner, &pending.change);
            if let VolumeChange::Create { name, .. }
            | VolumeChange::Clone { name, .. }
            | VolumeChange::Fork { name, .. }
            | VolumeChange::Copy { name, .. } = &pending.change
            {
                pool.on_event(owner, name, VolumeEvent::Durable);
                pool.on_event(owner, name, VolumeEvent::Counted);
            }
        }
        self.sweep();
    }
}

impl BlockPool {
    /// Ends the snapshotting state, whether or not the snapshot succeeded.
    fn on_change_done(&mut self, owner: VolumeOwner, change: &VolumeChange) {
        if let VolumeChange::Snapshot { volume, .. } = change {
            self.on_event(owner, volume, VolumeEvent::SnapshotDone);
        }
    }

    fn can_delete_leftover(&self) -> bool {
        !self.leftovers.is_empty() && self.reaper.has_space()
    }

    /// Deletes the volumes of tasks that ended with the last mount, as many as fit into the record.
    fn delete_leftovers(&mut self) {
        while self.can_delete_leftover() && self.commit.record.can_fit_change() {
            let volume = self.leftovers.pop();
            // Its owner may have been faster.
            let Some(volume) = volume.filter(|it| self.live_of(*it).is_some()) else {
                continue;
            };
            self.delete_volume(volume.slot);
            self.needs_recount |= self.lost_pages > 0;
            self.has_deleted = true;
        }
    }

    /// Frees the slots of deleted volumes once their requests have ended. No deletion may be committing.
    pub(crate) fn purge_deleted(&mut self) {
        if !self.has_deleted {
            return;
        }
        for slot in 0..self.live.len() {
            let is_deleted =
                |live: &LiveVolume| live.state == VolumeState::Deleted && live.pending == 0;
            if self.live[slot].as_ref().is_some_and(is_deleted) && self.table.volume(slot).is_none()
            {
                self.live[slot] = None;
            }
        }
        let mut volumes = self.live.iter().flatten();
        self.has_deleted = volumes.any(|live| live.state == VolumeState::Deleted);
    }
}
