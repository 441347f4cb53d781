//! Pending table changes: applied at seal time, completed once durable.
//!
//! Limits: `VOLUME_CHANGES_MAX` at a time, including uncollected results.
//! Invariant: a change is applied atomically, in the same transaction as the trees it affects, or is rejected without
//! effect.

use crate::error::VolumeError;
use crate::limits::{VOLUME_CHANGES_MAX, VOLUME_SNAPSHOTS_MAX, VOLUMES_MAX};
use crate::live::{LiveVolume, VolumeEvent, VolumeState};
use crate::objects::Objects;
use crate::page::{BLOCK_BYTES, PagePosition};
use crate::row::{
    BlockMapTree, JournalRow, SnapshotRow, VolumeKind, VolumeLimits, VolumeName, VolumeRow,
    is_valid_name,
};
use crate::table::TreeRoot;
use crate::walk::PageCursor;
use crate::{BlockPool, DistributedVolumes, Volumes};
use rayos_base::fixed::Table;
use rayos_base::metric::Usage;
use rayos_base::tenant::Tenant;

/// Largest volume that four levels of map pages can address.
const BYTES_MAX: u64 = 252 * 252 * 252 * 252 * BLOCK_BYTES as u64;

/// The numbers of volumes and snapshots that fit into any log, and that kernels without space maps can read.
const VOLUMES_MIN: usize = 32;
const SNAPSHOTS_MIN: usize = 128;
/// The sectors of the log for each volume and each snapshot. A checkpoint then takes at most an eighth of the log: a
/// row has less than 128 bytes, and is written twice.
const SECTORS_PER_ROW: u64 = 4;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum VolumeChange {
    Create {
        name: VolumeName,
        kind: VolumeKind,
        bytes: u64,
    },
    Snapshot {
        volume: VolumeName,
        name: VolumeName,
    },
    Restore {
        volume: VolumeName,
        snapshot: VolumeName,
    },
    Clone {
        snapshot: VolumeName,
        name: VolumeName,
    },
    /// Deletes a volume or a snapshot.
    Delete {
        name: VolumeName,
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
    pub fn submit_change(&mut self, change: VolumeChange) -> Result<ChangeId, VolumeError> {
        self.pool.check_ready()?;
        let capacity = self.changes.pending.check_capacity();
        capacity.map_err(|_| VolumeError::Busy)?;
        change.check(&self.pool, &self.distributed)?;
        match &change {
            VolumeChange::Snapshot { volume, .. } => {
                self.pool.on_event(volume, VolumeEvent::Snapshot)
            }
            VolumeChange::Detach { volume } => self.pool.on_event(volume, VolumeEvent::Detach),
            _ => {}
        }
        self.changes.last += 1;
        let id = ChangeId(self.changes.last);
        let pending = PendingChange {
            id,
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

    pub fn check_new_name(&self, name: &VolumeName) -> Result<(), VolumeError> {
        self.pool.check_name(name, &self.distributed)
    }
}

impl ChangeQueue {
    /// Whether a waiting change can be applied now.
    pub(crate) fn has_ready(&self, pool: &BlockPool, objects: &Objects) -> bool {
        self.pending.iter().any(|pending| {
            pending.progress == ChangeProgress::Waiting && pending.change.can_apply(pool, objects)
        })
    }

    pub(crate) fn is_restore_waiting(&self, name: &VolumeName) -> bool {
        self.pending.iter().any(|pending| {
            pending.progress == ChangeProgress::Waiting
                && matches!(&pending.change, VolumeChange::Restore { volume, .. } if volume == name)
        })
    }
}

impl BlockPool {
    pub(crate) fn live_named(&self, name: &VolumeName) -> Option<&LiveVolume> {
        let (slot, _) = self.table.volume_named(name).ok()?;
        self.live[slot].as_ref()
    }

    pub(crate) fn on_event(&mut self, name: &VolumeName, event: VolumeEvent) {
        if let Ok((slot, _)) = self.table.volume_named(name) {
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
    fn can_apply(&self, pool: &BlockPool, objects: &Objects) -> bool {
        match self {
            VolumeChange::Detach { volume } => {
                pool.live_named(volume).is_none_or(|it| it.pending == 0)
            }
            VolumeChange::Restore { volume, .. } => {
                !objects.is_running_on(pool, volume) && pool.reaper.has_space()
            }
            VolumeChange::Delete { .. } => pool.reaper.has_space(),
            _ => true,
        }
    }

    /// Validates the change again when the transaction is sealed, because an earlier change in the transaction may
    /// conflict with it.
    fn recheck(
        &self,
        pool: &BlockPool,
        distributed: &DistributedVolumes,
    ) -> Result<(), VolumeError> {
        match self {
            Self::Snapshot { volume, name } => {
                pool.check_name(name, distributed)?;
                pool.table.volume_named(volume).map(drop)
            }
            Self::Detach { volume } => pool.table.volume_named(volume).map(drop),
            _ => self.check(pool, distributed),
        }
    }

    /// Validates a change against the current state.
    fn check(&self, pool: &BlockPool, distributed: &DistributedVolumes) -> Result<(), VolumeError> {
        let check_event = |name, event| pool.check_event(name, event, distributed);
        if pool.lost_pages > 0 && !matches!(self, VolumeChange::Delete { .. }) {
            return Err(VolumeError::ReadOnly);
        }
        if let Self::Delete { name: volume }
        | Self::Restore { volume, .. }
        | Self::Attach { volume, .. } = self
        {
            pool.check_name_unlocked(volume)?;
        }
        match self {
            VolumeChange::Create { name, bytes, .. } => {
                pool.check_name(name, distributed)?;
                let max_bytes = BYTES_MAX;
                if !(1..=max_bytes).contains(bytes) {
                    return Err(VolumeError::TooLarge { max_bytes });
                }
                pool.free_slot().map(drop)
            }
            VolumeChange::Snapshot { volume, name } => {
                pool.check_name(name, distributed)?;
                check_event(volume, VolumeEvent::Snapshot)?;
                pool.free_snapshot_slot().map(drop)
            }
            VolumeChange::Restore { volume, snapshot } => {
                let (_, row) = pool.table.volume_named(volume)?;
                let (_, of) = pool.table.snapshot_named(snapshot)?;
                if of.volume != row.id {
                    return Err(VolumeError::ForeignSnapshot);
                }
                check_event(volume, VolumeEvent::Restore)
            }
            VolumeChange::Clone { snapshot, name } => {
                pool.check_name(name, distributed)?;
                pool.table.snapshot_named(snapshot)?;
                pool.free_slot().map(drop)
            }
            VolumeChange::Delete { name } => match pool.table.snapshot_named(name) {
                Ok(_) => Ok(()),
                Err(_) => check_event(name, VolumeEvent::Delete),
            },
            VolumeChange::Attach { volume, .. } => check_event(volume, VolumeEvent::Attach),
            VolumeChange::Detach { volume } => {
                let live = pool.live_named(volume).ok_or(VolumeError::NoVolume)?;
                if live.tenant.is_none() {
                    let name = volume.clone();
                    return Err(VolumeError::NotAttached { name });
                }
                check_event(volume, VolumeEvent::Detach)
            }
            VolumeChange::Limit { volume, .. } => pool.table.volume_named(volume).map(drop),
        }
    }
}

impl BlockPool {
    fn check_name(
        &self,
        name: &VolumeName,
        distributed: &DistributedVolumes,
    ) -> Result<(), VolumeError> {
        if !is_valid_name(name) {
            return Err(VolumeError::BadName);
        }
        match self.table.is_taken(name) || distributed.named(name).is_some() {
            true => Err(VolumeError::NameTaken { name: name.clone() }),
            false => Ok(()),
        }
    }

    fn check_event(
        &self,
        name: &VolumeName,
        event: VolumeEvent,
        distributed: &DistributedVolumes,
    ) -> Result<(), VolumeError> {
        let missing = distributed
            .named(name)
            .map_or(VolumeError::NoVolume, |_| VolumeError::NotLocal);
        let live = self.live_named(name).ok_or(missing)?;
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
        let rows = self.journal_sectors / SECTORS_PER_ROW / 2;
        self.table.space_map().map_or(0, |_| rows as usize)
    }

    pub(crate) fn volumes_max(&self) -> usize {
        self.rows_max().clamp(VOLUMES_MIN, VOLUMES_MAX)
    }

    pub(crate) fn snapshots_max(&self) -> usize {
        self.rows_max().clamp(SNAPSHOTS_MIN, VOLUME_SNAPSHOTS_MAX)
    }

    pub(crate) fn free_slot(&self) -> Result<usize, VolumeError> {
        let slot = self.live.iter().take_while(|live| live.is_some()).count();
        let slot = Some(slot).filter(|slot| *slot < self.volumes_max());
        slot.ok_or(VolumeError::TooManyVolumes)
    }

    fn free_snapshot_slot(&self) -> Result<usize, VolumeError> {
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
        for pending in self.pending.iter_mut() {
            let change = &pending.change;
            if pending.progress != ChangeProgress::Waiting
                || !pool.commit.record.can_fit_change()
                || !change.can_apply(pool, objects)
            {
                continue;
            }
            let checked = change.recheck(pool, distributed);
            pending.progress = match checked.and_then(|()| pool.apply_change(change)) {
                Ok(()) => ChangeProgress::Sealed(pool.open.generation),
                Err(error) => {
                    pool.on_change_done(change);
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
            let is_delete = matches!(pending.change, VolumeChange::Delete { .. });
            pool.needs_recount |= is_delete && pool.lost_pages > 0;
            pool.has_deleted |= is_delete;
            pool.on_change_done(&pending.change);
            if let VolumeChange::Create { name, .. } | VolumeChange::Clone { name, .. } =
                &pending.change
            {
                pool.on_event(name, VolumeEvent::Durable);
                pool.on_event(name, VolumeEvent::Counted);
            }
        }
        self.sweep();
    }
}

impl BlockPool {
    /// Ends the snapshotting state, whether or not the snapshot succeeded.
    fn on_change_done(&mut self, change: &VolumeChange) {
        if let VolumeChange::Snapshot { volume, .. } = change {
            self.on_event(volume, VolumeEvent::SnapshotDone);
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

    pub(crate) fn apply_change(&mut self, change: &VolumeChange) -> Result<(), VolumeError> {
        match change {
            VolumeChange::Create { name, kind, bytes } => {
                let blocks = bytes.div_ceil(BLOCK_BYTES as u64);
                self.add_volume(name, *kind, blocks, BlockMapTree::default(), 0)
            }
            VolumeChange::Snapshot { volume, name } => self.apply_snapshot(volume, name),
            VolumeChange::Restore { volume, snapshot } => self.apply_restore(volume, snapshot),
            VolumeChange::Clone { snapshot, name } => {
                let (_, row) = self.table.snapshot_named(snapshot)?;
                let (kind, blocks, tree, id) = (row.kind, row.blocks, row.tree, row.id);
                self.add_volume(name, kind, blocks, tree, id)
            }
            VolumeChange::Delete { name } => self.apply_delete(name),
            VolumeChange::Attach { volume, tenant } => {
                let live = self.edit(volume, |row| row.tenant = Some(*tenant))?;
                live.transition(VolumeEvent::Attach);
                live.tenant = Some(*tenant);
                Ok(())
            }
            VolumeChange::Detach { volume } => {
                let is_degraded = self.is_degraded();
                let live = self.edit(volume, |row| row.tenant = None)?;
                live.transition(VolumeEvent::Drained);
                live.tenant = None;
                // A damaged volume stays degraded after it is detached.
                if live.is_damaged || is_degraded {
                    live.transition(VolumeEvent::Damage);
                }
                Ok(())
            }
            VolumeChange::Limit { volume, limits } => {
                let live = self.edit(volume, |row| row.limits = *limits)?;
                live.set_limits(limits);
                Ok(())
            }
        }
    }

    fn edit(
        &mut self,
        volume: &VolumeName,
        edit: impl FnOnce(&mut VolumeRow),
    ) -> Result<&mut LiveVolume, VolumeError> {
        let (slot, row) = self.table.volume_named(volume)?;
        let mut row = row.clone();
        edit(&mut row);
        self.put_row(JournalRow::Volume(slot, row));
        Ok(self.live_mut(slot))
    }

    fn next_id(&mut self) -> Result<u32, VolumeError> {
        let mut pool = self.pool_row().ok_or(VolumeError::NotMounted)?;
        pool.last_id = pool
            .last_id
            .checked_add(1)
            .ok_or(VolumeError::TooManyVolumes)?;
        let id = pool.last_id;
        self.put_row(JournalRow::Pool(pool));
        Ok(id)
    }

    fn add_volume(
        &mut self,
        name: &VolumeName,
        kind: VolumeKind,
        blocks: u64,
        tree: BlockMapTree,
        latest_snapshot: u32,
    ) -> Result<(), VolumeError> {
        let slot = self.free_slot()?;
        let id = self.next_id()?;
        let row = VolumeRow {
            id,
            name: name.clone(),
            kind,
            tenant: None,
            is_damaged: false,
            blocks,
            tree,
            latest_snapshot,
            limits: VolumeLimits::default(),
        };
        if !tree.root.is_none() {
            self.counts.increment(tree.root.block);
        }
        self.live
            .resize_with(self.live.len().max(slot + 1), || None);
        self.live[slot] = Some(LiveVolume::new(&row, VolumeState::Created));
        self.put_row(JournalRow::Volume(slot, row));
        Ok(())
    }

    fn apply_snapshot(
        &mut self,
        volume: &VolumeName,
        name: &VolumeName,
    ) -> Result<(), VolumeError> {
        let slot = self.free_snapshot_slot()?;
        let id = self.next_id()?;
        let (at, row) = self.table.volume_named(volume)?;
        let mut row = row.clone();
        let snapshot = SnapshotRow {
            id,
            name: name.clone(),
            kind: row.kind,
            volume: row.id,
            parent: row.latest_snapshot,
            blocks: row.blocks,
            tree: row.tree,
        };
        if !row.tree.root.is_none() {
            self.counts.increment(row.tree.root.block);
        }
        row.latest_snapshot = id;
        self.put_row(JournalRow::Snapshot(slot, snapshot));
        self.put_row(JournalRow::Volume(at, row));
        Ok(())
    }

    fn apply_restore(
        &mut self,
        volume: &VolumeName,
        snapshot: &VolumeName,
    ) -> Result<(), VolumeError> {
        let (_, from) = self.table.snapshot_named(snapshot)?;
        let (tree, id) = (from.tree, from.id);
        let (slot, row) = self.table.volume_named(volume)?;
        let mut row = row.clone();
        self.drop_tree(TreeRoot::Volume(slot));
        if !tree.root.is_none() {
            self.counts.increment(tree.root.block);
        }
        row.tree = tree;
        row.latest_snapshot = id;
        self.live_mut(slot).tree = tree;
        self.put_row(JournalRow::Volume(slot, row));
        Ok(())
    }

    fn apply_delete(&mut self, name: &VolumeName) -> Result<(), VolumeError> {
        let (root, row) = match self.table.snapshot_named(name) {
            Ok((slot, _)) => (TreeRoot::Snapshot(slot), JournalRow::SnapshotDeleted(slot)),
            Err(_) => {
                let (slot, _) = self.table.volume_named(name)?;
                self.on_event(name, VolumeEvent::Delete);
                (TreeRoot::Volume(slot), JournalRow::VolumeDeleted(slot))
            }
        };
        self.drop_tree(root);
        self.put_row(row);
        Ok(())
    }

    fn drop_tree(&mut self, root: TreeRoot) {
        if let Some((tree, levels)) = self.table.tree(root) {
            self.release_tree(PageCursor::new(tree.root, PagePosition::root(levels)));
        }
    }
}
