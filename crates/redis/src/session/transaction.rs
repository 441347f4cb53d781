//! `MULTI`, `EXEC` and `WATCH`: a transaction is one log entry.

use super::config::push_settings;
use super::memory::NO_MEMORY;
use super::{Batch, BatchKind, Phase, RedisSession, SessionCall, SessionContext, parse_database};
use crate::arguments::Arguments;
use crate::clients::RedisClients;
use crate::commands::{KeySpec, RedisCommand, RedisHandler, find_command, is, local};
use crate::entry::{BYTE_WORK, EntryBuilder, WatchedKey};
use crate::error::{RedisError, RedisResult};
use crate::resp::{RespReplies, head};
use crate::{STORE_COMMAND_BYTES_MAX, STORE_OUTPUT_BYTES_MAX};
use alloc::vec::Vec;

pub(crate) const COMMANDS: &[RedisCommand] = &[
    local("multi", 1, multi),
    local("exec", 1, exec),
    local("discard", 1, discard),
    local("watch", -2, start_watch)
        .with_keys(KeySpec::At(1, -1, 1))
        .note("a write that changes nothing may count as a change"),
    local("unwatch", 1, |session, _| {
        session.unwatch();
        session.reply().ok();
        Ok(())
    }),
];

/// The maximum total size of the watched keys. They are stored in the same log entry as the transaction's commands.
const WATCHED_BYTES_MAX: usize = 16 * 1024;

pub(crate) struct Transaction {
    builder: EntryBuilder,
    /// Whether a queued command was rejected, which makes `EXEC` fail.
    is_aborted: bool,
}

impl Transaction {
    pub(super) const fn len(&self) -> usize {
        self.builder.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.builder.allocated_bytes()
    }
}

/// Commands that the session runs itself once the transaction has been executed. Each follows the number of logged
/// commands before it.
#[derive(Default)]
pub(super) struct DeferredCommands(Vec<u8>);

impl DeferredCommands {
    pub(super) const fn allocated_bytes(&self) -> usize {
        self.0.capacity()
    }

    fn iter(&self) -> impl Iterator<Item = (usize, Arguments<'_>)> {
        let mut rest = &self.0[..];
        core::iter::from_fn(move || {
            let position = u32::from_le_bytes(*rest.split_off(..4)?.first_chunk()?);
            Some((position as usize, Arguments::take(&mut rest)?))
        })
    }
}

/// Whether `command` runs immediately instead of being queued after `MULTI`.
pub(crate) fn is_direct(command: &RedisCommand) -> bool {
    ["multi", "exec", "discard", "watch", "quit", "reset"].contains(&command.name)
}

impl RedisSession {
    pub(super) fn queue(
        &mut self,
        command: &RedisCommand,
        args: Arguments<'_>,
        node: &SessionContext<'_>,
        clients: &RedisClients,
    ) -> RedisResult {
        if ["auth", "hello", "cluster", "dtxn", "save", "shutdown"].contains(&command.name) {
            return Err(RedisError::NotInTransaction);
        }

        let wrapped = self.with_rights(command, args);
        let args = wrapped
            .as_ref()
            .map_or(args, |it| Arguments::new(2 + args.len(), it));

        let available_bytes = self.available_bytes(clients);
        let builder = &mut invariant!(some self.transaction.as_mut(), "MULTI came first").builder;
        let bytes = builder.as_bytes().len() + self.deferred.0.len() + args.size();
        if bytes > available_bytes {
            return Err(NO_MEMORY);
        }
        if bytes > STORE_COMMAND_BYTES_MAX && !(builder.is_empty() && self.deferred.0.is_empty()) {
            return Err(RedisError::Other("ERR the transaction is too long"));
        }

        let is_setting = command.name == "config" && is(args.at(1), "set") && args.len() > 2;
        match command.run {
            _ if is_setting && push_settings(builder, args, node).is_ok() => {}
            RedisHandler::Session(_) => {
                self.deferred.0.extend((builder.len() as u32).to_le_bytes());
                args.write_to(&mut self.deferred.0);
                // This one also concerns the commands that follow it.
                if command.name == "select" {
                    builder.push(args, usize::MAX);
                }
            }
            _ => _ = builder.push(args, usize::MAX),
        }

        self.reply().status("QUEUED");
        Ok(())
    }

    /// Runs the deferred commands if the latest reply is that of an executed transaction, and inserts their replies.
    pub(super) fn run_deferred(&mut self, node: &SessionContext<'_>, clients: &mut RedisClients) {
        let deferred = core::mem::take(&mut self.deferred);
        if deferred.0.is_empty() || self.phase == Phase::Closing {
            return;
        }
        let Some((b'*', count, _)) = head(self.output.latest()) else {
            return;
        };

        let logged = self.output.take_latest();
        let work_end = clients.work_slice_end();
        let mut replies = RespReplies::elements(&logged);
        let mut copied = 0;
        let added = deferred
            .iter()
            .filter(|it| !is(it.1.at(0), "select"))
            .count();
        self.reply().begin_array(count + added);
        let bytes_max = self.output.len() + logged.len() + STORE_OUTPUT_BYTES_MAX;

        for (position, args) in deferred.iter() {
            self.output
                .buffer()
                .extend(replies.by_ref().take(position - copied).flatten());
            copied = position;

            let Some(
                command @ RedisCommand {
                    run: RedisHandler::Session(handler),
                    ..
                },
            ) = find_command(args.at(0))
            else {
                continue;
            };
            self.command = command.name;
            if command.name == "select" {
                self.database = parse_database(args.at(1)).unwrap_or(self.database);
            } else if self.output.len() > bytes_max || clients.work > work_end {
                self.reject(&RedisError::LongTransaction, clients);
            } else if let Err(reason) = handler(
                self,
                SessionCall {
                    args,
                    node,
                    clients,
                },
            ) {
                self.reject(&reason, clients);
            }

            clients.work += BYTE_WORK * self.output.latest().len();
            self.account(clients);
        }

        self.output.buffer().extend_from_slice(replies.0);
    }

    pub(super) fn abort_transaction(&mut self) {
        if let Some(transaction) = &mut self.transaction {
            transaction.is_aborted = true;
        }
    }

    pub(super) fn unwatch(&mut self) {
        self.watched = Vec::new();
        self.watched_bytes = 0;
        self.has_watch_conflict = false;
    }

    /// Remembers the versions of the keys that `WATCH` names.
    pub(super) fn watch(&mut self, mut version: impl FnMut(u8, &[u8]) -> u64) {
        if self.transaction.is_some() {
            return self.on_rechecked(version);
        }
        let Some(args) = Self::first_command(self.batch.as_ref()) else {
            return;
        };
        let database = self.database;
        self.watched.extend(args.after(1).map(|key| WatchedKey {
            key: key.into(),
            database,
            version: version(database, key),
        }));
        self.reply().ok();
    }
}

fn multi(session: &mut RedisSession, _: SessionCall<'_>) -> RedisResult {
    if session.transaction.is_some() {
        return Err(RedisError::Other("ERR MULTI calls can not be nested"));
    }
    session.deferred = DeferredCommands::default();
    session.transaction = Some(Transaction {
        builder: EntryBuilder::transaction(session.protocol, session.database, &session.watched),
        is_aborted: false,
    });
    session.reply().ok();
    Ok(())
}

fn exec(session: &mut RedisSession, call: SessionCall<'_>) -> RedisResult {
    let transaction = session.transaction.take();
    let transaction = transaction.ok_or(RedisError::Other("ERR EXEC without MULTI"))?;
    let has_conflict = session.has_watch_conflict;
    let has_watched = !session.watched.is_empty();
    session.unwatch();

    if transaction.is_aborted {
        return Err(RedisError::Other(
            "EXECABORT Transaction discarded because of previous errors.",
        ));
    }
    if transaction
        .builder
        .commands()
        .any(|it| call.node.state.is_full_for(it))
    {
        return Err(RedisError::format(format_args!(
            "EXECABORT Transaction discarded because of: {}",
            RedisError::Full
        )));
    }

    if has_conflict {
        session.reply().null_array();
        return Ok(());
    }
    if transaction.builder.is_empty() && !has_watched {
        session.reply().begin_array(0);
        session.run_deferred(call.node, call.clients);
        return Ok(());
    }

    session.batch = Some(Batch {
        builder: transaction.builder,
        kind: BatchKind::Transaction,
    });
    session.phase = Phase::Ready;
    Ok(())
}

fn discard(session: &mut RedisSession, _: SessionCall<'_>) -> RedisResult {
    session
        .transaction
        .take()
        .ok_or(RedisError::Other("ERR DISCARD without MULTI"))?;
    session.unwatch();
    session.reply().ok();
    Ok(())
}

fn start_watch(session: &mut RedisSession, call: SessionCall<'_>) -> RedisResult {
    /// Overhead of a watched key in an entry.
    const VERSION_BYTES: usize = 17;
    if session.transaction.is_some() {
        return Err(RedisError::Other("ERR WATCH inside MULTI is not allowed"));
    }
    let old = session.watched.iter().map(|watched| &*watched.key);
    let bytes: usize = old
        .chain(call.args.after(1))
        .map(|key| key.len() + VERSION_BYTES)
        .sum();
    if bytes > WATCHED_BYTES_MAX {
        return Err(RedisError::Other("ERR too many watched keys"));
    }
    let added = call.args.size() + 2 * size_of::<WatchedKey>() * call.args.len();
    session.check_retain(added, call.clients)?;
    session.watched_bytes += added;
    session.begin(BatchKind::Watch, call.args);
    Ok(())
}
