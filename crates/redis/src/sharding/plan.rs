//! Divides a transaction among the shards, and merges their replies.
//!
//! A command goes to the shard of its keys. `MGET` and similar commands are split into one command per key. If a
//! command needs values of several shards at once (`RENAME`, `SUNION`), the coordinator gathers the locked values, runs
//! the transaction on them, and sends back the changes.

use super::{Blob, FIRST_SHARD, ShardDirectory, ShardId, ShardWork};
use crate::arguments::Arguments;
use crate::clients::RedisClients;
use crate::commands::{self, KeySpec};
use crate::entry::{EntryBuilder, EntryStamp, StoreEntry, WatchedKey, watched_version};
use crate::error::RedisError;
use crate::number::integer;
use crate::resp::{RespReplies, RespVersion, RespWriter, head};
use crate::state::StoreState;
use crate::state::table::key_hash;
use alloc::collections::BTreeSet;
use alloc::{vec, vec::Vec};
use rayos_base::sorted::SortedMap;

/// A placeholder shard ID that stands for the coordinator.
const COORDINATOR: ShardId = ShardId::MAX;

/// All keys that a command reads or writes.
pub fn keys_of(args: Arguments<'_>) -> impl Iterator<Item = &[u8]> {
    commands::find_command(args.at(0))
        .into_iter()
        .flat_map(move |command| {
            // In commands such as `ZUNIONSTORE`, the destination key comes before the `numkeys` argument.
            let stores =
                matches!(command.keys, KeySpec::Counted(2)) && command.name.ends_with("store");
            stores
                .then(|| args.at(1))
                .into_iter()
                .chain(command.keys_of(args))
        })
}

/// Whether a command reads or writes all keys.
pub fn uses_all_keys(args: Arguments<'_>) -> bool {
    commands::find_command(args.at(0)).is_some_and(|it| {
        matches!(it.keys, KeySpec::None)
            && ![
                "publish",
                "spublish",
                "rayos.config",
                "rayos.prefixes",
                "rayos.touch",
            ]
            .contains(&it.name)
    })
}

pub(crate) fn runs_script(args: Arguments<'_>) -> bool {
    commands::find_command(args.at(0)).is_some_and(|it| it.runs_script)
}

/// Whether the entry uses no keys, and so runs in the first shard.
pub(crate) fn is_for_first_shard(entry: &StoreEntry<'_>) -> bool {
    entry.keys().next().is_none() && !entry.is_global()
}

/// Returns the shard that can run the command without involving other shards, if there is one.
pub fn shard_of(args: Arguments<'_>, directory: &ShardDirectory) -> Option<ShardId> {
    let mut owners = keys_of(args).map(|key| directory.owner_of(key));
    match owners.next() {
        Some(first) => owners.all(|other| other == first).then_some(first),
        None => (!uses_all_keys(args)).then_some(FIRST_SHARD),
    }
}

fn name_of(args: Arguments<'_>) -> &'static str {
    commands::find_command(args.at(0)).map_or("", |command| command.name)
}

/// Returns the number of arguments per key and how to merge the replies, or `None` if the command cannot be split by
/// key.
fn split_rule(args: Arguments<'_>) -> Option<(usize, ReplyMerge)> {
    match name_of(args) {
        "mget" => Some((1, ReplyMerge::Concatenate)),
        "del" | "unlink" | "exists" | "touch" => Some((1, ReplyMerge::Sum)),
        "mset" if args.len() % 2 == 1 => Some((2, ReplyMerge::Same)),
        _ => None,
    }
}

pub struct TransactionPlan<'a> {
    directory: &'a ShardDirectory,
    protocol: RespVersion,
    database: u8,
    /// The commands to send to each participating shard.
    parts: SortedMap<ShardId, EntryBuilder>,
    items: SortedMap<ShardId, Blob>,
    /// For each command, how to merge its replies and which shards send them.
    steps: Vec<(ReplyMerge, Vec<ShardId>)>,
    gathered: BTreeSet<&'a [u8]>,
    replies: SortedMap<ShardId, Vec<u8>>,
}

impl<'a> TransactionPlan<'a> {
    /// Plans the first `count` commands of `entry`.
    pub fn new(
        entry: &StoreEntry<'a>,
        count: usize,
        directory: &'a ShardDirectory,
    ) -> Result<Self, RedisError> {
        let mut plan = Self {
            directory,
            protocol: entry.protocol,
            database: entry.database,
            parts: SortedMap::new(),
            items: SortedMap::new(),
            steps: Vec::new(),
            gathered: BTreeSet::new(),
            replies: SortedMap::new(),
        };
        plan.watch(entry.watched);

        let gathers = entry.commands.take(count).any(|args| {
            shard_of(args, directory).is_none()
                && !uses_all_keys(args)
                && split_rule(args).is_none()
        });
        for args in entry.commands.take(count) {
            let step = plan.add(args, gathers)?;
            plan.steps.push(step);
        }

        for key in plan.gathered.clone() {
            // Add an `EXISTS` just to make the shard lock the key. Its reply is ignored.
            plan.part(directory.owner_of(key))
                .push_args(&[b"exists", key]);
        }
        Ok(plan)
    }

    fn watch(&mut self, mut args: Arguments<'_>) {
        let mut watched = SortedMap::<_, Vec<_>>::new();
        while let (Some(key), Some((database, version))) =
            (args.next(), args.next().and_then(watched_version))
        {
            let shard = self.directory.owner_of(key);
            let key = key.into();
            watched.entry(shard).or_default().push(WatchedKey {
                key,
                database,
                version,
            });
        }
        for (shard, keys) in watched {
            *self.part(shard) = EntryBuilder::transaction(self.protocol, self.database, &keys);
        }
    }

    fn part(&mut self, shard: ShardId) -> &mut EntryBuilder {
        let empty = || EntryBuilder::transaction(self.protocol, self.database, &[]);
        self.parts.entry(shard).or_insert_with(empty)
    }

    fn add(
        &mut self,
        args: Arguments<'a>,
        gathers: bool,
    ) -> Result<(ReplyMerge, Vec<ShardId>), RedisError> {
        if gathers && runs_script(args) {
            return Err(RedisError::CrossSlot);
        }

        let directory = self.directory;
        let (join, shards) = if gathers && keys_of(args).next().is_some() {
            self.gathered.extend(keys_of(args));
            (ReplyMerge::Same, vec![COORDINATOR])
        } else if let Some(shard) = shard_of(args, directory) {
            (ReplyMerge::Same, vec![shard])
        } else if let Some((step, join)) = split_rule(args) {
            let operands: Vec<_> = args.after(1).collect();
            let shards = operands.chunks(step).map(|chunk| {
                let shard = directory.owner_of(chunk[0]);
                self.part(shard).push_args(&[&[args.at(0)], chunk].concat());
                shard
            });
            return Ok((join, shards.collect()));
        } else {
            let join = match name_of(args) {
                _ if gathers => {
                    return Err(RedisError::Other(
                        "CROSSSLOT a transaction cannot both combine values of several shards and use all keys",
                    ));
                }
                "dbsize" => ReplyMerge::Sum,
                "keys" => ReplyMerge::Concatenate,
                "scan" => ReplyMerge::Scan,
                "randomkey" => ReplyMerge::Random,
                "script" => ReplyMerge::Least,
                "flushdb" | "flushall" => ReplyMerge::Same,
                _ => {
                    return Err(RedisError::Other(
                        "ERR not possible while the store is split; see shard resize",
                    ));
                }
            };

            let has_keys =
                |shard: &ShardId| *shard == FIRST_SHARD || directory.owners.contains(shard);
            (
                join,
                directory.shards.keys().copied().filter(has_keys).collect(),
            )
        };

        for shard in &shards {
            self.part(*shard).push(args, usize::MAX);
        }
        Ok((join, shards))
    }

    /// The participating shards, in ascending order.
    pub fn participants(&self) -> Vec<ShardId> {
        self.parts
            .keys()
            .copied()
            .filter(|it| *it != COORDINATOR)
            .collect()
    }

    pub fn needs_gather(&self) -> bool {
        !self.gathered.is_empty()
    }

    pub fn work_for(&self, shard: ShardId) -> ShardWork {
        self.parts
            .get(&shard)
            .map_or_else(ShardWork::default, |builder| ShardWork {
                entry: Blob(builder.as_bytes().into()),
                items: self.items.get(&shard).cloned().unwrap_or_default(),
                epoch: self.directory.epoch(shard),
            })
    }

    /// Runs the commands on the gathered values, and adds the changes to the participants' work.
    pub fn run_gathered(&mut self, items: &[u8], stamp: EntryStamp) -> Option<()> {
        let mut state = StoreState::gathered();
        let database = self.database;
        state.load_items(database, items, &mut |_| {}).ok()?;
        let keys = core::mem::take(&mut self.gathered);
        let version = |state: &StoreState, key| state.key_version(database, key, stamp.now_ms);
        let before: Vec<_> = keys.iter().map(|key| version(&state, key)).collect();
        let work = self.work_for(COORDINATOR);
        let mut replies = Vec::new();
        state
            .run_work(
                &work,
                stamp,
                &mut RedisClients::default(),
                Some(&mut replies),
            )
            .ok()?;
        self.on_replies(COORDINATOR, replies);
        for (key, before) in keys.iter().zip(before) {
            if version(&state, key) != before {
                let shard = self.directory.owner_of(key);
                self.part(shard).push_args(&[b"del", key]);
                state.dump_item(database, key, &mut self.items.entry(shard).or_default().0);
            }
        }
        Some(())
    }

    pub fn on_replies(&mut self, shard: ShardId, replies: Vec<u8>) {
        self.replies.insert(shard, replies);
    }

    /// Merges the participants' replies into one reply per command. Returns `None` if any participant's replies are
    /// missing.
    pub fn merge_replies(&self, seed: u64) -> Option<Vec<u8>> {
        let mut left: Vec<_> = self
            .replies
            .iter()
            .map(|(shard, it)| (shard, RespReplies(it)))
            .collect();
        let mut out = Vec::new();
        for (join, shards) in &self.steps {
            let next = |shard| left.iter_mut().find(|it| it.0 == shard)?.1.next();
            let replies: Option<Vec<_>> = shards.iter().map(next).collect();
            join.write(&replies?, seed, &mut out);
        }
        Some(out)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReplyMerge {
    /// All replies are identical.
    Same,
    /// The replies differ only in digits, of which the lowest counts: a script exists if all shards have it.
    Least,
    Sum,
    Concatenate,
    Scan,
    Random,
}

impl ReplyMerge {
    pub(crate) fn write(self, replies: &[&[u8]], seed: u64, out: &mut Vec<u8>) {
        if let Some(error) = replies.iter().find(|reply| reply.starts_with(b"-")) {
            return out.extend_from_slice(error);
        }
        let heads = || replies.iter().filter_map(|reply| head(reply));
        let sum = || heads().map(|(_, number, _)| number).sum();
        let first = replies.first().copied().unwrap_or_default();
        // Both protocols write these replies in the same way.
        let mut reply = RespWriter::new(RespVersion::Resp2, Some(out));
        match self {
            Self::Same => out.extend_from_slice(first),
            Self::Least => out.extend(
                (0..first.len()).filter_map(|at| replies.iter().filter_map(|it| it.get(at)).min()),
            ),
            Self::Sum => reply.unsigned_integer(sum()),
            Self::Concatenate => {
                reply.begin_array(sum());
                heads().for_each(|(.., rest)| out.extend_from_slice(rest));
            }
            Self::Scan => scan(replies, out),
            Self::Random => {
                let keys = replies.iter().filter(|it| RespReplies::text(it).is_some());
                let chosen = seed as usize % keys.clone().count().max(1);
                out.extend_from_slice(keys.copied().nth(chosen).unwrap_or(first));
            }
        }
    }
}

/// Merges `SCAN` replies, resuming at the lowest cursor. All shards order their keys by the same hash, so a cursor
/// stays valid while keys move.
fn scan(replies: &[&[u8]], out: &mut Vec<u8>) {
    let cursor =
        |reply: &&[u8]| integer(RespReplies::text(RespReplies::elements(reply).next()?)?).ok();
    let next = replies.iter().filter_map(cursor).filter(|it| *it > 0).min();
    let is_before = |key: &[u8]| next.is_none_or(|next| key_hash(key) < next as u64);
    let lists = replies
        .iter()
        .filter_map(|it| RespReplies::elements(it).nth(1));
    let keys = lists.flat_map(RespReplies::elements);
    let keys = keys.filter(|key| RespReplies::text(key).is_some_and(is_before));
    let mut reply = RespWriter::new(RespVersion::Resp2, Some(out));
    reply.begin_array(2);
    reply.bulk_text(&next.unwrap_or(0));
    reply.begin_array(keys.clone().count());
    keys.for_each(|key| out.extend_from_slice(key));
}
