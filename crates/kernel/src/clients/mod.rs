//! Lookups, fetches and pings by name for commands, and the time of day.
//!
//! Limits: `DNS_LOOKUPS_MAX` and `HTTP_FETCHES_MAX` at the same time.
//! Invariants: an errand whose asker has gone gives its socket and its connection back
//! in the next step.

pub mod commands;
pub mod courier;
pub mod report;
mod turn;

pub use turn::ENTRY;

use crate::config::BootView;
use crate::net::ntp::{self, TimeKeeper};
use alloc::boxed::Box;
use alloc::string::String;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::file_sink::{FileId, FileSink};
use rayos_base::fixed::{Table, Vec};
use rayos_base::limits::{DNS_LOOKUPS_MAX, HTTP_FETCHES_MAX};
use rayos_base::metric::Usage;
use rayos_base::oneshot::Reply;
use rayos_base::time::{Duration, Instant};
use rayos_dns::{Answer, Failure, HostLookup, Kind, LookupId, Name, Resolver};
use rayos_http::{Fetch, FetchAround, Posted, Url};
use rayos_socket::datagram::Datagrams;
use rayos_socket::stream::Protection;
use rayos_socket::stream::Streams;

/// How long a command waits for the answer.
pub const LOOKUP_LIMIT: Duration = Duration::from_secs(20);
pub const FETCH_LIMIT: Duration = Duration::from_secs(120);

/// What name servers say of a name.
pub type Looked = Result<Answer, Failure>;

struct Question {
    reply: Reply<Looked>,
    lookup: LookupId,
}

struct Errand {
    reply: Reply<Box<Fetch>>,
    fetch: Box<Fetch>,
}

/// Somebody wants to know where a host is.
struct Search {
    reply: Reply<Result<IpAddr, Failure>>,
    name: Box<Name>,
    lookup: HostLookup,
}

/// Who is asked, in this order.
pub struct Servers<'a> {
    pub names: &'a [IpAddr],
    /// Time servers of the leases.
    pub times: &'a [Ipv4Addr],
}

pub struct Outbound {
    pub time: TimeKeeper,
    resolver: Resolver,
    searches: Vec<Search, DNS_LOOKUPS_MAX>,
    questions: Vec<Question, DNS_LOOKUPS_MAX>,
    fetches: Table<Errand, HTTP_FETCHES_MAX>,
    /// Lookups of fetches that nobody waits for any more.
    released: Vec<LookupId, DNS_LOOKUPS_MAX>,
    has_more: bool,
}

impl Outbound {
    pub const BUSY: &str = "too many fetches are running; try again";

    /// `seed` is something that nobody can guess.
    pub fn new(seed: u64, boot: &BootView) -> Self {
        let mut resolver = Resolver::new(seed);
        if let Some(name) = &boot.config.dns_tls {
            resolver.protection = Protection::Tls(name.as_str().into());
        }
        Self {
            time: TimeKeeper::new(seed.rotate_left(32), boot),
            resolver,
            searches: Vec::new(),
            questions: Vec::new(),
            fetches: Table::default(),
            released: Vec::new(),
            has_more: false,
        }
    }

    /// Asks name servers for records of a name.
    pub fn look_up(
        &mut self,
        now: Instant,
        name: &Name,
        kind: Kind,
        reply: Reply<Looked>,
    ) -> Result<(), &'static str> {
        let lookup = self.resolver.ask(now, name, kind);
        let lookup = lookup.map_err(Failure::sentence)?;
        let kept = self.questions.push(Question { reply, lookup });
        invariant!(kept.is_ok(), "more questions than lookups");
        Ok(())
    }

    /// Looks for the address of a host.
    pub fn find(
        &mut self,
        now: Instant,
        name: Box<Name>,
        reply: Reply<Result<IpAddr, Failure>>,
    ) -> Result<(), &'static str> {
        if self.searches.is_full() {
            return Err(Failure::Full.sentence());
        }
        let lookup = HostLookup::begin(now, &name, &mut self.resolver);
        let kept = self.searches.push(Search {
            reply,
            name,
            lookup: lookup.map_err(Failure::sentence)?,
        });
        invariant!(kept.is_ok(), "a list with room refuses a search");
        Ok(())
    }

    /// Fetches what an address names, into a file where one is given.
    pub fn fetch(
        &mut self,
        now: Instant,
        url: Url,
        (file, headers): (Option<FileId>, String),
        reply: Reply<Box<Fetch>>,
    ) -> Result<(), &'static str> {
        let fetch = Fetch::new(now, url).with_headers(headers);
        self.run(
            reply,
            match file {
                Some(file) => fetch.into_file(file),
                None => fetch,
            },
        )
    }

    /// Posts something to an address.
    pub fn post(
        &mut self,
        now: Instant,
        url: Url,
        posted: Posted,
        reply: Reply<Box<Fetch>>,
    ) -> Result<(), &'static str> {
        self.run(reply, Fetch::new(now, url).with_body(posted))
    }

    fn run(&mut self, reply: Reply<Box<Fetch>>, fetch: Fetch) -> Result<(), &'static str> {
        let fetch = Box::new(fetch);
        let kept = self.fetches.push(Errand { reply, fetch });
        kept.map_err(|_| Self::BUSY)
    }

    pub fn step(
        &mut self,
        now: Instant,
        servers: &Servers<'_>,
        (datagrams, streams): (&mut dyn Datagrams, &mut dyn Streams),
        files: &mut dyn FileSink,
    ) {
        self.drop_abandoned(now, (datagrams, streams), files);
        // A fetch may ask for a name, and get its address out of the cache.
        self.step_fetches(now, streams, files);
        self.resolver.step(now, servers.names, datagrams, streams);
        self.step_fetches(now, streams, files);
        self.step_searches(now);
        self.answer();
        self.release_lookups(datagrams, streams);
        self.time.step(&mut ntp::Around {
            now,
            leased: servers.times,
            resolver: &mut self.resolver,
            datagrams,
            streams,
        });
    }

    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        if self.has_more {
            return Some(now);
        }
        let fetches = self.fetches.iter();
        let fetches = fetches.filter_map(|errand| errand.fetch.next_deadline());
        let others = [self.resolver.next_deadline(), self.time.next_deadline()];
        fetches.chain(others.into_iter().flatten()).min()
    }

    /// Does it expect nothing from the network?
    fn is_idle(&self) -> bool {
        self.fetches.iter().next().is_none()
            && self.resolver.next_deadline().is_none()
            && !self.time.is_asking()
    }

    pub fn forget_names(&mut self) {
        self.resolver.flush();
    }

    pub const fn resolver(&self) -> &Resolver {
        &self.resolver
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        self.resolver.visit_usages(visit);
        visit(&self.fetches.usage("HTTP_FETCHES_MAX"));
    }

    fn step_fetches(&mut self, now: Instant, streams: &mut dyn Streams, files: &mut dyn FileSink) {
        self.has_more = false;
        for errand in self.fetches.iter_mut() {
            let released = &mut self.released;
            self.has_more |= errand.fetch.step(&mut FetchAround {
                now,
                streams,
                resolver: &mut self.resolver,
                files,
                released: &mut |lookup| keep(released, lookup),
            });
        }
    }

    fn step_searches(&mut self, now: Instant) {
        let mut index = 0;
        while let Some(search) = self.searches.get_mut(index) {
            let released = &mut self.released;
            let resolver = &mut self.resolver;
            let found = search
                .lookup
                .step(now, &search.name, resolver, &mut |lookup| {
                    keep(released, lookup)
                });
            match found {
                None => index += 1,
                Some(found) => {
                    if let Some(search) = self.searches.remove(index) {
                        search.reply.send(found);
                    }
                }
            }
        }
    }

    /// Tells those who wait what has come.
    fn answer(&mut self) {
        let resolver = &self.resolver;
        let is_answered = |asked: &Question| resolver.answer(asked.lookup).is_some();
        while let Some(index) = self.questions.iter().position(is_answered) {
            if let Some(question) = self.questions.remove(index)
                && let Some(answer) = self.resolver.answer(question.lookup)
            {
                keep(&mut self.released, question.lookup);
                question.reply.send(answer.clone());
            }
        }
        let is_over = |errand: &Errand| errand.fetch.result().is_some();
        while let Some(index) = self.fetches.iter().position(is_over) {
            if let Some(errand) = self.fetches.remove(index) {
                errand.reply.send(errand.fetch);
            }
        }
    }

    /// Gives back what was taken for those who have gone.
    fn drop_abandoned(
        &mut self,
        now: Instant,
        (datagrams, streams): (&mut dyn Datagrams, &mut dyn Streams),
        files: &mut dyn FileSink,
    ) {
        let is_left = |errand: &Errand| errand.reply.is_abandoned();
        while let Some(at) = self.fetches.iter().position(is_left) {
            if let Some(mut errand) = self.fetches.remove(at) {
                let released = &mut self.released;
                errand.fetch.give_up(&mut FetchAround {
                    now,
                    streams,
                    resolver: &mut self.resolver,
                    files,
                    released: &mut |lookup| keep(released, lookup),
                });
            }
        }
        let released = &mut self.released;
        self.questions.retain(|asked| {
            let is_left = asked.reply.is_abandoned();
            if is_left {
                keep(released, asked.lookup);
            }
            !is_left
        });
        self.searches.retain(|search| {
            let is_left = search.reply.is_abandoned();
            if is_left {
                keep(released, search.lookup.id());
            }
            !is_left
        });
        self.release_lookups(datagrams, streams);
    }

    fn release_lookups(&mut self, datagrams: &mut dyn Datagrams, streams: &mut dyn Streams) {
        while let Some(lookup) = self.released.pop() {
            self.resolver.release(lookup, datagrams, streams);
        }
    }
}

/// Every lookup has one holder, so there are never more than there is room for.
fn keep(released: &mut Vec<LookupId, DNS_LOOKUPS_MAX>, lookup: LookupId) {
    let kept = released.push(lookup);
    invariant!(kept.is_ok(), "a lookup was released twice");
}
