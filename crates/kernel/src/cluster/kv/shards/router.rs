//! Routes a client's commands, in order, to the shards that own their keys.
//!
//! Redis Cluster clients see every node as a master that owns the slots of the shards that it leads.

use super::ShardHub;
use super::hub::SharedShardHub;
use super::transactions::CommitOutcome;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::SocketAddr;
use rayos_base::sorted::SortedMap;
use rayos_redis::arguments::Arguments;
use rayos_redis::clients::ClientId;
use rayos_redis::entry::{EntryBuilder, StoreEntry};
use rayos_redis::error::RedisError;
use rayos_redis::resp::{RespVersion, RespWriter};
use rayos_redis::session::{BatchFailure, BatchKind, RoutedBatch, RoutedReply};
use rayos_redis::sharding::{
    ShardDirectory, ShardId, ShardOperation, ShardResponse, ShardWork, TransactionPlan, keys_of,
    shard_of, slot_of, uses_all_keys,
};

/// The number of shard changes from which a pipeline of writes runs as one transaction. That is faster and preserves
/// the order of the writes.
const CHANGES_MIN: usize = 6;

pub(super) fn reply(protocol: RespVersion, write: impl FnOnce(&mut RespWriter<'_>)) -> Vec<u8> {
    let mut out = Vec::new();
    write(&mut RespWriter::new(protocol, Some(&mut out)));
    out
}

pub(super) fn error_reply(text: &dyn core::fmt::Display) -> Vec<u8> {
    reply(RespVersion::Resp2, |reply| reply.error(text))
}

impl SharedShardHub {
    pub(super) async fn serve(
        &self,
        client: ClientId,
        request: &RoutedBatch,
    ) -> Result<RoutedReply, BatchFailure> {
        let entry = &StoreEntry::parse(&request.entry).map_err(|_| BatchFailure::Unknown)?;
        let args = entry.commands.into_iter().next().unwrap_or_default();
        // Rare paths are boxed, so that the task of a plain request stays small.
        Ok(RoutedReply::Replies(match request.kind {
            BatchKind::Router if args.at(0).eq_ignore_ascii_case(b"cluster") => {
                self.view().serve_cluster(args, entry.protocol)
            }
            BatchKind::Router => {
                let client = request.is_remote.then_some(client);
                Box::pin(self.serve_dtxn(client, request.user.as_deref(), entry, args)).await
            }
            BatchKind::Watch => {
                return Box::pin(self.versions(entry, args))
                    .await
                    .map(RoutedReply::Versions);
            }
            BatchKind::Transaction => {
                let count = entry.commands.count();
                match self.transact(entry, count).await? {
                    CommitOutcome::Committed(replies) => {
                        let header = reply(entry.protocol, |reply| reply.begin_array(count));
                        let replies = replies.ok_or(BatchFailure::Unknown)?;
                        [header, replies].concat()
                    }
                    CommitOutcome::Conflict => reply(entry.protocol, |reply| reply.null_array()),
                    CommitOutcome::Refused(reason) => error_reply(&reason),
                }
            }
            BatchKind::Reads | BatchKind::Writes => {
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
    ) -> Result<Option<Vec<u8>>, BatchFailure> {
        let directory = self.directory();
        let is_read = request.kind == BatchKind::Reads;
        let shards = || entry.commands.map_while(|args| shard_of(args, &directory));
        let Some(shard) = shards().next() else {
            if is_read && uses_all_keys(first) {
                return Box::pin(self.read_all(entry, &directory, request.reply_bytes_max)).await;
            }
            return match self.transact(entry, 1).await? {
                CommitOutcome::Committed(Some(replies)) => Ok(Some(replies)),
                CommitOutcome::Refused(reason) => Ok(Some(error_reply(&reason))),
                _ if is_read => Ok(None),
                _ => Err(BatchFailure::Unknown),
            };
        };

        if directory.redirects
            && request.is_remote
            && let Some(moved) = self.hub_mut().redirect(shard, first)
        {
            return Ok(Some(moved));
        }

        let is_long = !is_read && entry.commands.into_iter().nth(CHANGES_MIN).is_some();
        let shard_changes = || {
            let neighbours = shards().zip(shards().skip(1));
            neighbours.filter(|(shard, next)| shard != next).count()
        };
        if is_long
            && shard_changes() >= CHANGES_MIN
            && let CommitOutcome::Committed(replies) =
                self.transact(entry, shards().count()).await?
        {
            return replies.map(Some).ok_or(BatchFailure::Unknown);
        }

        let mut builder = EntryBuilder::new(entry.protocol, entry.database);
        let same = entry
            .commands
            .skip(1)
            .take_while(|it| shard_of(*it, &directory) == Some(shard));
        for args in [first].into_iter().chain(same) {
            builder.push(args, usize::MAX);
        }

        let work = ShardWork::from_entry(builder.as_bytes());
        let bytes_max = request.reply_bytes_max;
        let call = if is_read {
            self.call(shard, &ShardOperation::Read { work, bytes_max })
        } else {
            self.call(shard, &ShardOperation::Run(work))
        };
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
    ) -> Result<Option<Vec<u8>>, BatchFailure> {
        let mut plan = match TransactionPlan::new(entry, 1, directory) {
            Ok(plan) => plan,
            Err(reason) => return Ok(Some(error_reply(&reason))),
        };
        let shards = plan.participants();
        let responses = self
            .call_all(&shards, &|shard| ShardOperation::Read {
                work: plan.work_for(shard),
                bytes_max,
            })
            .await;
        for (shard, response) in shards.into_iter().zip(responses) {
            if let ShardResponse::Executed(replies) = response? {
                plan.on_replies(shard, replies.0);
            }
        }
        Ok(plan.merge_replies(self.random()).map(|joined| {
            if joined.len() > bytes_max {
                error_reply(&RedisError::LongReply)
            } else {
                joined
            }
        }))
    }

    async fn versions(
        &self,
        entry: &StoreEntry<'_>,
        args: Arguments<'_>,
    ) -> Result<Vec<u64>, BatchFailure> {
        let mut versions = Vec::new();
        // For `watch`, the shard returns a token in place of version 0.
        let name: &[u8] = if args.at(0).eq_ignore_ascii_case(b"watch") {
            b"watch"
        } else {
            b"exists"
        };
        for key in keys_of(args) {
            let (_, version) = self
                .read_versioned(entry.protocol, entry.database, [name, key], false)
                .await?;
            versions.push(version);
        }
        Ok(versions)
    }

    /// Runs a command that reads one key. Returns its reply and the key's version.
    pub(super) async fn read_versioned(
        &self,
        protocol: RespVersion,
        database: u8,
        args: [&[u8]; 2],
        is_dirty: bool,
    ) -> Result<(Vec<u8>, u64), BatchFailure> {
        let since = self.now();
        let mut builder = EntryBuilder::new(protocol, database);
        builder.push_args(&args);
        let work = ShardWork::from_entry(builder.as_bytes());
        let operation = ShardOperation::Inspect { work, is_dirty };
        loop {
            let shard = self.directory().owner_of(args[1]);
            match self.call(shard, &operation).await? {
                ShardResponse::Inspected { reply, version } => return Ok((reply.0, version)),
                _ => self.back_off(since).await?,
            }
        }
    }
}

/// Maps each node to its address and slot ranges.
type Masters = SortedMap<u8, (SocketAddr, Vec<[usize; 2]>)>;

fn id_of(node: u8) -> String {
    format!("{node:040x}")
}

impl ShardHub {
    /// Returns the number and address of the shard's leader. If there is no leader, returns this node, which forwards
    /// commands once one is elected.
    fn master(&self, shard: ShardId) -> Option<(u8, SocketAddr)> {
        let mut nodes = self
            .leader(shard)
            .into_iter()
            .chain([self.config.me.node.0]);
        nodes.find_map(|node| Some((node, self.node_report(node)?.address?)))
    }

    pub(super) fn redirect(&mut self, shard: ShardId, args: Arguments<'_>) -> Option<Vec<u8>> {
        let slot = slot_of(keys_of(args).next()?);
        let (node, address) = self.master(shard)?;
        if node == self.config.me.node.0 {
            return None;
        }
        self.counters.redirected += 1;
        Some(error_reply(&format_args!("MOVED {slot} {address}")))
    }

    pub(super) fn serve_cluster(&self, args: Arguments<'_>, protocol: RespVersion) -> Vec<u8> {
        let known = self
            .reports
            .keys()
            .filter_map(|node| Some((*node, (self.node_report(*node)?.address?, Vec::new()))));
        let mut masters: Masters = known.collect();
        for (shard, first, last) in self.directory.slot_ranges() {
            if let Some((node, _)) = self.master(shard)
                && let Some((_, ranges)) = masters.get_mut(&node)
            {
                ranges.push([first, last]);
            }
        }
        reply(protocol, |reply| {
            match (&*args.at(1).to_ascii_lowercase(), args.len()) {
                (b"keyslot", 3) => reply.unsigned_integer(slot_of(args.at(2))),
                (b"myid", 2) => reply.bulk_text(&id_of(self.config.me.node.0)),
                (b"slots", 2) => slots(&masters, reply),
                (b"shards", 2) => shards(&masters, reply),
                (b"nodes", 2) => reply.bulk_text(&self.nodes_text(&masters)),
                (b"info", 2) => reply.bulk_text(&self.info_text(&masters)),
                _ => reply.error(
                    &"ERR unknown subcommand or wrong number of arguments. Try CLUSTER SLOTS.",
                ),
            }
        })
    }

    fn nodes_text(&self, masters: &Masters) -> String {
        let mut text = String::new();
        for (node, (address, ranges)) in masters {
            let myself = if *node == self.config.me.node.0 {
                "myself,"
            } else {
                ""
            };
            let id = id_of(*node);
            let epoch = self.directory.version;
            text += &format!("{id} {address}@0 {myself}master - 0 0 {epoch} connected");
            text.extend(
                ranges
                    .iter()
                    .map(|[first, last]| format!(" {first}-{last}")),
            );
            text += "\n";
        }
        text
    }

    fn info_text(&self, masters: &Masters) -> String {
        let led = self
            .directory
            .slot_ranges()
            .filter(|(shard, ..)| self.leader(*shard).is_some());
        let served: usize = led.map(|(_, first, last)| last + 1 - first).sum();
        format!(
            "cluster_state:{}\r\ncluster_slots_assigned:16384\r\ncluster_slots_ok:{served}\r\ncluster_known_nodes:{}\r\ncluster_size:{}\r\ncluster_current_epoch:{}\r\n",
            if served == 16_384 { "ok" } else { "fail" },
            self.members.len(),
            masters
                .values()
                .filter(|(_, ranges)| !ranges.is_empty())
                .count(),
            self.directory.version
        )
    }
}

fn slots(masters: &Masters, reply: &mut RespWriter<'_>) {
    reply.begin_array(masters.values().map(|(_, ranges)| ranges.len()).sum());
    for (node, (address, ranges)) in masters {
        for range in ranges {
            reply.begin_array(3);
            range.iter().for_each(|slot| reply.unsigned_integer(*slot));
            reply.begin_array(3);
            reply.bulk_text(&address.ip());
            reply.integer(address.port().into());
            reply.bulk_text(&id_of(*node));
        }
    }
}

fn shards(masters: &Masters, reply: &mut RespWriter<'_>) {
    reply.begin_array(masters.len());
    for (node, (address, ranges)) in masters {
        reply.begin_map(2);
        reply.bulk(b"slots");
        reply.begin_array(2 * ranges.len());
        ranges
            .iter()
            .flatten()
            .for_each(|slot| reply.unsigned_integer(*slot));
        reply.bulk(b"nodes");
        reply.begin_array(1);
        reply.begin_map(6);
        reply.bulk(b"port");
        reply.integer(address.port().into());
        let id = id_of(*node);
        let ip = format!("{}", address.ip());
        for word in [
            "id", &id, "ip", &ip, "endpoint", &ip, "role", "master", "health", "online",
        ] {
            reply.bulk(word.as_bytes());
        }
    }
}
