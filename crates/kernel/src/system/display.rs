//! `display`: the size of the virtual display, and its update counters.

use crate::subsystem::*;
use rayos_base::report::Report;

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Machine,
    "display",
    "show the size of the virtual display and its update counters",
    "",
    &[sole_action(&[], READ_ONLY, read_only(run))],
)
.with_examples(&["display"])];

fn run(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let view = cx
        .snapshot
        .display
        .ok_or("no active virtual display; see device list")?;
    report
        .fields("display")
        .value("width", view.width)
        .value("height", view.height)
        .value("columns", view.columns)
        .value("rows", view.rows)
        .count("resizes", view.resizes)
        .count("rectangles_shown", view.rectangles)
        .count("pixels_shown", view.pixels);
    Ok(())
}
