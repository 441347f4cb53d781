//! Statistics of the control loop.

use rayos_base::fixed::Ring;
use rayos_base::limits::{BENCH_SAMPLES, KEYSTROKE_SAMPLES};
use rayos_base::time::{Duration, Instant};

#[derive(Clone, Debug, Default)]
pub struct TickView {
    pub ticks: u64,
    /// The number of phases that took long enough for clients to notice.
    pub stalls: u64,
    /// When the first console was ready for a line.
    pub ready_at: Option<Instant>,
    pub phases: [PhaseView; 4],
    /// Nanoseconds from the arrival of input to the end of the tick that responded to it.
    pub input_latencies: Ring<u32, KEYSTROKE_SAMPLES>,
}

impl TickView {
    pub fn overrun_count(&self) -> u64 {
        self.phases.iter().map(|phase| phase.overruns).sum()
    }
}

/// One phase of a tick and the time it takes.
#[derive(Clone, Debug, Default)]
pub struct PhaseView {
    pub name: &'static str,
    pub budget: Duration,
    pub longest: Duration,
    /// Number of ticks in which the phase exceeded its budget.
    pub overruns: u64,
    /// The phase's durations in recent ticks, in nanoseconds.
    pub recent: Ring<u32, BENCH_SAMPLES>,
}
