//! `MULTI`, `EXEC` and `WATCH`: commands that are one entry of the log.

use super::memory::NO_MEMORY;
use super::{Batch, Kind, Node, Phase, Session};
use crate::STORE_COMMAND_BYTES_MAX;
use crate::arguments::Arguments;
use crate::clients::{Clients, SHORT_BYTES};
use crate::commands::{Command, Keys, Run, talk};
use crate::entry::{Draft, WatchedKey};
use crate::refusal::Refusal;
use alloc::vec::Vec;

pub const ROWS: &[Command] = &[
    talk("multi", 1, multi),
    talk("exec", 1, exec),
    talk("discard", 1, discard),
    talk("watch", -2, start_watch)
        .on(Keys::At(1, -1, 1))
        .note("a key that was created and deleted again counts as unchanged; a write that changes nothing, as a change"),
    talk("unwatch", 1, |session, _, _, _| {
        session.unwatch();
        session.reply().ok();
        Ok(())
    }),
];

/// All watched keys of a client stand in its entry, which needs room for the commands, too.
const WATCHED_BYTES_MAX: usize = 16 * 1024;

pub struct Transaction {
    draft: Draft,
    /// A command was refused, so `EXEC` will be, too.
    is_broken: bool,
}

impl Transaction {
    pub fn bytes(&self) -> usize {
        self.draft.allocated_bytes()
    }
}

/// Commands that are not queued behind `MULTI`.
pub fn is_direct(command: &Command) -> bool {
    ["multi", "exec", "discard", "watch", "quit", "reset"].contains(&command.name)
}

impl Session {
    pub(super) fn queue(
        &mut self,
        command: &Command,
        words: Arguments<'_>,
        clients: &Clients,
    ) -> Result<(), Refusal> {
        let Some(transaction) = &mut self.transaction else {
            return Ok(());
        };
        if matches!(command.run, Run::Session(_)) {
            return Err(Refusal::NotInTransaction);
        }
        if transaction.draft.bytes().len() + words.size() > clients.room().max(SHORT_BYTES) {
            return Err(NO_MEMORY);
        }
        if !transaction.draft.push(words, STORE_COMMAND_BYTES_MAX) {
            return Err(Refusal::Other("ERR the transaction is too long"));
        }
        self.reply().status("QUEUED");
        Ok(())
    }

    pub(super) fn break_transaction(&mut self) {
        if let Some(transaction) = &mut self.transaction {
            transaction.is_broken = true;
        }
    }

    pub(super) fn unwatch(&mut self) {
        self.watched = Vec::new();
        self.watched_bytes = 0;
    }

    /// Remembers the versions of the keys that `WATCH` names.
    pub(super) fn watch(&mut self, mut version: impl FnMut(&[u8]) -> u64) {
        let Some(words) = self
            .batch
            .as_ref()
            .and_then(|batch| batch.draft.commands().next())
        else {
            return;
        };
        let database = self.database;
        self.watched.extend(words.after(1).map(|key| WatchedKey {
            key: key.into(),
            database,
            version: version(key),
        }));
        self.reply().ok();
    }
}

fn multi(
    session: &mut Session,
    _: Arguments<'_>,
    _: &Node<'_>,
    _: &mut Clients,
) -> Result<(), Refusal> {
    if session.transaction.is_some() {
        return Err(Refusal::Other("ERR MULTI calls can not be nested"));
    }
    session.transaction = Some(Transaction {
        draft: Draft::transaction(session.protocol, session.database, &session.watched),
        is_broken: false,
    });
    session.reply().ok();
    Ok(())
}

fn exec(
    session: &mut Session,
    _: Arguments<'_>,
    _: &Node<'_>,
    _: &mut Clients,
) -> Result<(), Refusal> {
    let transaction = session.transaction.take();
    let Transaction { draft, is_broken } =
        transaction.ok_or(Refusal::Other("ERR EXEC without MULTI"))?;
    let has_watched = !session.watched.is_empty();
    session.unwatch();
    if is_broken {
        return Err(Refusal::Other(
            "EXECABORT Transaction discarded because of previous errors.",
        ));
    }
    if draft.is_empty() && !has_watched {
        session.reply().array(0);
        return Ok(());
    }
    session.batch = Some(Batch {
        draft,
        kind: Kind::Transaction,
    });
    session.phase = Phase::Busy { is_told: false };
    Ok(())
}

fn discard(
    session: &mut Session,
    _: Arguments<'_>,
    _: &Node<'_>,
    _: &mut Clients,
) -> Result<(), Refusal> {
    session
        .transaction
        .take()
        .ok_or(Refusal::Other("ERR DISCARD without MULTI"))?;
    session.unwatch();
    session.reply().ok();
    Ok(())
}

fn start_watch(
    session: &mut Session,
    words: Arguments<'_>,
    _: &Node<'_>,
    clients: &mut Clients,
) -> Result<(), Refusal> {
    /// Of a key in an entry, beside its name.
    const VERSION_BYTES: usize = 17;
    if session.transaction.is_some() {
        return Err(Refusal::Other("ERR WATCH inside MULTI is not allowed"));
    }
    let old = session.watched.iter().map(|watched| &*watched.key);
    let bytes: usize = old
        .chain(words.after(1))
        .map(|key| key.len() + VERSION_BYTES)
        .sum();
    if bytes > WATCHED_BYTES_MAX {
        return Err(Refusal::Other("ERR too many watched keys"));
    }
    let added = words.size() + 2 * size_of::<WatchedKey>() * words.len();
    session.check_retain(added, clients)?;
    session.watched_bytes += added;
    session.begin(Kind::Watch, words);
    session.phase = Phase::Busy { is_told: false };
    Ok(())
}
