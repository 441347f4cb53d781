//! Memory accounting and limits for connections.
//!
//! This covers incomplete requests, unsent replies, subscriptions, watched and awaited keys, and queued transactions.
//!
//! All clients share `RedisClients::memory_max`. When little is left, short commands and replies still pass, long ones
//! are rejected, and clients that have stopped reading are dropped. Unauthenticated connections have a small separate
//! allowance, and the server limits their number.

use super::client::CLIENT_INFO_BYTES;
use super::{Phase, RedisSession, SessionContext};
use crate::clients::{GUARANTEED_BYTES, RedisClients};
use crate::entry::{BYTE_WORK, WorkBudget};
use crate::error::RedisError;
use crate::resp::{RespRequest, RespWriter};
use crate::{STORE_COMMAND_BYTES_MAX, STORE_OUTPUT_BYTES_MAX, STORE_REPLY_BYTES_MAX};
use rayos_base::time::{Duration, Instant};

/// Upper bound on the memory of an unauthenticated connection: one inline command and short replies.
pub const UNAUTHENTICATED_BYTES_MAX: usize = 32 * 1024;
const AUTH_TIMEOUT: Duration = Duration::from_secs(10);
pub(crate) const NO_MEMORY: RedisError =
    RedisError::Other("OOM clients hold too much memory; try again, or ask for less at once");
/// How long a client may go without reading before it counts as stalled. It allows for slow networks.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

impl RedisSession {
    /// The current limit on the size of a command.
    pub(super) fn command_bytes_max(&self, clients: &RedisClients) -> usize {
        if self.auth_deadline.is_some() {
            return GUARANTEED_BYTES;
        }
        let others = clients.memory.saturating_sub(self.parser.allocated_bytes());
        (clients.memory_max.saturating_sub(others) / 4)
            .clamp(GUARANTEED_BYTES, STORE_COMMAND_BYTES_MAX)
    }

    /// Returns the limit on unsent output. While the limit is exceeded, the session accepts no commands.
    pub(super) fn output_bytes_max(&self, clients: &RedisClients) -> usize {
        match self.auth_deadline {
            Some(_) => GUARANTEED_BYTES,
            None => clients
                .free_bytes()
                .clamp(GUARANTEED_BYTES, STORE_OUTPUT_BYTES_MAX),
        }
    }

    /// The current limit on the size of a reply.
    pub(super) fn reply_bytes_max(clients: &RedisClients) -> usize {
        clients
            .free_bytes()
            .clamp(GUARANTEED_BYTES, STORE_REPLY_BYTES_MAX)
    }

    /// Writes a reply that may be much longer than its command, or an error if it does not fit.
    pub(super) fn long_reply(
        &mut self,
        clients: &mut RedisClients,
        write: impl FnOnce(&mut RespWriter<'_>, &RedisClients, &WorkBudget) -> Result<(), RedisError>,
    ) {
        let mut reply = self
            .reply()
            .with_reply_limit(Self::reply_bytes_max(clients));
        let budget = WorkBudget::default();
        reply.begin();
        let result = write(&mut reply, clients, &budget);
        clients.work += budget.spent() + BYTE_WORK * reply.reply_weight();
        if reply.end_reply(result).is_err() {
            self.record_error(clients);
        }
    }

    /// Checks that there is memory for more subscriptions, watched keys or awaited keys. These are long-lived, so they
    /// must leave half of the memory free.
    pub(super) fn check_retain(
        &self,
        bytes: usize,
        clients: &RedisClients,
    ) -> Result<(), RedisError> {
        let fits = self.retained_bytes() + bytes <= 2 * GUARANTEED_BYTES
            || clients.memory + bytes <= clients.memory_max / 2;
        fits.then_some(()).ok_or(NO_MEMORY)
    }

    fn retained_bytes(&self) -> usize {
        self.subscriptions.bytes + self.watched_bytes + self.awaited_bytes
    }

    /// Updates this connection's share of the clients' memory.
    pub(super) fn account(&mut self, clients: &mut RedisClients) {
        let parts = [
            size_of::<Self>(),
            self.deferred.allocated_bytes(),
            CLIENT_INFO_BYTES + self.label_bytes,
            self.parser.allocated_bytes(),
            self.held
                .iter()
                .flatten()
                .map(RespRequest::allocated_bytes)
                .sum(),
            self.batch
                .as_ref()
                .map_or(0, |it| it.builder.allocated_bytes()),
            self.transaction.as_ref().map_or(0, |it| it.bytes()),
            self.output.bytes(),
            self.retained_bytes(),
        ];
        let allowance = self.auth_deadline.map_or(0, |_| UNAUTHENTICATED_BYTES_MAX);
        let held = parts.iter().sum::<usize>().saturating_sub(allowance);
        clients.memory = (clients.memory + held).saturating_sub(self.accounted);
        self.accounted = held;
    }

    /// The time by which the client must authenticate or be disconnected. `None` if no authentication is pending.
    pub const fn auth_deadline(&self) -> Option<Instant> {
        self.auth_deadline
    }

    pub(super) fn check_auth_deadline(
        &mut self,
        node: &SessionContext<'_>,
        clients: &mut RedisClients,
    ) {
        if !self.needs_login(node, clients) {
            self.auth_deadline = None;
        } else if node.now >= *self.auth_deadline.get_or_insert(node.now + AUTH_TIMEOUT) {
            self.drop_client(clients);
        }
    }

    /// Drops a client that has stopped reading, if others need the memory.
    pub(super) fn check_stalled(&mut self, node: &SessionContext<'_>, clients: &mut RedisClients) {
        if self.output.has_progressed() {
            self.last_progress = node.now;
        } else if node.now >= self.last_progress + STALL_TIMEOUT {
            // Restart the timer, so that a client that is spared now is checked again later.
            self.last_progress = node.now;
            if clients.free_bytes() < clients.memory_max / 2 {
                self.drop_client(clients);
            }
        }
    }

    pub(super) fn drop_client(&mut self, clients: &mut RedisClients) {
        clients.counters.dropped += 1;
        self.output.clear();
        self.phase = Phase::Closing;
    }

    pub(super) fn stalled_deadline(&self) -> Option<Instant> {
        (self.output.len() > 0).then(|| self.last_progress + STALL_TIMEOUT)
    }
}
