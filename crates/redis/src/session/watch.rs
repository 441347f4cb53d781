//! Checks before `EXEC` that absent watched keys have stayed absent.
//!
//! See `state/watch.rs`.

use super::{Batch, BatchKind, Phase, RedisSession};
use crate::commands::RedisCommand;
use crate::entry::{EntryBuilder, WatchedKey};
use crate::state::watch::ABSENT;
use alloc::vec;

impl RedisSession {
    /// The keys that have yet to be checked, as far as they are in one database.
    fn unchecked(&mut self) -> impl Iterator<Item = &mut WatchedKey> {
        let mut database = None;
        self.watched.iter_mut().filter(move |it| {
            it.version >= ABSENT && *database.get_or_insert(it.database) == it.database
        })
    }

    /// Repeats the `WATCH` of absent keys. `EXEC` is held meanwhile.
    pub(super) fn maybe_recheck(&mut self, command: &RedisCommand) -> bool {
        if self.transaction.is_none() || command.name != "exec" {
            return false;
        }
        let protocol = self.protocol;
        let mut args = vec![&b"watch"[..]];
        let mut database = None;
        for watched in self.unchecked() {
            database = Some(watched.database);
            args.push(&watched.key);
        }
        let Some(database) = database else {
            return false;
        };
        let mut builder = EntryBuilder::new(protocol, database);
        builder.push_args(&args);
        self.batch = Some(Batch {
            builder,
            kind: BatchKind::Watch,
        });
        self.phase = Phase::Ready;
        true
    }

    pub(super) fn on_rechecked(&mut self, mut version: impl FnMut(u8, &[u8]) -> u64) {
        let has_changed =
            |it: &mut WatchedKey| core::mem::take(&mut it.version) != version(it.database, &it.key);
        if self.unchecked().any(has_changed) {
            self.has_watch_conflict = true;
            self.watched.clear();
        }
    }

    /// Discards the transaction if the failed batch was its check. The error is then the reply to `EXEC`.
    pub(super) fn on_watch_failed(&mut self) {
        if self.transaction.take().is_some() {
            self.held = None;
            self.unwatch();
        }
    }
}
