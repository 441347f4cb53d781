//! Jobs get processor time beside an overloaded control loop.

use anyhow::{Result, ensure};
use rayos_tests::report::{self, Report};
use xtask::qemu::{Boot, QemuConfig};
use xtask::session::Session;

#[test]
fn on_one_core_a_job_runs_although_the_control_loop_never_sleeps() -> Result<()> {
    let config = QemuConfig::new(Boot::Pvh).cores(1).setting("debug=1");
    let mut session = report::boot(&config)?;
    // Waits for the hash of the kernel, which is the first job and takes seconds.
    Report::query(&mut session, "selftest jobs --seconds 1")?;
    check_job_runs(&mut session)?;
    // From here on, the task's thread runs the kernel's jobs instead of the workers.
    Report::query(&mut session, "rt create jobs --tenant 0 --policy share")?;
    check_job_runs(&mut session)
}

fn check_job_runs(session: &mut Session) -> Result<()> {
    let lines = Report::query(session, "debug busy")?.lines("")?;
    ensure!(lines == ["the job has run"], "{lines:?}");
    Ok(())
}
