//! `limits`: the capacity of every table, and how much is in use.

use crate::cmdline::capacity::Capacity;
use crate::subsystem::*;
use rayos_base::report::Report;

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Observe,
    "limits",
    "show the capacity of every table and how much is in use",
    "Where use is not counted, it is unknown.",
    &[sole_action(&[], READ_ONLY, read_only(run))],
)
.with_examples(&["limits | match STORE"])];

fn run(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let usages = cx.usages();
    let mut table = report.table(
        "limits",
        columns![name value used high_water refused reason],
    );
    for limit in cx.limits() {
        let usage = usages.iter().find(|usage| usage.name == limit.name);
        let value = Capacity::parse(limit.name).map_or(limit.value, |it| cx.capacity(it));
        table.row(&[
            limit.name.into(),
            // Some tables grow with the machine's memory, up to the limit.
            usage.map_or(value as u64, |usage| usage.capacity).into(),
            usage.and_then(|usage| usage.used).into(),
            usage.and_then(|usage| usage.high_water).into(),
            usage.and_then(|usage| usage.refused).into(),
            limit.reason.trim().into(),
        ]);
    }
    Ok(())
}
