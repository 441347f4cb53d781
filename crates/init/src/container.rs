//! Starts, watches and stops the processes of the container.

use std::io::{self, PipeReader, PipeWriter, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rayos_oci::{ContainerSpec, Event};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{ioctl_fionread, retry_on_intr};
use rustix::process::{Pid, PidfdFlags, Signal, kill_process_group, pidfd_open};
use rustix::thread::{ThreadNameSpaceType, UnshareFlags, move_into_thread_name_spaces};

use crate::stream::{NodeStream, PAYLOAD_BYTES_MAX};
use crate::user::UnixUser;
use crate::{disk, network, rootfs, sys};

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// In the order of their numbers, from 1.
const SIGNALS: &str = "HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT CHLD CONT STOP \
    TSTP TTIN TTOU URG XCPU XFSZ VTALRM PROF WINCH IO PWR SYS";

static CONTAINER: OnceLock<StartedContainer> = OnceLock::new();

struct StartedContainer {
    spec: ContainerSpec,
    user: UnixUser,
    stop_signal: i32,
    pidfd: OwnedFd,
}

struct ContainerProcess {
    child: Child,
    pidfd: OwnedFd,
    output: PipeReader,
    /// Keeps the pipe from hanging up if the process closes its output.
    _writer: PipeWriter,
}

pub fn has_started() -> bool {
    CONTAINER.get().is_some()
}

/// Runs the first process, and returns its exit code.
pub fn run(stream: &NodeStream, spec: ContainerSpec) -> Result<u8> {
    let stop_signal = signal_number(&spec.stop_signal)
        .with_context(|| format!("unknown stop signal {:?}", spec.stop_signal))?;
    network::start(spec.is_in_pod)?;
    rootfs::enter(&spec)?;
    let user = UnixUser::look_up(&spec.user)?;
    sys::unshare(UnshareFlags::NEWPID)?;
    let process = ContainerProcess::spawn(&spec, &user, &spec.arguments)?;
    let (pidfd, volume_count) = (process.pidfd.try_clone()?, spec.volumes.len());
    CONTAINER.get_or_init(|| StartedContainer {
        spec,
        user,
        stop_signal,
        pidfd,
    });
    // Linux ends all other processes of the namespace with the first one.
    let code = process.wait(stream);
    (1..=volume_count).try_for_each(disk::close)?;
    network::drain();
    code
}

/// Runs another process, and returns its exit code.
pub fn exec(stream: &NodeStream, arguments: &[String]) -> Result<u8> {
    let container = CONTAINER.wait();
    let namespaces = ThreadNameSpaceType::MOUNT | ThreadNameSpaceType::PROCESS_ID;
    sys::unshare(UnshareFlags::empty())?;
    move_into_thread_name_spaces(container.pidfd.as_fd(), namespaces)
        .context("the container has ended")?;
    ContainerProcess::spawn(&container.spec, &container.user, arguments)?.wait(stream)
}

pub fn stop(grace: Duration) -> Result<()> {
    let container = CONTAINER.wait();
    sys::send_signal(&container.pidfd, container.stop_signal);
    thread::sleep(grace);
    sys::send_signal(&container.pidfd, libc::SIGKILL);
    Ok(())
}

fn signal_number(text: &str) -> Option<i32> {
    let text = text.to_ascii_uppercase();
    let name = text.trim_start_matches("SIG");
    let offset = |text: &str| {
        text.parse::<i8>()
            .ok()
            .or(text.is_empty().then_some(0))
            .map(i32::from)
    };
    let number = match name.split_at_checked(5) {
        _ if text.is_empty() => libc::SIGTERM,
        Some(("RTMIN", rest)) => libc::SIGRTMIN() + offset(rest)?,
        Some(("RTMAX", rest)) => libc::SIGRTMAX() + offset(rest)?,
        _ => offset(name)
            .or_else(|| Some(SIGNALS.split(' ').position(|it| it == name)? as i32 + 1))?,
    };
    (1..=libc::SIGRTMAX()).contains(&number).then_some(number)
}

impl ContainerProcess {
    fn spawn(spec: &ContainerSpec, user: &UnixUser, arguments: &[String]) -> Result<Self> {
        let (program, arguments) = arguments
            .split_first()
            .context("no command to run; give one after --")?;
        let (output, writer) = io::pipe()?;
        // Opening /dev/stdout checks the mode of the pipe, and entry points change their user.
        rustix::fs::fchmod(&writer, 0o622.into())?;
        let mut command = Command::new(program);
        command
            .args(arguments)
            .env_clear()
            .envs([
                ("PATH", DEFAULT_PATH),
                ("HOME", &user.home),
                ("HOSTNAME", &spec.hostname),
            ])
            .envs(spec.environment.iter().filter_map(|it| it.split_once('=')))
            .current_dir(Path::new("/").join(&spec.working_directory))
            .stdin(Stdio::null())
            .stdout(writer.try_clone()?)
            .stderr(writer.try_clone()?);
        sys::confine(&mut command, user.clone(), !has_started());
        let child = match command.spawn() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let place = if program.contains('/') {
                    "the image"
                } else {
                    "PATH"
                };
                bail!("cannot run {program:?}: not found in {place}, or its interpreter is missing")
            }
            result => result.with_context(|| format!("cannot run {program:?}"))?,
        };
        Ok(Self {
            pidfd: pidfd_open(Pid::from_child(&child), PidfdFlags::empty())?,
            child,
            output,
            _writer: writer,
        })
    }

    fn wait(mut self, stream: &NodeStream) -> Result<u8> {
        let result = self.forward_output(stream);
        if result.is_err() {
            kill_process_group(Pid::from_child(&self.child), Signal::KILL)?;
        }
        let status = self.child.wait()?;
        result.map(|()| status.code().unwrap_or(128 + status.signal().unwrap_or(0)) as u8)
    }

    fn forward_output(&self, stream: &NodeStream) -> Result<()> {
        stream.send(&Event::Started)?;
        loop {
            let mut fds = [self.output.as_fd(), self.pidfd.as_fd(), stream.0.as_fd()]
                .map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN));
            retry_on_intr(|| poll(&mut fds, None))?;
            let [_, has_exited, is_closed] = fds.map(|it| !it.revents().is_empty());
            ensure!(!is_closed, "the node closed the stream");
            // Reading to the end would wait for children that outlive the process.
            let mut bytes = vec![0; ioctl_fionread(&self.output)? as usize];
            (&self.output).read_exact(&mut bytes)?;
            for chunk in bytes.chunks(PAYLOAD_BYTES_MAX) {
                stream.send(&Event::Output(chunk.into()))?;
            }
            if has_exited {
                return Ok(());
            }
        }
    }
}
