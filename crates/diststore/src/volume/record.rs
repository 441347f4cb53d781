//! A volume's record in the catalog.

use crate::catalog::or_default;
use crate::chunk::BLOCK_BYTES;
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::map::{Consistency, PlacementMap, ShardMember};
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::sorted::SortedMap;
use serde::{Deserialize, Serialize};

/// The start of the fields of volumes.
pub const VOLUME_FOLDER: &str = "v/";

/// The generation of each head at a time when they were equal.
///
/// A pool knows which generation wrote each block. So two of these images can differ only where one of them has
/// changed since, whatever has failed in between.
pub(super) type Checkpoint = SortedMap<ShardMember, u64>;

#[derive(Clone, Serialize, Deserialize)]
pub struct VolumeRecord {
    pub id: u64,
    pub bytes: u64,
    /// What a replica took at the last checkpoint, without the snapshots.
    pub used_bytes: u64,
    /// The user whose share pays for the volume. Admins have none.
    pub user: Option<String>,
    pub consistency: Consistency,
    pub writer: u8,
    /// Grows with each change of the writer, and with each rollback. Unfinished writes then fail.
    pub(crate) attachment: u64,
    /// The node that coordinates the replicas. It is the writer, unless that has been down since its last request.
    pub(crate) primary: u8,
    /// Grows whenever a session begins or must end.
    pub(crate) term: u64,
    /// The replicas belong on the nodes of this shard.
    pub(crate) shard: u8,
    /// The image that takes the writes.
    pub head: u64,
    pub(crate) contents: HeadContents,
    /// Whether no replica could read a block, during or since the last scrub.
    pub has_lost_blocks: bool,
    /// The replicas that have been in sync at some time. They count towards the majority. One that was replaced while
    /// its node was away stays, so that the node keeps its images when it returns.
    pub(crate) replicas: Vec<ReplicaRecord>,
    /// The resyncs that have not finished, including those of new replicas.
    pub(crate) resyncs: SortedMap<ShardMember, ResyncProgress>,
    /// Oldest first.
    pub snapshots: Vec<VolumeSnapshot>,
    /// The image of a snapshot that is being taken.
    pub(crate) pending_image: Option<u64>,
    /// For each snapshot, the images of all volumes that it covers.
    #[serde(deserialize_with = "or_default")]
    pub(crate) snapshot_sets: Vec<Range<u64>>,
    /// Blocks that a session could not read when it began, each with a replica that was in sync until then, but away.
    /// That replica has the block's last flushed write for as long as the entry exists.
    #[serde(deserialize_with = "or_default")]
    pub(crate) stranded_blocks: Vec<(u64, ShardMember)>,
    /// The members that are out of sync because their disks are slow. They stay out while the others suffice.
    #[serde(deserialize_with = "or_default")]
    pub(crate) slow_members: Vec<ShardMember>,
    /// Whether the writer is repairing the volume's file system. See `VolumeClient::set_locked`.
    #[serde(deserialize_with = "or_default")]
    pub is_locked: bool,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum HeadContents {
    /// No session has begun. Each replica creates the image, empty or as a clone of `origin`.
    New {
        origin: Option<u64>,
    },
    Stored,
    /// The survivor of a rescue had no consistent replica, or the last node in sync was removed.
    Lost,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ReplicaRecord {
    pub member: ShardMember,
    pub is_in_sync: bool,
    /// The last checkpoint that the replica took part in. It is empty while the image is built anew.
    pub checkpoint: Checkpoint,
    pub consistent: ConsistentImage,
}

/// Where a rescue finds a state that the volume once had. A resync copies out of order, so it tears the head.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) enum ConsistentImage {
    Head,
    /// The replica clones its head as this image when it is opened. Until then, the head is intact.
    BeforeResync(u64),
    /// The resync needed the space of the clone.
    Dropped,
}

/// What a member has of a volume, if it cannot reach the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReplicaState {
    InSync,
    /// A state that the volume once had.
    Stale,
    /// A mixture of two states, because a resync had no room for a clone.
    Torn,
    /// Nothing, or a part of a first copy.
    Incomplete,
}

/// A checkpoint that holds only for the blocks before `end`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct ResyncProgress {
    pub end: u64,
    pub checkpoint: Checkpoint,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct VolumeSnapshot {
    pub image: u64,
    pub name: String,
    /// The size that the volume had.
    pub bytes: u64,
    pub created_secs: u64,
    /// A number that the snapshot's creator has chosen, to find what it stores elsewhere about the snapshot.
    pub label: Option<u64>,
    /// If the volume has a user: an upper bound of what this snapshot does not share with the previous one.
    pub(crate) charged_bytes: u64,
    /// The replicas that have the whole image.
    pub(crate) holders: Vec<ShardMember>,
}

impl VolumeSnapshot {
    pub fn is_whole_on(&self, member: ShardMember) -> bool {
        self.holders.contains(&member)
    }
}

impl ReplicaRecord {
    pub(super) fn new(member: ShardMember, is_in_sync: bool) -> Self {
        Self {
            member,
            is_in_sync,
            checkpoint: Checkpoint::new(),
            consistent: ConsistentImage::Head,
        }
    }

    pub(super) const fn image_before_resync(&self) -> Option<u64> {
        match self.consistent {
            ConsistentImage::BeforeResync(image) => Some(image),
            _ => None,
        }
    }
}

impl VolumeRecord {
    /// Whether a rescue or a forced removal has lost the volume's contents.
    pub fn is_lost(&self) -> bool {
        self.contents == HeadContents::Lost
    }

    pub fn in_sync_nodes(&self) -> Vec<u8> {
        let mut nodes: Vec<_> = self.in_sync().map(|it| it.node).collect();
        nodes.sort_unstable();
        nodes
    }

    /// How far into the volume the slowest resync has come. `None` until one has saved its progress.
    pub fn resync_percent(&self, map: &PlacementMap) -> Option<u64> {
        if self.is_settled(map) {
            return Some(100);
        }
        let resyncs = self.placement(map).filter_map(|it| self.resyncs.get(&it));
        let end = resyncs.map(|it| it.end).min()?;
        let blocks = self.bytes / BLOCK_BYTES as u64;
        (100 * end.min(blocks)).checked_div(blocks)
    }

    pub fn has_replica_on(&self, node: u8) -> bool {
        self.replicas.iter().any(|it| it.member.node == node)
    }

    /// Whether `node` has a replica, or a role.
    pub(crate) fn involves(&self, node: u8) -> bool {
        self.has_replica_on(node) || [self.writer, self.primary].contains(&node)
    }

    /// The images of all snapshots that were taken at one instant with this one, even if they have been deleted since.
    pub fn snapshot_set(&self, snapshot: &VolumeSnapshot) -> Range<u64> {
        let image = snapshot.image;
        let set = self.snapshot_sets.iter().find(|it| it.contains(&image));
        set.cloned().unwrap_or(image..image + 1)
    }

    /// Also forgets the sets of deleted snapshots.
    pub(super) fn add_snapshot_set(&mut self, images: Range<u64>) {
        self.snapshot_sets
            .retain(|set| self.snapshots.iter().any(|it| set.contains(&it.image)));
        self.snapshot_sets.push(images);
    }

    pub fn snapshot(&self, name: &str) -> ObjectStoreResult<&VolumeSnapshot> {
        let found = self.snapshots.iter().find(|it| it.name == name);
        found.ok_or(ObjectStoreError::NoSnapshot)
    }

    /// The snapshots that no replica in sync has. The volume cannot settle until one returns, or they are deleted.
    pub fn stranded_snapshots(&self) -> impl Iterator<Item = &VolumeSnapshot> {
        let snapshots = self.snapshots.iter();
        snapshots.filter(|snapshot| self.in_sync().all(|it| !snapshot.holders.contains(&it)))
    }

    pub(super) fn snapshot_with(&self, image: u64) -> ObjectStoreResult<&VolumeSnapshot> {
        let found = self.snapshots.iter().find(|it| it.image == image);
        found.ok_or(ObjectStoreError::NoSnapshot)
    }

    pub(crate) fn in_sync(&self) -> impl Iterator<Item = ShardMember> {
        let replicas = self.replicas.iter();
        replicas.filter(|it| it.is_in_sync).map(|it| it.member)
    }

    pub(super) fn replica(&self, member: ShardMember) -> Option<&ReplicaRecord> {
        self.replicas.iter().find(|it| it.member == member)
    }

    /// The number of replicas that must be in sync. A replica that is filled for the first time does not raise it.
    pub(super) fn quorum(&self, map: &PlacementMap) -> usize {
        self.replicas.len().min(map.replicas) / 2 + 1
    }

    /// Where the replicas belong.
    pub(super) fn placement(&self, map: &PlacementMap) -> impl Iterator<Item = ShardMember> {
        map.shards[usize::from(self.shard)].next_members()
    }

    /// The members that have a replica, and then those that should get one.
    pub(crate) fn members(&self, map: &PlacementMap) -> impl Iterator<Item = ShardMember> {
        let new = self.placement(map).filter(|it| self.replica(*it).is_none());
        self.replicas.iter().map(|it| it.member).chain(new)
    }

    /// Whether `member` is in sync and has all snapshots.
    pub(super) fn is_whole_on(&self, member: ShardMember) -> bool {
        self.in_sync().any(|it| it == member)
            && self.snapshots.iter().all(|it| it.holders.contains(&member))
    }

    /// Whether `node` has all that it should have of the volume.
    pub fn is_complete_on(&self, map: &PlacementMap, node: u8) -> bool {
        let mut placed = self.placement(map).filter(|it| it.node == node);
        self.is_lost() || placed.all(|it| self.is_whole_on(it))
    }

    /// The replicas that have been replaced completely.
    pub(crate) fn surplus(&self, map: &PlacementMap) -> Vec<ShardMember> {
        let is_placed = |member: &ShardMember| self.placement(map).any(|it| it == *member);
        let mut surplus: Vec<_> = self.members(map).filter(|it| !is_placed(it)).collect();
        if !surplus.is_empty() && !self.placement(map).all(|it| self.is_whole_on(it)) {
            surplus.clear();
        }
        surplus
    }

    /// Whether nothing has to be copied or dropped. A surplus replica waits for its node to return.
    pub(super) fn is_settled(&self, map: &PlacementMap) -> bool {
        let is_away = |member: &ShardMember| map.is_lost(*member) && !map.has_new_disk(*member);
        self.placement(map).all(|it| self.is_whole_on(it)) && self.surplus(map).iter().all(is_away)
    }

    /// The images that the replicas must keep.
    pub(crate) fn images(&self) -> impl Iterator<Item = u64> {
        let origin = match self.contents {
            HeadContents::New { origin } => origin,
            _ => None,
        };
        let snapshots = self.snapshots.iter().map(|it| it.image);
        let clones = self
            .replicas
            .iter()
            .filter_map(ReplicaRecord::image_before_resync);
        snapshots.chain(clones).chain(
            [Some(self.head), origin, self.pending_image]
                .into_iter()
                .flatten(),
        )
    }

    /// The most that a replica can take, with the snapshots.
    pub(crate) fn charged_bytes(&self) -> u64 {
        let charges = self.snapshots.iter().map(|it| it.charged_bytes);
        charges.fold(self.bytes, u64::saturating_add)
    }

    /// Makes `node` the writer, and ends the current session.
    pub(super) const fn attach(&mut self, node: u8) {
        self.writer = node;
        self.primary = node;
        self.is_locked = false;
        self.attachment += 1;
        self.term += 1;
    }

    /// Replaces the contents with a new image that starts as `snapshot`.
    pub(super) fn start_from(&mut self, snapshot: &VolumeSnapshot, head: u64) {
        self.head = head;
        self.resyncs.clear();
        self.stranded_blocks.clear();
        self.bytes = snapshot.bytes;
        let origin = Some(snapshot.image);
        self.contents = HeadContents::New { origin };
        for replica in &mut self.replicas {
            let has_origin = snapshot.holders.contains(&replica.member);
            *replica = ReplicaRecord::new(replica.member, has_origin);
        }
    }

    /// Forgets all that is known about the head of `member`, so that it can be replaced.
    pub(super) fn invalidate(&mut self, member: ShardMember) {
        self.resyncs.remove(&member);
        self.stranded_blocks.retain(|it| it.1 != member);
        for progress in self.resyncs.values_mut() {
            progress.checkpoint.remove(&member);
        }
        for replica in &mut self.replicas {
            replica.checkpoint.remove(&member);
            if replica.member == member {
                *replica = ReplicaRecord::new(member, false);
            }
        }
    }

    pub(super) fn remove_replica(&mut self, member: ShardMember) {
        self.invalidate(member);
        self.replicas.retain(|it| it.member != member);
        for snapshot in &mut self.snapshots {
            snapshot.holders.retain(|it| *it != member);
        }
    }

    pub(super) fn set_consistent(&mut self, member: ShardMember, image: ConsistentImage) {
        for replica in self.replicas.iter_mut().filter(|it| it.member == member) {
            replica.consistent = image;
        }
    }

    /// Gives up the clones of the replicas that have all they can get. Until then, a clone may have the last intact copy of a
    /// block of a snapshot that the replica has missed.
    pub(super) fn release_clones(&mut self) {
        let stranded_count = self.stranded_snapshots().count();
        let is_whole = |member: &ShardMember| {
            let snapshots = self.snapshots.iter();
            snapshots.filter(|it| !it.holders.contains(member)).count() == stranded_count
        };
        let whole: Vec<_> = self.in_sync().filter(is_whole).collect();
        for member in whole {
            self.set_consistent(member, ConsistentImage::Head);
        }
    }

    pub fn state_on(&self, member: ShardMember) -> ReplicaState {
        match self.replica(member) {
            Some(it) if it.is_in_sync => ReplicaState::InSync,
            Some(it) if it.consistent == ConsistentImage::Dropped => ReplicaState::Torn,
            _ if self.has_head_on(member) => ReplicaState::Stale,
            _ => ReplicaState::Incomplete,
        }
    }

    /// The clone that a resync makes of a stale replica. Once it exists, it has the consistent state, and the head may not.
    pub fn outdated_clone_on(&self, member: ShardMember) -> Option<u64> {
        let outdated = self.replica(member).filter(|it| !it.is_in_sync);
        outdated.and_then(ReplicaRecord::image_before_resync)
    }

    /// Returns the image that has the contents, among those of `member`. Returns `None` if the volume has never been
    /// opened, and is empty.
    pub fn image_on(&self, member: ShardMember, has_image: impl Fn(u64) -> bool) -> Option<u64> {
        match (self.outdated_clone_on(member), self.contents) {
            (Some(clone), _) if has_image(clone) => Some(clone),
            (_, HeadContents::New { origin }) if !has_image(self.head) => origin,
            _ => Some(self.head),
        }
    }

    /// Whether `member` has the volume's contents, even if they are out of date.
    pub(super) fn has_head_on(&self, member: ShardMember) -> bool {
        let replica = self.replica(member);
        replica.is_some_and(|it| it.is_in_sync || !it.checkpoint.is_empty())
    }
}
