//! Types into an interactive shell and waits for text, as a person does.

use std::path::Path;
use std::time::Duration;

use super::client::SessionError;
use super::client::timed_out;
use super::line::{Received, SerialLine};
use crate::deadline::Deadline;
use crate::qemu::{Machine, MachineExit, QemuConfig};

/// The interactive shell's prompt.
pub const PROMPT: &str = "rayos> ";

/// Timeout for draining output. It is short, because only output that has already arrived is read.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(5);

#[derive(Debug)]
pub struct Terminal {
    line: SerialLine,
    /// Received bytes not yet consumed by `expect`.
    unread: Vec<u8>,
}

impl Terminal {
    /// Starts a machine with an interactive shell, without waiting for its prompt.
    pub fn boot(config: &QemuConfig, timeout: Duration) -> Result<Terminal, SessionError> {
        SerialLine::boot(config, timeout).map(Terminal::from_line)
    }

    pub fn from_line(line: SerialLine) -> Terminal {
        Terminal {
            line,
            unread: Vec::new(),
        }
    }

    /// Types these bytes, reading output meanwhile, because the kernel accepts no commands while its output is blocked.
    pub fn send(&mut self, mut bytes: &[u8], timeout: Duration) -> Result<(), SessionError> {
        let deadline = Deadline::after(timeout);
        while !bytes.is_empty() {
            let count = self.line.send_some(bytes, deadline)?;
            bytes = &bytes[count..];
            while count == 0
                && let Received::Bytes(output) =
                    self.line.receive(Deadline::after(DRAIN_TIMEOUT))?
            {
                self.unread.extend(output);
            }
        }
        Ok(())
    }

    /// Waits for `text`, and returns the output between the previous wait and `text`.
    pub fn expect(&mut self, text: &str, timeout: Duration) -> Result<String, SessionError> {
        let deadline = Deadline::after(timeout);
        let wanted = text.as_bytes();
        let mut searched = 0;
        loop {
            if let Some(at) = find(&self.unread[searched..], wanted) {
                let before: Vec<u8> = self.unread.drain(..searched + at + wanted.len()).collect();
                return Ok(
                    String::from_utf8_lossy(&before[..before.len() - wanted.len()]).into_owned(),
                );
            }
            searched = (self.unread.len() + 1).saturating_sub(wanted.len());
            match self.line.receive(deadline)? {
                Received::Bytes(bytes) => self.unread.extend(bytes),
                Received::End => return Err(SessionError::Ended(self.line.wait_for_exit())),
                Received::Nothing => {
                    return Err(timed_out(&format!("{text:?} on the serial line"), timeout));
                }
            }
        }
    }

    /// Waits until the machine stops, buffering any further output.
    pub fn wait_for_exit(&mut self, timeout: Duration) -> Result<MachineExit, SessionError> {
        let deadline = Deadline::after(timeout);
        loop {
            match self.line.receive(deadline)? {
                Received::Bytes(bytes) => self.unread.extend(bytes),
                Received::End => return Ok(self.line.wait_for_exit()),
                Received::Nothing => return Err(timed_out("end of the machine", timeout)),
            }
        }
    }

    /// The output not yet consumed by `expect`.
    pub fn unread_output(&self) -> String {
        String::from_utf8_lossy(&self.unread).into_owned()
    }

    pub fn serial_log_path(&self) -> &Path {
        self.line.log_path()
    }

    pub fn machine(&mut self) -> Option<&mut Machine> {
        self.line.machine()
    }
}

fn find(bytes: &[u8], wanted: &[u8]) -> Option<usize> {
    if wanted.is_empty() {
        return Some(0);
    }
    bytes
        .windows(wanted.len())
        .position(|window| window == wanted)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::os::unix::net::UnixStream;

    const TIMEOUT: Duration = Duration::from_secs(60);

    #[test]
    fn text_is_found_across_the_cuts_between_bytes() {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let mut terminal = Terminal::from_line(SerialLine::from_stream(ours).unwrap());
        let thread = std::thread::spawn(move || {
            for byte in b"boot\nrayos> hello\nrayos> rest" {
                (&theirs).write_all(&[*byte]).unwrap();
            }
        });
        assert_eq!(terminal.expect(PROMPT, TIMEOUT).unwrap(), "boot\n");
        assert_eq!(terminal.expect(PROMPT, TIMEOUT).unwrap(), "hello\n");
        thread.join().unwrap();
        assert!(matches!(
            terminal.expect(PROMPT, TIMEOUT),
            Err(SessionError::Ended(_))
        ));
        assert_eq!(terminal.unread_output(), "rest");
    }

    #[test]
    fn a_large_send_drains_output_meanwhile() {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        let mut terminal = Terminal::from_line(SerialLine::from_stream(ours).unwrap());
        let echo = std::thread::spawn(move || {
            std::io::copy(&mut theirs.try_clone().unwrap(), &mut theirs).unwrap()
        });
        let text = vec![b'x'; 1 << 20];
        terminal.send(&text, TIMEOUT).unwrap();
        terminal.send(b"end", TIMEOUT).unwrap();
        assert_eq!(terminal.expect("end", TIMEOUT).unwrap().len(), text.len());
        drop(terminal);
        echo.join().unwrap();
    }

    #[test]
    fn waiting_for_the_end_buffers_the_final_output() {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        let mut terminal = Terminal::from_line(SerialLine::from_stream(ours).unwrap());
        assert!(terminal.wait_for_exit(Duration::from_millis(50)).is_err());
        theirs.write_all(b"bye").unwrap();
        drop(theirs);
        assert!(terminal.wait_for_exit(TIMEOUT).is_ok());
        assert_eq!(terminal.unread_output(), "bye");
    }

    #[test]
    fn text_that_does_not_come_is_named() {
        let (ours, _theirs) = UnixStream::pair().unwrap();
        let mut terminal = Terminal::from_line(SerialLine::from_stream(ours).unwrap());
        let failure = terminal
            .expect("login", Duration::from_millis(50))
            .unwrap_err();
        assert_eq!(
            failure.to_string(),
            "no \"login\" on the serial line within 0.1 s"
        );
    }
}
