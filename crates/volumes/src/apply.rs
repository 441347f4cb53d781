//! Applies changes of the table when a transaction is sealed.

use crate::Volumes;
use crate::changes::VolumeChange;
use crate::error::VolumeError;
use crate::live::LiveVolume;
use crate::page::PagePosition;
use crate::pointer::BLOCK_BYTES;
use crate::row::{
    JournalRecord, JournalRow, MapTree, SnapshotRow, VolumeKind, VolumeLimits, VolumeName,
    VolumeRow,
};
use crate::state::{VolumeEvent, VolumeState};
use crate::table::TreeRoot;
use crate::tree::DroppedTree;

impl Volumes {
    pub(crate) fn apply_change(
        &mut self,
        change: &VolumeChange,
        record: &mut JournalRecord,
    ) -> Result<(), VolumeError> {
        // Validate again: an earlier change in this transaction may conflict with this change.
        match change {
            VolumeChange::Snapshot { volume, name } => {
                self.check_new(name)?;
                self.live_named(volume).ok_or(VolumeError::NoVolume)?;
            }
            VolumeChange::Detach { volume } => {
                self.live_named(volume).ok_or(VolumeError::NoVolume)?;
            }
            _ => self.check(change)?,
        }
        match change {
            VolumeChange::Create { name, kind, bytes } => {
                let blocks = bytes.div_ceil(BLOCK_BYTES as u64);
                self.add_volume(name, *kind, blocks, MapTree::default(), 0, record)
            }
            VolumeChange::Snapshot { volume, name } => self.apply_snapshot(volume, name, record),
            VolumeChange::Restore { volume, snapshot } => {
                self.apply_restore(volume, snapshot, record)
            }
            VolumeChange::Clone { snapshot, name } => {
                let found = self.table.snapshot_named(snapshot);
                let (_, row) = found.ok_or(VolumeError::NoSnapshot)?;
                let (kind, blocks, tree, id) = (row.kind, row.blocks, row.tree, row.id);
                self.add_volume(name, kind, blocks, tree, id, record)
            }
            VolumeChange::Delete { name } => self.apply_delete(name, record),
            VolumeChange::Attach { volume, tenant } => {
                self.edit(volume, record, |row| row.tenant = Some(*tenant))?;
                self.on_event(volume, VolumeEvent::Attach);
                self.edit_live(volume, |live| live.tenant = Some(*tenant))
            }
            VolumeChange::Detach { volume } => {
                self.edit(volume, record, |row| row.tenant = None)?;
                self.on_event(volume, VolumeEvent::Drained);
                let is_degraded = self.is_degraded();
                self.edit_live(volume, |live| {
                    live.tenant = None;
                    // A damaged volume stays degraded after it is detached.
                    if live.is_damaged || is_degraded {
                        live.transition(VolumeEvent::Damage);
                    }
                })
            }
            VolumeChange::Limit { volume, limits } => {
                self.edit(volume, record, |row| row.limits = *limits)?;
                self.edit_live(volume, |live| live.set_limits(limits))
            }
        }
    }

    fn edit(
        &mut self,
        volume: &VolumeName,
        record: &mut JournalRecord,
        edit: impl FnOnce(&mut VolumeRow),
    ) -> Result<(), VolumeError> {
        let (slot, row) = self
            .table
            .volume_named(volume)
            .ok_or(VolumeError::NoVolume)?;
        let mut row = row.clone();
        edit(&mut row);
        self.put_row(record, JournalRow::Volume(slot, row));
        Ok(())
    }

    fn edit_live(
        &mut self,
        volume: &VolumeName,
        edit: impl FnOnce(&mut LiveVolume),
    ) -> Result<(), VolumeError> {
        let (slot, _) = self
            .table
            .volume_named(volume)
            .ok_or(VolumeError::NoVolume)?;
        if let Some(live) = &mut self.live[slot] {
            edit(live);
        }
        Ok(())
    }

    fn next_id(&mut self, record: &mut JournalRecord) -> Result<u32, VolumeError> {
        let mut pool = self.pool_row().ok_or(VolumeError::NotMounted)?;
        pool.last_id = pool
            .last_id
            .checked_add(1)
            .ok_or(VolumeError::TooManyVolumes)?;
        let id = pool.last_id;
        self.put_row(record, JournalRow::Pool(pool));
        Ok(id)
    }

    fn add_volume(
        &mut self,
        name: &VolumeName,
        kind: VolumeKind,
        blocks: u64,
        tree: MapTree,
        latest_snapshot: u32,
        record: &mut JournalRecord,
    ) -> Result<(), VolumeError> {
        let slot = self.free_slot()?;
        let id = self.next_id(record)?;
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
        self.put_row(record, JournalRow::Volume(slot, row));
        Ok(())
    }

    fn apply_snapshot(
        &mut self,
        volume: &VolumeName,
        name: &VolumeName,
        record: &mut JournalRecord,
    ) -> Result<(), VolumeError> {
        let slot = self
            .table
            .free_snapshot()
            .ok_or(VolumeError::TooManySnapshots)?;
        let id = self.next_id(record)?;
        let (at, row) = self
            .table
            .volume_named(volume)
            .ok_or(VolumeError::NoVolume)?;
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
        self.put_row(record, JournalRow::Snapshot(slot, snapshot));
        self.put_row(record, JournalRow::Volume(at, row));
        Ok(())
    }

    fn apply_restore(
        &mut self,
        volume: &VolumeName,
        snapshot: &VolumeName,
        record: &mut JournalRecord,
    ) -> Result<(), VolumeError> {
        let found = self.table.snapshot_named(snapshot);
        let (_, from) = found.ok_or(VolumeError::NoSnapshot)?;
        let (tree, id) = (from.tree, from.id);
        let (slot, row) = self
            .table
            .volume_named(volume)
            .ok_or(VolumeError::NoVolume)?;
        let mut row = row.clone();
        self.drop_tree(TreeRoot::Volume(slot));
        if !tree.root.is_none() {
            self.counts.increment(tree.root.block);
        }
        row.tree = tree;
        row.latest_snapshot = id;
        if let Some(live) = &mut self.live[slot] {
            live.tree = tree;
        }
        self.put_row(record, JournalRow::Volume(slot, row));
        Ok(())
    }

    fn apply_delete(
        &mut self,
        name: &VolumeName,
        record: &mut JournalRecord,
    ) -> Result<(), VolumeError> {
        let found = self.table.snapshot_named(name).map(|(slot, _)| slot);
        let (root, row) = match found {
            Some(slot) => (TreeRoot::Snapshot(slot), JournalRow::SnapshotDeleted(slot)),
            None => {
                let found = self.table.volume_named(name);
                let (slot, _) = found.ok_or(VolumeError::NoVolume)?;
                self.on_event(name, VolumeEvent::Delete);
                (TreeRoot::Volume(slot), JournalRow::VolumeDeleted(slot))
            }
        };
        self.drop_tree(root);
        self.put_row(record, row);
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
