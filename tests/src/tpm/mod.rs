//! TPM test helpers: persistent state, tpm2-tools, and swtpm's command log.

pub mod diary;
pub mod stand_in;
pub mod tampering;

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use xtask::deadline::Deadline;
use xtask::process::{self, CommandOutput};
use xtask::qemu::Swtpm;
use xtask::workspace::TempDir;
use xtask_attest::bank::hex;

const TOOL_WITHIN: Duration = Duration::from_secs(60);

/// Sets the password of the owner hierarchy, as `tpm2_changeauth -c o` does (TPM 2.0 Part 3, 24.8 and 9.4).
pub fn set_owner_password(state: &Path, password: &str) -> anyhow::Result<()> {
    const HIERARCHY_CHANGE_AUTH: u32 = 0x129;
    const SHUTDOWN: u32 = 0x145;
    const OWNER: &[u8] = b"\x40\0\0\x01";
    /// An authorisation area: its size, `TPM_RS_PW`, no nonce, no attributes, and the old (empty) password.
    const PASSWORD_SESSION: &[u8] = b"\0\0\0\x09\x40\0\0\x09\0\0\0\0\0";
    let swtpm = Swtpm::for_tools(state, None)?;
    let length = u16::try_from(password.len())?.to_be_bytes();
    let body = [OWNER, PASSWORD_SESSION, &length, password.as_bytes()].concat();
    execute(&swtpm, 0x8002, HIERARCHY_CHANGE_AUTH, &body)?;
    execute(&swtpm, 0x8001, SHUTDOWN, &[0, 0])
}

fn execute(swtpm: &Swtpm, tag: u16, code: u32, body: &[u8]) -> anyhow::Result<()> {
    let mut stream = UnixStream::connect(swtpm.command_socket().context("it is for a machine")?)?;
    stream.set_read_timeout(Some(TOOL_WITHIN))?;
    let mut header = [0; 10];
    let size = u32::try_from(header.len() + body.len())?.to_be_bytes();
    stream.write_all(&[&tag.to_be_bytes()[..], &size, &code.to_be_bytes(), body].concat())?;
    stream.read_exact(&mut header)?;
    ensure!(header[6..] == [0; 4], "command {code:#x}: {}", hex(&header));
    Ok(())
}

/// Runs tpm2-tools on a TPM that no machine is using.
pub struct Tpm2Tools {
    swtpm: Swtpm,
    scratch: TempDir,
}

impl Tpm2Tools {
    /// Starts the TPM with this state.
    pub fn start(state: &Path, command_log: Option<&Path>) -> anyhow::Result<Tpm2Tools> {
        Ok(Tpm2Tools {
            swtpm: Swtpm::for_tools(state, command_log)?,
            scratch: TempDir::new()?,
        })
    }

    /// The directory in which the tools run.
    pub fn scratch_dir(&self) -> &Path {
        self.scratch.path()
    }

    /// Runs a tool and returns its output, even if it fails.
    pub fn try_run(&self, line: &str) -> anyhow::Result<CommandOutput> {
        let mut arguments = line.split_whitespace();
        let program = arguments.next().context("no tool is named")?;
        let path = process::find_program(program).with_context(|| {
            format!("{program} is not installed; `cargo xtask doctor --install` installs it")
        })?;
        let address = self.swtpm.tools_address().context("it is for a machine")?;
        let mut command = Command::new(path);
        command
            .args(arguments)
            .current_dir(self.scratch_dir())
            .env("TPM2TOOLS_TCTI", address);
        process::output(&mut command, Deadline::after(TOOL_WITHIN))
    }

    /// Runs a tool that must succeed.
    pub fn run(&self, line: &str) -> anyhow::Result<String> {
        let output = self.try_run(line)?;
        ensure!(output.success, "{line}: {}", output.stderr);
        // Flush transient objects: there is no resource manager between the tools and the TPM.
        self.try_run("tpm2_flushcontext -t")?;
        Ok(output.stdout)
    }

    /// Reads a file from the directory in which the tools run.
    pub fn read_file(&self, name: &str) -> anyhow::Result<Vec<u8>> {
        let path = self.scratch_dir().join(name);
        std::fs::read(&path).with_context(|| format!("{} does not exist", path.display()))
    }
}
