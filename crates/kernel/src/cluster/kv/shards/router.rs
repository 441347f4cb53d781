//! Takes a client's commands to the shards of their keys, in their order.

use super::commit::Verdict;
use super::hub::Link;
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_redis::arguments::Arguments;
use rayos_redis::clients::ClientId;
use rayos_redis::entry::{Draft, Entry};
use rayos_redis::refusal::Refusal;
use rayos_redis::resp::{Protocol, Reply};
use rayos_redis::session::{Failure, Kind, Routed, Served};
use rayos_redis::sharding::{
    Answer, Blob, Directory, Operation, Plan, Work, is_global, keys_of, shard_of,
};

/// A pipeline of writes that changes its shard this often is faster as one transaction, which also keeps its order.
const CHANGES_MIN: usize = 6;

pub fn reply(protocol: Protocol, write: impl FnOnce(&mut Reply<'_>)) -> Vec<u8> {
    let mut out = Vec::new();
    write(&mut Reply::new(protocol, Some(&mut out)));
    out
}

pub fn error(text: &dyn core::fmt::Display) -> Vec<u8> {
    reply(Protocol::Resp2, |reply| reply.error(text))
}

fn work_of(draft: &Draft) -> Work {
    Work {
        entry: Blob(draft.bytes().into()),
        ..Work::default()
    }
}

impl Link {
    pub async fn serve(&self, client: ClientId, request: &Routed) -> Result<Served, Failure> {
        let entry = &Entry::parse(&request.entry).map_err(|_| Failure::Unknown)?;
        let words = entry.commands.into_iter().next().unwrap_or_default();
        let null = || reply(entry.protocol, |reply| reply.null_array());
        // Rare paths are boxed, so that the task of a plain request stays small.
        Ok(Served::Replies(match request.kind {
            Kind::Router if words.at(0).eq_ignore_ascii_case(b"cluster") => {
                self.view().describe(words, entry.protocol)
            }
            Kind::Router => {
                Box::pin(self.interact(request.is_remote.then_some(client), entry, words)).await
            }
            Kind::Watch => {
                return Box::pin(self.versions(entry, words))
                    .await
                    .map(Served::Versions);
            }
            Kind::Transaction => {
                let count = entry.commands.count();
                match self.transact(entry, count).await? {
                    Verdict::Committed(replies) => [
                        reply(entry.protocol, |reply| reply.array(count)),
                        replies.ok_or(Failure::Unknown)?,
                    ]
                    .concat(),
                    Verdict::Conflict => null(),
                    Verdict::Refused(refusal) => error(&refusal),
                }
            }
            // A waiting client asks often, and a read needs no disk.
            Kind::Pop { .. }
                if Box::pin(self.versions(entry, words)).await?.iter().max() == Some(&0) =>
            {
                null()
            }
            Kind::Reads | Kind::Writes | Kind::Pop { .. } => {
                let since = self.now();
                loop {
                    match self.attempt_front(request, entry, words).await? {
                        Some(replies) => break replies,
                        None => self.back_off(since).await?,
                    }
                }
            }
        }))
    }

    /// Executes some of the first commands. `None` if keys are locked or have moved.
    async fn attempt_front(
        &self,
        request: &Routed,
        entry: &Entry<'_>,
        first: Arguments<'_>,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let (directory, is_read) = (self.directory(), request.kind == Kind::Reads);
        let shards = || {
            entry
                .commands
                .map_while(|words| shard_of(words, &directory))
        };
        let Some(shard) = shards().next() else {
            if is_read && is_global(first) {
                return Box::pin(self.read_all(entry, &directory, request.reply_bytes_max)).await;
            }
            return match self.transact(entry, 1).await? {
                Verdict::Committed(Some(replies)) => Ok(Some(replies)),
                Verdict::Refused(refusal) => Ok(Some(error(&refusal))),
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
            && let Verdict::Committed(replies) = self.transact(entry, shards().count()).await?
        {
            return replies.map(Some).ok_or(Failure::Unknown);
        }
        let mut draft = Draft::new(entry.protocol, entry.database);
        let same = entry
            .commands
            .skip(1)
            .take_while(|it| shard_of(*it, &directory) == Some(shard));
        for words in [first].into_iter().chain(same) {
            draft.push(words, usize::MAX);
        }
        let call = self.call(
            shard,
            &match is_read {
                true => Operation::Read {
                    work: work_of(&draft),
                    bytes_max: request.reply_bytes_max,
                },
                false => Operation::Run(work_of(&draft)),
            },
        );
        drop(draft);
        Ok(match call.await? {
            Answer::Executed(replies) => Some(replies.0),
            _ => None,
        })
    }

    /// `SCAN` and its like take no locks: each shard answers at its own moment.
    async fn read_all(
        &self,
        entry: &Entry<'_>,
        directory: &Directory,
        bytes_max: usize,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let mut plan = match Plan::new(entry, 1, directory) {
            Ok(plan) => plan,
            Err(refusal) => return Ok(Some(error(&refusal))),
        };
        let shards = plan.participants();
        let answers = self
            .call_all(&shards, &|shard| Operation::Read {
                work: plan.work(shard),
                bytes_max,
            })
            .await;
        for (shard, answer) in shards.into_iter().zip(answers) {
            if let Answer::Executed(replies) = answer? {
                plan.on_replies(shard, replies.0);
            }
        }
        Ok(plan.join(self.random()).map(|joined| {
            if joined.len() > bytes_max {
                error(&Refusal::LongReply)
            } else {
                joined
            }
        }))
    }

    async fn versions(&self, entry: &Entry<'_>, words: Arguments<'_>) -> Result<Vec<u64>, Failure> {
        let mut versions = Vec::new();
        for key in keys_of(words) {
            versions.push(
                self.inspect((entry.protocol, entry.database), [b"exists", key], false)
                    .await?
                    .1,
            );
        }
        Ok(versions)
    }

    /// Runs a command that reads one key. Returns its reply and the key's version.
    pub async fn inspect(
        &self,
        (protocol, database): (Protocol, u8),
        words: [&[u8]; 2],
        is_dirty: bool,
    ) -> Result<(Vec<u8>, u64), Failure> {
        let (since, mut draft) = (self.now(), Draft::new(protocol, database));
        draft.push_words(&words);
        let operation = Operation::Inspect {
            work: work_of(&draft),
            is_dirty,
        };
        loop {
            let shard = self.directory().owner(words[1]);
            match self.call(shard, &operation).await? {
                Answer::Inspected { reply, version } => return Ok((reply.0, version)),
                _ => self.back_off(since).await?,
            }
        }
    }
}
