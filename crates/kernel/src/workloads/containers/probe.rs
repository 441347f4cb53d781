//! Kubernetes' three probes, Docker's health check, and the port probe.
//!
//! A *probe* is a check that is repeated while a container runs. Each repetition is an *attempt*: a TCP connection, an
//! HTTP request or a command. All kinds share one state machine, and differ in what a failure means; see `ProbeKind`.
//!
//! An *exec probe* runs a command in a temporary container. That container is not listed, and is removed when it ends.
//! The *port probe* checks whether a Linux container listens on a port. It makes no attempts, because the container's
//! sandbox reports the listening ports by itself.
//!
//! Invariant: a probe makes one attempt at a time, and each attempt has a result by the time it times out.

use super::ContainerTable;
use super::container::{Container, Role};
use super::network::links::Pipe;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::num::NonZeroU32;
use rayos_base::fixed::Text;
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::time::{Duration, Instant};
use rayos_http::probe::{HealthThresholds, ProbeError, ProbeExchange, ProbeIo, ServerHealth};
use rayos_reconciler::{Exit, State};
use rayos_service_spec::health::{self, Health, ProbeAction};
use rayos_service_spec::runtime::RuntimeFeatures;
use rayos_socket::stream::StreamState;
use serde::{Deserialize, Serialize};

/// How long an optional port probe waits for the container to listen on a port. After that, the probe passes anyway,
/// because the program may not be a server at all.
const OPTIONAL_PORT_TIMEOUT: Duration = Duration::from_secs(120);
/// This value and `HEALTH_TIMEOUT` are Docker's defaults.
const HEALTH_PERIOD: Duration = Duration::from_secs(30);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(30);
const PERIOD: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(5);
const FAILURES: u32 = 3;
const RECORDS_MAX: usize = 5;
const RECORD_OUTPUT_BYTES_MAX: usize = 1024;

pub enum ProbeResult {
    Passed,
    Failed(String),
    /// The node could not run the probe, which is not the program's fault.
    Skipped(String),
}

/// How an attempt has ended.
pub struct ProbeReport {
    result: ProbeResult,
    exit_code: Option<u8>,
    output: String,
}

/// The result of a recent attempt of a health check.
pub struct HealthRecord {
    pub started: Instant,
    pub ended: Instant,
    /// The exit code of the check's command, or 0 if a TCP or HTTP check has passed. `None` if the attempt has failed
    /// without an exit code, for example by a timeout.
    pub exit_code: Option<u8>,
    /// The first bytes of the command's output. If there is no output, the error message.
    pub output: String,
}

impl From<ProbeResult> for ProbeReport {
    fn from(result: ProbeResult) -> Self {
        let (exit_code, output) = match &result {
            ProbeResult::Passed => (Some(0), String::new()),
            ProbeResult::Failed(why) | ProbeResult::Skipped(why) => (None, why.clone()),
        };
        Self {
            result,
            exit_code,
            output,
        }
    }
}

pub enum ProbeAttempt {
    Connection(Pipe, ProbeExchange),
    Program(Receiver<ProbeReport>),
}

/// A callback that starts a probe attempt. It returns `None` if it cannot connect to the program, for example because
/// too many connections are waiting to be accepted.
pub(super) type BeginAttempt<'a> = dyn FnMut(&ProbeSettings) -> Option<ProbeAttempt> + 'a;

#[derive(Default)]
pub struct Probes(pub Vec<Probe>);

/// What a probe has found so far, for the node to which its container migrates.
#[derive(Serialize, Deserialize)]
pub(super) struct SavedProbe {
    has_passed: bool,
    is_healthy: bool,
    failures: u32,
}

pub struct Probe {
    pub settings: ProbeSettings,
    attempt: Option<ProbeAttempt>,
    /// The connection of the previous attempt. It stays open while the rest of the response is read and discarded,
    /// because closing it earlier would give the program a write error.
    draining: Option<Pipe>,
    /// During an attempt, the time at which it times out. Between attempts, the time at which the next one begins.
    due: Instant,
    began: Instant,
    /// Until the probe has passed once, failures before this time are not counted.
    counts_from: Instant,
    start_interval: Duration,
    grace_period: Duration,
    pub last_passed: Option<Instant>,
    pub health: ServerHealth,
    pub error: String,
    attempt_started: Instant,
    /// The latest attempts, oldest first. Only a health check records them.
    pub records: VecDeque<HealthRecord>,
}

impl Probes {
    /// Creates the probes of a program that starts now.
    pub fn new(now: Instant, settings: &[ProbeSettings], features: &RuntimeFeatures) -> Self {
        let probes = settings.iter().map(|it| Probe::new(now, it, features));
        Self(probes.collect())
    }

    /// How long the program may take to become ready.
    pub fn grace_period(&self) -> Duration {
        let periods = self.0.iter().map(|it| it.grace_period);
        periods.max().unwrap_or_default()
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
            .filter(|it| !matches!(it.settings.kind, ProbeKind::Liveness | ProbeKind::Health));
        others.all(|it| it.health.is_healthy)
    }

    /// Whether the health check passes, if there is one.
    pub fn is_healthy(&self) -> bool {
        let mut checks = self
            .0
            .iter()
            .filter(|it| it.settings.kind == ProbeKind::Health);
        checks.all(|it| it.health.is_healthy)
    }

    /// Returns a startup or liveness probe that has failed too often, if there is one. The program must then be ended.
    pub fn fatal_probe(&self) -> Option<&Probe> {
        let mut failed = self
            .0
            .iter()
            .filter(|it| it.health.failures >= it.settings.failure_threshold);
        failed.find(|it| matches!(it.settings.kind, ProbeKind::Startup | ProbeKind::Liveness))
    }

    /// Updates the port probe with `open`, the ports on which a Linux container is listening.
    pub(super) fn on_listening(&mut self, now: Instant, open: &[u16]) {
        for probe in &mut self.0 {
            let ProbeMethod::Listen { ports, is_optional } = &probe.settings.method else {
                continue;
            };
            let is_awaited = |port: &u16| ports.is_empty() || ports.contains(port);
            let is_wait_over =
                probe.last_passed.is_some() || now.since(probe.began) >= OPTIONAL_PORT_TIMEOUT;
            let result = if open.iter().any(is_awaited) || (*is_optional && is_wait_over) {
                ProbeResult::Passed
            } else if let Some(port) = ports.first() {
                ProbeResult::Failed(format!("nothing listens at 0.0.0.0:{port}"))
            } else {
                ProbeResult::Failed("nothing listens yet".into())
            };
            probe.on_result(now, result);
        }
    }

    /// Whether an attempt is in progress, or its connection is still open.
    pub(super) fn have_attempts(&self) -> bool {
        let mut all = self.0.iter();
        all.any(|it| it.attempt.is_some() || it.draining.is_some())
    }

    /// Cancels the attempts in progress, because the program has ended or is paused.
    pub fn cancel(&mut self) {
        for probe in &mut self.0 {
            probe.attempt = None;
            probe.draining = None;
        }
    }

    pub(super) fn save(&self) -> Vec<SavedProbe> {
        let save = |probe: &Probe| SavedProbe {
            has_passed: probe.last_passed.is_some(),
            is_healthy: probe.health.is_healthy,
            failures: probe.health.failures,
        };
        self.0.iter().map(save).collect()
    }

    pub(super) fn restore(&mut self, now: Instant, saved: &[SavedProbe]) {
        for (probe, saved) in self.0.iter_mut().zip(saved) {
            probe.last_passed = saved.has_passed.then_some(now);
            probe.health = ServerHealth::with_initial_state(saved.is_healthy);
            probe.health.failures = saved.failures;
        }
    }

    /// Delays the probes by the length of a pause.
    pub(super) fn postpone(&mut self, span: Duration) {
        for probe in &mut self.0 {
            probe.due = probe.due + span;
            probe.began = probe.began + span;
            probe.counts_from = probe.counts_from + span;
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
            if !probe.makes_attempts(is_starting) {
                continue;
            }
            if let Some(report) = probe.step(now, begin) {
                probe.add_record(now, report.exit_code, report.output);
                let result = report.result;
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
            .filter(|it| it.makes_attempts(self.is_starting()));
        let deadlines = active.map(|it| match &it.attempt {
            Some(ProbeAttempt::Program(response)) if response.is_ready() => Instant::ZERO,
            _ => it.due,
        });
        deadlines.min()
    }
}

impl Probe {
    fn new(now: Instant, settings: &ProbeSettings, features: &RuntimeFeatures) -> Self {
        let began = now + settings.delay;
        Self {
            settings: settings.clone(),
            attempt: None,
            draining: None,
            due: began,
            began,
            counts_from: match settings.kind {
                ProbeKind::Health => began + settings.start_period.max(settings.period),
                _ => began,
            },
            start_interval: settings
                .start_interval
                .unwrap_or(features.start_interval.min(settings.period)),
            grace_period: features.ready_timeout.saturating_add(settings.start_period),
            last_passed: None,
            health: ServerHealth::with_initial_state(false),
            error: String::new(),
            attempt_started: began,
            records: VecDeque::new(),
        }
    }

    fn makes_attempts(&self, is_starting: bool) -> bool {
        self.settings.kind != ProbeKind::Port && self.is_startup() == is_starting
    }

    pub(super) fn is_unhealthy(&self) -> bool {
        self.settings.kind == ProbeKind::Health
            && self.health.failures >= self.settings.failure_threshold
    }

    fn is_startup(&self) -> bool {
        self.settings.kind == ProbeKind::Startup
    }

    pub fn state_name(&self) -> &'static str {
        match (self.last_passed, self.health.failures) {
            _ if self.is_unhealthy() => "unhealthy",
            (None, _) => "starting",
            (Some(_), 0) => "healthy",
            (Some(_), _) if self.settings.kind == ProbeKind::Health => "healthy",
            (Some(_), _) => "failing",
        }
    }

    fn step(&mut self, now: Instant, begin: &mut BeginAttempt<'_>) -> Option<ProbeReport> {
        if let Some(attempt) = &mut self.attempt {
            return attempt.poll(now, self.due, &self.settings.method);
        }
        if now < self.due {
            return None;
        }
        self.attempt_started = now;
        let Some(attempt) = begin(&self.settings) else {
            return Some(ProbeResult::Failed("connection refused".into()).into());
        };
        self.attempt = Some(attempt);
        self.due = now + self.settings.timeout;
        None
    }

    fn add_record(&mut self, now: Instant, exit_code: Option<u8>, output: String) {
        if self.settings.kind != ProbeKind::Health {
            return;
        }
        if self.records.len() == RECORDS_MAX {
            self.records.pop_front();
        }
        self.records.push_back(HealthRecord {
            started: self.attempt_started,
            ended: now,
            exit_code,
            output,
        });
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
        // Until a health check has passed once, it runs more often than it would in Docker, because a deployment waits
        // for that first success. The extra attempts must not make the container unhealthy sooner than in Docker. So
        // until the first success, at most one failure per `period` is counted.
        let is_counted = self.last_passed.is_some() || now >= self.counts_from;
        match result {
            ProbeResult::Passed => self.record_result(now, true),
            ProbeResult::Failed(_) if is_counted => {
                self.record_result(now, false);
                self.counts_from = now + self.settings.period;
            }
            _ => {}
        }
        self.error = match result {
            ProbeResult::Passed => String::new(),
            ProbeResult::Failed(why) | ProbeResult::Skipped(why) => why,
        };
        let period = match (self.settings.kind, self.last_passed) {
            (ProbeKind::Health, None) if !self.is_unhealthy() => self.start_interval,
            _ => self.settings.period,
        };
        self.due = now + period;
    }
}

impl ProbeAttempt {
    /// Begins a TCP or HTTP attempt on a new connection.
    pub fn from_pipe(mut pipe: Pipe, now: Instant, settings: &ProbeSettings) -> Self {
        let deadline = now + settings.timeout;
        let ProbeMethod::Http(path) = &settings.method else {
            return Self::Connection(pipe, ProbeExchange::tcp(deadline));
        };
        let request = format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n");
        let mut exchange = ProbeExchange::http(deadline, request, "");
        exchange.send(&mut pipe);
        Self::Connection(pipe, exchange)
    }

    fn poll(&mut self, now: Instant, due: Instant, method: &ProbeMethod) -> Option<ProbeReport> {
        let result = match self {
            Self::Program(response) if now >= due && !response.is_ready() => {
                Err(ProbeError::TimedOut)
            }
            Self::Program(response) => {
                let cancelled = |_| ProbeReport::from(ProbeResult::Skipped("cancelled".into()));
                return Some(response.try_recv()?.unwrap_or_else(cancelled));
            }
            Self::Connection(pipe, exchange) => {
                let state = match method {
                    ProbeMethod::Tcp if !pipe.is_accepted() => StreamState::Connecting,
                    ProbeMethod::Http(_) if pipe.is_peer_finished() => StreamState::Closed,
                    _ => StreamState::Open,
                };
                exchange.poll(now, state, pipe)?
            }
        };
        Some(ProbeReport::from(match result {
            Ok(()) => ProbeResult::Passed,
            Err(ProbeError::TimedOut) => ProbeResult::Failed("timed out".into()),
            Err(ProbeError::Status(status)) => ProbeResult::Failed(format!("status {status}")),
            Err(_) => ProbeResult::Failed("no HTTP answer".into()),
        }))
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
        /// Docker's health check. While it fails, clients are sent to the service's healthy replicas instead, if there
        /// are any.
        Health => "health",
        /// A readiness probe that opens no connection: a Linux container's sandbox reports the listening ports.
        Port => "port",
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProbeMethod {
    /// Passes if a connection is accepted.
    Tcp,
    /// Passes if a GET of this path returns 2xx or 3xx.
    Http(String),
    /// Passes if the program exits with 0 when run with these arguments.
    Exec(Vec<String>),
    /// Passes if the container listens on one of `ports`, or on any port if `ports` is empty. An optional probe also
    /// passes after `OPTIONAL_PORT_TIMEOUT`, so it only delays readiness.
    Listen { ports: Vec<u16>, is_optional: bool },
}

/// A probe that is turned on, with the defaults of its kind filled in.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProbeSettings {
    pub kind: ProbeKind,
    pub method: ProbeMethod,
    /// The container port to probe. `None` selects the container's first port.
    pub port: Option<u16>,
    pub delay: Duration,
    pub period: Duration,
    pub timeout: Duration,
    /// Number of consecutive failures at which the probe fails.
    pub failure_threshold: u32,
    start_period: Duration,
    start_interval: Option<Duration>,
}

impl ProbeSettings {
    /// Returns the probes of `health` that are turned on.
    pub(super) fn all(health: &Health) -> Vec<Self> {
        let probes = [
            (ProbeKind::Startup, &health.startup),
            (ProbeKind::Liveness, &health.liveness),
            (ProbeKind::Readiness, &health.readiness),
            (ProbeKind::Health, &health.check),
        ];
        probes
            .into_iter()
            .filter_map(|(kind, probe)| Self::resolve(kind, probe.as_ref()?))
            .collect()
    }

    pub(super) fn port_probe(ports: Vec<u16>, is_optional: bool) -> Self {
        let method = ProbeMethod::Listen { ports, is_optional };
        Self::new(ProbeKind::Port, method, &health::Probe::default())
    }

    /// Returns `None` if the probe is turned off, or has no action.
    fn resolve(kind: ProbeKind, probe: &health::Probe) -> Option<Self> {
        let method = match &probe.action {
            ProbeAction::Inherited | ProbeAction::Disabled => return None,
            ProbeAction::Tcp => ProbeMethod::Tcp,
            ProbeAction::Http(path) => ProbeMethod::Http(path.clone()),
            ProbeAction::Exec(command) => ProbeMethod::Exec(command.clone()),
        };
        Some(Self::new(kind, method, probe))
    }

    fn new(kind: ProbeKind, method: ProbeMethod, given: &health::Probe) -> Self {
        let (period, timeout) = match kind {
            ProbeKind::Health => (HEALTH_PERIOD, HEALTH_TIMEOUT),
            _ => (PERIOD, TIMEOUT),
        };
        Self {
            kind,
            method,
            port: given.port,
            delay: given.delay.unwrap_or(Duration::ZERO),
            period: given.period.unwrap_or(period),
            timeout: given.timeout.unwrap_or(timeout),
            failure_threshold: given.failures.map_or(FAILURES, NonZeroU32::get),
            start_period: given.start_period.unwrap_or(Duration::ZERO),
            start_interval: given.start_interval,
        }
    }

    /// Returns the index, among the container's listening `ports`, of the port that the probe connects to.
    fn listener_index(&self, mut ports: impl Iterator<Item = u16>) -> Option<usize> {
        ports.position(|port| self.port.is_none_or(|wanted| wanted == port))
    }
}

impl ContainerTable {
    /// Advances the probes of a container, and returns the number of attempts that failed.
    pub(super) fn step_probes(
        &mut self,
        index: usize,
        now: Instant,
        is_shutting_down: bool,
    ) -> u64 {
        let container = &mut self.all[index];
        if container.state() != State::Running || container.lifecycle.is_frozen() {
            return 0;
        }

        let mut added = Vec::new();
        let failed = container.step_probes(now, &mut added);
        // Do not end a container for failed probes while the node shuts down. A Linux process that is shutting down
        // stops answering probes, and ending it then could keep it from saving its data.
        if !is_shutting_down {
            container.end_if_probe_failed(now);
        }
        self.all.append(&mut added);
        failed
    }
}

impl Container {
    /// Whether the container's options define a health check. A check that only the image defines does not count.
    pub fn has_own_health_check(&self) -> bool {
        let check = self.settings.spec.health.check.as_ref();
        check.is_some_and(health::Probe::is_enabled)
    }

    /// The result of the temporary container of an exec probe, once it has ended.
    pub(super) fn probe_report(&self) -> ProbeReport {
        let why = self.lifecycle.reason().into();
        let mut report = ProbeReport::from(match self.state() {
            State::Exited => ProbeResult::Passed,
            _ if self.lifecycle.has_run() => ProbeResult::Failed(why),
            _ => return ProbeResult::Skipped(why).into(),
        });
        report.exit_code = self.lifecycle.exit_code();
        let output = self.stdout.read_from(&mut 0, RECORD_OUTPUT_BYTES_MAX);
        if !output.is_empty() {
            report.output = String::from_utf8_lossy(&output).into();
        }
        report
    }

    fn step_probes(&mut self, now: Instant, added: &mut Vec<Self>) -> u64 {
        self.probes.step(now, &mut |probe| {
            let ProbeMethod::Exec(arguments) = &probe.method else {
                let listener = probe.listener_index(self.settings.listening_ports())?;
                let pipe = self.network.connect(listener, None)?;
                return Some(ProbeAttempt::from_pipe(pipe, now, probe));
            };
            // Create the temporary container for the probe's command. Its name, "the probe", cannot clash with another
            // name, because the names of ordinary containers never contain a space.
            let settings = self
                .settings
                .for_exec(Text::truncated("the probe"), arguments.clone());
            let (sender, receiver) = channel();
            let mut container = Self::new(settings, now);
            container.program = self.program.clone();
            container.role = Role::Probe(sender);
            container.lifecycle.start().ok()?;
            added.push(container);
            Some(ProbeAttempt::Program(receiver))
        })
    }

    fn end_if_probe_failed(&mut self, now: Instant) {
        if let Some(probe) = self.probes.fatal_probe()
            && !self.runtime_status().is_on_core
        {
            let why = format!("{} probe failed: {}", probe.settings.kind, probe.error);
            self.end(now, Exit::failed(why));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_service_spec::TextForm;
    use rayos_service_spec::runtime::RuntimeKind;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    fn probes(kind: ProbeKind, text: &str) -> Probes {
        let probe = health::Probe::parse_text(text).unwrap();
        let settings = ProbeSettings::resolve(kind, &probe).unwrap();
        Probes::new(at(0), &[settings], RuntimeKind::Wasm.features())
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
    fn a_health_check_keeps_its_last_results() {
        let mut probes = probes(ProbeKind::Health, "/well,period=1s");
        simulate(&mut probes, 0..20, b"HTTP/1.0 200 OK\r\n\r\n");
        simulate(&mut probes, 20..24, b"HTTP/1.0 500 X\r\n\r\n");
        let records = &probes.0[0].records;
        assert_eq!(records.len(), 5);
        assert_eq!(records[0].exit_code, Some(0));
        assert_eq!(records[4].output, "status 500");
        assert!(records[4].started > records[3].ended);
    }

    #[test]
    fn readiness_can_flap_and_is_never_fatal() {
        let mut probes = probes(ProbeKind::Readiness, "/well");
        assert!(!probes.is_ready());
        simulate(&mut probes, 0..40, b"HTTP/1.0 200 OK\r\n\r\n");
        assert!(probes.is_ready());
        simulate(&mut probes, 40..90, b"nonsense 200");
        assert!(!probes.is_ready() && probes.fatal_probe().is_none());
        simulate(&mut probes, 90..110, b"HTTP/1.0 302 Found\r\n\r\n");
        assert!(probes.is_ready());
    }

    #[test]
    fn a_health_check_has_the_states_of_docker_and_is_never_fatal() {
        let check = |text: &str, phases: &[(u64, u16, &str)]| {
            let mut probes = probes(ProbeKind::Health, text);
            let mut from = 0;
            for &(until, status, state) in phases {
                let response = format!("HTTP/1.0 {status} X\r\n\r\n");
                simulate(&mut probes, from..until, response.as_bytes());
                assert_eq!(probes.0[0].state_name(), state, "{text} at {until}");
                assert!(probes.is_ready());
                assert_eq!(probes.is_healthy(), state == "healthy");
                assert!(probes.fatal_probe().is_none());
                from = until;
            }
        };

        check(
            "/",
            &[
                (89, 503, "starting"),
                (99, 503, "unhealthy"),
                (130, 200, "healthy"),
            ],
        );

        let slow = "/,period=10s,start-period=100s";
        check(slow, &[(119, 503, "starting"), (129, 503, "unhealthy")]);

        // The first success ends the start period.
        check(
            slow,
            &[
                (2, 200, "healthy"),
                (30, 503, "healthy"),
                (40, 503, "unhealthy"),
            ],
        );

        check(
            "/,start-interval=9s",
            &[
                (2, 503, "starting"),
                (9, 200, "starting"),
                (13, 200, "healthy"),
            ],
        );
    }

    #[test]
    fn a_port_probe_makes_no_attempts_and_gives_up_only_if_it_is_optional() {
        for is_optional in [false, true] {
            let settings = ProbeSettings::port_probe(Vec::from([80, 443]), is_optional);
            let mut probes = Probes::new(at(0), &[settings], RuntimeKind::Linux.features());
            assert_eq!(probes.next_deadline(), None);
            probes.on_listening(at(119), &[81]);
            assert!(!probes.is_ready());
            probes.on_listening(at(120), &[81]);
            assert_eq!(probes.is_ready(), is_optional);
            probes.on_listening(at(121), &[81, 443]);
            assert!(probes.is_ready());
        }
    }
}
