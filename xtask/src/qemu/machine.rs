//! A running QEMU process, killed on drop.

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::{Child, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::sockopt::set_socket_send_buffer_size;

use super::PROGRAM;
use super::config::QemuConfig;
use super::media::BootSource;
use super::qmp::Qmp;
use super::tpm::Swtpm;
use crate::deadline::Deadline;
use crate::doctor::{self, Purpose};
use crate::outcome::UserError;
use crate::process;
use crate::workspace::TempDir;

const QUIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to read QEMU's remaining output after it exits. It is short, as that output is already in the socket.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// The values that a kernel writes to `isa-debug-exit`; QEMU then exits with `value << 1 | 1`.
const DEBUG_EXIT_SUCCESS: i32 = 0x10;
const DEBUG_EXIT_FAILURE: i32 = 0x11;

/// How a QEMU process ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExitKind {
    Success,
    Failed,
    /// QEMU ended without a power-off or an exit request from the kernel. Holds QEMU's messages.
    Unknown(String),
}

/// How a machine stopped, as reported by QEMU.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MachineExit {
    pub exit: ExitKind,
    /// QEMU's shutdown reason, such as `guest-shutdown`, `guest-reset` or `host-qmp-quit`.
    pub reason: Option<String>,
}

#[derive(Debug)]
pub struct Machine {
    child: process::KillOnDrop,
    qmp: Qmp,
    serial: Option<UnixStream>,
    scratch: TempDir,
    command_line: String,
    started: Instant,
    ending: Option<MachineExit>,
    tpm: Option<Swtpm>,
    /// File locks, released on drop.
    _held: Vec<Arc<File>>,
}

impl Machine {
    /// Starts QEMU and waits until its serial line and its control connection are there.
    ///
    /// Both sockets listen before QEMU starts and QEMU connects to them, so not a byte of the serial line is lost.
    pub fn start(
        config: &QemuConfig,
        payload: &BootSource,
        deadline: Deadline,
    ) -> anyhow::Result<Machine> {
        if let Some(problem) = config.validation_error() {
            bail!(UserError(problem));
        }
        let Some(program) = process::find_program(PROGRAM) else {
            doctor::require(&[Purpose::Run])?;
            bail!(UserError(format!("{PROGRAM} is not on PATH")));
        };
        // If a later step fails, the TPM is dropped, which stops it.
        let tpm = match &config.tpm {
            Some(device) => Some((device, Swtpm::for_machine(device)?)),
            None => None,
        };
        let scratch = TempDir::new().context("cannot create a temporary directory")?;
        let (serial, qemu_serial) = serial_sockets().context("cannot create the serial socket")?;
        let control_path = scratch.path().join("control");
        let control_listener =
            UnixListener::bind(&control_path).context("cannot create the control socket")?;

        let mut arguments = config.board_arguments();
        for (name, address, front) in [
            ("serial", "fd=0".into(), "-serial"),
            (
                "control",
                format!("path={}", control_path.display()),
                "-qmp",
            ),
        ] {
            let socket = format!("socket,id={name},{address}");
            let use_as = format!("chardev:{name}");
            arguments.extend(["-chardev", &socket, front, &use_as].map(Into::into));
        }
        arguments.extend(["-device", "isa-debug-exit,iobase=0xf4,iosize=0x04"].map(Into::into));
        arguments.extend(config.virtio_arguments(scratch.path()));
        if let Some((device, swtpm)) = &tpm {
            arguments.extend(device.arguments(swtpm.control_socket()));
        }
        arguments.extend(payload.arguments(config, scratch.path())?);
        arguments.extend(config.extra_arguments());

        let command_line = process::format_command(PROGRAM.as_ref(), &arguments);
        let stderr =
            File::create(scratch.path().join("stderr")).context("cannot store QEMU's messages")?;
        let mut command = match &config.namespace {
            Some(namespace) => process::bound_command_in(&program, namespace),
            None => process::bound_command(&program),
        };
        command
            .args(&arguments)
            .stdin(OwnedFd::from(qemu_serial))
            .stdout(Stdio::null())
            .stderr(stderr);
        let started = Instant::now();
        let mut child = process::spawn_long_lived(command).context("cannot start QEMU")?;
        let qmp = accept(&control_listener, &mut child.0, deadline)
            .and_then(|control| Qmp::handshake(control, deadline))
            .with_context(|| format!("QEMU failed to start: {}", read_stderr(&scratch)))?;
        Ok(Machine {
            child,
            qmp,
            serial: Some(serial),
            scratch,
            command_line,
            started,
            ending: None,
            tpm: tpm.map(|(_, swtpm)| swtpm),
            _held: config.held.clone(),
        })
    }

    /// Takes the serial line; `None` after the first call.
    pub fn take_serial(&mut self) -> Option<UnixStream> {
        self.serial.take()
    }

    /// The process ID of QEMU.
    pub fn pid(&self) -> u32 {
        self.child.0.id()
    }

    pub fn qmp(&mut self) -> &mut Qmp {
        &mut self.qmp
    }

    /// The directory that holds the machine's sockets. It is removed when the machine is dropped.
    pub fn scratch_dir(&self) -> &Path {
        self.scratch.path()
    }

    /// The machine's TPM, e.g. for killing it.
    pub fn tpm(&mut self) -> Option<&mut Swtpm> {
        self.tpm.as_mut()
    }

    /// QEMU's command line, quoted for a shell. The sockets it names are removed when the machine is dropped.
    pub fn command_line(&self) -> &str {
        &self.command_line
    }

    /// The moment before QEMU was started.
    pub fn started_at(&self) -> Instant {
        self.started
    }

    /// Waits for QEMU to exit by itself. Returns `None` if it is still running at the deadline.
    pub fn wait(&mut self, deadline: Deadline) -> io::Result<Option<MachineExit>> {
        if self.ending.is_none()
            && let Some(status) = process::wait(&mut self.child.0, deadline)?
        {
            let reason = self.qmp.shutdown_reason(Deadline::after(DRAIN_TIMEOUT));
            self.ending = Some(MachineExit {
                exit: exit_of(status, &read_stderr(&self.scratch)),
                reason,
            });
        }
        Ok(self.ending.clone())
    }

    /// Asks QEMU to quit, and kills it after a short wait.
    pub fn quit(&mut self) {
        let deadline = Deadline::after(QUIT_TIMEOUT);
        if self.ending.is_none() {
            self.qmp.quit(deadline);
        }
        if !matches!(self.wait(deadline), Ok(Some(_))) {
            process::kill_and_reap(&mut self.child.0);
        }
    }
}

/// Returns our end of the serial line, and QEMU's.
///
/// QEMU sends each byte in a packet of its own, so a default socket is full after 278 bytes. UEFI firmware does not wait
/// for a reader that is late, but drops the rest of its line.
fn serial_sockets() -> io::Result<(UnixStream, UnixStream)> {
    const SEND_BUFFER_BYTES: usize = 1 << 20;
    let (own, qemu) = UnixStream::pair()?;
    set_socket_send_buffer_size(&qemu, SEND_BUFFER_BYTES)?;
    Ok((own, qemu))
}

/// Waits for QEMU to connect; fails if QEMU exits first.
fn accept(
    listener: &UnixListener,
    child: &mut Child,
    deadline: Deadline,
) -> anyhow::Result<UnixStream> {
    let slice = Timespec {
        tv_sec: 0,
        tv_nsec: 20_000_000,
    };
    loop {
        let mut sockets = [PollFd::new(listener, PollFlags::IN)];
        match poll(&mut sockets, Some(&slice)) {
            Ok(0) | Err(rustix::io::Errno::INTR) => {}
            Ok(_) => return Ok(listener.accept()?.0),
            Err(error) => return Err(error.into()),
        }
        if let Some(status) = child.try_wait()? {
            bail!("exited with {}", process::describe_exit(status));
        }
        if deadline.is_expired() {
            bail!("did not connect in time");
        }
    }
}

fn exit_of(status: ExitStatus, stderr: &str) -> ExitKind {
    const SUCCESS: i32 = DEBUG_EXIT_SUCCESS << 1 | 1;
    const FAILURE: i32 = DEBUG_EXIT_FAILURE << 1 | 1;
    match status.code() {
        Some(0 | SUCCESS) => ExitKind::Success,
        Some(FAILURE) => ExitKind::Failed,
        _ => ExitKind::Unknown(format!("{}: {stderr}", process::describe_exit(status))),
    }
}

fn read_stderr(scratch: &TempDir) -> String {
    let text = fs::read_to_string(scratch.path().join("stderr")).unwrap_or_default();
    let text = text.trim();
    if text.is_empty() {
        "no output".to_string()
    } else {
        text.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::process::ExitStatusExt;

    #[test]
    fn exit_statuses_are_classified() {
        let exit = |code: i32| exit_of(ExitStatus::from_raw(code << 8), "why");
        assert_eq!(exit(0), ExitKind::Success);
        assert_eq!(exit(33), ExitKind::Success);
        assert_eq!(exit(35), ExitKind::Failed);
        assert_eq!(exit(1), ExitKind::Unknown("exit status 1: why".to_string()));
        assert_eq!(
            exit_of(ExitStatus::from_raw(9), "why"),
            ExitKind::Unknown("signal 9: why".to_string())
        );
    }
}
