//! Start-up, liveness and readiness probes.
//!
//! Invariant: a probe has one attempt at a time, and each attempt has a verdict by its timeout.

use super::pipe::Pipe;
use super::probe_settings::{ProbeAction, ProbeKind, ProbeSettings};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::oneshot::Receiver;
use rayos_base::time::{Duration, Instant};
use rayos_http::probe::{HealthThresholds, ProbeError, ProbeExchange, ProbeIo, ServerHealth};
use rayos_socket::stream::StreamState;

/// Period and grace time of `--health` until its first success.
const INITIAL_PERIOD: Duration = Duration::from_secs(1);
const GRACE_PERIOD: Duration = Duration::from_secs(60);

pub enum ProbeResult {
    Passed,
    Failed(String),
    /// The node could not run the probe, which is not the program's fault.
    Skipped(String),
}

pub enum ProbeAttempt {
    Connection(Pipe, ProbeExchange),
    Program(Receiver<ProbeResult>),
}

/// Begins an attempt; `None` if the program takes no more connections.
pub type BeginAttempt<'a> = dyn FnMut(&ProbeSettings) -> Option<ProbeAttempt> + 'a;

#[derive(Default)]
pub struct Probes(pub Vec<Probe>);

pub struct Probe {
    pub settings: ProbeSettings,
    attempt: Option<ProbeAttempt>,
    /// A response is read to its end, so that the program gets no write error.
    draining: Option<Pipe>,
    /// When the attempt times out, or the next one begins.
    due: Instant,
    began: Instant,
    pub last_passed: Option<Instant>,
    pub health: ServerHealth,
    pub error: String,
}

impl Probes {
    /// Creates the probes of a program that starts now.
    pub fn new(now: Instant, settings: &[ProbeSettings]) -> Self {
        let probe = |settings: &ProbeSettings| Probe {
            settings: settings.clone(),
            attempt: None,
            draining: None,
            due: now + settings.delay,
            began: now + settings.delay,
            last_passed: None,
            health: ServerHealth::assume(false),
            error: String::new(),
        };
        Self(settings.iter().map(probe).collect())
    }

    fn is_starting(&self) -> bool {
        self.0
            .iter()
            .any(|it| it.is_startup() && it.last_passed.is_none())
    }

    /// Whether the program may get new clients.
    pub fn is_ready(&self) -> bool {
        let mut others = self
            .0
            .iter()
            .filter(|it| it.settings.kind != ProbeKind::Liveness);
        others.all(|it| it.health.is_healthy)
    }

    /// A failed probe that requires the program to be ended.
    pub fn fatal(&self, now: Instant) -> Option<&Probe> {
        let mut failed = self
            .0
            .iter()
            .filter(|it| it.health.failures >= it.settings.failure_threshold);
        failed.find(|it| match it.settings.kind {
            ProbeKind::Startup | ProbeKind::Liveness => true,
            ProbeKind::Readiness => false,
            ProbeKind::Health => it.last_passed.is_some() || now.since(it.began) >= GRACE_PERIOD,
        })
    }

    /// Drops the attempts: the program has ended or is paused.
    pub fn cancel(&mut self) {
        for probe in &mut self.0 {
            (probe.attempt, probe.draining) = (None, None);
        }
    }

    /// Returns the number of attempts that failed.
    pub fn step(&mut self, now: Instant, begin: &mut BeginAttempt<'_>) -> u64 {
        let (is_starting, mut failed) = (self.is_starting(), 0);
        for probe in &mut self.0 {
            probe.draining.take_if(|pipe| {
                pipe.read(<[u8]>::len);
                pipe.is_ended() || now >= probe.due
            });
            if probe.is_startup() == is_starting
                && let Some(result) = probe.step(now, begin)
            {
                failed += u64::from(matches!(result, ProbeResult::Failed(_)));
                probe.on_result(now, result);
            }
        }
        failed
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        let active = self
            .0
            .iter()
            .filter(|it| it.is_startup() == self.is_starting());
        let deadlines = active.map(|it| match &it.attempt {
            Some(ProbeAttempt::Program(response)) if response.is_ready() => Instant::ZERO,
            _ => it.due,
        });
        deadlines.min()
    }
}

impl Probe {
    fn is_startup(&self) -> bool {
        self.settings.kind == ProbeKind::Startup
    }

    pub const fn state(&self) -> &'static str {
        match (self.last_passed, self.health.failures) {
            (None, _) => "starting",
            (Some(_), 0) => "healthy",
            (Some(_), _) => "failing",
        }
    }

    fn step(&mut self, now: Instant, begin: &mut BeginAttempt<'_>) -> Option<ProbeResult> {
        if let Some(attempt) = &mut self.attempt {
            return attempt.poll(now, self.due, &self.settings.action);
        }
        if now < self.due {
            return None;
        }
        let Some(attempt) = begin(&self.settings) else {
            return Some(ProbeResult::Failed("connection refused".into()));
        };
        (self.attempt, self.due) = (Some(attempt), now + self.settings.timeout);
        None
    }

    /// Counts a success or a failure.
    pub fn record(&mut self, now: Instant, has_passed: bool) {
        let (rise, fall) = (1, self.settings.failure_threshold);
        self.health
            .on_check(has_passed, HealthThresholds { rise, fall });
        self.last_passed = has_passed.then_some(now).or(self.last_passed);
    }

    fn on_result(&mut self, now: Instant, result: ProbeResult) {
        if let Some(ProbeAttempt::Connection(pipe, _)) = self.attempt.take() {
            pipe.finish();
            self.draining = Some(pipe);
        }
        if !matches!(result, ProbeResult::Skipped(_)) {
            self.record(now, matches!(result, ProbeResult::Passed));
        }
        self.error = match result {
            ProbeResult::Passed => String::new(),
            ProbeResult::Failed(why) | ProbeResult::Skipped(why) => why,
        };
        let period = match (self.settings.kind, self.last_passed) {
            (ProbeKind::Health, None) => INITIAL_PERIOD,
            _ => self.settings.period,
        };
        self.due = now + period;
    }
}

impl ProbeAttempt {
    /// Begins a TCP or HTTP attempt on a new connection.
    pub fn over(mut pipe: Pipe, now: Instant, settings: &ProbeSettings) -> Self {
        let deadline = now + settings.timeout;
        let ProbeAction::Http(path) = &settings.action else {
            return Self::Connection(pipe, ProbeExchange::tcp(deadline));
        };
        let request = format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n");
        let mut exchange = ProbeExchange::http(deadline, request, "");
        exchange.send(&mut pipe);
        Self::Connection(pipe, exchange)
    }

    fn poll(&mut self, now: Instant, due: Instant, action: &ProbeAction) -> Option<ProbeResult> {
        let result = match self {
            Self::Program(response) if now >= due && !response.is_ready() => {
                Err(ProbeError::TimedOut)
            }
            Self::Program(response) => {
                let cancelled = |_| ProbeResult::Skipped("cancelled".into());
                return Some(response.try_recv()?.unwrap_or_else(cancelled));
            }
            Self::Connection(pipe, exchange) => {
                let state = match action {
                    ProbeAction::Tcp if !pipe.is_accepted() => StreamState::Connecting,
                    ProbeAction::Http(_) if pipe.is_peer_finished() => StreamState::Closed,
                    _ => StreamState::Open,
                };
                exchange.poll(now, state, pipe)?
            }
        };
        Some(match result {
            Ok(()) => ProbeResult::Passed,
            Err(ProbeError::TimedOut) => ProbeResult::Failed("timed out".into()),
            Err(ProbeError::Status(status)) => ProbeResult::Failed(format!("status {status}")),
            Err(_) => ProbeResult::Failed("no HTTP answer".into()),
        })
    }
}

impl ProbeIo for Pipe {
    fn write(&mut self, bytes: &[u8]) -> usize {
        Self::write(self, bytes)
    }

    fn read(&mut self, take: impl FnOnce(&[u8]) -> usize) -> usize {
        Self::read(self, take)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    fn probes(kind: ProbeKind) -> Probes {
        Probes::new(at(0), ProbeSettings::parse(kind, "/well").as_slice())
    }

    /// Simulates a program that sends `response` throughout `seconds`.
    fn simulate(probes: &mut Probes, seconds: core::ops::Range<u64>, response: &[u8]) {
        for now in seconds.map(at) {
            probes.step(now, &mut |settings| {
                let (near, far) = Pipe::pair();
                far.write(response);
                Some(ProbeAttempt::over(near, now, settings))
            });
        }
    }

    #[test]
    fn readiness_can_flap_and_is_never_fatal() {
        let mut probes = probes(ProbeKind::Readiness);
        assert!(!probes.is_ready());
        simulate(&mut probes, 0..40, b"HTTP/1.0 200 OK\r\n\r\n");
        assert!(probes.is_ready());
        simulate(&mut probes, 40..90, b"nonsense 200");
        assert!(!probes.is_ready() && probes.fatal(at(90)).is_none());
        simulate(&mut probes, 90..110, b"HTTP/1.0 302 Found\r\n\r\n");
        assert!(probes.is_ready());
    }

    #[test]
    fn a_program_has_time_to_start() {
        let mut probes = probes(ProbeKind::Health);
        simulate(&mut probes, 0..50, b"HTTP/1.0 503 No\r\n\r\n");
        assert!(probes.fatal(at(50)).is_none());
        assert_eq!(
            probes.fatal(at(60)).map(|it| &*it.error),
            Some("status 503")
        );
    }
}
