//! The map: which nodes hold a shard.
//!
//! Every change raises the epoch. Each request carries an epoch, and a replica rejects the request if it has seen a
//! higher one. Invariant: a shard changes one member at a time, and during the change it needs majorities of both the
//! old and the new members.
//!
//! A shard *shrinks* if a member leaves the cluster and no node can take its place. The remaining members are then the
//! target of the move in turn, so that each has every write intact before it counts for more.

use crate::DISTSTORE_SHARDS;
use crate::catalog::or_default;
use crate::chunk::{CHUNK_BYTES, CHUNK_COUNT, mix, stripe_from};
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::Range;
use rayos_base::fixed::Text;
use rayos_base::sorted::SortedMap;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

/// The share of a node that has a replica of every shard.
const FULL_SHARE: u64 = 1 << 16;

/// The name of a volume in a node's pool.
type PoolVolumeName = Text<32>;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct PlacementMap {
    /// A random ID that is used to name the backing volume on each node. It keeps another cluster's data from being
    /// mistaken for this cluster's.
    pub id: u32,
    pub epoch: u64,
    pub replicas: usize,
    /// The size of the address space, in chunks.
    pub chunks: u64,
    pub arena: ChunkArena,
    pub nodes: SortedMap<u8, NodeRecord>,
    /// The number of the next image of a volume or a snapshot.
    pub next_image: u64,
    pub shards: Vec<ShardPlacement>,
    /// The shards that a rescue had to start empty, each with the epoch of that rescue.
    pub lost_shards: SortedMap<usize, u64>,
    /// The shards in which a move has left out a chunk, until all members are known to have every object. Any member
    /// or former member may have the last copy.
    #[serde(deserialize_with = "or_default")]
    pub(crate) incomplete_shards: ShardSet,
    /// The number of images that each node has room for, as it has last reported.
    #[serde(deserialize_with = "or_default")]
    pub(crate) image_limits: SortedMap<u8, usize>,
}

/// The free range from which extents are allocated. Any data left in this range was written before the arena's epoch.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct ChunkArena {
    pub end: u64,
    pub epoch: u64,
}

#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct ChunkExtent {
    #[serde(deserialize_with = "at_most::<CHUNK_COUNT, _>")]
    pub first: u64,
    #[serde(deserialize_with = "at_most::<{ CHUNK_COUNT * CHUNK_BYTES as u64 }, _>")]
    pub bytes: u64,
    /// The arena's epoch when the extent was allocated. Blocks with an older stamp belong to a previous owner.
    pub epoch: u64,
}

#[derive(Clone, Copy, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct NodeRecord {
    pub disk: u32,
    pub is_out: bool,
    pub drain: DrainState,
    /// The weight of the node in the placement.
    pub pool_bytes: u64,
}

/// In the order in which a node leaves the cluster.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum DrainState {
    #[default]
    Active,
    /// The node's replicas move wherever another node can take them.
    Drained,
    /// The node also gives up the replicas that no other node can take.
    Leaving,
    /// The node has left the cluster, and never returns with its data.
    Removed,
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
    pub enum Consistency {
        Strong => "strong",
        Causal => "causal",
        Eventual => "eventual",
    }
}

/// A node together with its disk. A node that gets a new disk counts as a different member, because it has lost the
/// writes that it acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ShardMember {
    pub node: u8,
    pub disk: u32,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct ShardPlacement {
    pub members: Vec<ShardMember>,
    pub moving: Option<ReplicaMove>,
}

#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct ReplicaMove {
    pub from: Option<ShardMember>,
    /// The new member. In a shrink, the remaining member that is checking its replica.
    pub to: ShardMember,
    /// Distinguishes this move from an earlier, cancelled one.
    pub epoch: u64,
}

#[derive(Clone, Copy, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct ShardSet([u128; DISTSTORE_SHARDS / 128]);

fn at_most<'a, const MAX: u64, D: Deserializer<'a>>(record: D) -> Result<u64, D::Error> {
    let number = Some(u64::deserialize(record)?).filter(|it| *it <= MAX);
    number.ok_or_else(|| D::Error::custom("out of range"))
}

impl NodeRecord {
    /// Whether the node has reported its disk. A removal adds a record without one for a node that is not in the map.
    pub(crate) const fn is_registered(&self) -> bool {
        self.pool_bytes > 0
    }

    fn is_usable(&self) -> bool {
        !self.is_out && self.drain == DrainState::Active
    }
}

impl ShardMember {
    /// Identifies a disk by its pool and by the number of the volume that holds the chunks.
    pub const fn disk_id(pool_id: u64, volume_number: u32) -> u32 {
        volume_number ^ pool_id as u32
    }
}

impl ChunkExtent {
    pub(crate) const fn chunks(&self) -> Range<u64> {
        self.first..self.first + self.bytes.div_ceil(CHUNK_BYTES as u64)
    }
}

impl ShardSet {
    pub const ALL: Self = Self([u128::MAX; _]);

    pub(crate) fn from_fn(is_in: impl Fn(usize) -> bool) -> Self {
        let mut set = Self::default();
        (0..DISTSTORE_SHARDS).for_each(|it| set.set(it, is_in(it)));
        set
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = usize> {
        (0..DISTSTORE_SHARDS).filter(move |it| self.contains(*it))
    }

    pub(crate) const fn contains(&self, shard: usize) -> bool {
        self.0[shard / 128] >> (shard % 128) & 1 == 1
    }

    pub const fn set(&mut self, shard: usize, is_in: bool) {
        let word = &mut self.0[shard / 128];
        *word = *word & !(1 << (shard % 128)) | (is_in as u128) << (shard % 128);
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.0 = core::array::from_fn(|at| self.0[at] | other.0[at]);
    }

    pub fn count(&self) -> u32 {
        self.0.iter().map(|word| word.count_ones()).sum()
    }
}

impl ShardPlacement {
    /// All replicas that receive writes: the members and the target of a move.
    pub(crate) fn holders(&self) -> impl Iterator<Item = ShardMember> {
        let new = self.moving.filter(|_| !self.is_shrinking());
        self.members.iter().copied().chain(new.map(|it| it.to))
    }

    pub(crate) fn is_shrinking(&self) -> bool {
        self.moving.is_some_and(|it| self.members.contains(&it.to))
    }

    pub fn has_replica_on(&self, node: u8) -> bool {
        self.holders().any(|it| it.node == node)
    }

    pub(crate) fn next_members(&self) -> impl Iterator<Item = ShardMember> {
        self.holders()
            .filter(|it| self.moving.is_none_or(|moving| moving.from != Some(*it)))
    }

    pub(crate) fn is_quorum(&self, agrees: &dyn Fn(ShardMember) -> bool) -> bool {
        let vote = |member| if agrees(member) { 1 } else { -1 };
        self.members.iter().copied().map(vote).sum::<i32>() > 0
            && self.next_members().map(vote).sum::<i32>() > 0
    }

    /// Whether every majority includes a member for which `agrees` returns `true`.
    pub(crate) fn intersects_quorums(&self, agrees: &dyn Fn(ShardMember) -> bool) -> bool {
        2 * self.members.iter().filter(|it| agrees(**it)).count() >= self.members.len()
    }

    /// Records that the target of the move has all data. A shrink goes on with the next remaining member.
    pub(crate) fn finish_move(&mut self) {
        let Some(moving) = self.moving else { return };
        let members: Vec<_> = self.next_members().collect();
        let unchecked = members.iter().skip_while(|it| **it != moving.to).nth(1);
        self.moving = unchecked.map(|&to| ReplicaMove { to, ..moving });
        if self.moving.is_none() {
            self.members = members;
        }
    }
}

/// The nodes with the lowest ranks hold a shard.
///
/// This is Pareto sampling (Rosén, 1997): the odds of the hash, divided by the odds of the share. The usual logarithmic
/// weights are proportional only for one replica, and would overfill small nodes.
fn rank(shard: usize, node: u8, share: u64) -> u64 {
    const HASH_BITS: u32 = 22;
    let hash = mix((shard as u64) << 8 | u64::from(node)) >> (u64::BITS - HASH_BITS);
    let odds = ((hash + 1) << HASH_BITS) / ((1 << HASH_BITS) - hash);
    (odds * (FULL_SHARE - share)).div_ceil(share)
}

impl PlacementMap {
    pub fn new(id: u32, replicas: usize, chunks: u64) -> Self {
        Self {
            id,
            epoch: 1,
            replicas,
            chunks,
            arena: ChunkArena {
                end: chunks,
                epoch: 1,
            },
            nodes: SortedMap::new(),
            next_image: 1,
            shards: vec![ShardPlacement::default(); DISTSTORE_SHARDS],
            lost_shards: SortedMap::new(),
            incomplete_shards: ShardSet::default(),
            image_limits: SortedMap::new(),
        }
    }

    pub fn chunks_volume_name(&self) -> PoolVolumeName {
        Text::format(format_args!("diststore-{:08x}", self.id))
    }

    pub fn image_name(&self, image: u64) -> PoolVolumeName {
        Text::format(format_args!("diststore-{:08x}-{image}", self.id))
    }

    /// Whether a rescue after `epoch` has lost a part of `extent`.
    pub fn has_lost_since(&self, extent: &ChunkExtent, epoch: u64) -> bool {
        let chunks = extent.chunks();
        self.lost_shards.iter().any(|(&shard, &lost_epoch)| {
            let is_used = stripe_from(shard, chunks.start).start < chunks.end;
            is_used && epoch < lost_epoch
        })
    }

    /// Whether the node was marked out or its disk replaced.
    pub(crate) fn is_lost(&self, member: ShardMember) -> bool {
        self.nodes
            .get(&member.node)
            .is_none_or(|it| it.is_out || it.disk != member.disk)
    }

    /// A node that is not in the map counts as active.
    pub fn drain_state(&self, node: u8) -> DrainState {
        let record = self.nodes.get(&node);
        record.map_or(DrainState::Active, |it| it.drain)
    }

    /// The number of images that every node has room for. A node that is away counts, because it has to catch up later.
    pub(crate) fn images_max(&self) -> usize {
        let mut images_max = usize::MAX;
        for (node, record) in &self.nodes {
            if record.drain == DrainState::Active
                && let Some(limit) = self.image_limits.get(node)
            {
                images_max = images_max.min(*limit);
            }
        }
        images_max
    }

    /// The number of nodes to which replicas may move.
    pub(crate) fn usable_count(&self) -> usize {
        self.nodes.values().filter(|it| it.is_usable()).count()
    }

    /// Whether the member's data is gone for good, because its node has registered another disk.
    pub(crate) fn has_new_disk(&self, member: ShardMember) -> bool {
        let record = self.nodes.get(&member.node);
        record.is_some_and(|it| it.is_registered() && it.disk != member.disk)
    }

    /// Whether the member never returns with its data.
    ///
    /// A node that was removed counts as active again once a blank machine has taken its number.
    pub(crate) fn is_gone(&self, member: ShardMember) -> bool {
        self.drain_state(member.node) == DrainState::Removed || self.has_new_disk(member)
    }

    /// The nodes that may hold replicas, each with its share of the shards, from 1 to `FULL_SHARE`.
    fn shares(&self) -> Vec<(ShardMember, u64)> {
        let weight = |record: &NodeRecord| u128::from(record.pool_bytes.max(1));
        let usable = self.nodes.iter().filter(|(_, it)| it.is_usable());
        let mut usable: Vec<_> = usable.collect();
        usable.sort_unstable_by_key(|(_, it)| Reverse(it.pool_bytes));
        let mut total: u128 = usable.iter().map(|(_, it)| weight(it)).sum();
        let mut replicas = self.replicas.min(usable.len()) as u128;
        let mut shares = Vec::new();
        for (&node, record) in usable {
            let share = (u128::from(FULL_SHARE) * replicas * weight(record) / total) as u64;
            // A node holds a shard only once, so the smaller nodes divide the other replicas.
            if share >= FULL_SHARE {
                replicas -= 1;
                total -= weight(record);
            }
            let disk = record.disk;
            shares.push((ShardMember { node, disk }, share.clamp(1, FULL_SHARE)));
        }
        shares
    }

    /// Starts the next move of each shard. Placement uses rendezvous hashing, so among equal nodes, replicas move only
    /// to a node that joins or from a node that leaves.
    pub fn plan_moves(&mut self) {
        let mut shares = self.shares();
        for index in 0..self.shards.len() {
            shares.sort_unstable_by_key(|(it, share)| (rank(index, it.node, *share), it.node));
            let usable: Vec<_> = shares.iter().map(|(member, _)| *member).collect();
            let wanted = &usable[..self.replicas.min(usable.len())];
            if self.shards[index].members.is_empty() {
                self.shards[index].members = wanted.into();
            }
            let shard = &self.shards[index];
            // Cancelling a move is safe, because a majority of the old members has every write.
            self.shards[index].moving = (shard.moving)
                .filter(|it| wanted.contains(&it.to) && !shard.is_shrinking())
                .or_else(|| self.next_move(&shard.members, wanted))
                .or_else(|| self.next_shrink(shard));
        }
        let is_needed = |node| self.shards.iter().any(|it| it.has_replica_on(node));
        self.nodes
            .retain(|node, it| !it.is_out || it.drain == DrainState::Leaving || is_needed(*node));
    }

    /// Whether every replica is on its intended node.
    pub fn is_balanced(&self) -> bool {
        let mut planned = self.clone();
        planned.plan_moves();
        self.shards
            .iter()
            .zip(planned.shards)
            .all(|(now, next)| *now == next && next.moving.is_none())
    }

    fn next_move(&self, members: &[ShardMember], wanted: &[ShardMember]) -> Option<ReplicaMove> {
        let old_disk = |new: &ShardMember| members.iter().find(|it| it.node == new.node);
        let to = *wanted
            .iter()
            .filter(|it| !members.contains(it))
            .max_by_key(|it| old_disk(it).is_some())?;
        let unwanted = members
            .iter()
            .filter(|it| !wanted.contains(it))
            .max_by_key(|it| self.is_lost(**it));
        let from = old_disk(&to).or(unwanted.filter(|_| members.len() >= self.replicas));
        Some(ReplicaMove {
            from: from.copied(),
            to,
            epoch: self.epoch,
        })
    }

    /// Continues or starts the shrink of a shard that has a leaving member.
    fn next_shrink(&self, shard: &ShardPlacement) -> Option<ReplicaMove> {
        let members = shard.members.iter().copied();
        let is_leaving =
            |member: &ShardMember| self.drain_state(member.node) >= DrainState::Leaving;
        let leaving = members.clone().filter(is_leaving);
        let from = leaving.max_by_key(|it| self.is_lost(*it))?;
        let mut remaining = members.filter(|it| *it != from);

        // A node that is merely absent still counts, so that its absence shrinks no quorum.
        let nodes = self.nodes.values();
        let active_count = nodes.filter(|it| it.drain == DrainState::Active).count();
        if shard.members.len() <= active_count || remaining.clone().any(|it| self.is_lost(it)) {
            return None;
        }

        let first = ReplicaMove {
            from: Some(from),
            to: remaining.next()?,
            epoch: self.epoch,
        };
        let current = shard.moving.filter(|it| it.from == first.from);
        Some(current.filter(|_| shard.is_shrinking()).unwrap_or(first))
    }
}
