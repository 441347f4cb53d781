//! Memory accounting and limits for connections.
//!
//! This covers incomplete requests, unsent replies, subscriptions, watched and awaited keys, and queued transactions.
//!
//! All clients share `RedisClients::buffers`. When little is left, short commands and replies still pass, long ones
//! are rejected, and clients that have stopped reading are dropped. Unauthenticated connections have a small separate
//! allowance, and the server limits their number.
//!
//! For a user with limits, the same holds within the share of their account. What no limit catches in advance, such as
//! many short replies, costs them the connection.

use super::client::CLIENT_INFO_BYTES;
use super::{Phase, RedisSession, SessionContext};
use crate::buffers::BufferAccount;
use crate::clients::{GUARANTEED_BYTES, RedisClients};
use crate::entry::{BYTE_WORK, WorkBudget};
use crate::error::{RedisError, RedisResult};
use crate::resp::{RespReplies, RespRequest, RespWriter};
use crate::{STORE_COMMAND_BYTES_MAX, STORE_OUTPUT_BYTES_MAX, STORE_REPLY_BYTES_MAX};
use rayos_base::time::{Duration, Instant};

/// Upper bound on the memory of an unauthenticated connection: one inline command and short replies.
pub const UNAUTHENTICATED_BYTES_MAX: usize = 32 * 1024;
/// The least that an account pays for a connection. It covers short commands and replies, which are never refused.
const CONNECTION_BYTES_MIN: usize = 4096;
const AUTH_TIMEOUT: Duration = Duration::from_secs(10);
pub(crate) const NO_MEMORY: RedisError =
    RedisError::Other("OOM clients hold too much memory; try again, or ask for less at once");
/// How long a client may go without reading before it counts as stalled. It allows for slow networks.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

impl RedisSession {
    /// Who pays for this connection. `None` for a user without limits.
    pub const fn buffer_account(&self) -> Option<BufferAccount> {
        self.buffer_account
    }

    /// What one more reply or transaction may take.
    pub(super) fn available_bytes(&self, clients: &RedisClients) -> usize {
        let mut bytes = clients.buffers.room_bytes(self.buffer_account);
        if self.buffer_account.is_some() {
            // The last reply of a pipeline may double the output, and a buffer may be twice as large as its contents.
            bytes /= 4;
        }
        bytes.max(GUARANTEED_BYTES)
    }

    /// The current limit on the size of a command.
    pub(super) fn command_bytes_max(&self, clients: &RedisClients) -> usize {
        if self.auth_deadline.is_some() {
            return GUARANTEED_BYTES;
        }
        let room = clients.buffers.room_bytes(self.buffer_account);
        ((room + self.parser.allocated_bytes()) / 4)
            .clamp(GUARANTEED_BYTES, STORE_COMMAND_BYTES_MAX)
    }

    /// Returns the limit on unsent output. While the limit is exceeded, the session accepts no commands.
    pub(super) fn output_bytes_max(&self, clients: &RedisClients) -> usize {
        match self.auth_deadline {
            Some(_) => GUARANTEED_BYTES,
            None => self.available_bytes(clients).min(STORE_OUTPUT_BYTES_MAX),
        }
    }

    /// The current limit on the size of a reply.
    pub(super) fn reply_bytes_max(&self, clients: &RedisClients) -> usize {
        self.available_bytes(clients).min(STORE_REPLY_BYTES_MAX)
    }

    /// Writes a reply that may be much longer than its command, or an error if it does not fit.
    pub(super) fn long_reply(
        &mut self,
        clients: &mut RedisClients,
        write: impl FnOnce(&mut RespWriter<'_>, &RedisClients, &WorkBudget) -> Result<(), RedisError>,
    ) {
        let bytes_max = self.reply_bytes_max(clients);
        let mut reply = self.reply().with_reply_limit(bytes_max);
        let budget = WorkBudget::default();
        reply.begin();
        let result = write(&mut reply, clients, &budget);
        clients.work += budget.spent() + BYTE_WORK * reply.reply_weight();
        if reply.end_reply(result).is_err() {
            self.record_error(clients);
        }
    }

    /// Checks that there is memory for more subscriptions, watched keys or awaited keys. These are long-lived, so they
    /// must leave half of the memory that other accounts do not use.
    pub(super) fn check_retain(
        &self,
        bytes: usize,
        clients: &RedisClients,
    ) -> Result<(), RedisError> {
        let held = clients.buffers.held_bytes(self.buffer_account);
        let room = clients.buffers.room_bytes(self.buffer_account);
        let is_small = self.retained_bytes() + bytes <= 2 * GUARANTEED_BYTES;
        if !is_small && held + bytes > (held + room) / 2 {
            return Err(NO_MEMORY);
        }
        Ok(())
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
        let mut held = parts.iter().sum::<usize>().saturating_sub(allowance);
        if self.buffer_account.is_some() {
            held = held.max(CONNECTION_BYTES_MIN);
        }
        clients
            .buffers
            .record(self.buffer_account, self.accounted, held);
        self.accounted = held;
    }

    /// Charges this connection to another account, if that has room for it.
    pub(super) fn switch_account(
        &mut self,
        account: Option<BufferAccount>,
        clients: &mut RedisClients,
    ) -> RedisResult {
        if account == self.buffer_account {
            return Ok(());
        }
        let held = self.accounted.max(CONNECTION_BYTES_MIN);
        if account.is_some() && held > clients.buffers.room_bytes(account) {
            return Err(RedisError::Other(
                "ERR max number of clients reached: this user's connections hold their share of the memory",
            ));
        }
        clients
            .buffers
            .record(self.buffer_account, self.accounted, 0);
        self.accounted = 0;
        self.buffer_account = account;
        if let Some(info) = clients.connections.get_mut(&self.id) {
            info.account = account;
        }
        self.account(clients);
        Ok(())
    }

    /// Replaces the latest replies by errors as far as they exceed the share. The state machine has written them
    /// without knowing the account.
    pub(super) fn trim_replies(&mut self, clients: &RedisClients) {
        if self.buffer_account.is_none() {
            return;
        }
        let room = clients.buffers.room_bytes(self.buffer_account);
        let bytes_max = room.max(GUARANTEED_BYTES);
        if self.output.latest().len() > bytes_max {
            let replies = self.output.take_latest();
            let mut out = self.reply().with_buffer_limit(bytes_max);
            RespReplies(&replies).for_each(|reply| out.forward(reply));
        }
        if self.output.bytes() > bytes_max {
            self.output.bytes.shrink_to_fit();
        }
    }

    /// Like `account`, but drops the client if it has grown since it held `held_before`, and exceeds its share.
    pub(super) fn enforce_share(&mut self, held_before: usize, clients: &mut RedisClients) {
        self.account(clients);
        if let Some(account) = self.buffer_account
            && self.accounted > held_before.max(CONNECTION_BYTES_MIN)
            && clients.buffers.is_over_share(account)
        {
            self.drop_client(clients);
            self.account(clients);
        }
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
            if clients.buffers.free_bytes() < clients.buffers.capacity_bytes / 2 {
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
