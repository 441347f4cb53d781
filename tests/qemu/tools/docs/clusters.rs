//! Follows the `cluster` blocks of a page, command by command.
//!
//! Each page gets a network namespace, so that the ports that it names are free.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStdout, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use rayos_tests::book::Document;
use rayos_tests::docker::DockerCli;
use rayos_tests::shown::is_terminal_match;
use rayos_tests::xtask_binary;
use xtask::deadline::Deadline;
use xtask::namespace::Namespace;
use xtask::process::{self, KillOnDrop};
use xtask::workspace::{self, TempDir};

use super::COMMAND_WITHIN;

const CONDITION_WITHIN: Duration = Duration::from_secs(120);
const HOST_PROMPT: &str = "$ ";

/// Returns what the commands of the blocks with the option `varies` have printed, in order.
pub fn follow(page: &str) -> anyhow::Result<Vec<String>> {
    // This may download crates, which is impossible inside the namespace.
    xtask::compile::host_compiler()?;
    let mut reader = Reader {
        console: None,
        namespace: Namespace::new()?,
        directory: TempDir::new()?,
        exports: String::new(),
    };
    let directory = reader.directory.path();
    std::fs::create_dir(directory.join("target"))?;
    let examples = workspace::root().join("examples");
    std::os::unix::fs::symlink(examples, directory.join("examples"))?;

    let mut varying = Vec::new();
    for block in Document::read(page).blocks() {
        if block.language == "cluster" {
            let is_command = |it: &str| it.starts_with(HOST_PROMPT) || node_command(it).is_some();
            let numbers_vary = block.has_option("varies");
            block.follow(is_command, CONDITION_WITHIN, |line, shown| {
                let output = reader.check(line, shown, numbers_vary)?;
                if numbers_vary && !shown.is_empty() {
                    varying.push(output);
                }
                Ok(())
            })?;
        }
    }
    ensure!(reader.console.is_some(), "{page} starts no cluster");
    Ok(varying)
}

/// Returns the command of a line such as `node 1> status`.
fn node_command(line: &str) -> Option<&str> {
    Some(line.strip_prefix("node ")?.split_once("> ")?.1)
}

struct Reader {
    console: Option<Console>,
    namespace: Namespace,
    directory: TempDir,
    /// What the latest `eval` has set in the terminal.
    exports: String,
}

impl Reader {
    fn check(
        &mut self,
        line: &str,
        shown: &[String],
        numbers_vary: bool,
    ) -> anyhow::Result<String> {
        let output = match line.strip_prefix(HOST_PROMPT) {
            Some(command) => self.run_on_host(command)?,
            None => self.console.as_mut().context("no cluster")?.run(line)?,
        };
        let is_expected = shown.is_empty() || is_terminal_match(shown, &output, numbers_vary);
        ensure!(is_expected, "{output}");
        Ok(output)
    }

    fn run_on_host(&mut self, command: &str) -> anyhow::Result<String> {
        if let Some(inner) = command.strip_prefix("eval \"$(") {
            self.exports = self.run_on_host(inner.trim_end_matches(")\""))?;
            return Ok(String::new());
        }
        if command.starts_with("docker ") {
            let mut docker = DockerCli::new(Path::new("/dev/null"))?;
            docker.namespace = Some(self.namespace.proc_path().into());
            return docker.run(&format!("{}{command}", self.exports));
        }
        // A nested cargo would wait for the build that runs this test.
        let script = command.replace("cargo xtask", "exec \"$XTASK\"");
        let mut shell = self.namespace.command("sh")?;
        shell
            .current_dir(self.directory.path())
            .env("XTASK", xtask_binary::path()?)
            .args(["-c", &script]);
        if !command.starts_with("cargo xtask cluster") {
            return process::checked_output(&mut shell, COMMAND_WITHIN);
        }
        shell.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut xtask = process::spawn_long_lived(shell)?;
        let output = BufReader::new(xtask.0.stdout.take().context("no stdout")?);
        self.console.insert(Console { xtask, output }).send("")
    }
}

/// A running `cargo xtask cluster`, which echoes each line with its prompt.
struct Console {
    xtask: KillOnDrop,
    output: BufReader<ChildStdout>,
}

impl Console {
    fn run(&mut self, line: &str) -> anyhow::Result<String> {
        let output = self.send(node_command(line).context("no prompt")?)?;
        let has_failed = output.lines().any(|it| it.starts_with("error: "));
        match output.strip_prefix(&format!("{line}\n")) {
            Some(answer) if !has_failed => Ok(answer.to_string()),
            _ => bail!("{output}"),
        }
    }

    fn send(&mut self, command: &str) -> anyhow::Result<String> {
        const END: &str = "# end of the answer";
        let input = self.xtask.0.stdin.as_mut().context("no stdin")?;
        writeln!(input, "{command}\n{END}")?;
        let mut output = String::new();
        for line in (&mut self.output).lines() {
            match line? {
                line if line.ends_with(END) => return Ok(output),
                line => output.extend([line.as_str(), "\n"]),
            }
        }
        bail!("the console has ended: {output}")
    }
}

impl Drop for Console {
    fn drop(&mut self) {
        // xtask removes its disks at the end of its input, but not if it is killed.
        self.xtask.0.stdin = None;
        let _ = process::wait(&mut self.xtask.0, Deadline::after(CONDITION_WITHIN));
    }
}
