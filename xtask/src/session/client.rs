//! The client of the framed shell, for `exec` and the tests.

use super::framing::{Decoder, Event};
use super::line::{Received, SerialLine};
use crate::deadline::Deadline;
use crate::outcome::{Outcome, UserError};
use crate::qemu::{Boot, ExitKind, Machine, MachineExit, QemuConfig};
use std::collections::VecDeque;
use std::fmt;
use std::path::Path;
use std::time::Duration;

/// The time limit for a direct boot. It is about a hundred times the usual boot time, to allow for a busy host.
const DIRECT_BOOT_TIMEOUT: Duration = Duration::from_secs(60);
const IMAGE_BOOT_TIMEOUT: Duration = Duration::from_secs(180);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Effectively no timeout.
const FOR_EVER: Duration = Duration::from_secs(1 << 32);

/// The shell's response to one line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    pub output: String,
    /// Whether every command of the line succeeded.
    pub ok: bool,
}

/// A connection to a kernel's framed shell. Dropping it stops the machine.
#[derive(Debug)]
pub struct Session {
    line: SerialLine,
    decoder: Decoder,
    events: VecDeque<Event>,
    is_ready: bool,
    /// The failure that ended the session; later calls return it again.
    failure: Option<SessionError>,
}

impl Session {
    /// Boots a machine and waits until its shell is ready for a command.
    pub fn boot(config: &QemuConfig) -> Result<Session, SessionError> {
        let timeout = if config.boot == Boot::Pvh {
            DIRECT_BOOT_TIMEOUT
        } else {
            IMAGE_BOOT_TIMEOUT
        };
        Session::boot_within(config, timeout)
    }

    pub fn boot_within(config: &QemuConfig, timeout: Duration) -> Result<Session, SessionError> {
        let mut session = Session::start(config, timeout)?;
        // Count from the machine's start, since building the kernel may have taken minutes.
        let elapsed = session
            .machine()
            .map_or(Duration::ZERO, |machine| machine.started_at().elapsed());
        session.wait_until_ready(timeout.saturating_sub(elapsed))?;
        Ok(session)
    }

    /// Starts a machine without waiting for its shell, so that callers can get the serial log even if the boot fails.
    /// Uses the framed shell unless `config` sets `shell=`.
    pub fn start(config: &QemuConfig, timeout: Duration) -> Result<Session, SessionError> {
        let config = if config.has_setting("shell") {
            config.clone()
        } else {
            config.clone().setting("shell=framed")
        };
        SerialLine::boot(&config, timeout).map(Session::from_line)
    }

    /// Creates a session on `line`, without waiting for the shell to be ready.
    pub fn from_line(line: SerialLine) -> Session {
        Session {
            line,
            decoder: Decoder::default(),
            events: VecDeque::new(),
            is_ready: false,
            failure: None,
        }
    }

    /// Waits until the shell is ready for a command.
    pub fn wait_until_ready(&mut self, timeout: Duration) -> Result<(), SessionError> {
        self.expect_ready(Deadline::after(timeout), timeout)
    }

    /// Sends one line and waits for its answer.
    pub fn run(&mut self, line: &str) -> Result<Answer, SessionError> {
        self.run_within(line, RESPONSE_TIMEOUT)
    }

    pub fn run_within(&mut self, line: &str, timeout: Duration) -> Result<Answer, SessionError> {
        self.run_with(line, timeout, &mut |_| ())
    }

    /// Runs a line without a timeout, streaming its output.
    pub fn run_streaming(
        &mut self,
        line: &str,
        show: &mut dyn FnMut(&[u8]),
    ) -> Result<bool, SessionError> {
        let answer = self.run_with(line, FOR_EVER, &mut |decoder| show(&decoder.take_output()))?;
        show(answer.output.as_bytes());
        Ok(answer.ok)
    }

    /// Runs a command line, and calls `on_data` whenever bytes arrive.
    fn run_with(
        &mut self,
        line: &str,
        timeout: Duration,
        on_data: &mut dyn FnMut(&mut Decoder),
    ) -> Result<Answer, SessionError> {
        if line.contains(['\n', '\r']) {
            return Err(SessionError::Unusable(
                "a line for the shell cannot contain a line break".to_string(),
            ));
        }

        let deadline = Deadline::after(timeout);
        self.expect_ready(deadline, timeout)?;
        self.is_ready = false;
        self.line
            .send(format!("{line}\n").as_bytes(), deadline)
            .map_err(|failure| self.end(failure))?;

        loop {
            let waiting_for = format!("answer to \"{line}\"");
            match self.next_event(deadline, &waiting_for, timeout, on_data)? {
                Event::Answer(answer) => return Ok(answer),
                // `Ready` instead of a response means that the kernel lost the line.
                Event::Ready => {
                    return Err(self.end(SessionError::Garbled(
                        "a prompt instead of an answer".into(),
                    )));
                }
                Event::Panic(_) | Event::Violation(_) => {}
            }
        }
    }

    /// Waits for the machine to stop, and returns how it stopped. Fails if the kernel panics.
    pub fn wait_for_exit(&mut self, timeout: Duration) -> Result<MachineExit, SessionError> {
        let deadline = Deadline::after(timeout);
        loop {
            match self.next_event(deadline, "end of the machine", timeout, &mut |_| ()) {
                Ok(_) => {}
                Err(SessionError::Ended(ending)) => return Ok(ending),
                Err(failure) => return Err(failure),
            }
        }
    }

    /// The kernel's output so far, excluding responses.
    pub fn boot_log(&self) -> String {
        self.decoder.log()
    }

    /// The log file of all received bytes.
    pub fn serial_log_path(&self) -> &Path {
        self.line.log_path()
    }

    /// Returns the session's machine, which gives access to the screen and keyboard.
    pub fn machine(&mut self) -> Option<&mut Machine> {
        self.line.machine()
    }

    fn expect_ready(&mut self, deadline: Deadline, timeout: Duration) -> Result<(), SessionError> {
        while !self.is_ready {
            match self.next_event(deadline, "prompt", timeout, &mut |_| ())? {
                Event::Ready => self.is_ready = true,
                Event::Answer(_) => {
                    return Err(
                        self.end(SessionError::Garbled("an answer without a question".into()))
                    );
                }
                Event::Panic(_) | Event::Violation(_) => {}
            }
        }
        Ok(())
    }

    /// Returns the next event. If the session has ended, returns the error that ended it.
    fn next_event(
        &mut self,
        deadline: Deadline,
        waiting_for: &str,
        timeout: Duration,
        on_data: &mut dyn FnMut(&mut Decoder),
    ) -> Result<Event, SessionError> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }

        loop {
            match self.events.pop_front() {
                Some(Event::Panic(report)) => {
                    return Err(self.end(SessionError::Panicked {
                        report,
                        is_complete: true,
                    }));
                }
                Some(Event::Violation(what)) => return Err(self.end(SessionError::Garbled(what))),
                Some(event) => return Ok(event),
                None => {}
            }

            match self.line.receive(deadline)? {
                Received::Bytes(bytes) => {
                    self.events
                        .extend(bytes.into_iter().filter_map(|byte| self.decoder.push(byte)));
                    on_data(&mut self.decoder);
                }
                received => {
                    let failure = match (self.decoder.unfinished_report(), received) {
                        (Some(report), _) => SessionError::Panicked {
                            report,
                            is_complete: false,
                        },
                        (None, Received::End) => SessionError::Ended(self.line.wait_for_exit()),
                        (None, _) => timed_out(waiting_for, timeout),
                    };
                    return Err(self.end(failure));
                }
            }
        }
    }

    /// Records the failure that ends the session. A timeout ends it too, because a late response would be mistaken for
    /// the next one.
    fn end(&mut self, failure: SessionError) -> SessionError {
        self.failure.get_or_insert(failure).clone()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionError {
    /// The request is invalid, or a prerequisite is missing.
    Unusable(String),
    /// The kernel does not build or QEMU does not start.
    NotStarted(String),
    /// The kernel panicked. The report is incomplete if the machine stopped or the wait timed out.
    Panicked { report: String, is_complete: bool },
    /// The machine powered off, reset, or was lost.
    Ended(MachineExit),
    TimedOut {
        waiting_for: String,
        after: Duration,
    },
    /// The kernel said something that the framed protocol does not allow.
    Garbled(String),
    /// The serial line itself failed.
    Broken(String),
}

pub(super) fn timed_out(waiting_for: &str, after: Duration) -> SessionError {
    let waiting_for = waiting_for.to_string();
    SessionError::TimedOut { waiting_for, after }
}

impl SessionError {
    /// The exit code that scripts see.
    pub fn outcome(&self) -> Outcome {
        match self {
            SessionError::Unusable(_) => Outcome::Unusable,
            SessionError::NotStarted(_) | SessionError::Garbled(_) | SessionError::Broken(_) => {
                Outcome::Failure
            }
            SessionError::Panicked { .. } | SessionError::Ended(_) => Outcome::Crashed,
            SessionError::TimedOut { .. } => Outcome::TimedOut,
        }
    }

    /// Classifies an error from building or starting a machine.
    pub fn from_start_error(error: &anyhow::Error) -> SessionError {
        let reason = format!("{error:#}");
        if error.is::<UserError>() {
            SessionError::Unusable(reason)
        } else {
            SessionError::NotStarted(reason)
        }
    }
}

impl fmt::Display for SessionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SessionError::Unusable(reason) | SessionError::NotStarted(reason) => {
                f.write_str(reason)
            }
            SessionError::Panicked {
                report,
                is_complete: true,
            } => write!(f, "the kernel panicked\n{report}"),
            SessionError::Panicked {
                report,
                is_complete: false,
            } => {
                write!(
                    f,
                    "the kernel panicked and did not finish its report\n{report}"
                )
            }
            SessionError::Ended(MachineExit { exit, reason }) => match (reason.as_deref(), exit) {
                (Some("guest-reset"), _) => f.write_str("the kernel reset the machine"),
                (Some("guest-shutdown"), _) => f.write_str("the machine powered off"),
                (_, ExitKind::Success) => f.write_str("QEMU ended"),
                (_, ExitKind::Failed) => f.write_str("the kernel ended QEMU with its failure code"),
                (_, ExitKind::Unknown(status)) => write!(f, "QEMU ended with {status}"),
            },
            SessionError::TimedOut { waiting_for, after } => {
                write!(f, "no {waiting_for} within {:.1} s", after.as_secs_f64())
            }
            SessionError::Garbled(what) => {
                write!(f, "the kernel broke the serial protocol: {what}")
            }
            SessionError::Broken(what) => write!(f, "the serial line failed: {what}"),
        }
    }
}

impl std::error::Error for SessionError {}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader, Write};
    use std::os::unix::net::UnixStream;
    use std::thread::JoinHandle;

    const TIMEOUT: Duration = Duration::from_secs(60);
    const SHORT_TIMEOUT: Duration = Duration::from_millis(50);

    /// A fake kernel that sends `greeting`, then replies to each line with the next of `answers`; returns the lines
    /// received.
    fn peer(
        greeting: &'static [u8],
        answers: &'static [&'static [u8]],
        chunk: usize,
    ) -> (Session, JoinHandle<Vec<String>>) {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let thread = std::thread::spawn(move || {
            let say = |bytes: &[u8]| {
                bytes
                    .chunks(chunk)
                    .for_each(|part| (&theirs).write_all(part).unwrap())
            };
            say(greeting);
            let mut lines = BufReader::new(&theirs).lines();
            let mut received = Vec::new();
            for answer in answers {
                received.push(lines.next().unwrap().unwrap());
                say(answer);
            }
            received
        });
        (
            Session::from_line(SerialLine::from_stream(ours).unwrap()),
            thread,
        )
    }

    fn expected(output: &str, ok: bool) -> Answer {
        Answer {
            output: output.to_string(),
            ok,
        }
    }

    #[test]
    fn answers_come_back_however_the_bytes_are_cut() {
        for chunk in [1, 2, 3, 1000] {
            let (mut session, thread) = peer(
                b"boot\n\x05",
                &[b"\x02RayOS\n\x030\x05", b"\x02no such command\n\x031"],
                chunk,
            );
            assert_eq!(session.run("version").unwrap(), expected("RayOS\n", true));
            assert_eq!(
                session.run("nonsense").unwrap(),
                expected("no such command\n", false)
            );
            assert_eq!(session.boot_log(), "boot\n");
            assert_eq!(thread.join().unwrap(), ["version", "nonsense"]);
        }
    }

    #[test]
    fn streamed_output_arrives_once_and_in_order() {
        for chunk in [1, 3, 1000] {
            let (mut session, _thread) = peer(b"\x05", &[b"\x02one\ntwo\n\x031"], chunk);
            let mut received = Vec::new();
            let ok = session.run_streaming("long", &mut |bytes| received.extend_from_slice(bytes));
            assert_eq!((ok, &received[..]), (Ok(false), &b"one\ntwo\n"[..]));
        }
    }

    #[test]
    fn a_panic_during_a_response_returns_its_report() {
        for chunk in [1, 1000] {
            let (mut session, _thread) = peer(b"\x05", &[b"\x02half\x18panic: why\n\x04"], chunk);
            let failure = session.run("debug panic").unwrap_err();
            assert_eq!(
                failure,
                SessionError::Panicked {
                    report: "panic: why\n".to_string(),
                    is_complete: true
                }
            );
            assert_eq!(
                session.run("version").unwrap_err(),
                failure,
                "it is said again"
            );
        }
    }

    #[test]
    fn a_truncated_panic_report_is_returned() {
        let (mut session, _thread) = peer(b"\x05", &[b"\x18panic: wh"], 1000);
        let failure = session.run("debug panic").unwrap_err();
        assert_eq!(
            failure,
            SessionError::Panicked {
                report: "panic: wh".to_string(),
                is_complete: false
            }
        );
        assert_eq!(failure.outcome(), crate::outcome::Outcome::Crashed);
    }

    #[test]
    fn a_peer_that_dies_is_an_end_and_not_a_time_out() {
        let (mut session, _thread) = peer(b"\x05", &[b"\x02half an ans"], 1000);
        assert!(matches!(
            session.run("version"),
            Err(SessionError::Ended(_))
        ));
    }

    #[test]
    fn a_peer_that_was_never_ready_is_an_end_too() {
        let (mut session, _thread) = peer(b"boot", &[], 1000);
        assert!(matches!(
            session.run("version"),
            Err(SessionError::Ended(_))
        ));
    }

    #[test]
    fn a_silent_peer_costs_the_time_it_was_given() {
        let (ours, _theirs) = UnixStream::pair().unwrap();
        let mut session = Session::from_line(SerialLine::from_stream(ours).unwrap());
        let failure = session.run_within("version", SHORT_TIMEOUT).unwrap_err();
        assert_eq!(failure.to_string(), "no prompt within 0.1 s");
        assert_eq!(failure.outcome(), crate::outcome::Outcome::TimedOut);
    }

    #[test]
    fn an_answer_after_its_time_is_not_taken_for_the_next_one() {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        let mut session = Session::from_line(SerialLine::from_stream(ours).unwrap());
        theirs.write_all(b"\x05").unwrap();
        assert!(matches!(
            session.run_within("slow", SHORT_TIMEOUT),
            Err(SessionError::TimedOut { .. })
        ));
        theirs.write_all(b"\x02late\n\x030\x05").unwrap();
        assert!(matches!(
            session.run("version"),
            Err(SessionError::TimedOut { .. })
        ));
    }

    #[test]
    fn a_line_break_cannot_smuggle_a_second_command() {
        let (mut session, _thread) = peer(b"\x05", &[], 1000);
        assert!(matches!(
            session.run("version\nreboot"),
            Err(SessionError::Unusable(_))
        ));
    }

    #[test]
    fn a_broken_protocol_is_named() {
        let (mut session, _thread) = peer(b"\x05", &[b"\x05"], 1000);
        assert!(matches!(
            session.run("version"),
            Err(SessionError::Garbled(_))
        ));
        let (mut session, _thread) = peer(b"\x02\x037", &[], 1000);
        assert!(matches!(
            session.run("version"),
            Err(SessionError::Garbled(_))
        ));
    }

    #[test]
    fn every_byte_is_kept_in_the_log_file() {
        let (mut session, _thread) = peer(b"boot\n\x05", &[b"\x02a\n\x030"], 1000);
        session.run("x").unwrap();
        assert_eq!(
            std::fs::read(session.serial_log_path()).unwrap(),
            b"boot\n\x05\x02a\n\x030"
        );
    }

    #[test]
    fn waiting_for_the_end_passes_over_what_still_comes() {
        let (mut session, thread) = peer(b"\x05", &[b"\x02\x030", b"bye\n"], 1000);
        assert!(session.run("poweroff").unwrap().ok);
        session.line.send(b"\n", Deadline::after(TIMEOUT)).unwrap();
        assert!(session.wait_for_exit(TIMEOUT).is_ok());
        assert_eq!(session.boot_log(), "bye\n");
        thread.join().unwrap();
    }
}
