//! The table of volumes and snapshots, built from log records.
//!
//! Invariant: at runtime and during recovery, rows change the table through the same `apply`.

use crate::error::VolumeError;
use crate::limits::{VOLUME_INTENTS_MAX, VOLUME_SLOTS, VOLUME_SNAPSHOTS_MAX};
use crate::owner::VolumeOwner;
use crate::row::{
    BlockMapTree, JournalRecord, JournalRow, PoolRow, RowError, SnapshotRow, SpaceMapRow,
    VolumeName, VolumeRow, WriteIntent, levels_of,
};
use crate::share::{Charge, Charges};
use crate::space_map::SpaceLayout;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Bound::{Excluded, Unbounded};
use rayos_base::sorted::SortedMap;

pub struct VolumeTable {
    pool: Option<PoolRow>,
    space_map: Option<SpaceMapRow>,
    /// The rows, by slot.
    volumes: BTreeMap<usize, VolumeRow>,
    snapshots: BTreeMap<usize, SnapshotRow>,
    /// The slots, by id.
    volume_slots: SortedMap<u32, usize>,
    snapshot_slots: SortedMap<u32, usize>,
    /// The names of each owner.
    names: [BTreeMap<String, TreeRoot>; VolumeOwner::ALL.len()],
    pub(crate) charges: Charges,
    /// The logged writes that the trees lack, oldest first.
    intents: Vec<WriteIntent>,
    /// Generation of the last transaction.
    generation: u64,
    sequence: u64,
    /// A checkpoint being replayed, which takes effect once complete.
    next: Option<Box<Self>>,
}

/// Identifies the root of a tree. Every used block is reachable from some root.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum TreeRoot {
    Volume(usize),
    Snapshot(usize),
}

impl TreeRoot {
    pub(crate) const COUNT: usize = VOLUME_SLOTS + VOLUME_SNAPSHOTS_MAX;

    /// Returns the root at `index`. The roots of volumes are numbered before those of snapshots.
    pub(crate) const fn at(index: usize) -> Option<Self> {
        if index < VOLUME_SLOTS {
            Some(Self::Volume(index))
        } else if index < Self::COUNT {
            Some(Self::Snapshot(index - VOLUME_SLOTS))
        } else {
            None
        }
    }
}

impl VolumeTable {
    #[inline(never)]
    pub fn new() -> Self {
        Self {
            pool: None,
            space_map: None,
            volumes: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            volume_slots: SortedMap::new(),
            snapshot_slots: SortedMap::new(),
            names: Default::default(),
            charges: Charges::default(),
            intents: Vec::new(),
            generation: 0,
            sequence: 0,
            next: None,
        }
    }

    pub const fn pool(&self) -> Option<&PoolRow> {
        self.pool.as_ref()
    }

    pub(crate) const fn space_map(&self) -> Option<SpaceMapRow> {
        self.space_map
    }

    pub(crate) const fn generation(&self) -> u64 {
        self.generation
    }

    /// The number of the record up to which `replay` has seen all changes.
    pub const fn sequence(&self) -> u64 {
        self.sequence
    }

    pub(crate) const fn intent_count(&self) -> usize {
        self.intents.len()
    }

    pub(crate) fn intents(&self) -> &[WriteIntent] {
        &self.intents
    }

    pub(crate) fn slot_of_volume(&self, id: u32) -> Option<usize> {
        self.volume_slots.get(&id).copied()
    }

    pub(crate) fn volume(&self, slot: usize) -> Option<&VolumeRow> {
        self.volumes.get(&slot)
    }

    pub(crate) fn snapshot(&self, slot: usize) -> Option<&SnapshotRow> {
        self.snapshots.get(&slot)
    }

    pub(crate) fn volumes(&self) -> impl ExactSizeIterator<Item = (usize, &VolumeRow)> {
        self.volumes.iter().map(|(slot, row)| (*slot, row))
    }

    pub(crate) fn snapshots(&self) -> impl ExactSizeIterator<Item = (usize, &SnapshotRow)> {
        self.snapshots.iter().map(|(slot, row)| (*slot, row))
    }

    pub(crate) fn volume_named(
        &self,
        owner: VolumeOwner,
        name: &str,
    ) -> Result<(usize, &VolumeRow), VolumeError> {
        match self.names[owner as usize].get(name) {
            Some(TreeRoot::Volume(slot)) => Ok((*slot, &self.volumes[slot])),
            _ => Err(VolumeError::NoVolume),
        }
    }

    pub(crate) fn snapshot_named(
        &self,
        owner: VolumeOwner,
        name: &str,
    ) -> Result<(usize, &SnapshotRow), VolumeError> {
        match self.names[owner as usize].get(name) {
            Some(TreeRoot::Snapshot(slot)) => Ok((*slot, &self.snapshots[slot])),
            _ => Err(VolumeError::NoSnapshot),
        }
    }

    pub(crate) fn is_taken(&self, owner: VolumeOwner, name: &str) -> bool {
        self.names[owner as usize].contains_key(name)
    }

    /// Returns the first free slot for a snapshot.
    pub(crate) fn free_snapshot(&self) -> usize {
        let slots = self.snapshots.keys().zip(0..);
        slots.take_while(|(slot, index)| *slot == index).count()
    }

    /// Returns a snapshot's name, or `None` if the snapshot was deleted.
    pub(crate) fn name_of_snapshot(&self, id: u32) -> Option<&VolumeName> {
        self.snapshot_with_id(id).map(|row| &row.name)
    }

    /// Returns a volume's name, or `None` if the volume was deleted.
    pub(crate) fn name_of_volume(&self, id: u32) -> Option<&VolumeName> {
        Some(&self.volumes[self.volume_slots.get(&id)?].name)
    }

    /// Returns the snapshot with the lowest id above `id`.
    pub(crate) fn snapshot_after(&self, id: u32) -> Option<(usize, &SnapshotRow)> {
        let (_, slot) = self
            .snapshot_slots
            .range((Excluded(id), Unbounded))
            .next()?;
        Some((*slot, &self.snapshots[slot]))
    }

    /// Returns the volume with the lowest id above `id`.
    pub(crate) fn volume_after(&self, id: u32) -> Option<(usize, &VolumeRow)> {
        let (_, slot) = self.volume_slots.range((Excluded(id), Unbounded)).next()?;
        Some((*slot, &self.volumes[slot]))
    }

    pub(crate) fn snapshot_with_id(&self, id: u32) -> Option<&SnapshotRow> {
        self.snapshot(*self.snapshot_slots.get(&id)?)
    }

    /// Returns the tree below a root, and the tree's number of levels.
    pub(crate) fn tree(&self, root: TreeRoot) -> Option<(BlockMapTree, u8)> {
        let (tree, kind, blocks) = match root {
            TreeRoot::Volume(slot) => {
                let row = self.volume(slot)?;
                (row.tree, row.kind, row.blocks)
            }
            TreeRoot::Snapshot(slot) => {
                let row = self.snapshot(slot)?;
                (row.tree, row.kind, row.blocks)
            }
        };
        Some((tree, levels_of(kind, blocks)?))
    }

    /// Applies a journal record.
    pub fn replay(&mut self, bytes: &[u8]) -> Result<(), RowError> {
        let (is_part, is_last) = self.classify(bytes)?;
        let Some(mut next) = self.next.take_if(|_| is_part) else {
            // An incomplete checkpoint is discarded.
            self.next = None;
            return require(!is_part).and_then(|()| self.apply_record(bytes));
        };
        next.apply_record(bytes)?;
        if is_last {
            *self = *next;
        } else {
            // A member that has missed records catches up only with the checkpoint's last part.
            if next.sequence == self.sequence.saturating_add(1) {
                self.sequence = next.sequence;
            }
            self.next = Some(next);
        }
        Ok(())
    }

    /// Visits the volumes and snapshots that the lost record `bytes` would have changed. Checkpoint records only copy
    /// the table, so nothing is visited for them.
    pub fn visit_changed(&self, bytes: &[u8], visit: &mut dyn FnMut(&VolumeName)) {
        let mut is_change = true;
        // Ignore a parse error: the rows before it have already been visited.
        let _ = JournalRecord::parse(bytes, &mut |_, row| {
            is_change &= !matches!(row, JournalRow::TableBegin | JournalRow::TableContinue);
            let name = match &row {
                JournalRow::Volume(_, volume) => Some(&volume.name),
                JournalRow::Snapshot(_, snapshot) => Some(&snapshot.name),
                JournalRow::Tree(slot, ..) | JournalRow::VolumeDeleted(slot) => {
                    self.volume(*slot).map(|volume| &volume.name)
                }
                JournalRow::SnapshotDeleted(slot) => {
                    self.snapshot(*slot).map(|snapshot| &snapshot.name)
                }
                JournalRow::Intent(intent) => self.name_of_volume(intent.volume),
                JournalRow::Pool(_)
                | JournalRow::IntentsCommitted(_)
                | JournalRow::SpaceMap(_)
                | JournalRow::Charge(..)
                | JournalRow::ChargedBlocks(..)
                | JournalRow::TableBegin
                | JournalRow::TableContinue
                | JournalRow::TableEnd => None,
            };
            name.filter(|_| is_change).into_iter().for_each(&mut *visit);
            Ok(())
        });
    }

    /// Returns whether the record is part of a checkpoint, and whether it is the last part.
    fn classify(&mut self, bytes: &[u8]) -> Result<(bool, bool), RowError> {
        let mut is_part = false;
        let mut is_last = false;
        let mut is_first = true;
        let before = self.generation;
        JournalRecord::parse(bytes, &mut |generation, row| {
            match row {
                JournalRow::TableBegin if is_first => {
                    require(generation >= before)?;
                    self.next = Some(Box::new(Self::new()));
                    is_part = true;
                }
                JournalRow::TableContinue if is_first => is_part = true,
                JournalRow::TableBegin | JournalRow::TableContinue => {
                    return Err(RowError::Inconsistent);
                }
                _ => {}
            }
            is_last = matches!(row, JournalRow::TableEnd);
            is_first = false;
            Ok(())
        })?;
        require(is_part || !is_last)?;
        Ok((is_part, is_last))
    }

    fn apply_record(&mut self, bytes: &[u8]) -> Result<(), RowError> {
        let before = self.generation;
        let generation = JournalRecord::parse(bytes, &mut |generation, row| {
            require(generation >= before)?;
            self.generation = generation;
            self.apply(row)
        })?;
        self.sequence = JournalRecord::sequence_of(bytes)?;
        require(generation >= before)
    }

    /// Assigns a disk to a member index, and marks the member as stale.
    pub(crate) fn add_member(&mut self, member: usize, disk: u64) {
        if let Some(pool) = &mut self.pool
            && let Some(entry) = pool.disks.get_mut(member)
        {
            *entry = disk;
            pool.members = pool.members.max(member as u8 + 1);
            pool.stale |= 1 << member;
        }
    }

    /// Marks the members in a bitmask as stale.
    pub fn mark_stale(&mut self, members: u8) {
        if let Some(pool) = &mut self.pool {
            pool.stale |= members & ((1 << pool.members) - 1);
        }
    }

    pub(crate) fn begin(&mut self, generation: u64) {
        invariant!(
            generation > self.generation,
            "the transaction's generation is stale"
        );
        self.generation = generation;
    }

    /// Applies a row, unless it is inconsistent with the table.
    pub(crate) fn apply(&mut self, row: JournalRow) -> Result<(), RowError> {
        match row {
            JournalRow::Pool(pool) => {
                let fits = |old: &PoolRow| {
                    old.id == pool.id
                        && old.blocks <= pool.blocks
                        && old.members <= pool.members
                        && old.last_id <= pool.last_id
                };
                require(self.pool.as_ref().is_none_or(fits))?;
                self.pool = Some(pool);
            }
            JournalRow::SpaceMap(space_map) => {
                let blocks = self.pool.as_ref().map_or(0, |pool| pool.blocks);
                let area = space_map.area;
                require(SpaceLayout { blocks, area }.is_valid())?;
                self.space_map = Some(space_map);
            }
            JournalRow::Volume(slot, volume) => {
                self.check_tree(&volume.tree)?;
                self.check_identity(
                    volume.id,
                    volume.owner,
                    &volume.name,
                    TreeRoot::Volume(slot),
                )?;

                self.remove_volume(slot);
                self.volume_slots.insert(volume.id, slot);
                self.names[volume.owner as usize]
                    .insert(volume.name.as_str().into(), TreeRoot::Volume(slot));
                self.volumes.insert(slot, volume);
            }
            JournalRow::Tree(slot, id, tree) => {
                self.check_tree(&tree)?;
                let volume = self.volumes.get_mut(&slot).filter(|row| row.id == id);
                volume.ok_or(RowError::Inconsistent)?.tree = tree;
            }
            JournalRow::VolumeDeleted(slot) => {
                let deleted = self.remove_volume(slot).ok_or(RowError::Inconsistent)?;
                self.charges.remove(deleted.id);
            }
            JournalRow::Snapshot(slot, snapshot) => {
                self.check_tree(&snapshot.tree)?;
                self.check_identity(
                    snapshot.id,
                    snapshot.owner,
                    &snapshot.name,
                    TreeRoot::Snapshot(slot),
                )?;
                require(snapshot.parent != snapshot.id)?;

                self.remove_snapshot(slot);
                self.snapshot_slots.insert(snapshot.id, slot);
                self.names[snapshot.owner as usize]
                    .insert(snapshot.name.as_str().into(), TreeRoot::Snapshot(slot));
                self.snapshots.insert(slot, snapshot);
            }
            JournalRow::SnapshotDeleted(slot) => {
                let deleted = self.remove_snapshot(slot).ok_or(RowError::Inconsistent)?;
                self.reparent_children(&deleted);
                self.charges.remove(deleted.id);
            }
            JournalRow::Charge(id, charge) => self.charges.set(id, charge),
            JournalRow::ChargedBlocks(id, blocks) => {
                let charge = self.charges.get(id).ok_or(RowError::Inconsistent)?;
                self.charges.set(id, Charge { blocks, ..charge });
            }
            JournalRow::Intent(intent) => {
                let blocks = self.pool.as_ref().map_or(0, |pool| pool.blocks);
                require((1..blocks).contains(&intent.pool_block))?;
                require(self.intents.len() < VOLUME_INTENTS_MAX)?;
                self.intents.push(intent);
            }
            JournalRow::IntentsCommitted(count) => {
                require(count as usize <= self.intents.len())?;
                self.intents = self.intents.split_off(count as usize);
            }
            // Checkpoint markers are handled by `replay`.
            JournalRow::TableBegin | JournalRow::TableContinue | JournalRow::TableEnd => {}
        }
        Ok(())
    }

    fn remove_volume(&mut self, slot: usize) -> Option<VolumeRow> {
        let row = self.volumes.remove(&slot)?;
        self.volume_slots.remove(&row.id);
        self.names[row.owner as usize].remove(row.name.as_str());
        Some(row)
    }

    fn remove_snapshot(&mut self, slot: usize) -> Option<SnapshotRow> {
        let row = self.snapshots.remove(&slot)?;
        self.snapshot_slots.remove(&row.id);
        self.names[row.owner as usize].remove(row.name.as_str());
        Some(row)
    }

    /// Moves the children of a deleted snapshot to its parent.
    fn reparent_children(&mut self, deleted: &SnapshotRow) {
        let blocks = self.charges.new_blocks(deleted.id, &deleted.tree);
        for volume in self.volumes.values_mut() {
            if volume.latest_snapshot == deleted.id {
                volume.latest_snapshot = deleted.parent;
                self.charges.inherit(volume.id, &volume.tree, blocks);
            }
        }
        for snapshot in self.snapshots.values_mut() {
            if snapshot.parent == deleted.id {
                snapshot.parent = deleted.parent;
                self.charges.inherit(snapshot.id, &snapshot.tree, blocks);
            }
        }
    }

    fn check_tree(&self, tree: &BlockMapTree) -> Result<(), RowError> {
        let pool = self.pool.as_ref().ok_or(RowError::Inconsistent)?;
        require(tree.root.block < pool.blocks && tree.root.birth <= self.generation)
    }

    /// Checks that the id is unique, and the name among those of its owner.
    fn check_identity(
        &self,
        id: u32,
        owner: VolumeOwner,
        name: &VolumeName,
        root: TreeRoot,
    ) -> Result<(), RowError> {
        let holders = [
            self.volume_slots.get(&id).copied().map(TreeRoot::Volume),
            self.snapshot_slots
                .get(&id)
                .copied()
                .map(TreeRoot::Snapshot),
            self.names[owner as usize].get(name.as_str()).copied(),
        ];
        let is_known = self.pool.as_ref().is_some_and(|pool| id <= pool.last_id);
        require(is_known && holders.iter().flatten().all(|holder| *holder == root))
    }

    /// All rows of the table, for a checkpoint.
    pub(crate) fn rows(&self) -> impl Iterator<Item = JournalRow> {
        let pool = self.pool.iter().map(|pool| JournalRow::Pool(pool.clone()));
        let volumes = self
            .volumes()
            .map(|(slot, row)| JournalRow::Volume(slot, row.clone()));
        let snapshots = self
            .snapshots()
            .map(|(slot, row)| JournalRow::Snapshot(slot, row.clone()));
        let space_map = self.space_map.map(JournalRow::SpaceMap);
        let rows = pool.chain(space_map).chain(volumes).chain(snapshots);
        let intents = self.intents.iter().copied().map(JournalRow::Intent);
        rows.chain(self.charges.rows()).chain(intents)
    }
}

impl Default for VolumeTable {
    fn default() -> Self {
        Self::new()
    }
}

fn require(is_consistent: bool) -> Result<(), RowError> {
    if !is_consistent {
        return Err(RowError::Inconsistent);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row::{VolumeKind, VolumeLimits};

    fn pool(last_id: u32) -> JournalRow {
        JournalRow::Pool(PoolRow {
            origin: Default::default(),
            id: 1,
            blocks: 100,
            members: 1,
            stale: 0,
            last_id,
            disks: [7, 0, 0],
        })
    }

    fn volume(slot: usize, id: u32, name: &str, latest_snapshot: u32) -> JournalRow {
        JournalRow::Volume(
            slot,
            VolumeRow {
                id,
                owner: VolumeOwner::Users,
                name: VolumeName::truncated(name),
                kind: VolumeKind::Block,
                tenant: None,
                is_damaged: false,
                family: id,
                blocks: 10,
                tree: BlockMapTree::default(),
                latest_snapshot,
                limits: VolumeLimits::default(),
            },
        )
    }

    fn snapshot(slot: usize, id: u32, name: &str, parent: u32) -> JournalRow {
        JournalRow::Snapshot(
            slot,
            SnapshotRow {
                id,
                owner: VolumeOwner::Users,
                name: VolumeName::truncated(name),
                kind: VolumeKind::Block,
                volume: 1,
                parent,
                blocks: 10,
                tree: BlockMapTree::default(),
            },
        )
    }

    #[test]
    fn deleting_a_snapshot_reparents_its_children() {
        let mut table = VolumeTable::new();
        let rows = [
            pool(4),
            volume(0, 1, "db", 3),
            snapshot(0, 2, "a", 0),
            snapshot(1, 3, "b", 2),
            snapshot(2, 4, "c", 3),
            JournalRow::SnapshotDeleted(1),
        ];
        for row in rows {
            assert_eq!(table.apply(row), Ok(()));
        }
        assert_eq!(table.volume(0).map(|row| row.latest_snapshot), Some(2));
        assert_eq!(table.snapshot(2).map(|row| row.parent), Some(2));
    }

    #[test]
    fn rows_that_contradict_others_are_refused() {
        let mut table = VolumeTable::new();
        assert_eq!(
            table.apply(volume(0, 1, "db", 0)),
            Err(RowError::Inconsistent)
        );

        for row in [pool(4), volume(0, 1, "db", 0)] {
            assert_eq!(table.apply(row), Ok(()));
        }

        let mut far = BlockMapTree::default();
        far.root.block = 100;
        let contradictions = [
            volume(1, 2, "db", 0),
            volume(1, 1, "other", 0),
            volume(1, 5, "other", 0),
            snapshot(0, 2, "db", 0),
            snapshot(0, 2, "a", 2),
            JournalRow::SnapshotDeleted(0),
            JournalRow::VolumeDeleted(1),
            JournalRow::Tree(0, 2, BlockMapTree::default()),
            JournalRow::Tree(0, 1, far),
            JournalRow::Intent(WriteIntent {
                volume: 1,
                block: 0,
                pool_block: 100,
                crc: 0,
            }),
            JournalRow::IntentsCommitted(1),
            pool(3),
        ];
        for row in contradictions {
            assert_eq!(
                table.apply(row.clone()),
                Err(RowError::Inconsistent),
                "{row:?}"
            );
        }
    }

    #[test]
    fn an_incomplete_checkpoint_does_not_hide_missed_records() {
        let mut table = VolumeTable::new();
        for (sequence, row, expected) in [
            (1, pool(4), 1),
            (2, JournalRow::TableBegin, 2),
            (9, JournalRow::TableBegin, 2),
            (10, JournalRow::TableContinue, 2),
        ] {
            let mut record = JournalRecord::new(5);
            record.set_sequence(sequence);
            assert_eq!(record.push(&row), Ok(()));
            assert_eq!(table.replay(record.as_bytes()), Ok(()));
            assert_eq!(table.sequence(), expected);
        }
    }

    #[test]
    fn a_checkpoint_reproduces_the_table() {
        let mut table = VolumeTable::new();
        for row in [pool(4), volume(0, 1, "db", 3), snapshot(1, 3, "b", 0)] {
            assert_eq!(table.apply(row), Ok(()));
        }
        let mut record = JournalRecord::new(5);
        for row in table.rows() {
            assert_eq!(record.push(&row), Ok(()));
        }
        let mut other = VolumeTable::new();
        assert_eq!(other.replay(record.as_bytes()), Ok(()));
        assert_eq!(other.replay(record.as_bytes()), Ok(()));
        assert!(other.rows().eq(table.rows()));
        assert_eq!(other.generation(), 5);
        assert_eq!(
            other.replay(JournalRecord::new(4).as_bytes()),
            Err(RowError::Inconsistent)
        );
    }
}
