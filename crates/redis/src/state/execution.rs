//! Executes the commands of an entry.
//!
//! A script can pause that, so that the node keeps sending heartbeats.
//!
//! Invariant: where an entry pauses has no effect on its result. While it is paused, the caller must not apply another
//! entry, serve reads, or begin a snapshot.

use super::prefixes::ShareCeiling;
use super::scripts::SLICE_WORK;
use super::{EntryOutcome, StoreState, WriteContext, command_of};
use crate::arguments::Arguments;
use crate::clients::RedisClients;
use crate::entry::{EncodedCommands, StoreEntry, WorkBudget, request_work};
use crate::error::{RedisError, RedisResult};
use crate::resp::RespWriter;
use crate::session::parse_database;
use crate::{STORE_OUTPUT_BYTES_MAX, STORE_REPLY_BYTES_MAX, STORE_WORK_SLICE};
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::cell::OnceCell;
use core::task::{Poll, ready};
use rayos_base::time::Instant;

/// The limit on a transaction's reply size and work combined. A transaction cannot be split across entries, so its
/// commands fail once the limit is exceeded.
const TRANSACTION_WEIGHT_MAX: usize = 4 * STORE_REPLY_BYTES_MAX;

struct Progress {
    /// The entry without its commands. `SELECT` changes its database.
    header: StoreEntry<'static>,
    budget: WorkBudget,
    outcome: EntryOutcome,
    /// The size of the commands that have been executed.
    executed_bytes: usize,
}

pub(super) struct PausedEntry {
    progress: Progress,
    commands: Vec<u8>,
    /// The replies so far, if this node needs them.
    pub replies: Option<Vec<u8>>,
    reply_weight: usize,
    /// When a client of this node first found the entry paused. The entry's own time is old if the log is replayed.
    noticed_at: OnceCell<Instant>,
}

impl StoreState {
    pub(super) fn execute_entry(
        &mut self,
        entry: &StoreEntry<'_>,
        clients: &mut RedisClients,
        mut out: Option<&mut Vec<u8>>,
    ) -> EntryOutcome {
        let mut progress = Progress {
            header: entry.header(),
            budget: WorkBudget::for_entry(self.data_bytes()),
            outcome: EntryOutcome::default(),
            executed_bytes: 0,
        };
        let start = out.as_ref().map_or(0, |it| it.len());
        let mut reply = RespWriter::new(entry.protocol, out.as_deref_mut())
            .with_buffer_limit(clients.write_reply_bytes_max());

        self.pin(entry.watched.step_by(2));
        if entry.commands.0.is_empty() {
            self.evict_excess(
                entry.stamp.quota,
                entry.stamp.seed,
                &progress.budget,
                clients,
            );
        }

        if entry.is_transaction {
            if !self.is_unchanged(entry.watched) {
                reply.null_array();
                progress.outcome.commands = entry.commands.count();
                return progress.outcome;
            }
            reply.begin_array(entry.commands.count());
        }

        let poll = self.poll_commands(&mut progress, entry.commands.0, clients, &mut reply);
        let outcome = progress.outcome;
        clients.work += progress.budget.spent();

        if poll.is_pending() {
            self.paused = Some(Box::new(PausedEntry {
                progress,
                commands: entry.commands.0.into(),
                reply_weight: reply.weight(),
                noticed_at: OnceCell::new(),
                // A message for a subscriber must not end up inside these replies.
                replies: out.map(|it| it.split_off(start)),
            }));
        }
        outcome
    }

    /// Whether the latest entry is unfinished. What applying it has returned is then void: `resume` has the result.
    pub const fn is_paused(&self) -> bool {
        self.paused.is_some()
    }

    /// Whether a script has kept this node's clients waiting for longer than `lua-time-limit`.
    pub(crate) fn is_busy(&self, now: Instant) -> bool {
        self.paused.as_ref().is_some_and(|paused| {
            let waited_ms =
                now.since(*paused.noticed_at.get_or_init(|| now)).as_nanos() / 1_000_000;
            (1..=waited_ms).contains(&self.config.busy_after_ms)
        })
    }

    /// Runs the next slice of the paused entry. After the last one, returns its outcome and all its replies.
    pub fn resume(&mut self, clients: &mut RedisClients) -> Option<(EntryOutcome, Vec<u8>)> {
        let mut paused = self.paused.take()?;
        // The last slice ends the caller's too, so that reads get their turn before the next long script.
        clients.work += STORE_WORK_SLICE;
        let PausedEntry {
            progress,
            commands,
            replies,
            reply_weight,
            ..
        } = &mut *paused;
        let bytes_max = clients
            .write_reply_bytes_max()
            .saturating_sub(replies.as_ref().map_or(0, Vec::len));
        let mut reply = RespWriter::new(progress.header.protocol, replies.as_mut())
            .with_buffer_limit(bytes_max)
            .with_weight(*reply_weight);
        if self
            .poll_commands(progress, commands, clients, &mut reply)
            .is_ready()
        {
            return Some((progress.outcome, paused.replies.unwrap_or_default()));
        }
        *reply_weight = reply.weight();
        self.paused = Some(paused);
        None
    }

    fn poll_commands(
        &mut self,
        progress: &mut Progress,
        commands: &[u8],
        clients: &mut RedisClients,
        reply: &mut RespWriter<'_>,
    ) -> Poll<()> {
        let Progress {
            header,
            budget,
            outcome,
            executed_bytes,
        } = progress;
        let slice_end = if clients.pauses_scripts {
            budget.spent() + SLICE_WORK
        } else {
            usize::MAX
        };

        for args in EncodedCommands(&commands[*executed_bytes..]) {
            let is_resumed = self.scripts.running.is_some();
            let is_full = reply.weight() > STORE_OUTPUT_BYTES_MAX;
            if !header.is_transaction && !is_resumed {
                if is_full || budget.ends_pipeline() {
                    break;
                }
                self.pin(core::iter::empty());
            }

            let command = command_of(args);
            let keys = &self.databases[usize::from(header.database)];
            let elements = command.as_ref().map_or(0, |it| it.work(keys, args));
            reply.charge(elements);
            reply.begin();

            let mut to = WriteContext {
                now: self.clock,
                seed: header.stamp.seed.wrapping_add(outcome.commands as u64),
                quota: header.stamp.quota,
                ceiling: ShareCeiling::NONE,
                admitted_bytes: header.admitted_bytes,
                database: header.database,
                protocol: header.protocol,
                is_transaction: header.is_transaction,
                state: self,
                clients,
                budget,
            };

            let mut result = match command {
                _ if is_resumed => Ok(()),
                // The session has switched too, so this must not fail for lack of work.
                Ok(command) if command.name == "select" => {
                    select(&mut header.database, args, reply)
                }
                _ if is_full && reply.weight() > TRANSACTION_WEIGHT_MAX => {
                    Err(RedisError::LongTransaction)
                }
                Ok(command) => budget
                    .charge(request_work(args))
                    .and_then(|()| to.execute(command, args, reply)),
                Err(error) => Err(error),
            };
            if let Some(script) = to.scripts().running.take() {
                result = ready!(to.poll_script(script, slice_end, reply));
            }

            budget.record_command(elements, reply.reply_weight());
            outcome.refused += usize::from(reply.end_reply(result).is_err());
            outcome.commands += 1;
            *executed_bytes += args.size();
        }

        outcome.work = budget.spent();
        outcome.lookups = budget.lookups.get();
        Poll::Ready(())
    }
}

/// Handles `SELECT` in a transaction or a script.
pub(super) fn select(
    database: &mut u8,
    args: Arguments<'_>,
    reply: &mut RespWriter<'_>,
) -> RedisResult {
    *database = parse_database(args.at(1))?;
    reply.ok();
    Ok(())
}
