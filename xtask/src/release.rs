//! `release`: builds the files that people download.
//!
//! Invariant: their bytes depend only on the commit, the update key, and the versions of Rust and Debian's packages.

use std::env;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{self, Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};
use rayos_boot::CONFIG_FILE;

use crate::compile::{BUILD_TIMEOUT, hex, sha256};
use crate::deadline::Deadline;
use crate::doctor::{self, Purpose};
use crate::image::{self, BootFiles, Bundle, BundleOptions, Firmware, update};
use crate::kernel::{self, BuildProfile};
use crate::outcome::{Outcome, UserError};
use crate::{linux, progress, workspace};

pub const VERSION: &str = env!("CARGO_PKG_VERSION");
pub const CHECKSUMS_FILE: &str = "SHA256SUMS";
const MOVE_SCRIPT: &str = "rayos-move";
const RECOVER: &str = "rayos-recover";
/// No node trusts this key. `xtask/release/sign-update.sh` replaces its signature.
const PLACEHOLDER_SECRET: [u8; 32] = [0; 32];

/// Build the images, the update, rayos-recover, the checksums and the licences of a release
#[derive(clap::Args, Debug)]
pub struct Options {
    /// The project's secret key, which signs the update; it must exist
    #[arg(long, value_name = "FILE", required_unless_present = "public_key")]
    update_key: Option<PathBuf>,

    /// Build with the update-key of a release's rayos.cfg, and leave the update unsigned
    #[arg(long, value_name = "HEX", conflicts_with = "update_key")]
    public_key: Option<String>,

    /// A new or empty directory for the files [default: target/dist]
    #[arg(long, value_name = "DIRECTORY")]
    output: Option<PathBuf>,

    /// For a trial, leave out the compiler for the programs of containers
    #[arg(long)]
    no_compiler: bool,

    #[arg(long, hide = true)]
    has_fixed_paths: bool,
}

/// The key that a release's images trust.
pub enum UpdateKey {
    Secret([u8; 32]),
    /// In hexadecimal. It cannot sign the update.
    Public(String),
}

impl Options {
    fn key(&self) -> Result<UpdateKey> {
        if let Some(file) = &self.update_key {
            return Ok(UpdateKey::Secret(update::read_secret(file)?));
        }
        let key = self.public_key.clone().unwrap_or_default();
        let is_valid = key.len() == 64 && key.bytes().all(|it| it.is_ascii_hexdigit());
        ensure!(
            is_valid,
            UserError("--public-key takes 64 hexadecimal digits".into())
        );
        Ok(UpdateKey::Public(key))
    }
}

pub fn command(options: &Options) -> Result<ExitCode> {
    let key = options.key()?;
    let output = match &options.output {
        Some(directory) => path::absolute(directory)?,
        None => workspace::target_dir().join("dist"),
    };
    // A leftover would be published with the release.
    let has_files = fs::read_dir(&output).is_ok_and(|mut it| it.next().is_some());
    ensure!(
        !has_files,
        UserError(format!("{} is not empty", output.display()))
    );
    let bundle = BundleOptions {
        no_compiler: options.no_compiler,
        no_linux: false,
    };
    if !options.has_fixed_paths {
        let mut purposes = bundle.purposes();
        purposes.extend([Purpose::Iso, Purpose::Qcow2, Purpose::VmBios]);
        doctor::ensure_installed(&purposes)?;
        let error = with_fixed_paths(options, &output)?.exec();
        return Err(error).context("cannot start unshare");
    }

    fs::create_dir_all(&output)?;
    // A cached kernel may not be the one that apt describes.
    linux::replace_kernel()?;
    describe_third_parties(&output)?;
    fs::copy(build_recover()?, output.join(RECOVER))?;
    let kernel = kernel::build(BuildProfile::Release)?;
    pack(&kernel, &bundle.build()?, &key, &output)?;
    println!("{}", output.display());
    Ok(Outcome::Success.into())
}

/// This command again, in a mount namespace. It has its own target directory, because cargo rebuilds what has moved.
fn with_fixed_paths(options: &Options, output: &Path) -> Result<Command> {
    let commit = kernel::commit().context("a release needs a git checkout")?;
    let time = kernel::commit_time().context("the commit is later than this host's clock")?;
    let mut command = Command::new("unshare");
    if !rustix::process::geteuid().is_root() {
        command.arg("--map-root-user");
    }
    command
        .current_dir(workspace::root())
        .env(kernel::COMMIT_VARIABLE, commit)
        .env(kernel::COMMIT_TIME_VARIABLE, time)
        .args(["--mount", "xtask/release/fixed-paths.sh"])
        .arg(workspace::target_dir().join("dist-build"))
        .arg(env::current_exe()?)
        .args(["release", "--has-fixed-paths", "--output"])
        .arg(output);
    if let Some(file) = &options.update_key {
        command.arg("--update-key").arg(path::absolute(file)?);
    }
    if let Some(key) = &options.public_key {
        command.arg("--public-key").arg(key);
    }
    if options.no_compiler {
        command.arg("--no-compiler");
    }
    Ok(command)
}

fn describe_third_parties(output: &Path) -> Result<()> {
    let version = linux::kernel_version().context("the Linux kernel is missing")?;
    let mut script = Command::new("xtask/release/third-party.sh");
    script.arg(output).arg(format!("linux-image-{version}"));
    progress::run(
        "collecting licences and sources",
        &mut script,
        Deadline::after(BUILD_TIMEOUT),
    )
}

/// Builds the program for the owner's laptop. It is linked statically, so it runs on any Linux.
pub fn build_recover() -> Result<PathBuf> {
    let target_dir = workspace::target_dir().join("recover");
    let mut cargo = workspace::cargo();
    cargo
        .current_dir(workspace::root())
        .args(["rustc", "--locked", "--release", "--package", RECOVER])
        .args(["--bin", RECOVER, "--target-dir"])
        .arg(&target_dir)
        .args(["--", "-Ctarget-feature=+crt-static", "-Cstrip=symbols"]);
    progress::run(
        "building rayos-recover",
        &mut cargo,
        Deadline::after(BUILD_TIMEOUT),
    )?;
    Ok(target_dir.join("release").join(RECOVER))
}

/// The contents of a release's stick. Its only settings are the public key and the bundle's digests.
pub fn stick(kernel: &Path, bundle: &Bundle, key: &UpdateKey) -> Result<BootFiles> {
    let setting = match key {
        UpdateKey::Secret(secret) => update::key_setting(secret),
        UpdateKey::Public(key) => format!("update-key={key}"),
    };
    BootFiles::with_bundle(kernel, &setting, bundle.clone())
}

/// Writes the images, the kernel, the update and `rayos-move`, and then the checksums of all files in `directory`.
pub fn pack(kernel: &Path, bundle: &Bundle, key: &UpdateKey, directory: &Path) -> Result<()> {
    let files = stick(kernel, bundle, key)?;
    files.write_disk(Firmware::Bios, directory)?;
    files.write_disk(Firmware::Uefi, directory)?;
    fs::write(directory.join(CONFIG_FILE), &files.config)?;
    image::build_qcow2(files, &directory.join("rayos.qcow2"))?;
    // The kernel cannot read files from a CD.
    stick(kernel, &Bundle::default(), key)?.write_iso(directory)?;

    let stripped = image::stripped_kernel(kernel)?;
    fs::write(directory.join("rayos.elf"), &stripped)?;
    let (name, secret) = match key {
        UpdateKey::Secret(secret) => ("rayos.update", secret),
        UpdateKey::Public(_) => ("rayos.update.unsigned", &PLACEHOLDER_SECRET),
    };
    let package = update::sign_package(&stripped, bundle, VERSION, secret)?;
    fs::write(directory.join(name), package)?;

    let scripts = workspace::root().join("xtask/release");
    fs::copy(scripts.join(MOVE_SCRIPT), directory.join(MOVE_SCRIPT))?;
    write_checksums(directory)
}

fn write_checksums(directory: &Path) -> Result<()> {
    let mut files = workspace::files_below(directory);
    files.sort();
    let mut text = String::new();
    for file in files {
        let digest = hex(&sha256(&fs::read(&file)?));
        text += &format!("{digest}  {}\n", file.strip_prefix(directory)?.display());
    }
    Ok(fs::write(directory.join(CHECKSUMS_FILE), text)?)
}
