//! `threads`: the threads with their CPU time and stacks.

use crate::subsystem::*;
use rayos_base::report::Report;

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Machine,
    "threads",
    "show the threads with their state, CPU time and stacks",
    "",
    &[sole_action(&[], READ_ONLY, read_only(run))],
)
.with_examples(&["threads | sort priority desc | limit 3"])];

fn run(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table(
        "threads",
        columns![
            id name state priority core pinned run_time_ns switches stack_bytes
            stack_high_water_bytes
        ],
    );
    for thread in &cx.threads().threads {
        table.row(cells! {
            thread.id, thread.name.as_str(), thread.state, thread.priority, thread.core,
            thread.is_pinned, thread.run_time, thread.switches, thread.stack_bytes,
            thread.stack_high_water_bytes
        });
    }
    Ok(())
}
