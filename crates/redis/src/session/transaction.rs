//! `MULTI`, `EXEC` and `WATCH`: a transaction is one log entry.

use super::memory::NO_MEMORY;
use super::{Batch, BatchKind, Phase, RedisSession, SessionCall};
use crate::STORE_COMMAND_BYTES_MAX;
use crate::arguments::Arguments;
use crate::clients::{GUARANTEED_BYTES, RedisClients};
use crate::commands::{KeySpec, RedisCommand, RedisHandler, local};
use crate::entry::{EntryBuilder, WatchedKey};
use crate::error::{RedisError, RedisResult};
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

/// Whether `command` runs immediately instead of being queued after `MULTI`.
pub(crate) fn is_direct(command: &RedisCommand) -> bool {
    ["multi", "exec", "discard", "watch", "quit", "reset"].contains(&command.name)
}

impl RedisSession {
    pub(super) fn queue(
        &mut self,
        command: &RedisCommand,
        args: Arguments<'_>,
        clients: &RedisClients,
    ) -> RedisResult {
        let transaction = invariant!(some self.transaction.as_mut(), "MULTI came first");
        if matches!(command.run, RedisHandler::Session(_)) {
            return Err(RedisError::NotInTransaction);
        }
        if transaction.builder.as_bytes().len() + args.size()
            > clients.free_bytes().max(GUARANTEED_BYTES)
        {
            return Err(NO_MEMORY);
        }
        if !transaction.builder.push(args, STORE_COMMAND_BYTES_MAX) {
            return Err(RedisError::Other("ERR the transaction is too long"));
        }
        self.reply().status("QUEUED");
        Ok(())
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
