//! One line of progress on stderr for work that takes minutes.
//!
//! On a terminal the line is redrawn in place. Elsewhere, as in a CI log, it is printed at intervals.

use std::io::{self, BufRead, BufReader, IsTerminal, PipeReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use crate::deadline::Deadline;
use crate::process;

/// How often callers should call [`Task::update`]. Tasks that finish sooner are not shown.
pub const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
const LOG_INTERVAL: Duration = Duration::from_secs(30);
const CLEAR_LINE: &str = "\r\x1b[K";

/// The label and status of every running task; concurrent tasks share the terminal's line.
static STATUS: Mutex<Vec<(String, String)>> = Mutex::new(Vec::new());

/// A running task. Its progress is shown until this value is dropped.
pub struct Task {
    label: String,
    started: Instant,
    next_log: Duration,
}

impl Task {
    pub fn start(label: &str) -> Task {
        Task {
            label: label.to_string(),
            started: Instant::now(),
            next_log: REFRESH_INTERVAL,
        }
    }

    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Shows what the task is doing now.
    pub fn update(&mut self, detail: &str) {
        let elapsed = self.elapsed();
        if elapsed < REFRESH_INTERVAL {
            return;
        }
        let text = format!(
            "{} [{}] {detail:.120}",
            self.label,
            format_duration(elapsed)
        );
        if io::stderr().is_terminal() {
            let mut status = status();
            match status.iter_mut().find(|(label, _)| *label == self.label) {
                Some((_, old)) => *old = text,
                None => status.push((self.label.clone(), text)),
            }
            draw(&status);
        } else if elapsed >= self.next_log {
            self.next_log = elapsed + LOG_INTERVAL;
            eprintln!("{}", text.trim_end());
        }
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        let mut status = status();
        // If the task was never shown, the line may hold a node's prompt.
        if let Some(index) = status.iter().position(|(label, _)| *label == self.label) {
            status.remove(index);
            draw(&status);
        }
    }
}

/// Prints a permanent line above the progress line.
pub fn print(line: &str) {
    let status = status();
    draw(&[]);
    eprintln!("{line}");
    draw(&status);
}

/// Formats a duration as `m:ss`.
pub fn format_duration(duration: Duration) -> String {
    format!("{}:{:02}", duration.as_secs() / 60, duration.as_secs() % 60)
}

fn status() -> MutexGuard<'static, Vec<(String, String)>> {
    STATUS.lock().unwrap_or_else(|it| it.into_inner())
}

fn draw(status: &[(String, String)]) {
    if !io::stderr().is_terminal() {
        return;
    }
    let size = rustix::termios::tcgetwinsize(io::stderr());
    let columns = size.ok().map(|it| it.ws_col).filter(|it| *it > 0);
    // Truncate the line to the terminal's width, because a line that has wrapped cannot be cleared.
    let share = usize::from(columns.unwrap_or(80)) / status.len().max(1);
    let width = share.saturating_sub(2);
    let parts = status.iter().map(|(_, text)| format!("{text:.width$}"));
    eprint!("{CLEAR_LINE}{}", parts.collect::<Vec<_>>().join("  "));
}

/// Runs a compiler or an installer with one line of progress. If it fails, the error contains its output.
pub fn run(label: &str, command: &mut Command, deadline: Deadline) -> anyhow::Result<()> {
    match run_with_output(label, command, deadline)? {
        (true, _) => Ok(()),
        (false, output) => bail!("{label} failed:\n{}", output.trim_end()),
    }
}

/// Like [`run`], but returns whether the command succeeded, and its output.
pub fn run_with_output(
    label: &str,
    command: &mut Command,
    deadline: Deadline,
) -> anyhow::Result<(bool, String)> {
    // Makes cargo print its progress bar into the pipe.
    command
        .env("CARGO_TERM_PROGRESS_WHEN", "always")
        .env("CARGO_TERM_PROGRESS_WIDTH", "100")
        .env("CARGO_TERM_COLOR", "never");
    let (mut child, lines) = spawn(command)?;

    let mut task = Task::start(label);
    let mut output = String::new();
    let mut detail = String::new();
    while !deadline.is_expired() {
        match lines.recv_timeout(REFRESH_INTERVAL) {
            Ok(line) => {
                detail = cargo_progress(&line).unwrap_or_else(|| {
                    output.push_str(&line);
                    output.push('\n');
                    line.trim().replace(char::is_control, "")
                });
            }
            // Stop reading once the child has exited: a daemon that it started may hold the pipe open for ever.
            Err(RecvTimeoutError::Timeout) if child.try_wait()?.is_none() => {}
            Err(_) => break,
        }
        task.update(&detail);
    }

    let Some(status) = process::wait(&mut child, deadline)? else {
        process::kill_tree(&mut child);
        bail!("{label} timed out:\n{}", output.trim_end());
    };

    let elapsed = task.elapsed();
    drop(task);
    if status.success() && elapsed >= REFRESH_INTERVAL {
        print(&format!("{label}: done in {}", format_duration(elapsed)));
    }
    Ok((status.success(), output))
}

/// Starts a command, and returns the non-empty lines of its stdout and stderr as they come.
pub fn spawn(command: &mut Command) -> anyhow::Result<(Child, Receiver<String>)> {
    let (reader, writer) = io::pipe().context("cannot create a pipe")?;
    command
        .stdin(Stdio::null())
        .stdout(writer.try_clone()?)
        .stderr(writer);
    let child = command.spawn();
    // Drop the command's write ends of the pipe; otherwise the reader would never see EOF.
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let child =
        child.with_context(|| format!("cannot start {}", command.get_program().display()))?;
    let (sender, receiver) = channel();
    std::thread::spawn(move || lines(reader).try_for_each(|line| sender.send(line)));
    Ok((child, receiver))
}

/// Splits the output into lines. A carriage return also ends a line, because progress bars use it.
fn lines(pipe: PipeReader) -> impl Iterator<Item = String> {
    let mut reader = BufReader::new(pipe);
    let all = std::iter::from_fn(move || {
        let mut line = Vec::new();
        loop {
            let buffer = reader.fill_buf().ok()?;
            if buffer.is_empty() {
                return (!line.is_empty()).then_some(line);
            }
            let end = buffer.iter().position(|byte| b"\r\n".contains(byte));
            line.extend(&buffer[..end.unwrap_or(buffer.len())]);
            let used = end.map_or(buffer.len(), |end| end + 1);
            reader.consume(used);
            if end.is_some() {
                return Some(line);
            }
        }
    });
    all.map(|line| String::from_utf8_lossy(&line).replace("\x1b[K", ""))
        .filter(|line| !line.trim().is_empty())
}

/// Returns `12/80: syn, libc` for cargo's `Building [==>   ] 12/80: syn, libc`.
fn cargo_progress(line: &str) -> Option<String> {
    let (_bar, rest) = line.trim().strip_prefix("Building [")?.split_once("] ")?;
    Some(rest.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str, timeout: Duration) -> anyhow::Result<()> {
        let mut command = Command::new("sh");
        run(
            "work",
            command.args(["-c", script]),
            Deadline::after(timeout),
        )
    }

    #[test]
    fn a_failure_shows_both_streams_without_progress_bars() {
        let script = r"echo out; printf '  Building [=> ] 1/2: a\r' >&2; printf err >&2; exit 1";
        let error = shell(script, Duration::from_secs(600)).unwrap_err();
        assert_eq!(error.to_string(), "work failed:\nout\nerr");
    }

    #[test]
    fn a_command_that_hangs_is_stopped() {
        let error = shell("sleep 600", Duration::ZERO).unwrap_err();
        assert!(error.to_string().starts_with("work timed out"), "{error}");
    }
}
