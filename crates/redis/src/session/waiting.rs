//! Commands that wait for elements, such as `BLPOP`.
//!
//! The data knows nothing of who waits: an attempt is an entry of the log, and one that found nothing is repeated when
//! a key gets elements. So clients of all nodes take from the same list, and each element goes to one of them.

use super::{Batch, Kind, Node, Phase, Session};
use crate::arguments::Arguments;
use crate::clients::Clients;
use crate::commands::{self, Command, timeout};
use crate::refusal::Refusal;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use rayos_base::time::{Duration, Instant};

/// Who was woken may fail to take the element (the leader changed), and nobody else is woken for it.
const LOOK_AGAIN: Duration = Duration::from_secs(5);
/// Nobody wakes a client whose key is in a shard on other nodes.
const POLL: Duration = Duration::from_millis(100);
/// What `Clients` allocates for an awaited key, besides its name.
const AWAITED_BYTES: usize = 160;

impl Session {
    pub(super) fn start_pop(
        &mut self,
        command: &Command,
        words: Arguments<'_>,
        node: &Node<'_>,
        clients: &mut Clients,
    ) -> Result<(), Refusal> {
        let is_first = command.waits.is_some_and(|waits| waits.has_timeout_first);
        let milliseconds = timeout(words.at(if is_first { 1 } else { words.len() - 1 }))?;
        let until = match milliseconds {
            0 => Instant::FAR_FUTURE,
            _ => node.now + Duration::from_millis(milliseconds),
        };
        let bytes = command
            .keys_of(words)
            .map(|key| AWAITED_BYTES + 2 * key.len())
            .sum();
        self.check_retain(bytes, clients)?;
        self.awaited_bytes = bytes;
        self.begin(Kind::Pop { until }, words);
        self.wait(node, clients);
        Ok(())
    }

    /// Tries at once if there may be elements, else when there are.
    fn wait(&mut self, node: &Node<'_>, clients: &mut Clients) {
        if self.has_elements(node) {
            self.phase = Phase::Busy { is_told: false };
            return;
        }
        self.sleep(node.now + LOOK_AGAIN, clients);
    }

    /// An attempt has found nothing.
    pub(super) fn wait_again(&mut self, node: &Node<'_>, clients: &mut Clients) {
        match node.state.is_split() {
            true => self.sleep(node.now + POLL, clients),
            false => self.wait(node, clients),
        }
    }

    fn sleep(&mut self, again: Instant, clients: &mut Clients) {
        for key in self.awaited() {
            clients.wait(self.id, self.database, &key);
        }
        self.phase = Phase::Waiting {
            is_woken: false,
            again,
        };
    }

    pub(super) fn check_waiting(&mut self, node: &Node<'_>, clients: &mut Clients) {
        let (Phase::Waiting { is_woken, again }, Some(until)) = (self.phase, self.waits_until())
        else {
            return;
        };
        let looks_again = again <= node.now;
        if is_woken || looks_again && self.has_elements(node) {
            self.stop_waiting(clients);
            self.wait(node, clients);
        } else if until <= node.now {
            self.stop_waiting(clients);
            self.reply().null_array();
            self.end_batch();
        } else if looks_again {
            self.phase = Phase::Waiting {
                is_woken,
                again: node.now + LOOK_AGAIN,
            };
        }
    }

    pub(super) fn waiting_deadline(&self) -> Option<Instant> {
        let Phase::Waiting { again, .. } = self.phase else {
            return None;
        };
        self.waits_until().map(|until| until.min(again))
    }

    /// The connection ends; whoever waits behind it gets what it was woken for.
    pub(super) fn leave(&mut self, clients: &mut Clients) {
        if self.waits_until().is_none() {
            return;
        }
        self.stop_waiting(clients);
        if let Phase::Waiting { is_woken: true, .. } = self.phase {
            for key in self.awaited() {
                clients.wake(self.database, &key, 1);
            }
        }
    }

    const fn waits_until(&self) -> Option<Instant> {
        match &self.batch {
            Some(Batch {
                kind: Kind::Pop { until },
                ..
            }) => Some(*until),
            _ => None,
        }
    }

    fn has_elements(&self, node: &Node<'_>) -> bool {
        let is_there = |key: &[u8]| node.state.version(self.database, key, node.now_ms) > 0;
        let keys = self.awaited();
        node.state.is_split() || keys.is_empty() || keys.iter().any(|key| is_there(key))
    }

    fn stop_waiting(&self, clients: &mut Clients) {
        for key in self.awaited() {
            clients.stop_waiting(self.id, self.database, &key);
        }
    }

    /// The keys whose elements the command takes.
    fn awaited(&self) -> BTreeSet<Box<[u8]>> {
        let words = self
            .batch
            .as_ref()
            .and_then(|batch| batch.draft.commands().next());
        let words = words.unwrap_or_default();
        let command = commands::find(words.at(0));
        let waits = command.and_then(|command| Some((command, command.waits?)));
        let keys = waits
            .into_iter()
            .flat_map(|(command, waits)| command.keys_of(words).take(waits.keys));
        keys.map(Box::from).collect()
    }
}
