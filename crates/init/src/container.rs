//! Starts, watches and stops the processes of containers.
//!
//! Each process has a parent thread, which enters the namespaces, and ends when it has reaped the process. Another
//! thread forwards the output, so a slow reader keeps neither a container nor its mounts alive.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use rayos_init_protocol::{
    ContainerCommand, ContainerSpec, Event, ExecSpec, NO_SUCH_FILE, NOT_IN_PATH, PERMISSION_DENIED,
    UnixUser, signal_number,
};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
use rustix::io::retry_on_intr;
use rustix::process::{Pid, PidfdFlags, Signal, fchdir, kill_process_group, pidfd_open};
use rustix::thread::{ThreadNameSpaceType, UnshareFlags, move_into_thread_name_spaces};

use crate::cgroup::Cgroup;
use crate::disk::MountedVolume;
use crate::network_mount::Shares;
use crate::stdio::StandardStreams;
use crate::stream::NodeStream;
use crate::{lock, network, network_mount, reaper, rootfs, seccomp, spawn, sys, sysctl, user};

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Enough reads to empty a terminal. Reading to the end would wait for children that outlive the process.
const READS_AFTER_EXIT_MAX: usize = 32;
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a killed container may still write to its shares. The node would soon end the whole sandbox instead.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(20);
const ABORT_INTERVAL: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 500_000_000,
};

static CONTAINERS: Mutex<BTreeMap<u32, Arc<StartedContainer>>> = Mutex::new(BTreeMap::new());

/// What all processes of a container have in common.
pub struct ContainerSetup {
    pub spec: ContainerSpec,
    pub cgroup: Cgroup,
    /// When the first process first got SIGKILL.
    killed_at: OnceLock<Instant>,
}

pub struct StartedContainer {
    pub setup: Arc<ContainerSetup>,
    user: UnixUser,
    stop_signal: i32,
    /// Its first process.
    pub pid: Pid,
    pidfd: Arc<OwnedFd>,
    docker_socket: Option<UnixListener>,
    /// Whether the node has sent `Kill`, which must be confirmed soon.
    is_killed: AtomicBool,
}

/// What a parent thread has prepared for its process.
struct Invocation {
    arguments: Vec<String>,
    user: UnixUser,
    streams: StandardStreams,
    is_first: bool,
    /// Only the first process has it.
    docker_socket: Option<UnixListener>,
    /// Only the first process has them.
    shares: Option<Arc<Shares>>,
    /// On top of the container's variables.
    environment: Vec<String>,
    working_directory: Option<String>,
}

struct ContainerProcess {
    invocation: Invocation,
    pid: Pid,
    pidfd: Arc<OwnedFd>,
    status: mpsc::Receiver<ExitStatus>,
}

pub fn find(id: u32) -> Result<Arc<StartedContainer>> {
    let container = lock(&CONTAINERS).get(&id).cloned();
    container.context("the container has ended")
}

pub fn largest_borrower() -> Option<Arc<StartedContainer>> {
    let containers = lock(&CONTAINERS);
    let all = containers.values().cloned();
    all.max_by_key(|it| it.setup.cgroup.borrowed_bytes().ok())
}

/// Runs the first process, and returns its exit code.
pub fn run(stream: &NodeStream, spec: ContainerSpec) -> Result<u8> {
    let stop_signal = signal_number(&spec.stop_signal)
        .with_context(|| format!("unknown stop signal {:?}", spec.stop_signal))?;
    let namespace = network::join(&spec)?;
    let cgroup =
        Cgroup::create(spec.id, &spec.resources).context("cannot create the control group")?;

    let setup = Arc::new(ContainerSetup {
        spec,
        cgroup,
        killed_at: OnceLock::new(),
    });
    let mut process = ContainerProcess::start(&setup, stream, create_namespaces)?;
    let container = Arc::new(StartedContainer {
        setup: setup.clone(),
        user: process.invocation.user.clone(),
        stop_signal,
        pid: process.pid,
        pidfd: process.pidfd.clone(),
        docker_socket: process.invocation.docker_socket.take(),
        is_killed: AtomicBool::new(false),
    });
    lock(&CONTAINERS).insert(setup.spec.id, container.clone());

    // Linux ends all other processes of the namespace with the first one.
    let code = process.wait(stream, &container);
    lock(&CONTAINERS).remove(&setup.spec.id);
    drop(namespace);

    // There is no further report.
    if setup.cgroup.has_oom_kill() {
        stream.send(&Event::OutOfMemory)?;
    }
    // Other members may keep its volumes mounted until the sandbox is killed, or another node takes them.
    if !container.is_killed.load(Ordering::Relaxed) {
        for mount in setup.spec.mounts.iter().filter(|it| !it.is_read_only) {
            MountedVolume::open(mount.slot)?.disk.sync()?;
        }
    }
    code
}

fn create_namespaces(spec: &ContainerSpec, stream: &NodeStream) -> Result<Invocation> {
    network::enter(&spec.network)?;
    sys::unshare(UnshareFlags::NEWUTS | UnshareFlags::NEWIPC)
        .context("cannot create the UTS and IPC namespaces")?;
    for (name, value) in &spec.options.sysctls {
        sysctl(name, value)?;
    }
    let shares = network_mount::open_all(spec, stream)?.map(Arc::new);
    let trees = shares.as_ref().map_or(&[][..], |it| &it.trees);
    let docker_socket = rootfs::enter(spec, trees)?;
    stream.send(&Event::Mounted)?;
    let command: ContainerCommand = stream.receive()?;
    ensure!(command == ContainerCommand::Run, "the start was cancelled");
    let mut arguments = spec.arguments.clone();
    if spec.options.has_init {
        arguments.insert(0, reaper::PATH.into());
    }
    let invocation = Invocation {
        arguments,
        user: user::look_up(&spec.user, &spec.options.groups)?,
        streams: StandardStreams::open(spec.io)?,
        is_first: true,
        docker_socket,
        shares,
        environment: Vec::new(),
        working_directory: None,
    };
    sys::unshare(UnshareFlags::NEWPID).context("cannot create a PID namespace")?;
    Ok(invocation)
}

/// Runs another process, and returns its exit code.
pub fn exec(stream: &NodeStream, id: u32, exec: ExecSpec) -> Result<u8> {
    let container = find(id)?;
    let joined = container.clone();
    let process =
        ContainerProcess::start(&container.setup, stream, move |_, _| joined.enter(exec))?;
    process.wait(stream, &container)
}

pub fn maybe_stop_all(grace_max: Duration) -> bool {
    let containers = lock(&CONTAINERS);
    for container in containers.values() {
        let grace = Duration::from_secs(container.setup.spec.options.grace_seconds);
        container.stop(None, grace.min(grace_max));
    }
    !containers.is_empty()
}

impl ContainerSetup {
    /// Sends a signal to the first process.
    fn signal(&self, pidfd: &OwnedFd, signal: i32) {
        if signal == libc::SIGKILL {
            self.killed_at.get_or_init(Instant::now);
        }
        sys::send_signal(pidfd, signal);
    }

    /// Waits until the first process has ended. An exiting process closes its files, which waits for their server in
    /// spite of SIGKILL. Each aborted request may be followed by another.
    fn wait_for_exit(&self, pidfd: &OwnedFd, shares: &Shares) {
        let mut fds = [PollFd::new(pidfd, PollFlags::IN)];
        while retry_on_intr(|| poll(&mut fds, Some(&ABORT_INTERVAL))) == Ok(0) {
            let killed_at = self.killed_at.get();
            if killed_at.is_some_and(|it| it.elapsed() >= FLUSH_TIMEOUT) {
                shares.abort_requests();
            }
        }
    }
}

impl StartedContainer {
    pub fn docker_socket(&self) -> Result<UnixListener> {
        let listener = self.docker_socket.as_ref().context("no Docker socket")?;
        Ok(listener.try_clone()?)
    }

    fn enter(&self, exec: ExecSpec) -> Result<Invocation> {
        let namespaces = ThreadNameSpaceType::MOUNT
            | ThreadNameSpaceType::NETWORK
            | ThreadNameSpaceType::HOST_NAME_AND_NIS_DOMAIN_NAME
            | ThreadNameSpaceType::INTER_PROCESS_COMMUNICATION
            | ThreadNameSpaceType::PROCESS_ID;
        sys::unshare(UnshareFlags::empty()).context("unshare")?;
        move_into_thread_name_spaces(self.pidfd.as_fd(), namespaces)
            .context("the container has ended: setns")?;
        let user = match &exec.user {
            Some(text) => user::look_up(text, &self.setup.spec.options.groups)?,
            None => self.user.clone(),
        };
        Ok(Invocation {
            arguments: exec.arguments,
            user,
            streams: StandardStreams::open(exec.io)?,
            is_first: false,
            docker_socket: None,
            shares: None,
            environment: exec.environment,
            working_directory: exec.working_directory,
        })
    }

    fn on_command(&self, command: ContainerCommand, streams: &mut StandardStreams) -> Result<()> {
        match command {
            ContainerCommand::Run => bail!("invalid message"),
            ContainerCommand::Freeze => self.setup.cgroup.set_frozen(true)?,
            ContainerCommand::Thaw => self.setup.cgroup.set_frozen(false)?,
            ContainerCommand::Limit(resources) => self.setup.cgroup.limit(&resources)?,
            ContainerCommand::Stop {
                signal,
                grace_seconds,
            } => self.stop(signal, Duration::from_secs(grace_seconds)),
            ContainerCommand::Signal(signal) => self.setup.signal(&self.pidfd, signal),
            ContainerCommand::Input(bytes) => streams.unwritten.extend(bytes),
            // A terminal has no end, and the next client may type into it.
            ContainerCommand::CloseInput => streams.has_input_ended = !streams.is_terminal,
            ContainerCommand::Resize(size) => streams.resize(size)?,
            ContainerCommand::HoldOutput(is_held) => streams.is_output_held = is_held,
            ContainerCommand::SetHostPorts(ports) => {
                network::set_host_ports(&self.setup.spec.network, ports)?
            }
            // This signal also ends a frozen process.
            ContainerCommand::Kill => {
                self.is_killed.store(true, Ordering::Relaxed);
                self.setup.signal(&self.pidfd, libc::SIGKILL);
            }
        }
        Ok(())
    }

    fn stop(&self, signal: Option<i32>, grace: Duration) {
        let pidfd = self.pidfd.clone();
        self.setup
            .signal(&pidfd, signal.unwrap_or(self.stop_signal));

        // The timer must not keep the control group of a container that has ended.
        let setup = Arc::downgrade(&self.setup);
        spawn(move || {
            thread::sleep(grace);
            if let Some(setup) = setup.upgrade() {
                setup.signal(&pidfd, libc::SIGKILL);
            }
            Ok(())
        });
    }
}

impl Invocation {
    fn spawn(&self, spec: &ContainerSpec, cgroup: OwnedFd) -> Result<Child> {
        let Self {
            arguments,
            user,
            streams,
            is_first,
            docker_socket: _,
            shares: _,
            environment,
            working_directory,
        } = self;

        let directory = working_directory
            .as_ref()
            .unwrap_or(&spec.working_directory);
        change_directory(&Path::new("/").join(directory))
            .context("cannot enter the working directory")?;
        if !spec.options.has_all_privileges {
            sys::set_seccomp_filter(&seccomp::filter()).context("seccomp")?;
        }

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
            .envs(streams.is_terminal.then_some(("TERM", "xterm")))
            .envs(spec.environment.iter().filter_map(|it| it.split_once('=')))
            .envs(environment.iter().filter_map(|it| it.split_once('=')))
            .stdin(stdin?)
            .stdout(stdout?)
            .stderr(stderr?);

        sys::confine(&mut command, user, &spec.options, cgroup, *is_first);
        command
            .spawn()
            .map_err(|error| anyhow!(spawn_error(program, &error)))
    }
}

pub fn spawn_error(program: &str, error: &io::Error) -> String {
    let why = match error.raw_os_error() {
        Some(libc::ENOENT) if program.contains('/') => {
            format!("{NO_SUCH_FILE}, or its interpreter is missing")
        }
        Some(libc::ENOENT) => format!("{NOT_IN_PATH}, or its interpreter is missing"),
        Some(libc::EACCES) => PERMISSION_DENIED.into(),
        _ => error.to_string(),
    };
    format!("exec: {program:?}: {why}")
}

/// A link to `/proc/PID/fd` could lead to a directory that the init has open (CVE-2024-21626).
fn change_directory(path: &Path) -> rustix::io::Result<()> {
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
    let resolve = ResolveFlags::NO_MAGICLINKS;
    fchdir(openat2(CWD, path, flags, Mode::empty(), resolve)?)
}

impl ContainerProcess {
    /// Starts a parent thread, which `enter` moves into the container's namespaces.
    fn start(
        setup: &Arc<ContainerSetup>,
        stream: &NodeStream,
        enter: impl FnOnce(&ContainerSpec, &NodeStream) -> Result<Invocation> + Send + 'static,
    ) -> Result<Self> {
        let setup = setup.clone();
        let stream = NodeStream(stream.0.try_clone()?);
        let cgroup = setup.cgroup.procs_file()?;
        let (process_sender, process) = mpsc::channel();
        let (status_sender, status) = mpsc::channel();

        let create = move |setup: &ContainerSetup| -> Result<(Child, Self)> {
            let invocation = enter(&setup.spec, &stream)?;
            let mut child = invocation.spawn(&setup.spec, cgroup.into())?;
            let pid = Pid::from_child(&child);
            let pidfd = pidfd_open(pid, PidfdFlags::empty());
            if pidfd.is_err() {
                child.kill()?;
                child.wait()?;
            }
            let pidfd = Arc::new(pidfd.context("pidfd_open")?);
            Ok((
                child,
                Self {
                    invocation,
                    pid,
                    pidfd,
                    status,
                },
            ))
        };

        spawn(move || {
            // The receivers wait for these messages.
            match create(&setup) {
                Ok((mut child, process)) => {
                    let shares = process.invocation.shares.clone();
                    let pidfd = process.pidfd.clone();
                    let _ = process_sender.send(Ok(process));
                    if let Some(shares) = &shares {
                        setup.wait_for_exit(&pidfd, shares);
                    }

                    let _ = status_sender.send(child.wait()?);
                    if let Some(shares) = shares {
                        shares.detach();
                    }
                }
                Err(error) => drop(process_sender.send(Err(error))),
            }
            Ok(())
        });
        process.recv().context("cannot start a thread")?
    }

    fn wait(mut self, stream: &NodeStream, container: &StartedContainer) -> Result<u8> {
        let result = self.serve(stream, container);
        // Once it is reaped, its number may be that of a neighbour's process.
        let status = self.status.try_recv().or_else(|_| {
            if result.is_err() {
                let _ = kill_process_group(self.pid, Signal::KILL);
                if self.invocation.is_first {
                    container.setup.killed_at.get_or_init(Instant::now);
                }
            }
            self.status.recv()
        })?;
        // The thread ends once it has unmounted the shares. Closing them still needs the container's network.
        let _ = self.status.recv_timeout(UNMOUNT_TIMEOUT);
        if let Some(shares) = self.invocation.shares.take() {
            network_mount::close_all(shares, UNMOUNT_TIMEOUT);
        }

        result?;
        let code = status.code().unwrap_or(128 + status.signal().unwrap_or(0));
        if code == 128 + libc::SIGKILL && container.setup.cgroup.has_oom_kill() {
            let text =
                "rayos: a process was killed for lack of memory; raise mem_limit or --memory\n";
            stream.send(&if self.invocation.streams.is_terminal {
                Event::Output(text.into())
            } else {
                Event::ErrorOutput(text.into())
            })?;
        }
        Ok(code as u8)
    }

    /// Takes commands and forwards the standard streams until the process ends.
    fn serve(&mut self, stream: &NodeStream, container: &StartedContainer) -> Result<()> {
        let streams = &mut self.invocation.streams;
        stream.send(&Event::Spawned(self.pid.as_raw_nonzero().get() as u32))?;

        loop {
            let mut fds = vec![
                PollFd::new(&self.pidfd, PollFlags::IN),
                PollFd::new(&stream.0, PollFlags::IN),
            ];
            fds.extend(streams.input_poll_fd());
            if !streams.is_output_held {
                fds.extend(streams.output_poll_fds());
            }
            retry_on_intr(|| poll(&mut fds, None)).context("poll")?;

            let has_exited = !fds[0].revents().is_empty();
            let has_command = !fds[1].revents().is_empty();

            // Commands come first, so that `HoldOutput` does not wait for a round of output behind each `Input`.
            if has_command {
                let command = stream.receive().context("the node closed the stream")?;
                container.on_command(command, streams)?;
            } else if has_exited {
                break;
            } else if !streams.is_output_held {
                streams.forward_output(stream)?;
            }
            streams.forward_input(stream)?;
        }

        // Output may still be buffered when the process has exited.
        for _ in 0..READS_AFTER_EXIT_MAX {
            let mut fds = Vec::from_iter(streams.output_poll_fds());
            let ready_count =
                retry_on_intr(|| poll(&mut fds, Some(&Timespec::default()))).context("poll")?;
            if ready_count == 0 {
                break;
            }
            streams.forward_output(stream)?;
        }
        Ok(())
    }
}
