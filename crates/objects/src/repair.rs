//! Brings this node's replicas up to date: new, stale and damaged ones.
//!
//! A new member compares every chunk with enough old members to meet each majority. That also makes them refuse writers
//! that do not know of the move; all others write to the new member themselves. An old member that may have missed writes
//! skips the objects that all replicas have confirmed.
//!
//! Replicas only fetch. A write that was never answered may be on a single one, so a comparison that has left one out is
//! repeated when all are there.

use crate::catalog::{Space, object_at};
use crate::chunk::{Span, stripes};
use crate::map::{Member, Move};
use crate::node::Node;
use crate::peer::Operation;
use crate::quorum::{ROUND, Round};
use alloc::vec::Vec;
use core::mem::take;
use core::ops::Range;
use rayos_base::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Each new map makes some requests start again.
const COMMIT_EVERY: Duration = Duration::from_secs(2);
/// Chunks that are copied at a time.
const COPIES: usize = 4;
const TRIES: usize = 3;
/// Doublings of the pause while shards cannot be repaired.
const BACKOFF_MAX: u32 = 4;

impl Node {
    pub async fn keep_shards(self) {
        let (mut epoch, mut failures) = (0, 0);
        loop {
            self.pause(Duration::from_millis(LOOK_EVERY.as_millis() << failures))
                .await;
            self.resume_comparisons();
            let (own, now_epoch) = (self.state().own, self.map().epoch);
            let has_work = own.behind.count() + own.unscrubbed.count() > 0
                || epoch != now_epoch
                || self.has_archived();
            if has_work && own.disk.is_some_and(|it| it.is_writable) {
                (epoch, failures) = match self.visit_shards().await {
                    Some(true) => (now_epoch, 0),
                    _ => (0, BACKOFF_MAX.min(failures + 1)),
                };
                let own = &mut self.state().own;
                own.behind.add(take(&mut own.syncing));
            }
        }
    }

    /// A late write or repair can bring back a shard that was dropped.
    fn has_archived(&self) -> bool {
        let (map, stored) = (self.map(), self.state().own.stored);
        let mut shards = map.shards.iter().enumerate();
        shards.any(|(index, shard)| stored.has(index) && !shard.is_on(self.number))
    }

    /// Repeats the comparisons that have left out a replica, if all are there now.
    fn resume_comparisons(&self) {
        let (map, partly) = (self.map(), self.state().partly_compared);
        for (index, shard) in map.shards.iter().enumerate() {
            if partly.has(index)
                && shard.moving.is_none()
                && shard.members.iter().all(|it| self.is_fit(*it))
            {
                let mut state = self.state();
                state.partly_compared.set(index, false);
                state.own.behind.set(index, true);
            }
        }
    }

    /// Says whether nothing is left to do.
    async fn visit_shards(&self) -> Option<bool> {
        // In this order: the list of extents must be newer than the reasons to look at them.
        let (map, member, before) = (self.map(), self.member()?, self.state().own);
        self.state().own.syncing = before.behind;
        self.state().own.behind = Default::default();
        self.refresh().await.ok()?;
        let space = self.look_up(Space::of).await.ok()?;
        let (mut moved, mut commit_at, mut is_done) = (Vec::new(), self.now() + COMMIT_EVERY, true);
        for (index, shard) in map.shards.iter().enumerate() {
            let (moving, scrubs) = (
                shard.moving.filter(|it| it.to == member),
                before.unscrubbed.has(index),
            );
            let visited = match shard.is_on(self.number) {
                false => self.drop_shard(index, &space.used).await,
                true if moving.is_some() || scrubs => {
                    self.sync_shard(member, index, &space.used, scrubs).await
                }
                true if before.behind.has(index) => {
                    self.sync_shard(member, index, &space.unconfirmed, false)
                        .await
                }
                true => true,
            };
            is_done &= visited;
            if visited {
                moved.extend(moving.map(|it| (index, it)));
                let own = &mut self.state().own;
                own.syncing.set(index, false);
                own.unscrubbed
                    .set(index, own.unscrubbed.has(index) && !scrubs);
            }
            if self.now() >= commit_at {
                self.finish_moves(take(&mut moved)).await?;
                commit_at = self.now() + COMMIT_EVERY;
            }
        }
        self.finish_moves(moved).await.map(|()| is_done)
    }

    async fn finish_moves(&self, moved: Vec<(usize, Move)>) -> Option<()> {
        let edit = self.edit_map(move |map| {
            for (index, moving) in &moved {
                if map.shards[*index].moving == Some(*moving) {
                    map.shards[*index].finish_move();
                }
            }
            Ok(())
        });
        edit.await.ok()
    }

    async fn drop_shard(&self, shard: usize, used: &[Range<u64>]) -> bool {
        if self.state().own.stored.has(shard) {
            for stripe in stripes(used, shard) {
                if self
                    .discard(stripe, &|map| !map.shards[shard].is_on(self.number))
                    .await
                    .is_none()
                {
                    return false;
                }
            }
            self.state()
                .own
                .stored
                .set(shard, self.map().shards[shard].is_on(self.number));
        }
        true
    }

    async fn sync_shard(
        &self,
        own: Member,
        shard: usize,
        ranges: &[Range<u64>],
        checks_data: bool,
    ) -> bool {
        let mut is_whole = true;
        for stripe in stripes(ranges, shard) {
            if !self.map().shards[shard].is_covered(&|it| self.is_up(it)) {
                return false;
            }
            let (began, mut tries) = (self.now(), 0);
            while tries < TRIES
                && self.sync_stripe(own, stripe.clone(), checks_data).await != Some(true)
            {
                tries += 1;
                self.pause(Duration::from_millis(50)).await;
            }
            is_whole &= tries < TRIES;
            // Users get at least half of the time.
            if self
                .map()
                .nodes
                .keys()
                .any(|it| self.heartbeat_of(*it).is_some_and(|it| it.has_users))
            {
                self.pause(self.now().since(began)).await;
            }
        }
        is_whole
    }

    async fn sync_stripe(
        &self,
        own: Member,
        chunks: Range<u64>,
        checks_data: bool,
    ) -> Option<bool> {
        let mut round = Round::new(self, chunks.start);
        round.ask_all(&|it| Operation::Digest {
            chunks: chunks.clone(),
            checks_data: checks_data && it == own,
        });
        round.collect_comparison().await;
        let digests = &round.answer_of(own).filter(|_| round.is_covered())?.digests;
        let others = || {
            round
                .shard()
                .members
                .iter()
                .filter_map(|it| round.answer_of(*it))
        };
        let differs = |at: usize| {
            digests[at].is_some() && others().any(|it| it.digests.get(at) != digests.get(at))
        };
        let different: Vec<_> = chunks
            .clone()
            .filter(|it| differs((it - chunks.start) as usize))
            .collect();
        // `repair_damage` replaces damaged chunks.
        let mut is_whole = digests.iter().all(Option::is_some);
        for group in different.chunks(COPIES) {
            let copies = group
                .iter()
                .map(|&chunk| self.spawn(async move |node| node.copy(own, chunk, false).await));
            for copy in copies.collect::<Vec<_>>() {
                is_whole &= self.wait(copy).await.flatten().is_some();
            }
        }
        Some(is_whole)
    }

    /// Fetches what other replicas have of a chunk and this one lacks.
    async fn copy(&self, own: Member, chunk: u64, replaces: bool) -> Option<()> {
        let mut round = Round::new(self, chunk);
        round.ask_all(&|_| Operation::Read {
            span: Span::whole(chunk),
            with_data: false,
        });
        round.collect_comparison().await;
        let used = round.answers.iter().map(|(_, it)| it.blocks.used()).max()?;
        if !round.is_covered() && !self.has_final_version(&round, chunk).await? {
            return None;
        }
        let span = if replaces {
            Span::whole(chunk)
        } else {
            Span {
                chunk,
                first: 0,
                count: used,
            }
        };
        let is_current = |member| {
            let stamps = round.answer_of(member).map(|it| &it.blocks.stamps);
            stamps.is_some_and(|stamps| {
                round
                    .answers
                    .iter()
                    .flat_map(|(_, it)| it.blocks.stamps.iter().zip(stamps))
                    .all(|(other, its)| other <= its)
            })
        };
        if is_current(own) {
            return Some(());
        }
        let read = Operation::Read {
            span,
            with_data: true,
        };
        match round.sources().into_iter().find(|it| is_current(*it)) {
            Some(source) => round.ask(source, read),
            None => round.ask_all(&|_| read.clone()),
        }
        round.collect(&|_| false).await;
        let write = if replaces {
            Operation::Replace
        } else {
            Operation::Write
        };
        let newest = round.take_newest(span)?;
        self.wait(self.call(own, round.map.epoch, write(span, newest)))
            .await?
            .ok()?;
        self.state().counters.copied += 1;
        Some(())
    }

    /// An object's chunk is written once, so any copy is the newest; but an answer may be what an earlier owner has left.
    async fn has_final_version(&self, round: &Round, chunk: u64) -> Option<bool> {
        let answers = round.answers.iter();
        let epoch = answers
            .filter_map(|(_, it)| Some(it.blocks.stamps.first()?.epoch))
            .max()?;
        self.refresh().await.ok()?;
        let object = self.look_up(move |catalog| object_at(catalog, chunk));
        let (object, map) = (object.await.ok()?, self.map());
        let mut volumes = map.volumes.values();
        Some(match object {
            Some(extent) => extent.epoch == epoch,
            // Any contents will do for a free chunk.
            None => !volumes.any(|it| it.extent.chunks().contains(&chunk)),
        })
    }

    pub async fn repair_damage(self) {
        loop {
            let now = self.now();
            let due = self
                .state()
                .damaged
                .iter_mut()
                .find(|(_, at)| **at <= now)
                .map(|(chunk, at)| {
                    *at = now + ROUND;
                    *chunk
                });
            match due.zip(self.member()) {
                Some((chunk, own)) => drop(self.copy(own, chunk, true).await),
                None => self.pause(LOOK_EVERY).await,
            }
        }
    }
}
