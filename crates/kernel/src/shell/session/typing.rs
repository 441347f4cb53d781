//! What a session does with what is typed and pasted at its prompt.

use super::complete::Completing;
use super::front::{CLEAR_SCREEN, Typed};
use super::notices::NOTICE_BYTES_MAX;
use super::run::Ran;
use super::{Progress, Session, State, framed};
use crate::subsystem::Around;
use rayos_base::limits::SESSION_OUTPUT_BYTES;
use rayos_base::time::Instant;
use rayos_base::verdict::Verdict;

impl Session {
    pub(super) fn become_editing(&mut self) {
        self.is_interrupted = false;
        self.scripts.clear();
        if !self.maybe_follow_script() {
            self.front.begin_line(&mut self.output);
            self.state = State::Editing;
        }
    }

    pub(super) fn become_running(&mut self, line: &str) {
        self.line.set_cut(line);
        self.has_begun = true;
        self.state = State::Running(Progress::default());
    }

    pub(super) fn end_answer(&mut self, verdict: Verdict) {
        self.note_verdict(verdict);
        let verdict = match self.is_for_requests {
            true => verdict,
            false => verdict.coarse(),
        };
        self.output.push_frame(&[framed::END, verdict.digit()]);
    }

    pub(super) fn end_line(&mut self, verdict: Verdict) {
        self.end_answer(verdict);
        self.become_editing();
    }

    /// Puts bad news above the line that is being typed.
    pub(super) fn maybe_show_news(&mut self, around: &Around) {
        let room = NOTICE_BYTES_MAX + self.front.room_for_byte();
        let has_room = self.output.space() >= room.min(SESSION_OUTPUT_BYTES);
        if self.front.is_person() && has_room && self.news.is_waiting(around.log()) {
            self.front.hide(&mut self.output);
            self.news.show(around.log(), &mut self.output);
            self.front.redraw(&mut self.output);
        }
    }

    /// Is there something to take that was typed or pasted?
    pub(super) fn has_input(&self) -> bool {
        !self.input.is_empty() || self.next_key.is_some() || self.front.has_pasted()
    }

    pub(super) fn has_room_for_byte(&self) -> bool {
        self.output.space() >= self.front.room_for_byte()
    }

    /// Takes bytes until one of them changes more than the line.
    pub(super) fn take_input(&mut self, now: Instant, around: &mut Around) -> bool {
        if self.has_room_for_byte()
            && let Some(typed) = self.front.take_pasted(&mut self.output)
        {
            self.on_typed(typed);
            return !self.has_begun;
        }
        while self.has_room_for_byte()
            && let Some(byte) = self.next_key.take().or_else(|| self.input.pop())
        {
            let complete = Completing::new(around, &mut self.report, &self.files);
            let typed = self.front.take(now, byte, &complete, &mut self.output);
            if let Some(directory) = complete.wanted() {
                self.ask_for_names(now, directory, around);
                return true;
            }
            if !matches!(typed, Typed::Nothing) {
                self.on_typed(typed);
                // A line waits for the next tick, for it is remembered before it runs.
                return !self.has_begun;
            }
        }
        if self.input.is_empty() {
            self.front.on_time(now, &mut self.output);
        }
        false
    }

    pub(super) fn on_typed(&mut self, typed: Typed) {
        match typed {
            Typed::Nothing => {}
            Typed::Line => {
                self.files.forget();
                self.output.push_frame(framed::ANSWER);
                self.line.set_cut(self.front.line());
                self.has_begun = true;
                self.state = State::Running(Progress::default());
            }
            Typed::Refused(reason) => {
                self.output.push_frame(framed::ANSWER);
                self.line.clear();
                self.report.begin("");
                self.report.fail(format_args!("{reason}"));
                let ran = Ran {
                    on_failure: Verdict::Malformed,
                    ..Ran::default()
                };
                self.become_printing(Progress::default(), ran);
            }
            Typed::Abandoned => self.become_editing(),
            Typed::EndOfInput if self.maybe_exit(Verdict::Succeeded) => {}
            Typed::EndOfInput => {
                self.output
                    .push_lines(b"type poweroff to switch the machine off\n");
                self.become_editing();
            }
            Typed::ClearScreen => {
                self.output.push(CLEAR_SCREEN);
                self.front.redraw(&mut self.output);
            }
        }
    }
}
