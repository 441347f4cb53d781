//! An image's `HEALTHCHECK`, and the watchdog of a sandbox.

use alloc::string::String;
use alloc::vec::Vec;
use core::num::NonZeroU32;
use rayos_base::time::{Duration, Instant};
use rayos_init_protocol::REPORT_INTERVAL_SECONDS_MAX;
use rayos_service_spec::health::{PROBE_SPANS, Probe, ProbeAction};
use serde::{Deserialize, Serialize};

const SILENCE_MAX: Duration = Duration::from_secs(3 * REPORT_INTERVAL_SECONDS_MAX);

/// The `Healthcheck` object that Docker adds to an image's configuration. Times are in nanoseconds, and zero selects
/// the default.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct ImageHealthcheck {
    test: Option<Vec<String>>,
    interval: u64,
    timeout: u64,
    start_period: u64,
    start_interval: u64,
    retries: u32,
}

impl ImageHealthcheck {
    pub(crate) fn to_probe(&self) -> Probe {
        let action = match self.test.as_deref().unwrap_or_default() {
            [form, command @ ..] if form == "CMD" => ProbeAction::Exec(command.to_vec()),
            [form, script, ..] if form == "CMD-SHELL" => {
                ProbeAction::shell(core::slice::from_ref(script))
            }
            _ => ProbeAction::Disabled,
        };
        let span = |nanos: u64| {
            let span = Duration::from_nanos(nanos).clamp(*PROBE_SPANS.start(), *PROBE_SPANS.end());
            (nanos > 0).then_some(span)
        };

        Probe {
            period: span(self.interval),
            timeout: span(self.timeout),
            start_period: span(self.start_period),
            start_interval: span(self.start_interval),
            failures: NonZeroU32::new(self.retries),
            ..Probe::new(action)
        }
    }
}

/// Detects a hung sandbox. The watchdog expires if the sandbox's init process sends no report about a container for
/// `SILENCE_MAX`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Watchdog {
    #[default]
    Reset,
    Armed(Instant),
    Expired,
}

impl Watchdog {
    pub(super) fn step(&mut self, now: Instant, is_paused: bool) {
        *self = match *self {
            _ if is_paused => Self::Reset,
            Self::Reset => Self::Armed(now + SILENCE_MAX),
            Self::Armed(deadline) if now >= deadline => Self::Expired,
            unchanged => unchanged,
        };
    }

    pub(super) const fn next_deadline(self) -> Option<Instant> {
        match self {
            Self::Armed(deadline) => Some(deadline),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sandbox_is_silent_after_half_a_minute_but_a_pause_does_not_count() {
        let mut watchdog = Watchdog::default();
        for seconds in [0, 29, 40, 100, 129, 130] {
            let is_paused = seconds == 40;
            watchdog.step(Instant::ZERO + Duration::from_secs(seconds), is_paused);
            assert_eq!(watchdog == Watchdog::Expired, seconds == 130);
        }
    }
}
