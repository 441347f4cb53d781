//! A session's output: its buffer, reports, paging and notices.

use super::frontend::CLEAR_SCREEN;
use super::run::CommandExecution;
use super::{CHUNK, DRAIN_TIMEOUT, ERASE_BELOW, OUTPUT_RESERVE, Progress, ShellSession, State};
use crate::cmdline::{BootView, VERSION};
use alloc::boxed::Box;
use core::fmt::{self, Write};
use rayos_base::console::Console;
use rayos_base::fixed::Queue;
use rayos_base::limits::LOG_TEXT_MAX;
use rayos_base::log::{Level, Log};
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_base::verdict::Verdict;
use rayos_shell::keys::Key;
use rayos_shell::limits::SESSION_OUTPUT_BYTES;
use rayos_shell::line::TerminalWriter;
use rayos_shell::pager::{Pager, PagerOutcome, STEP_OUTPUT_MAX};
use rayos_shell::render::{EscapedText, RenderMode};

/// Erases the rest of the row.
const ERASE_REST: &str = "\x1b[K";

const RECORDS_PER_STEP: usize = 8;
/// The maximum number of bytes printed for one log record, assuming that every byte is escaped.
const RECORD_BYTES_MAX: usize = 64 + LOG_TEXT_MAX * "\\u{ff}".len();
/// Output space required by `LogNotices::show`.
pub(super) const NOTICE_BYTES_MAX: usize = RECORDS_PER_STEP * RECORD_BYTES_MAX;

/// A queue of output bytes. Bytes that do not fit are dropped and counted.
pub(super) struct SessionOutput {
    queue: Box<Queue<u8, SESSION_OUTPUT_BYTES>>,
    /// Whether lines end in CR LF.
    is_terminal: bool,
    /// Whether responses are framed by control bytes.
    pub has_frames: bool,
    /// Text inserted before each line ending while the screen is being overwritten.
    line_end: &'static str,
    refused: u64,
}

impl SessionOutput {
    pub(super) fn new(is_terminal: bool) -> Self {
        Self {
            queue: Box::new(Queue::new()),
            is_terminal,
            has_frames: !is_terminal,
            line_end: "",
            refused: 0,
        }
    }

    /// Selects between overwriting the screen and appending to it.
    pub(super) fn set_overpainting(&mut self, is_overpainting: bool) {
        self.line_end = if is_overpainting { ERASE_REST } else { "" };
    }

    /// The raw queue, for editors that produce terminal output themselves.
    pub(super) fn queue(&mut self) -> &mut Queue<u8, SESSION_OUTPUT_BYTES> {
        &mut self.queue
    }

    pub(super) fn space(&self) -> usize {
        self.queue.free_space()
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns the maximum number of bytes that `push_lines` produces for `length` bytes of text.
    pub(super) const fn output_bytes_max(length: usize) -> usize {
        // In the worst case, every byte is a line feed.
        length * (ERASE_REST.len() + "\r\n".len())
    }

    /// Adds bytes as they are.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        let pushed = self.queue.push_partial(bytes);
        self.refused += (bytes.len() - pushed) as u64;
    }

    pub(super) fn push_frame(&mut self, bytes: &[u8]) {
        if self.has_frames {
            self.push(bytes);
        }
    }

    /// Adds text, converting line feeds to this console's line ending.
    pub(super) fn push_lines(&mut self, text: &[u8]) {
        for (index, line) in text.split(|byte| *byte == b'\n').enumerate() {
            if index > 0 {
                self.push(self.line_end.as_bytes());
                self.push(if self.is_terminal { b"\r\n" } else { b"\n" });
            }
            self.push(line);
        }
    }

    /// Writes as much as the console accepts.
    pub(super) fn send(&mut self, console: &mut dyn Console) {
        while !self.queue.is_empty() && console.write_space() > 0 {
            let taken = console.write(self.queue.front_slice());
            self.queue.skip(taken);
            if taken == 0 {
                return;
            }
        }
    }

    /// Discards unsent output.
    pub(super) fn clear(&mut self) {
        self.queue.clear();
    }

    pub(super) fn usage(&self) -> Usage {
        let level = self.queue.occupancy("SESSION_OUTPUT_BYTES");
        level.refused(self.refused)
    }
}

impl ShellSession {
    pub(super) fn has_space_to_print(&self) -> bool {
        self.output.space() >= SessionOutput::output_bytes_max(CHUNK) + OUTPUT_RESERVE
    }

    /// Renders the next chunk of the report if the output has room. Enters the next state when the report is complete.
    pub(super) fn print(&mut self, now: Instant, execution: CommandExecution) -> bool {
        if self.is_interrupted {
            self.stop();
            return true;
        }
        if self.renderer.is_done() {
            self.on_printed(now, execution);
            return true;
        }
        let has_space = self.has_space_to_print();
        if has_space {
            let mut chunk = [0; CHUNK];
            let count = self.renderer.render(&self.report, &mut chunk);
            self.output.push_lines(&chunk[..count]);
        }
        self.state = State::Printing(execution);
        has_space
    }

    pub(super) fn on_printed(&mut self, now: Instant, execution: CommandExecution) {
        let progress = execution.progress;
        let verdict = progress.verdict.and(match self.report.error() {
            Some(_) => execution.on_failure,
            None => Verdict::Succeeded,
        });

        if let Some(period) = execution.watch {
            self.output.set_overpainting(false);
            self.output.push(ERASE_BELOW);
            self.state = State::Waiting {
                progress,
                until: now + period,
            };
            return;
        }

        if let Some(deferred) = execution.deferred {
            self.end_response(verdict);
            self.state = State::Draining {
                deferred,
                deadline: now + DRAIN_TIMEOUT,
            };
            return;
        }

        self.is_paging = execution.paging.unwrap_or(self.is_paging);
        if execution.is_clearing && self.frontend.is_terminal() {
            self.output.push(CLEAR_SCREEN);
        }
        self.state = State::Running(Progress {
            command: progress.command + 1,
            verdict,
            is_repeat: false,
        });
    }

    /// Returns a pager if the report is too long for the terminal. Returns `None` while input is pending, because
    /// type-ahead and pasted text are not meant for the pager.
    pub(super) fn pager_for(
        &self,
        mode: RenderMode,
        execution: &CommandExecution,
    ) -> Option<Box<Pager>> {
        let size = self.frontend.size().filter(|_| self.is_paging)?;
        let is_pageable =
            mode != RenderMode::Json && execution.watch.is_none() && execution.deferred.is_none();
        let has_nothing_queued = self.scripts.is_empty() && !self.has_input();
        if !is_pageable || !has_nothing_queued {
            return None;
        }
        Pager::new(&self.report, mode, size).map(Box::new)
    }

    pub(super) fn has_space_to_page(&self) -> bool {
        self.output.space() >= STEP_OUTPUT_MAX
    }

    /// Draws as much as fits in the output, then handles a key.
    pub(super) fn page(
        &mut self,
        now: Instant,
        execution: CommandExecution,
        mut pager: Box<Pager>,
    ) -> bool {
        if self.is_interrupted {
            self.stop();
            return true;
        }
        while pager.is_drawing() && self.has_space_to_page() {
            pager.draw(&self.report, &mut TerminalWriter::new(self.output.queue()));
        }
        let key = if pager.is_drawing() {
            None
        } else {
            self.take_key(now)
        };
        if let Some(key) = key {
            let writer = &mut TerminalWriter::new(self.output.queue());
            if pager.on_key(key, &self.report, writer) == PagerOutcome::Quit {
                self.on_printed(now, execution);
                return true;
            }
        }
        self.state = State::Paging { execution, pager };
        key.is_some()
    }

    /// The next key that was pressed.
    pub(super) fn take_key(&mut self, now: Instant) -> Option<Key> {
        while self.has_space_for_byte()
            && let Some(byte) = self.input.pop()
        {
            // Take the last key: if a byte yields two, the first is only a replacement character.
            if let Some(key) = self.frontend.decode_keys(now, byte, &mut self.output).pop() {
                return Some(key);
            }
        }
        if self.input.is_empty() {
            self.frontend.key_on_timeout(now)
        } else {
            None
        }
    }
}

/// Prints the version and any boot problems.
pub(super) fn print_banner(boot: &BootView, output: &mut SessionOutput) {
    // Writing lines cannot fail: the output counts what does not fit.
    let _ = writeln!(output, "RayOS {VERSION} ({})", boot.path);
    for (what, reason) in boot.faults() {
        let _ = writeln!(output, "missing: {what}: {reason}");
    }
    for problem in &boot.config.problems {
        let word = EscapedText(&problem.word);
        let _ = writeln!(output, "configuration: {word}: {}", problem.reason);
    }
    if boot.config.problems_dropped > 0 {
        let more = boot.config.problems_dropped;
        let _ = writeln!(output, "configuration: {more} more problems");
    }
    let _ = writeln!(output, "Type status, tour or help to get started.");
}

/// A cursor over the warnings and errors in the kernel log. `seen` is the number of the next record to check.
#[derive(Default)]
pub(super) struct LogNotices {
    seen: u64,
}

impl LogNotices {
    pub(super) fn from_now(log: &Log) -> Self {
        Self {
            seen: log.view().written,
        }
    }

    /// Whether any record of level warn or worse has not been shown yet.
    pub(super) fn has_pending(&mut self, log: &Log) -> bool {
        let written = log.view().written;
        if written == self.seen {
            return false;
        }
        let mut first_warning = None;
        log.visit_from(self.seen, |record| {
            if record.level <= Level::Warn && first_warning.is_none() {
                first_warning = Some(record.number);
            }
        });
        self.seen = first_warning.unwrap_or(written);
        first_warning.is_some()
    }

    /// Shows up to `RECORDS_PER_STEP` pending records.
    pub(super) fn show(&mut self, log: &Log, output: &mut SessionOutput) {
        let mut shown = 0;
        let mut next = self.seen;
        log.visit_from(self.seen, |record| {
            if shown == RECORDS_PER_STEP {
                return;
            }
            next = record.number + 1;
            if record.level <= Level::Warn {
                shown += 1;
                let at = record.at;
                let level = record.level.name();
                let source = record.source;
                let text = EscapedText(&record.text);
                let _ = writeln!(output, "[{at}] {level} {source}: {text}");
            }
        });
        self.seen = next;
    }
}

impl Write for SessionOutput {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.push_lines(text.as_bytes());
        Ok(())
    }
}
