//! Jobs get processor time beside an overloaded control loop.

use anyhow::{Result, ensure};
use rayos_tests::report::{self, Report};
use xtask::qemu::{Boot, QemuConfig};

#[test]
fn on_one_core_a_job_runs_although_the_control_loop_never_sleeps() -> Result<()> {
    let config = QemuConfig::new(Boot::Pvh).cores(1).setting("debug=1");
    let mut session = report::boot(&config)?;
    let lines = Report::query(&mut session, "debug busy")?.lines("")?;
    ensure!(lines == ["the job has run"], "{lines:?}");
    Ok(())
}
