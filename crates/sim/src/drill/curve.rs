//! The level of a fault over time, as a fraction of its limit.
//!
//! The benign curves are meant to be hard: some begin exactly like failures.

use rayos_base::prng::Prng;

/// Delay before a curve begins, so that the node sees a baseline.
const QUIET_SECONDS: u64 = 60;
/// Time that a benign run continues after its curve.
const AFTER_SECONDS: u64 = 300;

rayos_base::named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum Form {
        Linear => "linear",
        Accelerating => "accelerating",
        /// Rises for a while, pauses, and rises again.
        Stairs => "stairs",
        Steady => "steady",
        /// Short jumps up and back.
        Bursts => "bursts",
        /// Rises and is cleaned up, again and again.
        Sawtooth => "sawtooth",
        /// Approaches a level below the limit, like a cache warming up.
        Saturating => "ramp that levels off",
        /// Rises like `Linear`, and stops without notice.
        Stopping => "ramp that stops",
    }
}

impl Form {
    pub const FAILING: [Self; 3] = [Self::Linear, Self::Accelerating, Self::Stairs];
    pub const BENIGN: [Self; 5] = [
        Self::Steady,
        Self::Bursts,
        Self::Sawtooth,
        Self::Saturating,
        Self::Stopping,
    ];

    pub fn is_failing(self) -> bool {
        Self::FAILING.contains(&self)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Curve {
    pub form: Form,
    base: f64,
    /// The level at which a failing curve causes the failure.
    top: f64,
    /// Duration of the rise, in seconds.
    span: f64,
    /// Period of stairs, bursts and sawtooth, in seconds.
    period: f64,
}

impl Curve {
    /// Draws a random curve. With `is_hard`, the resource fails when full; otherwise the level starts near 0 and fails
    /// at a random level of 60% or more.
    pub fn draw(form: Form, is_hard: bool, prng: &mut Prng) -> Self {
        let mut between =
            |low: f64, high: f64| low + (high - low) * prng.below(1000) as f64 / 1000.0;
        let (base, failing, benign) = match is_hard {
            true => (between(0.05, 0.45), 1.0, between(0.5, 0.95)),
            false => (between(0.0, 0.04), between(0.6, 1.2), between(0.15, 0.7)),
        };
        Self {
            form,
            base,
            top: if form.is_failing() { failing } else { benign },
            // Log-uniform between 2 and 30 minutes.
            span: 120.0 * 15_f64.powf(between(0.0, 1.0)),
            period: between(40.0, 160.0),
        }
    }

    /// Time until the failure, or the length of a benign run.
    pub fn seconds(&self) -> u64 {
        let after = if self.form.is_failing() {
            0
        } else {
            AFTER_SECONDS
        };
        QUIET_SECONDS + self.span.ceil() as u64 + after
    }

    pub fn level(&self, second: u64) -> f64 {
        let time = second.saturating_sub(QUIET_SECONDS) as f64;
        let (done, cycles) = ((time / self.span).min(1.0), time / self.period);
        let share = match self.form {
            Form::Linear | Form::Stopping => done,
            Form::Accelerating => ((3.0 * done).exp() - 1.0) / (3_f64.exp() - 1.0),
            Form::Stairs => {
                let stairs = (self.span / self.period).ceil();
                let at = done * stairs;
                (at.floor() + (2.0 * at.fract() - 1.0).max(0.0)) / stairs
            }
            Form::Steady => 0.0,
            Form::Bursts => f64::from(cycles.fract() > 0.8),
            Form::Sawtooth => (cycles / 2.0).fract(),
            Form::Saturating => 1.0 - (-4.0 * time / self.span).exp(),
        };
        self.base + (self.top - self.base) * share
    }
}
