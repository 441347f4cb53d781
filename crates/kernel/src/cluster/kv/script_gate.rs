//! After a long script, lets this node's clients run scripts one at a time.
//!
//! Otherwise many clients with an endless script would fill the log faster than it is applied, and all other requests
//! would time out behind them.

use super::writes::NO_CLIENT;
use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_redis::clients::ClientId;

/// How long the gate stays after the last slice of a long script.
const HOLD: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct ScriptGate {
    until: Option<Instant>,
    admitted: Option<ClientId>,
    queue: VecDeque<ClientId>,
    /// The clients in `queue`.
    queued: BTreeSet<ClientId>,
}

impl ScriptGate {
    pub(super) fn on_long_script(&mut self, now: Instant) {
        self.until = Some(now + HOLD);
        // The script may be that of another node's client.
        self.admitted.get_or_insert(NO_CLIENT);
    }

    /// Returns whether the client may submit its batch, and queues it if not.
    pub(super) fn admits(&mut self, id: ClientId, has_script: impl FnOnce() -> bool) -> bool {
        let is_admitted =
            self.until.is_none() || !has_script() || *self.admitted.get_or_insert(id) == id;
        if !is_admitted && self.queued.insert(id) {
            self.queue.push_back(id);
        }
        is_admitted
    }

    pub(super) fn remove(&mut self, id: ClientId) {
        if self.queued.remove(&id) {
            self.queue.retain(|it| *it != id);
        }
    }

    /// Returns the clients to wake. `is_busy` says whether the admitted client's script may still be running.
    pub(super) fn advance(
        &mut self,
        now: Instant,
        is_busy: impl FnOnce(ClientId) -> bool,
    ) -> Vec<ClientId> {
        match self.until {
            Some(until) if until <= now => core::mem::take(self).queue.into(),
            Some(_) if !self.admitted.is_some_and(is_busy) => {
                self.admitted = self
                    .queue
                    .pop_front()
                    .inspect(|id| _ = self.queued.remove(id));
                self.admitted.into_iter().collect()
            }
            _ => Vec::new(),
        }
    }

    pub(super) const fn next_deadline(&self) -> Option<Instant> {
        self.until
    }
}
