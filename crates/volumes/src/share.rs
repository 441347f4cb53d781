//! Shares: how much of the pool a user other than an admin may take.
//!
//! Volumes are thin, so a block is charged when it is written. A volume or snapshot is charged with the blocks and map
//! pages that are newer than the snapshot before it, like `written` in ZFS. A new snapshot takes over the charge of its
//! volume, and a deleted one passes its charge on to its children.
//!
//! Invariant: a charge is never too low, and never above what its tree references. It is too high if a deleted snapshot
//! had blocks that a child has overwritten; only a walk could tell.

use crate::limits::VOLUME_REQUEST_BLOCKS_MAX;
use crate::objects::VALUES_AT;
use crate::page::BlockPointer;
use crate::row::{BlockMapTree, JournalRow, VolumeRow};
use crate::table::VolumeTable;
use crate::tree::{TreeGrowth, TreeMiss, look_up_run};
use crate::{
    BlockPool, Phase, VolumeCaller, VolumeError, VolumeId, VolumeOwner, VolumeRequest, Volumes,
};
use rayos_base::share::ShareUsage;
use rayos_base::sorted::SortedMap;
use rayos_base::subject::UserId;

/// The blocks of a volume or snapshot that count towards a user's share. Admins and the kernel are not charged.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Charge {
    pub user: UserId,
    pub blocks: u32,
}

/// The charges in the table.
#[derive(Default)]
pub(crate) struct Charges {
    /// By the id of the volume or snapshot.
    by_id: SortedMap<u32, Charge>,
    blocks_by_user: SortedMap<UserId, u64>,
}

impl BlockMapTree {
    /// Limits a charge to the blocks that the tree references.
    pub(crate) fn cap(&self, blocks: u64) -> u32 {
        let referenced = self.data_blocks.saturating_add(self.map_pages);
        u32::try_from(blocks.min(referenced)).unwrap_or(u32::MAX)
    }
}

impl Charges {
    pub(crate) fn get(&self, id: u32) -> Option<Charge> {
        self.by_id.get(&id).copied()
    }

    pub(crate) fn set(&mut self, id: u32, charge: Charge) {
        if let Some(old) = self.by_id.insert(id, charge) {
            self.refund(old);
        }
        *self.blocks_by_user.entry(charge.user).or_default() += u64::from(charge.blocks);
    }

    pub(crate) fn remove(&mut self, id: u32) {
        if let Some(old) = self.by_id.remove(&id) {
            self.refund(old);
        }
    }

    fn refund(&mut self, charge: Charge) {
        let held = self.blocks_by_user.remove(&charge.user).unwrap_or(0);
        let left = held - u64::from(charge.blocks);
        if left > 0 {
            self.blocks_by_user.insert(charge.user, left);
        }
    }

    /// The blocks of a tree that may be newer than its parent snapshot. Without a charge, that is all of them.
    pub(crate) fn new_blocks(&self, id: u32, tree: &BlockMapTree) -> u32 {
        self.get(id).map_or(tree.cap(u64::MAX), |it| it.blocks)
    }

    /// Adds the blocks of a deleted snapshot to the charge of its child `id`.
    pub(crate) fn inherit(&mut self, id: u32, tree: &BlockMapTree, blocks: u32) {
        if let Some(charge) = self.get(id) {
            let blocks = tree.cap(u64::from(charge.blocks) + u64::from(blocks));
            self.set(id, Charge { blocks, ..charge });
        }
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = JournalRow> {
        let charges = self.by_id.iter();
        charges.map(|(id, charge)| JournalRow::Charge(*id, *charge))
    }

    fn count(&self, user: UserId, ids: impl Iterator<Item = u32>) -> u64 {
        let charges = ids.filter_map(|id| self.get(id));
        charges.filter(|it| it.user == user).count() as u64
    }
}

impl VolumeTable {
    /// Resumes the count of a volume's new blocks.
    pub(crate) fn growth_of(&self, row: &VolumeRow) -> TreeGrowth {
        let Some(charge) = self.charges.get(row.id) else {
            return TreeGrowth::starting_at(&row.tree);
        };
        let parent = self.snapshot_with_id(row.latest_snapshot);
        TreeGrowth {
            since: parent.map_or(0, |it| it.tree.root.birth),
            blocks: charge.blocks.into(),
        }
    }
}

fn check(usage: ShareUsage) -> Result<(), VolumeError> {
    usage.check().map_err(|it| VolumeError::Quota(it.text))
}

impl BlockPool {
    pub(crate) fn user_of(&self, id: u32) -> Option<UserId> {
        self.table.charges.get(id).map(|it| it.user)
    }

    /// Adds the row that brings a volume's charge up to date, if it has one.
    pub(crate) fn put_charge(&mut self, slot: usize) {
        let live = self.live_mut(slot);
        let id = live.id;
        let blocks = live.tree.cap(live.growth.blocks);
        let charge = self.table.charges.get(id);
        if charge.is_some_and(|it| it.blocks != blocks) {
            self.put_row(JournalRow::ChargedBlocks(id, blocks));
        }
    }

    /// Includes the open transaction, but not the writes in flight.
    pub(crate) fn space_usage(&self, user: UserId) -> ShareUsage {
        let charges = &self.table.charges;
        let mut own = charges.blocks_by_user.get(&user).copied().unwrap_or(0);
        let changed = self.open.changed_trees.iter();
        for live in changed.flat_map(|slot| &self.live[*slot]) {
            if let Some(charge) = charges.get(live.id).filter(|it| it.user == user) {
                own += u64::from(live.tree.cap(live.growth.blocks));
                own -= u64::from(charge.blocks);
            }
        }
        let capacity = u64::from(self.counts.capacity());
        ShareUsage {
            what: "blocks of the pool",
            capacity,
            total: capacity.saturating_sub(self.writable_blocks()),
            own,
        }
    }

    pub(crate) fn check_new_volume(&self, user: UserId) -> Result<(), VolumeError> {
        let ids = self.table.volumes().map(|(_, row)| row.id);
        let usage = ShareUsage {
            what: "volumes",
            capacity: self.volumes_max() as u64,
            total: self.volume_count(VolumeOwner::Users) as u64,
            own: self.table.charges.count(user, ids),
        };
        check(usage.plus(1))
    }

    /// A snapshot of somebody else's volume adds that volume's new blocks to the user's charge.
    pub(crate) fn check_new_snapshot(
        &self,
        user: UserId,
        volume: &VolumeRow,
    ) -> Result<(), VolumeError> {
        let charges = &self.table.charges;
        let ids = self.table.snapshots().map(|(_, row)| row.id);
        let usage = ShareUsage {
            what: "snapshots",
            capacity: self.snapshots_max() as u64,
            total: ids.len() as u64,
            own: charges.count(user, ids),
        };
        check(usage.plus(1))?;
        let mut space = self.space_usage(user);
        if self.user_of(volume.id) != Some(user) {
            space.own += u64::from(charges.new_blocks(volume.id, &volume.tree));
        }
        check(space)
    }

    /// Checks a write against the share of its volume's user. One that raises no charge is always allowed.
    pub(crate) fn check_write(
        &mut self,
        request: &VolumeRequest,
    ) -> Result<Result<(), VolumeError>, TreeMiss> {
        // A refused write would end a file system's mount. It keeps to `Volumes::writable_blocks_of` instead.
        // A restore brings back what the user had, even if the share is smaller now.
        let is_exempt = matches!(request.caller, VolumeCaller::Files | VolumeCaller::Backup);
        let Some(user) = self.user_of(request.volume.id).filter(|_| !is_exempt) else {
            return Ok(Ok(()));
        };
        let Err(refusal) = check(self.space_usage(user).plus(request.blocks)) else {
            return Ok(Ok(()));
        };
        let live = self.live_mut(request.volume.slot);
        let root = live.tree.root;
        let levels = live.levels;
        // Deleting a key rewrites its block of the directory, which a snapshot may share.
        let is_directory = request.caller == VolumeCaller::Objects && request.block < VALUES_AT;
        let since = if is_directory { 0 } else { live.growth.since };
        let mut pointers = [BlockPointer::NONE; VOLUME_REQUEST_BLOCKS_MAX];
        let old = &mut pointers[..request.blocks as usize];
        look_up_run(&mut self.cache, root, levels, request.block, old)?;
        let is_overwrite = old.iter().all(|it| !it.is_none() && it.birth > since);
        Ok(if is_overwrite { Ok(()) } else { Err(refusal) })
    }
}

impl Volumes {
    /// Checks that a user's share has room for this many further blocks.
    pub fn check_share(&self, user: UserId, blocks: u64) -> Result<(), VolumeError> {
        check(self.pool.space_usage(user).plus(blocks))
    }

    /// How many blocks can be added to a volume. Near the end of a share this is as little as half of the true number.
    pub fn writable_blocks_of(&self, volume: VolumeId) -> u64 {
        let mut blocks = self.pool.writable_blocks();
        if let Some(user) = self.pool.user_of(volume.id) {
            let usage = self.pool.space_usage(user);
            while blocks > 0 && usage.plus(blocks).check().is_err() {
                blocks /= 2;
            }
        }
        blocks
    }

    /// The users who hold blocks, and whose share has no room for another full request.
    pub fn users_without_space(&self) -> impl Iterator<Item = UserId> {
        let users = self.pool.table.charges.blocks_by_user.iter();
        let is_counted = self.pool.phase == Phase::Ready;
        let holders = users.filter(move |(_, blocks)| is_counted && **blocks > 0);
        holders.map(|(user, _)| *user).filter(|user| {
            let usage = self.pool.space_usage(*user);
            check(usage.plus(VOLUME_REQUEST_BLOCKS_MAX as u64)).is_err()
        })
    }
}
