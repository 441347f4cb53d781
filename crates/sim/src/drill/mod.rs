//! `cargo xtask drill` and `train`: failures and benign runs in whole kernels, and what foresight makes of them.

pub mod curve;
pub mod detection;
mod fit;
pub mod programs;
pub mod recovery;
pub mod rig;
pub mod series;
mod traffic;

use rayos_base::report::{Report, Value};

/// The long form has three times the runs.
pub fn failures(is_long: bool) -> Result<Report, String> {
    let runs = detection::ROUND * if is_long { 3 } else { 1 };
    let mut report = Report::new();
    detection::measure(&mut report, runs)?;
    recovery::measure(&mut report, runs)?;
    Ok(report)
}

/// The long form has a week instead of a day.
pub fn crashes(is_long: bool) -> Result<Report, String> {
    let mut report = Report::new();
    recovery::measure_long_run(&mut report, if is_long { 7 } else { 1 })?;
    Ok(report)
}

fn verdict(is_met: bool) -> Value<'static> {
    Value::Text(if is_met { "met" } else { "missed" })
}
