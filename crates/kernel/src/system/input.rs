//! `input`: events from mice, tablets and touch screens.

use super::Lookup;
use crate::observe::Observer;
use crate::subsystem::*;
use rayos_base::input::event;
use rayos_base::report::Report;
use rayos_base::report::Value;

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Machine,
    "input",
    "show events from mice, tablets and touch screens",
    "Key presses go to the console and are not shown here.",
    actions! {
        "status" [] "count the events", READ_ONLY, read_only(status);
        "events" [] "list the newest events", READ_ONLY, read_only(events);
    },
)
.with_examples(&["input events"])];

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let queue = &cx.get::<Observer>().pointers;
    report
        .fields("input")
        .count("keys_without_console", queue.keys)
        .count("pointer", queue.pointer)
        .count("touch", queue.touch)
        .count("dropped", queue.events.dropped_count())
        .count("waiting", queue.events.len() as u64);
    Ok(())
}

/// Lists the input events, oldest first.
fn events(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("events", columns![device kind code value]);
    for input in cx.get::<Observer>().pointers.events.iter() {
        let kind = match input.kind {
            event::EV_KEY => "button",
            event::EV_REL => "move",
            _ => "place",
        };
        table.row(cells! {
            format_args!("{}", input.class()), kind, u32::from(input.code),
            Value::Signed(input.value.into())
        });
    }
    Ok(())
}
