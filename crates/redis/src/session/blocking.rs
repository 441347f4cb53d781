//! Blocking commands, such as `BLPOP` and `XREAD BLOCK`.
//!
//! The replicated state does not track blocked clients. A session *probes* its keys with reads, and *attempts* the
//! command only if one has data. So waiting writes nothing to the log, and each element goes to one client of any node.
//!
//! Probes read this node's replica, unless the store is split or a script is half done.
//! The first probe of a stream is linearizable: it resolves `$`.

use super::{Batch, BatchKind, Phase, RedisSession, SessionContext};
use crate::arguments::Arguments;
use crate::clients::RedisClients;
use crate::commands::Blocking;
use crate::entry::{EntryBuilder, EntryStamp};
use crate::error::{RedisError, RedisResult};
use crate::resp::RespReplies;
use crate::waiters::Interest;
use alloc::boxed::Box;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::time::{Duration, Instant};

/// How often a blocked client checks its keys without being woken. Neither expiry nor a snapshot wakes it.
const RECHECK_PERIOD: Duration = Duration::from_secs(5);
/// How often a blocked client polls in a sharded store. Polling is needed because shards on other nodes cannot wake the
/// client.
const POLL_PERIOD: Duration = Duration::from_millis(100);
/// Bytes allocated for an awaited key and for any argument, besides their contents.
const AWAITED_BYTES: usize = 176;
const ARGUMENT_BYTES: usize = 32;
const PROBES_PER_BATCH: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyStatus {
    Missing,
    OtherType,
    /// A stream without new entries.
    Idle,
    Ready,
}

/// A blocking command in progress.
pub(super) struct Wait {
    syntax: Blocking,
    interest: Interest,
    args: Vec<Box<[u8]>>,
    keys: Range<usize>,
    until: Instant,
    /// The results of the current round of probes. Once it is complete, the batch in flight is an attempt.
    probed: Vec<KeyStatus>,
    /// Whether the client has found nothing, and has joined the `Waiters`.
    has_blocked: bool,
    /// Whether a move has just failed with `WRONGTYPE`. The next probe tells which of its keys was the cause.
    has_move_failed: bool,
    /// Set by `CLIENT UNBLOCK id ERROR`.
    is_timeout_error: bool,
}

impl Wait {
    fn keys(&self) -> &[Box<[u8]>] {
        &self.args[self.keys.clone()]
    }

    fn is_probing(&self) -> bool {
        self.probed.len() < self.keys.len()
    }

    fn push_probes(&self, builder: &mut EntryBuilder) {
        let unprobed = self.keys.clone().skip(self.probed.len());
        for at in unprobed.take(PROBES_PER_BATCH) {
            let key = &self.args[at];
            let id = || &self.args[at + self.keys.len()];
            match &self.interest {
                Interest::Element(_) => builder.push_args(&[b"type", key]),
                Interest::Entries => builder.push_args(&[b"rayos.xpeek", key, id()]),
                Interest::Group(name) => builder.push_args(&[b"rayos.xpeek", key, id(), name]),
            }
        }
    }

    fn on_probed(&mut self, replies: &[u8]) -> RedisResult {
        for reply in RespReplies(replies).take(self.keys.len() - self.probed.len()) {
            if self.interest == Interest::Entries
                && let id = &mut self.args[self.keys.end + self.probed.len()]
                && **id == *b"$"
            {
                *id = RespReplies::text(reply).unwrap_or(b"0").into();
            }
            self.probed.push(match reply.trim_ascii_end() {
                b"+none" => KeyStatus::Missing,
                [b'+', name @ ..] if name == self.syntax.type_name().as_bytes() => KeyStatus::Ready,
                [b'+', ..] => KeyStatus::OtherType,
                [b'-', error @ ..] => {
                    return Err(RedisError::Message(String::from_utf8_lossy(error).into()));
                }
                _ => KeyStatus::Idle,
            });
        }
        Ok(())
    }

    /// Concludes a round of probes. A bad key fails a new command, but a blocked one ignores it, except in a group.
    fn should_attempt(&mut self) -> RedisResult<bool> {
        let has = |status| self.probed.contains(&status);
        let is_group = matches!(self.interest, Interest::Group(_));
        let has_bad_key = has(KeyStatus::OtherType) || is_group && has(KeyStatus::Missing);
        if has_bad_key && is_group && self.has_blocked {
            return Err(RedisError::Other(
                "UNBLOCKED the stream key no longer exists",
            ));
        }
        if core::mem::take(&mut self.has_move_failed) && has(KeyStatus::Ready) {
            return Err(RedisError::WrongType);
        }
        Ok(has(KeyStatus::Ready) || has_bad_key && !self.has_blocked)
    }

    /// Adds the command. Once it has blocked, it names only the keys that are ready.
    fn push_attempt(&self, builder: &mut EntryBuilder) {
        let is_kept = |status: &KeyStatus| !self.has_blocked || *status == KeyStatus::Ready;
        let count = self
            .probed
            .iter()
            .filter(|it| is_kept(it))
            .count()
            .to_string();
        let mut args: Vec<&[u8]> = self.args.iter().map(|it| &**it).collect();
        if let Blocking::MultiPop(_) = self.syntax {
            args[self.keys.start - 1] = count.as_bytes();
        }
        let ids = self
            .probed
            .iter()
            .filter(|_| self.syntax == Blocking::Stream);
        let operands = self.probed.iter().chain(ids).map(is_kept);
        let mut kept = core::iter::repeat_n(true, self.keys.start).chain(operands);
        args.retain(|_| kept.next().unwrap_or(true));
        builder.push_args(&args);
    }
}

impl RedisSession {
    pub(super) fn start_wait(
        &mut self,
        syntax: Blocking,
        args: Arguments<'_>,
        node: &SessionContext<'_>,
        clients: &mut RedisClients,
    ) -> RedisResult {
        let (timeout_ms, keys, group) = syntax.parse(args)?;
        let bytes = AWAITED_BYTES * keys.len() + ARGUMENT_BYTES * args.len() + 2 * args.size();
        self.check_retain(bytes, clients)?;

        self.awaited_bytes = bytes;
        self.wait = Some(Box::new(Wait {
            syntax,
            interest: match (syntax, group) {
                (_, Some(name)) => Interest::Group(name.into()),
                (Blocking::Stream, None) => Interest::Entries,
                _ => Interest::Element(syntax.type_name()),
            },
            args: args.map(Box::from).collect(),
            keys,
            until: match timeout_ms {
                0 => Instant::FAR_FUTURE,
                _ => node.now + Duration::from_millis(timeout_ms),
            },
            probed: Vec::new(),
            has_blocked: false,
            has_move_failed: false,
            is_timeout_error: false,
        }));

        self.on_probed(&[], node, clients);
        Ok(())
    }

    /// Continues after the replies to probes, of which there are none at the start of a round.
    fn on_probed(&mut self, replies: &[u8], node: &SessionContext<'_>, clients: &mut RedisClients) {
        match self.next_batch(replies, node, clients) {
            Ok(None) => self.sleep(node, clients),
            Ok(batch) => {
                self.batch = batch;
                self.phase = Phase::Ready;
            }
            Err(error) => {
                self.reject(&error, clients);
                self.end_wait(clients);
            }
        }
    }

    /// Returns more probes, or an attempt, or `None` if there is no data.
    fn next_batch(
        &mut self,
        replies: &[u8],
        node: &SessionContext<'_>,
        clients: &mut RedisClients,
    ) -> RedisResult<Option<Batch>> {
        let Some(wait) = &mut self.wait else {
            return Ok(None);
        };
        wait.on_probed(replies)?;

        let new_batch = |kind| Batch {
            builder: EntryBuilder::new(self.protocol, self.database),
            kind,
        };
        while wait.is_probing() {
            let mut batch = new_batch(BatchKind::Reads);
            let mut replies = Vec::new();
            wait.push_probes(&mut batch.builder);
            if node.state.is_split()
                || node.state.is_paused()
                || wait.syntax == Blocking::Stream && !wait.has_blocked
            {
                return Ok(Some(batch));
            }

            let stamp = EntryStamp {
                now_ms: node.now_ms,
                ..EntryStamp::default()
            };
            let probes = batch.builder.as_bytes();
            let outcome = node
                .state
                .execute_reads(probes, stamp, usize::MAX, &mut replies);
            clients.work += outcome.or(Err(RedisError::Syntax))?.work;
            wait.on_probed(&replies)?;
        }

        Ok(wait.should_attempt()?.then(|| {
            let mut batch = new_batch(match wait.interest {
                Interest::Entries => BatchKind::Reads,
                _ => BatchKind::Writes,
            });
            wait.push_attempt(&mut batch.builder);
            batch
        }))
    }

    /// Handles the replies to a batch of a blocking command. Returns `false` if they are for the client.
    pub(super) fn maybe_keep_waiting(
        &mut self,
        node: &SessionContext<'_>,
        clients: &mut RedisClients,
    ) -> bool {
        let Some(wait) = &mut self.wait else {
            return false;
        };
        let reply = self.output.latest();
        let is_null = matches!(reply, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n");
        let is_mistyped = wait.has_blocked && reply.starts_with(b"-WRONGTYPE");
        if !(wait.is_probing() || is_null || is_mistyped) {
            self.leave_waiters(clients);
            return false;
        }
        let replies = self.output.take_latest();
        if self.phase == Phase::Closing {
            self.end_wait(clients);
        } else if wait.is_probing() {
            self.on_probed(&replies, node, clients);
        } else {
            wait.has_move_failed = is_mistyped && wait.syntax == Blocking::Move;
            self.sleep(node, clients);
        }
        true
    }

    /// Blocks the client, or ends its command if the time is up.
    fn sleep(&mut self, node: &SessionContext<'_>, clients: &mut RedisClients) {
        let Some(wait) = &mut self.wait else { return };
        if wait.until <= node.now {
            if wait.is_timeout_error {
                self.reject(&"UNBLOCKED client unblocked via CLIENT UNBLOCK", clients);
            } else {
                self.reply().null_array();
            }
            return self.end_wait(clients);
        }
        if !core::mem::replace(&mut wait.has_blocked, true) {
            clients
                .waiters
                .add(self.id, self.database, wait.keys(), &wait.interest);
        }
        wait.probed.clear();
        let is_split = node.state.is_split();
        let period = if is_split {
            POLL_PERIOD
        } else {
            RECHECK_PERIOD
        };
        self.phase = Phase::Blocked {
            // A session misses wake-ups while it has a batch in flight.
            is_woken: self.batch.take().is_some() && !is_split,
            poll_at: wait.until.min(node.now + period),
        };
    }

    pub(super) fn check_waiting(&mut self, node: &SessionContext<'_>, clients: &mut RedisClients) {
        match self.phase {
            Phase::Blocked { is_woken, poll_at } if is_woken || poll_at <= node.now => {
                self.on_probed(&[], node, clients)
            }
            // A batch has failed, or the client was dropped.
            Phase::Open | Phase::Closing if self.batch.is_none() => self.leave_waiters(clients),
            _ => {}
        }
    }

    pub(super) const fn waiting_deadline(&self) -> Option<Instant> {
        match self.phase {
            Phase::Blocked { poll_at, .. } => Some(poll_at),
            _ => None,
        }
    }

    /// Closes a blocked session if its client `is_gone`, so that no element is popped for it. Call it before `step`.
    pub fn close_if_abandoned(&mut self, is_gone: impl FnOnce() -> bool) {
        if self.has_blocked()
            && matches!(self.phase, Phase::Blocked { .. } | Phase::Ready)
            && is_gone()
        {
            self.batch = None;
            self.phase = Phase::Closing;
        }
    }

    pub const fn is_in_blocking_command(&self) -> bool {
        self.wait.is_some()
    }

    pub(super) fn has_blocked(&self) -> bool {
        self.wait.as_ref().is_some_and(|it| it.has_blocked)
    }

    /// Makes the command time out now. An attempt in flight may still succeed.
    pub(super) const fn unblock(&mut self, is_error: bool) {
        if let Some(wait) = &mut self.wait {
            wait.until = Instant::ZERO;
            wait.is_timeout_error = is_error;
        }
        if let Phase::Blocked { is_woken, .. } = &mut self.phase {
            *is_woken = true;
        }
    }

    fn end_wait(&mut self, clients: &mut RedisClients) {
        clients.counters.commands += 1;
        self.record_unserved(clients);
        self.leave_waiters(clients);
        self.end_batch();
    }

    pub(super) fn leave_waiters(&mut self, clients: &mut RedisClients) {
        if let Some(wait) = self.wait.take().filter(|it| it.has_blocked) {
            clients.waiters.remove(self.id, self.database, wait.keys());
        }
    }

    /// Whether a blocked client of this node is about to pop from `key`.
    pub(super) fn is_being_popped(
        &self,
        key: &[u8],
        node: &SessionContext<'_>,
        clients: &RedisClients,
    ) -> bool {
        let item = || node.state.database(self.database)?.get(key, node.now_ms);
        let mut interests = clients.waiters.interests(self.database, key);
        interests
            .any(|it| item().is_some_and(|item| *it == Interest::Element(item.value.type_name())))
    }
}
