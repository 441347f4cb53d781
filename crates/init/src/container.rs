//! Starts, watches and stops the processes of the container.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rayos_oci::{ContainerSpec, Event, ExecIo, ExecSpec, UnixUser, signal_number};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use rustix::process::{Pid, PidfdFlags, Signal, kill_process_group, pidfd_open};
use rustix::thread::{ThreadNameSpaceType, UnshareFlags, move_into_thread_name_spaces};

use crate::stdio::StandardStreams;
use crate::stream::NodeStream;
use crate::{cgroup, disk, network, rootfs, sys, sysctl, user};

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const CLOSE_CHECK_INTERVAL: Timespec = Timespec {
    tv_sec: 1,
    tv_nsec: 0,
};
/// Enough reads to empty a terminal. Reading to the end would wait for children that outlive the process.
const READS_AFTER_EXIT_MAX: usize = 32;

static CONTAINER: OnceLock<StartedContainer> = OnceLock::new();

struct StartedContainer {
    spec: ContainerSpec,
    user: UnixUser,
    stop_signal: i32,
    cgroup: File,
    pidfd: OwnedFd,
}

struct ContainerProcess {
    child: Child,
    pidfd: OwnedFd,
    streams: StandardStreams,
}

pub fn has_started() -> bool {
    CONTAINER.get().is_some()
}

/// Runs the first process, and returns its exit code.
pub fn run(stream: &NodeStream, spec: ContainerSpec) -> Result<u8> {
    let stop_signal = signal_number(&spec.stop_signal)
        .with_context(|| format!("unknown stop signal {:?}", spec.stop_signal))?;
    network::start(spec.is_in_pod)?;
    for (name, value) in &spec.options.sysctls {
        sysctl(name, value)?;
    }
    let cgroup =
        cgroup::create(spec.options.pids_limit).context("cannot create the control group")?;
    rootfs::enter(&spec)?;
    stream.send(&Event::Mounted)?;
    ensure!(
        stream.receive::<Event>()? == Event::Mounted,
        "invalid message"
    );
    let user = user::look_up(&spec.user, &spec.options.groups)?;
    let streams = StandardStreams::open(ExecIo::Log, stream)?;
    sys::unshare(UnshareFlags::NEWPID)?;
    let process = ContainerProcess::spawn(&spec, &user, &cgroup, &spec.arguments, streams)?;
    let pidfd = process.pidfd.try_clone()?;
    let mut writable_disks = Vec::from_iter(1..=spec.volumes.len());
    writable_disks.retain(|index| !spec.read_only_disks.contains(index));
    CONTAINER.get_or_init(|| StartedContainer {
        spec,
        user,
        stop_signal,
        cgroup,
        pidfd,
    });
    // Linux ends all other processes of the namespace with the first one.
    let code = process.wait(stream);
    writable_disks.into_iter().try_for_each(disk::close)?;
    network::drain();
    // The machine ends before its next report.
    if has_run_out_of_memory() {
        stream.send(&Event::OutOfMemory)?;
    }
    code
}

/// Runs another process, and returns its exit code.
pub fn exec(stream: &NodeStream, exec: &ExecSpec) -> Result<u8> {
    let container = CONTAINER.wait();
    let enter = |namespace| {
        move_into_thread_name_spaces(container.pidfd.as_fd(), namespace)
            .context("the container has ended")
    };
    sys::unshare(UnshareFlags::empty())?;
    enter(ThreadNameSpaceType::MOUNT)?;
    let look_up = |text| user::look_up(text, &container.spec.options.groups);
    let user = exec.user.as_deref().map(look_up).transpose()?;
    let user = user.as_ref().unwrap_or(&container.user);
    let streams = StandardStreams::open(exec.io, stream)?;
    enter(ThreadNameSpaceType::PROCESS_ID)?;
    ContainerProcess::spawn(
        &container.spec,
        user,
        &container.cgroup,
        &exec.arguments,
        streams,
    )?
    .wait(stream)
}

pub fn has_run_out_of_memory() -> bool {
    fs::read_to_string("/proc/vmstat").is_ok_and(|it| !it.contains("oom_kill 0\n"))
}

pub fn grace() -> Duration {
    Duration::from_secs(CONTAINER.wait().spec.options.grace_seconds)
}

pub fn stop(grace: Duration) -> Result<()> {
    let container = CONTAINER.wait();
    sys::send_signal(&container.pidfd, container.stop_signal);
    thread::sleep(grace);
    sys::send_signal(&container.pidfd, libc::SIGKILL);
    Ok(())
}

impl ContainerProcess {
    fn spawn(
        spec: &ContainerSpec,
        user: &UnixUser,
        cgroup: &File,
        arguments: &[String],
        streams: StandardStreams,
    ) -> Result<Self> {
        let (program, arguments) = arguments
            .split_first()
            .context("no command to run; give one after --")?;
        let [stdin, stdout, stderr] = streams.inner.each_ref().map(OwnedFd::try_clone);
        let mut command = Command::new(program);
        command
            .args(arguments)
            .env_clear()
            .envs([
                ("PATH", DEFAULT_PATH),
                ("HOME", &user.home),
                ("HOSTNAME", &spec.hostname),
            ])
            .envs((streams.kind == ExecIo::Terminal).then_some(("TERM", "xterm")))
            .envs(spec.environment.iter().filter_map(|it| it.split_once('=')))
            .current_dir(Path::new("/").join(&spec.working_directory))
            .stdin(stdin?)
            .stdout(stdout?)
            .stderr(stderr?);
        sys::confine(
            &mut command,
            user,
            &spec.options,
            cgroup.try_clone()?.into(),
            !has_started(),
        );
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
            streams,
        })
    }

    fn wait(mut self, stream: &NodeStream) -> Result<u8> {
        let result = self.forward_output(stream);
        if result.is_err() {
            kill_process_group(Pid::from_child(&self.child), Signal::KILL)?;
        }
        let status = self.child.wait()?;
        result?;
        let code = status.code().unwrap_or(128 + status.signal().unwrap_or(0));
        if code == 128 + libc::SIGKILL && has_run_out_of_memory() {
            let text = "rayos: a process was killed for lack of memory; raise --memory\n";
            stream.send(&match self.streams.kind {
                ExecIo::Pipes => Event::ErrorOutput(text.into()),
                _ => Event::Output(text.into()),
            })?;
        }
        Ok(code as u8)
    }

    fn forward_output(&self, stream: &NodeStream) -> Result<()> {
        stream.send(&Event::Started)?;
        // A stream that carries input is also readable while it is open.
        let (watched, timeout) = match self.streams.kind {
            ExecIo::Log => (Some(stream.0.as_fd()), None),
            _ => (None, Some(&CLOSE_CHECK_INTERVAL)),
        };
        let outputs = self.streams.outputs.iter().map(AsFd::as_fd);
        let fds = [self.pidfd.as_fd()]
            .into_iter()
            .chain(watched)
            .chain(outputs);
        let mut fds = Vec::from_iter(fds.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)));
        let mut reads_after_exit = 0;
        while reads_after_exit < READS_AFTER_EXIT_MAX {
            let ready_count = retry_on_intr(|| poll(&mut fds, timeout))?;
            ensure!(!stream.is_closed(), "the node closed the stream");
            let has_exited = !fds[0].revents().is_empty();
            if has_exited && ready_count == 1 {
                break;
            }
            self.streams.forward_output(stream)?;
            reads_after_exit += usize::from(has_exited);
        }
        Ok(())
    }
}
