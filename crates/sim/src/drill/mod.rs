//! `cargo xtask drill` and `train`: failure prediction in simulated kernels.

pub mod detection;
pub mod programs;
pub mod recovery;
pub mod rig;
pub mod series;

use rayos_base::report::{Report, Value};

/// Runs the failure drill. If `is_long` is set, performs three times as many runs.
pub fn run_failure_drill(is_long: bool) -> Result<Report, String> {
    let runs = detection::RUNS_PER_ROUND * if is_long { 3 } else { 1 };
    let mut report = Report::new();
    detection::measure_detection(&mut report, runs)?;
    recovery::measure_recovery(&mut report, runs)?;
    Ok(report)
}

/// Runs the crash drill. If `is_long` is set, simulates a week instead of a day.
pub fn run_crash_drill(is_long: bool) -> Result<Report, String> {
    let mut report = Report::new();
    recovery::measure_long_run(&mut report, if is_long { 7 } else { 1 })?;
    Ok(report)
}

fn verdict(is_met: bool) -> Value<'static> {
    Value::Text(if is_met { "met" } else { "missed" })
}
