//! `containers logs`: shows or follows a program's output.

use super::record::listed_name;
use super::{Containers, Lookup};
use crate::subsystem::*;
use crate::workloads::name::Name;
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::report::Report;
use rayos_editor::plain_text::PlainTextFilter;

const CTRL_C: u8 = 0x03;
const DEFAULT_LINES: usize = 20;
const LOST_NOTICE: &[u8] = b"\r\nrayos: output was lost, because it was read too slowly\r\n";
const TAIL: Argument = optional(
    "LINES",
    ArgumentKind::Number {
        min: 0,
        max: 1_000_000,
    },
)
.named("--tail");

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "containers",
    actions! {
        "logs" [required("NAME", ArgumentKind::Text), TAIL, flag("--follow")]
            "show a container's output; --follow goes on until Ctrl-C", AUDIT, read_only_async(logs);
    },
)];

fn logs(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let name = listed_name(cx, call.arguments[0]);
    let follows = call.text(2).is_some();
    let lines = call.number(1).map(|it| it as usize);
    let container = cx.get_mut::<Containers>().table.find(&name)?;
    let output = &container.stdout;
    if follows {
        return Ok(CommandOutcome::Attach(Box::new(Follower {
            name: container.settings.name.clone(),
            offset: output.tail_offset(lines.unwrap_or(usize::MAX)),
            plain: PlainTextFilter::default(),
        })));
    }
    let mut text = report.text("");
    output.visit_lines(lines.unwrap_or(DEFAULT_LINES), |line| {
        text.line(line);
    });
    Ok(CommandOutcome::Done)
}

struct Follower {
    name: Name,
    /// Offset of the next output byte to show.
    offset: u64,
    plain: PlainTextFilter,
}

impl Terminal for Follower {
    fn exchange(
        &mut self,
        cx: &mut KernelContext,
        keys: &[u8],
        capacity: usize,
    ) -> Option<TerminalOutput> {
        let container = cx.get_mut::<Containers>().table.find(&self.name).ok()?;
        let has_lost = self.offset < container.stdout.first_offset();
        let notice = if has_lost { LOST_NOTICE } else { &[] };
        let Some(capacity) = capacity.checked_sub(notice.len()) else {
            return Some(TerminalOutput {
                consumed: 0,
                output: Vec::new(),
            });
        };
        let count = capacity / PlainTextFilter::EXPANSION_MAX;
        let output = container.stdout.read_from(&mut self.offset, count);
        let is_over = !container.state.is_alive() && output.is_empty() && count > 0;
        if is_over || keys.contains(&CTRL_C) {
            return None;
        }
        let text = self.plain.filter(&output).replace('\n', "\r\n");
        Some(TerminalOutput {
            consumed: keys.len(),
            output: [notice, text.as_bytes()].concat(),
        })
    }
}
