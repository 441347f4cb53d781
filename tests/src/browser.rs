//! A real browser for testing a node's dashboard, driven by `tests/clients/browser`.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use xtask::deadline::Deadline;
use xtask::{process, workspace};

use crate::lab::server::Server;
use crate::lab::{GUEST, Lab, shell};

const INSTALLED_WITHIN: Duration = Duration::from_secs(600);
const FILES: [&str; 4] = [
    "package.json",
    "package-lock.json",
    "look.mjs",
    "operate.mjs",
];

/// A browser process, killed on drop.
pub struct Browser {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Browser {
    /// Opens the dashboard at a local port.
    pub fn open(port: u16) -> anyhow::Result<Browser> {
        Browser::open_at(&format!("http://127.0.0.1:{port}"))
    }

    pub fn open_at(url: &str) -> anyhow::Result<Browser> {
        let directory = install()?;
        let chromium = process::find_program("chromium").context("no Chromium")?;
        let node = process::find_program("node").context("no Node.js")?;
        let pictures = workspace::target_dir().join("pictures");
        fs::create_dir_all(&pictures)?;
        let mut child = process::bound_command(&node)
            .arg(directory.join("look.mjs"))
            .arg(chromium)
            .arg(url)
            .arg(pictures)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot start Node.js")?;
        let input = child.stdin.take().context("no input")?;
        let output = child.stdout.take().context("no output")?;
        Ok(Browser {
            child,
            input,
            output: BufReader::new(output),
        })
    }

    /// Runs a `look.mjs` command and returns its result. The script has its own timeouts.
    pub fn run(&mut self, command: &str) -> anyhow::Result<String> {
        writeln!(self.input, "{command}")?;
        let mut line = String::new();
        self.output.read_line(&mut line)?;
        ensure!(!line.is_empty(), "{command}: the browser has ended");
        let [verdict, output]: [serde_json::Value; 2] = serde_json::from_str(&line)?;
        let output = output
            .as_str()
            .map_or_else(|| output.to_string(), String::from);
        if verdict != "ok" {
            bail!("{command}: {output}");
        }
        Ok(output)
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        process::kill_tree(&mut self.child);
    }
}

/// Installs the script and its packages in the build directory, to keep the source tree clean.
pub fn install() -> anyhow::Result<PathBuf> {
    let from = workspace::root().join("tests/clients/browser");
    let to = workspace::target_dir().join("browser");
    fs::create_dir_all(&to)?;
    // Lock the directory, because another test may be installing or starting the script.
    let directory = fs::File::open(&to)?;
    directory.lock()?;
    let lock = fs::read(from.join("package-lock.json"))?;
    let is_installed = to.join("node_modules").is_dir()
        && fs::read(to.join("package-lock.json")).is_ok_and(|installed| installed == lock);
    for file in FILES {
        if fs::read(from.join(file)).ok() != fs::read(to.join(file)).ok() {
            fs::copy(from.join(file), to.join(file)).with_context(|| file.to_string())?;
        }
    }
    if !is_installed {
        let mut npm = Command::new("npm");
        npm.args(["ci", "--no-audit", "--no-fund"]).current_dir(&to);
        let status = process::run(&mut npm, Deadline::after(INSTALLED_WITHIN))?;
        ensure!(
            status.success(),
            "npm ci: {}",
            process::describe_exit(status)
        );
    }
    Ok(to)
}

/// Opens a page in a Chromium that trusts the lab's `ca.pem`, and checks the result that the page logs.
pub fn expect_result(lab: &Lab, arguments: &[&str], result: &str) -> anyhow::Result<()> {
    shell(lab, "mkdir -p .pki/nssdb")?;
    shell(lab, "certutil -d .pki/nssdb -A -n rayos -t C,, -i ca.pem")?;
    let home = format!("HOME={}", lab.scratch_dir().path().display());
    let rules = format!("--host-resolver-rules=MAP *.mesh {GUEST}");
    let common = [
        &home,
        "chromium",
        "--headless",
        "--no-sandbox",
        "--no-proxy-server",
        "--enable-logging=stderr",
        &rules,
    ];
    let mut browser = Server::start(lab, "chromium", "env", [&common, arguments].concat())?;
    browser.wait_for_log("\"result: ", Duration::from_secs(180))?;
    let count = browser.count_in_log(&format!("result: {result}"));
    ensure!(count == 1, "{}", browser.log());
    Ok(())
}
