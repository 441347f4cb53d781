//! `deploy`: rolls out a Compose file, or a program that it builds.

mod compose;
pub mod docker_env;
pub mod local;
mod project;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use serde_json::Value;

use crate::deadline::Deadline;
use crate::doctor::{self, Purpose};
use crate::outcome::{Outcome, UserError};
use crate::workspace::TempDir;
use crate::{examples, process};

/// The limit for an upload, and for a rollout in which nothing changes. Compiling can take that long under emulation.
const TIMEOUT: Duration = Duration::from_secs(3600);
/// How long replicas may wait for room. It exceeds the time that an old one has to drain.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(30);
const ROLLOUT_INTERVAL: Duration = Duration::from_millis(250);
const LOG_INTERVAL: Duration = Duration::from_secs(1);
const LOG_LINES: &str = "200";

/// Apply a Compose file with its files; or build a program, roll it out, and follow its log
#[derive(clap::Args, Debug)]
pub struct Options {
    /// A node's address or URL; its token is read from RAYOS_TOKEN. The default is the running `run` or `cluster`
    #[arg(long, value_name = "ADDRESS")]
    to: Option<String>,

    /// Exit after the rollout, instead of following the log
    #[arg(short, long)]
    detach: bool,

    /// A Compose file; or a .wasm file or what `cargo xtask wasm` builds, followed by options of `schedule run`
    #[arg(
        required = true,
        trailing_var_arg = true,
        value_name = "PATH [RUN OPTION]"
    )]
    words: Vec<String>,
}

pub fn command(options: &Options) -> anyhow::Result<ExitCode> {
    let words = Vec::from_iter(options.words.iter().map(String::as_str));
    let (path, run_options) = words.split_first().context("missing PATH")?;
    let path = std::fs::canonicalize(path).with_context(|| format!("cannot read {path}"))?;
    let name = service_name(&path, run_options);
    let node = Node::find(options.to.as_deref())?;

    let mut purposes = vec![Purpose::Deploy];
    if path
        .extension()
        .is_some_and(|it| it == "yaml" || it == "yml")
    {
        doctor::ensure_installed(&purposes)?;
        compose::deploy(&node, &path, run_options)?;
        return Ok(Outcome::Success.into());
    }

    purposes.extend(examples::purpose(&path));
    doctor::ensure_installed(&purposes)?;
    let scratch = TempDir::new()?;
    let program = if path.extension().is_some_and(|it| it == "wasm") {
        path
    } else {
        examples::build(&path.to_string_lossy(), scratch.path())?
    };

    node.format_blank_disk()?;
    // A service pins its digest, so one tag serves all versions, and old ones expire.
    let upload = ["--upload-file", &program.to_string_lossy()];
    eprintln!(
        "{}",
        node.request(&format!("images/{name}"), &upload)?.text()
    );
    drop(scratch);

    roll_out(&node, &name, run_options)?;
    if !options.detach {
        follow_log(&node, &name)?;
    }
    Ok(Outcome::Success.into())
}

/// Returns the value of `--name`, or else a name made from the file's.
fn service_name(path: &Path, run_options: &[&str]) -> String {
    let own = run_options.iter().take_while(|it| **it != "--");
    let mut words = own
        .flat_map(|it| it.splitn(2, '='))
        .skip_while(|it| *it != "--name");
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    let name = words.nth(1).unwrap_or(&stem);
    name.replace(|it: char| !it.is_ascii_alphanumeric(), "-")
}

fn roll_out(node: &Node, name: &str, run_options: &[&str]) -> anyhow::Result<()> {
    let before = node.run("schedule/containers", &[])?;
    let answer = node
        .run("schedule/run", &[&[name], run_options].concat())?
        .text();
    eprintln!("{answer}");

    // An update may be the fix for replicas that are failing.
    let is_outdated = |replica: &Value| {
        answer.starts_with("updating")
            && before
                .rows("containers")
                .any(|it| it["name"] == replica["name"])
    };

    let mut states = BTreeMap::new();
    let [mut deadline, mut placement] = [TIMEOUT, PLACEMENT_TIMEOUT].map(Deadline::after);
    loop {
        let report = node.run("schedule/show", &[name])?;
        let replicas = Vec::from_iter(report.rows("containers").filter(|it| !is_outdated(it)));
        for it in &replicas {
            let name = text(&it["name"]);
            let line = describe_replica(it);
            if states.insert(name.to_string(), line.clone()).as_ref() != Some(&line) {
                eprintln!("{line}");
                [deadline, placement] = [TIMEOUT, PLACEMENT_TIMEOUT].map(Deadline::after);
            }
        }

        let service = &report.block("service")["fields"];
        let state = text(&service["state"]);
        if ["running", "stopped", "completed"].contains(&state) {
            return Ok(writeln!(std::io::stdout(), "{name} is {state}")?);
        }
        if state == "rolled back" || replicas.iter().any(|it| it["state"] == "failed") {
            bail!(
                "the rollout failed\n{}",
                node.run("schedule/crashes", &[name])?.text()
            );
        }

        let is_settled = replicas.iter().all(|it| it["state"] == "ready");
        if placement.is_expired()
            && is_settled
            && report.rows("nodes").all(|it| it["eligible"] == false)
        {
            let reasons = report
                .rows("nodes")
                .map(|it| format!("\nnode {}: {}", it["node"], text(&it["reason"])));
            bail!("no node can take a replica{}", String::from_iter(reasons));
        }
        ensure!(
            !deadline.is_expired(),
            "{name} is still {state}; see schedule show {name}"
        );

        sleep(ROLLOUT_INTERVAL);
    }
}

fn describe_replica(replica: &Value) -> String {
    let [name, state, problem] = ["name", "state", "problem"].map(|key| text(&replica[key]));
    let line = format!("{name} (node {}): {state}; {problem}", replica["node"]);
    line.trim_end_matches("; ").into()
}

fn follow_log(node: &Node, name: &str) -> anyhow::Result<()> {
    eprintln!("following the log; Ctrl-C leaves {name} running");
    let read = || node.run("schedule/logs", &[name, "--tail", LOG_LINES]);
    let mut cursor = LogCursor::after_ended_runs(&read()?);
    loop {
        for line in read()?.rows("lines").filter(|it| cursor.advance(it)) {
            let replica = text(&line["replica"]);
            writeln!(std::io::stdout(), "{replica}: {}", text(&line["text"]))?;
        }
        sleep(LOG_INTERVAL);
    }
}

/// The time of each replica's last line on each node. A node gives no two lines of a service the same time.
#[derive(Default)]
struct LogCursor(BTreeMap<String, String>);

impl LogCursor {
    fn after_ended_runs(log: &Report) -> Self {
        let mut cursor = Self::default();
        for exit in log.rows("lines").filter(|it| it["stream"] == "exit") {
            cursor.advance(&exit);
        }
        cursor
    }

    /// Returns whether the line is new.
    fn advance(&mut self, line: &Value) -> bool {
        let source = format!("{} {}", line["replica"], line["node"]);
        let last = self.0.entry(source).or_default();
        let time = text(&line["time"]);
        let is_new = time > last.as_str();
        if is_new {
            *last = time.into();
        }
        is_new
    }
}

/// The HTTP API of a node.
struct Node {
    address: String,
    token: String,
    /// Whether `run` or `cluster` has started it.
    is_local: bool,
    /// The host's port that leads to the Docker API of a local node.
    docker_port: Option<u16>,
}

impl Node {
    fn find(wanted: Option<&str>) -> Result<Self, UserError> {
        let found = local::find(wanted);
        let (address, token) = match (&found[..], wanted) {
            ([one], _) => (one.address.clone(), one.token.clone()),
            (_, Some(address)) => (address.trim_end_matches('/').into(), String::new()),
            ([], None) => {
                let why =
                    "no machine is running; start cargo xtask run or cluster, or give --to ADDRESS";
                return Err(UserError(why.into()));
            }
            (_, None) => {
                let choices = Vec::from_iter(found.iter().map(|it| format!("--to {}", it.address)))
                    .join(" or ");
                return Err(UserError(format!(
                    "several machines are running; give {choices}"
                )));
            }
        };

        let token = Some(token).filter(|it| !it.is_empty());
        let missing = || {
            UserError(format!(
                "no token for {address}; set RAYOS_TOKEN, or boot with token=SECRET"
            ))
        };
        Ok(Self {
            token: token
                .or(std::env::var("RAYOS_TOKEN").ok())
                .ok_or_else(missing)?,
            address,
            is_local: !found.is_empty(),
            docker_port: found.first().map(|it| it.docker_port),
        })
    }

    /// `run` leaves a new disk blank. Disks of other machines are never touched.
    fn format_blank_disk(&self) -> anyhow::Result<()> {
        const COMMAND: &str = "storage/format/disk0";
        if self.is_local
            && self.run("ls", &[]).is_err()
            && let Ok(plan) = self.run(COMMAND, &[])
            && items(&plan.0).any(|it| it["fields"]["contents"] == "blank")
            && let Some(code) = plan.text().split_whitespace().last()
        {
            eprintln!("{}", self.run(COMMAND, &[code])?.text());
        }
        Ok(())
    }

    fn run(&self, command: &str, words: &[&str]) -> anyhow::Result<Report> {
        ensure!(
            !words.concat().contains('\n'),
            "an argument cannot contain a line break"
        );
        let body = String::from_iter(words.iter().flat_map(|it| [it, "\n"]));
        self.request(&format!("api/v1/{command}"), &["--data-raw", &body])
    }

    fn fetch(&self, path: &str, options: &[&str]) -> anyhow::Result<process::CommandOutput> {
        let mut curl = Command::new("curl");
        // The token goes through stdin, because other users can read a command line.
        curl.args(["--silent", "--show-error", "--globoff", "--header", "@-"]);
        if self.is_local {
            curl.args(["--noproxy", "*"]);
        }
        curl.args(options).arg(format!("{}/{path}", self.address));
        let header = format!("Authorization: Bearer {}\n", self.token);
        process::output_with_input(&mut curl, header.as_bytes(), Deadline::after(TIMEOUT))
    }

    fn request(&self, path: &str, options: &[&str]) -> anyhow::Result<Report> {
        let output = self.fetch(path, options)?;
        let Ok(mut answer) = serde_json::from_str::<Value>(&output.stdout) else {
            bail!(
                "{}: {}{}",
                self.address,
                output.stdout,
                output.stderr.trim()
            );
        };
        let report = Report(answer["report"].take());
        ensure!(
            answer["ok"] == true,
            "{}",
            format!("{}\n{}", text(&answer["error"]), report.text()).trim_end()
        );
        Ok(report)
    }
}

/// The tables, fields and text with which a command has answered.
struct Report(Value);

impl Report {
    fn block(&self, title: &str) -> &Value {
        items(&self.0)
            .find(|it| it["title"] == title)
            .unwrap_or(&Value::Null)
    }

    /// Returns the rows of a table as objects.
    fn rows(&self, title: &str) -> impl Iterator<Item = Value> {
        let table = self.block(title);
        let columns = || items(&table["columns"]).map(text);
        items(&table["rows"]).map(move |row| columns().zip(items(row).cloned()).collect())
    }

    fn text(&self) -> String {
        let lines = items(&self.0).flat_map(|it| items(&it["lines"]));
        Vec::from_iter(lines.map(text)).join("\n")
    }
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_the_log_is_shown_once() {
        let log = Report(serde_json::json!([{
            "title": "lines",
            "columns": ["time", "node", "replica", "stream", "text"],
            "rows": [
                ["1", 2, "web-2", "stdout", "a"],
                ["2", 1, "web-1", "stdout", "earlier run"],
                ["3", 1, "web-1", "exit", "exit code 1"],
                ["4", 1, "web-1", "stdout", "b"],
                ["5", 1, "web-1", "stdout", "b"],
            ],
        }]));
        let mut cursor = LogCursor::after_ended_runs(&log);
        for expected in ["abb", ""] {
            let lines = log.rows("lines").filter(|it| cursor.advance(it));
            let shown = String::from_iter(lines.map(|it| text(&it["text"]).to_owned()));
            assert_eq!(shown, expected);
        }
    }
}
