//! The two-phase commit coordinator, on the client's node.
//!
//! The participant with the highest shard ID is the primary. The others prepare; then a single entry on the primary
//! executes its part and records the decision; then the others commit. The coordinator stores nothing: if it dies, the
//! participants ask the primary (`recover`).
//!
//! There are no deadlocks: the first attempt prepares everywhere at once and waits only at the primary, and later ones
//! lock shard by shard. So a transaction waits only for a higher shard than those in which it has locks.

use super::hub::HubHandle;
use super::transactions::{Isolation, TransactionStage};
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::time::Instant;
use rayos_redis::entry::{EntryStamp, StoreEntry};
use rayos_redis::error::RedisError;
use rayos_redis::session::Failure;
use rayos_redis::sharding::{
    ShardId, ShardOperation, ShardResponse, TransactionId, TransactionPlan,
};

pub enum CommitVerdict {
    /// Carries the replies, unless some were lost in a leader change.
    Committed(Option<Vec<u8>>),
    Conflict,
    Refused(RedisError),
}

struct Attempt<'a> {
    handle: &'a HubHandle,
    /// The transaction's number in this node's table.
    number: u64,
    plan: TransactionPlan<'a>,
    since: Instant,
    is_first: bool,
    /// Shards that may have locks.
    locked: Vec<ShardId>,
}

impl HubHandle {
    /// Runs the first `count` commands as one transaction.
    pub fn transact(
        &self,
        entry: &StoreEntry<'_>,
        count: usize,
    ) -> impl Future<Output = Result<CommitVerdict, Failure>> {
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

    /// Commits transaction `number` and records the result in the table.
    pub async fn commit(
        &self,
        number: u64,
        entry: &StoreEntry<'_>,
        count: usize,
    ) -> Result<CommitVerdict, Failure> {
        let result = self.try_until_decided(number, entry, count).await;
        let (stage, reason) = match result {
            Ok(CommitVerdict::Committed(_)) => (TransactionStage::Committed, ""),
            Ok(CommitVerdict::Conflict) => {
                (TransactionStage::Aborted, "a key that it read has changed")
            }
            Ok(CommitVerdict::Refused(_)) => (TransactionStage::Aborted, "refused"),
            Err(Failure::Busy) => (TransactionStage::Aborted, "its keys stayed busy"),
            Err(Failure::NoLeader) => (TransactionStage::Aborted, "a shard has no leader"),
            Err(Failure::Unknown) => (
                TransactionStage::Unknown,
                "the deciding shard did not answer",
            ),
            Err(_) => (TransactionStage::Aborted, "a shard refused it"),
        };
        self.hub().end(number, stage, reason);
        result
    }

    async fn try_until_decided(
        &self,
        number: u64,
        entry: &StoreEntry<'_>,
        count: usize,
    ) -> Result<CommitVerdict, Failure> {
        let (since, mut is_first) = (self.now(), true);
        loop {
            let directory = self.directory();
            let plan = match TransactionPlan::new(entry, count, &directory) {
                Ok(plan) => plan,
                Err(rejection) => return Ok(CommitVerdict::Refused(rejection)),
            };
            let mut attempt = Attempt {
                handle: self,
                number,
                plan,
                since,
                is_first,
                locked: Vec::new(),
            };
            return Ok(match attempt.run().await? {
                ShardResponse::Committed => {
                    CommitVerdict::Committed(attempt.plan.join(self.random()))
                }
                ShardResponse::Conflict => CommitVerdict::Conflict,
                ShardResponse::Full => CommitVerdict::Refused(RedisError::Full),
                ShardResponse::TooLarge => CommitVerdict::Refused(RedisError::Other(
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
        let is_committed = match self.call(primary, &ShardOperation::Resolve(id)).await {
            Ok(ShardResponse::Committed) => true,
            Ok(ShardResponse::Aborted) => false,
            // A shard is deleted only when it holds no commit decisions, so treat the transaction as aborted.
            _ if self.directory().is_deleted(primary) => false,
            _ => return,
        };
        let result = self
            .call(shard, &ShardOperation::Finish { id, is_committed })
            .await;
        self.hub().counters.recovered += u64::from(result.is_ok());
    }

    /// Commits on all participants, so that the primary can forget its decision.
    pub async fn complete(self, primary: ShardId, id: TransactionId, others: Vec<ShardId>) {
        let responses = self
            .call_all(&others, &|_| ShardOperation::Finish {
                id,
                is_committed: true,
            })
            .await;
        if responses.iter().all(Result::is_ok) {
            // If this fails, the decision is completed again later.
            let _ = self.call(primary, &ShardOperation::Forget(id)).await;
        }
    }
}

impl Attempt<'_> {
    /// Returns `Committed`, or the reason for not committing.
    async fn run(&mut self) -> Result<ShardResponse, Failure> {
        let (handle, shards) = (self.handle, self.plan.participants());
        let Some((&primary, others)) = shards.split_last() else {
            return Ok(ShardResponse::Committed);
        };
        let set_stage = |number, stage| {
            handle
                .hub()
                .transactions
                .set_stage(number, stage, shards.len())
        };
        set_stage(self.number, TransactionStage::Preparing);
        if others.is_empty() {
            let response = handle
                .call(primary, &ShardOperation::Run(self.plan.work(primary)))
                .await?;
            return Ok(self.record_response(primary, response));
        }
        let Some(id) = handle.hub().next_attempt() else {
            return Ok(ShardResponse::Busy);
        };
        let decision = self.decide(id, &shards, primary, others).await;
        if decision == Err(Failure::Unknown) {
            return decision;
        }
        let is_committed = decision == Ok(ShardResponse::Committed);
        set_stage(
            self.number,
            if is_committed {
                TransactionStage::Committed
            } else {
                TransactionStage::RollingBack
            },
        );
        let recipients = if is_committed { others } else { &self.locked };
        let responses = handle
            .call_all(recipients, &|_| ShardOperation::Finish { id, is_committed })
            .await;
        if is_committed && responses.iter().all(Result::is_ok) {
            handle.hub().transactions.on_finished(primary, id);
            for (shard, response) in others.iter().zip(responses) {
                self.record_response(*shard, response?);
            }
        }
        decision
    }

    fn record_response(&mut self, shard: ShardId, response: ShardResponse) -> ShardResponse {
        let ShardResponse::Executed(replies) = response else {
            return response;
        };
        self.plan.on_replies(shard, replies.0);
        ShardResponse::Committed
    }

    async fn decide(
        &mut self,
        id: TransactionId,
        all: &[ShardId],
        primary: ShardId,
        others: &[ShardId],
    ) -> Result<ShardResponse, Failure> {
        let handle = self.handle;
        if self.plan.gathers()
            && let Some(rejection) = self.prepare(id, primary, all).await?
        {
            return Ok(rejection);
        }
        if let Some(rejection) = self.prepare(id, primary, others).await? {
            return Ok(rejection);
        }
        let finished = handle.hub().transactions.take_finished(primary);
        let decide = ShardOperation::Decide {
            id,
            others: others.into(),
            work: self.plan.work(primary),
            finished,
        };
        let response = handle.call_with_retry(primary, &decide, self.since).await?;
        Ok(self.record_response(primary, response))
    }

    /// Prepares on `shards`. Returns the first rejection, if any.
    async fn prepare(
        &mut self,
        id: TransactionId,
        primary: ShardId,
        shards: &[ShardId],
    ) -> Result<Option<ShardResponse>, Failure> {
        let (handle, wants_items) = (self.handle, self.plan.gathers());
        let operation = |shard| ShardOperation::Prepare {
            id,
            primary,
            work: self.plan.work(shard),
            wants_items,
        };
        let mut responses = Vec::new();
        if self.is_first {
            responses = handle.call_all(shards, &operation).await;
        }
        while let (Some(shard), None | Some(Ok(ShardResponse::Prepared { .. }))) =
            (shards.get(responses.len()), responses.last())
        {
            responses.push(
                handle
                    .call_with_retry(*shard, &operation(*shard), self.since)
                    .await,
            );
        }
        let (mut all, mut now_ms, mut result) = (Vec::new(), 0, Ok(None));
        for (shard, response) in shards.iter().zip(responses) {
            match response {
                Ok(ShardResponse::Prepared { items, clock }) => {
                    all.extend(items.0);
                    now_ms = clock.max(now_ms);
                    self.locked.push(*shard);
                }
                // Nothing was decided. If the shard has prepared, it asks the primary later.
                Err(Failure::Unknown) => result = Ok(Some(ShardResponse::Aborted)),
                rejection => result = rejection.map(Some),
            }
        }
        if wants_items && result == Ok(None) {
            let (seed, quota) = (handle.random(), handle.view().config.quota);
            self.plan
                .compute(
                    &all,
                    EntryStamp {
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
