//! Scores failure prediction, and trains the models on separate seeds.

use super::rig::{self, CurveShape, DrillFault, DrillPlan, DrillRecord};
use rayos_anomaly::health::signals::ModelFamily;
use rayos_anomaly::health::watch::{
    FEATURE_COUNT, FEATURE_LABELS, FIXED_ONE, FeatureWeights, SignalFeatures,
};
use rayos_base::report::{Report, Value};
use rayos_base::time::Duration;
use rayos_base::{cells, columns};
use std::fmt::Write;
use std::ops::Range;

pub const GRADUAL_FAULTS: [DrillFault; 7] = [
    DrillFault::ContainerLeak,
    DrillFault::KernelLeak,
    DrillFault::Files,
    DrillFault::Heat,
    DrillFault::SlowDisk,
    DrillFault::DiskErrors,
    DrillFault::PacketLoss,
];
/// The number of runs per fault that is needed to cover both the failing and the benign forms evenly.
pub const RUNS_PER_ROUND: u64 = 30;
/// The runs used for training. They do not overlap the drill's runs, which begin at 0.
const TRAINING_RUNS: Range<u64> = 30_000..30_000 + RUNS_PER_ROUND;
/// How long before a failure a warning should come. A later warning counts as late, and an earlier one counts as a
/// false alarm.
const LEAD_SECONDS: Range<u64> = 30..600;
/// The models predict whether a failure follows within this time.
const HORIZON_SECONDS: u64 = 180;

const SIZE: usize = FEATURE_COUNT + 1;
const ROUNDS: usize = 25;
/// The ridge penalty, which keeps the weights finite when the examples are separable.
const RIDGE: f64 = 0.05;

/// Plans one run. Runs alternate between failing and benign.
pub fn plan_run(fault: DrillFault, run: u64) -> DrillPlan {
    let forms: &[CurveShape] = if run.is_multiple_of(2) {
        &CurveShape::FAILING
    } else {
        &CurveShape::BENIGN
    };
    DrillPlan {
        fault,
        form: forms[run as usize / 2 % forms.len()],
        seed: run << 8 | fault as u64,
        recover: "off",
        is_curable: false,
    }
}

#[derive(Default)]
pub struct DetectionStats {
    pub failures: u64,
    /// The time from the warning to the failure, for each failure that was predicted.
    pub leads: Vec<u64>,
    pub false_alarms: u64,
    /// Number of benign runs.
    benign: u64,
    benign_alarms: u64,
    benign_seconds: u64,
}

impl DetectionStats {
    pub fn add_run(&mut self, fault: DrillFault, record: &DrillRecord) {
        let lead = |at: u64| record.seconds.saturating_sub(at);
        let is_true = |at: u64| record.has_failed && lead(at) < LEAD_SECONDS.end;
        let alarms = record.warnings.iter().filter(|it| !is_true(it.0)).count() as u64;
        let first = record
            .warnings
            .iter()
            .find(|it| is_true(it.0) && it.1 == fault.signal());
        self.leads.extend(first.map(|it| lead(it.0)));
        self.false_alarms += alarms;
        if record.has_failed {
            self.failures += 1;
        } else {
            self.benign += 1;
            self.benign_alarms += alarms;
            self.benign_seconds += record.seconds;
        }
    }

    pub fn timely_warning_count(&self) -> u64 {
        self.leads
            .iter()
            .filter(|lead| LEAD_SECONDS.contains(lead))
            .count() as u64
    }

    fn alarms_a_day(&self) -> Option<u64> {
        (self.benign_alarms * 86_400 + self.benign_seconds / 2).checked_div(self.benign_seconds)
    }
}

pub fn measure_detection(report: &mut Report, runs: u64) -> Result<(), String> {
    let mut faults = GRADUAL_FAULTS.map(|it| (it.signal().name(), DetectionStats::default()));
    let mut forms = CurveShape::BENIGN.map(|it| (it, DetectionStats::default()));
    let mut all = DetectionStats::default();
    for (fault, (_, own)) in GRADUAL_FAULTS.into_iter().zip(&mut faults) {
        for plan in (0..runs).map(|run| plan_run(fault, run)) {
            let record = rig::run(plan)?;
            let form = forms
                .iter_mut()
                .filter(|it| it.0 == plan.form)
                .map(|it| &mut it.1);
            form.chain([&mut *own, &mut all])
                .for_each(|it| it.add_run(fault, &record));
        }
    }

    let columns =
        columns![signal failures recall_ratio precision_ratio median_lead_ns false_alarms goal];
    let mut table = report.table(
        "failures predicted 30 s ahead; the goal is 80% at a precision of 80%",
        columns,
    );
    for (name, mut it) in faults.into_iter().chain([("all", all)]) {
        it.leads.sort_unstable();
        let warned = it.leads.len() as u64;
        let lead = it.leads.get(it.leads.len() / 2);
        let is_met =
            5 * it.timely_warning_count() >= 4 * it.failures && warned >= 4 * it.false_alarms;
        let ratio = |of, to| Value::Ratio { of, to };
        table.row(cells! {
            name, it.failures, ratio(it.timely_warning_count(), it.failures), ratio(warned, warned + it.false_alarms),
            lead.map(|it| Duration::from_secs(*it)), it.false_alarms, super::verdict(is_met)
        });
    }

    let mut table = report.table(
        "benign runs",
        columns![curve runs time_ns false_alarms a_day],
    );
    for (form, it) in forms {
        let time = Duration::from_secs(it.benign_seconds);
        table.row(cells! { form.name(), it.benign, time, it.benign_alarms, it.alarms_a_day() });
    }
    Ok(())
}

/// Trains the models, and returns the text of the kernel's `weights.rs`.
pub fn train() -> Result<String, String> {
    let mut text = String::from(
        "//! Weights of the failure prediction models, written by `cargo xtask train`.\n//!\n\
         //! A feature at its maximum adds its weight, divided by 100, to the log-odds of a failure.\n\n\
         use super::watch::FeatureWeights;\n",
    );

    for (name, family) in [
        ("FILLING", ModelFamily::Filling),
        ("DEGRADING", ModelFamily::Degrading),
    ] {
        let mut examples = Vec::new();
        for fault in GRADUAL_FAULTS
            .into_iter()
            .filter(|it| it.signal().family() == Some(family))
        {
            for run in TRAINING_RUNS {
                let record = rig::run(plan_run(fault, run))?;
                let fails_soon = |at| record.has_failed && record.seconds - at <= HORIZON_SECONDS;
                examples.extend(
                    record
                        .features
                        .iter()
                        .map(|(at, features)| (*features, fails_soon(*at))),
                );
            }
        }

        let count = examples.len();
        let failing = examples.iter().filter(|it| it.1).count();
        // Writing to a string cannot fail.
        let _ = writeln!(
            text,
            "\n/// Weights fitted to {count} samples, of which {failing} preceded a failure."
        );
        let _ = writeln!(text, "#[rustfmt::skip]");
        let _ = writeln!(text, "pub(super) const {name}: FeatureWeights = [");
        for (weight, (feature, meaning)) in fit_weights(&examples)
            .into_iter()
            .zip([("bias", "always")].into_iter().chain(FEATURE_LABELS))
        {
            let _ = writeln!(text, "    {weight:5}, // {feature}: {meaning}");
        }
        text.push_str("];\n");
    }
    Ok(text)
}

/// Fits the weights. Each example pairs its features with whether a failure followed.
pub fn fit_weights(examples: &[(SignalFeatures, bool)]) -> FeatureWeights {
    let mut weights = [0.0; SIZE];
    for _ in 0..ROUNDS {
        // The Hessian, with the gradient as its last column.
        let mut system = [[0.0; SIZE + 1]; SIZE];
        for (index, row) in system.iter_mut().enumerate() {
            row[index] = RIDGE;
            row[SIZE] = -RIDGE * weights[index];
        }
        for (features, has_failed) in examples {
            let inputs: [f64; SIZE] = std::array::from_fn(|index| match index {
                0 => 1.0,
                _ => features[index - 1] as f64 / FIXED_ONE as f64,
            });
            let logit: f64 = inputs.iter().zip(weights).map(|(x, w)| x * w).sum();
            let chance = 1.0 / (1.0 + (-logit).exp());
            for (row, input) in system.iter_mut().zip(inputs) {
                for (cell, other) in row.iter_mut().zip(inputs) {
                    *cell += chance * (1.0 - chance) * input * other;
                }
                row[SIZE] += (f64::from(*has_failed) - chance) * input;
            }
        }
        for (weight, step) in weights.iter_mut().zip(solve(system)) {
            *weight += step;
        }
    }
    weights.map(|weight| (weight * 100.0).round() as i64)
}

/// Solves the system by Gauss-Jordan elimination. The matrix is positive definite, so no pivoting is needed.
fn solve(mut system: [[f64; SIZE + 1]; SIZE]) -> [f64; SIZE] {
    for index in 0..SIZE {
        let pivot = system[index].map(|cell| cell / system[index][index]);
        for row in &mut system {
            let factor = row[index];
            for (cell, own) in row.iter_mut().zip(pivot) {
                *cell -= factor * own;
            }
        }
        system[index] = pivot;
    }
    system.map(|row| row[SIZE])
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_anomaly::health::watch::confidence;

    #[test]
    fn the_kernels_confidence_is_the_share_of_examples_that_failed() {
        let low = [0; FEATURE_COUNT];
        let high = [FIXED_ONE; FEATURE_COUNT];
        let examples: Vec<_> = (0..1000)
            .flat_map(|index| [(low, index % 10 == 0), (high, index % 5 != 0)])
            .collect();
        let weights = fit_weights(&examples);
        assert!((confidence(&weights, &low) - 1000).abs() < 100);
        assert!((confidence(&weights, &high) - 8000).abs() < 100);
    }
}
