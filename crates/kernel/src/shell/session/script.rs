//! Scripts: runs the lines of a file in order.
//!
//! Limits: nesting up to `SCRIPT_DEPTH_MAX`.
//! Invariants: each line is announced and authorised like a typed one; the script stops at the first failure.

use super::run::CommandExecution;
use super::{Progress, ShellSession, State};
use alloc::boxed::Box;
use alloc::string::String;
use rayos_base::fixed::Text;
use rayos_base::limits::LINE_MAX;
use rayos_base::report::{Report, Value};
use rayos_base::verdict::Verdict;

/// A running script and the suspended line that invoked it.
pub struct Script {
    text: String,
    /// Byte offset of the next line; `number` counts the lines read.
    at: usize,
    number: usize,
    lines_run: usize,
    /// The invoking line.
    caller: Box<Text<LINE_MAX>>,
    source: Box<str>,
    execution: CommandExecution,
}

impl Script {
    /// The next line that is neither blank nor a comment.
    fn next_line(&mut self) -> Option<&str> {
        loop {
            let rest = self.text.get(self.at..).filter(|rest| !rest.is_empty())?;
            let length = rest.find('\n').unwrap_or(rest.len());
            let (from, end) = (self.at, self.at + length);
            self.at = end + 1;
            self.number += 1;
            let line = self.text[from..end].trim();
            if !line.is_empty() && !line.starts_with('#') {
                self.lines_run += 1;
                return Some(self.text[from..end].trim());
            }
        }
    }
}

/// Joins a report's text lines; `None` if out of memory.
fn text_of(report: &Report) -> Option<String> {
    let block = report.block(0)?;
    let line = |row| match block.value(row, 0) {
        Value::Text(line) => line,
        _ => "",
    };
    let rows = 0..block.row_count();
    let length = rows.clone().map(|row| line(row).len() + 1).sum();
    let mut text = String::new();
    text.try_reserve_exact(length).ok()?;
    for row in rows {
        text.push_str(line(row));
        text.push('\n');
    }
    Some(text)
}

impl ShellSession {
    /// Starts the script held in the report; its result becomes the command's report.
    pub(super) fn begin_script(&mut self, execution: CommandExecution) {
        let source = self.report.command().into();
        // Never run a truncated script.
        let text = match self.report.is_truncated() {
            true => None,
            false if self.report.block_count() == 0 => Some(String::new()),
            false => text_of(&self.report),
        };
        let Some(text) = text else {
            let reason = format_args!("there is no room for this script; make it shorter");
            self.report.fail(reason);
            return self.start_printing(execution);
        };
        let caller = self.line.clone();
        self.scripts.push(Script {
            text,
            at: 0,
            number: 0,
            lines_run: 0,
            caller,
            source,
            execution,
        });
        self.run_next_line();
    }

    /// Called when a line of the innermost script has finished.
    pub(super) fn on_script_line(&mut self, verdict: Verdict) {
        match verdict {
            Verdict::Succeeded => self.run_next_line(),
            _ => self.end_script(Some("has failed")),
        }
    }

    fn run_next_line(&mut self) {
        let Some(line) = self.scripts.last_mut().and_then(Script::next_line) else {
            return self.end_script(None);
        };
        if line.len() > LINE_MAX {
            return self.end_script(Some("is too long"));
        }
        self.line.set_truncated(line);
        self.has_started_line = true;
        self.state = State::Running(Progress::default());
    }

    /// Ends the innermost script and reports its result to the invoking command.
    fn end_script(&mut self, failure: Option<&str>) {
        let Some(script) = self.scripts.pop() else {
            return;
        };
        self.line = script.caller;
        self.report.begin(&script.source);
        match failure {
            Some(reason) => self.report.fail(format_args!(
                "{}: line {} {reason}; nothing behind it was run",
                script.source, script.number
            )),
            None => {
                let lines = script.lines_run;
                self.report
                    .text("")
                    .line(format_args!("{lines} lines were run"));
            }
        }
        self.start_printing(script.execution);
    }
}
