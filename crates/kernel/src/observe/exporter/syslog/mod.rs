//! Sends the kernel log, and the audit trail if wanted, to a syslog server.
//!
//! Limits: `LINES_PER_TICK` datagrams per tick.
//! Invariant: everything before `next` was sent, dropped or filtered out.

mod line;

use super::Lookup;
use crate::clients::NetClients;
use crate::clients::report::UnresolvedHost;
use crate::net::network::Network;
use crate::security::Security;
use crate::subsystem::KernelContext;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use core::fmt;
use core::net::{IpAddr, SocketAddr};
pub(crate) use line::{SyslogContent, SyslogMessage};
use rayos_audit::AuditEntry;
use rayos_base::fixed::{Text, Vec};
use rayos_base::log::{LogFilter, Record};
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::report::Report;
use rayos_base::time::{Duration, Instant};
use rayos_dns::{DnsError, DomainName};
use rayos_http::Host;
use rayos_socket::datagram::{DatagramSockets, SocketId};
use rayos_socket::packet::Endpoint;
use rayos_tcp::ServicePorts;

const PORT: u16 = 514;
const LINES_PER_TICK: usize = 16;
/// The name that refers to the audit trail in a level setting such as `audit=info`.
const AUDIT: &str = "audit";
/// How long a resolved address is used before the name is looked up again.
const ADDRESS_TTL: Duration = Duration::from_secs(300);
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(10);

counters! {
    /// Syslog export statistics for log records and audit entries.
    pub struct SyslogCounters: "syslog" {
        /// Messages sent to the syslog server, which does not acknowledge delivery.
        sent,
        /// Messages overwritten by newer ones before they could be sent.
        dropped,
    }
}

/// A server and the levels to send to it: `10.0.0.3:514,warn,audit=info`.
#[derive(Clone, Debug)]
pub(crate) struct SyslogTarget {
    host: Host,
    port: u16,
    levels: LogFilter,
}

impl SyslogTarget {
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        let (server, levels) = match text.split_once(',') {
            Some((server, levels)) => (server, LogFilter::parse(levels)?),
            None => (text, LogFilter::new()),
        };
        let (host, port) = parse_server(server).ok_or(
            "use an address or a name, and a port if it is not 514, as in 10.0.0.3:1514,warn",
        )?;
        Ok(Self { host, port, levels })
    }

    /// Whether to send `entry`. Audit entries reveal user activity, so they are sent only if `audit=LEVEL` is set.
    fn wants(&self, entry: &AuditEntry) -> bool {
        let min = self.levels.level_of(AUDIT);
        min.is_some_and(|min| line::level_of(entry.level) <= min)
    }
}

fn parse_server(text: &str) -> Option<(Host, u16)> {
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
    Some((Host::Name(Box::new(DomainName::parse(name)?)), port))
}

impl fmt::Display for SyslogTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let port = self.port;
        let levels = &self.levels;
        match &self.host {
            Host::Address(address) => write!(f, "{}", SocketAddr::new(*address, port))?,
            Host::Name(name) => write!(f, "{name}:{port}")?,
        }
        write!(f, " (levels: {levels})")
    }
}

/// The sequence numbers of the next log record and the next audit entry.
type Cursor = (u64, u64);

/// Returns the cursor that points just past the newest log record and the newest audit entry.
pub(crate) fn end_cursor(cx: &KernelContext) -> Cursor {
    let trail = &cx.get::<Security>().audit;
    (cx.log().view().written, trail.head().entries)
}

#[derive(Default)]
pub(crate) struct Syslog {
    target: Option<SyslogTarget>,
    pub counters: SyslogCounters,
    next: Cursor,
    /// Messages that could not be sent yet.
    lines: Vec<String, LINES_PER_TICK>,
    socket: Option<SocketId>,
    address: Option<IpAddr>,
    lookup: Option<Receiver<Result<IpAddr, DnsError>>>,
    look_up_at: Instant,
    retry_at: Instant,
    backoff: Duration,
    problem: Text<96>,
}

impl Syslog {
    pub(crate) fn set_target(&mut self, target: Option<SyslogTarget>, next: Cursor) {
        *self = Self {
            target,
            next,
            counters: self.counters.clone(),
            socket: self.socket,
            ..Self::default()
        };
    }

    fn has_unsent(&self, cx: &KernelContext) -> bool {
        self.target.is_some() && (!self.lines.is_empty() || self.next != end_cursor(cx))
    }

    pub(crate) fn step(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        if !self.has_unsent(cx) || now < self.retry_at {
            return;
        }
        let Some(address) = self.resolve(cx) else {
            return self.skip_lost(cx);
        };
        if self.lines.is_empty() {
            self.collect(cx);
        }
        let port = self.target.as_ref().map_or(PORT, |target| target.port);
        cx.with(|network: &mut Network, cx| {
            let nics = (&mut cx.machine as _, &mut *cx.handlers);
            network.with_sockets(now, nics, &ServicePorts::default(), |_, datagrams| {
                self.send(now, datagrams, Endpoint { address, port });
            });
        });
    }

    /// Returns the server's address, and starts a DNS lookup if one is due.
    fn resolve(&mut self, cx: &mut KernelContext) -> Option<IpAddr> {
        let name = match &self.target.as_ref()?.host {
            Host::Address(address) => return Some(*address),
            Host::Name(name) => name,
        };

        let now = cx.now();
        if let Some(receiver) = self.lookup.take_if(|receiver| receiver.is_ready()) {
            self.look_up_at = now + BACKOFF_MAX;
            match receiver.try_recv() {
                Some(Ok(Ok(address))) => {
                    self.address = Some(address);
                    self.look_up_at = now + ADDRESS_TTL;
                }
                Some(Ok(Err(failure))) => {
                    self.problem = Text::format(format_args!("{}", UnresolvedHost(name, failure)));
                }
                _ => {}
            }
        }

        if self.lookup.is_none() && now >= self.look_up_at {
            let (sender, receiver) = channel();
            match cx
                .get_mut::<NetClients>()
                .resolve(now, name.clone(), sender)
            {
                Ok(()) => self.lookup = Some(receiver),
                Err(reason) => {
                    self.problem = Text::truncated(reason);
                    self.look_up_at = now + BACKOFF_MAX;
                }
            }
        }
        self.address
    }

    /// Counts the records that were overwritten while the server's name was unresolved.
    fn skip_lost(&mut self, cx: &KernelContext) {
        let log = cx.log().view();
        let first = log.written - log.retained;
        self.counters.dropped += first.saturating_sub(self.next.0);
        self.next.0 = first.max(self.next.0);
    }

    /// Takes the next messages out of the log and the audit trail.
    fn collect(&mut self, cx: &KernelContext) {
        let Some(target) = &self.target else {
            return;
        };

        let address = cx.get::<Network>().stack().first_address();
        let host = match address {
            Some((address, _)) => Text::<40>::format(format_args!("{address}")),
            None => Text::truncated("-"),
        };
        let mut put = |at, content| {
            let time = cx.clock.at(at);
            let sequence = self.counters.sent;
            let message = SyslogMessage {
                time,
                host: &host,
                sequence: sequence + self.lines.len() as u64,
                content,
            };
            let pushed = self.lines.push(format!("{message}"));
            invariant!(pushed.is_ok(), "more messages were taken than fit");
        };

        let (record, entry) = &mut self.next;
        // Copy the records first, because the log is locked during the visit.
        let mut records = Vec::<Record, { LINES_PER_TICK / 2 }>::new();
        cx.log().visit_from(*record, |it| {
            // Records that do not fit are collected by the next call.
            let _ = records.push(it.clone());
        });
        for it in &records {
            self.counters.dropped += it.number - *record;
            *record = it.number + 1;
            if target.levels.is_enabled(it.level, it.source) {
                put(it.at, SyslogContent::Record(it));
            }
        }

        let chain = cx.get::<Security>().audit.chain();
        for sealed in chain.iter_from(*entry).take(LINES_PER_TICK / 2) {
            let it = &sealed.entry;
            if target.levels.level_of(AUDIT).is_some() {
                self.counters.dropped += it.number - *entry;
            }
            *entry = it.number + 1;
            if target.wants(it) {
                put(it.at, SyslogContent::Entry(it));
            }
        }
    }

    fn send(&mut self, now: Instant, datagrams: &mut dyn DatagramSockets, to: Endpoint) {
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
            self.backoff = Duration::ZERO;
            self.problem.clear();
            return;
        }
        self.backoff = self.backoff.doubled(1).clamp(BACKOFF_MIN, BACKOFF_MAX);
        self.retry_at = now + self.backoff;
        self.problem = Text::format(format_args!("{} cannot be reached now", to.address));
    }

    pub(crate) fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        if !self.has_unsent(cx) {
            return None;
        }
        let is_resolved = match &self.target.as_ref()?.host {
            Host::Address(_) => true,
            Host::Name(_) => self.address.is_some(),
        };
        match &self.lookup {
            _ if is_resolved => Some(self.retry_at),
            Some(lookup) => lookup.is_ready().then_some(Instant::ZERO),
            None => Some(self.look_up_at),
        }
    }

    pub(crate) fn show(&self, report: &mut Report) {
        let Some(target) = &self.target else {
            return;
        };
        let mut fields = report.fields("syslog");
        fields
            .value("server", format_args!("{target}"))
            .counters(&self.counters);
        if !self.problem.is_empty() {
            fields.text("problem", &self.problem);
        }
    }
}
