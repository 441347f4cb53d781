//! The next directory: after an operator's order, a failure, or a new load.

use super::{Hub, SHARD_REPLICAS, SHARDS_MAX};
use alloc::vec::Vec;
use core::fmt;
use rayos_raft::Member;
use rayos_redis::session::Failure;
use rayos_redis::sharding::{BLOCKS, Directory, FIRST, Placement, Seat, ShardId, Transfer};

/// About this much data is frozen at a time.
const TRANSFER_BYTES: u64 = 512 * 1024;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ShardOrder {
    /// This many equal shards; 1 is a store that is not split.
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

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ShardError {
    NoShard(ShardId),
    TooMany,
    TooSmall,
    TooFewNodes,
    NoReplica(u8),
    Unfit(u8),
    Failed(Failure),
}

impl From<Failure> for ShardError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl fmt::Display for ShardError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoShard(shard) => write!(f, "shard {shard} has no slots; see shard list"),
            Self::TooMany => write!(
                f,
                "there can be at most {SHARDS_MAX} shards besides the first"
            ),
            Self::TooSmall => f.write_str("the shard has only 64 slots and cannot be split"),
            Self::TooFewNodes => f.write_str(
                "too few nodes answer and have room for another replica; see shard nodes",
            ),
            Self::NoReplica(node) => {
                write!(f, "node {node} has no replica of that shard that can move")
            }
            Self::Unfit(node) => write!(
                f,
                "node {node} has that shard already, has no room, or does not answer"
            ),
            Self::Failed(failure) => f.write_str(failure.text()),
        }
    }
}

fn blocks_of(owners: &[ShardId], shard: ShardId) -> Vec<usize> {
    (0..BLOCKS).filter(|it| owners[*it] == shard).collect()
}

fn add_seat(next: &mut Directory, shard: ShardId, member: Member) {
    next.newest_seat += 1;
    let seat = Seat {
        number: next.newest_seat,
        node: member.node.0,
        disk: member.identity,
        is_leaving: false,
    };
    next.shards.entry(shard).or_default().seats.push(seat);
}

fn vacate(next: &mut Directory, shard: ShardId, number: u32) {
    let placement = next.shards.entry(shard).or_default();
    for seat in &mut placement.seats {
        seat.is_leaving |= seat.number == number;
    }
    if !placement.is_on(placement.leader) {
        placement.leader = placement.staying().last().map_or(0, |it| it.node);
    }
}

fn is_of(seat: &Seat, member: &Member) -> bool {
    (seat.node, seat.disk) == (member.node.0, member.identity)
}

impl Hub {
    pub fn nodes(&self) -> impl Iterator<Item = u8> {
        self.members.iter().map(|it| it.node.0)
    }

    pub(super) fn has_all_reports(&self) -> bool {
        !self.members.is_empty() && self.nodes().all(|node| self.report(node).is_some())
    }

    pub(super) fn after(&self, order: ShardOrder) -> Result<Directory, ShardError> {
        let (mut next, mut wanted) = (Directory::clone(&self.directory), self.directory.wanted());
        // A shard that is being emptied never gets slots again.
        let check = |shard| {
            wanted
                .contains(&shard)
                .then_some(shard)
                .ok_or(ShardError::NoShard(shard))
        };
        match order {
            ShardOrder::Resize(..=1) => next.goal.fill(FIRST),
            ShardOrder::Resize(count) => {
                wanted.retain(|shard| *shard != FIRST);
                while wanted.len() < count {
                    wanted.push(self.add_shard(&mut next)?);
                }
                next.goal = (0..BLOCKS)
                    .map(|block| wanted[block * count / BLOCKS])
                    .collect();
            }
            ShardOrder::Split(shard) => {
                let blocks = blocks_of(&next.goal, check(shard)?);
                blocks.get(1).ok_or(ShardError::TooSmall)?;
                let new = self.add_shard(&mut next)?;
                blocks[blocks.len() / 2..]
                    .iter()
                    .for_each(|it| next.goal[*it] = new);
            }
            ShardOrder::Merge { shard, into } => {
                for block in blocks_of(&next.goal, check(shard)?) {
                    next.goal[block] = if into == FIRST { into } else { check(into)? };
                }
            }
            ShardOrder::Move { shard, from, to } => {
                let seat = next
                    .shards
                    .get(&check(shard)?)
                    .and_then(|it| it.staying().find(|it| it.node == from));
                let number = seat.ok_or(ShardError::NoReplica(from))?.number;
                let member = self.candidates(&next, shard).find(|it| it.node.0 == to);
                add_seat(&mut next, shard, member.ok_or(ShardError::Unfit(to))?);
                vacate(&mut next, shard, number);
            }
            ShardOrder::Balance(rate) => next.split_rate = rate,
            ShardOrder::Redirect(is_on) => next.redirects = is_on,
        }
        Ok(next)
    }

    fn add_shard(&self, next: &mut Directory) -> Result<ShardId, ShardError> {
        if next.shards.len() > SHARDS_MAX {
            return Err(ShardError::TooMany);
        }
        next.newest_shard += 1;
        let shard = next.newest_shard;
        for _ in 0..self.members.len().clamp(1, SHARD_REPLICAS) {
            let member = self.lightest(next, shard).ok_or(ShardError::TooFewNodes)?;
            add_seat(next, shard, member);
        }
        let seats = next.shards[&shard].seats.clone();
        let leader = seats
            .iter()
            .map(|it| it.node)
            .min_by_key(|node| self.load(next, &|it| it.leader == *node));
        next.shards.insert(
            shard,
            Placement {
                founders: seats.clone(),
                seats,
                leader: leader.unwrap_or(0),
                epoch: 0,
            },
        );
        Ok(shard)
    }

    /// Nodes that could take a replica of the shard.
    fn candidates(&self, next: &Directory, shard: ShardId) -> impl Iterator<Item = Member> {
        let bytes = self.status(shard).map_or(0, |it| it.bytes);
        self.members.iter().copied().filter(move |member| {
            let has = |it: &&Placement| it.seats.iter().any(|seat| is_of(seat, member));
            let replicas = next.shards.values().filter(has).count();
            next.shards.get(&shard).filter(has).is_none()
                && self
                    .report(member.node.0)
                    .is_some_and(|it| replicas < it.replicas_max && bytes <= it.room)
        })
    }

    fn lightest(&self, next: &Directory, shard: ShardId) -> Option<Member> {
        self.candidates(next, shard)
            .min_by_key(|member| self.load(next, &|it| it.is_on(member.node.0)))
    }

    /// Idle shards count too, so that they are spread evenly.
    fn weight(&self, shard: ShardId) -> u64 {
        let rate = self.status(shard).map_or(0, |it| it.rate);
        self.directory
            .split_rate
            .map_or(1, |limit| 1 + limit / 8 + rate)
    }

    fn load(&self, next: &Directory, counts: &dyn Fn(&Placement) -> bool) -> u64 {
        next.shards
            .iter()
            .filter(|it| counts(it.1))
            .map(|it| self.weight(*it.0))
            .sum()
    }

    pub(super) fn advise(&self) -> Option<Directory> {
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

    /// Replaces replicas whose node was removed, has a new disk or stays silent, and deletes those that have left.
    fn repair(&self, shard: ShardId, placement: &Placement) -> Option<Directory> {
        let (voters, since) = (&self.status(shard)?.voters, self.plans_since?);
        let count = placement.staying().count();
        let is_silent = |seat: &&Seat| {
            let heard = self
                .reports
                .get(&seat.node)
                .map_or(since, |it| it.0.max(since));
            self.now >= heard + self.setup.absence
        };
        let lost = placement
            .staying()
            .find(|seat| !self.members.iter().any(|it| is_of(seat, it)));
        let failed = lost.or_else(|| placement.staying().find(is_silent));
        let spare = (failed.is_some() || count < SHARD_REPLICAS)
            .then(|| self.lightest(&self.directory, shard))
            .flatten();
        if spare.is_some() || lost.is_some() && count > 1 {
            let mut next = Directory::clone(&self.directory);
            spare.inspect(|member| add_seat(&mut next, shard, *member));
            failed.inspect(|seat| vacate(&mut next, shard, seat.number));
            return Some(next);
        }
        let has_moved = voters.len() == count
            && placement
                .staying()
                .all(|it| voters.contains(&it.number.into()));
        let mut next = (has_moved && count < placement.seats.len())
            .then(|| Directory::clone(&self.directory))?;
        next.shards
            .get_mut(&shard)?
            .seats
            .retain(|it| !it.is_leaving);
        Some(next)
    }

    fn next_transfer(&self) -> Option<Directory> {
        let directory =
            Some(&*self.directory).filter(|it| it.transfer.is_none() && it.owners != it.goal)?;
        let way = |block: usize| (directory.owners[block], directory.goal[block]);
        let mut ways: Vec<_> = (0..BLOCKS)
            .map(way)
            .filter(|(from, to)| from != to)
            .collect();
        ways.dedup();
        ways.into_iter().find_map(|(from, to)| {
            self.status(to)?;
            let block_bytes =
                self.status(from)?.bytes / blocks_of(&directory.owners, from).len() as u64 + 1;
            let has = |shard, node| {
                shard == FIRST
                    || directory
                        .shards
                        .get(&shard)
                        .is_some_and(|it| it.is_on(node))
            };
            let gaining = self
                .nodes()
                .filter(|node| has(to, *node) && !has(from, *node));
            let room = gaining
                .filter_map(|node| Some(self.report(node)?.room))
                .min()
                .unwrap_or(u64::MAX);
            let bytes = TRANSFER_BYTES
                .min(self.setup.quota / 8)
                .max(block_bytes)
                .min(room);
            let count = Some(bytes / block_bytes).filter(|count| *count > 0)?;
            let blocks = (0..BLOCKS)
                .filter(|it| way(*it) == (from, to))
                .take(count as usize)
                .collect();
            let transfer = Some(Transfer {
                number: directory.version + 1,
                from,
                to,
                blocks,
            });
            Some(Directory {
                transfer,
                ..directory.clone()
            })
        })
    }

    /// Splits the busiest shard, merges the two quietest, or moves a replica or a leader to a node with less load.
    fn balance(&self) -> Option<Directory> {
        let directory = &*self.directory;
        let limit = directory.split_rate?;
        if self.now < self.changed.max(self.plans_since?) + self.setup.calm
            || !directory.is_settled()
        {
            return None;
        }
        let rates = directory
            .wanted()
            .into_iter()
            .map(|it| Some((self.status(it)?.rate, it)));
        let mut rates: Vec<_> = rates.collect::<Option<_>>()?;
        rates.sort_unstable();
        let busy = rates.iter().rev().take_while(|it| it.0 > limit);
        let mut orders: Vec<_> = busy.map(|it| ShardOrder::Split(it.1)).collect();
        if let [(a, one), (b, other), ..] = rates[..]
            && a + b < limit / 4
            && self.status(one)?.bytes + self.status(other)?.bytes < self.setup.quota / 4
        {
            orders.push(ShardOrder::Merge {
                shard: one.max(other),
                into: one.min(other),
            });
        }
        let held = |node: &u8| self.load(directory, &|it| it.is_on(*node));
        let led = |node: &u8| self.load(directory, &|it| it.leader == *node);
        // A move has to gain more than the load wavers.
        let pays = |shard, from: u64, to: u64| 2 * from > 2 * to + 3 * self.weight(shard);
        orders.extend(directory.shards.iter().filter_map(|(&shard, placement)| {
            let from = placement.staying().map(|it| it.node).max_by_key(held)?;
            let to = self.lightest(directory, shard)?.node.0;
            pays(shard, held(&from), held(&to)).then_some(ShardOrder::Move { shard, from, to })
        }));
        orders
            .into_iter()
            .find_map(|order| self.after(order).ok())
            .or_else(|| {
                directory.shards.iter().find_map(|(&shard, placement)| {
                    let to = placement
                        .staying()
                        .map(|it| it.node)
                        .filter(|it| self.report(*it).is_some())
                        .min_by_key(led)?;
                    let mut next =
                        pays(shard, led(&placement.leader), led(&to)).then(|| directory.clone())?;
                    next.shards.get_mut(&shard)?.leader = to;
                    Some(next)
                })
            })
    }
}
