//! `docker-env`: connects Docker's clients to a running `run` or `cluster`.

use std::fs::{self, DirBuilder};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::Context;

use super::{Node, items, text};
use crate::doctor::{self, Purpose};
use crate::outcome::Outcome;
use crate::{process, workspace};

const USER: &str = "docker";
const PING_TIMEOUT: Duration = Duration::from_secs(30);

/// Print the variables that connect docker to the running `run` or `cluster`, for eval
#[derive(clap::Args, Debug)]
pub struct Options {
    /// A node's address, such as 127.0.0.1:8082. The default is the first one that runs
    #[arg(long, value_name = "ADDRESS")]
    to: Option<String>,
}

pub fn command(options: &Options) -> anyhow::Result<ExitCode> {
    let node = Node::find(options.to.as_deref())?;
    let port = node
        .docker_port
        .context("not a machine of run or cluster; use user certificate create")?;
    // The output of an installer would be evaluated.
    doctor::require(&[Purpose::Deploy])?;
    node.format_blank_disk()?;
    // Machines in different network namespaces can have the same port, but not the same root.
    let mut hasher = DefaultHasher::new();
    node.run("tls/authority", &[])?.text().hash(&mut hasher);
    let directory = workspace::cache_root().join(format!("docker-env/{:016x}", hasher.finish()));
    // A new certificate for each terminal would fill the node's table.
    if !directory.exists() || ping(&directory, port).is_err() {
        issue_certificate(&node, &directory)?;
        ping(&directory, port)?;
    }
    let path = directory.to_string_lossy().replace('\'', r"'\''");
    let mut stdout = std::io::stdout();
    writeln!(stdout, "unset DOCKER_CONTEXT")?;
    writeln!(stdout, "export DOCKER_HOST=tcp://127.0.0.1:{port}")?;
    writeln!(stdout, "export DOCKER_TLS_VERIFY=1")?;
    writeln!(stdout, "export DOCKER_CERT_PATH='{path}'")?;
    Ok(Outcome::Success.into())
}

fn issue_certificate(node: &Node, directory: &Path) -> anyhow::Result<()> {
    let users = node.run("user/list", &[])?;
    if !users.rows("users").any(|it| it["name"] == USER) {
        node.run("user/create", &[USER, "--role", "operator"])?;
    }
    let report = node.run("user/certificate/create", &[USER])?;
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)?;
    for name in ["ca.pem", "cert.pem", "key.pem"] {
        let lines = items(&report.block(name)["lines"]);
        let pem = String::from_iter(lines.flat_map(|line| [text(line), "\n"]));
        fs::write(directory.join(name), pem)?;
    }
    Ok(())
}

fn ping(directory: &Path, port: u16) -> anyhow::Result<String> {
    let mut curl = Command::new("curl");
    curl.current_dir(directory);
    curl.args(["--silent", "--show-error", "--fail", "--noproxy", "*"]);
    curl.args([
        "--cacert", "ca.pem", "--cert", "cert.pem", "--key", "key.pem",
    ]);
    // The port opens just after the first certificate is stored.
    curl.args(["--retry", "1", "--retry-all-errors"]);
    curl.arg(format!("https://127.0.0.1:{port}/_ping"));
    process::checked_output(&mut curl, PING_TIMEOUT)
}
