//! Sends the kernel log, and the audit trail if wanted, to a syslog server.
//!
//! Limits: `LINES_A_TICK` datagrams a tick.
//! Invariant: `next` is behind all that was sent, dropped or not wanted.

mod line;

use crate::clients::Outbound;
use crate::clients::report::Unresolved;
use crate::net::network::Network;
use crate::security::Security;
use crate::security::audit::Entry;
use crate::subsystem::Around;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use core::fmt;
use core::net::{IpAddr, SocketAddr};
pub use line::{Content, Message};
use rayos_base::fixed::{Text, Vec};
use rayos_base::log::{Levels, Record};
use rayos_base::oneshot::{Answer, question};
use rayos_base::report::Report;
use rayos_base::time::{Duration, Instant};
use rayos_dns::{Failure, Name};
use rayos_http::Host;
use rayos_socket::datagram::{Datagrams, SocketId};
use rayos_socket::packet::Endpoint;
use rayos_tcp::ServicePorts;

const PORT: u16 = 514;
const LINES_A_TICK: usize = 16;
/// The source under which levels name the audit trail.
const AUDIT: &str = "audit";
/// Names may move to another address.
const FOUND_FOR: Duration = Duration::from_secs(300);
const WAIT_LEAST: Duration = Duration::from_millis(100);
const WAIT_MOST: Duration = Duration::from_secs(10);

counters! {
    /// What became of records and audit entries that the server should have.
    pub struct SyslogCounters: "syslog" {
        /// Messages that were sent; nobody confirms that they arrive.
        sent,
        /// Messages that newer ones pushed out of memory before they were sent.
        dropped,
    }
}

/// Where to send what: `10.0.0.3:514,warn,audit=info`.
#[derive(Clone, Debug)]
pub struct Target {
    host: Host,
    port: u16,
    levels: Levels,
}

impl Target {
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let (place, levels) = match text.split_once(',') {
            Some((place, levels)) => (place, Levels::parse(levels)?),
            None => (text, Levels::new()),
        };
        let (host, port) = parse_place(place).ok_or(
            "use an address or a name, and a port if it is not 514, as in 10.0.0.3:1514,warn",
        )?;
        Ok(Self { host, port, levels })
    }

    /// The trail says what people do, so it is sent only if its level is given.
    fn wants(&self, entry: &Entry) -> bool {
        let least = self.levels.of(AUDIT);
        least.is_some_and(|least| line::level_of(entry.level) <= least)
    }
}

fn parse_place(text: &str) -> Option<(Host, u16)> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Some((Host::Address(address), PORT));
    }
    if let Ok(socket) = text.parse::<SocketAddr>() {
        return Some((Host::Address(socket.ip()), socket.port()));
    }
    let (name, port) = match text.split_once(':') {
        Some((name, port)) => (name, port.parse().ok()?),
        None => (text, PORT),
    };
    Some((Host::Name(Box::new(Name::parse(name)?)), port))
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (port, levels) = (self.port, &self.levels);
        match &self.host {
            Host::Address(address) => write!(f, "{}", SocketAddr::new(*address, port))?,
            Host::Name(name) => write!(f, "{name}:{port}")?,
        }
        write!(f, " (levels: {levels})")
    }
}

/// The numbers of the next record of the log and the next entry of the audit trail.
type Numbers = (u64, u64);

/// The numbers of those that come next.
pub fn ends(around: &Around) -> Numbers {
    let trail = &around.get::<Security>().audit;
    (around.log().view().written, trail.head().entries)
}

#[derive(Default)]
pub struct Syslog {
    target: Option<Target>,
    pub counters: SyslogCounters,
    /// The number of the next record and of the next audit entry.
    next: Numbers,
    /// Messages that could not be sent yet.
    lines: Vec<String, LINES_A_TICK>,
    socket: Option<SocketId>,
    address: Option<IpAddr>,
    lookup: Option<Answer<Result<IpAddr, Failure>>>,
    look_up_at: Instant,
    try_at: Instant,
    wait: Duration,
    problem: Text<96>,
}

impl Syslog {
    pub fn set(&mut self, target: Option<Target>, next: Numbers) {
        *self = Self {
            target,
            next,
            counters: self.counters.clone(),
            socket: self.socket,
            ..Self::default()
        };
    }

    fn is_waiting(&self, around: &Around) -> bool {
        self.target.is_some() && (!self.lines.is_empty() || self.next != ends(around))
    }

    pub fn step(&mut self, around: &mut Around) {
        let now = around.now();
        if !self.is_waiting(around) || now < self.try_at {
            return;
        }
        let Some(address) = self.find(around) else {
            return self.skip_lost(around);
        };
        if self.lines.is_empty() {
            self.collect(around);
        }
        let port = self.target.as_ref().map_or(PORT, |target| target.port);
        around.with(|network: &mut Network, around| {
            let ports = (&mut around.machine as _, &mut *around.handlers);
            network.with_sockets(now, ports, &ServicePorts::default(), |_, datagrams| {
                self.send(now, datagrams, Endpoint { address, port });
            });
        });
    }

    /// Where the server is.
    fn find(&mut self, around: &mut Around) -> Option<IpAddr> {
        let name = match &self.target.as_ref()?.host {
            Host::Address(address) => return Some(*address),
            Host::Name(name) => name,
        };
        let now = around.now();
        if let Some(answer) = self.lookup.take_if(|answer| answer.has_come()) {
            self.look_up_at = now + WAIT_MOST;
            match answer.take() {
                Some(Ok(Ok(address))) => {
                    self.address = Some(address);
                    self.look_up_at = now + FOUND_FOR;
                }
                Some(Ok(Err(failure))) => {
                    self.problem = Text::format(format_args!("{}", Unresolved(name, failure)));
                }
                _ => {}
            }
        }
        if self.lookup.is_none() && now >= self.look_up_at {
            let (reply, answer) = question();
            match around.get_mut::<Outbound>().find(now, name.clone(), reply) {
                Ok(()) => self.lookup = Some(answer),
                Err(reason) => {
                    self.problem = Text::cut_from(reason);
                    self.look_up_at = now + WAIT_MOST;
                }
            }
        }
        self.address
    }

    /// Counts the records that have left the log while the server was not found.
    fn skip_lost(&mut self, around: &Around) {
        let log = around.log().view();
        let first = log.written - log.kept;
        self.counters.dropped += first.saturating_sub(self.next.0);
        self.next.0 = first.max(self.next.0);
    }

    /// Takes the next messages out of the log and the audit trail.
    fn collect(&mut self, around: &Around) {
        let Some(target) = &self.target else {
            return;
        };
        let address = around.get::<Network>().view().first_address();
        let host = match address {
            Some((address, _)) => Text::<40>::format(format_args!("{address}")),
            None => Text::cut_from("-"),
        };
        let mut put = |at, content| {
            let (time, sequence) = (around.clock.at(at), self.counters.sent);
            let message = Message {
                time,
                host: &host,
                sequence: sequence + self.lines.len() as u64,
                content,
            };
            let kept = self.lines.push(format!("{message}"));
            invariant!(kept.is_ok(), "more messages were taken than fit");
        };
        let (record, entry) = &mut self.next;
        // The log is locked while it is looked at, so that is done first.
        let mut records = Vec::<Record, { LINES_A_TICK / 2 }>::new();
        around.log().visit_from(*record, |it| {
            // The others are taken next time.
            let _ = records.push(it.clone());
        });
        for it in &records {
            self.counters.dropped += it.number - *record;
            *record = it.number + 1;
            if target.levels.keeps(it.level, it.source) {
                put(it.at, Content::Record(it));
            }
        }
        let chain = around.get::<Security>().audit.chain();
        for sealed in chain.iter_from(*entry).take(LINES_A_TICK / 2) {
            let it = &sealed.entry;
            if target.levels.of(AUDIT).is_some() {
                self.counters.dropped += it.number - *entry;
            }
            *entry = it.number + 1;
            if target.wants(it) {
                put(it.at, Content::Entry(it));
            }
        }
    }

    fn send(&mut self, now: Instant, datagrams: &mut dyn Datagrams, to: Endpoint) {
        let socket = self.socket.or_else(|| datagrams.open());
        self.socket = socket;
        let mut is_sent = |line: &String| {
            !datagrams.is_resolving(to)
                && socket.is_some_and(|socket| datagrams.send(socket, to, line.as_bytes()))
        };
        let sent = self.lines.iter().take_while(|line| is_sent(line)).count();
        self.counters.sent += sent as u64;
        (0..sent).for_each(|_| drop(self.lines.remove(0)));
        if self.lines.is_empty() {
            self.wait = Duration::ZERO;
            self.problem.clear();
            return;
        }
        self.wait = self.wait.plus(self.wait).clamp(WAIT_LEAST, WAIT_MOST);
        self.try_at = now + self.wait;
        self.problem = Text::format(format_args!("{} cannot be reached now", to.address));
    }

    pub fn next_deadline(&self, around: &Around) -> Option<Instant> {
        if !self.is_waiting(around) {
            return None;
        }
        let is_found = match &self.target.as_ref()?.host {
            Host::Address(_) => true,
            Host::Name(_) => self.address.is_some(),
        };
        match &self.lookup {
            _ if is_found => Some(self.try_at),
            Some(lookup) => lookup.has_come().then_some(Instant::ZERO),
            None => Some(self.look_up_at),
        }
    }

    pub fn show(&self, report: &mut Report) {
        let Some(target) = &self.target else {
            return;
        };
        let mut fields = report.fields("syslog");
        fields
            .value("server", format_args!("{target}"))
            .count("sent", self.counters.sent)
            .count("dropped", self.counters.dropped);
        if !self.problem.is_empty() {
            fields.text("problem", &self.problem);
        }
    }
}
