//! `containers logs`: shows or follows a program's output.

use super::Containers;
use crate::subsystem::*;
use crate::workloads::name::Name;
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::report::Report;

const CTRL_C: u8 = 0x03;
const DEFAULT_LINES: usize = 20;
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
    let (name, follows) = (call.arguments[0], call.text(2).is_some());
    let lines = call.number(1).map(|it| it as usize);
    let container = cx.get_mut::<Containers>().table.find(name)?;
    let output = &container.stdout;
    if follows {
        return Ok(CommandOutcome::Attach(Box::new(Follower {
            name: container.settings.name.clone(),
            offset: lines.map_or(0, |lines| output.tail_offset(lines)),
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
}

impl Terminal for Follower {
    fn exchange(
        &mut self,
        cx: &mut KernelContext,
        keys: &[u8],
        capacity: usize,
    ) -> Option<TerminalOutput> {
        let container = cx.get_mut::<Containers>().table.find(&self.name).ok()?;
        // Read only half the capacity, because any byte may be a newline, which expands to two bytes.
        let output = container.stdout.read_from(&mut self.offset, capacity / 2);
        let is_over = !container.state.is_alive() && output.is_empty() && capacity > 1;
        let is_leaving = is_over || keys.contains(&CTRL_C);
        (!is_leaving).then(|| TerminalOutput {
            consumed: keys.len(),
            output: for_terminal(&output),
        })
    }
}

/// Strips control characters, so that a program cannot move the cursor and impersonate the shell.
fn for_terminal(output: &[u8]) -> Vec<u8> {
    let mut shown = Vec::with_capacity(output.len());
    for byte in output {
        match byte {
            b'\n' => shown.extend(b"\r\n"),
            b'\t' => shown.push(b'\t'),
            byte if byte.is_ascii_control() => {}
            byte => shown.push(*byte),
        }
    }
    shown
}
