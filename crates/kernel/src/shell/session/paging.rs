//! Keys while no line is edited: of a pager, or to end what is watched.

use super::run::Ran;
use super::{Progress, Session, State};
use alloc::boxed::Box;
use rayos_base::time::Instant;
use rayos_editor::keys::Key;
use rayos_editor::line::Pen;
use rayos_editor::pager::{Paged, Pager, STEP_OUTPUT_MAX};
use rayos_editor::render::Face;

impl Session {
    /// A pager for an answer that a person at a terminal could not read otherwise. What was
    /// typed or pasted ahead is no keys for it, so then there is none.
    pub(super) fn pager_for(&self, face: Face, ran: &Ran) -> Option<Box<Pager>> {
        let size = self.front.size().filter(|_| self.is_paging)?;
        let is_read = face != Face::Json && ran.watch.is_none() && ran.last.is_none();
        let is_next = self.scripts.is_empty() && !self.has_input();
        if !is_read || !is_next {
            return None;
        }
        Pager::new(&self.report, face, size).map(Box::new)
    }

    pub(super) fn has_room_to_page(&self) -> bool {
        self.output.space() >= STEP_OUTPUT_MAX
    }

    /// Shows what there is room for and takes keys.
    pub(super) fn page(
        &mut self,
        now: Instant,
        progress: Progress,
        ran: Ran,
        mut pager: Box<Pager>,
    ) -> bool {
        if self.is_interrupted {
            self.stop();
            return true;
        }
        while pager.is_drawing() && self.has_room_to_page() {
            pager.draw(&self.report, &mut Pen::new(self.output.queue()));
        }
        let key = match pager.is_drawing() {
            true => None,
            false => self.take_key(now),
        };
        if let Some(key) = key {
            let pen = &mut Pen::new(self.output.queue());
            if pager.on_key(key, &self.report, pen) == Paged::Over {
                self.on_printed(now, progress, ran);
                return true;
            }
        }
        self.state = State::Paging {
            progress,
            ran,
            pager,
        };
        key.is_some()
    }

    /// The next key that was pressed.
    pub(super) fn take_key(&mut self, now: Instant) -> Option<Key> {
        while self.has_room_for_byte()
            && let Some(byte) = self.input.pop()
        {
            // One byte has two keys only where the first is no key of anybody's.
            if let Some(key) = self.front.keys(now, byte, &mut self.output).pop() {
                return Some(key);
            }
        }
        match self.input.is_empty() {
            true => self.front.key_on_time(now),
            false => None,
        }
    }
}
