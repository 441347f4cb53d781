//! Start-up, liveness and readiness probes.
//!
//! Invariant: a probe makes one attempt at a time, and each attempt has a result by the time it times out.
//!
//! An exec probe runs in an unlisted container, which is removed when it ends.

use super::ContainerTable;
use super::container::{Container, InstanceSlot, State};
use super::docker::{parse_go_duration, split_words, unquoted};
use super::links::Pipe;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::fixed::Text;
use rayos_base::oneshot::{Receiver, Sender, channel};
use rayos_base::time::{Duration, Instant};
use rayos_http::probe::{HealthThresholds, ProbeError, ProbeExchange, ProbeIo, ServerHealth};
use rayos_socket::stream::StreamState;

/// The period and the grace time that a `--health` probe uses until it first succeeds.
const INITIAL_PERIOD: Duration = Duration::from_secs(1);
const GRACE_PERIOD: Duration = Duration::from_secs(60);

/// The same for Linux containers. Ending a database while it initialises its volume would leave it broken.
const LINUX_INITIAL_PERIOD: Duration = Duration::from_secs(5);
const LINUX_GRACE_PERIOD: Duration = Duration::from_secs(15 * 60);
const PERIOD: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(5);
const FAILURES: u32 = 3;
const SPAN_MIN: Duration = Duration::from_millis(100);
const SPAN_MAX: Duration = Duration::from_secs(24 * 3600);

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

/// A callback that starts a probe attempt. It returns `None` if the program's backlog is full.
pub(super) type BeginAttempt<'a> = dyn FnMut(&ProbeSettings) -> Option<ProbeAttempt> + 'a;

#[derive(Default)]
pub struct Probes(pub Vec<Probe>);

pub struct Probe {
    pub settings: ProbeSettings,
    attempt: Option<ProbeAttempt>,
    /// A connection whose response is being read to the end, so that the program gets no write error.
    draining: Option<Pipe>,
    /// When the attempt times out, or the next one begins.
    due: Instant,
    began: Instant,
    initial_period: Duration,
    grace_period: Duration,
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
            initial_period: INITIAL_PERIOD,
            grace_period: GRACE_PERIOD,
            last_passed: None,
            health: ServerHealth::with_initial_state(false),
            error: String::new(),
        };
        Self(settings.iter().map(probe).collect())
    }

    pub(super) fn allow_slow_start(&mut self) {
        for probe in &mut self.0 {
            probe.initial_period = LINUX_INITIAL_PERIOD.min(probe.settings.period);
            probe.grace_period = LINUX_GRACE_PERIOD;
        }
    }

    /// How long the program may take to become ready.
    pub fn grace_period(&self) -> Duration {
        self.0.first().map_or(GRACE_PERIOD, |it| it.grace_period)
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

    /// Returns a probe whose failure means that the program must be ended, if there is one.
    pub fn fatal_probe(&self, now: Instant) -> Option<&Probe> {
        let mut failed = self
            .0
            .iter()
            .filter(|it| it.health.failures >= it.settings.failure_threshold);
        failed.find(|it| match it.settings.kind {
            ProbeKind::Startup | ProbeKind::Liveness => true,
            ProbeKind::Readiness => false,
            ProbeKind::Health => it.last_passed.is_some() || now.since(it.began) >= it.grace_period,
        })
    }

    /// Cancels the attempts in progress, because the program has ended or is paused.
    pub fn cancel(&mut self) {
        for probe in &mut self.0 {
            probe.attempt = None;
            probe.draining = None;
        }
    }

    /// Runs the probes, and returns the number of attempts that failed.
    pub fn step(&mut self, now: Instant, begin: &mut BeginAttempt<'_>) -> u64 {
        let is_starting = self.is_starting();
        let mut failed = 0;
        for probe in &mut self.0 {
            if let Some(pipe) = &mut probe.draining {
                pipe.read(<[u8]>::len);
                if pipe.is_at_eof() || now >= probe.due {
                    probe.draining = None;
                }
            }
            let is_active = probe.is_startup() == is_starting;
            if !is_active {
                continue;
            }
            if let Some(result) = probe.step(now, begin) {
                if matches!(result, ProbeResult::Failed(_)) {
                    failed += 1;
                }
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

    pub const fn state_name(&self) -> &'static str {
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
        self.attempt = Some(attempt);
        self.due = now + self.settings.timeout;
        None
    }

    /// Counts a success or a failure.
    pub fn record_result(&mut self, now: Instant, has_passed: bool) {
        let rise = 1;
        let fall = self.settings.failure_threshold;
        self.health
            .on_check(has_passed, HealthThresholds { rise, fall });
        if has_passed {
            self.last_passed = Some(now);
        }
    }

    fn on_result(&mut self, now: Instant, result: ProbeResult) {
        if let Some(ProbeAttempt::Connection(pipe, _)) = self.attempt.take() {
            pipe.close_write();
            self.draining = Some(pipe);
        }
        if !matches!(result, ProbeResult::Skipped(_)) {
            self.record_result(now, matches!(result, ProbeResult::Passed));
        }
        self.error = match result {
            ProbeResult::Passed => String::new(),
            ProbeResult::Failed(why) | ProbeResult::Skipped(why) => why,
        };
        let period = match (self.settings.kind, self.last_passed) {
            (ProbeKind::Health, None) => self.initial_period,
            _ => self.settings.period,
        };
        self.due = now + period;
    }
}

impl ProbeAttempt {
    /// Begins a TCP or HTTP attempt on a new connection.
    pub fn from_pipe(mut pipe: Pipe, now: Instant, settings: &ProbeSettings) -> Self {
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

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum ProbeKind {
        /// Until this probe has passed once, the program gets no clients and the other probes do not run.
        Startup => "startup",
        /// If this probe fails, the program is ended.
        Liveness => "liveness",
        /// While this probe fails, the program gets no new clients.
        Readiness => "readiness",
        /// Acts as both a start-up probe and a liveness probe.
        Health => "health",
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProbeAction {
    /// Passes if a connection is accepted.
    Tcp,
    /// Passes if a GET of this path returns 2xx or 3xx.
    Http(String),
    /// Passes if the program exits with 0 when run with these arguments.
    Exec(Vec<String>),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProbeSettings {
    pub kind: ProbeKind,
    /// The option's value as it was typed.
    pub text: String,
    pub action: ProbeAction,
    /// The container port to probe. `None` selects the container's first port.
    pub port: Option<u16>,
    pub delay: Duration,
    pub period: Duration,
    pub timeout: Duration,
    /// Number of consecutive failures at which the probe fails.
    pub failure_threshold: u32,
}

impl ProbeSettings {
    pub fn parse(kind: ProbeKind, text: &str) -> Option<Self> {
        let mut parts = text.split(unquoted(|it| it == ','));
        let action = match parts.next()? {
            "tcp" => ProbeAction::Tcp,
            path if path.starts_with('/') && !path.contains(char::is_whitespace) => {
                ProbeAction::Http(path.into())
            }
            other => ProbeAction::Exec(split_words(other.strip_prefix("exec:")?)),
        };
        let mut settings = Self {
            kind,
            text: text.into(),
            action,
            port: None,
            delay: Duration::ZERO,
            period: PERIOD,
            timeout: TIMEOUT,
            failure_threshold: FAILURES,
        };
        for part in parts {
            let (key, value) = part.split_once('=')?;
            let span = |min| parse_go_duration(value).filter(|it| (min..=SPAN_MAX).contains(it));
            match key {
                "port" => settings.port = Some(value.parse().ok()?),
                "delay" => settings.delay = span(Duration::ZERO)?,
                "period" => settings.period = span(SPAN_MIN)?,
                "timeout" => settings.timeout = span(SPAN_MIN)?,
                "failures" => {
                    settings.failure_threshold = value.parse().ok().filter(|it| *it > 0)?
                }
                _ => return None,
            }
        }
        Some(settings)
    }

    /// The index of the listener that the probe connects to.
    pub fn listener_index(&self, mut ports: impl Iterator<Item = u16>) -> Option<usize> {
        ports.position(|port| self.port.is_none_or(|wanted| wanted == port))
    }
}

impl ContainerTable {
    /// Advances the probes, and returns the number of attempts that failed.
    pub(super) fn step_probes(&mut self, now: Instant, is_shutting_down: bool) -> u64 {
        let mut added = Vec::new();
        let mut failed = 0;
        for container in &mut self.all {
            if container.prober.as_ref().is_some_and(Sender::is_closed) || container.is_abandoned()
            {
                // Ignore the error, because the probe's container may have exited already.
                let _ = container.stop(now);
            }
            if container.state == State::Running {
                failed += container.step_probes(now, &mut added);
                // A Linux process stops answering before it has saved its data.
                if !is_shutting_down {
                    container.end_if_unhealthy(now);
                }
            }
        }
        self.all.append(&mut added);
        failed
    }

    /// Reports how exec probes have ended, and removes their containers.
    pub(super) fn collect_probes(&mut self) {
        self.all.retain(|container| {
            let is_over =
                !container.state.is_alive() && matches!(container.instance, InstanceSlot::Empty);
            if !is_over {
                return true;
            }
            let Some(prober) = &container.prober else {
                return !container.is_abandoned();
            };
            let why = container.exit_reason.as_str().into();
            prober.send_replace(match container.state {
                State::Exited => ProbeResult::Passed,
                _ if container.has_run => ProbeResult::Failed(why),
                _ => ProbeResult::Skipped(why),
            });
            false
        });
    }
}

impl Container {
    fn is_abandoned(&self) -> bool {
        self.caller.as_ref().is_some_and(Sender::is_closed)
    }

    fn step_probes(&mut self, now: Instant, added: &mut Vec<Self>) -> u64 {
        self.probes.step(now, &mut |probe| {
            let ProbeAction::Exec(arguments) = &probe.action else {
                let listener = probe.listener_index(self.settings.listening_ports())?;
                let pipe = self.links.connect(listener, None)?;
                return Some(ProbeAttempt::from_pipe(pipe, now, probe));
            };
            // This name cannot clash with that of an ordinary container, which never contains a space.
            let settings = self
                .settings
                .for_exec(Text::truncated("the probe"), arguments.clone());
            let (sender, receiver) = channel();
            let mut container = Self::new(settings, now);
            container.program = self.program.clone();
            container.prober = Some(sender);
            added.push(container);
            Some(ProbeAttempt::Program(receiver))
        })
    }

    fn end_if_unhealthy(&mut self, now: Instant) {
        if let (InstanceSlot::Idle(_), Some(probe)) = (&self.instance, self.probes.fatal_probe(now))
        {
            let why = format!("{} probe failed: {}", probe.settings.kind, probe.error);
            self.on_program_ended(now, State::Failed, format_args!("{why}"));
        }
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

    /// Simulates a program that answers every probe with `response` during the given range of seconds.
    fn simulate(probes: &mut Probes, seconds: core::ops::Range<u64>, response: &[u8]) {
        for now in seconds.map(at) {
            probes.step(now, &mut |settings| {
                let (near, far) = Pipe::pair();
                far.write(response);
                Some(ProbeAttempt::from_pipe(near, now, settings))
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
        assert!(!probes.is_ready() && probes.fatal_probe(at(90)).is_none());
        simulate(&mut probes, 90..110, b"HTTP/1.0 302 Found\r\n\r\n");
        assert!(probes.is_ready());
    }

    #[test]
    fn a_program_has_time_to_start() {
        let mut probes = probes(ProbeKind::Health);
        simulate(&mut probes, 0..50, b"HTTP/1.0 503 No\r\n\r\n");
        assert!(probes.fatal_probe(at(50)).is_none());
        assert_eq!(
            probes.fatal_probe(at(60)).map(|it| &*it.error),
            Some("status 503")
        );
    }

    #[test]
    fn a_health_check_lets_a_linux_container_initialise_for_a_quarter_of_an_hour() {
        let settings = ProbeSettings::parse(ProbeKind::Health, "tcp").unwrap();
        let mut probes = Probes::new(Instant::ZERO, &[settings]);
        for _ in 0..FAILURES {
            probes.0[0].record_result(Instant::ZERO, false);
        }
        let is_fatal_after = |probes: &Probes, minutes: u64| {
            let now = Instant::ZERO + Duration::from_secs(60 * minutes);
            probes.fatal_probe(now).is_some()
        };
        assert!(is_fatal_after(&probes, 1));
        probes.allow_slow_start();
        assert!(!is_fatal_after(&probes, 14));
        assert!(is_fatal_after(&probes, 15));
    }
}
