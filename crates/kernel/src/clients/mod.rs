//! Network clients: DNS lookups, HTTP fetches, pings by name, and SNTP.
//!
//! Limits: `DNS_LOOKUPS_MAX` lookups and `HTTP_FETCHES_MAX` fetches at a time.
//! Invariant: a request abandoned by its caller releases its socket and connection in the next step.

pub mod commands;
pub mod delivery;
pub mod limits;
pub mod report;
mod subsystem;

pub use subsystem::ENTRY;

use crate::clients::limits::HTTP_FETCHES_MAX;
use crate::config::BootView;
use crate::net::ntp::{self, TimeKeeper};
use alloc::boxed::Box;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::file_sink::FileSink;
use rayos_base::fixed::{Table, Vec};
use rayos_base::oneshot::Sender;
use rayos_base::time::{Duration, Instant};
use rayos_dns::limits::DNS_LOOKUPS_MAX;
use rayos_dns::{DnsAnswer, DnsError, DnsRecordType, DomainName, HostLookup, LookupId, Resolver};
use rayos_http::{Fetch, FetchContext};
use rayos_socket::datagram::DatagramSockets;
use rayos_socket::stream::Protection;
use rayos_socket::stream::Streams;

/// How long a command waits for the answer.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);
pub const FETCH_TIMEOUT: Duration = Duration::from_secs(120);

pub type LookupResult = Result<DnsAnswer, DnsError>;

struct PendingQuery {
    reply: Sender<LookupResult>,
    lookup: LookupId,
}

struct PendingFetch {
    reply: Sender<Box<Fetch>>,
    fetch: Box<Fetch>,
}

/// A pending resolution of a host name to one address.
struct PendingResolution {
    reply: Sender<Result<IpAddr, DnsError>>,
    name: Box<DomainName>,
    lookup: HostLookup,
}

pub struct NetClients {
    pub time: TimeKeeper,
    resolver: Resolver,
    resolutions: Vec<PendingResolution, DNS_LOOKUPS_MAX>,
    queries: Vec<PendingQuery, DNS_LOOKUPS_MAX>,
    fetches: Table<PendingFetch, HTTP_FETCHES_MAX>,
    /// Finished or abandoned lookups, to be released in the resolver.
    released: Vec<LookupId, DNS_LOOKUPS_MAX>,
    has_more: bool,
}

impl NetClients {
    pub const BUSY: &str = "too many fetches are running; try again";

    /// `seed` must be unpredictable.
    pub fn new(seed: u64, boot: &BootView) -> Self {
        let mut resolver = Resolver::new(seed);
        if let Some(name) = &boot.config.dns_tls {
            resolver.tls_mode = Protection::Tls(name.as_str().into());
        }
        Self {
            time: TimeKeeper::new(seed.rotate_left(32), boot),
            resolver,
            resolutions: Vec::new(),
            queries: Vec::new(),
            fetches: Table::default(),
            released: Vec::new(),
            has_more: false,
        }
    }

    /// Starts a DNS query for one record type.
    pub fn look_up(
        &mut self,
        now: Instant,
        name: &DomainName,
        kind: DnsRecordType,
        reply: Sender<LookupResult>,
    ) -> Result<(), &'static str> {
        let lookup = self.resolver.resolve(now, name, kind);
        let lookup = lookup.map_err(DnsError::message)?;
        let pushed = self.queries.push(PendingQuery { reply, lookup });
        invariant!(pushed.is_ok(), "more questions than lookups");
        Ok(())
    }

    /// Starts resolving a host name to an address.
    pub fn resolve(
        &mut self,
        now: Instant,
        name: Box<DomainName>,
        reply: Sender<Result<IpAddr, DnsError>>,
    ) -> Result<(), &'static str> {
        if self.resolutions.is_full() {
            return Err(DnsError::Full.message());
        }
        let lookup = HostLookup::begin(now, &name, &mut self.resolver);
        let pushed = self.resolutions.push(PendingResolution {
            reply,
            name,
            lookup: lookup.map_err(DnsError::message)?,
        });
        invariant!(pushed.is_ok(), "a list with room refuses a search");
        Ok(())
    }

    /// Starts a fetch. The finished `Fetch` is sent to `reply`.
    pub fn fetch(&mut self, fetch: Fetch, reply: Sender<Box<Fetch>>) -> Result<(), &'static str> {
        let fetch = Box::new(fetch);
        let pushed = self.fetches.push(PendingFetch { reply, fetch });
        pushed.map_err(|_| Self::BUSY)
    }

    fn poll(
        &mut self,
        now: Instant,
        name_servers: &[IpAddr],
        time_servers: &[Ipv4Addr],
        datagrams: &mut dyn DatagramSockets,
        streams: &mut dyn Streams,
        files: &mut dyn FileSink,
    ) {
        self.drop_abandoned(now, streams, files);
        self.release_lookups(datagrams, streams);
        // Step fetches before and after the resolver, so that a cached name resolves within this step.
        self.step_fetches(now, streams, files);
        self.resolver.step(now, name_servers, datagrams, streams);
        self.step_fetches(now, streams, files);
        self.step_resolutions(now);
        self.send_results();
        self.release_lookups(datagrams, streams);
        self.time.step(&mut ntp::NtpContext {
            now,
            leased: time_servers,
            resolver: &mut self.resolver,
            datagrams,
            streams,
        });
    }

    pub fn flush_dns_cache(&mut self) {
        self.resolver.flush();
    }

    pub const fn resolver(&self) -> &Resolver {
        &self.resolver
    }

    fn step_fetches(&mut self, now: Instant, streams: &mut dyn Streams, files: &mut dyn FileSink) {
        self.has_more = false;
        for pending in self.fetches.iter_mut() {
            let released = &mut self.released;
            self.has_more |= pending.fetch.step(&mut FetchContext {
                now,
                streams,
                resolver: &mut self.resolver,
                files,
                released: &mut |lookup| defer_release(released, lookup),
            });
        }
    }

    fn step_resolutions(&mut self, now: Instant) {
        let mut index = 0;
        while let Some(resolution) = self.resolutions.get_mut(index) {
            let released = &mut self.released;
            let resolver = &mut self.resolver;
            let found = resolution
                .lookup
                .step(now, &resolution.name, resolver, &mut |lookup| {
                    defer_release(released, lookup)
                });
            match found {
                None => index += 1,
                Some(found) => {
                    if let Some(resolution) = self.resolutions.remove(index) {
                        resolution.reply.send(found);
                    }
                }
            }
        }
    }

    /// Sends finished results to their callers.
    fn send_results(&mut self) {
        let resolver = &self.resolver;
        let is_answered = |query: &PendingQuery| resolver.answer(query.lookup).is_some();
        while let Some(index) = self.queries.iter().position(is_answered) {
            if let Some(query) = self.queries.remove(index)
                && let Some(result) = self.resolver.answer(query.lookup)
            {
                defer_release(&mut self.released, query.lookup);
                query.reply.send(result.clone());
            }
        }
        let is_over = |pending: &PendingFetch| pending.fetch.result().is_some();
        while let Some(index) = self.fetches.iter().position(is_over) {
            if let Some(pending) = self.fetches.remove(index) {
                pending.reply.send(pending.fetch);
            }
        }
    }

    /// Releases the resources of requests whose receiver was dropped.
    fn drop_abandoned(
        &mut self,
        now: Instant,
        streams: &mut dyn Streams,
        files: &mut dyn FileSink,
    ) {
        let is_abandoned = |pending: &PendingFetch| pending.reply.is_closed();
        while let Some(at) = self.fetches.iter().position(is_abandoned) {
            if let Some(mut pending) = self.fetches.remove(at) {
                let released = &mut self.released;
                pending.fetch.abort(&mut FetchContext {
                    now,
                    streams,
                    resolver: &mut self.resolver,
                    files,
                    released: &mut |lookup| defer_release(released, lookup),
                });
            }
        }
        let released = &mut self.released;
        self.queries.retain(|query| {
            let is_abandoned = query.reply.is_closed();
            if is_abandoned {
                defer_release(released, query.lookup);
            }
            !is_abandoned
        });
        self.resolutions.retain(|resolution| {
            let is_abandoned = resolution.reply.is_closed();
            if is_abandoned {
                defer_release(released, resolution.lookup.id());
            }
            !is_abandoned
        });
    }

    fn release_lookups(&mut self, datagrams: &mut dyn DatagramSockets, streams: &mut dyn Streams) {
        while let Some(lookup) = self.released.pop() {
            self.resolver.release(lookup, datagrams, streams);
        }
    }
}

/// Queues a lookup for release. Each lookup is queued only once, so the list cannot overflow.
fn defer_release(released: &mut Vec<LookupId, DNS_LOOKUPS_MAX>, lookup: LookupId) {
    let pushed = released.push(lookup);
    invariant!(pushed.is_ok(), "a lookup was released twice");
}
