//! The DNS cache: answers and negative answers (RFC 2308).

use crate::limits::DNS_CACHE_MAX;
use crate::message::DomainName;
use crate::view::{CacheEntryView, DnsAnswer, DnsError, DnsRecordType};
use rayos_base::fixed::Table;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};

/// Upper bound on the TTL given by a server.
const TTL_MAX: Duration = Duration::from_secs(86_400);
const NEGATIVE_TTL_MAX: Duration = Duration::from_secs(300);

struct Entry {
    name: DomainName,
    kind: DnsRecordType,
    expires_at: Instant,
    result: Result<DnsAnswer, DnsError>,
}

#[derive(Default)]
pub(crate) struct Cache {
    entries: Table<Entry, DNS_CACHE_MAX>,
}

impl Cache {
    pub(crate) fn find(
        &self,
        now: Instant,
        name: &DomainName,
        kind: DnsRecordType,
    ) -> Option<Result<DnsAnswer, DnsError>> {
        let mut entries = self.entries.iter().filter(|entry| now < entry.expires_at);
        let entry = entries.find(|entry| entry.kind == kind && entry.name == *name)?;
        Some(entry.result.clone().map(|answer| DnsAnswer {
            ttl: entry.expires_at.since(now),
            took: Duration::ZERO,
            is_cached: true,
            ..answer
        }))
    }

    pub(crate) fn insert(
        &mut self,
        now: Instant,
        name: &DomainName,
        kind: DnsRecordType,
        ttl: Duration,
        result: Result<DnsAnswer, DnsError>,
    ) {
        let ttl = ttl.min(match result {
            Ok(_) => TTL_MAX,
            Err(_) => NEGATIVE_TTL_MAX,
        });
        self.entries
            .retain(|it| it.kind != kind || it.name != *name);
        if ttl == Duration::ZERO {
            return;
        }
        let entry = Entry {
            name: name.clone(),
            kind,
            expires_at: now + ttl,
            result,
        };
        self.entries.push_evicting(entry, |known| known.expires_at);
    }

    pub(crate) fn visit(&self, now: Instant, visit: &mut dyn FnMut(&CacheEntryView<'_>)) {
        for entry in self.entries.iter().filter(|entry| now < entry.expires_at) {
            let first = entry.result.as_ref().ok();
            visit(&CacheEntryView {
                name: &entry.name,
                kind: entry.kind,
                address: first.and_then(|answer| answer.addresses.first().copied()),
                ttl: entry.expires_at.since(now),
            });
        }
    }

    pub(crate) fn len(&self, now: Instant) -> usize {
        self.entries
            .iter()
            .filter(|entry| now < entry.expires_at)
            .count()
    }

    pub(crate) fn flush(&mut self) {
        self.entries.clear();
    }

    pub(crate) fn usage(&self) -> Usage {
        self.entries.occupancy("DNS_CACHE_MAX").evicting()
    }
}
