//! Applies changes of the table when a transaction is sealed.

use crate::BlockPool;
use crate::changes::VolumeChange;
use crate::error::VolumeError;
use crate::live::LiveVolume;
use crate::page::PagePosition;
use crate::pointer::BLOCK_BYTES;
use crate::row::{
    JournalRow, MapTree, SnapshotRow, VolumeKind, VolumeLimits, VolumeName, VolumeRow,
};
use crate::state::{VolumeEvent, VolumeState};
use crate::table::TreeRoot;
use crate::tree::DroppedTree;

impl BlockPool {
    pub(crate) fn apply_change(&mut self, change: &VolumeChange) -> Result<(), VolumeError> {
        match change {
            VolumeChange::Create { name, kind, bytes } => {
                let blocks = bytes.div_ceil(BLOCK_BYTES as u64);
                self.add_volume(name, *kind, blocks, MapTree::default(), 0)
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
        tree: MapTree,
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
        self.live[slot] = Some(LiveVolume::new(&row, VolumeState::Created));
        self.put_row(JournalRow::Volume(slot, row));
        Ok(())
    }

    fn apply_snapshot(
        &mut self,
        volume: &VolumeName,
        name: &VolumeName,
    ) -> Result<(), VolumeError> {
        let slot = self
            .table
            .free_snapshot()
            .ok_or(VolumeError::TooManySnapshots)?;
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
        if let Some((tree, levels)) = self.table.tree(root)
            && !tree.root.is_none()
        {
            self.open.released.trees.push(DroppedTree {
                pointer: tree.root,
                position: PagePosition::root(levels),
            });
        }
    }
}
