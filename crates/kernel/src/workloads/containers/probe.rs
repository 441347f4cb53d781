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
use rayos_http::probe::{STATUS_BYTES, check_status};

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
    /// Holds the start of the response.
    Connection(Pipe, Vec<u8>),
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
    /// Consecutive failures.
    pub failures: u32,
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
            failures: 0,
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
        others.all(|it| it.last_passed.is_some() && it.failures < it.settings.failure_threshold)
    }

    /// A failed probe that requires the program to be ended.
    pub fn fatal(&self, now: Instant) -> Option<&Probe> {
        let mut failed = self
            .0
            .iter()
            .filter(|it| it.failures >= it.settings.failure_threshold);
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
        match (self.last_passed, self.failures) {
            (None, _) => "starting",
            (Some(_), 0) => "healthy",
            (Some(_), _) => "failing",
        }
    }

    fn step(&mut self, now: Instant, begin: &mut BeginAttempt<'_>) -> Option<ProbeResult> {
        let action = &self.settings.action;
        if let Some(attempt) = &mut self.attempt {
            let late = || (now >= self.due).then(|| ProbeResult::Failed("timed out".into()));
            return attempt.result(action).or_else(late);
        }
        if now < self.due {
            return None;
        }
        let Some(attempt) = begin(&self.settings) else {
            return Some(ProbeResult::Failed("connection refused".into()));
        };
        if let (ProbeAttempt::Connection(pipe, _), ProbeAction::Http(path)) = (&attempt, action) {
            pipe.write(format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes());
        }
        (self.attempt, self.due) = (Some(attempt), now + self.settings.timeout);
        None
    }

    fn on_result(&mut self, now: Instant, result: ProbeResult) {
        if let Some(ProbeAttempt::Connection(pipe, _)) = self.attempt.take() {
            pipe.finish();
            self.draining = Some(pipe);
        }
        match result {
            ProbeResult::Passed => {
                (self.last_passed, self.failures, self.error) = (Some(now), 0, String::new())
            }
            ProbeResult::Failed(why) => {
                (self.failures, self.error) = (self.failures.saturating_add(1), why)
            }
            ProbeResult::Skipped(why) => self.error = why,
        }
        let period = match (self.settings.kind, self.last_passed) {
            (ProbeKind::Health, None) => INITIAL_PERIOD,
            _ => self.settings.period,
        };
        self.due = now + period;
    }
}

impl ProbeAttempt {
    fn result(&mut self, action: &ProbeAction) -> Option<ProbeResult> {
        let (pipe, response) = match self {
            Self::Program(response) => {
                let cancelled = |_| ProbeResult::Skipped("cancelled".into());
                return Some(response.try_recv()?.unwrap_or_else(cancelled));
            }
            Self::Connection(pipe, response) => (pipe, response),
        };
        if *action == ProbeAction::Tcp {
            return pipe.is_accepted().then_some(ProbeResult::Passed);
        }
        pipe.read(|bytes| {
            response.extend(bytes.iter().take(STATUS_BYTES - response.len()));
            bytes.len()
        });
        if response.len() < STATUS_BYTES && !pipe.is_ended() {
            return None;
        }
        Some(match check_status(response) {
            Ok(()) => ProbeResult::Passed,
            Err(Some(status)) => ProbeResult::Failed(format!("status {status}")),
            Err(None) => ProbeResult::Failed("no HTTP answer".into()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(seconds)
    }

    fn probes(option: &str) -> Probes {
        Probes::new(at(0), ProbeSettings::parse(option, "/well").as_slice())
    }

    /// Simulates a program that sends `response` throughout `seconds`.
    fn simulate(probes: &mut Probes, seconds: core::ops::Range<u64>, response: &[u8]) {
        for now in seconds.map(at) {
            probes.step(now, &mut |_| {
                let (near, far) = Pipe::pair();
                far.write(response);
                Some(ProbeAttempt::Connection(near, Vec::new()))
            });
        }
    }

    #[test]
    fn readiness_can_flap_and_is_never_fatal() {
        let mut probes = probes("--readiness");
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
        let mut probes = probes("--health");
        simulate(&mut probes, 0..50, b"HTTP/1.0 503 No\r\n\r\n");
        assert!(probes.fatal(at(50)).is_none());
        assert_eq!(
            probes.fatal(at(60)).map(|it| &*it.error),
            Some("status 503")
        );
    }
}
