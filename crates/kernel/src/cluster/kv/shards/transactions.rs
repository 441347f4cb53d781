//! Transactions that this node coordinates: two-phase commit and `DTXN`.
//!
//! The participant with the highest shard ID is the primary. First the other participants prepare. Then a single entry
//! on the primary executes the primary's part and records the decision. Finally the other participants commit. The
//! coordinator stores nothing, so if it dies, the participants ask the primary (`resolve_prepared`).
//!
//! Deadlock is impossible, because a transaction waits only for a shard whose ID is higher than those of all shards in
//! which it holds locks. The first attempt prepares on all shards at once and waits only at the primary. Later attempts
//! lock one shard at a time.
//!
//! `DTXN` buffers writes on this node until the commit. A serializable transaction also records the versions that it
//! has read, and commits only if they are still current.

use super::hub::SharedShardHub;
use super::router::{error_reply, reply};
use super::{DTXN_BYTES_MAX, DTXN_LOG_MAX, DTXN_MAX, ShardHub};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::share::has_share_left;
use rayos_base::time::{Duration, Instant};
use rayos_redis::arguments::Arguments;
use rayos_redis::clients::ClientId;
use rayos_redis::entry::{EntryBuilder, EntryStamp, StoreEntry, WatchedKey};
use rayos_redis::error::RedisError;
use rayos_redis::resp::RespVersion;
use rayos_redis::session::BatchFailure;
use rayos_redis::sharding::{
    ShardId, ShardOperation, ShardResponse, TransactionId, TransactionPlan,
};

/// The idle timeout of a transaction. It allows time for a person to type, which is harmless because an open
/// transaction holds no locks.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

const NOT_OPEN: RedisError = RedisError::Other("ERR no such open transaction; see dtxn log");
const TOO_MANY: RedisError =
    RedisError::Other("TRYAGAIN too many transactions are open; see dtxn list");
const TOO_LARGE: RedisError = RedisError::Other("ERR the transaction is too large and was aborted");
const CONFLICT: RedisError =
    RedisError::Other("CONFLICT a key that the transaction read has changed; begin again");
/// Per-key overhead in a transaction's buffer.
const KEY_OVERHEAD_BYTES: usize = 64;

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum Isolation {
        ReadUncommitted => "read-uncommitted",
        ReadCommitted => "read-committed",
        Serializable => "serializable",
    }
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum TransactionStage {
        Pending => "pending",
        Preparing => "preparing",
        RollingBack => "rolling back",
        Committed => "committed",
        Aborted => "aborted",
        /// The shards know the outcome, but this node got no response.
        Unknown => "unknown",
    }
}

#[derive(Clone, Copy)]
pub struct TransactionSummary {
    pub number: u64,
    pub isolation: Isolation,
    pub stage: TransactionStage,
    pub participants: usize,
    pub began: Instant,
    pub reason: &'static str,
}

/// The read and write sets of an interactive transaction.
#[derive(Default)]
pub(super) struct TransactionBuffer {
    /// The client that owns the transaction, or `None` if it was opened in a shell. All shell sessions share their
    /// transactions.
    pub client: Option<ClientId>,
    /// The user whose share the transaction counts towards. `None` may use the reserve.
    pub user: Option<String>,
    pub database: u8,
    pub last_used: Instant,
    pub bytes: usize,
    pub reads: BTreeMap<Vec<u8>, u64>,
    pub writes: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

pub(super) struct Transaction {
    pub summary: TransactionSummary,
    pub buffer: Option<TransactionBuffer>,
}

#[derive(Default)]
pub(super) struct TransactionTable {
    pub open: BTreeMap<u64, Transaction>,
    pub refused: u64,
    log: VecDeque<TransactionSummary>,
    last_number: u64,
    attempts: u64,
    /// The finished transactions whose commit decision the primary shard may now delete. They are sent to that shard
    /// with the next decision.
    finished: Vec<(ShardId, TransactionId)>,
}

impl TransactionTable {
    fn has_room_for(&self, user: &str) -> bool {
        let buffers = self.open.values().filter_map(|it| it.buffer.as_ref());
        let holders = buffers.map(|it| it.user.as_deref());
        has_share_left(DTXN_MAX, holders, &Some(user))
    }

    pub(super) fn on_finished(&mut self, primary: ShardId, id: TransactionId) {
        if self.finished.len() == 2 * DTXN_MAX {
            self.finished.remove(0);
        }
        self.finished.push((primary, id));
    }

    pub(super) fn take_finished(&mut self, primary: ShardId) -> Vec<TransactionId> {
        self.finished
            .extract_if(.., |(shard, _)| *shard == primary)
            .map(|(_, id)| id)
            .collect()
    }
}

const fn to_redis_error(failure: BatchFailure) -> RedisError {
    RedisError::Other(failure.text())
}

/// A transaction's number, and the calling client (`None` for the shell).
#[derive(Clone, Copy)]
struct Handle {
    number: u64,
    client: Option<ClientId>,
}

impl ShardHub {
    pub fn active_transactions(&self) -> impl Iterator<Item = &TransactionSummary> {
        self.transactions.open.values().map(|it| &it.summary)
    }

    pub fn ended_transactions(&self) -> impl Iterator<Item = &TransactionSummary> {
        self.transactions.log.iter()
    }

    /// Opens a transaction. Interactive transactions have their own limit, so they cannot starve `MULTI` by idling.
    pub(super) fn begin_transaction(
        &mut self,
        isolation: Isolation,
        buffer: Option<TransactionBuffer>,
    ) -> Option<u64> {
        let table = &mut self.transactions;
        let alike = table
            .open
            .values()
            .filter(|it| it.buffer.is_some() == buffer.is_some());
        let is_full = table.open.len() >= DTXN_MAX && alike.count() >= DTXN_MAX;
        let user = buffer.as_ref().and_then(|it| it.user.as_deref());
        if is_full || user.is_some_and(|it| !table.has_room_for(it)) {
            if buffer.is_some() {
                table.refused += 1;
            }
            return None;
        }

        table.last_number += 1;
        let summary = TransactionSummary {
            number: table.last_number,
            isolation,
            stage: TransactionStage::Pending,
            participants: 0,
            began: self.now,
            reason: "",
        };
        table
            .open
            .insert(table.last_number, Transaction { summary, buffer });
        Some(table.last_number)
    }

    /// Allocates the ID of a commit attempt. Returns `None` until this node has been assigned a boot number.
    pub(super) fn next_attempt(&mut self) -> Option<TransactionId> {
        self.transactions.attempts += 1;
        Some(TransactionId {
            node: self.config.me.node.0,
            boot: self.registration?.0,
            number: self.transactions.attempts,
        })
    }

    pub(super) fn end_transaction(
        &mut self,
        number: u64,
        stage: TransactionStage,
        reason: &'static str,
    ) {
        let table = &mut self.transactions;
        if let Some(Transaction { summary, .. }) = table.open.remove(&number) {
            if table.log.len() == DTXN_LOG_MAX {
                table.log.pop_front();
            }
            table.log.push_back(TransactionSummary {
                stage,
                reason,
                ..summary
            });
            match stage {
                TransactionStage::Committed => self.counters.committed += 1,
                TransactionStage::Aborted => self.counters.aborted += 1,
                _ => {}
            }
        }
    }

    /// Aborts the pending transactions that have been idle for too long. If `gone` names a disconnected client, its
    /// transactions are aborted too.
    pub(super) fn abort_abandoned(&mut self, gone: Option<ClientId>) {
        let ended = self.transactions.open.iter().filter_map(|(number, it)| {
            if it.summary.stage != TransactionStage::Pending {
                return None;
            }
            let buffer = it.buffer.as_ref()?;
            if gone.is_some() && buffer.client == gone {
                return Some((*number, "its client has gone"));
            }
            (self.now >= buffer.last_used + IDLE_TIMEOUT).then_some((*number, "idle for 60 s"))
        });
        for (number, reason) in ended.collect::<Vec<_>>() {
            self.end_transaction(number, TransactionStage::Aborted, reason);
        }
    }

    /// Looks up a pending transaction, and counts `bytes` against its size limit.
    fn pending(
        &mut self,
        handle: Handle,
        bytes: usize,
    ) -> Result<(Isolation, &mut TransactionBuffer), RedisError> {
        if bytes > 0 {
            let (_, buffer) = self.pending(handle, 0)?;
            if buffer.bytes + bytes > DTXN_BYTES_MAX {
                self.end_transaction(handle.number, TransactionStage::Aborted, "too large");
                return Err(TOO_LARGE);
            }
        }
        let open = self.transactions.open.get_mut(&handle.number);
        let open = open
            .filter(|it| it.summary.stage == TransactionStage::Pending)
            .ok_or(NOT_OPEN)?;
        // The shell may access any client's transaction, so that an operator can abort it.
        let buffer = open
            .buffer
            .as_mut()
            .filter(|it| handle.client.is_none() || it.client == handle.client)
            .ok_or(NOT_OPEN)?;
        buffer.last_used = self.now;
        buffer.bytes += bytes;
        Ok((open.summary.isolation, buffer))
    }

    /// Returns the uncommitted write to `key` that is visible to transaction `number`, if any.
    fn buffered_write(
        &self,
        number: u64,
        isolation: Isolation,
        database: u8,
        key: &[u8],
    ) -> Option<&Option<Vec<u8>>> {
        let open = &self.transactions.open;
        let others = open
            .values()
            .rev()
            .take_while(|_| isolation == Isolation::ReadUncommitted);
        let buffers = open
            .get(&number)
            .into_iter()
            .chain(others)
            .filter_map(|it| it.buffer.as_ref());
        buffers
            .filter(|it| it.database == database)
            .find_map(|it| it.writes.get(key))
    }
}

pub(super) enum CommitOutcome {
    /// The transaction committed. Its replies are included unless some were lost in a leader change.
    Committed(Option<Vec<u8>>),
    Conflict,
    Refused(RedisError),
}

struct Attempt<'a> {
    handle: &'a SharedShardHub,
    /// The transaction's number in this node's table.
    number: u64,
    plan: TransactionPlan<'a>,
    since: Instant,
    is_first: bool,
    /// The shards in which the transaction may hold locks.
    locked: Vec<ShardId>,
}

impl SharedShardHub {
    /// Runs the first `count` commands as one transaction.
    pub(super) fn transact(
        &self,
        entry: &StoreEntry<'_>,
        count: usize,
    ) -> impl Future<Output = Result<CommitOutcome, BatchFailure>> {
        Box::pin(async move {
            let since = self.now();
            loop {
                let number = self
                    .hub_mut()
                    .begin_transaction(Isolation::Serializable, None);
                match number {
                    Some(number) => return self.commit(number, entry, count).await,
                    None => self.back_off(since).await?,
                }
            }
        })
    }

    /// Commits transaction `number` and records the result in the table.
    pub(super) async fn commit(
        &self,
        number: u64,
        entry: &StoreEntry<'_>,
        count: usize,
    ) -> Result<CommitOutcome, BatchFailure> {
        let result = self.try_until_decided(number, entry, count).await;
        let (stage, reason) = match result {
            Ok(CommitOutcome::Committed(_)) => (TransactionStage::Committed, ""),
            Ok(CommitOutcome::Conflict) => {
                (TransactionStage::Aborted, "a key that it read has changed")
            }
            Ok(CommitOutcome::Refused(_)) => (TransactionStage::Aborted, "refused"),
            Err(BatchFailure::Busy) => (TransactionStage::Aborted, "its keys stayed busy"),
            Err(BatchFailure::NoLeader) => (TransactionStage::Aborted, "a shard has no leader"),
            Err(BatchFailure::Unknown) => (
                TransactionStage::Unknown,
                "the deciding shard did not answer",
            ),
            Err(_) => (TransactionStage::Aborted, "a shard refused it"),
        };
        self.hub_mut().end_transaction(number, stage, reason);
        result
    }

    async fn try_until_decided(
        &self,
        number: u64,
        entry: &StoreEntry<'_>,
        count: usize,
    ) -> Result<CommitOutcome, BatchFailure> {
        let since = self.now();
        let mut is_first = true;
        loop {
            let directory = self.directory();
            let plan = match TransactionPlan::new(entry, count, &directory) {
                Ok(plan) => plan,
                Err(rejection) => return Ok(CommitOutcome::Refused(rejection)),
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
                    CommitOutcome::Committed(attempt.plan.merge_replies(self.random()))
                }
                ShardResponse::Conflict => CommitOutcome::Conflict,
                ShardResponse::Full => CommitOutcome::Refused(RedisError::Full),
                ShardResponse::TooLarge => CommitOutcome::Refused(RedisError::Other(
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

    /// Resolves a transaction that has stayed in the prepared state on `shard` for too long.
    pub(super) async fn resolve_prepared(
        self,
        shard: ShardId,
        id: TransactionId,
        primary: ShardId,
    ) {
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
        if result.is_ok() {
            self.hub_mut().counters.recovered += 1;
        }
    }

    /// Commits on all participants, so that the primary can forget its decision.
    pub(super) async fn finish_commit(
        self,
        primary: ShardId,
        id: TransactionId,
        others: Vec<ShardId>,
    ) {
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

    pub(super) async fn serve_dtxn(
        &self,
        client: Option<ClientId>,
        user: Option<&str>,
        entry: &StoreEntry<'_>,
        args: Arguments<'_>,
    ) -> Vec<u8> {
        let number = str::from_utf8(args.at(2))
            .ok()
            .and_then(|it| it.parse().ok());
        let handle = Handle {
            number: number.unwrap_or(0),
            client,
        };
        let key = args.at(3);
        let ok = |()| reply(entry.protocol, |reply| reply.ok());

        let result = match (&*args.at(1).to_ascii_lowercase(), args.len()) {
            (b"begin", 2) => self.open(client, user, entry, b"serializable"),
            (b"begin", 3) => self.open(client, user, entry, args.at(2)),
            (b"get", 4) => self.get(handle, entry.protocol, key).await,
            (b"put", 5) => self.put(handle, key, Some(args.at(4))).map(ok),
            (b"del", 4) => self.put(handle, key, None).map(ok),
            (b"commit", 3) => self.close(handle).await.map(ok),
            (b"abort", 3) => {
                let found = self.hub_mut().pending(handle, 0).map(drop);
                if found.is_ok() {
                    self.hub_mut().end_transaction(
                        handle.number,
                        TransactionStage::Aborted,
                        "on request",
                    );
                }
                found.map(ok)
            }
            _ => Err(RedisError::Syntax),
        };
        result.unwrap_or_else(|reason| error_reply(&reason))
    }

    fn open(
        &self,
        client: Option<ClientId>,
        user: Option<&str>,
        entry: &StoreEntry<'_>,
        level: &[u8],
    ) -> Result<Vec<u8>, RedisError> {
        let isolation = Isolation::ALL
            .into_iter()
            .find(|it| level.eq_ignore_ascii_case(it.name().as_bytes()));
        let buffer = TransactionBuffer {
            client,
            user: user.map(String::from),
            database: entry.database,
            last_used: self.now(),
            ..TransactionBuffer::default()
        };
        let number = self
            .hub_mut()
            .begin_transaction(isolation.ok_or(RedisError::Syntax)?, Some(buffer))
            .ok_or(TOO_MANY)?;
        Ok(reply(entry.protocol, |reply| reply.integer(number as i64)))
    }

    async fn get(
        &self,
        handle: Handle,
        protocol: RespVersion,
        key: &[u8],
    ) -> Result<Vec<u8>, RedisError> {
        let (isolation, database) = self
            .hub_mut()
            .pending(handle, 0)
            .map(|(isolation, buffer)| (isolation, buffer.database))?;

        if let Some(value) = self
            .view()
            .buffered_write(handle.number, isolation, database, key)
        {
            return Ok(reply(protocol, |reply| {
                reply.bulk_or_null(value.as_deref())
            }));
        }

        let read = self.read_versioned(
            protocol,
            database,
            [b"get", key],
            isolation == Isolation::ReadUncommitted,
        );
        let (value, version) = read.await.map_err(to_redis_error)?;

        if isolation == Isolation::Serializable {
            let mut hub = self.hub_mut();
            let (_, buffer) = hub.pending(handle, KEY_OVERHEAD_BYTES + key.len())?;
            let first_version = *buffer.reads.entry(key.into()).or_insert(version);
            if first_version != version {
                hub.end_transaction(
                    handle.number,
                    TransactionStage::Aborted,
                    "a key that it read has changed",
                );
                return Err(CONFLICT);
            }
        }
        Ok(value)
    }

    fn put(&self, handle: Handle, key: &[u8], value: Option<&[u8]>) -> Result<(), RedisError> {
        let bytes = KEY_OVERHEAD_BYTES + key.len() + value.map_or(0, <[u8]>::len);
        let mut hub = self.hub_mut();
        let (_, buffer) = hub.pending(handle, bytes)?;
        buffer.writes.insert(key.into(), value.map(Vec::from));
        Ok(())
    }

    async fn close(&self, handle: Handle) -> Result<(), RedisError> {
        let builder = self
            .hub_mut()
            .pending(handle, 0)
            .map(|(_, buffer)| buffer.to_entry())?;
        let entry = StoreEntry::parse(builder.as_bytes()).map_err(|_| RedisError::Syntax)?;
        match self
            .commit(handle.number, &entry, builder.len())
            .await
            .map_err(to_redis_error)?
        {
            CommitOutcome::Committed(_) => Ok(()),
            CommitOutcome::Conflict => Err(CONFLICT),
            CommitOutcome::Refused(reason) => Err(reason),
        }
    }
}

impl Attempt<'_> {
    /// Returns `Committed`, or the reason for not committing.
    async fn run(&mut self) -> Result<ShardResponse, BatchFailure> {
        let handle = self.handle;
        let shards = self.plan.participants();
        let Some((&primary, others)) = shards.split_last() else {
            return Ok(ShardResponse::Committed);
        };

        let number = self.number;
        let set_stage = |stage| {
            if let Some(open) = handle.hub_mut().transactions.open.get_mut(&number) {
                open.summary.stage = stage;
                open.summary.participants = shards.len();
            }
        };
        set_stage(TransactionStage::Preparing);

        if others.is_empty() {
            let response = handle
                .call(primary, &ShardOperation::Run(self.plan.work_for(primary)))
                .await?;
            return Ok(self.record_response(primary, response));
        }

        let Some(id) = handle.hub_mut().next_attempt() else {
            return Ok(ShardResponse::Busy);
        };
        let decision = self.decide(id, &shards, primary, others).await;
        if decision == Err(BatchFailure::Unknown) {
            return decision;
        }

        let is_committed = decision == Ok(ShardResponse::Committed);
        set_stage(if is_committed {
            TransactionStage::Committed
        } else {
            TransactionStage::RollingBack
        });

        let recipients = if is_committed { others } else { &self.locked };
        let responses = handle
            .call_all(recipients, &|_| ShardOperation::Finish { id, is_committed })
            .await;
        if is_committed && responses.iter().all(Result::is_ok) {
            handle.hub_mut().transactions.on_finished(primary, id);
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
    ) -> Result<ShardResponse, BatchFailure> {
        let handle = self.handle;
        if self.plan.needs_gather()
            && let Some(rejection) = self.prepare(id, primary, all).await?
        {
            return Ok(rejection);
        }
        if let Some(rejection) = self.prepare(id, primary, others).await? {
            return Ok(rejection);
        }
        let finished = handle.hub_mut().transactions.take_finished(primary);
        let decide = ShardOperation::Decide {
            id,
            others: others.into(),
            work: self.plan.work_for(primary),
            finished,
        };
        let response = handle.call_with_retry(primary, &decide, self.since).await?;
        Ok(self.record_response(primary, response))
    }

    /// Prepares the transaction on each of `shards`. Returns the first rejection, if any.
    async fn prepare(
        &mut self,
        id: TransactionId,
        primary: ShardId,
        shards: &[ShardId],
    ) -> Result<Option<ShardResponse>, BatchFailure> {
        let handle = self.handle;
        let wants_items = self.plan.needs_gather();
        let operation = |shard| ShardOperation::Prepare {
            id,
            primary,
            work: self.plan.work_for(shard),
            wants_items,
        };

        let mut responses = Vec::new();
        if self.is_first {
            responses = handle.call_all(shards, &operation).await;
        }
        while let Some(shard) = shards.get(responses.len()) {
            if let Some(last) = responses.last()
                && !matches!(last, Ok(ShardResponse::Prepared { .. }))
            {
                break;
            }
            responses.push(
                handle
                    .call_with_retry(*shard, &operation(*shard), self.since)
                    .await,
            );
        }

        let mut all = Vec::new();
        let mut now_ms = 0;
        let mut result = Ok(None);
        for (shard, response) in shards.iter().zip(responses) {
            match response {
                Ok(ShardResponse::Prepared { items, clock }) => {
                    all.extend(items.0);
                    now_ms = clock.max(now_ms);
                    self.locked.push(*shard);
                }
                // Nothing was decided. If the shard has prepared, it asks the primary later.
                Err(BatchFailure::Unknown) => result = Ok(Some(ShardResponse::Aborted)),
                rejection => result = rejection.map(Some),
            }
        }

        if wants_items && result == Ok(None) {
            let seed = handle.random();
            let quota = handle.view().config.quota;
            self.plan
                .run_gathered(
                    &all,
                    EntryStamp {
                        now_ms,
                        seed,
                        quota,
                    },
                )
                .ok_or(BatchFailure::Busy)?;
        }
        result
    }
}

impl TransactionBuffer {
    /// Builds the entry that `WATCH` and `MULTI` would produce.
    fn to_entry(&self) -> EntryBuilder {
        let database = self.database;
        let watched = self.reads.iter().map(|(key, &version)| WatchedKey {
            key: key[..].into(),
            database,
            version,
        });
        let mut builder =
            EntryBuilder::transaction(RespVersion::Resp2, database, &watched.collect::<Vec<_>>());
        for (key, value) in &self.writes {
            match value {
                Some(value) => builder.push_args(&[b"set", key, value]),
                None => builder.push_args(&[b"del", key]),
            }
        }
        builder
    }
}
