//! HyStart++ (RFC 9406): leaves slow start before queues overflow.
//!
//! A clear rise in the minimum RTT from one round to the next means that a queue is building. The window then grows
//! slowly for a few rounds, and resumes doubling only if the RTT falls again.

use rayos_base::time::Duration;

const RISE_MIN: u64 = 4_000_000;
const RISE_MAX: u64 = 16_000_000;
/// Samples needed before a round is evaluated.
const SAMPLES: u32 = 8;
/// In conservative slow start, the window's growth is divided by this number.
const SLOW_DIVISOR: usize = 4;
const SLOW_ROUNDS: u32 = 5;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Doubling,
    /// Conservative slow start. `baseline` is the minimum RTT on entering this phase.
    Conservative {
        baseline: u64,
        rounds: u32,
    },
    Done,
}

#[derive(Clone, Debug)]
pub(crate) struct SlowStart {
    phase: Phase,
    previous_min_rtt: u64,
    min_rtt: u64,
    samples: u32,
}

impl Default for SlowStart {
    fn default() -> Self {
        Self {
            phase: Phase::Doubling,
            previous_min_rtt: u64::MAX,
            min_rtt: u64::MAX,
            samples: 0,
        }
    }
}

impl SlowStart {
    pub(crate) fn begin_round(&mut self) {
        self.previous_min_rtt = self.min_rtt;
        self.min_rtt = u64::MAX;
        self.samples = 0;
        if let Phase::Conservative { rounds, .. } = &mut self.phase {
            *rounds += 1;
            if *rounds == SLOW_ROUNDS {
                self.phase = Phase::Done;
            }
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.phase == Phase::Done
    }

    /// Returns how much the window grows when `bytes` bytes are acknowledged.
    pub(crate) fn growth(&mut self, bytes: usize, sample: Option<Duration>) -> usize {
        if let Some(sample) = sample {
            self.samples += 1;
            self.min_rtt = self.min_rtt.min(sample.as_nanos());
        }
        if self.samples >= SAMPLES {
            self.update_phase();
        }
        match self.phase {
            Phase::Doubling => bytes,
            Phase::Conservative { .. } | Phase::Done => bytes / SLOW_DIVISOR,
        }
    }

    fn update_phase(&mut self) {
        match self.phase {
            Phase::Doubling if self.previous_min_rtt != u64::MAX => {
                let rise = (self.previous_min_rtt / 8).clamp(RISE_MIN, RISE_MAX);
                if self.min_rtt >= self.previous_min_rtt.saturating_add(rise) {
                    self.phase = Phase::Conservative {
                        baseline: self.min_rtt,
                        rounds: 0,
                    };
                }
            }
            Phase::Conservative { baseline, .. } if self.min_rtt < baseline => {
                self.phase = Phase::Doubling;
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(slow_start: &mut SlowStart, millis: u64) -> usize {
        slow_start.begin_round();
        let sample = Some(Duration::from_millis(millis));
        (0..16).map(|_| slow_start.growth(100, sample)).sum()
    }

    #[test]
    fn a_rising_rtt_slows_and_then_ends_slow_start() {
        let mut slow_start = SlowStart::default();
        assert_eq!(round(&mut slow_start, 20), 1600);
        assert_eq!(round(&mut slow_start, 22), 1600);
        assert_eq!(round(&mut slow_start, 40), 7 * 100 + 9 * 25);
        for _ in 0..4 {
            assert!(!slow_start.is_done());
            assert_eq!(round(&mut slow_start, 40), 400);
        }
        round(&mut slow_start, 40);
        assert!(slow_start.is_done());
    }

    #[test]
    fn slow_start_resumes_after_an_rtt_spike() {
        let mut slow_start = SlowStart::default();
        round(&mut slow_start, 20);
        round(&mut slow_start, 40);
        round(&mut slow_start, 20);
        assert_eq!(round(&mut slow_start, 20), 1600);
    }
}
