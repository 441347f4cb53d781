//! Passes commands to the router if the first shard cannot serve them alone.

use super::{BatchKind, Phase, RedisSession, SessionCall, SessionContext};
use crate::clients::RedisClients;
use crate::commands::{RedisCommand, local};
use crate::entry::StoreEntry;
use crate::error::RedisResult;
use crate::resp::RespReplies;
use crate::sharding::is_for_first_shard;
use crate::state::EntryOutcome;
use alloc::string::String;
use alloc::vec::Vec;

pub(crate) const COMMANDS: &[RedisCommand] = &[
    local("cluster", -2, route)
        .note("`SLOTS`, `SHARDS`, `NODES`, `INFO`, `MYID`, `KEYSLOT`; see [shards.md](shards.md)"),
    local("readonly", 1, accept).note("has no effect: leaders answer all reads"),
    local("readwrite", 1, accept),
    local("dtxn", -2, route).note("see [transactions.md](transactions.md)"),
];

/// A batch for the router.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RoutedBatch {
    pub kind: BatchKind,
    pub entry: Vec<u8>,
    /// Whether the batch came from a network client rather than from the kernel or its shell.
    pub is_remote: bool,
    /// For `BatchKind::Router`, the named user whose share a new transaction counts towards.
    pub user: Option<String>,
    pub reply_bytes_max: usize,
}

/// The router's result for a batch.
pub enum RoutedReply {
    /// The replies to the batch's first commands, which may be all of them.
    Replies(Vec<u8>),
    /// Versions of the keys that `WATCH` names.
    Versions(Vec<u64>),
}

fn route(session: &mut RedisSession, call: SessionCall<'_>) -> RedisResult {
    session.begin(BatchKind::Router, call.args);
    Ok(())
}

pub(super) fn accept(session: &mut RedisSession, _: SessionCall<'_>) -> RedisResult {
    session.reply().ok();
    Ok(())
}

impl RedisSession {
    /// Takes the current batch if it needs the router.
    ///
    /// Call this before `take_action`. Report the router's result with `on_routed_reply` or `fail_batch`.
    pub fn take_routed_batch(
        &mut self,
        node: &SessionContext<'_>,
        clients: &RedisClients,
    ) -> Option<RoutedBatch> {
        let batch = self.batch.as_ref().filter(|_| self.has_action())?;
        let is_elsewhere =
            || StoreEntry::parse(batch.builder.as_bytes()).is_ok_and(|it| !is_for_first_shard(&it));
        if batch.kind != BatchKind::Router && !(node.state.is_split() && is_elsewhere()) {
            return None;
        }
        self.phase = Phase::Submitted;
        let user = self
            .user
            .as_ref()
            .filter(|_| batch.kind == BatchKind::Router);
        Some(RoutedBatch {
            kind: batch.kind,
            entry: batch.builder.as_bytes().into(),
            is_remote: self.peer.is_some(),
            user: user.map(|it| it.name.clone()),
            reply_bytes_max: self.reply_bytes_max(clients),
        })
    }

    pub fn on_routed_reply(
        &mut self,
        served: RoutedReply,
        node: &SessionContext<'_>,
        clients: &mut RedisClients,
    ) {
        match served {
            RoutedReply::Versions(versions) => {
                let mut versions = versions.into_iter();
                self.watch(|_, _| versions.next().unwrap_or_default());
                self.end_batch();
            }
            RoutedReply::Replies(replies) => {
                let mut executed = EntryOutcome::default();
                let mut out = self
                    .reply()
                    .with_buffer_limit(clients.write_reply_bytes_max());
                for reply in RespReplies(&replies) {
                    out.forward(reply);
                    executed.commands += 1;
                    executed.refused += usize::from(reply.starts_with(b"-"));
                }
                self.on_replied(executed, node, clients);
            }
        }
    }

    /// Resubmits a batch that the first shard has rejected because keys have moved or are locked.
    pub(super) fn retry(&mut self) {
        if let Some(batch) = &mut self.batch {
            batch.builder.rewind();
            self.resume();
        }
    }
}
