//! Child processes with deadlines, which die with their parent.

use std::ffi::OsStr;
use std::io::{self, Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::OnceLock;
use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::deadline::Deadline;

const POLL_MAX: Duration = Duration::from_millis(20);

/// The status and output of a finished command.
#[derive(Debug)]
pub struct CommandOutput {
    pub success: bool,
    /// The exit code, or `None` if the command was killed by a signal.
    pub exit_code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

/// Runs a short command and captures its output; kills it at the deadline.
pub fn output(command: &mut Command, deadline: Deadline) -> anyhow::Result<CommandOutput> {
    output_with_input(command, &[], deadline)
}

/// Runs a command that must succeed, and returns its stdout.
pub fn checked_output(command: &mut Command, timeout: Duration) -> anyhow::Result<String> {
    let shown = format_command(command.get_program(), command.get_args());
    let output = output(command, Deadline::after(timeout)).context(shown.clone())?;
    ensure!(
        output.success,
        "{shown}: {}{}",
        output.stdout,
        output.stderr.trim()
    );
    Ok(output.stdout)
}

/// Like `output`, with data on stdin.
pub fn output_with_input(
    command: &mut Command,
    input: &[u8],
    deadline: Deadline,
) -> anyhow::Result<CommandOutput> {
    let name = name_of(command);
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command
        .spawn()
        .with_context(|| format!("cannot start {name}"))?;

    if let Some(mut stdin) = child.stdin.take() {
        // The child may exit without reading its input.
        let input = input.to_vec();
        std::thread::spawn(move || stdin.write_all(&input));
    }
    let stdout = collect(child.stdout.take());
    let stderr = collect(child.stderr.take());
    let status = wait_or_kill(child, &name, deadline)?;

    let text = |thread: std::thread::JoinHandle<Vec<u8>>| {
        String::from_utf8_lossy_owned(thread.join().unwrap_or_default())
    };
    Ok(CommandOutput {
        success: status.success(),
        exit_code: status.code(),
        stdout: text(stdout),
        stderr: text(stderr),
    })
}

/// Runs a command with inherited output; kills it at the deadline.
pub fn run(command: &mut Command, deadline: Deadline) -> anyhow::Result<ExitStatus> {
    let name = name_of(command);
    let child = command.stdin(Stdio::null()).spawn();
    let child = child.with_context(|| format!("cannot start {name}"))?;
    wait_or_kill(child, &name, deadline)
}

fn wait_or_kill(child: Child, name: &str, deadline: Deadline) -> anyhow::Result<ExitStatus> {
    wait(&mut KillOnDrop(child).0, deadline)?.with_context(|| format!("{name} timed out"))
}

/// Waits for a child to exit. Returns `None` if it is still running at the deadline.
pub fn wait(child: &mut Child, deadline: Deadline) -> io::Result<Option<ExitStatus>> {
    // std has no timed wait, so poll with backoff.
    let mut interval = Duration::from_millis(1);
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        let Some(left) = deadline.remaining() else {
            return Ok(None);
        };
        std::thread::sleep(interval.min(left));
        interval = (interval * 2).min(POLL_MAX);
    }
}

/// A child that is killed when it is dropped.
#[derive(Debug)]
pub struct KillOnDrop(pub Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        kill_and_reap(&mut self.0);
    }
}

/// Kills and reaps a child.
pub fn kill_and_reap(child: &mut Child) {
    // Both calls fail only if the child has already exited.
    let _ = child.kill();
    let _ = child.wait();
}

/// Kills a child and all its descendants.
///
/// A separate process group would be simpler to kill, but would not receive Ctrl-C from the terminal.
pub fn kill_tree(child: &mut Child) {
    let mut processes = Vec::new();
    list_descendants(child.id(), &mut processes);
    kill_and_reap(child);
    for id in processes {
        if let Some(id) = i32::try_from(id)
            .ok()
            .and_then(rustix::process::Pid::from_raw)
        {
            // This fails only if the process has already exited.
            let _ = rustix::process::kill_process(id, rustix::process::Signal::KILL);
        }
    }
}

fn list_descendants(parent: u32, processes: &mut Vec<u32>) {
    // Each thread of a process has children of its own.
    let threads = std::fs::read_dir(format!("/proc/{parent}/task"))
        .into_iter()
        .flatten()
        .flatten();
    for thread in threads {
        let children = std::fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        for child in children.split_whitespace().filter_map(|id| id.parse().ok()) {
            processes.push(child);
            list_descendants(child, processes);
        }
    }
}

/// Describes an exit status for messages, such as "exit status 1" or "signal 9".
pub fn describe_exit(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, Some(signal)) => format!("signal {signal}"),
        (None, None) => "an unknown status".to_string(),
    }
}

/// Builds a command for `program`, whose process is killed when this process exits for any reason.
pub fn bound_command(program: &Path) -> Command {
    match find_program("setpriv") {
        Some(setpriv) => {
            let mut command = Command::new(setpriv);
            command.args(["--pdeathsig", "KILL", "--"]).arg(program);
            command
        }
        None => Command::new(program),
    }
}

/// Like `bound_command`, but in the network namespace at a path such as `/proc/123/ns/net`.
pub fn bound_command_in(program: &Path, namespace: &Path) -> Command {
    let enter = find_program("nsenter").unwrap_or_else(|| PathBuf::from("nsenter"));
    let mut command = bound_command(&enter);
    let mut option = std::ffi::OsString::from("--net=");
    option.push(namespace);
    command.arg(option).arg("--").arg(program);
    command
}

/// Spawns from a thread that lives as long as this process.
///
/// The signal requested by [`bound_command`] is sent when the spawning *thread* exits, and a machine may outlive
/// the test thread that booted it.
pub fn spawn_long_lived(command: Command) -> io::Result<KillOnDrop> {
    type SpawnRequest = (Command, Sender<io::Result<KillOnDrop>>);
    static SPAWNER: OnceLock<Sender<SpawnRequest>> = OnceLock::new();
    let gone = || io::Error::other("the thread that starts processes is gone");
    let spawner = SPAWNER.get_or_init(|| {
        let (requests, inbox) = channel::<SpawnRequest>();
        std::thread::spawn(move || {
            for (mut command, reply) in inbox {
                // If the caller is gone, kill the child rather than leak it.
                let _ = reply.send(command.spawn().map(KillOnDrop));
            }
        });
        requests
    });
    let (reply, answer) = channel();
    spawner.send((command, reply)).map_err(|_| gone())?;
    answer.recv().map_err(|_| gone())?
}

/// The directories of `PATH`, and then the `sbin` ones, which Debian leaves out for users other than root.
pub fn search_path() -> Vec<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain(["/usr/sbin", "/sbin"].map(PathBuf::from))
        .collect()
}

/// Searches for an executable in `search_path`.
pub fn find_program(name: &str) -> Option<PathBuf> {
    search_path()
        .into_iter()
        .map(|directory| directory.join(name))
        .find(|candidate| is_executable(candidate))
}

pub fn is_executable(path: &Path) -> bool {
    use std::os::unix::fs::PermissionsExt;
    std::fs::metadata(path)
        .is_ok_and(|data| data.is_file() && data.permissions().mode() & 0o111 != 0)
}

/// The command line as a person would type it.
pub fn format_command(
    program: &OsStr,
    arguments: impl IntoIterator<Item = impl AsRef<OsStr>>,
) -> String {
    let mut line = quoted(&program.to_string_lossy());
    for argument in arguments {
        line.push(' ');
        line.push_str(&quoted(&argument.as_ref().to_string_lossy()));
    }
    line
}

fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_=+,.:/@%".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        word.to_string()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

fn name_of(command: &Command) -> String {
    command.get_program().to_string_lossy().into_owned()
}

fn collect(pipe: Option<impl Read + Send + 'static>) -> std::thread::JoinHandle<Vec<u8>> {
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        if let Some(mut pipe) = pipe {
            // On a read error, return the partial output; the exit status reports the failure.
            let _ = pipe.read_to_end(&mut bytes);
        }
        bytes
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn soon() -> Deadline {
        Deadline::after(Duration::from_secs(20))
    }

    #[test]
    fn output_and_status_are_captured() {
        let result = output(
            Command::new("sh").args(["-c", "echo out; echo err >&2; exit 3"]),
            soon(),
        )
        .unwrap();
        assert_eq!(
            (
                result.success,
                result.stdout.as_str(),
                result.stderr.as_str()
            ),
            (false, "out\n", "err\n")
        );
    }

    #[test]
    fn a_command_reads_what_it_is_given_and_then_the_end() {
        let input = "more than a pipe holds\n".repeat(20_000);
        let result = output_with_input(&mut Command::new("cat"), input.as_bytes(), soon()).unwrap();
        assert_eq!(
            (result.stdout.as_str(), result.exit_code),
            (input.as_str(), Some(0))
        );
        let result = output_with_input(&mut Command::new("true"), b"not wanted", soon()).unwrap();
        assert!(result.success);
    }

    #[test]
    fn a_command_that_does_not_end_is_killed() {
        let error = output(
            Command::new("sleep").arg("60"),
            Deadline::after(Duration::from_millis(50)),
        )
        .unwrap_err();
        assert_eq!(error.to_string(), "sleep timed out");
    }

    #[test]
    fn what_a_stopped_child_started_is_stopped_too() {
        let mut shell = Command::new("sh");
        shell
            .args(["-c", "sleep 60 & echo $!; wait"])
            .stdout(Stdio::piped());
        let mut child = shell.spawn().unwrap();
        let mut output = std::io::BufReader::new(child.stdout.take().unwrap());
        let mut id = String::new();
        std::io::BufRead::read_line(&mut output, &mut id).unwrap();
        kill_tree(&mut child);
        // The pipe reaches EOF once every process holding it has exited.
        assert_eq!(output.read_to_end(&mut Vec::new()).unwrap(), 0);
    }

    #[test]
    fn a_child_outlives_the_thread_that_requested_it() {
        let mut child = std::thread::spawn(|| {
            let mut command = bound_command(Path::new("/bin/cat"));
            command.stdin(Stdio::piped()).stdout(Stdio::null());
            spawn_long_lived(command).unwrap()
        })
        .join()
        .unwrap();
        // `cat` exits at EOF, and succeeds only if it was not killed earlier.
        drop(child.0.stdin.take());
        assert!(wait(&mut child.0, soon()).unwrap().unwrap().success());
    }

    #[test]
    fn a_shown_command_line_can_be_pasted_into_a_shell() {
        assert_eq!(
            format_command(OsStr::new("echo"), ["a b", "it's", "", "-m=1"]),
            r"echo 'a b' 'it'\''s' '' -m=1"
        );
    }
}
