//! The SSH client table: admission, and scheduling of cryptographic work.
//!
//! Invariants: a new connection always gets a slot, displacing an unauthenticated client from the address that has the
//! most. A logged-in client is displaced only by a key with fewer connections or sessions.

use super::client::{SshClient, SshCloseReason, SshStepContext};
use super::{PORT, SSH_SESSIONS_MAX, SSH_STRANGERS_MAX};
use crate::subsystem::SharedPipe;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Reverse;
use rayos_base::digest::Digest;
use rayos_base::time::Instant;
use rayos_socket::fairness;
use rayos_socket::stream::Streams;
use rayos_ssh::{Connection, Event, Fingerprint, HostKey, Outcome, Work};

/// Small, so that a new connection is served before a flood can displace it.
const ACCEPTS_PER_STEP: usize = 4;
/// Clients that may be logging in while the node has no spare memory.
const RESERVED_UNAUTHENTICATED: usize = 8;

pub struct SshServer {
    pub host: Arc<HostKey>,
    pub clients: Vec<SshClient>,
    /// Whether each of the last two steps made progress, in which case more may follow.
    has_progressed: [bool; 2],
}

impl SshServer {
    pub const fn new(host: Arc<HostKey>) -> Self {
        Self {
            host,
            clients: Vec::new(),
            has_progressed: [false; 2],
        }
    }

    /// `random` returns `None` if there is no memory for another connection.
    pub fn step(
        &mut self,
        streams: &mut dyn Streams,
        random: &mut dyn FnMut() -> Option<Digest>,
        cx: &mut SshStepContext<'_>,
    ) {
        let mut has_progressed = self.accept(streams, random, cx);
        self.clients.retain_mut(|client| {
            let stepped = client.step(streams, cx);
            has_progressed |= stepped != Ok(false);
            stepped
                .map_err(|reason| client.close(reason, streams, cx))
                .is_ok()
        });
        if self.clients.is_empty() {
            self.clients = Vec::new();
        }
        // There are two steps in a tick.
        self.has_progressed = [has_progressed, self.has_progressed[0]];
    }

    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        match self.has_progressed.contains(&true) {
            true => Some(now),
            false => self.clients.iter().map(SshClient::deadline).min(),
        }
    }

    fn accept(
        &mut self,
        streams: &mut dyn Streams,
        random: &mut dyn FnMut() -> Option<Digest>,
        cx: &mut SshStepContext<'_>,
    ) -> bool {
        for count in 0..ACCEPTS_PER_STEP {
            let Some(stream) = streams.accept(PORT) else {
                return count > 0;
            };
            cx.counters.connections += 1;
            let (Some(peer), Some(random)) = (streams.remote(stream), random()) else {
                cx.counters.refused += 1;
                streams.abort(stream);
                streams.release(stream);
                continue;
            };
            let unauthenticated_max = match cx.has_spare_memory {
                true => SSH_STRANGERS_MAX,
                false => RESERVED_UNAUTHENTICATED,
            };
            while self.unauthenticated() >= unauthenticated_max {
                self.displace(streams, cx);
            }
            streams.set_no_delay(stream);
            let connection = Connection::new(self.host.clone(), random);
            let number = cx.counters.connections;
            self.clients.push(SshClient::new(
                number,
                stream,
                peer.address,
                connection,
                cx.now,
            ));
        }
        true
    }

    /// Evicts an unauthenticated client from the address with the most such clients. Prefers the client with the least
    /// handshake progress, then the oldest.
    fn displace(&mut self, streams: &mut dyn Streams, cx: &mut SshStepContext<'_>) {
        let unauthenticated = self
            .clients
            .iter()
            .enumerate()
            .filter(|(_, it)| it.key.is_none());
        let victim = unauthenticated.min_by_key(|(_, it)| {
            (
                Reverse(self.unauthenticated_from(it)),
                it.connection.progress(),
                it.number,
            )
        });
        if let Some((index, _)) = victim {
            self.clients
                .remove(index)
                .close(SshCloseReason::Displaced, streams, cx);
        }
    }

    /// Number of unauthenticated clients at this client's address; 0 if it has logged in.
    fn unauthenticated_from(&self, client: &SshClient) -> usize {
        let origin = |it: &SshClient| it.key.is_none().then(|| fairness::ClientKey::of(it.peer));
        let own = origin(client);
        self.clients
            .iter()
            .filter(|it| own.is_some() && origin(it) == own)
            .count()
    }

    /// Takes work, with its client's number, from the address with the fewest unauthenticated clients.
    pub fn take_work(&mut self) -> Option<(u64, Work)> {
        let waiting = self
            .clients
            .iter()
            .enumerate()
            .filter(|(_, it)| it.connection.has_work());
        let (index, _) =
            waiting.min_by_key(|(_, it)| (self.unauthenticated_from(it), it.number))?;
        let client = &mut self.clients[index];
        Some((client.number, client.connection.take_work()?))
    }

    /// `outcome` is `None` if the work could not be run.
    pub fn on_outcome(
        &mut self,
        number: u64,
        outcome: Option<Outcome>,
        cx: &mut SshStepContext<'_>,
    ) {
        let Some(index) = self.clients.iter().position(|it| it.number == number) else {
            return;
        };
        self.has_progressed[0] = true;
        match self.clients[index].on_outcome(outcome) {
            Some(Event::LoggedIn(key)) if !self.ensure_slot(key, SshClient::logins) => {
                self.clients[index].close_reason = Some(SshCloseReason::Full)
            }
            Some(event) => self.clients[index].on_event(event, cx),
            None => {}
        }
    }

    /// Admits a new session, or returns `None` if it must be refused. When memory is low, each key is limited to one
    /// session.
    pub fn admit(&mut self, pipe: &SharedPipe, has_spare_memory: bool) -> Option<()> {
        let (client, channel) = self
            .clients
            .iter()
            .enumerate()
            .find_map(|(index, client)| {
                let channel = client
                    .channels
                    .iter()
                    .position(|it| SharedPipe::ptr_eq(&it.pipe, pipe))?;
                Some((index, channel))
            })?;
        let key = self.clients[client].key?;
        let has_memory = has_spare_memory || self.held_by(Some(key), SshClient::sessions) == 0;
        (has_memory && self.ensure_slot(key, SshClient::sessions))
            .then(|| self.clients[client].channels[channel].is_admitted = true)
    }

    /// Returns whether `key` may have another login or session, as measured by `count`. At the limit, evicts the
    /// longest-idle connection of the key with the highest count, if that count exceeds the count of `key` by at least
    /// two.
    fn ensure_slot(&mut self, key: Fingerprint, count: fn(&SshClient) -> usize) -> bool {
        if self.clients.iter().map(count).sum::<usize>() < SSH_SESSIONS_MAX {
            return true;
        }
        let holders = self
            .clients
            .iter()
            .enumerate()
            .filter(|(_, it)| count(it) > 0);
        let ranks = holders.map(|(index, it)| {
            (
                self.held_by(it.key, count),
                Reverse(it.last_received),
                index,
            )
        });
        let own = self.held_by(Some(key), count);
        let Some((.., index)) = ranks
            .max()
            .filter(|(held, ..)| fairness::is_greedy(*held, own))
        else {
            return false;
        };
        self.clients[index].channels.clear();
        self.clients[index].close_reason = Some(SshCloseReason::Evicted);
        true
    }

    fn held_by(&self, key: Option<Fingerprint>, count: fn(&SshClient) -> usize) -> usize {
        self.clients
            .iter()
            .filter(|it| it.key == key)
            .map(count)
            .sum()
    }

    pub fn unauthenticated(&self) -> usize {
        self.clients.iter().filter(|it| it.key.is_none()).count()
    }

    pub fn sessions_running(&self) -> usize {
        self.clients.iter().map(SshClient::sessions).sum()
    }
}
