//! Two-phase commit, from the side of the node that has the client.
//!
//! The participant with the highest number is the primary. The others prepare; then one entry of the primary runs its
//! work and is the decision; then the others commit. The coordinator stores nothing: if it dies, the participants ask
//! the primary (`recover`).
//!
//! There are no deadlocks: the first attempt prepares everywhere at once and waits only at the primary, and later ones
//! lock shard by shard. So a transaction waits only for a higher shard than those in which it has locks.

use super::hub::Link;
use super::transactions::{Isolation, Stage};
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::time::Instant;
use rayos_redis::entry::{Entry, Stamp};
use rayos_redis::refusal::Refusal;
use rayos_redis::session::Failure;
use rayos_redis::sharding::{Answer, Operation, Plan, ShardId, TransactionId};

pub enum Verdict {
    /// With the replies, unless some were lost with a leader.
    Committed(Option<Vec<u8>>),
    Conflict,
    Refused(Refusal),
}

struct Attempt<'a> {
    link: &'a Link,
    /// Of the transaction in this node's table.
    number: u64,
    plan: Plan<'a>,
    since: Instant,
    is_first: bool,
    /// Shards that may have locks.
    locked: Vec<ShardId>,
}

impl Link {
    /// Runs the first `count` commands as one transaction.
    pub fn transact(
        &self,
        entry: &Entry<'_>,
        count: usize,
    ) -> impl Future<Output = Result<Verdict, Failure>> {
        Box::pin(async move {
            let since = self.now();
            loop {
                let number = self.hub().begin(Isolation::Serializable, None);
                match number {
                    Some(number) => return self.commit(number, entry, count).await,
                    None => self.back_off(since).await?,
                }
            }
        })
    }

    /// Commits a transaction of the table, and ends it there.
    pub async fn commit(
        &self,
        number: u64,
        entry: &Entry<'_>,
        count: usize,
    ) -> Result<Verdict, Failure> {
        let result = self.try_until_decided(number, entry, count).await;
        let (stage, reason) = match result {
            Ok(Verdict::Committed(_)) => (Stage::Committed, ""),
            Ok(Verdict::Conflict) => (Stage::Aborted, "a key that it read has changed"),
            Ok(Verdict::Refused(_)) => (Stage::Aborted, "refused"),
            Err(Failure::Busy) => (Stage::Aborted, "its keys stayed busy"),
            Err(Failure::NoLeader) => (Stage::Aborted, "a shard has no leader"),
            Err(Failure::Unknown) => (Stage::Unknown, "the deciding shard did not answer"),
            Err(_) => (Stage::Aborted, "a shard refused it"),
        };
        self.hub().end(number, stage, reason);
        result
    }

    async fn try_until_decided(
        &self,
        number: u64,
        entry: &Entry<'_>,
        count: usize,
    ) -> Result<Verdict, Failure> {
        let (since, mut is_first) = (self.now(), true);
        loop {
            let directory = self.directory();
            let plan = match Plan::new(entry, count, &directory) {
                Ok(plan) => plan,
                Err(refusal) => return Ok(Verdict::Refused(refusal)),
            };
            let mut attempt = Attempt {
                link: self,
                number,
                plan,
                since,
                is_first,
                locked: Vec::new(),
            };
            return Ok(match attempt.run().await? {
                Answer::Committed => Verdict::Committed(attempt.plan.join(self.random())),
                Answer::Conflict => Verdict::Conflict,
                Answer::Full => Verdict::Refused(Refusal::Full),
                Answer::TooLarge => Verdict::Refused(Refusal::Other(
                    "CROSSSLOT the values are too large to combine across shards; give their keys the same {tag}",
                )),
                _ => {
                    is_first = false;
                    self.back_off(since).await?;
                    continue;
                }
            });
        }
    }

    /// Ends a transaction that has been prepared in `shard` for too long.
    pub async fn recover(self, shard: ShardId, id: TransactionId, primary: ShardId) {
        let is_committed = match self.call(primary, &Operation::Resolve(id)).await {
            Ok(Answer::Committed) => true,
            Ok(Answer::Aborted) => false,
            // A shard is deleted only when it has no decisions.
            _ if self.directory().is_gone(primary) => false,
            _ => return,
        };
        let result = self
            .call(shard, &Operation::Finish { id, is_committed })
            .await;
        self.hub().counters.recovered += u64::from(result.is_ok());
    }

    /// Has all participants commit, so that the primary can forget its decision.
    pub async fn complete(self, primary: ShardId, id: TransactionId, others: Vec<ShardId>) {
        let answers = self
            .call_all(&others, &|_| Operation::Finish {
                id,
                is_committed: true,
            })
            .await;
        if answers.iter().all(Result::is_ok) {
            // A decision that stays is completed again.
            let _ = self.call(primary, &Operation::Forget(id)).await;
        }
    }
}

impl Attempt<'_> {
    /// Returns `Committed`, or why not.
    async fn run(&mut self) -> Result<Answer, Failure> {
        let (link, shards) = (self.link, self.plan.participants());
        let Some((&primary, others)) = shards.split_last() else {
            return Ok(Answer::Committed);
        };
        let enter = |number, stage| link.hub().transactions.enter(number, stage, shards.len());
        enter(self.number, Stage::Preparing);
        if others.is_empty() {
            let answer = link
                .call(primary, &Operation::Run(self.plan.work(primary)))
                .await?;
            return Ok(self.take(primary, answer));
        }
        let Some(id) = link.hub().next_attempt() else {
            return Ok(Answer::Busy);
        };
        let decision = self.decide(id, &shards, (primary, others)).await;
        if decision == Err(Failure::Unknown) {
            return decision;
        }
        let is_committed = decision == Ok(Answer::Committed);
        enter(
            self.number,
            if is_committed {
                Stage::Committed
            } else {
                Stage::RollingBack
            },
        );
        let told = if is_committed { others } else { &self.locked };
        let answers = link
            .call_all(told, &|_| Operation::Finish { id, is_committed })
            .await;
        if is_committed && answers.iter().all(Result::is_ok) {
            link.hub().transactions.on_finished(primary, id);
            for (shard, answer) in others.iter().zip(answers) {
                self.take(*shard, answer?);
            }
        }
        decision
    }

    fn take(&mut self, shard: ShardId, answer: Answer) -> Answer {
        let Answer::Executed(replies) = answer else {
            return answer;
        };
        self.plan.on_replies(shard, replies.0);
        Answer::Committed
    }

    async fn decide(
        &mut self,
        id: TransactionId,
        all: &[ShardId],
        (primary, others): (ShardId, &[ShardId]),
    ) -> Result<Answer, Failure> {
        let link = self.link;
        if self.plan.gathers()
            && let Some(refusal) = self.prepare(id, primary, all).await?
        {
            return Ok(refusal);
        }
        if let Some(refusal) = self.prepare(id, primary, others).await? {
            return Ok(refusal);
        }
        let finished = link.hub().transactions.take_finished(primary);
        let decide = Operation::Decide {
            id,
            others: others.into(),
            work: self.plan.work(primary),
            finished,
        };
        let answer = link.insist(primary, &decide, self.since).await?;
        Ok(self.take(primary, answer))
    }

    /// Returns the first refusal.
    async fn prepare(
        &mut self,
        id: TransactionId,
        primary: ShardId,
        shards: &[ShardId],
    ) -> Result<Option<Answer>, Failure> {
        let (link, wants_items) = (self.link, self.plan.gathers());
        let operation = |shard| Operation::Prepare {
            id,
            primary,
            work: self.plan.work(shard),
            wants_items,
        };
        let mut answers = Vec::new();
        if self.is_first {
            answers = link.call_all(shards, &operation).await;
        }
        while let (Some(shard), None | Some(Ok(Answer::Prepared { .. }))) =
            (shards.get(answers.len()), answers.last())
        {
            answers.push(link.insist(*shard, &operation(*shard), self.since).await);
        }
        let (mut all, mut now_ms, mut result) = (Vec::new(), 0, Ok(None));
        for (shard, answer) in shards.iter().zip(answers) {
            match answer {
                Ok(Answer::Prepared { items, clock }) => {
                    all.extend(items.0);
                    now_ms = clock.max(now_ms);
                    self.locked.push(*shard);
                }
                // Nothing was decided. If the shard has prepared, it asks the primary later.
                Err(Failure::Unknown) => result = Ok(Some(Answer::Aborted)),
                refusal => result = refusal.map(Some),
            }
        }
        if wants_items && result == Ok(None) {
            let (seed, quota) = (link.random(), link.view().setup.quota);
            self.plan
                .compute(
                    &all,
                    Stamp {
                        now_ms,
                        seed,
                        quota,
                    },
                )
                .ok_or(Failure::Busy)?;
        }
        result
    }
}
