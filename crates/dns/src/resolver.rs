//! The resolver: runs lookups in parallel and follows aliases.
//!
//! Limits: `DNS_LOOKUPS_MAX` at a time, `DNS_CACHE_MAX` cached answers.

use crate::cache::Cache;
use crate::exchange::{DnsContext, Exchange};
use crate::limits::DNS_LOOKUPS_MAX;
use crate::message::{DnsReply, DomainName};
use crate::view::{CacheEntryView, DnsAnswer, DnsCounters, DnsError, DnsRecordType};
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use rayos_base::fixed::{Handle, Vec as FixedVec};
use rayos_base::metric::Usage;
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_socket::datagram::DatagramSockets;
use rayos_socket::stream::{Streams, TlsMode};

/// Maximum follow-up queries for aliases.
const ALIAS_QUERIES_MAX: usize = 8;

pub type LookupId = Handle;

#[expect(
    clippy::large_enum_variant,
    reason = "all places are taken at boot; a box would allocate for each answer"
)]
enum State {
    Free,
    Running,
    Done(Result<DnsAnswer, DnsError>),
}

struct Lookup {
    generation: u32,
    state: State,
    name: DomainName,
    kind: DnsRecordType,
    started_at: Instant,
    aliases: usize,
    /// The lowest TTL of the aliases followed so far.
    ttl: Duration,
    exchange: Exchange,
}

pub struct Resolver {
    /// Whether queries use TLS. If they do, there is no fallback to plain DNS.
    pub tls_mode: TlsMode,
    lookups: Vec<Lookup>,
    high_water: usize,
    refused: u64,
    cache: Cache,
    pub counters: DnsCounters,
    prng: Prng,
}

impl Resolver {
    /// Creates a resolver, allocating all memory up front. `seed` must be unpredictable.
    pub fn new(seed: u64) -> Self {
        let mut lookups = Vec::with_capacity(DNS_LOOKUPS_MAX);
        lookups.resize_with(DNS_LOOKUPS_MAX, Lookup::free);
        Self {
            tls_mode: TlsMode::None,
            lookups,
            high_water: 0,
            refused: 0,
            cache: Cache::default(),
            counters: DnsCounters::default(),
            prng: Prng::new(seed),
        }
    }

    /// Starts a lookup. `answer` returns its result, possibly at once.
    pub fn resolve(
        &mut self,
        now: Instant,
        name: &DomainName,
        kind: DnsRecordType,
    ) -> Result<LookupId, DnsError> {
        let mut lookups = self.lookups.iter();
        let Some(slot) = lookups.position(|lookup| matches!(lookup.state, State::Free)) else {
            self.refused += 1;
            return Err(DnsError::Full);
        };
        self.counters.lookups += 1;
        let lookup = &mut self.lookups[slot];
        lookup.name = name.clone();
        lookup.kind = kind;
        lookup.started_at = now;
        lookup.aliases = 0;
        lookup.ttl = Duration::from_nanos(u64::MAX);
        lookup.exchange.begin(name, kind);
        lookup.state = State::Running;
        if let Some(known) = local_answer(name, kind) {
            lookup.state = State::Done(Ok(known));
        } else if let Some(known) = self.cache.find(now, name, kind) {
            self.counters.cache_hits += 1;
            lookup.state = State::Done(known);
        }
        let id = Handle::new(slot as u32, lookup.generation);
        self.high_water = self.high_water.max(self.active_lookup_count());
        Ok(id)
    }

    /// Returns the result of a lookup, or `None` while it is pending.
    pub fn answer(&self, id: LookupId) -> Option<&Result<DnsAnswer, DnsError>> {
        match &self.lookup(id)?.state {
            State::Done(result) => Some(result),
            State::Free | State::Running => None,
        }
    }

    /// Frees a lookup, cancelling it if it is still pending.
    pub fn release(
        &mut self,
        id: LookupId,
        datagrams: &mut dyn DatagramSockets,
        streams: &mut dyn Streams,
    ) {
        if self.lookup(id).is_none() {
            return;
        }
        let lookup = &mut self.lookups[id.slot()];
        lookup.exchange.close(datagrams, streams);
        lookup.state = State::Free;
        lookup.generation = lookup.generation.wrapping_add(1);
    }

    /// Advances all lookups. `servers` is in order of preference.
    pub fn step(
        &mut self,
        now: Instant,
        servers: &[IpAddr],
        datagrams: &mut dyn DatagramSockets,
        streams: &mut dyn Streams,
    ) {
        let mut cx = DnsContext {
            now,
            servers,
            tls_mode: &self.tls_mode,
            datagrams,
            streams,
            counters: &mut self.counters,
            prng: &mut self.prng,
        };
        for lookup in &mut self.lookups {
            if matches!(lookup.state, State::Running) {
                lookup.step(&mut cx, &mut self.cache);
            }
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let running = self.lookups.iter();
        let running = running.filter(|lookup| matches!(lookup.state, State::Running));
        running.map(|lookup| lookup.exchange.deadline).min()
    }

    pub fn cached_count(&self, now: Instant) -> usize {
        self.cache.len(now)
    }

    pub fn flush_cache(&mut self) {
        self.cache.flush();
    }

    pub fn visit_cache(&self, now: Instant, visit: &mut dyn FnMut(&CacheEntryView<'_>)) {
        self.cache.visit(now, visit);
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&usage!(
            DNS_LOOKUPS_MAX, used: self.active_lookup_count(), high_water: self.high_water, refused: self.refused
        ));
        visit(&self.cache.usage());
    }

    fn lookup(&self, id: LookupId) -> Option<&Lookup> {
        let lookup = self.lookups.get(id.slot())?;
        (lookup.generation == id.generation()).then_some(lookup)
    }

    /// The number of lookups that have not been released.
    pub fn active_lookup_count(&self) -> usize {
        let lookups = self.lookups.iter();
        lookups
            .filter(|lookup| !matches!(lookup.state, State::Free))
            .count()
    }
}

impl Lookup {
    const fn free() -> Self {
        Self {
            generation: 0,
            state: State::Free,
            name: DomainName::root(),
            kind: DnsRecordType::A,
            started_at: Instant::ZERO,
            aliases: 0,
            ttl: Duration::ZERO,
            exchange: Exchange::idle(),
        }
    }

    fn step(&mut self, cx: &mut DnsContext<'_>, cache: &mut Cache) {
        while matches!(self.state, State::Running)
            && let Some(outcome) = self.exchange.step(cx)
        {
            match outcome {
                Ok(reply) => self.on_reply(reply, cx, cache),
                Err(failure) => self.finish(Err(failure), None, cx, cache),
            }
        }
    }

    fn on_reply(&mut self, reply: DnsReply, cx: &mut DnsContext<'_>, cache: &mut Cache) {
        match reply {
            DnsReply::Addresses {
                name,
                addresses,
                omitted,
                ttl_secs,
            } => {
                let ttl = self.ttl.min(Duration::from_secs(ttl_secs.into()));
                let answer = DnsAnswer {
                    name,
                    addresses,
                    omitted,
                    ttl,
                    server: self.exchange.server,
                    took: cx.now.since(self.started_at),
                    is_cached: false,
                };
                self.finish(Ok(answer), Some(ttl), cx, cache);
            }
            DnsReply::Alias { name, ttl_secs } => {
                self.aliases += 1;
                if self.aliases > ALIAS_QUERIES_MAX {
                    return self.finish(Err(DnsError::TooManyAliases), None, cx, cache);
                }
                self.ttl = self.ttl.min(Duration::from_secs(ttl_secs.into()));
                self.exchange.begin(&name, self.kind);
            }
            DnsReply::NoSuchName { ttl_secs } => {
                let ttl = ttl_secs.map(|seconds| Duration::from_secs(seconds.into()));
                self.finish(Err(DnsError::NoSuchName), ttl, cx, cache);
            }
            DnsReply::NoAddress { ttl_secs } => {
                let ttl = ttl_secs.map(|seconds| Duration::from_secs(seconds.into()));
                self.finish(Err(DnsError::NoAddress), ttl, cx, cache);
            }
            // The exchange has already handled these replies.
            DnsReply::Truncated | DnsReply::Refused => {
                self.finish(Err(DnsError::ServersFailed), None, cx, cache);
            }
        }
    }

    /// Completes the lookup and caches the result. The entry expires after `ttl`, or sooner if an alias that led to it
    /// expires.
    fn finish(
        &mut self,
        result: Result<DnsAnswer, DnsError>,
        ttl: Option<Duration>,
        cx: &mut DnsContext<'_>,
        cache: &mut Cache,
    ) {
        match result {
            Ok(_) => cx.counters.answered += 1,
            Err(_) => cx.counters.failed += 1,
        }
        if let Some(ttl) = ttl {
            let ttl = ttl.min(self.ttl);
            cache.insert(cx.now, &self.name, self.kind, ttl, result.clone());
        }
        self.state = State::Done(result);
    }
}

/// Resolves loopback names without sending a query. These are `localhost` (RFC 6761, 6.3) and `mesh`. The latter is
/// local because every node is a mesh gateway.
fn local_answer(name: &DomainName, kind: DnsRecordType) -> Option<DnsAnswer> {
    let last = name.labels().last()?;
    if !matches!(last, "localhost" | "mesh") {
        return None;
    }
    let mut addresses = FixedVec::new();
    let address = match kind {
        DnsRecordType::A => IpAddr::V4(Ipv4Addr::LOCALHOST),
        DnsRecordType::Aaaa => IpAddr::V6(Ipv6Addr::LOCALHOST),
    };
    let pushed = addresses.push(address);
    invariant!(pushed.is_ok(), "an empty answer cannot hold an address");
    Some(DnsAnswer {
        name: name.clone(),
        addresses,
        omitted: 0,
        ttl: Duration::ZERO,
        server: None,
        took: Duration::ZERO,
        is_cached: false,
    })
}

#[derive(Debug)]
pub struct HostLookup {
    kind: DnsRecordType,
    id: LookupId,
    /// Which of the host's addresses to return, counted round and round.
    pub address_index: usize,
}

impl HostLookup {
    pub fn begin(
        now: Instant,
        name: &DomainName,
        resolver: &mut Resolver,
    ) -> Result<Self, DnsError> {
        let kind = DnsRecordType::A;
        let id = resolver.resolve(now, name, kind)?;
        Ok(Self {
            kind,
            id,
            address_index: 0,
        })
    }

    /// Returns the host's address, or `None` while pending. Finished lookups are passed to `released`; a caller that
    /// stops waiting must release `id` itself.
    pub fn step(
        &mut self,
        now: Instant,
        name: &DomainName,
        resolver: &mut Resolver,
        released: &mut dyn FnMut(LookupId),
    ) -> Option<Result<IpAddr, DnsError>> {
        loop {
            let found = match resolver.answer(self.id)? {
                Ok(answer) => match self.address_index.checked_rem(answer.addresses.len()) {
                    Some(index) => Ok(answer.addresses[index]),
                    None => Err(DnsError::NoAddress),
                },
                Err(failure) => Err(*failure),
            };
            if found != Err(DnsError::NoAddress) || self.kind == DnsRecordType::Aaaa {
                released(self.id);
                return Some(found);
            }
            match resolver.resolve(now, name, DnsRecordType::Aaaa) {
                Ok(id) => released(core::mem::replace(&mut self.id, id)),
                Err(failure) => {
                    released(self.id);
                    return Some(Err(failure));
                }
            }
            self.kind = DnsRecordType::Aaaa;
        }
    }

    pub const fn id(&self) -> LookupId {
        self.id
    }
}
