//! Hands a task to another program of the workspace.
//!
//! This keeps the kernel out of xtask's dependencies. Otherwise, `run` would compile every change twice: for the host
//! and for bare metal. The tools of a task are checked here, because building its program can take minutes.

use std::ffi::{OsStr, OsString};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context, bail};

use crate::deadline::Deadline;
use crate::doctor::{self, Purpose};
use crate::outcome::UserError;
use crate::{namespace, process, progress, workspace};

pub const ATTEST: &str = "xtask-attest";
pub const BENCH: &str = "xtask-bench";
pub const LINT: &str = "xtask-lint";
pub const SIM: &str = "rayos-sim";
pub const VERIFY: &str = "xtask-verify";

const BUILD_TIMEOUT: Duration = Duration::from_secs(60 * 60);

// Arguments passed unchanged to the delegated program, including `--help`.
#[derive(clap::Args, Debug)]
#[command(disable_help_flag = true)]
pub struct ForwardedArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub arguments: Vec<OsString>,
}

impl ForwardedArgs {
    fn asks_for_help(&self) -> bool {
        self.arguments
            .iter()
            .any(|word| word == "--help" || word == "-h")
    }

    /// The values of an option, whether it is written as `--name value` or as `--name=value`.
    fn values_of(&self, option: &str) -> Vec<&str> {
        let arguments = self.arguments.iter().filter_map(|word| word.to_str());
        let words: Vec<&str> = arguments.flat_map(|word| word.splitn(2, '=')).collect();
        let pairs = words.windows(2).filter(|pair| pair[0] == option);
        pairs.map(|pair| pair[1]).collect()
    }
}

pub fn attest(args: ForwardedArgs) -> anyhow::Result<ExitCode> {
    if !args.asks_for_help() {
        let mut purposes = vec![Purpose::Build, Purpose::Run, Purpose::Attest];
        if args.values_of("--boot").contains(&"uefi") {
            purposes.push(Purpose::Uefi);
        }
        doctor::ensure_installed(&purposes)?;
    }
    run(ATTEST, args.arguments)
}

pub fn bench(args: ForwardedArgs) -> anyhow::Result<ExitCode> {
    if !args.asks_for_help() && !args.arguments.is_empty() {
        if args.arguments.iter().any(|word| word == "s3") {
            require_s3_servers(&["garage", "minio"])?;
        }
        if args.arguments.iter().any(|word| word == "backup") {
            require_s3_servers(&["minio"])?;
        }
        let only_builds = args.arguments.iter().any(|word| word == "llvm-lines");
        let purpose = if only_builds {
            Purpose::Build
        } else {
            Purpose::Benchmarks
        };
        doctor::ensure_installed(&[purpose])?;
    }
    // Many benchmarks make network namespaces.
    let bench = built_command(BENCH, args.arguments)?;
    exec(namespace::in_user_namespace(bench))
}

/// Fails if one of these servers is missing. Debian packages neither Garage nor MinIO, so `doctor` cannot install them.
fn require_s3_servers(programs: &[&str]) -> anyhow::Result<()> {
    for program in programs {
        if process::find_program(program).is_none() {
            bail!(UserError(format!(
                "{program} is not on the PATH; conda-forge has the packages garage and minio-server"
            )));
        }
    }
    Ok(())
}

pub fn lint(args: ForwardedArgs) -> anyhow::Result<ExitCode> {
    let rules = args.values_of("--rule");
    let needs_tools = rules.is_empty() || rules.contains(&"format") || rules.contains(&"clippy");
    if needs_tools && !args.asks_for_help() {
        doctor::ensure_installed(&[Purpose::Lint])?;
    }
    run(LINT, args.arguments)
}

/// Runs a task of `xtask/verify`.
pub fn verify(task: &str, args: ForwardedArgs) -> anyhow::Result<ExitCode> {
    run(VERIFY, [task.into()].into_iter().chain(args.arguments))
}

/// Whether the test runner started this process. The workspace's programs are built by then, and must not be
/// replaced while other tests use them.
pub fn is_in_test_run() -> bool {
    std::env::var_os("NEXTEST").is_some()
}

/// Builds the program and replaces this process with it; returns only if that fails.
pub fn run(package: &str, args: impl IntoIterator<Item: AsRef<OsStr>>) -> anyhow::Result<ExitCode> {
    exec(built_command(package, args)?)
}

fn built_command(
    package: &str,
    args: impl IntoIterator<Item: AsRef<OsStr>>,
) -> anyhow::Result<Command> {
    let mut command = Command::new(built_program(package)?);
    command.args(args);
    Ok(command)
}

/// The path of a package's program, which is built first unless the test runner has done that.
pub fn built_program(package: &str) -> anyhow::Result<PathBuf> {
    if !is_in_test_run() {
        build_package(package)?;
    }
    Ok(workspace::target_dir().join("debug").join(package))
}

fn exec(mut command: Command) -> anyhow::Result<ExitCode> {
    let error = command.exec();
    Err(error).with_context(|| format!("cannot start {}", command.get_program().display()))
}

/// Builds the program of a package.
pub fn build_package(package: &str) -> anyhow::Result<()> {
    let mut cargo = workspace::cargo();
    cargo.args(["build", "--package", package, "--target-dir"]);
    cargo.arg(workspace::target_dir());
    let label = format!("building {package}");
    progress::run(&label, &mut cargo, Deadline::after(BUILD_TIMEOUT))
}
