//! A TPM 2.0 for a machine: swtpm with a persistent state.

use std::ffi::OsString;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};

use super::config::{Arguments, with_file};
use super::persistent_disk;
use crate::deadline::Deadline;
use crate::outcome::UserError;
use crate::process;
use crate::workspace::TempDir;

pub const PROGRAM: &str = "swtpm";

/// Time allowed for swtpm to open its sockets.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// The level at which swtpm logs the bytes of commands and responses.
const LOG_LEVEL: u32 = 20;
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// How the machine's processor reaches the TPM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum TpmInterface {
    /// Transfers bytes through a FIFO (PC Client Platform TPM Profile, TIS).
    Tis,
    /// Transfers whole commands through a buffer.
    Crb,
}

impl TpmInterface {
    pub fn name(self) -> &'static str {
        match self {
            TpmInterface::Tis => "tis",
            TpmInterface::Crb => "crb",
        }
    }
}

/// The configuration of a machine's TPM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TpmDevice {
    pub interface: TpmInterface,
    /// The directory with the seeds and NV storage, which define the TPM's identity.
    pub state: PathBuf,
    /// Log of all commands and responses, for tests.
    pub log_file: Option<PathBuf>,
}

impl TpmDevice {
    /// Returns the QEMU arguments that connect to the TPM through the `control` socket.
    pub fn arguments(&self, control: &Path) -> Vec<OsString> {
        let mut arguments = Arguments::default();
        arguments.add([
            "-chardev",
            &with_file("socket,id=tpm-control", "path", control),
        ]);
        arguments.add(["-tpmdev", "emulator,id=tpm0,chardev=tpm-control"]);
        let device = format!("tpm-{},tpmdev=tpm0", self.interface.name());
        arguments.add(["-device", &device]);
        arguments.0
    }
}

/// A running swtpm, killed on drop.
#[derive(Debug)]
pub struct Swtpm {
    child: process::KillOnDrop,
    control: PathBuf,
    commands: Option<PathBuf>,
    /// Holds the sockets.
    _scratch: TempDir,
}

impl Swtpm {
    /// Starts a TPM for QEMU to connect to.
    pub fn for_machine(device: &TpmDevice) -> anyhow::Result<Swtpm> {
        Swtpm::start(&device.state, device.log_file.as_deref(), false)
    }

    /// Starts an initialised TPM that accepts commands from tools on a socket.
    pub fn for_tools(state: &Path, log_file: Option<&Path>) -> anyhow::Result<Swtpm> {
        Swtpm::start(state, log_file, true)
    }

    fn start(state: &Path, log_file: Option<&Path>, is_for_tools: bool) -> anyhow::Result<Swtpm> {
        let Some(program) = process::find_program(PROGRAM) else {
            bail!(UserError(format!(
                "{PROGRAM} is not installed; `cargo xtask doctor --install --for tpm` installs it"
            )));
        };

        fs::create_dir_all(state).with_context(|| format!("cannot create {}", state.display()))?;
        let scratch = TempDir::new().context("cannot create a temporary directory")?;
        let commands = scratch.path().join("tpm");
        // tpm2-tools expects the control socket at the command socket's path plus `.ctrl`.
        let control = scratch.path().join("tpm.ctrl");
        let ready = scratch.path().join("ready");
        let stderr =
            File::create(scratch.path().join("stderr")).context("cannot store swtpm's messages")?;

        let mut arguments = Arguments::default();
        arguments.add(["socket", "--tpm2", "--tpmstate", &option("dir=", state)?]);
        arguments.add(["--ctrl", &option("type=unixio,path=", &control)?]);
        arguments.add(["--pid", &option("file=", &ready)?]);
        if let Some(log_file) = log_file {
            let file = option("file=", log_file)?;
            arguments.add(["--log", &format!("{file},level={LOG_LEVEL},truncate")]);
        }
        if is_for_tools {
            arguments.add(["--server", &option("type=unixio,path=", &commands)?]);
            arguments.add(["--flags", "not-need-init,startup-clear"]);
        }

        let mut command = process::bound_command(&program);
        command
            .args(&arguments.0)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(stderr);
        let child = process::spawn_long_lived(command).context("cannot start swtpm")?;

        let mut swtpm = Swtpm {
            child,
            control,
            commands: is_for_tools.then_some(commands),
            _scratch: scratch,
        };
        swtpm.wait_until_ready(&ready, Deadline::after(READY_TIMEOUT))?;
        Ok(swtpm)
    }

    /// Waits for the PID file, which swtpm writes once it is listening. Connecting as a test would not work, because
    /// swtpm would mistake the client for QEMU.
    fn wait_until_ready(&mut self, ready: &Path, deadline: Deadline) -> anyhow::Result<()> {
        loop {
            if fs::metadata(ready).is_ok_and(|data| data.len() > 0) {
                return Ok(());
            }
            if let Some(status) = self.child.0.try_wait()? {
                let output = fs::read_to_string(ready.with_file_name("stderr")).unwrap_or_default();
                bail!(
                    "swtpm ended with {}: {}",
                    process::describe_exit(status),
                    output.trim()
                );
            }
            if deadline.is_expired() {
                bail!("swtpm did not start in time");
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// The socket to which QEMU connects.
    pub fn control_socket(&self) -> &Path {
        &self.control
    }

    /// The TPM command socket; `None` if the TPM is attached to a machine.
    pub fn command_socket(&self) -> Option<&Path> {
        self.commands.as_deref()
    }

    /// The value of `TPM2TOOLS_TCTI` for this TPM.
    pub fn tools_address(&self) -> Option<String> {
        let path = self.commands.as_ref()?;
        Some(format!("swtpm:path={}", path.display()))
    }

    /// Kills the TPM while its machine keeps running.
    pub fn kill(&mut self) {
        process::kill_and_reap(&mut self.child.0);
    }

    pub fn pid(&self) -> u32 {
        self.child.0.id()
    }
}

/// Builds a swtpm option ending in `path`. Fails if the path contains a comma, which swtpm cannot escape.
fn option(before: &str, path: &Path) -> anyhow::Result<String> {
    let path = path.to_str().context("the path is not UTF-8")?;
    if path.contains(',') {
        bail!(UserError(format!(
            "swtpm does not accept paths with a comma: {path}"
        )));
    }
    Ok(format!("{before}{path}"))
}

/// Locks the first TPM state in `directory` that no running machine uses.
pub fn lock_unused_state(directory: &Path) -> anyhow::Result<(PathBuf, std::sync::Arc<File>)> {
    match persistent_disk::take_number(directory, "tpm")? {
        Some((number, lock)) => Ok((directory.join(number.to_string()), lock)),
        None => bail!(
            "all TPM states in {} are in use; name one with --tpm-state DIR",
            directory.display()
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn qemu_connects_to_the_socket_and_the_processor_through_its_interface() {
        for (interface, device) in [
            (TpmInterface::Tis, "tpm-tis,tpmdev=tpm0"),
            (TpmInterface::Crb, "tpm-crb,tpmdev=tpm0"),
        ] {
            let tpm = TpmDevice {
                interface,
                state: PathBuf::from("/state"),
                log_file: None,
            };
            let arguments = tpm.arguments(Path::new("/a,b/ctrl"));
            assert_eq!(
                arguments,
                [
                    "-chardev",
                    "socket,id=tpm-control,path=/a,,b/ctrl",
                    "-tpmdev",
                    "emulator,id=tpm0,chardev=tpm-control",
                    "-device",
                    device,
                ]
            );
        }
    }

    #[test]
    fn a_path_that_swtpm_would_misread_is_refused() {
        let error = option("dir=", Path::new("/a,b")).unwrap_err();
        assert!(error.is::<UserError>(), "{error}");
        assert_eq!(option("dir=", Path::new("/a")).unwrap(), "dir=/a");
    }

    #[test]
    fn a_state_belongs_to_one_machine_at_a_time() {
        let scratch = TempDir::new().unwrap();
        let first = lock_unused_state(scratch.path()).unwrap();
        let second = lock_unused_state(scratch.path()).unwrap();
        assert_ne!(first.0, second.0);
        let path = first.0.clone();
        drop(first);
        assert_eq!(lock_unused_state(scratch.path()).unwrap().0, path);
    }
}
