//! The health of a service, judged by what its requests experience.
//!
//! A service reports the requests that fail through its own fault, and the oldest one that is still waiting. It leaves
//! out what a client can cause at will: invalid requests, quotas, rate limits and overload.

use super::KernelContext;
use core::fmt;
use rayos_base::fixed::Text;
use rayos_base::log::Level;
use rayos_base::pause::{Pause, PauseCursor};
use rayos_base::time::{Duration, Instant};

/// A request that has waited this long has stalled. Pauses of the machine do not count.
const STALL: Duration = Duration::from_secs(5);
/// The number of bad samples that raise a warning. An election or a reset of a disk causes fewer.
const BAD_SAMPLES_MIN: u32 = 3;
/// Bad samples are forgotten after this long without another. So the log gets at most one warning in this time.
const QUIET: Duration = Duration::from_secs(30);

pub(crate) struct RequestHealth {
    service: Text<32>,
    /// The command that shows more.
    see: &'static str,
    /// The latest error since the last sample.
    failure: Option<&'static str>,
    /// When the oldest waiting request began, moved forward by the pauses since then.
    stall_start: Instant,
    incident: Option<Incident>,
    next_sample_at: Instant,
    pause_cursor: PauseCursor,
}

#[derive(Clone, Copy)]
struct Incident {
    /// The latest error, or `None` for a stall.
    failure: Option<&'static str>,
    bad_samples: u32,
    last_seen: Instant,
}

impl RequestHealth {
    pub(crate) const SAMPLE_PERIOD: Duration = Duration::from_secs(1);

    pub(crate) fn new(service: &str, see: &'static str) -> Self {
        Self {
            service: Text::truncated(service),
            see,
            failure: None,
            stall_start: Instant::ZERO,
            incident: None,
            next_sample_at: Instant::ZERO,
            pause_cursor: PauseCursor::default(),
        }
    }

    pub(crate) const fn on_failure(&mut self, error: &'static str) {
        self.failure = Some(error);
    }

    /// Takes a sample if one is due, and logs a change. `oldest_wait` returns when the oldest waiting request began.
    pub(crate) fn step(
        &mut self,
        now: Instant,
        cx: &KernelContext,
        oldest_wait: impl FnOnce() -> Option<Instant>,
    ) {
        if now < self.next_sample_at {
            return;
        }
        // The pause detector needs a fresh reading.
        let now = cx.now();
        self.next_sample_at = now + Self::SAMPLE_PERIOD;
        let pause = cx.pauses.pause_since(now, &mut self.pause_cursor);
        let was_failing = self.warning().is_some();
        self.sample(now, pause, oldest_wait());
        match self.warning() {
            Some(warning) if !was_failing => {
                let text = format_args!("{warning}; see {}", self.see);
                cx.write_log(Level::Warn, "health", text);
            }
            None if was_failing => {
                let text = format_args!("requests to {} no longer fail or stall", self.service);
                cx.write_log(Level::Info, "health", text);
            }
            _ => {}
        }
    }

    /// For `Subsystem::visit_warnings`.
    pub(crate) fn visit_warning(&self, visit: &mut dyn FnMut(&str, fmt::Arguments<'_>)) {
        if let Some(warning) = self.warning() {
            visit(self.see, format_args!("{warning}"));
        }
    }

    fn sample(&mut self, now: Instant, pause: Option<Pause>, waiting_since: Option<Instant>) {
        if let Some(since) = waiting_since {
            self.stall_start = self.stall_start.max(since);
        }
        if let Some(pause) = pause {
            pause.exclude_from_wait(&mut self.stall_start);
        }
        let has_stalled = waiting_since.is_some() && now.since(self.stall_start) >= STALL;
        let failure = self.failure.take();
        self.incident.take_if(|it| now.since(it.last_seen) >= QUIET);
        if has_stalled || failure.is_some() {
            let earlier = self.incident.map_or(0, |it| it.bad_samples);
            self.incident = Some(Incident {
                failure,
                bad_samples: earlier.saturating_add(1),
                last_seen: now,
            });
        }
    }

    fn warning(&self) -> Option<Warning<'_>> {
        let incident = self.incident?;
        (incident.bad_samples >= BAD_SAMPLES_MIN).then_some(Warning {
            service: &self.service,
            failure: incident.failure,
        })
    }
}

struct Warning<'a> {
    service: &'a str,
    failure: Option<&'static str>,
}

impl fmt::Display for Warning<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.failure {
            Some(error) => write!(f, "requests to {} fail: {error}", self.service),
            None => write!(f, "requests to {} stall", self.service),
        }
    }
}
