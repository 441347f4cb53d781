//! Switches the terminal to raw mode, and back on exit.

use std::io::{IsTerminal, Stdin, Write};

use anyhow::Context;
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcsetattr};

/// Keeps the terminal in raw mode until dropped, so all keys pass through, including Ctrl-C.
pub struct RawMode<'a> {
    stdin: &'a Stdin,
    before: Termios,
}

impl<'a> RawMode<'a> {
    /// `None` when the input is no terminal.
    pub fn enter(stdin: &'a Stdin) -> anyhow::Result<Option<Self>> {
        if !stdin.is_terminal() {
            return Ok(None);
        }
        let before = tcgetattr(stdin).context("cannot read the terminal's mode")?;
        let mut raw = before.clone();
        raw.make_raw();
        let mode = RawMode { stdin, before };
        tcsetattr(stdin, OptionalActions::Now, &raw).context("cannot set the terminal's mode")?;
        Ok(Some(mode))
    }
}

impl Drop for RawMode<'_> {
    fn drop(&mut self) {
        // Turn off bracketed paste, which the kernel's shell enables. These calls fail only if the terminal is gone.
        let _ = std::io::stdout().write_all(b"\x1b[?2004l");
        let _ = std::io::stdout().flush();
        let _ = tcsetattr(self.stdin, OptionalActions::Now, &self.before);
    }
}
