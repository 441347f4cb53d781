//! Key handling outside line editing, for the pager and `watch`.

use super::run::CommandExecution;
use super::{ShellSession, State};
use alloc::boxed::Box;
use rayos_base::time::Instant;
use rayos_editor::keys::Key;
use rayos_editor::line::TerminalWriter;
use rayos_editor::pager::{Pager, PagerOutcome, STEP_OUTPUT_MAX};
use rayos_editor::render::RenderMode;

impl ShellSession {
    /// A pager, if the report is too long for the terminal. `None` while input is pending, since type-ahead and pasted
    /// text are not meant for the pager.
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
        let key = match pager.is_drawing() {
            true => None,
            false => self.take_key(now),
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
            // If a byte yields two keys, the first is only a replacement character.
            if let Some(key) = self.frontend.keys(now, byte, &mut self.output).pop() {
                return Some(key);
            }
        }
        match self.input.is_empty() {
            true => self.frontend.key_on_time(now),
            false => None,
        }
    }
}
