//! Divides the commands of a transaction among the shards.
//!
//! A command goes to the shard of its keys. `MGET` and its like are cut into one command for each key. If a command
//! needs values of several shards at once (`RENAME`, `SUNION`), the coordinator gathers the locked values, runs the
//! transaction on them, and sends back what has changed.

use super::replies::{Join, Replies};
use super::{Blob, Directory, FIRST, ShardId, Work, block_of};
use crate::arguments::Arguments;
use crate::clients::Clients;
use crate::commands::{self, Keys};
use crate::entry::{Draft, Entry, Stamp, WatchedKey, watched_version};
use crate::refusal::Refusal;
use crate::resp::Protocol;
use crate::state::State;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;

/// Stands for the coordinator among the shards.
const HERE: ShardId = ShardId::MAX;

/// All keys that a command reads or writes.
pub fn keys_of(words: Arguments<'_>) -> impl Iterator<Item = &[u8]> {
    commands::find(words.at(0))
        .into_iter()
        .flat_map(move |command| {
            // The destination of `ZUNIONSTORE` comes before the number of its sources.
            let stores = command.keys == Keys::Counted(2) && command.waits.is_none();
            stores
                .then(|| words.at(1))
                .into_iter()
                .chain(command.keys_of(words))
        })
}

/// Does it read or write all keys?
pub fn is_global(words: Arguments<'_>) -> bool {
    commands::find(words.at(0)).is_some_and(|it| it.keys == Keys::None && it.name != "publish")
}

/// Does it need only what never leaves the first shard?
pub fn is_for_first(entry: &Entry<'_>) -> bool {
    entry.keys().all(|key| block_of(key).is_none()) && !entry.is_global()
}

/// The shard that can run a command alone.
pub fn shard_of(words: Arguments<'_>, directory: &Directory) -> Option<ShardId> {
    let mut owners = keys_of(words).map(|key| directory.owner(key));
    match owners.next() {
        Some(first) => owners.all(|other| other == first).then_some(first),
        None => (!is_global(words)).then_some(FIRST),
    }
}

fn name_of(words: Arguments<'_>) -> &'static str {
    commands::find(words.at(0)).map_or("", |command| command.name)
}

/// If a command can be cut: the number of words for each key, and how the replies are joined.
fn cut_of(words: Arguments<'_>) -> Option<(usize, Join)> {
    match name_of(words) {
        "mget" => Some((1, Join::Concatenate)),
        "del" | "unlink" | "exists" | "touch" => Some((1, Join::Sum)),
        "mset" if words.len() % 2 == 1 => Some((2, Join::Same)),
        _ => None,
    }
}

pub struct Plan<'a> {
    directory: &'a Directory,
    protocol: Protocol,
    database: u8,
    /// Commands and items of each participant.
    parts: BTreeMap<ShardId, (Draft, Blob)>,
    /// For each of the client's commands, whose replies make its reply.
    steps: Vec<(Join, Vec<ShardId>)>,
    gathered: BTreeSet<&'a [u8]>,
    replies: BTreeMap<ShardId, Vec<u8>>,
}

impl<'a> Plan<'a> {
    /// For the first `count` commands of the entry.
    pub fn new(entry: &Entry<'a>, count: usize, directory: &'a Directory) -> Result<Self, Refusal> {
        let mut plan = Self {
            directory,
            protocol: entry.protocol,
            database: entry.database,
            parts: BTreeMap::new(),
            steps: Vec::new(),
            gathered: BTreeSet::new(),
            replies: BTreeMap::new(),
        };
        plan.watch(entry.watched);
        let gathers = entry.commands.take(count).any(|words| {
            shard_of(words, directory).is_none() && !is_global(words) && cut_of(words).is_none()
        });
        for words in entry.commands.take(count) {
            let step = plan.add(words, gathers)?;
            plan.steps.push(step);
        }
        for key in plan.gathered.clone() {
            // It locks the key; nobody reads its reply.
            plan.part(directory.owner(key))
                .0
                .push_words(&[b"exists", key]);
        }
        Ok(plan)
    }

    fn watch(&mut self, mut words: Arguments<'_>) {
        let mut watched = BTreeMap::<_, Vec<_>>::new();
        while let (Some(key), Some((database, version))) =
            (words.next(), words.next().and_then(watched_version))
        {
            let (shard, key) = (self.directory.owner(key), key.into());
            watched.entry(shard).or_default().push(WatchedKey {
                key,
                database,
                version,
            });
        }
        for (shard, keys) in watched {
            self.part(shard).0 = Draft::transaction(self.protocol, self.database, &keys);
        }
    }

    fn part(&mut self, shard: ShardId) -> &mut (Draft, Blob) {
        let empty = || {
            (
                Draft::transaction(self.protocol, self.database, &[]),
                Blob::default(),
            )
        };
        self.parts.entry(shard).or_insert_with(empty)
    }

    fn add(
        &mut self,
        words: Arguments<'a>,
        gathers: bool,
    ) -> Result<(Join, Vec<ShardId>), Refusal> {
        let directory = self.directory;
        let (join, shards) = if gathers && keys_of(words).next().is_some() {
            self.gathered.extend(keys_of(words));
            (Join::Same, vec![HERE])
        } else if let Some(shard) = shard_of(words, directory) {
            (Join::Same, vec![shard])
        } else if let Some((step, join)) = cut_of(words) {
            let arguments: Vec<_> = words.after(1).collect();
            let shards = arguments.chunks(step).map(|piece| {
                let shard = directory.owner(piece[0]);
                self.part(shard)
                    .0
                    .push_words(&[&[words.at(0)], piece].concat());
                shard
            });
            return Ok((join, shards.collect()));
        } else {
            let join = match name_of(words) {
                _ if gathers => {
                    return Err(Refusal::Other(
                        "CROSSSLOT a transaction cannot both combine values of several shards and use all keys",
                    ));
                }
                "dbsize" => Join::Sum,
                "keys" => Join::Concatenate,
                "scan" => Join::Scan,
                "randomkey" => Join::Random,
                "flushdb" | "flushall" => Join::Same,
                _ => {
                    return Err(Refusal::Other(
                        "ERR not possible while the store is split; see shard resize",
                    ));
                }
            };
            let has_keys = |shard: &ShardId| *shard == FIRST || directory.owners.contains(shard);
            (
                join,
                directory.shards.keys().copied().filter(has_keys).collect(),
            )
        };
        for shard in &shards {
            self.part(*shard).0.push(words, usize::MAX);
        }
        Ok((join, shards))
    }

    /// In ascending order.
    pub fn participants(&self) -> Vec<ShardId> {
        self.parts
            .keys()
            .copied()
            .filter(|it| *it != HERE)
            .collect()
    }

    pub fn gathers(&self) -> bool {
        !self.gathered.is_empty()
    }

    pub fn work(&self, shard: ShardId) -> Work {
        self.parts
            .get(&shard)
            .map_or_else(Work::default, |(draft, items)| Work {
                entry: Blob(draft.bytes().into()),
                items: items.clone(),
                epoch: self.directory.epoch(shard),
            })
    }

    /// Runs the commands on the gathered values, and adds the changes to the participants' work.
    pub fn compute(&mut self, items: &[u8], stamp: Stamp) -> Option<()> {
        let (mut state, database) = (State::migrated(), self.database);
        state.load(database, items).ok()?;
        let keys = core::mem::take(&mut self.gathered);
        let version = |state: &State, key| state.version(database, key, stamp.now_ms);
        let before: Vec<_> = keys.iter().map(|key| version(&state, key)).collect();
        let (work, mut replies) = (self.work(HERE), Vec::new());
        state
            .run(&work, stamp, &mut Clients::default(), Some(&mut replies))
            .ok()?;
        self.on_replies(HERE, replies);
        for (key, before) in keys.iter().zip(before) {
            if version(&state, key) != before {
                let (draft, items) = self.part(self.directory.owner(key));
                draft.push_words(&[b"del", key]);
                state.dump(database, key, &mut items.0);
            }
        }
        Some(())
    }

    pub fn on_replies(&mut self, shard: ShardId, replies: Vec<u8>) {
        self.replies.insert(shard, replies);
    }

    /// One reply for each command; `None` if a participant's replies are missing.
    pub fn join(&self, seed: u64) -> Option<Vec<u8>> {
        let mut left: Vec<_> = self
            .replies
            .iter()
            .map(|(shard, it)| (shard, Replies(it)))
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
