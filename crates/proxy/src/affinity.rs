//! Which back end a client was sent to, for as long as it comes again in time.
//!
//! Limits: `STICKY_CLIENTS_MAX`; the client that was silent longest makes room.

use crate::STICKY_CLIENTS_MAX;
use crate::backend::Number;
use alloc::collections::BTreeMap;
use rayos_base::time::{Duration, Instant};

#[derive(Default)]
pub struct Affinity {
    clients: BTreeMap<u64, (Number, Instant)>,
}

impl Affinity {
    pub fn find(&self, now: Instant, client: u64, keeps: Duration) -> Option<Number> {
        let (backend, seen) = self.clients.get(&client)?;
        (now.since(*seen) < keeps).then_some(*backend)
    }

    pub fn note(&mut self, now: Instant, client: u64, backend: Number) {
        if self.clients.len() >= STICKY_CLIENTS_MAX && !self.clients.contains_key(&client) {
            let clients = self.clients.iter();
            let oldest = clients.min_by_key(|(_, (_, seen))| *seen);
            if let Some(oldest) = oldest.map(|(client, _)| *client) {
                self.clients.remove(&oldest);
            }
        }
        self.clients.insert(client, (backend, now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_known_until_it_was_silent_too_long_or_another_one_needs_the_room() {
        let keeps = Duration::from_secs(10);
        let at = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        let mut affinity = Affinity::default();
        affinity.note(at(0), 1, Number(7));
        affinity.note(at(1), 2, Number(8));
        assert_eq!(affinity.find(at(9), 1, keeps), Some(Number(7)));
        assert_eq!(affinity.find(at(10), 1, keeps), None);
        for client in 3..=STICKY_CLIENTS_MAX as u64 + 1 {
            affinity.note(at(2), client, Number(9));
        }
        assert_eq!(affinity.clients.len(), STICKY_CLIENTS_MAX);
        assert_eq!(affinity.find(at(2), 1, keeps), None);
        assert_eq!(affinity.find(at(2), 2, keeps), Some(Number(8)));
    }
}
