//! Routes a client's commands, in order, to the shards that own their keys.

use super::commit::CommitVerdict;
use super::hub::HubHandle;
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_redis::arguments::Arguments;
use rayos_redis::clients::ClientId;
use rayos_redis::entry::{EntryBuilder, StoreEntry};
use rayos_redis::error::RedisError;
use rayos_redis::resp::{RespVersion, RespWriter};
use rayos_redis::session::{BatchKind, Failure, RoutedBatch, RoutedReply};
use rayos_redis::sharding::{
    Blob, ShardDirectory, ShardOperation, ShardResponse, ShardWork, TransactionPlan, is_global,
    keys_of, shard_of,
};

/// A write pipeline that switches shards at least this many times runs as one transaction, which is faster and
/// preserves the order.
const CHANGES_MIN: usize = 6;

pub fn reply(protocol: RespVersion, write: impl FnOnce(&mut RespWriter<'_>)) -> Vec<u8> {
    let mut out = Vec::new();
    write(&mut RespWriter::new(protocol, Some(&mut out)));
    out
}

pub fn error(text: &dyn core::fmt::Display) -> Vec<u8> {
    reply(RespVersion::Resp2, |reply| reply.error(text))
}

fn work_of(builder: &EntryBuilder) -> ShardWork {
    ShardWork {
        entry: Blob(builder.bytes().into()),
        ..ShardWork::default()
    }
}

impl HubHandle {
    pub async fn serve(
        &self,
        client: ClientId,
        request: &RoutedBatch,
    ) -> Result<RoutedReply, Failure> {
        let entry = &StoreEntry::parse(&request.entry).map_err(|_| Failure::Unknown)?;
        let args = entry.commands.into_iter().next().unwrap_or_default();
        let null = || reply(entry.protocol, |reply| reply.null_array());
        // Rare paths are boxed, so that the task of a plain request stays small.
        Ok(RoutedReply::Replies(match request.kind {
            BatchKind::Router if args.at(0).eq_ignore_ascii_case(b"cluster") => {
                self.view().serve_cluster(args, entry.protocol)
            }
            BatchKind::Router => {
                Box::pin(self.serve_dtxn(request.is_remote.then_some(client), entry, args)).await
            }
            BatchKind::Watch => {
                return Box::pin(self.versions(entry, args))
                    .await
                    .map(RoutedReply::Versions);
            }
            BatchKind::Transaction => {
                let count = entry.commands.count();
                match self.transact(entry, count).await? {
                    CommitVerdict::Committed(replies) => [
                        reply(entry.protocol, |reply| reply.array(count)),
                        replies.ok_or(Failure::Unknown)?,
                    ]
                    .concat(),
                    CommitVerdict::Conflict => null(),
                    CommitVerdict::Refused(reason) => error(&reason),
                }
            }
            // A blocked client polls often, so check with a read, which needs no disk write.
            BatchKind::Pop { .. }
                if Box::pin(self.versions(entry, args)).await?.iter().max() == Some(&0) =>
            {
                null()
            }
            BatchKind::Reads | BatchKind::Writes | BatchKind::Pop { .. } => {
                let since = self.now();
                loop {
                    match self.try_execute_prefix(request, entry, args).await? {
                        Some(replies) => break replies,
                        None => self.back_off(since).await?,
                    }
                }
            }
        }))
    }

    /// Executes a prefix of the commands. Returns `None` if keys are locked or have moved.
    async fn try_execute_prefix(
        &self,
        request: &RoutedBatch,
        entry: &StoreEntry<'_>,
        first: Arguments<'_>,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let (directory, is_read) = (self.directory(), request.kind == BatchKind::Reads);
        let shards = || entry.commands.map_while(|args| shard_of(args, &directory));
        let Some(shard) = shards().next() else {
            if is_read && is_global(first) {
                return Box::pin(self.read_all(entry, &directory, request.reply_bytes_max)).await;
            }
            return match self.transact(entry, 1).await? {
                CommitVerdict::Committed(Some(replies)) => Ok(Some(replies)),
                CommitVerdict::Refused(reason) => Ok(Some(error(&reason))),
                _ if is_read => Ok(None),
                _ => Err(Failure::Unknown),
            };
        };
        if directory.redirects
            && request.is_remote
            && let Some(moved) = self.hub().redirect(shard, first)
        {
            return Ok(Some(moved));
        }
        let is_long = !is_read && entry.commands.into_iter().nth(CHANGES_MIN).is_some();
        if is_long
            && shards()
                .zip(shards().skip(1))
                .filter(|(a, b)| a != b)
                .count()
                >= CHANGES_MIN
            && let CommitVerdict::Committed(replies) =
                self.transact(entry, shards().count()).await?
        {
            return replies.map(Some).ok_or(Failure::Unknown);
        }
        let mut builder = EntryBuilder::new(entry.protocol, entry.database);
        let same = entry
            .commands
            .skip(1)
            .take_while(|it| shard_of(*it, &directory) == Some(shard));
        for args in [first].into_iter().chain(same) {
            builder.push(args, usize::MAX);
        }
        let call = self.call(
            shard,
            &match is_read {
                true => ShardOperation::Read {
                    work: work_of(&builder),
                    bytes_max: request.reply_bytes_max,
                },
                false => ShardOperation::Run(work_of(&builder)),
            },
        );
        drop(builder);
        Ok(match call.await? {
            ShardResponse::Executed(replies) => Some(replies.0),
            _ => None,
        })
    }

    /// Reads from all shards, for `SCAN` and similar commands. Takes no locks, so each shard responds at a different
    /// time.
    async fn read_all(
        &self,
        entry: &StoreEntry<'_>,
        directory: &ShardDirectory,
        bytes_max: usize,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let mut plan = match TransactionPlan::new(entry, 1, directory) {
            Ok(plan) => plan,
            Err(reason) => return Ok(Some(error(&reason))),
        };
        let shards = plan.participants();
        let responses = self
            .call_all(&shards, &|shard| ShardOperation::Read {
                work: plan.work(shard),
                bytes_max,
            })
            .await;
        for (shard, response) in shards.into_iter().zip(responses) {
            if let ShardResponse::Executed(replies) = response? {
                plan.on_replies(shard, replies.0);
            }
        }
        Ok(plan.join(self.random()).map(|joined| {
            if joined.len() > bytes_max {
                error(&RedisError::LongReply)
            } else {
                joined
            }
        }))
    }

    async fn versions(
        &self,
        entry: &StoreEntry<'_>,
        args: Arguments<'_>,
    ) -> Result<Vec<u64>, Failure> {
        let mut versions = Vec::new();
        for key in keys_of(args) {
            versions.push(
                self.inspect(entry.protocol, entry.database, [b"exists", key], false)
                    .await?
                    .1,
            );
        }
        Ok(versions)
    }

    /// Runs a command that reads one key. Returns its reply and the key's version.
    pub async fn inspect(
        &self,
        protocol: RespVersion,
        database: u8,
        args: [&[u8]; 2],
        is_dirty: bool,
    ) -> Result<(Vec<u8>, u64), Failure> {
        let (since, mut builder) = (self.now(), EntryBuilder::new(protocol, database));
        builder.push_args(&args);
        let operation = ShardOperation::Inspect {
            work: work_of(&builder),
            is_dirty,
        };
        loop {
            let shard = self.directory().owner(args[1]);
            match self.call(shard, &operation).await? {
                ShardResponse::Inspected { reply, version } => return Ok((reply.0, version)),
                _ => self.back_off(since).await?,
            }
        }
    }
}
