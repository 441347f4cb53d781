//! CUBIC congestion control (RFC 9438) in integer arithmetic.
//!
//! Times are milliseconds, windows bytes. With C = 0.4 segments / s^3 and beta = 0.7:
//! W(t) = C * (t - K)^3 + W_max, where W_max is the window at the last loss.

use crate::slow_start::SlowStart;
use rayos_base::time::{Duration, Instant};

/// Initial window in segments (RFC 6928).
const INITIAL_SEGMENTS: usize = 10;
/// The largest elapsed time at which the curve is evaluated. An epoch that ends in a loss never lasts this long. The
/// limit keeps the cube of the time within 128 bits.
const EPOCH_MS_MAX: u64 = 1 << 22;

/// A period of growth along one cubic curve.
#[derive(Clone, Copy, Debug)]
struct Epoch {
    start: Instant,
    /// The time that the curve takes to reach `window_max` (K in the RFC).
    k_ms: u64,
    /// The Reno-friendly window estimate (section 4.3), in thousandths of a byte.
    reno_millibytes: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Cubic {
    window: usize,
    threshold: Option<usize>,
    window_max: usize,
    /// The congestion window at the last loss. Above this size, the Reno estimate grows faster.
    window_prior: usize,
    epoch: Option<Epoch>,
    /// Fractional window growth carried over to the next ACK, in units of `1 / window` bytes.
    remainder: u64,
    slow_start: SlowStart,
}

impl Cubic {
    pub fn new(mss: usize) -> Self {
        Self {
            window: INITIAL_SEGMENTS * mss,
            ..Self::default()
        }
    }

    pub const fn window(&self) -> usize {
        self.window
    }

    /// The slow start threshold; `None` during the initial slow start.
    pub const fn slow_start_threshold(&self) -> Option<usize> {
        self.threshold
    }

    pub fn is_in_slow_start(&self) -> bool {
        self.threshold
            .is_none_or(|threshold| self.window < threshold)
    }

    /// Lets loss recovery set the window directly (RFC 6937).
    pub const fn set_window(&mut self, bytes: usize) {
        self.window = bytes;
    }

    /// Undoes the reduction after a spurious loss.
    pub const fn undo_reduction(&mut self, window: usize, threshold: Option<usize>) {
        self.window = window;
        self.threshold = threshold;
        self.epoch = None;
        if self.window_max < window {
            self.window_max = window;
        }
    }

    /// Called at the start of each round trip.
    pub fn on_round(&mut self) {
        if self.is_in_slow_start() {
            self.slow_start.begin_round();
        }
    }

    /// Grows the window after `bytes` bytes were acknowledged. Call this only while the window limits the sender.
    pub fn on_acknowledged(
        &mut self,
        now: Instant,
        bytes: usize,
        mss: usize,
        sample: Option<Duration>,
        round_trip: Duration,
    ) {
        if !self.is_in_slow_start() {
            self.avoid_congestion(now, bytes, mss, round_trip);
            return;
        }
        let grown = self.slow_start.growth(bytes, sample);
        self.window += grown;
        if self.slow_start.is_done() {
            self.threshold = Some(self.window);
        }
        if let Some(threshold) = self.threshold
            && self.window > threshold
        {
            let beyond = self.window - threshold;
            self.window = threshold;
            self.avoid_congestion(now, beyond, mss, round_trip);
        }
    }

    /// Lowers the threshold after a loss; the caller reduces the window.
    pub fn on_loss(&mut self, mss: usize) {
        self.window_prior = self.window;
        // Fast convergence (section 4.7): release bandwidth for newer flows.
        self.window_max = if self.window < self.window_max {
            self.window * 17 / 20
        } else {
            self.window
        };
        self.threshold = Some((self.window * 7 / 10).max(2 * mss));
        self.epoch = None;
        self.remainder = 0;
    }

    /// Excludes idle time from the curve (section 5.8).
    pub fn on_idle(&mut self, idle: Duration, rto: Duration, mss: usize) {
        if let Some(epoch) = &mut self.epoch {
            epoch.start = epoch.start + idle;
        }
        if idle > rto {
            self.window = self.window.min(INITIAL_SEGMENTS * mss);
        }
    }

    /// Rescales the window to a new MSS, keeping the number of segments.
    pub const fn on_mss_change(&mut self, before: usize, after: usize) {
        if let Some(segments) = self.window.checked_div(before) {
            self.window = segments * after;
        }
    }

    fn avoid_congestion(&mut self, now: Instant, bytes: usize, mss: usize, round_trip: Duration) {
        let mut epoch = self.epoch.unwrap_or_else(|| self.begin_epoch(now, mss));
        let window = self.window as u64;
        let bytes_wide = bytes as u64;
        // Grow by 3 * (1 - beta) / (1 + beta) = 0.529 segments per round trip. Once the estimate reaches
        // `window_prior`, grow by one segment per round trip.
        let alpha = if epoch.reno_millibytes / 1000 < self.window_prior as u64 {
            529
        } else {
            1000
        };
        epoch.reno_millibytes += alpha * bytes_wide * mss as u64 / window.max(1);
        self.epoch = Some(epoch);
        let elapsed = now.since(epoch.start);
        let reno = (epoch.reno_millibytes / 1000) as usize;
        if self.curve(&epoch, elapsed, mss) < reno {
            self.window = self.window.max(reno);
            return;
        }
        let ahead = Duration::from_nanos(elapsed.as_nanos() + round_trip.as_nanos());
        let target = self
            .curve(&epoch, ahead, mss)
            .clamp(self.window, self.window + self.window / 2);
        let credit = self.remainder + (target - self.window) as u64 * bytes_wide;
        self.window += (credit / window.max(1)) as usize;
        self.remainder = credit % window.max(1);
    }

    fn begin_epoch(&mut self, now: Instant, mss: usize) -> Epoch {
        self.window_max = self.window_max.max(self.window);
        let deficit = (self.window_max - self.window) as u128;
        // K^3 = deficit / C, in seconds and segments; 2.5e9 = 1000^3 / 0.4.
        let k_ms = cube_root(deficit * 2_500_000_000 / mss.max(1) as u128);
        Epoch {
            start: now,
            k_ms,
            reno_millibytes: self.window as u64 * 1000,
        }
    }

    /// Returns the window W(t) at the time `elapsed` after the start of the epoch.
    fn curve(&self, epoch: &Epoch, elapsed: Duration, mss: usize) -> usize {
        let t = elapsed.as_millis().min(EPOCH_MS_MAX);
        let distance = u128::from(t.abs_diff(epoch.k_ms));
        let bytes = distance * distance * distance * mss as u128 / 2_500_000_000;
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        if t < epoch.k_ms {
            self.window_max.saturating_sub(bytes)
        } else {
            self.window_max.saturating_add(bytes)
        }
    }
}

/// The cube root, rounded down.
fn cube_root(number: u128) -> u64 {
    let mut root: u64 = 0;
    for bit in (0..32).rev() {
        let tried = u128::from(root | 1 << bit);
        if tried * tried * tried <= number {
            root |= 1 << bit;
        }
    }
    root
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT: usize = 1000;

    #[test]
    fn cube_roots_are_exact() {
        for number in [0, 1, 7, 8, 26, 27, 75_000_000_000] {
            let root = u128::from(cube_root(number));
            assert!(root.pow(3) <= number && (root + 1).pow(3) > number);
        }
    }

    fn at(millis: u64) -> Instant {
        Instant::ZERO + Duration::from_millis(millis)
    }

    /// Acknowledges one full window, segment by segment.
    fn run_round(cubic: &mut Cubic, now: Instant, round_trip: Duration) -> usize {
        let segments = cubic.window() / SEGMENT;
        for _ in 0..segments {
            cubic.on_acknowledged(now, SEGMENT, SEGMENT, None, round_trip);
        }
        segments
    }

    #[test]
    fn the_curve_returns_to_the_old_window_after_k() {
        let mut cubic = Cubic::new(SEGMENT);
        cubic.set_window(100 * SEGMENT);
        cubic.on_loss(SEGMENT);
        cubic.set_window(70 * SEGMENT);
        // With a round trip this long, Reno grows more slowly than the cubic curve.
        let round_trip = Duration::from_millis(200);
        // K = cbrt(100 * 0.3 / 0.4) = 4.217 s
        for round in 0..21 {
            run_round(&mut cubic, at(200 * round), round_trip);
            assert!(cubic.window() <= 101 * SEGMENT);
        }
        assert!(cubic.window() >= 99 * SEGMENT, "{}", cubic.window());
        // At 4 s beyond K, the window has grown by another 0.4 * 64 segments.
        for round in 21..41 {
            run_round(&mut cubic, at(200 * round), round_trip);
        }
        let segments = cubic.window() / SEGMENT;
        assert!((120..=127).contains(&segments), "{segments}");
    }

    /// RFC 9438, table 1 (round trip 0.1 s, C = 0.4): average windows in segments.
    #[test]
    fn average_windows_are_those_of_the_standard() {
        for (one_in, expected) in [(100, 12), (1_000, 38), (10_000, 187), (100_000, 1_054)] {
            let mut cubic = Cubic::new(SEGMENT);
            cubic.on_loss(SEGMENT);
            let mut now = 0;
            let mut since_loss = 0;
            let mut losses = 0;
            let mut sum = 0;
            let mut rounds = 0_usize;
            while losses < 60 {
                since_loss += run_round(&mut cubic, at(now), Duration::from_millis(100));
                now += 100;
                if losses >= 20 {
                    sum += cubic.window() / SEGMENT;
                    rounds += 1;
                }
                if since_loss >= one_in {
                    since_loss -= one_in;
                    losses += 1;
                    cubic.on_loss(SEGMENT);
                    cubic.set_window(cubic.slow_start_threshold().unwrap());
                }
            }
            let average = sum / rounds;
            assert!(
                average.abs_diff(expected) * 100 <= expected * 12,
                "one in {one_in}: {average}, the standard says {expected}"
            );
        }
    }

    #[test]
    fn a_window_doubles_until_something_is_lost() {
        let mut cubic = Cubic::new(SEGMENT);
        for doubled in [20, 40, 80] {
            run_round(&mut cubic, at(0), Duration::from_millis(1));
            assert_eq!(cubic.window(), doubled * SEGMENT);
        }
        cubic.on_loss(SEGMENT);
        assert_eq!(cubic.slow_start_threshold(), Some(56 * SEGMENT));
    }

    #[test]
    fn losses_in_a_row_leave_two_segments() {
        let mut cubic = Cubic::new(SEGMENT);
        for _ in 0..40 {
            cubic.on_loss(SEGMENT);
            cubic.set_window(cubic.slow_start_threshold().unwrap());
        }
        assert_eq!(cubic.window(), 2 * SEGMENT);
    }

    #[test]
    fn large_time_jumps_do_not_overflow() {
        let mut cubic = Cubic::new(SEGMENT);
        cubic.on_loss(SEGMENT);
        cubic.set_window(1);
        for shift in 0..64 {
            let now = Instant::from_nanos(1 << shift);
            cubic.on_acknowledged(now, 1 << 20, SEGMENT, None, Duration::from_secs(100));
            cubic.set_window(cubic.window().min(1 << 30));
        }
    }
}
