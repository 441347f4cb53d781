//! `irq`: interrupt counts by source.

use crate::subsystem::*;
use rayos_base::report::Report;
use rayos_base::report::Value;

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Machine,
    "irq",
    "show interrupt and exception counts by source",
    "",
    &[sole_action(&[], READ_ONLY, read_only(run))],
)
.with_examples(&["irq"])];

fn run(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let undelivered = cx.interrupts().undelivered;
    report
        .fields("inter-processor interrupts")
        .count("undelivered", undelivered);
    let mut table = report.table("interrupts", columns![vector source line core count]);
    for source in &cx.interrupts().sources {
        let line = source.line.map_or(Value::Text("none"), Value::from);
        let core = source.core.map_or(Value::Text("all"), Value::from);
        table.row(cells! { source.vector, source.source, line, core, source.count });
    }
    Ok(())
}
