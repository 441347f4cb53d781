//! Sticky sessions: remembers each client's back end for a limited time.
//!
//! Limits: `STICKY_CLIENTS_MAX`; the least recently seen client is evicted.

use crate::STICKY_CLIENTS_MAX;
use crate::backend::BackendId;
use alloc::collections::BTreeMap;
use rayos_base::time::{Duration, Instant};

#[derive(Default)]
pub(crate) struct Affinity {
    clients: BTreeMap<u64, (BackendId, Instant)>,
}

impl Affinity {
    pub(crate) fn find(&self, now: Instant, client: u64, ttl: Duration) -> Option<BackendId> {
        let (backend, seen) = self.clients.get(&client)?;
        (now.since(*seen) < ttl).then_some(*backend)
    }

    pub(crate) fn record(&mut self, now: Instant, client: u64, backend: BackendId) {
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
    fn client_is_remembered_until_it_expires_or_is_evicted() {
        let ttl = Duration::from_secs(10);
        let at = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        let mut affinity = Affinity::default();
        affinity.record(at(0), 1, BackendId(7));
        affinity.record(at(1), 2, BackendId(8));
        assert_eq!(affinity.find(at(9), 1, ttl), Some(BackendId(7)));
        assert_eq!(affinity.find(at(10), 1, ttl), None);
        for client in 3..=STICKY_CLIENTS_MAX as u64 + 1 {
            affinity.record(at(2), client, BackendId(9));
        }
        assert_eq!(affinity.clients.len(), STICKY_CLIENTS_MAX);
        assert_eq!(affinity.find(at(2), 1, ttl), None);
        assert_eq!(affinity.find(at(2), 2, ttl), Some(BackendId(8)));
    }
}
