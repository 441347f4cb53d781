//! Ping: echo requests, their round trips and losses.
//!
//! Limits: `PINGS_MAX` concurrent pings. A reply counts once, and only if it comes from the target before the timeout.

use super::limits::{PING_OUTSTANDING_MAX, PINGS_MAX};
use super::tx::Unreachable;
use core::net::IpAddr;
use rayos_base::fixed::{Full, Table, Vec};
use rayos_base::metric::Usage;
use rayos_base::oneshot::Sender;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};

/// The parameters of a ping.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PingRequest {
    pub tenant: Tenant,
    pub target: IpAddr,
    /// Number of requests to send.
    pub count: u32,
    /// Payload bytes after the echo header.
    pub size: usize,
    pub interval: Duration,
    /// The timeout for each reply.
    pub timeout: Duration,
}

impl PingRequest {
    /// Creates the default ping, which sends four requests of 56 bytes, one per second.
    pub const fn new(target: IpAddr) -> Self {
        Self {
            tenant: Tenant::KERNEL,
            target,
            count: 4,
            size: 56,
            interval: Duration::from_secs(1),
            // Wait longer than neighbour resolution takes (3 s), so that a failed resolution can be reported.
            timeout: Duration::from_secs(4),
        }
    }

    /// An upper bound on the ping's duration.
    pub const fn max_duration(&self) -> Duration {
        let spans = self.interval.as_nanos().saturating_mul(self.count as u64);
        let waits = self.timeout.as_nanos().saturating_mul(2);
        Duration::from_nanos(spans.saturating_add(waits))
    }
}

/// A ping's progress and statistics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PingView {
    pub target: IpAddr,
    pub size: usize,
    pub sent: u32,
    pub received: u32,
    pub duplicates: u32,
    /// Number of requests that could not be sent for lack of a route, a link or memory.
    pub unsent: u32,
    /// Number of requests reported as undeliverable.
    pub unreachable: u32,
    /// The reason for the latest failure, if known.
    pub error: Option<Unreachable>,
    /// The shortest round-trip time, or `None` before the first reply.
    pub rtt_min: Option<Duration>,
    pub average: Option<Duration>,
    pub rtt_max: Option<Duration>,
    /// The mean deviation of the round-trip times, which other ping programs call `mdev`.
    pub deviation: Option<Duration>,
    pub is_done: bool,
}

/// One echo request that is due.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EchoRequest {
    pub tenant: Tenant,
    pub target: IpAddr,
    pub identifier: u16,
    pub sequence: u16,
    pub size: usize,
}

#[derive(Clone, Copy, Debug)]
struct Outstanding {
    sequence: u16,
    at: Instant,
    is_answered: bool,
}

struct Ping {
    reply: Sender<PingView>,
    request: PingRequest,
    identifier: u16,
    view: PingView,
    next_at: Instant,
    outstanding: Vec<Outstanding, PING_OUTSTANDING_MAX>,
    sum_nanos: u128,
    sum_squares: u128,
}

/// All running pings, and finished ones that have not been collected.
#[derive(Default)]
pub struct Pings {
    pings: Table<Ping, PINGS_MAX>,
    next_identifier: u16,
}

impl Pings {
    /// Starts a ping whose statistics are sent to `reply` when it ends.
    pub fn start(
        &mut self,
        now: Instant,
        request: PingRequest,
        reply: Sender<PingView>,
    ) -> Result<(), &'static str> {
        self.next_identifier = self.next_identifier.wrapping_add(1);
        let pushed = self.pings.push(Ping {
            reply,
            identifier: self.next_identifier,
            view: PingView::of(&request),
            request,
            next_at: now,
            outstanding: Vec::new(),
            sum_nanos: 0,
            sum_squares: 0,
        });
        pushed.map_err(|Full| "too many pings are running; try again later")
    }

    /// The next request that is due; call until it returns `None`.
    pub fn next_due(&mut self, now: Instant) -> Option<EchoRequest> {
        self.pings.iter_mut().find_map(|ping| {
            Some(EchoRequest {
                sequence: ping.step(now)?,
                tenant: ping.request.tenant,
                target: ping.request.target,
                identifier: ping.identifier,
                size: ping.request.size,
            })
        })
    }

    /// Records a request that could not be sent. `reason` is `None` for transient failures.
    pub fn on_send_failed(&mut self, echo: &EchoRequest, reason: Option<Unreachable>) {
        if let Some(ping) = self.find(echo.target, echo.identifier) {
            ping.view.unsent += 1;
            if let Some(reason) = reason {
                ping.on_error(reason);
            }
        }
    }

    pub fn on_reply(&mut self, now: Instant, source: IpAddr, identifier: u16, sequence: u16) {
        if let Some(ping) = self.find(source, identifier) {
            ping.on_reply(now, sequence);
        }
    }

    /// Records that a request to `target` could not be delivered.
    pub fn on_unreachable(&mut self, target: IpAddr, identifier: u16, reason: Unreachable) {
        if let Some(ping) = self.find(target, identifier) {
            ping.view.unreachable += 1;
            ping.on_error(reason);
        }
    }

    fn find(&mut self, target: IpAddr, identifier: u16) -> Option<&mut Ping> {
        let mut pings = self.pings.iter_mut();
        pings.find(|ping| ping.identifier == identifier && ping.request.target == target)
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.pings.iter().filter_map(Ping::next_deadline).min()
    }

    pub fn usage(&self) -> Usage {
        self.pings.usage("PINGS_MAX")
    }

    /// Reports finished pings, and stops those whose receiver was dropped.
    pub fn report_finished(&mut self) {
        let has_ended = |ping: &Ping| ping.view.is_done || ping.reply.is_closed();
        while let Some(index) = self.pings.iter().position(has_ended)
            && let Some(ping) = self.pings.remove(index)
        {
            ping.reply.send(ping.view);
        }
    }
}

impl PingView {
    const fn of(request: &PingRequest) -> Self {
        Self {
            target: request.target,
            size: request.size,
            sent: 0,
            received: 0,
            duplicates: 0,
            unsent: 0,
            unreachable: 0,
            error: None,
            rtt_min: None,
            average: None,
            rtt_max: None,
            deviation: None,
            is_done: request.count == 0,
        }
    }
}

impl Ping {
    /// Returns the sequence number of the request to send now, if any.
    fn step(&mut self, now: Instant) -> Option<u16> {
        if self.view.is_done {
            return None;
        }

        let timeout = self.request.timeout;
        while let Some(oldest) = self.outstanding.first()
            && now.since(oldest.at) >= timeout
        {
            self.outstanding.remove(0);
        }

        if self.view.sent == self.request.count {
            let mut waiting = self.outstanding.iter();
            self.view.is_done = waiting.all(|request| request.is_answered);
            return None;
        }
        if now < self.next_at {
            return None;
        }

        if self.outstanding.is_full() {
            // Treat the oldest request as lost.
            self.outstanding.remove(0);
        }
        let sequence = (self.view.sent & 0xffff) as u16;
        let pushed = self.outstanding.push(Outstanding {
            sequence,
            at: now,
            is_answered: false,
        });
        invariant!(
            pushed.is_ok(),
            "the request table is still full after eviction"
        );

        self.view.sent += 1;
        self.next_at = now + self.request.interval;
        Some(sequence)
    }

    /// Handles an error. It ends the ping if no reply has arrived yet. Otherwise the ping goes on and counts losses.
    fn on_error(&mut self, reason: Unreachable) {
        self.view.error = Some(reason);
        self.view.is_done |= self.view.received == 0;
    }

    fn on_reply(&mut self, now: Instant, sequence: u16) {
        let mut waiting = self.outstanding.iter_mut();
        let Some(request) = waiting.find(|request| request.sequence == sequence) else {
            return;
        };
        if request.is_answered {
            self.view.duplicates += 1;
            return;
        }
        request.is_answered = true;
        let time = now.since(request.at);
        self.measure(time);
        let is_last = self.view.sent == self.request.count;
        let mut waiting = self.outstanding.iter();
        self.view.is_done = is_last && waiting.all(|request| request.is_answered);
    }

    fn measure(&mut self, time: Duration) {
        let nanos = u128::from(time.as_nanos());
        let view = &mut self.view;
        view.received += 1;
        self.sum_nanos += nanos;
        self.sum_squares += nanos * nanos;
        let count = u128::from(view.received);
        let average = self.sum_nanos / count;
        let variance = (self.sum_squares / count).saturating_sub(average * average);
        let span = |nanos: u128| Some(Duration::from_nanos(nanos as u64));
        view.rtt_min = Some(view.rtt_min.unwrap_or(time).min(time));
        view.rtt_max = view.rtt_max.max(Some(time));
        view.average = span(average);
        view.deviation = span(variance.isqrt());
    }

    fn next_deadline(&self) -> Option<Instant> {
        if self.view.is_done {
            return None;
        }
        let timeout = self.request.timeout;
        let oldest = self.outstanding.first().map(|request| request.at + timeout);
        let next = (self.view.sent < self.request.count).then_some(self.next_at);
        oldest.into_iter().chain(next).min()
    }
}
