//! `uptime`: how long the kernel has been running, and how it was booted.

use crate::subsystem::*;
use rayos_base::report::Report;
use rayos_base::time::Instant;
use rayos_base::wall_time::WallTime;

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Machine,
    "uptime",
    "show how long the kernel has been running",
    "",
    &[sole_action(&[], READ_ONLY, read_only(run))],
)
.with_examples(&["uptime"])];

fn run(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let tick = &cx.tick;
    let started = cx.clock.at(Instant::ZERO);
    let started = started.map(WallTime::text);
    report
        .fields("uptime")
        .value("started", started.as_deref())
        .value("uptime_ns", cx.now().as_nanos())
        .value("ready_at_ns", tick.ready_at)
        .text("boot", cx.boot_view().path)
        .count("ticks", tick.ticks);
    Ok(())
}
