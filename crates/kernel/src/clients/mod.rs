//! Network clients: DNS, HTTP fetches, mail, pings by name, and SNTP.
//!
//! Limits: `DNS_LOOKUPS_MAX` lookups, one update and `HTTP_FETCHES_MAX` fetches at a time, not counting alerts and backups.
//! Invariant: a request abandoned by its caller releases its socket and connection in the next step.

pub(crate) mod commands;
pub(crate) mod delivery;
pub(crate) mod download;
pub(crate) mod limits;
pub(crate) mod report;
mod subsystem;

pub use subsystem::ENTRY;

use crate::clients::limits::HTTP_FETCHES_MAX;
use crate::cmdline::BootView;
use crate::net::Network;
use crate::security::Security;
use crate::storage::Storage;
use crate::subsystem::uses;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::file_sink::FileSink;
use rayos_base::fixed::Table;
use rayos_base::oneshot::{Receiver, Sender, channel};
use rayos_base::time::{Duration, Instant};
use rayos_dns::limits::DNS_LOOKUPS_MAX;
use rayos_dns::update::{UpdateExchange, UpdateResult};
use rayos_dns::{DnsAnswer, DnsError, DnsRecordType, DomainName, HostLookup, LookupId, Resolver};
use rayos_http::client::ConnectionPool;
use rayos_http::{Fetch, FetchContext};
use rayos_notify::DeliveryResult;
use rayos_notify::smtp::SmtpClient;
use rayos_ntp::{NtpContext, TimeKeeper};
use rayos_socket::datagram::DatagramSockets;
use rayos_socket::stream::Streams;
use rayos_socket::stream::TlsMode;

uses!(NetClients: Security, Storage, Network);

/// How long a command waits for the answer to a DNS lookup.
pub const LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);
pub const FETCH_TIMEOUT: Duration = Duration::from_secs(120);

pub type LookupResult = Result<DnsAnswer, DnsError>;

struct PendingQuery {
    reply: Sender<LookupResult>,
    lookup: LookupId,
}

struct PendingUpdate {
    reply: Sender<UpdateResult>,
    exchange: UpdateExchange,
}

struct PendingMail {
    reply: Sender<DeliveryResult>,
    client: SmtpClient,
}

struct PendingFetch {
    reply: Sender<Box<Fetch>>,
    fetch: Box<Fetch>,
    pipe: Option<download::DownloadPipe>,
}

/// A pending resolution of a host name to one address.
struct PendingResolution {
    reply: Sender<Result<IpAddr, DnsError>>,
    name: Box<DomainName>,
    lookup: HostLookup,
}

pub struct NetClients {
    pub time: TimeKeeper,
    /// When downloads stop waiting for a time server's first reply. It is set by the first download that waits.
    time_wait_ends: Option<Instant>,
    resolver: Resolver,
    resolutions: Vec<PendingResolution>,
    queries: Vec<PendingQuery>,
    update: Option<PendingUpdate>,
    fetches: Table<PendingFetch, HTTP_FETCHES_MAX>,
    reserved_fetches: Vec<PendingFetch>,
    mails: Vec<PendingMail>,
    pool: ConnectionPool,
    has_more: bool,
}

impl NetClients {
    pub const BUSY_MESSAGE: &str = "too many fetches are running; try again";

    /// Whether a fetch that can wait should start. It leaves room for those that cannot.
    pub(crate) fn has_spare_fetch(&self) -> bool {
        self.fetches.len() < HTTP_FETCHES_MAX * 3 / 4
    }

    /// Creates the clients. `seed` must be unpredictable, because it protects DNS and SNTP against spoofing.
    pub fn new(seed: u64, boot: &BootView) -> Self {
        let mut resolver = Resolver::new(seed);
        if let Some(name) = &boot.config.dns_tls {
            resolver.tls_mode = TlsMode::Tls(name.as_str().into());
        }
        Self {
            time: TimeKeeper::new(
                seed.rotate_left(32),
                boot.config.time_servers.clone(),
                boot.config.time_key.clone(),
                boot.rtc,
                boot.earliest_time,
            ),
            time_wait_ends: None,
            resolver,
            resolutions: Vec::new(),
            queries: Vec::new(),
            update: None,
            fetches: Table::default(),
            reserved_fetches: Vec::new(),
            mails: Vec::new(),
            pool: ConnectionPool::default(),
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
        self.queries.push(PendingQuery { reply, lookup });
        Ok(())
    }

    /// Starts resolving a host name to an address.
    pub fn resolve(
        &mut self,
        now: Instant,
        name: Box<DomainName>,
        reply: Sender<Result<IpAddr, DnsError>>,
    ) -> Result<(), &'static str> {
        if self.resolutions.len() >= DNS_LOOKUPS_MAX {
            return Err(DnsError::Full.message());
        }
        let lookup = HostLookup::begin(now, &name, &mut self.resolver);
        self.resolutions.push(PendingResolution {
            reply,
            name,
            lookup: lookup.map_err(DnsError::message)?,
        });
        Ok(())
    }

    /// Sends a signed request to a name server.
    pub fn update_dns(
        &mut self,
        exchange: UpdateExchange,
        reply: Sender<UpdateResult>,
    ) -> Result<(), &'static str> {
        if self.update.is_some() {
            return Err("another DNS update is running");
        }
        self.update = Some(PendingUpdate { reply, exchange });
        Ok(())
    }

    /// Starts a fetch. The finished `Fetch` is sent to `reply`.
    pub fn fetch(&mut self, fetch: Fetch, reply: Sender<Box<Fetch>>) -> Result<(), &'static str> {
        let fetch = Box::new(fetch);
        let pipe = None;
        let pushed = self.fetches.push(PendingFetch { reply, fetch, pipe });
        pushed.map_err(|_| Self::BUSY_MESSAGE)
    }

    /// Starts a fetch that neither crowds out downloads nor waits for them. The caller limits how many it runs at a time.
    pub(crate) fn fetch_reserved(&mut self, fetch: Fetch) -> Receiver<Box<Fetch>> {
        let (reply, response) = channel();
        let fetch = Box::new(fetch);
        let pipe = None;
        self.reserved_fetches
            .push(PendingFetch { reply, fetch, pipe });
        self.has_more = true;
        response
    }

    /// Submits a mail. The caller limits how many it sends at a time, and for how long.
    pub(crate) fn send_mail(&mut self, client: SmtpClient) -> Receiver<DeliveryResult> {
        let (reply, result) = channel();
        self.mails.push(PendingMail { reply, client });
        self.has_more = true;
        result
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
        // Step requests before and after the resolver, so that a cached name resolves within this step.
        self.step_requests(now, datagrams, streams, files);
        self.resolver.step(now, name_servers, datagrams, streams);
        self.step_requests(now, datagrams, streams, files);
        self.pool.expire(now, streams);
        self.step_update(now, streams);
        self.step_mails(streams);
        self.time.step(&mut NtpContext {
            now,
            leased: time_servers,
            name_servers,
            resolver: &mut self.resolver,
            datagrams,
            streams,
        });
    }

    fn step_update(&mut self, now: Instant, streams: &mut dyn Streams) {
        let Some(mut pending) = self.update.take() else {
            return;
        };
        if pending.reply.is_closed() {
            pending.exchange.close(streams);
        } else if let Some(result) = pending.exchange.step(now, streams) {
            pending.exchange.close(streams);
            pending.reply.send(result);
        } else {
            self.update = Some(pending);
        }
    }

    fn step_mails(&mut self, streams: &mut dyn Streams) {
        self.mails.retain_mut(|mail| {
            if !mail.reply.is_closed() {
                match mail.client.step(streams) {
                    Ok(false) => return true,
                    result => mail.reply.send_replace(result.map(drop)),
                }
            }
            mail.client.close(streams);
            false
        });
    }

    pub fn flush_dns_cache(&mut self) {
        self.resolver.flush_cache();
    }

    pub const fn resolver(&self) -> &Resolver {
        &self.resolver
    }

    /// Advances all requests, and removes those that have finished or whose receiver was dropped.
    fn step_requests(
        &mut self,
        now: Instant,
        datagrams: &mut dyn DatagramSockets,
        streams: &mut dyn Streams,
        files: &mut dyn FileSink,
    ) {
        let mut released = Vec::new();
        let release = &mut |lookup| released.push(lookup);
        self.has_more = false;

        let fetches = self
            .reserved_fetches
            .iter_mut()
            .chain(self.fetches.iter_mut());
        for PendingFetch { reply, fetch, pipe } in fetches {
            let cx = &mut FetchContext {
                now,
                streams,
                pool: &mut self.pool,
                resolver: &mut self.resolver,
                files: match pipe {
                    Some(pipe) => pipe,
                    None => &mut *files,
                },
                released: release,
            };
            if reply.is_closed() {
                fetch.abort(cx);
            } else {
                self.has_more |= fetch.step(cx);
            }
            if let Some(pipe) = pipe {
                pipe.is_partial.set(fetch.is_partial());
            }
        }

        let is_over = |pending: &PendingFetch| pending.fetch.result().is_some();
        while let Some(index) = self.fetches.iter().position(is_over) {
            if let Some(pending) = self.fetches.remove(index) {
                pending.reply.send(pending.fetch);
            }
        }
        for pending in self.reserved_fetches.extract_if(.., |it| is_over(it)) {
            pending.reply.send(pending.fetch);
        }

        self.resolutions.retain_mut(|it| {
            if it.reply.is_closed() {
                release(it.lookup.id());
                return false;
            }
            let found = it.lookup.step(now, &it.name, &mut self.resolver, release);
            found.map(|found| it.reply.send_replace(found)).is_none()
        });

        let answer = |query: &PendingQuery| self.resolver.answer(query.lookup);
        let is_over = |query: &mut PendingQuery| query.reply.is_closed() || answer(query).is_some();
        for query in self.queries.extract_if(.., is_over) {
            released.push(query.lookup);
            if let Some(result) = answer(&query) {
                query.reply.send(result.clone());
            }
        }

        for lookup in released {
            self.resolver.release(lookup, datagrams, streams);
        }
    }
}
