//! `containers logs`: what a program has printed, and what it prints next.

use super::Containers;
use crate::subsystem::*;
use crate::workloads::name::Name;
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::report::Report;

const CTRL_C: u8 = 0x03;
const LINES_USUAL: usize = 20;

pub const ROWS: Rows = &[more(
    "containers",
    actions! {
        "logs" [required("NAME", Word::Text), any_number_of("OPTION", Word::Text)]
            "show what a container's program has printed; --tail LINES says how much, -f follows until Ctrl-C", AUDIT, ask(logs);
    },
)];

fn logs(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let (mut name, mut lines, mut follows) = (None, None, false);
    let count = |word: Option<&str>| {
        let count = word.and_then(|it| it.parse::<usize>().ok());
        count.ok_or_else(|| Failure::malformed(format_args!("expected NAME [-f] [--tail LINES]")))
    };
    let mut words = call.arguments.iter().copied();
    while let Some(word) = words.next() {
        match word {
            "-f" | "--follow" => follows = true,
            "-n" | "--tail" => lines = Some(count(words.next())?),
            _ if name.is_none() => name = Some(word),
            _ => lines = Some(count(Some(word))?),
        }
    }
    let name = name.ok_or_else(|| call.misses(0))?;
    let container = around.get_mut::<Containers>().find(name)?;
    let printed = &container.printed;
    if follows {
        return Ok(Then::Attach(Box::new(Follower {
            name: container.settings.name.clone(),
            seen: lines.map_or(0, |lines| printed.start_of_last(lines)),
        })));
    }
    let mut text = report.text("");
    printed.visit_lines(lines.unwrap_or(LINES_USUAL), |line| {
        text.line(line);
    });
    Ok(Then::Done)
}

struct Follower {
    name: Name,
    /// Bytes that were printed and shown.
    seen: u64,
}

impl Terminal for Follower {
    fn talk(&mut self, around: &mut Around, keys: &[u8], room: usize) -> Option<Said> {
        let container = around.get_mut::<Containers>().find(&self.name).ok()?;
        // Each byte may be the end of a line, which takes two.
        let printed = container.printed.after(&mut self.seen, room / 2);
        let is_over = !container.state.is_alive() && printed.is_empty() && room > 1;
        let is_leaving = is_over || keys.contains(&CTRL_C);
        (!is_leaving).then(|| Said {
            taken: keys.len(),
            shown: for_terminal(&printed),
        })
    }
}

/// A program cannot move the cursor, and so cannot pretend to be the shell.
fn for_terminal(printed: &[u8]) -> Vec<u8> {
    let mut shown = Vec::with_capacity(printed.len());
    for byte in printed {
        match byte {
            b'\n' => shown.extend(b"\r\n"),
            b'\t' => shown.push(b'\t'),
            byte if byte.is_ascii_control() => {}
            byte => shown.push(*byte),
        }
    }
    shown
}
