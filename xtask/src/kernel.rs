//! Builds the kernel for bare metal, if its sources have changed.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Mutex;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context;

use crate::deadline::Deadline;
use crate::doctor::{self, Purpose};
use crate::outcome::{Outcome, UserError};
use crate::progress;
use crate::symbols;
use crate::toolchain;
use crate::workspace;

/// The environment variable that selects an existing kernel executable to boot.
pub const KERNEL_VARIABLE: &str = "RAYOS_KERNEL";
/// The commit that the kernel reports. Unless the caller sets it, a new commit alone does not cause a rebuild.
pub(crate) const COMMIT_VARIABLE: &str = "RAYOS_COMMIT";
/// The time of that commit in seconds since 1970. The kernel knows that an earlier date is wrong.
pub(crate) const COMMIT_TIME_VARIABLE: &str = "RAYOS_COMMIT_TIME";
/// The name of cargo's profile, for `version` and for the linker's options.
const PROFILE_VARIABLE: &str = "RAYOS_PROFILE";

/// Time limit for a kernel build. The first build may fetch and compile every dependency, while the host's tests are
/// also being built.
const BUILD_TIMEOUT: Duration = Duration::from_secs(60 * 60);

/// The paths outside `crates` that affect the kernel build, relative to the checkout's root.
const SOURCES: &[&str] = &["Cargo.toml", "Cargo.lock", ".cargo", "rust-toolchain.toml"];

/// The folders below `crates` that are compiled into the kernel.
pub fn crates() -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut pending = vec!["kernel".to_string()];
    while let Some(name) = pending.pop() {
        let path = workspace::root().join(format!("crates/{name}/Cargo.toml"));
        if found.insert(name) {
            let manifest = fs::read_to_string(path).unwrap_or_default();
            let section = manifest
                .lines()
                .skip_while(|it| *it != "[dependencies]")
                .skip(1)
                .take_while(|it| !it.starts_with('['));
            pending.extend(section.filter_map(|it| {
                Some(
                    it.strip_prefix("rayos-")?
                        .split(['.', ' '])
                        .next()?
                        .to_string(),
                )
            }));
        }
    }
    found
}

/// How the kernel is compiled; the names are those of cargo's profiles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BuildProfile {
    /// Optimised: for images, benchmarks and `test --long`.
    Release,
    /// Rebuilt within seconds after a change: for `run`, `exec` and `test`.
    Quick,
    /// As `Quick`, with full debug information.
    Gdb,
}

impl BuildProfile {
    fn name(self) -> &'static str {
        match self {
            BuildProfile::Release => "release",
            BuildProfile::Quick => "quick",
            BuildProfile::Gdb => "gdb",
        }
    }

    /// The kernel's executable.
    pub fn elf(self) -> PathBuf {
        workspace::target_dir()
            .join(toolchain::TARGET)
            .join(self.name())
            .join("rayos")
    }

    /// The file that records the build's inputs.
    fn stamp(self) -> PathBuf {
        workspace::cache_root().join(format!("kernel-{}.stamp", self.name()))
    }
}

/// Build the kernel for bare metal
#[derive(clap::Args, Debug)]
pub struct Options {
    #[command(subcommand)]
    action: Action,
}

#[derive(clap::Subcommand, Debug)]
enum Action {
    /// Build the kernel and print the path of the executable
    Build,
}

pub fn command(options: &Options) -> anyhow::Result<ExitCode> {
    doctor::ensure_installed(&[Purpose::Build])?;
    match options.action {
        Action::Build => println!("{}", ensure_built(BuildProfile::Release)?.display()),
    }
    Ok(Outcome::Success.into())
}

/// Returns the path of the kernel to boot, building the kernel if needed.
///
/// If `RAYOS_KERNEL` is set, returns that path instead.
pub fn ensure_built(build: BuildProfile) -> anyhow::Result<PathBuf> {
    if let Some(path) = std::env::var_os(KERNEL_VARIABLE).map(PathBuf::from) {
        if !path.is_file() {
            return Err(UserError(format!(
                "{KERNEL_VARIABLE} is set to {}, which does not exist",
                path.display()
            ))
            .into());
        }
        return Ok(path);
    }
    self::build(build)
}

/// Builds the kernel, and returns its path. Only the first call in a process rebuilds.
pub fn build(build: BuildProfile) -> anyhow::Result<PathBuf> {
    static BUILT: Mutex<Vec<BuildProfile>> = Mutex::new(Vec::new());
    // A panic cannot leave the list inconsistent, so poisoning is ignored.
    let mut built = BUILT
        .lock()
        .unwrap_or_else(|poisoned| poisoned.into_inner());
    if !built.contains(&build) {
        build_when_stale(build)?;
        built.push(build);
    }
    Ok(build.elf())
}

fn build_when_stale(build: BuildProfile) -> anyhow::Result<()> {
    // Serialises builds across processes; the later one finds the kernel up to date.
    let _lock = workspace::lock(&format!("kernel-{}", build.name()))?;

    // Fingerprint before building, so that a source edited during the build triggers the next rebuild.
    let commit = std::env::var(COMMIT_VARIABLE).unwrap_or_default();
    let sources = fingerprint_of_sources() + commit.as_str();
    if is_stamped(build, &sources) {
        return Ok(());
    }
    let is_own = fs::read_to_string(build.stamp())
        .is_ok_and(|stamp| is_of_checkout(&stamp, &workspace::root()));
    run_cargo(build, is_own)?;
    fs::write(build.stamp(), stamped(build, &sources))
        .context("cannot write the kernel's build stamp")
}

fn is_stamped(build: BuildProfile, sources: &str) -> bool {
    fs::read_to_string(build.stamp()).is_ok_and(|stamp| stamp == stamped(build, sources))
}

/// The stamp's contents: the checkout path and the fingerprints of sources and executable.
fn stamped(build: BuildProfile, sources: &str) -> String {
    let root = workspace::root();
    let kernel = fingerprint(&build.elf());
    format!("{}\n{sources}{kernel}", root.display())
}

/// Returns whether `stamp` was written by a build in the checkout at `root`, rather than copied from another.
fn is_of_checkout(stamp: &str, root: &Path) -> bool {
    stamp.lines().next() == Some(&root.display().to_string())
}

/// Compiles the kernel. Cargo's cache is reused only if it comes from this checkout, because cargo compares
/// modification times, which are meaningless in a copy.
fn run_cargo(build: BuildProfile, is_own: bool) -> anyhow::Result<()> {
    doctor::require(&[Purpose::Build])?;

    if !is_own {
        let mut cargo = toolchain::cargo("clean");
        cargo.arg("--quiet");
        cargo.args(crates().iter().map(|it| format!("--package=rayos-{it}")));
        cargo.args(["--profile", build.name()]);
        progress::run("cleaning", &mut cargo, Deadline::after(BUILD_TIMEOUT))?;
    }

    let mut cargo = toolchain::cargo("build");
    cargo.args(["--package", "rayos-kernel", "--bin", "rayos"]);
    cargo.args(["--profile", build.name()]);
    cargo.env(PROFILE_VARIABLE, build.name());
    if let Some(commit) = std::env::var(COMMIT_VARIABLE).ok().or_else(commit) {
        cargo.env(COMMIT_VARIABLE, commit);
    }
    if let Some(time) = std::env::var(COMMIT_TIME_VARIABLE)
        .ok()
        .or_else(commit_time)
    {
        cargo.env(COMMIT_TIME_VARIABLE, time);
    }
    progress::run(
        "building the kernel",
        &mut cargo,
        Deadline::after(BUILD_TIMEOUT),
    )?;

    // Kernel backtraces need the embedded symbols to show function names and lines.
    symbols::embed(&build.elf())?;
    Ok(())
}

/// The checked-out commit, followed by a plus sign if the tree has changes. Returns `None` without git.
pub(crate) fn commit() -> Option<String> {
    let commit = git(&["rev-parse", "--short=12", "HEAD"])?;
    let is_changed = !git(&["status", "--porcelain", "--", "crates"])?.is_empty();
    Some(commit + if is_changed { "+" } else { "" })
}

/// The time of that commit. Returns `None` if this host's clock is earlier, because QEMU gives that clock to the kernel.
pub(crate) fn commit_time() -> Option<String> {
    let time = git(&["log", "-1", "--no-show-signature", "--format=%ct"])?;
    let now = std::time::UNIX_EPOCH.elapsed().ok()?;
    (time.parse::<u64>().ok()? <= now.as_secs()).then_some(time)
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = std::process::Command::new("git")
        .args(arguments)
        .current_dir(workspace::root())
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_string())
}

/// The fingerprints of everything that the kernel is built from.
fn fingerprint_of_sources() -> String {
    let root = workspace::root();
    let folders = crates().into_iter().map(|it| root.join("crates").join(it));
    let sources = SOURCES.iter().map(|it| root.join(it)).chain(folders);
    let mut files: Vec<_> = sources.flat_map(|it| workspace::files_below(&it)).collect();
    files.sort();
    files.iter().map(|file| fingerprint(file)).collect()
}

/// A line with the file's path, size and modification time, used to detect changes.
fn fingerprint(file: &Path) -> String {
    let (size, changed_ns) = fs::metadata(file).map_or((0, 0), |data| {
        let changed = data
            .modified()
            .ok()
            .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        (data.len(), changed.unwrap_or_default().as_nanos())
    });
    format!("{} {size} {changed_ns}\n", file.display())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::TempDir;

    #[test]
    fn a_fingerprint_tells_an_absent_a_present_and_a_changed_file_apart() {
        let scratch = TempDir::new().unwrap();
        let elf = scratch.path().join("rayos");
        let absent = fingerprint(&elf);
        fs::write(&elf, "elf").unwrap();
        let present = fingerprint(&elf);
        assert_ne!(absent, present);
        assert_eq!(present, fingerprint(&elf));
        fs::write(&elf, "longer").unwrap();
        assert_ne!(present, fingerprint(&elf));
    }

    #[test]
    fn a_kernel_that_came_with_a_copied_checkout_is_not_taken_for_its_own() {
        let stamp = stamped(BuildProfile::Release, &fingerprint_of_sources());
        assert!(is_of_checkout(&stamp, &workspace::root()));
        assert!(!is_of_checkout(&stamp, &workspace::root().join("copy")));
        assert!(!is_of_checkout("", &workspace::root()));
    }

    #[test]
    fn the_kernels_code_and_its_configuration_are_among_the_sources() {
        let sources = fingerprint_of_sources();
        for part in [
            "crates/kernel/src/lib.rs",
            "crates/raft/src/lib.rs",
            "crates/symbols/src/lib.rs",
            "Cargo.lock",
            ".cargo/config.toml",
        ] {
            assert!(sources.contains(part), "{part}");
        }
    }

    #[test]
    fn every_file_below_a_directory_is_listed() {
        let scratch = TempDir::new().unwrap();
        fs::create_dir_all(scratch.path().join("a/b")).unwrap();
        fs::write(scratch.path().join("a/b/c"), "").unwrap();
        fs::write(scratch.path().join("d"), "").unwrap();
        let mut files = workspace::files_below(scratch.path());
        files.sort();
        assert_eq!(
            files,
            [scratch.path().join("a/b/c"), scratch.path().join("d")]
        );
    }
}
