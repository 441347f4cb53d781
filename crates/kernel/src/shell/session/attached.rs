//! Attaching a session to another terminal, such as a virtual machine's.

use super::{Progress, ShellSession, State};
use crate::subsystem::{ContextOwner, Terminal};
use alloc::boxed::Box;

/// Ctrl-], as in telnet.
const DETACH_KEY: u8 = 0x1d;

impl ShellSession {
    pub(super) fn attach(&mut self, progress: Progress, terminal: Box<dyn Terminal>) {
        if self.frontend.is_terminal() {
            self.output.push_lines(b"connected; Ctrl-] leaves\n");
        }
        self.state = State::Attached { progress, terminal };
    }

    /// Relays keys to the terminal and its output to the user. New output wakes the event loop, so no deadline is
    /// needed.
    pub(super) fn relay(
        &mut self,
        progress: Progress,
        mut terminal: Box<dyn Terminal>,
        cx: &mut ContextOwner,
    ) -> bool {
        let waiting = self.input.oldest();
        let keys = waiting
            .split(|key| *key == DETACH_KEY)
            .next()
            .unwrap_or_default();
        let is_detaching = keys.is_empty() && !waiting.is_empty();
        let exchanged = match is_detaching {
            true => None,
            false => terminal.exchange(cx, keys, self.output.space()),
        };
        let Some(mut exchanged) = exchanged else {
            self.input.skip(is_detaching.into());
            if self.frontend.is_terminal() {
                self.output.push_lines(b"\ndisconnected\n");
            }
            self.end_line(progress.verdict);
            return true;
        };
        if !self.frontend.is_terminal() {
            // Control bytes are reserved for the framed protocol.
            exchanged
                .output
                .retain(|byte| !byte.is_ascii_control() || b"\n\t".contains(byte));
        }
        self.output.push(&exchanged.output);
        self.input.skip(exchanged.consumed);
        self.state = State::Attached { progress, terminal };
        false
    }
}
