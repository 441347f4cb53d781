//! `uptime`: how long the kernel has been running, and how it was booted.

use crate::subsystem::*;
use rayos_base::report::Report;
use rayos_base::time::Instant;
use rayos_base::wall_time::WallTime;

pub const ROWS: Rows = &[command(
    Group::Machine,
    "uptime",
    "show how long the kernel has been running",
    "",
    &[only(&[], LOOK, look(run))],
)];

fn run(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let tick = &around.tick;
    let started = around.clock.at(Instant::ZERO);
    let started = started.map(WallTime::text);
    report
        .fields("uptime")
        .value("started", started.as_deref())
        .value("uptime_ns", around.now().as_nanos())
        .value("ready_at_ns", tick.ready_at)
        .text("boot", around.boot().path)
        .count("ticks", tick.ticks);
    Ok(())
}
