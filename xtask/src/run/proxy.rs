//! Carries bytes between the user's terminal and a machine's serial line until one of them ends.
//!
//! Input is held until the first prompt, because initialising the serial port discards buffered bytes. Lines from a
//! pipe or file are sent one per prompt, so that they do not interrupt a command such as `watch`. The terminal size is
//! sent at startup and on every resize. At the end of input, `poweroff` is sent, and QEMU is stopped if the kernel does
//! not power off in time.

use crate::deadline::Deadline;
use crate::outcome::Outcome;
use crate::qemu::{ExitKind, Machine, is_retryable};
use crate::session::PROMPT;
use anyhow::{Context, anyhow};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use std::io::{self, IsTerminal, Read, Stdin, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// After this long without a prompt, input is sent anyway.
const PROMPT_TIMEOUT: Duration = Duration::from_secs(60);
/// If a command runs longer than this, the proxy stops waiting for prompts.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// How long the kernel may stay silent after the input has ended.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5 * 60);
const END_TIMEOUT: Duration = Duration::from_secs(10);
const CAN: u8 = 0x18;
const CTRL_C: u8 = 0x03;
const CTRL_A: u8 = 0x01;

/// Proxy state, derived from the bytes passing in both directions.
#[derive(Default)]
struct Traffic {
    is_terminal: bool,
    /// Whether the last key was the escape key, Ctrl-A.
    is_escaped: bool,
    /// Typed bytes that the serial line has not accepted yet.
    to_kernel: Vec<u8>,
    /// The kernel's latest output, searched for the prompt.
    tail: Vec<u8>,
    waits_for_prompts: bool,
    /// Input is held until a prompt appears or this deadline expires.
    prompt: Option<Deadline>,
    is_line_begun: bool,
    has_input_ended: bool,
    has_panicked: bool,
    wants_to_quit: bool,
}

impl Traffic {
    fn new(is_terminal: bool, waits_for_prompts: bool) -> Self {
        Traffic {
            is_terminal,
            waits_for_prompts,
            prompt: waits_for_prompts.then(|| Deadline::after(PROMPT_TIMEOUT)),
            ..Traffic::default()
        }
    }

    fn on_typed(&mut self, bytes: &[u8]) {
        for byte in bytes {
            match (std::mem::take(&mut self.is_escaped), *byte) {
                (false, CTRL_A) if self.is_terminal => self.is_escaped = true,
                (false, byte) => self.queue(byte),
                (true, b'a') => self.queue(CTRL_A),
                (true, b'x') => self.wants_to_quit = true,
                (true, _) => {}
            }
        }
    }

    fn queue(&mut self, byte: u8) {
        // Send Ctrl-C at once, because it is meant for the running command, which may never return to a prompt.
        self.prompt.take_if(|_| byte == CTRL_C);
        self.to_kernel.push(byte);
        self.is_line_begun = byte != b'\n' && byte != b'\r';
    }

    /// Queues the terminal size as a cursor position report.
    fn on_size(&mut self, columns: u16, rows: u16) {
        let answer = format!("\x1b[{rows};{columns}R");
        self.to_kernel.extend_from_slice(answer.as_bytes());
    }

    fn on_end_of_input(&mut self) {
        if self.is_line_begun {
            self.to_kernel.push(b'\n');
        }
        self.to_kernel.extend_from_slice(b"poweroff\n");
        self.has_input_ended = true;
    }

    fn on_output(&mut self, bytes: &[u8]) {
        let panics = bytes.contains(&CAN);
        self.has_panicked |= panics;
        let Some(prompt) = &mut self.prompt else {
            return;
        };
        if panics {
            // After a panic, a prompt appears only if the kernel reboots.
            *prompt = Deadline::after(PROMPT_TIMEOUT);
        }
        self.tail.extend_from_slice(bytes);
        let mut windows = self.tail.windows(PROMPT.len());
        if windows.any(|window| window == PROMPT.as_bytes()) {
            self.prompt = None;
        }
        let retained = self.tail.len().min(PROMPT.len());
        self.tail.drain(..self.tail.len() - retained);
    }

    fn is_prompt_awaited(&self) -> bool {
        self.prompt.is_some()
    }

    /// Stops waiting for prompts after one timeout, since a hung kernel would time out on every remaining line.
    fn maybe_stop_waiting(&mut self) {
        if self.prompt.is_some_and(|deadline| deadline.is_expired()) {
            self.prompt = None;
            self.waits_for_prompts = false;
        }
    }

    fn goes_line_by_line(&self) -> bool {
        self.waits_for_prompts && !self.is_terminal
    }

    /// The bytes that may be sent now: one line of a script, or all interactive input.
    fn sendable(&self) -> &[u8] {
        if self.is_prompt_awaited() {
            return &[];
        }
        let mut lines = self.to_kernel.split_inclusive(|byte| *byte == b'\n');
        if self.goes_line_by_line() {
            lines.next().unwrap_or_default()
        } else {
            &self.to_kernel
        }
    }

    fn on_sent(&mut self, count: usize) {
        let is_line = count > 0 && self.to_kernel[count - 1] == b'\n';
        self.to_kernel.drain(..count);
        let is_last = self.has_input_ended && self.to_kernel.is_empty();
        if is_line && self.goes_line_by_line() && !is_last {
            self.tail.clear();
            self.prompt = Some(Deadline::after(RESPONSE_TIMEOUT));
        }
    }
}

/// Deadlines that apply after the end of input.
struct Shutdown {
    silence: Deadline,
    total: Deadline,
}

impl Shutdown {
    fn begin() -> Self {
        Shutdown {
            silence: Deadline::after(IDLE_TIMEOUT),
            total: Deadline::after(SHUTDOWN_TIMEOUT),
        }
    }
}

pub fn attach_terminal(mut machine: Machine, waits_for_prompt: bool) -> anyhow::Result<Outcome> {
    let serial = machine
        .take_serial()
        .context("the machine's serial line is in use")?;
    serial.set_nonblocking(true)?;

    let signals = signals()?;
    let stdin = io::stdin();
    let raw_mode = RawMode::enter(&stdin)?;
    let mut traffic = Traffic::new(raw_mode.is_some(), waits_for_prompt);
    // The framed protocol cannot carry terminal sizes.
    let resized = match &raw_mode {
        Some(_) if waits_for_prompt => Some(resizes()?),
        _ => None,
    };

    let is_scripted = raw_mode.is_none();
    let end = relay(&serial, &stdin, &signals, resized.as_deref(), &mut traffic);
    drop(raw_mode);

    match end? {
        End::Machine => {
            let ending = machine.wait(Deadline::after(END_TIMEOUT))?;
            match ending.map(|ending| ending.exit) {
                Some(ExitKind::Success) if traffic.has_panicked && is_scripted => {
                    Ok(Outcome::Crashed)
                }
                Some(ExitKind::Success) => Ok(Outcome::Success),
                Some(ExitKind::Failed) => Ok(Outcome::Crashed),
                Some(ExitKind::Unknown(status)) => Err(anyhow!("QEMU ended with {status}")),
                None => Err(anyhow!(
                    "QEMU closed the serial line and still runs; it is ended"
                )),
            }
        }
        End::User => {
            machine.quit();
            eprintln!();
            Ok(Outcome::Success)
        }
        End::OutOfTime => {
            machine.quit();
            eprintln!("\nthe kernel did not power off in time; QEMU is ended");
            Ok(if traffic.has_panicked {
                Outcome::Crashed
            } else {
                Outcome::TimedOut
            })
        }
    }
}

/// The reason why the relay stopped.
enum End {
    /// The serial line closed: the machine ended.
    Machine,
    /// The user quit, a signal came, or nobody reads the output any more.
    User,
    OutOfTime,
}

fn relay(
    mut serial: &UnixStream,
    stdin: &io::Stdin,
    signals: &UnixStream,
    resized: Option<&AtomicBool>,
    traffic: &mut Traffic,
) -> anyhow::Result<End> {
    let mut shutdown: Option<Shutdown> = None;
    let slice = Timespec {
        tv_sec: 0,
        tv_nsec: 200_000_000,
    };
    let mut buffer = [0; 4096];
    loop {
        if resized.is_some_and(|resized| resized.swap(false, Ordering::Relaxed))
            && let Ok(size) = tcgetwinsize(stdin)
        {
            traffic.on_size(size.ws_col, size.ws_row);
        }
        let serial_events = if traffic.sendable().is_empty() {
            PollFlags::IN
        } else {
            PollFlags::IN | PollFlags::OUT
        };
        let mut sources = [
            PollFd::from_borrowed_fd(serial.as_fd(), serial_events),
            PollFd::from_borrowed_fd(signals.as_fd(), PollFlags::IN),
            PollFd::from_borrowed_fd(stdin.as_fd(), PollFlags::IN),
        ];
        // Stop polling stdin after EOF: it would always be readable, and this loop would spin.
        let watched = if shutdown.is_none() { 3 } else { 2 };
        match poll(&mut sources[..watched], Some(&slice)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error).context("waiting for the terminal and the machine"),
        }
        let [serial_ready, signal_ready, stdin_ready] = sources.map(|source| source.revents());
        let has_input = PollFlags::IN | PollFlags::HUP | PollFlags::ERR;

        if !signal_ready.is_empty() || traffic.wants_to_quit {
            return Ok(End::User);
        }
        if serial_ready.intersects(has_input) {
            match serial.read(&mut buffer) {
                Ok(0) => return Ok(End::Machine),
                Ok(count) => {
                    traffic.on_output(&buffer[..count]);
                    if show(&buffer[..count]).is_err() {
                        return Ok(End::User);
                    }
                    if let Some(shutdown) = &mut shutdown {
                        shutdown.silence = Deadline::after(IDLE_TIMEOUT);
                    }
                }
                Err(error) if is_retryable(&error) => {}
                Err(_) => return Ok(End::Machine),
            }
        }
        if shutdown.is_none() && stdin_ready.intersects(has_input) {
            // Bypass `Stdin`'s buffer, because buffered bytes would not wake `poll`.
            match rustix::io::read(stdin, &mut buffer) {
                Ok(0) => {
                    traffic.on_end_of_input();
                    shutdown = Some(Shutdown::begin());
                }
                Ok(count) => traffic.on_typed(&buffer[..count]),
                Err(rustix::io::Errno::INTR | rustix::io::Errno::AGAIN) => {}
                Err(error) => return Err(error).context("reading the input"),
            }
        }
        traffic.maybe_stop_waiting();
        if traffic.is_prompt_awaited()
            && let Some(shutdown) = &mut shutdown
        {
            // Restart the timeouts: `poweroff` is not sent while the machine is booting or running a command.
            *shutdown = Shutdown::begin();
        }
        if !traffic.sendable().is_empty() {
            match serial.write(traffic.sendable()) {
                Ok(count) => traffic.on_sent(count),
                Err(error) if is_retryable(&error) => {}
                // Ignore the error. Reading detects the closed line, once the kernel's remaining output has arrived.
                Err(_) => traffic.to_kernel.clear(),
            }
        }
        if shutdown
            .as_ref()
            .is_some_and(|shutdown| shutdown.silence.earlier(shutdown.total).is_expired())
        {
            return Ok(End::OutOfTime);
        }
    }
}

fn show(bytes: &[u8]) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes)?;
    stdout.flush()
}

/// A socket that becomes readable on a termination signal, so that the terminal mode can be restored before exiting.
fn signals() -> anyhow::Result<UnixStream> {
    use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
    let (ours, theirs) = UnixStream::pair()?;
    for signal in [SIGHUP, SIGINT, SIGTERM] {
        signal_hook::low_level::pipe::register(signal, theirs.try_clone()?)
            .context("a signal cannot be waited for")?;
    }
    Ok(ours)
}

/// A flag that is set initially and whenever the terminal is resized.
fn resizes() -> anyhow::Result<Arc<AtomicBool>> {
    let resized = Arc::new(AtomicBool::new(true));
    signal_hook::flag::register(signal_hook::consts::SIGWINCH, resized.clone())
        .context("a signal cannot be waited for")?;
    Ok(resized)
}

/// Keeps the terminal in raw mode until dropped, so all keys pass through, including Ctrl-C.
pub struct RawMode<'a> {
    stdin: &'a Stdin,
    before: Termios,
}

impl<'a> RawMode<'a> {
    /// Switches the terminal to raw mode. Returns `None` if the input is not a terminal.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partial_last_line_is_ended_before_poweroff_is_typed() {
        let mut traffic = Traffic::new(false, false);
        traffic.on_typed(b"version\ncpu");
        traffic.on_end_of_input();
        assert_eq!(traffic.to_kernel, b"version\ncpu\npoweroff\n");

        let mut traffic = Traffic::new(false, false);
        traffic.on_typed(b"version\n");
        traffic.on_end_of_input();
        assert_eq!(traffic.to_kernel, b"version\npoweroff\n");
    }

    #[test]
    fn input_waits_for_a_prompt_however_its_bytes_are_cut() {
        for chunk in 1..=10 {
            let mut traffic = Traffic::new(false, true);
            traffic.on_typed(b"version\n");
            let output = b"booting\r\nrayos> ";
            let (early, last) = output.split_at(output.len() - 1);
            early
                .chunks(chunk)
                .for_each(|bytes| traffic.on_output(bytes));
            assert!(traffic.sendable().is_empty());
            traffic.on_output(last);
            assert!(!traffic.sendable().is_empty(), "chunks of {chunk}");
        }
    }

    /// Simulates sending the pending input, and returns the text that was sent.
    fn send(traffic: &mut Traffic) -> String {
        let sendable = traffic.sendable().to_vec();
        traffic.on_sent(sendable.len());
        String::from_utf8(sendable).unwrap()
    }

    #[test]
    fn lines_of_a_script_wait_for_a_prompt_each() {
        let mut traffic = Traffic::new(false, true);
        traffic.on_typed(b"cpu\nmem\nup");
        traffic.on_output(b"rayos> ");
        assert_eq!(send(&mut traffic), "cpu\n");
        assert_eq!(send(&mut traffic), "");
        traffic.on_output(b"cpu\r\nmodel ...\r\nrayos> ");
        assert_eq!(send(&mut traffic), "mem\n");
        traffic.on_output(b"mem\r\nrayos> ");
        assert_eq!(send(&mut traffic), "up");
        traffic.on_end_of_input();
        assert_eq!(send(&mut traffic), "\n");
        assert_eq!(send(&mut traffic), "");
        traffic.on_output(b"up\r\nerror: ...\r\nrayos> ");
        assert_eq!(send(&mut traffic), "poweroff\n");
        assert!(!traffic.is_prompt_awaited(), "there will be none");
    }

    #[test]
    fn a_script_waits_for_a_rebooting_kernel_but_not_a_hung_one() {
        let mut traffic = Traffic::new(false, true);
        traffic.on_output(b"rayos> ");
        traffic.on_typed(b"debug panic\ncpu\nmem\nuptime\n");
        send(&mut traffic);
        traffic.on_output(b"\x18panic: x\r\nrebooting\r\n");
        let left = traffic.prompt.and_then(Deadline::remaining);
        assert!(left.is_some_and(|left| left <= PROMPT_TIMEOUT));
        traffic.maybe_stop_waiting();
        assert_eq!(send(&mut traffic), "");
        traffic.on_output(b"rayos> ");
        assert_eq!(send(&mut traffic), "cpu\n");
        traffic.prompt = Some(Deadline::after(Duration::ZERO));
        traffic.maybe_stop_waiting();
        assert_eq!(send(&mut traffic), "mem\nuptime\n");
    }

    #[test]
    fn an_interrupt_does_not_wait_for_a_prompt_and_a_person_never_does() {
        let mut script = Traffic::new(false, true);
        script.on_output(b"rayos> ");
        script.on_typed(b"watch uptime\n");
        send(&mut script);
        script.on_typed(b"\x03");
        assert_eq!(send(&mut script), "\x03");
        let mut person = Traffic::new(true, true);
        person.on_output(b"rayos> ");
        person.on_typed(b"cpu\nmem\n");
        assert_eq!(send(&mut person), "cpu\nmem\n");
    }

    #[test]
    fn the_terminal_size_is_sent_after_the_first_prompt() {
        let mut traffic = Traffic::new(true, true);
        traffic.on_size(60, 24);
        assert_eq!(send(&mut traffic), "");
        traffic.on_output(b"rayos> ");
        assert_eq!(send(&mut traffic), "\x1b[24;60R");
    }

    #[test]
    fn the_escape_key_is_for_terminals_only() {
        let mut scripted = Traffic::new(false, false);
        scripted.on_typed(b"\x01x");
        assert!(!scripted.wants_to_quit);
        assert_eq!(scripted.to_kernel, b"\x01x");
        let mut typed = Traffic::new(true, false);
        typed.on_typed(b"x \x01aa \x03 \x01qx");
        assert_eq!(typed.to_kernel, b"x \x01a \x03 x");
        assert!(!typed.wants_to_quit);
        typed.on_typed(b"\x01x");
        assert!(typed.wants_to_quit);
    }

    #[test]
    fn a_panic_is_noticed_in_the_output() {
        let mut traffic = Traffic::new(false, false);
        traffic.on_output(b"rayos> ");
        assert!(!traffic.has_panicked);
        traffic.on_output(b"\x18panic: x");
        assert!(traffic.has_panicked);
    }
}
