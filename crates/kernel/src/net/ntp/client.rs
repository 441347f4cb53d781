//! The SNTP client: asks one server at a time, and the next one if that fails.
//!
//! Limits: one question at a time; each server has `REPLY_WITHIN`.
//! Invariants: a server that does not want to be asked is not asked again; failures make the
//! questions rarer, down to one every `INTERVAL_MOST` (RFC 4330, 10).

use super::message::{self, BadReply};
use crate::config::TimeServers;
use crate::config::time_key::TimeKey;
use core::fmt;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::fixed::Vec;
use rayos_base::limits::LEASE_ADDRESSES_MAX;
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_time::WallTime;
use rayos_dns::{Answer, Failure, Kind, LookupId, Name, Resolver};
use rayos_socket::datagram::{Datagrams, SocketId};
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::Streams;

const PORT: u16 = 123;
const REPLY_WITHIN: Duration = Duration::from_secs(2);
/// For a question that was not sent: there is no address yet, or a neighbour is being looked for.
const SOON: Duration = Duration::from_secs(1);
const INTERVAL_LEAST: Duration = Duration::from_secs(16);
const INTERVAL_MOST: Duration = Duration::from_secs(1024);
/// Forged answers that are looked at in one step.
const REPLIES_A_STEP: usize = 16;

/// What the client needs from around it.
pub struct Around<'a> {
    pub now: Instant,
    /// Servers of the leases, for a configuration that names none.
    pub leased: &'a [Ipv4Addr],
    pub resolver: &'a mut Resolver,
    pub datagrams: &'a mut dyn Datagrams,
    pub streams: &'a mut dyn Streams,
}

/// What a server said the time was when its answer came.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sample {
    pub server: IpAddr,
    pub time: WallTime,
}

/// How the last question went, as `date` shows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    NoServer,
    Asking,
    Synchronized,
    Authenticated,
    NameFailed(Failure),
    NotSent(IpAddr),
    NoReply(IpAddr),
    Refused(IpAddr, BadReply),
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoServer => f.write_str("no server; boot with ntp=SERVER"),
            Self::Asking => f.write_str("waiting for a reply"),
            Self::Synchronized => f.write_str("synchronized"),
            Self::Authenticated => f.write_str("synchronized, authenticated"),
            Self::NameFailed(failure) => write!(f, "{failure}"),
            Self::NotSent(server) => write!(f, "{server} cannot be reached"),
            Self::NoReply(server) => write!(f, "{server} does not answer"),
            Self::Refused(server, BadReply::TooOften) => {
                write!(f, "{server} wants to be asked less often")
            }
            Self::Refused(server, BadReply::Denied) => write!(f, "{server} refuses to answer"),
            Self::Refused(server, BadReply::Unauthentic) => {
                write!(f, "{server} does not have the key")
            }
            Self::Refused(server, _) => write!(f, "{server} is not synchronized"),
        }
    }
}

enum Phase {
    Resting,
    Resolving(LookupId),
    Asking {
        socket: SocketId,
        server: IpAddr,
        cookie: u64,
        since: Instant,
    },
}

pub struct Client {
    pub key: Option<TimeKey>,
    /// The question was answered without the proof; the true answer may still come.
    has_forgery: bool,
    chosen: TimeServers,
    phase: Phase,
    has_server: bool,
    progress: Progress,
    /// Which server is next, counted over all of them.
    turn: usize,
    next: Instant,
    interval: Duration,
    denied: Vec<IpAddr, LEASE_ADDRESSES_MAX>,
    prng: Prng,
}

impl Client {
    pub fn new(seed: u64, chosen: TimeServers) -> Self {
        Self {
            key: None,
            has_forgery: false,
            chosen,
            phase: Phase::Resting,
            has_server: false,
            progress: Progress::Asking,
            turn: 0,
            next: Instant::ZERO,
            interval: INTERVAL_LEAST,
            denied: Vec::new(),
            prng: Prng::new(seed),
        }
    }

    pub const fn progress(&self) -> Progress {
        match self.has_server {
            true => self.progress,
            false => Progress::NoServer,
        }
    }

    /// `None` when nothing is to be asked before something else happens.
    pub fn next_deadline(&self) -> Option<Instant> {
        match self.phase {
            Phase::Resting if !self.has_server => None,
            // The resolver has a deadline of its own.
            Phase::Resolving(_) => None,
            Phase::Resting => Some(self.next),
            Phase::Asking { since, .. } => Some(since + REPLY_WITHIN),
        }
    }

    pub const fn is_asking(&self) -> bool {
        !matches!(self.phase, Phase::Resting)
    }

    pub fn step(&mut self, around: &mut Around<'_>) -> Option<Sample> {
        if let Phase::Resting = self.phase {
            self.maybe_begin(around);
        }
        if let Phase::Resolving(lookup) = self.phase
            && let Some(result) = around.resolver.answer(lookup)
        {
            let server = self.pick(result);
            around
                .resolver
                .release(lookup, around.datagrams, around.streams);
            match server {
                Ok(server) => self.ask(server, around),
                // Nothing was asked of anybody when there is no name server yet.
                Err(Failure::NoServer) => {
                    self.rest(around.now, SOON, Progress::NameFailed(Failure::NoServer))
                }
                Err(failure) => self.fail(around.now, Progress::NameFailed(failure)),
            }
        }
        self.receive(around)
    }

    fn maybe_begin(&mut self, around: &mut Around<'_>) {
        let count = match &self.chosen {
            Some(chosen) => chosen.len(),
            None => around.leased.len(),
        };
        self.has_server = count > 0;
        if !self.has_server || around.now < self.next {
            return;
        }
        let index = self.turn % count;
        let Some(chosen) = &self.chosen else {
            return self.ask(around.leased[index].into(), around);
        };
        let name = chosen[index].as_str();
        if let Ok(address) = name.parse() {
            return self.ask(address, around);
        }
        let name = Name::parse(name).ok_or(Failure::NoSuchName);
        match name.and_then(|name| around.resolver.ask(around.now, &name, Kind::A)) {
            Ok(lookup) => {
                self.phase = Phase::Resolving(lookup);
                self.progress = Progress::Asking;
            }
            Err(failure) => self.fail(around.now, Progress::NameFailed(failure)),
        }
    }

    /// The first address that may be asked.
    fn pick(&self, result: &Result<Answer, Failure>) -> Result<IpAddr, Failure> {
        let answer = result.as_ref().map_err(|failure| *failure)?;
        let mut addresses = answer.addresses.iter();
        let allowed = addresses.find(|address| !self.denied.contains(address));
        allowed.copied().ok_or(Failure::NoAddress)
    }

    fn ask(&mut self, server: IpAddr, around: &mut Around<'_>) {
        if self.denied.contains(&server) {
            return self.fail(around.now, Progress::Refused(server, BadReply::Denied));
        }
        let Some(socket) = around.datagrams.open() else {
            return self.rest(around.now, SOON, Progress::NotSent(server));
        };
        let cookie = self.prng.next_u64();
        let to = Endpoint {
            address: server,
            port: PORT,
        };
        self.has_forgery = false;
        let request = message::signed(&message::request(cookie), self.key.as_ref());
        if !around.datagrams.send(socket, to, &request) {
            around.datagrams.close(socket);
            return self.rest(around.now, SOON, Progress::NotSent(server));
        }
        self.progress = Progress::Asking;
        self.phase = Phase::Asking {
            socket,
            server,
            cookie,
            since: around.now,
        };
    }

    fn receive(&mut self, around: &mut Around<'_>) -> Option<Sample> {
        let Phase::Asking {
            socket,
            server,
            cookie,
            since,
        } = self.phase
        else {
            return None;
        };
        let mut reply = Err(BadReply::Foreign);
        for _ in 0..REPLIES_A_STEP {
            let has_come = around.datagrams.receive(socket, &mut |from, bytes| {
                if from.address == server && from.port == PORT {
                    reply = message::parse_signed(bytes, cookie, self.key.as_ref());
                }
            });
            if reply == Err(BadReply::Unauthentic) {
                (self.has_forgery, reply) = (true, Err(BadReply::Foreign));
            }
            if !has_come || reply != Err(BadReply::Foreign) {
                break;
            }
        }
        if reply == Err(BadReply::Foreign) && around.now < since + REPLY_WITHIN {
            return None;
        }
        around.datagrams.close(socket);
        match reply {
            Ok(reply) => {
                self.interval = INTERVAL_LEAST;
                let progress = self
                    .key
                    .as_ref()
                    .map_or(Progress::Synchronized, |_| Progress::Authenticated);
                self.rest(around.now, INTERVAL_MOST, progress);
                // The way takes as long there as back, as far as anybody knows.
                let away = around.now.since(since).as_nanos();
                let held = reply.sent.as_nanos() - reply.received.as_nanos();
                let way_back = Duration::from_nanos(away.saturating_sub(held) / 2);
                let time = reply.sent + way_back;
                return Some(Sample { server, time });
            }
            Err(BadReply::Foreign) if self.has_forgery => {
                self.fail(around.now, Progress::Refused(server, BadReply::Unauthentic))
            }
            Err(BadReply::Foreign) => self.fail(around.now, Progress::NoReply(server)),
            Err(bad) => {
                if bad == BadReply::Denied {
                    // Of more than there is room for, the last ones are asked again.
                    let _ = self.denied.push(server);
                }
                if bad == BadReply::TooOften {
                    self.interval = INTERVAL_MOST;
                }
                self.fail(around.now, Progress::Refused(server, bad));
            }
        }
        None
    }

    /// The next server is asked later, and after the next failure later still.
    fn fail(&mut self, now: Instant, progress: Progress) {
        self.turn = self.turn.wrapping_add(1);
        self.rest(now, self.interval, progress);
        let doubled = Duration::from_nanos(self.interval.as_nanos() * 2);
        self.interval = doubled.min(INTERVAL_MOST);
    }

    fn rest(&mut self, now: Instant, span: Duration, progress: Progress) {
        self.phase = Phase::Resting;
        self.progress = progress;
        self.next = now + span;
    }
}
