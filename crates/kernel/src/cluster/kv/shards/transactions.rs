//! The transactions that this node coordinates, and those that have ended.

use super::{DTXN_LOG_MAX, DTXN_MAX, ShardHub};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_redis::clients::ClientId;
use rayos_redis::sharding::{ShardId, TransactionId};

/// Long enough for a human user; an open transaction holds no locks.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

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
pub struct TransactionBuffer {
    /// `None` for the shell, whose sessions share their transactions.
    pub client: Option<ClientId>,
    pub database: u8,
    pub last_used: Instant,
    pub bytes: usize,
    pub reads: BTreeMap<Vec<u8>, u64>,
    pub writes: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

pub struct Transaction {
    pub summary: TransactionSummary,
    pub buffer: Option<TransactionBuffer>,
}

#[derive(Default)]
pub struct TransactionTable {
    pub open: BTreeMap<u64, Transaction>,
    pub refused: u64,
    log: VecDeque<TransactionSummary>,
    last_number: u64,
    attempts: u64,
    /// Decisions that their primary may forget; sent along with the next decision.
    finished: Vec<(ShardId, TransactionId)>,
}

impl TransactionTable {
    pub fn set_stage(&mut self, number: u64, stage: TransactionStage, participants: usize) {
        if let Some(Transaction { summary, .. }) = self.open.get_mut(&number) {
            (summary.stage, summary.participants) = (stage, participants);
        }
    }

    pub fn on_finished(&mut self, primary: ShardId, id: TransactionId) {
        if self.finished.len() == 2 * DTXN_MAX {
            self.finished.remove(0);
        }
        self.finished.push((primary, id));
    }

    pub fn take_finished(&mut self, primary: ShardId) -> Vec<TransactionId> {
        self.finished
            .extract_if(.., |it| it.0 == primary)
            .map(|it| it.1)
            .collect()
    }
}

impl ShardHub {
    pub fn open_transactions(&self) -> impl Iterator<Item = &TransactionSummary> {
        self.transactions.open.values().map(|it| &it.summary)
    }

    pub fn ended_transactions(&self) -> impl Iterator<Item = &TransactionSummary> {
        self.transactions.log.iter()
    }

    /// Opens a transaction. Interactive ones have a separate limit, so that idle ones cannot starve `MULTI`.
    pub(super) fn begin(
        &mut self,
        isolation: Isolation,
        buffer: Option<TransactionBuffer>,
    ) -> Option<u64> {
        let table = &mut self.transactions;
        let alike = table
            .open
            .values()
            .filter(|it| it.buffer.is_some() == buffer.is_some());
        if table.open.len() >= DTXN_MAX && alike.count() >= DTXN_MAX {
            table.refused += u64::from(buffer.is_some());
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

    /// Allocates the ID of a commit attempt. `None` until this boot has a number.
    pub(super) fn next_attempt(&mut self) -> Option<TransactionId> {
        self.transactions.attempts += 1;
        Some(TransactionId {
            node: self.config.me.node.0,
            boot: self.registration?.0,
            number: self.transactions.attempts,
        })
    }

    pub(super) fn end(&mut self, number: u64, stage: TransactionStage, reason: &'static str) {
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
            self.counters.committed += u64::from(stage == TransactionStage::Committed);
            self.counters.aborted += u64::from(stage == TransactionStage::Aborted);
        }
    }

    /// Aborts the pending transactions of the disconnected client `gone`, and idle ones.
    pub(super) fn abort_abandoned(&mut self, gone: Option<ClientId>) {
        let ended = self.transactions.open.iter().filter_map(|(number, it)| {
            let buffer = it
                .buffer
                .as_ref()
                .filter(|_| it.summary.stage == TransactionStage::Pending)?;
            if gone.is_some() && buffer.client == gone {
                return Some((*number, "its client has gone"));
            }
            (self.now >= buffer.last_used + IDLE_TIMEOUT).then_some((*number, "idle for 60 s"))
        });
        for (number, reason) in ended.collect::<Vec<_>>() {
            self.end(number, TransactionStage::Aborted, reason);
        }
    }
}
