//! Stock `docker` and Compose, apart from the user's own configuration.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use xtask::deadline::Deadline;
use xtask::workspace::{self, TempDir};
use xtask::{doctor, process};

/// Only detects hangs.
const WITHIN: Duration = Duration::from_secs(600);
const MISSING: &str = "a client is missing; run `cargo xtask doctor --install --for interop`";

pub struct DockerCli {
    /// Is `DOCKER_CONFIG`, and has `docker`, `ssh` and `scp` in `bin`.
    config: TempDir,
    /// `DOCKER_HOST`. Without it, the current context counts.
    pub host: Option<String>,
    /// The network namespace of the clients.
    pub namespace: Option<PathBuf>,
}

impl DockerCli {
    /// `ssh` and `scp` log in with the private key at the absolute path `key`, and accept the first host key that they see.
    pub fn new(key: &Path) -> Result<Self> {
        let config = TempDir::new()?;
        let programs = config.path().join("bin");
        let plugins = config.path().join("cli-plugins");
        fs::create_dir(&programs)?;
        fs::create_dir(&plugins)?;
        let docker = doctor::find_docker().context(MISSING)?;
        let compose = doctor::find_compose().context(MISSING)?;
        symlink(docker, programs.join("docker"))?;
        symlink(compose, plugins.join("docker-compose"))?;
        for name in ["ssh", "scp"] {
            let wrapper = format!(
                "#!/bin/sh\nexec '{}' -F none -i '{}' -o BatchMode=yes -o LogLevel=error -o ServerAliveInterval=20 \
                -o UserKnownHostsFile='{}' -o StrictHostKeyChecking=accept-new \"$@\"\n",
                process::find_program(name).context(MISSING)?.display(),
                key.display(),
                config.path().join("known_hosts").display()
            );
            fs::write(programs.join(name), wrapper)?;
            fs::set_permissions(programs.join(name), Permissions::from_mode(0o755))?;
        }
        Ok(Self {
            config,
            host: None,
            namespace: None,
        })
    }

    /// Returns a shell that runs `line` in the root of the workspace, with the clients on its `PATH`.
    pub fn command(&self, line: &str) -> Result<Command> {
        let mut shell = match &self.namespace {
            Some(namespace) => process::bound_command_in(Path::new("sh"), namespace),
            None => process::bound_command(Path::new("sh")),
        };
        shell.args(["-ec", line]).current_dir(workspace::root());
        for name in ["HOST", "CONTEXT", "TLS_VERIFY", "CERT_PATH"] {
            shell.env_remove(format!("DOCKER_{name}"));
        }
        if let Some(host) = &self.host {
            shell.env("DOCKER_HOST", host);
        }
        let mut path = process::search_path();
        path.insert(0, self.config.path().join("bin"));
        shell.env("PATH", std::env::join_paths(path)?);
        shell.env("DOCKER_CONFIG", self.config.path());
        shell.envs([("no_proxy", "*"), ("NO_PROXY", "*")]);
        Ok(shell)
    }

    /// Runs a shell line that must succeed, and returns its standard output.
    pub fn run(&self, line: &str) -> Result<String> {
        process::checked_output(&mut self.command(line)?, WITHIN)
    }

    /// Runs a shell line that must succeed, and shows its output as it comes.
    pub fn show(&self, line: &str, within: Duration) -> Result<()> {
        let status = process::run(&mut self.command(line)?, Deadline::after(within));
        ensure!(status.context(line.to_string())?.success(), "{line} failed");
        Ok(())
    }
}
