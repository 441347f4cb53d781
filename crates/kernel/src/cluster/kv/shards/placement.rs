//! Plans changes to the shard directory, and moves keys between shards.
//!
//! The planner is stateless. A new leader repeats an unfinished transfer from the start, and a stale leader does no
//! harm.

use super::hub::SharedShardHub;
use super::{SHARD_REPLICAS, SHARDS_MAX, ShardHub};
use alloc::vec::Vec;
use rayos_base::sort::IndirectSort;
use rayos_raft::Member;
use rayos_redis::session::BatchFailure;
use rayos_redis::sharding::{
    BLOCK_COUNT, FIRST_SHARD, ShardDirectory, ShardId, ShardOperation, ShardPlacement,
    ShardReplica, ShardResponse, SlotTransfer, TransferChunk,
};

/// The approximate amount of data in one slot transfer. The keys being moved are frozen until it ends.
const TRANSFER_BYTES: u64 = 512 * 1024;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ShardAdminRequest {
    /// Spreads the slots evenly over this many shards; 1 undoes the split.
    Resize(usize),
    Split(ShardId),
    Merge {
        shard: ShardId,
        into: ShardId,
    },
    Move {
        shard: ShardId,
        from: u8,
        to: u8,
    },
    Balance(Option<u64>),
    Redirect(bool),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ShardError {
    #[error("shard {0} has no slots; see shard list")]
    NoShard(ShardId),
    #[error("there can be at most {SHARDS_MAX} shards besides the first")]
    TooMany,
    #[error("the shard has only 64 slots and cannot be split")]
    TooSmall,
    #[error("too few nodes answer and have room for another replica; see shard nodes")]
    TooFewNodes,
    #[error("node {0} has no replica of that shard that can move")]
    NoReplica(u8),
    #[error("node {0} has that shard already, has no room, or does not answer")]
    Ineligible(u8),
    #[error("{}", .0.text())]
    Failed(BatchFailure),
}

impl From<BatchFailure> for ShardError {
    fn from(failure: BatchFailure) -> Self {
        Self::Failed(failure)
    }
}

fn blocks_of(owners: &[ShardId], shard: ShardId) -> Vec<usize> {
    (0..BLOCK_COUNT).filter(|it| owners[*it] == shard).collect()
}

fn add_replica(next: &mut ShardDirectory, shard: ShardId, member: Member) {
    next.last_replica_id += 1;
    let replica = ShardReplica {
        id: next.last_replica_id,
        node: member.node.0,
        disk: member.identity,
        is_leaving: false,
    };
    next.shards.entry(shard).or_default().replicas.push(replica);
}

fn mark_leaving(next: &mut ShardDirectory, shard: ShardId, number: u32) {
    let placement = next.shards.entry(shard).or_default();
    for replica in &mut placement.replicas {
        if replica.id == number {
            replica.is_leaving = true;
        }
    }
    if !placement.has_replica_on(placement.leader) {
        placement.leader = placement.staying_replicas().last().map_or(0, |it| it.node);
    }
}

fn is_hosted_by(replica: &ShardReplica, member: &Member) -> bool {
    (replica.node, replica.disk) == (member.node.0, member.identity)
}

impl ShardHub {
    pub fn nodes(&self) -> impl Iterator<Item = u8> {
        self.members.iter().map(|it| it.node.0)
    }

    /// Returns a shard that has no majority without its replicas on nodes that are no longer members.
    pub fn shard_that_needs_others(&self, is_member: &dyn Fn(u8) -> bool) -> Option<ShardId> {
        for (shard, placement) in self.directory.shards.iter().skip(1) {
            let nodes = || placement.replicas.iter().map(|it| it.node);
            // A replica that has just been placed does not vote yet.
            let votes = |it: &&ShardReplica| {
                self.shard_report(*shard)
                    .is_some_and(|report| report.voters.contains(&it.id.into()))
            };
            let voters = || placement.replicas.iter().filter(votes);
            let live =
                voters().filter(|it| is_member(it.node) && self.node_report(it.node).is_some());
            if !nodes().all(is_member) && 2 * live.count() <= voters().count() {
                return Some(*shard);
            }
        }
        None
    }

    pub(super) fn has_all_reports(&self) -> bool {
        !self.members.is_empty() && self.nodes().all(|node| self.node_report(node).is_some())
    }

    pub(super) fn directory_after(
        &self,
        request: ShardAdminRequest,
    ) -> Result<ShardDirectory, ShardError> {
        let mut next = ShardDirectory::clone(&self.directory);
        let mut wanted = self.directory.goal_shards();
        // A shard that is being emptied never gets slots again.
        let check = |shard| {
            if !wanted.contains(&shard) {
                return Err(ShardError::NoShard(shard));
            }
            Ok(shard)
        };

        match request {
            ShardAdminRequest::Resize(..=1) => next.goal.fill(FIRST_SHARD),
            ShardAdminRequest::Resize(count) => {
                wanted.retain(|shard| *shard != FIRST_SHARD);
                while wanted.len() < count {
                    wanted.push(self.add_shard(&mut next)?);
                }
                next.goal = (0..BLOCK_COUNT)
                    .map(|block| wanted[block * count / BLOCK_COUNT])
                    .collect();
            }
            ShardAdminRequest::Split(shard) => {
                let blocks = blocks_of(&next.goal, check(shard)?);
                if blocks.len() < 2 {
                    return Err(ShardError::TooSmall);
                }
                let new = self.add_shard(&mut next)?;
                for &block in &blocks[blocks.len() / 2..] {
                    next.goal[block] = new;
                }
            }
            ShardAdminRequest::Merge { shard, into } => {
                for block in blocks_of(&next.goal, check(shard)?) {
                    next.goal[block] = if into == FIRST_SHARD {
                        into
                    } else {
                        check(into)?
                    };
                }
            }
            ShardAdminRequest::Move { shard, from, to } => {
                let replica = next
                    .shards
                    .get(&check(shard)?)
                    .and_then(|placement| placement.staying_replicas().find(|it| it.node == from));
                let number = replica.ok_or(ShardError::NoReplica(from))?.id;
                let member = self.candidates(&next, shard).find(|it| it.node.0 == to);
                add_replica(&mut next, shard, member.ok_or(ShardError::Ineligible(to))?);
                mark_leaving(&mut next, shard, number);
            }
            ShardAdminRequest::Balance(rate) => next.split_rate = rate,
            ShardAdminRequest::Redirect(is_on) => next.redirects = is_on,
        }
        Ok(next)
    }

    fn add_shard(&self, next: &mut ShardDirectory) -> Result<ShardId, ShardError> {
        if next.shards.len() > SHARDS_MAX {
            return Err(ShardError::TooMany);
        }
        next.last_shard_id += 1;
        let shard = next.last_shard_id;
        for _ in 0..self.members.len().clamp(1, SHARD_REPLICAS) {
            let member = self
                .least_loaded(next, shard)
                .ok_or(ShardError::TooFewNodes)?;
            add_replica(next, shard, member);
        }
        let replicas = next.shards[&shard].replicas.clone();
        let leader = replicas
            .iter()
            .map(|it| it.node)
            .min_by_key(|node| self.load(next, &|it| it.leader == *node));
        let placement = next.shards.entry(shard).or_default();
        placement.initial_replicas = replicas;
        placement.leader = leader.unwrap_or(0);
        Ok(shard)
    }

    /// Nodes that could take a replica of the shard.
    fn candidates(&self, next: &ShardDirectory, shard: ShardId) -> impl Iterator<Item = Member> {
        let bytes = self.shard_report(shard).map_or(0, |it| it.bytes);
        self.members.iter().copied().filter(move |member| {
            let has = |it: &&ShardPlacement| {
                it.replicas
                    .iter()
                    .any(|replica| is_hosted_by(replica, member))
            };
            let replicas = next.shards.values().filter(has).count();
            next.shards.get(&shard).filter(has).is_none()
                && self
                    .node_report(member.node.0)
                    .is_some_and(|it| replicas < it.replicas_max && bytes <= it.free_bytes)
        })
    }

    fn least_loaded(&self, next: &ShardDirectory, shard: ShardId) -> Option<Member> {
        self.candidates(next, shard)
            .min_by_key(|member| self.load(next, &|it| it.has_replica_on(member.node.0)))
    }

    /// Returns a shard's weight for balancing. Idle shards have some weight too, so that they are spread evenly.
    fn weight(&self, shard: ShardId) -> u64 {
        let rate = self.shard_report(shard).map_or(0, |it| it.rate);
        self.directory
            .split_rate
            .map_or(1, |limit| 1 + limit / 8 + rate)
    }

    fn load(&self, next: &ShardDirectory, counts: &dyn Fn(&ShardPlacement) -> bool) -> u64 {
        next.shards
            .iter()
            .filter(|(_, placement)| counts(placement))
            .map(|(shard, _)| self.weight(*shard))
            .sum()
    }

    pub(super) fn next_directory(&self) -> Option<ShardDirectory> {
        let repaired = self
            .directory
            .shards
            .iter()
            .skip(1)
            .find_map(|(shard, it)| self.repair(*shard, it));
        repaired
            .or_else(|| self.next_transfer())
            .or_else(|| self.balance())
    }

    /// Replaces a replica if its node was removed, has a new disk or stays silent. Also deletes replicas that have left
    /// the shard.
    fn repair(&self, shard: ShardId, placement: &ShardPlacement) -> Option<ShardDirectory> {
        let voters = &self.shard_report(shard)?.voters;
        let since = self.planner_since?;
        let count = placement.staying_replicas().count();

        let is_silent = |replica: &&ShardReplica| {
            let last_seen = self
                .reports
                .get(&replica.node)
                .map_or(since, |&(at, _)| at.max(since));
            let awaited_at = self.awaited_at.get(&replica.node).copied();
            self.now >= last_seen.max(awaited_at.unwrap_or_default()) + self.config.node_timeout
        };
        let lost = placement
            .staying_replicas()
            .find(|replica| !self.members.iter().any(|it| is_hosted_by(replica, it)));
        let failed = lost.or_else(|| placement.staying_replicas().find(is_silent));
        let spare = if failed.is_some() || count < SHARD_REPLICAS {
            self.least_loaded(&self.directory, shard)
        } else {
            None
        };

        if spare.is_some() || lost.is_some() && count > 1 {
            let mut next = ShardDirectory::clone(&self.directory);
            if let Some(member) = spare {
                add_replica(&mut next, shard, member);
            }
            if let Some(replica) = failed {
                mark_leaving(&mut next, shard, replica.id);
            }
            return Some(next);
        }

        let has_moved = voters.len() == count
            && placement
                .staying_replicas()
                .all(|it| voters.contains(&it.id.into()));
        if !has_moved || count == placement.replicas.len() {
            return None;
        }
        let mut next = ShardDirectory::clone(&self.directory);
        next.shards
            .get_mut(&shard)?
            .replicas
            .retain(|it| !it.is_leaving);
        Some(next)
    }

    fn next_transfer(&self) -> Option<ShardDirectory> {
        let directory = &*self.directory;
        if directory.transfer.is_some() || directory.owners == directory.goal {
            return None;
        }

        let route = |block: usize| (directory.owners[block], directory.goal[block]);
        let mut routes: Vec<_> = (0..BLOCK_COUNT)
            .map(route)
            .filter(|(from, to)| from != to)
            .collect();
        routes.dedup();

        routes.into_iter().find_map(|(from, to)| {
            self.shard_report(to)?;
            let block_bytes = self.shard_report(from)?.bytes
                / blocks_of(&directory.owners, from).len() as u64
                + 1;

            let has = |shard, node| {
                shard == FIRST_SHARD
                    || directory
                        .shards
                        .get(&shard)
                        .is_some_and(|it| it.has_replica_on(node))
            };
            let gaining = self
                .nodes()
                .filter(|node| has(to, *node) && !has(from, *node));
            let free_bytes = gaining
                .filter_map(|node| Some(self.node_report(node)?.free_bytes))
                .min()
                .unwrap_or(u64::MAX);

            let bytes = TRANSFER_BYTES
                .min(self.config.quota / 8)
                .max(block_bytes)
                .min(free_bytes);
            let count = bytes / block_bytes;
            if count == 0 {
                return None;
            }

            let blocks = (0..BLOCK_COUNT)
                .filter(|it| route(*it) == (from, to))
                .take(count as usize)
                .collect();
            let transfer = Some(SlotTransfer {
                number: directory.version + 1,
                from,
                to,
                blocks,
            });
            Some(ShardDirectory {
                transfer,
                ..directory.clone()
            })
        })
    }

    /// Splits the busiest shard, merges the two quietest, or moves a replica or a leader to a node with less load.
    fn balance(&self) -> Option<ShardDirectory> {
        let directory = &*self.directory;
        let limit = directory.split_rate?;
        if self.now < self.changed.max(self.planner_since?) + self.config.cooldown
            || !directory.is_converged()
        {
            return None;
        }

        let rates = directory
            .goal_shards()
            .into_iter()
            .map(|it| Some((self.shard_report(it)?.rate, it)));
        let mut rates: Vec<_> = rates.collect::<Option<_>>()?;
        rates.sort_indirect();

        let busy = rates.iter().rev().take_while(|(rate, _)| *rate > limit);
        let mut requests: Vec<_> = busy
            .map(|(_, shard)| ShardAdminRequest::Split(*shard))
            .collect();
        if let [(a, one), (b, other), ..] = rates[..]
            && a + b < limit / 4
            && self.shard_report(one)?.bytes + self.shard_report(other)?.bytes
                < self.config.quota / 4
        {
            requests.push(ShardAdminRequest::Merge {
                shard: one.max(other),
                into: one.min(other),
            });
        }

        let held = |node: &u8| self.load(directory, &|it| it.has_replica_on(*node));
        let led = |node: &u8| self.load(directory, &|it| it.leader == *node);
        // Move only if the improvement exceeds normal load fluctuation.
        let is_worthwhile = |shard, from: u64, to: u64| 2 * from > 2 * to + 3 * self.weight(shard);
        requests.extend(directory.shards.iter().filter_map(|(&shard, placement)| {
            let from = placement
                .staying_replicas()
                .map(|it| it.node)
                .max_by_key(held)?;
            let to = self.least_loaded(directory, shard)?.node.0;
            is_worthwhile(shard, held(&from), held(&to)).then_some(ShardAdminRequest::Move {
                shard,
                from,
                to,
            })
        }));

        for request in requests {
            if let Ok(next) = self.directory_after(request) {
                return Some(next);
            }
        }

        directory.shards.iter().find_map(|(&shard, placement)| {
            let to = placement
                .staying_replicas()
                .map(|it| it.node)
                .filter(|it| self.node_report(*it).is_some())
                .min_by_key(led)?;
            if !is_worthwhile(shard, led(&placement.leader), led(&to)) {
                return None;
            }
            let mut next = directory.clone();
            next.shards.get_mut(&shard)?.leader = to;
            Some(next)
        })
    }
}

impl SharedShardHub {
    pub(super) async fn execute_admin(&self, request: ShardAdminRequest) -> Result<(), ShardError> {
        let since = self.now();
        // Wait up to a second for all nodes to report. Live nodes may not have sent their first report yet, and dead
        // nodes never will.
        while !self.view().has_all_reports() && self.now().since(since).as_millis() < 1000 {
            self.back_off(since).await?;
        }
        loop {
            let next = self.view().directory_after(request)?;
            let version = next.version;
            if self.try_publish(next).await? {
                while self.directory().version <= version {
                    if self.back_off(since).await.is_err() {
                        break;
                    }
                }
                return Ok(());
            }
            self.back_off(since).await?;
        }
    }

    /// Publishes the next directory. Returns `false` if the directory was changed concurrently.
    async fn try_publish(&self, mut next: ShardDirectory) -> Result<bool, BatchFailure> {
        next.version += 1;
        let operation = ShardOperation::Publish(next);
        let response = self.call(FIRST_SHARD, &operation).await?;
        Ok(response == ShardResponse::Done)
    }

    /// Takes one planning step. The next step retries whatever fails.
    pub(super) async fn run_planner(&self) -> Option<()> {
        self.view().planner_since?;
        let proposed = self.view().next_directory();
        if let Some(next) = proposed
            && !self.try_publish(next).await.ok()?
        {
            return None;
        }
        let directory = self.directory();
        let next = match directory.transfer {
            Some(transfer) => self.transfer(transfer).await?,
            None => {
                let is_empty = |it: &ShardId| {
                    *it != FIRST_SHARD
                        && !directory.owners.contains(it)
                        && !directory.goal.contains(it)
                };
                let shard = directory.shards.keys().copied().find(is_empty)?;
                let response = self.call(shard, &ShardOperation::IsIdle).await;
                if response != Ok(ShardResponse::Done) {
                    return None;
                }
                let mut next = ShardDirectory::clone(&directory);
                next.shards.remove(&shard);
                next
            }
        };
        self.try_publish(next).await.ok().map(drop)
    }

    async fn complete_step(&self, shard: ShardId, operation: ShardOperation) -> Option<()> {
        let response = self.call_with_retry(shard, &operation, self.now()).await;
        (response == Ok(ShardResponse::Done)).then_some(())
    }

    /// Runs a transfer, and returns the directory that records its completion.
    async fn transfer(&self, transfer: SlotTransfer) -> Option<ShardDirectory> {
        let SlotTransfer { from, to, .. } = transfer;
        // Probe the target first, so that no key is frozen for an unresponsive shard.
        self.complete_step(
            to,
            ShardOperation::Import(transfer, TransferChunk::default()),
        )
        .await?;
        self.complete_step(from, ShardOperation::Freeze(transfer))
            .await?;

        let mut cursor = Some((0, 0));
        while let Some(at) = cursor {
            let Ok(ShardResponse::Exported(chunk, next)) = self
                .call_with_retry(from, &ShardOperation::Export(transfer, at), self.now())
                .await
            else {
                return None;
            };
            self.complete_step(to, ShardOperation::Import(transfer, chunk))
                .await?;
            cursor = next;
        }

        self.complete_step(to, ShardOperation::Adopt(transfer))
            .await?;
        self.complete_step(from, ShardOperation::Release(transfer))
            .await?;

        let mut next = ShardDirectory::clone(&self.directory());
        if next.transfer != Some(transfer) {
            return None;
        }
        next.transfer = None;
        for block in transfer.blocks.iter() {
            next.owners[block] = to;
        }
        for shard in [from, to] {
            next.shards.get_mut(&shard)?.epoch = transfer.number;
        }
        self.hub_mut().counters.transfers += 1;
        Some(next)
    }
}
