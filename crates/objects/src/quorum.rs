//! Reads and writes blocks at a majority of their replicas.
//!
//! Each block is a single-writer register after Attiya, Bar-Noy and Dolev: a write takes one round. A read takes one,
//! too, unless the replicas differ; then it writes the newest version back before it answers.
//! Invariant: the answers that make a quorum come from one round, and so from one epoch.

use crate::DISTSTORE_TRANSFERS_MAX;
use crate::chunk::{BLOCK_BYTES, Blocks, Span, shard_of};
use crate::error::{Outcome, StoreError};
use crate::map::{Map, Member, Shard};
use crate::node::{Node, PATIENCE};
use crate::peer::{Contents, Message, Operation, Refusal, Request, Response};
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::mem::take;
use rayos_base::oneshot::{Answer, question};
use rayos_base::time::{Duration, Instant};

/// Later answers do not count. Calls to a node that falls silent end sooner.
pub const ROUND: Duration = Duration::from_secs(5);
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// Requests to the replicas of a shard.
pub struct Round {
    node: Node,
    pub map: Rc<Map>,
    shard: usize,
    deadline: Instant,
    waiting: Vec<(Member, Answer<Response>)>,
    pub answers: Vec<(Member, Contents)>,
    refusals: Vec<Refusal>,
}

/// How many replicas a read needs.
#[derive(Clone, Copy)]
pub enum Source {
    Majority,
    Any,
    /// Any that has the blocks of this epoch: those of objects never change.
    Epoch(u64),
}

impl Round {
    pub fn new(node: &Node, chunk: u64) -> Self {
        Self {
            node: node.clone(),
            map: node.map(),
            shard: shard_of(chunk),
            deadline: node.now() + ROUND,
            waiting: Vec::new(),
            answers: Vec::new(),
            refusals: Vec::new(),
        }
    }

    pub fn shard(&self) -> &Shard {
        &self.map.shards[self.shard]
    }

    /// The members that are up, this node first.
    pub fn sources(&self) -> Vec<Member> {
        let mut sources: Vec<_> = self
            .shard()
            .members
            .iter()
            .copied()
            .filter(|it| self.node.is_up(*it))
            .collect();
        if let Some(own) = sources.iter().position(|it| it.node == self.node.number) {
            sources.rotate_left(own);
        }
        sources
    }

    pub fn ask(&mut self, member: Member, operation: Operation) {
        self.waiting
            .push((member, self.node.call(member, self.map.epoch, operation)));
    }

    pub fn ask_all(&mut self, operation: &dyn Fn(Member) -> Operation) {
        for member in self.map.clone().shards[self.shard].holders() {
            self.ask(member, operation(member));
        }
    }

    /// Waits until the answers are enough, or no more will come; says which.
    pub async fn collect(&mut self, is_enough: &dyn Fn(&Self) -> bool) -> bool {
        let (node, deadline) = (self.node.clone(), self.deadline);
        while !is_enough(self) {
            let has_come = || self.waiting.iter().position(|(_, it)| it.has_come());
            if self.waiting.is_empty() {
                return false;
            }
            let Some(at) = node
                .until(deadline, has_come)
                .await
                .filter(|_| node.now() < deadline)
            else {
                return false;
            };
            let (member, answer) = self.waiting.remove(at);
            match answer
                .take()
                .and_then(Result::ok)
                .unwrap_or(Err(Refusal::Unavailable))
            {
                Ok(contents) => self.answers.push((member, contents)),
                Err(refusal) => self.refusals.push(refusal),
            }
        }
        true
    }

    /// Waits for all replicas, and notes it if the comparison leaves one out.
    pub async fn collect_comparison(&mut self) {
        self.collect(&|_| false).await;
        let shard = self.shard();
        // A damaged chunk has nothing to give.
        let damaged = self.refusals.iter().filter(|it| **it == Refusal::Damaged);
        let is_one_silent = self.answers.len() + damaged.count() < shard.holders().count();
        // Only members are compared with.
        let is_one_new = shard
            .moving
            .is_some_and(|it| Some(it.to) != self.node.member());
        if is_one_silent || is_one_new {
            self.node.state().partly_compared.set(self.shard, true);
        }
    }

    pub fn answer_of(&self, member: Member) -> Option<&Contents> {
        self.answers
            .iter()
            .find(|(it, _)| *it == member)
            .map(|(_, contents)| contents)
    }

    fn has_quorum(&self) -> bool {
        self.shard().is_quorum(&|it| self.answer_of(it).is_some())
    }

    pub fn is_unanimous(&self) -> bool {
        let mut holders = self.shard().holders();
        holders.all(|it| self.answer_of(it).is_some())
    }

    pub fn is_covered(&self) -> bool {
        self.shard().is_covered(&|it| self.answer_of(it).is_some())
    }

    /// The newest version of each block, if an answer with data has it.
    pub fn take_newest(&mut self, span: Span) -> Option<Blocks> {
        let answers = self.answers.iter_mut().map(|(_, it)| &mut it.blocks);
        let mut with_data = answers.filter(|it| it.stamps.len() == span.count && it.has_data());
        let first = with_data.next()?;
        let mut newest = Blocks {
            stamps: first.stamps.clone(),
            data: take(&mut first.data),
        };
        for other in with_data {
            newest.merge(0, other);
        }
        let mut pairs = self
            .answers
            .iter()
            .flat_map(|(_, it)| it.blocks.stamps.iter().zip(&newest.stamps));
        pairs.all(|(other, taken)| other <= taken).then_some(newest)
    }

    /// Waits for the last replicas of a write, so that they do not fall behind, and notes those that have missed it.
    pub async fn finish(&mut self) {
        let (node, now) = (self.node.clone(), self.node.now());
        let is_slow = |member: &Member| {
            node.state()
                .peers
                .get(&member.node)
                .is_some_and(|it| now < it.slow_until)
        };
        if !self
            .collect(&|round| round.waiting.iter().all(|it| is_slow(&it.0)))
            .await
        {
            for (member, _) in self.waiting.iter().filter(|it| it.0.node != node.number) {
                node.state().peer(member.node).slow_until = now + PATIENCE;
            }
        }
        for member in self
            .shard()
            .holders()
            .filter(|it| self.answer_of(*it).is_none())
        {
            let mut state = self.node.state();
            match member.node == self.node.number {
                true => state.own.behind.set(self.shard, true),
                false => state.peer(member.node).missed.set(self.shard, true),
            }
        }
    }

    /// Pauses before the next round, unless that is hopeless.
    async fn retry(&self, deadline: Instant) -> Outcome<()> {
        let blocks_majority = |refusal| {
            2 * self.refusals.iter().filter(|it| **it == refusal).count()
                >= self.shard().holders().count().max(1)
        };
        match self.node.now() >= deadline {
            _ if blocks_majority(Refusal::Full) => return Err(StoreError::Full),
            true if blocks_majority(Refusal::Damaged) => return Err(StoreError::Lost),
            true => return Err(StoreError::NoQuorum),
            false => self.node.state().counters.retries += 1,
        }
        self.node.pause(RETRY_AFTER).await;
        Ok(())
    }
}

impl Node {
    /// The answer is cancelled if the member is down, or goes down.
    pub fn call(&self, member: Member, epoch: u64, operation: Operation) -> Answer<Response> {
        let request = Request {
            epoch,
            disk: member.disk,
            operation,
        };
        if Some(member) == self.member() {
            return self.spawn(async move |node| node.serve(request).await);
        }
        let ((reply, answer), is_up, mut state) = (question(), self.is_up(member), self.state());
        let call = state.unique();
        if is_up && state.send(member.node, Message::Request(call, request)) {
            state.peer(member.node).calls.push((call, reply));
        }
        answer
    }

    pub async fn transfer_slot(&self, is_write: bool) -> Outcome<Rc<()>> {
        let slot = self.until(self.now() + PATIENCE, || {
            let mut state = self.state();
            state.used_at = state.now;
            if is_write {
                &state.writes
            } else {
                &state.reads
            }
            .take(DISTSTORE_TRANSFERS_MAX)
        });
        slot.await.ok_or(StoreError::NoQuorum)
    }

    /// Writes until a majority has the blocks; the caller finishes the round. `permits` judges the map of each round.
    /// `on_first` hears of a first copy, and says whether the write must never be given up from now on.
    pub async fn replicate(
        &self,
        span: Span,
        blocks: &Blocks,
        permits: &dyn Fn(&Map) -> Outcome<()>,
        on_first: &mut dyn FnMut() -> bool,
    ) -> Outcome<Round> {
        let mut deadline = self.now() + PATIENCE;
        loop {
            let mut round = Round::new(self, span.chunk);
            permits(&round.map)?;
            round.ask_all(&|_| Operation::Write(span, blocks.clone()));
            if round.collect(&|it| !it.answers.is_empty()).await && on_first() {
                deadline = Instant::FAR_FUTURE;
            }
            if round.collect(&Round::has_quorum).await {
                return Ok(round);
            }
            round.finish().await;
            round.retry(deadline).await?;
        }
    }

    pub fn read(&self, span: Span, source: Source) -> Answer<Outcome<Blocks>> {
        self.spawn(async move |node| {
            let _slot = node.transfer_slot(false).await?;
            let result = match source {
                Source::Majority => node.read_majority(span).await,
                Source::Any => node.read_one(span, None).await,
                Source::Epoch(epoch) => node.read_one(span, Some(epoch)).await,
            };
            match &result {
                Ok(blocks) => node.state().counters.read_bytes += blocks.data.len() as u64,
                Err(_) => node.state().counters.failed += 1,
            }
            result
        })
    }

    async fn read_majority(&self, span: Span) -> Outcome<Blocks> {
        let (deadline, mut is_first) = (self.now() + PATIENCE, true);
        loop {
            // Usually the replicas agree, and one copy of the data is enough.
            let mut round = Round::new(self, span.chunk);
            let source = round
                .sources()
                .first()
                .copied()
                .filter(|_| take(&mut is_first));
            round.ask_all(&|member| Operation::Read {
                span,
                with_data: source.is_none_or(|it| it == member),
            });
            let is_enough = |it: &Round| {
                it.has_quorum() && it.waiting.iter().all(|(member, _)| Some(*member) != source)
            };
            if round.collect(&is_enough).await
                && let Some(newest) = round.take_newest(span)
            {
                let has_it = |member| {
                    round
                        .answer_of(member)
                        .is_some_and(|it| it.blocks.stamps == newest.stamps)
                };
                if !round.shard().is_quorum(&has_it) {
                    self.replicate(span, &newest, &|_| Ok(()), &mut || false)
                        .await?
                        .finish()
                        .await;
                }
                return Ok(newest);
            }
            if source.is_none() {
                round.retry(deadline).await?;
            }
        }
    }

    async fn read_one(&self, span: Span, epoch: Option<u64>) -> Outcome<Blocks> {
        let deadline = self.now() + PATIENCE;
        loop {
            let (all, mut lacking) = (Round::new(self, span.chunk), 0);
            for source in all.sources() {
                let mut round = Round::new(self, span.chunk);
                round.ask(
                    source,
                    Operation::Read {
                        span,
                        with_data: true,
                    },
                );
                round.collect(&|_| false).await;
                match round.take_newest(span) {
                    Some(blocks)
                        if epoch.is_none_or(|epoch| {
                            blocks.stamps.iter().all(|it| it.epoch == epoch)
                        }) =>
                    {
                        return Ok(blocks);
                    }
                    Some(_) => lacking += 1,
                    None => lacking += usize::from(round.refusals == [Refusal::Damaged]),
                }
            }
            if lacking == all.shard().members.len() && all.map.epoch == self.map().epoch {
                return Err(StoreError::Lost);
            }
            all.retry(deadline).await?;
        }
    }

    pub fn count_write(&self, is_done: bool, span: Span) {
        let counters = &mut self.state().counters;
        match is_done {
            true => counters.written_bytes += (span.count * BLOCK_BYTES) as u64,
            false => counters.failed += 1,
        }
    }
}
