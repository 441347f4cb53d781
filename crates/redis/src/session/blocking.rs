//! Blocking commands, such as `BLPOP`.
//!
//! The replicated state does not track blocked clients. Each attempt is a log entry, and one that finds nothing is
//! repeated when a key gets elements. So clients of all nodes pop from the same list, and each element goes to exactly
//! one.

use super::{BatchKind, Phase, RedisSession, SessionContext};
use crate::arguments::Arguments;
use crate::clients::RedisClients;
use crate::commands::{self, RedisCommand, timeout};
use crate::error::RedisError;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use rayos_base::time::{Duration, Instant};

/// How often a blocked client checks its keys without being woken. After a leader change, a woken client may fail to
/// pop its element, and no other client is woken for that element.
const RECHECK_PERIOD: Duration = Duration::from_secs(5);
/// How often a blocked client polls in a sharded store. Polling is needed because shards on other nodes cannot wake the
/// client.
const POLL_PERIOD: Duration = Duration::from_millis(100);
/// Bytes that `RedisClients` allocates for an awaited key, besides its name.
const AWAITED_BYTES: usize = 160;

impl RedisSession {
    pub(super) fn start_pop(
        &mut self,
        command: &RedisCommand,
        args: Arguments<'_>,
        node: &SessionContext<'_>,
        clients: &mut RedisClients,
    ) -> Result<(), RedisError> {
        let is_first = command.blocking.is_some_and(|spec| spec.has_timeout_first);
        let milliseconds = timeout(args.at(if is_first { 1 } else { args.len() - 1 }))?;
        let until = match milliseconds {
            0 => Instant::FAR_FUTURE,
            _ => node.now + Duration::from_millis(milliseconds),
        };
        let bytes = command
            .keys_of(args)
            .map(|key| AWAITED_BYTES + 2 * key.len())
            .sum();
        self.check_retain(bytes, clients)?;
        self.awaited_bytes = bytes;
        self.begin(BatchKind::Pop { until }, args);
        self.wait(node, clients);
        Ok(())
    }

    /// Tries the command if its keys may have elements, and otherwise blocks the client.
    fn wait(&mut self, node: &SessionContext<'_>, clients: &mut RedisClients) {
        if self.has_elements(node) {
            self.phase = Phase::Ready;
            return;
        }
        self.sleep(node.now + RECHECK_PERIOD, clients);
    }

    /// Blocks again after an attempt has found nothing.
    pub(super) fn wait_again(&mut self, node: &SessionContext<'_>, clients: &mut RedisClients) {
        match node.state.is_split() {
            true => self.sleep(node.now + POLL_PERIOD, clients),
            false => self.wait(node, clients),
        }
    }

    fn sleep(&mut self, poll_at: Instant, clients: &mut RedisClients) {
        for key in self.awaited() {
            clients.block_on_key(self.id, self.database, &key);
        }
        self.phase = Phase::Blocked {
            is_woken: false,
            poll_at,
        };
    }

    pub(super) fn check_waiting(&mut self, node: &SessionContext<'_>, clients: &mut RedisClients) {
        let (Phase::Blocked { is_woken, poll_at }, Some(until)) = (self.phase, self.waits_until())
        else {
            return;
        };
        let is_poll_due = poll_at <= node.now;
        if is_woken || is_poll_due && self.has_elements(node) {
            self.stop_waiting(clients);
            self.wait(node, clients);
        } else if until <= node.now {
            self.stop_waiting(clients);
            self.reply().null_array();
            self.end_batch();
        } else if is_poll_due {
            self.phase = Phase::Blocked {
                is_woken,
                poll_at: node.now + RECHECK_PERIOD,
            };
        }
    }

    pub(super) fn waiting_deadline(&self) -> Option<Instant> {
        let Phase::Blocked { poll_at, .. } = self.phase else {
            return None;
        };
        self.waits_until().map(|until| until.min(poll_at))
    }

    /// Unblocks a client that has disconnected. If it was woken but has not popped an element, the next blocked client
    /// is woken.
    pub(super) fn cancel_wait(&mut self, clients: &mut RedisClients) {
        if self.waits_until().is_none() {
            return;
        }
        self.stop_waiting(clients);
        if let Phase::Blocked { is_woken: true, .. } = self.phase {
            for key in self.awaited() {
                clients.wake(self.database, &key, 1);
            }
        }
    }

    fn waits_until(&self) -> Option<Instant> {
        match self.batch.as_ref()?.kind {
            BatchKind::Pop { until } => Some(until),
            _ => None,
        }
    }

    fn has_elements(&self, node: &SessionContext<'_>) -> bool {
        let exists = |key: &[u8]| node.state.key_version(self.database, key, node.now_ms) > 0;
        let keys = self.awaited();
        node.state.is_split() || keys.is_empty() || keys.iter().any(|key| exists(key))
    }

    fn stop_waiting(&self, clients: &mut RedisClients) {
        for key in self.awaited() {
            clients.unblock(self.id, self.database, &key);
        }
    }

    /// The keys that the command blocks on.
    fn awaited(&self) -> BTreeSet<Box<[u8]>> {
        let args = Self::first_command(self.batch.as_ref()).unwrap_or_default();
        let command = commands::find_command(args.at(0));
        let spec = command.and_then(|command| Some((command, command.blocking?)));
        let keys = spec
            .into_iter()
            .flat_map(|(command, spec)| command.keys_of(args).take(spec.keys));
        keys.map(Box::from).collect()
    }
}
