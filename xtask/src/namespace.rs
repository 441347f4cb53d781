//! A private network namespace, removed on drop.
//!
//! A child process keeps the namespace alive, so there is no name in `/run/netns` to clean up. When the parent exits
//! for any reason, the child's stdin closes. The child then exits, and Linux removes the namespace.

use std::fs::{self, File};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::deadline::Deadline;
use crate::outcome::UserError;
use crate::process;

const CREATE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

/// Advice for when no namespace can be created.
const REMEDY: &str = "run the command as root, or where user namespaces are allowed, on a Linux host with `ip` and /dev/net/tun (`cargo xtask doctor --install --for tests` installs the tools; a container needs --cap-add NET_ADMIN --cap-add SYS_ADMIN --device /dev/net/tun)";

#[derive(Debug)]
pub struct Namespace {
    holder: process::KillOnDrop,
    file: PathBuf,
}

impl Namespace {
    /// Creates a namespace with only the loopback interface, which is up.
    pub fn new() -> anyhow::Result<Namespace> {
        make().map_err(|error| {
            anyhow::Error::from(UserError(format!(
                "no network namespace can be made: {error:#}; {REMEDY}"
            )))
        })
    }

    /// The namespace's file in `/proc`.
    pub fn proc_path(&self) -> &Path {
        &self.file
    }

    /// A command that runs in the namespace and is killed when this process exits.
    pub fn command(&self, program: &str) -> anyhow::Result<Command> {
        let path = process::find_program(program).with_context(|| {
            format!("{program} is not installed; `cargo xtask doctor --install` installs it")
        })?;
        Ok(process::bound_command_in(&path, &self.file))
    }

    /// Runs `ip` in the namespace.
    pub fn run_ip(&self, arguments: &str) -> anyhow::Result<String> {
        let mut ip = self.command("ip")?;
        ip.args(arguments.split_whitespace());
        let output = process::output(&mut ip, Deadline::after(RESPONSE_TIMEOUT))?;
        if !output.success {
            bail!("ip {arguments} fails: {}", output.stderr.trim());
        }
        Ok(output.stdout)
    }

    /// Makes a tap whose frames carry virtio's header.
    pub fn add_tap(&self, name: &str) -> anyhow::Result<()> {
        self.add_tap_with(name, "")
    }

    /// Like `add_tap`, with extra `ip tuntap add` flags such as `multi_queue`.
    pub fn add_tap_with(&self, name: &str, flags: &str) -> anyhow::Result<()> {
        self.run_ip(format!("tuntap add dev {name} mode tap vnet_hdr {flags}").trim_end())
            .map_err(|error| anyhow::Error::from(UserError(format!("{error:#}; {REMEDY}"))))?;
        self.run_ip(&format!("link set {name} up")).map(|_| ())
    }

    /// Moves an interface into another namespace; a tap stays connected to its machine.
    pub fn move_link(&self, name: &str, to: &Namespace) -> anyhow::Result<()> {
        self.run_ip(&format!("link set {name} netns {}", to.holder.0.id()))?;
        to.run_ip(&format!("link set {name} up")).map(|_| ())
    }

    /// Runs `work` in the namespace. Sockets it creates stay there, wherever they are used later.
    pub fn run_inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> anyhow::Result<T> {
        let file = File::open(&self.file).context("the network namespace is gone")?;
        std::thread::scope(|scope| {
            let thread = scope.spawn(move || {
                move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))?;
                Ok::<T, rustix::io::Errno>(work())
            });
            match thread.join() {
                Ok(done) => done.context("cannot enter the network namespace"),
                Err(panic) => std::panic::resume_unwind(panic),
            }
        })
    }
}

/// Lets the command make namespaces without being root, by running it in a user namespace.
///
/// The command is returned unchanged if this process is root or the system allows no user namespaces.
pub fn in_user_namespace(command: Command) -> Command {
    let unshare = || {
        let mut unshare = Command::new("unshare");
        unshare.arg("--map-root-user");
        unshare
    };
    let is_allowed =
        || process::checked_output(unshare().args(["--net", "true"]), RESPONSE_TIMEOUT).is_ok();
    if rustix::process::geteuid().is_root() || !is_allowed() {
        return command;
    }
    let mut wrapped = unshare();
    wrapped
        .arg("--")
        .arg(command.get_program())
        .args(command.get_args());
    wrapped.envs(
        command
            .get_envs()
            .filter_map(|(name, value)| Some((name, value?))),
    );
    wrapped.current_dir(command.get_current_dir().unwrap_or(Path::new(".")));
    wrapped
}

fn make() -> anyhow::Result<Namespace> {
    let unshare = process::find_program("unshare").context("unshare is not installed")?;
    let mut command = process::bound_command(&unshare);
    command
        .args(["--net", "--", "cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let holder = process::spawn_long_lived(command).context("cannot run unshare")?;
    let file = PathBuf::from(format!("/proc/{}/ns/net", holder.0.id()));
    let mut namespace = Namespace { holder, file };
    namespace.wait_until_made()?;
    namespace.run_ip("link set lo up")?;
    Ok(namespace)
}

impl Namespace {
    fn wait_until_made(&mut self) -> anyhow::Result<()> {
        let outside = fs::read_link("/proc/self/ns/net")?;
        let deadline = Deadline::after(CREATE_TIMEOUT);
        loop {
            if fs::read_link(&self.file).is_ok_and(|inside| inside != outside) {
                return Ok(());
            }
            if let Some(status) = self.holder.0.try_wait()? {
                let mut message = String::new();
                if let Some(mut stderr) = self.holder.0.stderr.take() {
                    let _ = std::io::Read::read_to_string(&mut stderr, &mut message);
                }
                bail!(
                    "unshare ended with {}: {}",
                    process::describe_exit(status),
                    message.trim()
                );
            }
            if deadline.is_expired() {
                bail!("unshare makes none in time");
            }
            // There is no notification, so poll.
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
