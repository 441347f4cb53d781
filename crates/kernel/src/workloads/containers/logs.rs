//! `containers logs`: shows or follows a program's output.

use super::Containers;
use crate::subsystem::*;
use crate::workloads::name::Name;
use alloc::boxed::Box;
use rayos_base::report::Report;
use rayos_editor::plain_text::PlainTextFilter;

const CTRL_C: u8 = 0x03;
const DEFAULT_LINES: usize = 20;

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "containers",
    actions! {
        "logs" [required("NAME", ArgumentKind::Text), any_number_of("OPTION", ArgumentKind::Text)]
            "show what a container's program has printed; --tail LINES says how much, -f follows until Ctrl-C", AUDIT, read_only_async(logs);
    },
)];

fn logs(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let (mut name, mut lines, mut follows) = (None, None, false);
    let count = |argument: Option<&str>| {
        let count = argument.and_then(|it| it.parse::<usize>().ok());
        count.ok_or_else(|| Failure::malformed(format_args!("expected NAME [-f] [--tail LINES]")))
    };
    let mut arguments = call.arguments.iter().copied();
    while let Some(argument) = arguments.next() {
        match argument {
            "-f" | "--follow" => follows = true,
            "-n" | "--tail" => lines = Some(count(arguments.next())?),
            _ if name.is_none() => name = Some(argument),
            _ => lines = Some(count(Some(argument))?),
        }
    }
    let name = name.ok_or_else(|| call.missing_argument(0))?;
    let container = cx.get_mut::<Containers>().table.find(name)?;
    let output = &container.stdout;
    if follows {
        return Ok(CommandOutcome::Attach(Box::new(Follower {
            name: container.settings.name.clone(),
            offset: lines.map_or(0, |lines| output.tail_offset(lines)),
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
        let count = capacity / PlainTextFilter::EXPANSION_MAX;
        let output = container.stdout.read_from(&mut self.offset, count);
        let is_over = !container.state.is_alive() && output.is_empty() && count > 0;
        let is_leaving = is_over || keys.contains(&CTRL_C);
        (!is_leaving).then(|| TerminalOutput {
            consumed: keys.len(),
            output: self.plain.filter(&output).replace('\n', "\r\n").into(),
        })
    }
}
