//! Applies a checked change to the table of volumes and snapshots.

use crate::BlockPool;
use crate::changes::{BYTES_MAX, VolumeChange};
use crate::error::VolumeError;
use crate::live::{LiveVolume, VolumeEvent, VolumeState};
use crate::owner::VolumeOwner;
use crate::page::{BLOCK_BYTES, PagePosition};
use crate::row::{
    BlockMapTree, JournalRow, SnapshotRow, VolumeKind, VolumeLimits, VolumeName, VolumeRow,
    levels_of,
};
use crate::share::Charge;
use crate::table::TreeRoot;
use crate::tree::TreeGrowth;
use crate::walk::PageCursor;
use alloc::vec::Vec;
use rayos_base::subject::UserId;

/// What a new volume starts with.
#[derive(Clone, Copy)]
pub(crate) struct VolumeOrigin {
    kind: VolumeKind,
    blocks: u64,
    tree: BlockMapTree,
    /// The id of the snapshot that has this tree, or 0.
    snapshot: u32,
    family: Option<u32>,
}

impl VolumeOrigin {
    const fn copy_of(row: &VolumeRow) -> Self {
        Self {
            kind: row.kind,
            blocks: row.blocks,
            tree: row.tree,
            snapshot: 0,
            family: Some(row.family),
        }
    }

    const fn clone_of(row: &SnapshotRow) -> Self {
        Self {
            kind: row.kind,
            blocks: row.blocks,
            tree: row.tree,
            snapshot: row.id,
            family: None,
        }
    }

    /// Looks up a snapshot or a volume of the users.
    pub(crate) fn of_users(pool: &BlockPool, name: &str) -> Result<Self, VolumeError> {
        if let Ok((_, row)) = pool.table.snapshot_named(VolumeOwner::Users, name) {
            return Ok(Self::clone_of(row));
        }
        let (_, row) = pool.table.volume_named(VolumeOwner::Users, name)?;
        Ok(Self::copy_of(row))
    }
}

impl BlockPool {
    pub(crate) fn apply_change(
        &mut self,
        owner: VolumeOwner,
        change: &VolumeChange,
    ) -> Result<(), VolumeError> {
        match change {
            VolumeChange::Create {
                name,
                kind,
                bytes,
                user,
            } => {
                let origin = VolumeOrigin {
                    kind: *kind,
                    blocks: bytes.div_ceil(BLOCK_BYTES as u64),
                    tree: BlockMapTree::default(),
                    snapshot: 0,
                    family: None,
                };
                self.add_volume(owner, name, origin, *user)
            }
            VolumeChange::Snapshot { volume, name, user } => {
                self.apply_snapshot(owner, volume, name, *user)
            }
            VolumeChange::Restore { volume, snapshot } => {
                self.apply_restore(owner, volume, snapshot)
            }
            VolumeChange::Clone {
                snapshot,
                name,
                user,
            } => {
                let (_, row) = self.table.snapshot_named(owner, snapshot)?;
                self.add_volume(owner, name, VolumeOrigin::clone_of(row), *user)
            }
            VolumeChange::Copy { volume, name, user } => {
                let origin = VolumeOrigin::of_users(self, volume)?;
                self.add_volume(owner, name, origin, *user)
            }
            VolumeChange::Fork { from, name } => {
                let (_, row) = self.table.volume_named(owner, from)?;
                self.add_volume(owner, name, VolumeOrigin::copy_of(row), None)
            }
            VolumeChange::Rename { volume, name } => {
                let live = self.edit(owner, volume, |row| row.name = name.clone())?;
                live.name = name.clone();
                Ok(())
            }
            VolumeChange::Publish { volume, name } => {
                let live = self.edit(owner, volume, |row| {
                    row.owner = VolumeOwner::Users;
                    row.name = name.clone();
                    row.latest_snapshot = 0;
                })?;
                live.owner = VolumeOwner::Users;
                live.name = name.clone();
                Ok(())
            }
            VolumeChange::Replace { volume, target } => self.apply_replace(owner, volume, target),
            VolumeChange::Grow { volume, bytes, .. } => self.apply_grow(owner, volume, *bytes),
            VolumeChange::Delete { name } => self.apply_delete(owner, name),
            VolumeChange::Erase { volume } => self.apply_erase(owner, volume),
            VolumeChange::Attach { volume, tenant } => {
                let live = self.edit(owner, volume, |row| row.tenant = Some(*tenant))?;
                live.transition(VolumeEvent::Attach);
                live.tenant = Some(*tenant);
                Ok(())
            }
            VolumeChange::Detach { volume } => {
                let is_degraded = self.is_degraded();
                let live = self.edit(owner, volume, |row| row.tenant = None)?;
                live.transition(VolumeEvent::Drained);
                live.tenant = None;
                // A damaged volume stays degraded after it is detached.
                if live.is_damaged || is_degraded {
                    live.transition(VolumeEvent::Damage);
                }
                Ok(())
            }
            VolumeChange::Limit { volume, limits } => {
                let live = self.edit(owner, volume, |row| row.limits = *limits)?;
                live.set_limits(limits);
                Ok(())
            }
        }
    }

    fn edit(
        &mut self,
        owner: VolumeOwner,
        volume: &VolumeName,
        edit: impl FnOnce(&mut VolumeRow),
    ) -> Result<&mut LiveVolume, VolumeError> {
        let (slot, row) = self.table.volume_named(owner, volume)?;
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
        owner: VolumeOwner,
        name: &VolumeName,
        origin: VolumeOrigin,
        user: Option<UserId>,
    ) -> Result<(), VolumeError> {
        if let Some(user) = user {
            self.check_new_volume(user)?;
        }

        let slot = self.free_slot(owner)?;
        let id = self.next_id()?;
        let tree = origin.tree;
        let row = VolumeRow {
            id,
            owner,
            name: name.clone(),
            kind: origin.kind,
            tenant: None,
            is_damaged: false,
            blocks: origin.blocks,
            tree,
            latest_snapshot: origin.snapshot,
            family: origin.family.unwrap_or(id),
            limits: VolumeLimits::default(),
        };

        if !tree.root.is_none() {
            self.counts.increment(tree.root.block);
        }
        self.live
            .resize_with(self.live.len().max(slot + 1), || None);
        self.live[slot] = Some(LiveVolume::new(&row, VolumeState::Created));
        self.put_row(JournalRow::Volume(slot, row));

        if let Some(user) = user {
            self.put_row(JournalRow::Charge(id, Charge { user, blocks: 0 }));
        }
        Ok(())
    }

    fn apply_snapshot(
        &mut self,
        owner: VolumeOwner,
        volume: &VolumeName,
        name: &VolumeName,
        user: Option<UserId>,
    ) -> Result<(), VolumeError> {
        let (at, row) = self.table.volume_named(owner, volume)?;
        let mut row = row.clone();
        if let Some(user) = user {
            self.check_new_snapshot(user, &row)?;
        }

        let slot = self.free_snapshot_slot()?;
        let id = self.next_id()?;
        let snapshot = SnapshotRow {
            id,
            owner,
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

        let volume_user = self.user_of(row.id);
        if let Some(user) = user.or(volume_user) {
            let blocks = self.table.charges.new_blocks(row.id, &row.tree);
            self.put_row(JournalRow::Charge(id, Charge { user, blocks }));
        }
        if volume_user.is_some() {
            self.live_mut(at).growth = TreeGrowth::starting_at(&row.tree);
            self.put_charge(at);
        }

        self.put_row(JournalRow::Volume(at, row));
        Ok(())
    }

    fn apply_restore(
        &mut self,
        owner: VolumeOwner,
        volume: &VolumeName,
        snapshot: &VolumeName,
    ) -> Result<(), VolumeError> {
        let (_, from) = self.table.snapshot_named(owner, snapshot)?;
        let saved = from.tree;
        let saved_levels = levels_of(from.kind, from.blocks).unwrap_or(1);
        let id = from.id;
        let (slot, row) = self.table.volume_named(owner, volume)?;
        let mut row = row.clone();
        // The volume may have grown since, and keeps its size.
        let levels = self.live_mut(slot).levels;
        let tree = self.add_levels(slot, saved, saved_levels..levels)?;
        self.drop_tree(TreeRoot::Volume(slot));
        if !saved.root.is_none() {
            self.counts.increment(saved.root.block);
        }
        row.tree = tree;
        row.latest_snapshot = id;
        let live = self.live_mut(slot);
        live.tree = tree;
        live.replacements += 1;
        live.growth = TreeGrowth::starting_at(&saved);
        live.growth.blocks += tree.map_pages - saved.map_pages;
        self.put_row(JournalRow::Volume(slot, row));
        self.put_charge(slot);
        Ok(())
    }

    fn apply_erase(&mut self, owner: VolumeOwner, volume: &VolumeName) -> Result<(), VolumeError> {
        let (slot, _) = self.table.volume_named(owner, volume)?;
        self.drop_tree(TreeRoot::Volume(slot));

        let tree = BlockMapTree::default();
        let live = self.edit(owner, volume, |row| {
            row.tree = tree;
            row.latest_snapshot = 0;
        })?;
        live.tree = tree;
        live.replacements += 1;
        live.growth = TreeGrowth::starting_at(&tree);
        live.last_damage = None;
        self.needs_recheck |= self.live_mut(slot).is_damaged;
        self.put_charge(slot);
        Ok(())
    }

    fn apply_grow(
        &mut self,
        owner: VolumeOwner,
        volume: &VolumeName,
        bytes: u64,
    ) -> Result<(), VolumeError> {
        let (slot, row) = self.table.volume_named(owner, volume)?;
        let mut row = row.clone();
        row.blocks = row.blocks.max(bytes.div_ceil(BLOCK_BYTES as u64));
        let max_bytes = BYTES_MAX;
        let levels = levels_of(row.kind, row.blocks).ok_or(VolumeError::TooLarge { max_bytes })?;
        let old_levels = self.live_mut(slot).levels;
        row.tree = self.add_levels(slot, row.tree, old_levels..levels)?;
        let live = self.live_mut(slot);
        live.growth.blocks += row.tree.map_pages - live.tree.map_pages;
        live.tree = row.tree;
        live.blocks = row.blocks;
        live.levels = levels;
        self.put_row(JournalRow::Volume(slot, row));
        self.put_charge(slot);
        Ok(())
    }

    fn apply_replace(
        &mut self,
        owner: VolumeOwner,
        volume: &VolumeName,
        target: &VolumeName,
    ) -> Result<(), VolumeError> {
        let (source, row) = self.table.volume_named(owner, volume)?;
        let tree = row.tree;
        let (slot, row) = self.table.volume_named(VolumeOwner::Users, target)?;
        // The target may have changed since the source was copied from it, so the tree descends from no snapshot.
        let row = VolumeRow {
            tree,
            latest_snapshot: 0,
            ..row.clone()
        };

        self.replaced_id = Some(self.replaced_id.map_or(row.id, |id| id.min(row.id)));
        self.drop_tree(TreeRoot::Volume(slot));
        // The target takes over the source's reference to the root.
        self.live_mut(source).transition(VolumeEvent::Delete);
        self.put_row(JournalRow::VolumeDeleted(source));

        let live = self.live_mut(slot);
        live.tree = tree;
        live.replacements += 1;
        live.growth = TreeGrowth {
            since: 0,
            blocks: tree.cap(u64::MAX).into(),
        };

        self.put_row(JournalRow::Volume(slot, row));
        self.put_charge(slot);
        Ok(())
    }

    fn apply_delete(&mut self, owner: VolumeOwner, name: &VolumeName) -> Result<(), VolumeError> {
        if let Ok((slot, row)) = self.table.snapshot_named(owner, name) {
            self.delete_snapshot(slot, row.id);
            return Ok(());
        }
        let (slot, _) = self.table.volume_named(owner, name)?;
        self.delete_volume(slot);
        Ok(())
    }

    fn delete_snapshot(&mut self, slot: usize, id: u32) {
        let mut heirs = Vec::new();
        for (at, row) in self.table.volumes() {
            if row.latest_snapshot == id && self.user_of(row.id).is_some() {
                heirs.push(at);
            }
        }
        self.drop_tree(TreeRoot::Snapshot(slot));
        self.put_row(JournalRow::SnapshotDeleted(slot));
        for at in heirs {
            let row = invariant!(some self.table.volume(at), "only a snapshot was deleted");
            self.live_mut(at).growth = self.table.growth_of(row);
        }
    }

    pub(crate) fn delete_volume(&mut self, slot: usize) {
        self.live_mut(slot).transition(VolumeEvent::Delete);
        self.drop_tree(TreeRoot::Volume(slot));
        self.put_row(JournalRow::VolumeDeleted(slot));
    }

    fn drop_tree(&mut self, root: TreeRoot) {
        if let Some((tree, levels)) = self.table.tree(root) {
            self.release_tree(PageCursor::new(tree.root, PagePosition::root(levels)));
        }
    }
}
