//! An SNTP client (RFC 4330), and the rules by which the wall clock is set.
//!
//! Limits: one request at a time, with a timeout of `REPLY_TIMEOUT`.
//! Invariants: a server that denies access is not queried again; failures back off exponentially, up to `INTERVAL_MAX`
//! (RFC 4330, 10).
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod keeper;
mod key;
pub mod message;

pub use keeper::{ClockRank, DateStatus, PeerClock, PeerClocks, TimeKeeper};
pub use key::NtpKey;

use core::fmt;
use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use message::{NtpError, NtpReply};
use rayos_base::fixed::{Text, Vec};
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_time::WallTime;
use rayos_dhcp::limits::LEASE_ADDRESSES_MAX;
use rayos_dns::{DnsAnswer, DnsError, DnsRecordType, DomainName, LookupId, Resolver};
use rayos_socket::datagram::{DatagramSockets, SocketId};
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::Streams;

limits! {
    /// Length of a time server's name in the settings, in bytes.
    TIME_SERVER_NAME_MAX = 64;
}

/// The default server: an anycast service that is free for everyone and does not smear leap seconds. The NTP Pool
/// forbids its names as a product's default, unless the product has a vendor zone.
const PUBLIC_SERVER: &str = "time.cloudflare.com";
const PORT: u16 = 123;
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// The retry delay when a request cannot be sent because the node has no address or is resolving a neighbour.
const SEND_RETRY_DELAY: Duration = Duration::from_secs(1);
const INTERVAL_MIN: Duration = Duration::from_secs(16);
const INTERVAL_MAX: Duration = Duration::from_secs(1024);
/// The interval after the first reply. It doubles up to `INTERVAL_MAX` as the clock's rate becomes known.
const POLL_INTERVAL_MIN: Duration = Duration::from_secs(64);
/// How much longer than the previous reply a reply may have travelled. A longer delay is a queue in one direction, and
/// would become an error of the clock.
const DELAY_GROWTH_MAX: Duration = Duration::from_millis(20);
/// The maximum number of replies examined per step. It limits the time spent on forged replies.
const REPLIES_PER_STEP: usize = 16;

/// Names or addresses of time servers; `None` selects those from DHCP, or else `PUBLIC_SERVER`.
pub type TimeServers = Option<Vec<Text<TIME_SERVER_NAME_MAX>, LEASE_ADDRESSES_MAX>>;

/// The resources that the client borrows for a step.
pub struct NtpContext<'a> {
    pub now: Instant,
    /// Servers from DHCP leases, used if none is configured.
    pub leased: &'a [Ipv4Addr],
    pub name_servers: &'a [IpAddr],
    pub resolver: &'a mut Resolver,
    pub datagrams: &'a mut dyn DatagramSockets,
    pub streams: &'a mut dyn Streams,
}

/// Whether `PUBLIC_SERVER` may be used. It needs a name server. It is not used on QEMU's user network, where the
/// many short-lived machines of tests and trials would load it.
fn allows_public_server(name_servers: &[IpAddr]) -> bool {
    const QEMU_NAME_SERVERS: [IpAddr; 2] = [
        IpAddr::V4(Ipv4Addr::new(10, 0, 2, 3)),
        IpAddr::V6(Ipv6Addr::new(0xfec0, 0, 0, 0, 0, 0, 0, 3)),
    ];
    let is_qemu = |server| QEMU_NAME_SERVERS.contains(server);
    !name_servers.is_empty() && !name_servers.iter().any(is_qemu)
}

/// The server's time at the moment its reply arrived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NtpSample {
    pub server: IpAddr,
    pub time: WallTime,
}

/// The outcome of the last request, as `date` shows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NtpStatus {
    NoServer,
    Querying,
    Synchronized,
    Authenticated,
    NameFailed(DnsError),
    NotSent(IpAddr),
    NoReply(IpAddr),
    Refused(IpAddr, NtpError),
}

impl fmt::Display for NtpStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoServer => f.write_str("no server; boot with ntp=SERVER"),
            Self::Querying => f.write_str("waiting for a reply"),
            Self::Synchronized => f.write_str("synchronized"),
            Self::Authenticated => f.write_str("synchronized, authenticated"),
            Self::NameFailed(failure) => write!(f, "{failure}"),
            Self::NotSent(server) => write!(f, "{server} cannot be reached"),
            Self::NoReply(server) => write!(f, "{server} does not answer"),
            Self::Refused(server, NtpError::RateLimited) => {
                write!(f, "{server} is rate-limiting requests")
            }
            Self::Refused(server, NtpError::Denied) => write!(f, "{server} refuses to answer"),
            Self::Refused(server, NtpError::Unauthenticated) => {
                write!(f, "{server} does not have the key")
            }
            Self::Refused(server, _) => write!(f, "{server} is not synchronized"),
        }
    }
}

enum Phase {
    Idle,
    Resolving(LookupId),
    Querying {
        socket: SocketId,
        server: IpAddr,
        cookie: u64,
        since: Instant,
    },
}

pub struct NtpClient {
    pub key: Option<NtpKey>,
    /// An unauthenticated reply arrived; the genuine one may still follow.
    has_forgery: bool,
    configured: TimeServers,
    phase: Phase,
    has_server: bool,
    status: NtpStatus,
    /// The index of the next server, modulo the number of servers.
    server_index: usize,
    next: Instant,
    /// The interval after the next failure.
    interval: Duration,
    /// The interval after the next success.
    poll_interval: Duration,
    /// The longest one-way delay with which the next reply is used.
    delay_max: Option<Duration>,
    denied: Vec<IpAddr, LEASE_ADDRESSES_MAX>,
    prng: Prng,
}

impl NtpClient {
    pub fn new(seed: u64, configured: TimeServers) -> Self {
        Self {
            key: None,
            has_forgery: false,
            configured,
            phase: Phase::Idle,
            has_server: false,
            status: NtpStatus::Querying,
            server_index: 0,
            next: Instant::ZERO,
            interval: INTERVAL_MIN,
            poll_interval: POLL_INTERVAL_MIN,
            delay_max: None,
            denied: Vec::new(),
            prng: Prng::new(seed),
        }
    }

    pub const fn status(&self) -> NtpStatus {
        if self.has_server {
            self.status
        } else {
            NtpStatus::NoServer
        }
    }

    /// Returns when to step the client next, or `None` if it is waiting for an external event.
    pub fn next_deadline(&self) -> Option<Instant> {
        match self.phase {
            Phase::Idle if !self.has_server => None,
            // The resolver has a deadline of its own.
            Phase::Resolving(_) => None,
            Phase::Idle => Some(self.next),
            Phase::Querying { since, .. } => Some(since + REPLY_TIMEOUT),
        }
    }

    pub const fn is_querying(&self) -> bool {
        !matches!(self.phase, Phase::Idle)
    }

    pub fn step(&mut self, cx: &mut NtpContext<'_>) -> Option<NtpSample> {
        if let Phase::Idle = self.phase {
            self.maybe_begin(cx);
        }
        if let Phase::Resolving(lookup) = self.phase
            && let Some(result) = cx.resolver.answer(lookup)
        {
            let server = self.pick(result);
            cx.resolver.release(lookup, cx.datagrams, cx.streams);
            match server {
                // A lease has arrived during the lookup.
                Ok(_) if self.configured.is_none() && !allows_public_server(cx.name_servers) => {
                    self.idle_for(cx.now, SEND_RETRY_DELAY, NtpStatus::Querying);
                }
                Ok(server) => self.send_request(server, cx),
                // Without a name server nothing was sent, so do not back off.
                Err(DnsError::NoServer) => self.idle_for(
                    cx.now,
                    SEND_RETRY_DELAY,
                    NtpStatus::NameFailed(DnsError::NoServer),
                ),
                Err(failure) => self.fail(cx.now, NtpStatus::NameFailed(failure)),
            }
        }
        self.receive(cx)
    }

    /// Whether there is a server that has not replied yet, and fewer than two requests have failed.
    pub fn expects_first_reply(&self, leased: &[Ipv4Addr], name_servers: &[IpAddr]) -> bool {
        let has_replied = self.delay_max.is_some();
        !has_replied && self.server_index < 2 && self.server_count(leased, name_servers) > 0
    }

    fn server_count(&self, leased: &[Ipv4Addr], name_servers: &[IpAddr]) -> usize {
        match &self.configured {
            Some(configured) => configured.len(),
            // The public server has no key.
            None if leased.is_empty() => {
                usize::from(self.key.is_none() && allows_public_server(name_servers))
            }
            None => leased.len(),
        }
    }

    fn maybe_begin(&mut self, cx: &mut NtpContext<'_>) {
        let count = self.server_count(cx.leased, cx.name_servers);
        self.has_server = count > 0;
        if !self.has_server || cx.now < self.next {
            return;
        }
        let index = self.server_index % count;
        let name = match &self.configured {
            Some(configured) => configured[index].as_str(),
            None if cx.leased.is_empty() => PUBLIC_SERVER,
            None => return self.send_request(cx.leased[index].into(), cx),
        };
        if let Ok(address) = name.parse() {
            return self.send_request(address, cx);
        }
        let name = DomainName::parse(name).ok_or(DnsError::NoSuchName);
        match name.and_then(|name| cx.resolver.resolve(cx.now, &name, DnsRecordType::A)) {
            Ok(lookup) => {
                self.phase = Phase::Resolving(lookup);
                self.status = NtpStatus::Querying;
            }
            Err(failure) => self.fail(cx.now, NtpStatus::NameFailed(failure)),
        }
    }

    /// The first address that has not denied access.
    fn pick(&self, result: &Result<DnsAnswer, DnsError>) -> Result<IpAddr, DnsError> {
        let answer = result.as_ref().map_err(|failure| *failure)?;
        let mut addresses = answer.addresses.iter();
        let allowed = addresses.find(|address| !self.denied.contains(address));
        allowed.copied().ok_or(DnsError::NoAddress)
    }

    fn send_request(&mut self, server: IpAddr, cx: &mut NtpContext<'_>) {
        if self.denied.contains(&server) {
            return self.fail(cx.now, NtpStatus::Refused(server, NtpError::Denied));
        }
        let Some(socket) = cx.datagrams.open() else {
            return self.idle_for(cx.now, SEND_RETRY_DELAY, NtpStatus::NotSent(server));
        };
        let cookie = self.prng.next_u64();
        let to = Endpoint::new(server, PORT);
        self.has_forgery = false;
        let request = message::with_mac(&message::build_request(cookie), self.key.as_ref());
        if !cx.datagrams.send(socket, to, &request) {
            cx.datagrams.close(socket);
            return self.idle_for(cx.now, SEND_RETRY_DELAY, NtpStatus::NotSent(server));
        }
        self.status = NtpStatus::Querying;
        self.phase = Phase::Querying {
            socket,
            server,
            cookie,
            since: cx.now,
        };
    }

    fn receive(&mut self, cx: &mut NtpContext<'_>) -> Option<NtpSample> {
        let Phase::Querying {
            socket,
            server,
            cookie,
            since,
        } = self.phase
        else {
            return None;
        };

        let mut reply = Err(NtpError::Mismatched);
        for _ in 0..REPLIES_PER_STEP {
            let has_datagram = cx.datagrams.receive(socket, &mut |from, bytes| {
                if from.address == server && from.port == PORT {
                    reply = message::parse_signed(bytes, cookie, self.key.as_ref());
                }
            });
            if reply == Err(NtpError::Unauthenticated) {
                self.has_forgery = true;
                reply = Err(NtpError::Mismatched);
            }
            if !has_datagram || reply != Err(NtpError::Mismatched) {
                break;
            }
        }
        if reply == Err(NtpError::Mismatched) && cx.now < since + REPLY_TIMEOUT {
            return None;
        }

        cx.datagrams.close(socket);
        match reply {
            Ok(reply) => {
                let time = self.on_reply(cx.now, since, &reply)?;
                return Some(NtpSample { server, time });
            }
            Err(NtpError::Mismatched) if self.has_forgery => self.fail(
                cx.now,
                NtpStatus::Refused(server, NtpError::Unauthenticated),
            ),
            Err(NtpError::Mismatched) => self.fail(cx.now, NtpStatus::NoReply(server)),
            Err(bad) => {
                if bad == NtpError::Denied {
                    // If the list is full, this server will be queried again.
                    let _ = self.denied.push(server);
                }
                if bad == NtpError::RateLimited {
                    self.interval = INTERVAL_MAX;
                }
                self.fail(cx.now, NtpStatus::Refused(server, bad));
            }
        }
        None
    }

    /// Schedules the next request. Returns the server's time at `now`, unless the reply was delayed too long.
    fn on_reply(&mut self, now: Instant, sent: Instant, reply: &NtpReply) -> Option<WallTime> {
        self.interval = INTERVAL_MIN;
        let status = match self.key {
            Some(_) => NtpStatus::Authenticated,
            None => NtpStatus::Synchronized,
        };

        // Assume a symmetric path delay.
        let round_trip = now.since(sent).as_nanos();
        let server_delay = reply.sent.as_nanos() - reply.received.as_nanos();
        let delay = Duration::from_nanos(round_trip.saturating_sub(server_delay) / 2);
        if let Some(delay_max) = self.delay_max.filter(|it| delay > *it) {
            // The path may have become slower for good.
            self.delay_max = Some(delay_max.doubled(1));
            self.idle_for(now, POLL_INTERVAL_MIN, status);
            return None;
        }

        self.delay_max = Some(delay.saturating_add(DELAY_GROWTH_MAX));
        self.idle_for(now, self.poll_interval, status);
        self.poll_interval = self.poll_interval.doubled(1).min(INTERVAL_MAX);
        Some(reply.sent + delay)
    }

    /// Moves on to the next server, with exponential back-off.
    fn fail(&mut self, now: Instant, status: NtpStatus) {
        self.server_index = self.server_index.wrapping_add(1);
        self.idle_for(now, self.interval, status);
        self.interval = self.interval.doubled(1).min(INTERVAL_MAX);
    }

    fn idle_for(&mut self, now: Instant, span: Duration, status: NtpStatus) {
        self.phase = Phase::Idle;
        self.status = status;
        self.next = now + span;
    }
}

#[cfg(test)]
mod tests;
