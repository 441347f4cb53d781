//! `cargo xtask drill` and `train`: failures and benign runs in whole kernels, and what foresight makes of them.

pub mod curve;
pub mod detection;
mod fit;
pub mod programs;
pub mod recovery;
pub mod rig;
pub mod series;
mod traffic;

use rayos_kernel::base::report::{Report, Value};

/// The long form has three times the runs, and a week instead of a day.
pub fn report(is_long: bool) -> Result<Report, String> {
    let (rounds, days) = if is_long { (3, 7) } else { (1, 1) };
    let mut report = Report::new();
    detection::measure(&mut report, rounds * detection::ROUND)?;
    recovery::measure(&mut report, rounds * detection::ROUND)?;
    recovery::measure_long_run(&mut report, days)?;
    Ok(report)
}

fn verdict(is_met: bool) -> Value<'static> {
    Value::Text(if is_met { "met" } else { "missed" })
}
