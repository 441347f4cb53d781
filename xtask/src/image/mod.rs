//! `image`: creates bootable disk images for BIOS and UEFI.

mod builder;
mod compiler;
pub mod config;
pub mod files;
mod loader;
mod slots;
mod uefi_hand_over;
pub mod update;

use std::collections::hash_map::DefaultHasher;
use std::fmt::Write as _;
use std::fs;
use std::hash::{Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, ensure};

pub use self::compiler::available_version as boot_loader_compiler;

use self::builder::Builder;
use crate::deadline::Deadline;
use crate::kernel::{self, BuildProfile};
use crate::outcome::Outcome;
use crate::workspace::TempDir;
use crate::{process, workspace};

/// Timeout for stripping a kernel or writing two images of a few megabytes.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);

/// The label of the boot partition, padded with spaces to eleven characters.
const LABEL: &str = "RAYOS      ";

/// Create disk images for BIOS and UEFI machines
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Settings for rayos.cfg, as in 'keymap=de log=debug'
    #[arg(long, default_value = "")]
    cmdline: String,

    /// Create target/rayos.qcow2 instead, for libvirt, KubeVirt and others that use cloud-init
    #[arg(long)]
    qcow2: bool,
}

pub fn command(options: &Options) -> anyhow::Result<ExitCode> {
    if options.qcow2 {
        let file = workspace::target_dir().join("rayos.qcow2");
        build_qcow2(
            &kernel::ensure_built(BuildProfile::Release)?,
            &options.cmdline,
            &file,
        )?;
        println!("{}", file.display());
        return Ok(Outcome::Success.into());
    }
    let images = build(
        &kernel::ensure_built(BuildProfile::Release)?,
        &config::with_command_line(&options.cmdline),
        &workspace::target_dir(),
    )?;
    println!("{}", images.bios.display());
    println!("{}", images.uefi.display());
    Ok(Outcome::Success.into())
}

/// The images of one kernel and one configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Images {
    pub bios: PathBuf,
    pub uefi: PathBuf,
}

/// Builds the image builder in advance, which takes minutes.
pub fn prepare_builder() -> anyhow::Result<()> {
    builder::ensure_built().map(|_| ())
}

/// The images for booting with these settings. Each configuration has its own directory, so that concurrent tests do
/// not overwrite each other's images.
pub fn build_with_settings(kernel: &Path, settings: &str) -> anyhow::Result<Images> {
    let config = config::with_command_line(settings);
    let mut hasher = DefaultHasher::new();
    config.hash(&mut hasher);
    let directory = workspace::cache_root()
        .join("images")
        .join(format!("{:016x}", hasher.finish()));
    build(kernel, &config, &directory)
}

/// Builds a BIOS image for cloud use. The image reads its settings from a NoCloud disk and runs a guest agent.
pub fn build_qcow2(kernel: &Path, settings: &str, file: &Path) -> anyhow::Result<()> {
    let program = process::find_program("qemu-img");
    let program = program.context("qemu-img is missing; see cargo xtask doctor")?;
    let images = build_with_settings(kernel, &format!("cloud=nocloud agent=on {settings}"))?;
    let mut convert = Command::new(program);
    convert.args(["convert", "-c", "-f", "raw", "-O", "qcow2"]);
    step(
        convert.arg(images.bios).arg(file),
        "cannot create the qcow2 image",
    )
}

/// Builds the images in `out_dir`, unless they are up to date.
pub fn build(kernel: &Path, config: &str, out_dir: &Path) -> anyhow::Result<Images> {
    let builder = builder::ensure_built()?;
    let images = Images {
        bios: out_dir.join("rayos-bios.img"),
        uefi: out_dir.join("rayos-uefi.img"),
    };
    let stamp = out_dir.join("rayos-images.stamp");
    let inputs = inputs(kernel, config, &builder)?;
    if fs::read_to_string(&stamp).is_ok_and(|old| old == describe(inputs, &images)) {
        return Ok(images);
    }

    // Build elsewhere and rename, so that a concurrent boot sees either the old image or the new one.
    let staging = StagingDir::beside(out_dir)?;
    let fresh = Images {
        bios: staging.0.join("bios"),
        uefi: staging.0.join("uefi"),
    };
    write_images(&builder, kernel, config, &fresh)?;
    let description = describe(inputs, &fresh);
    for (from, to) in [(&fresh.bios, &images.bios), (&fresh.uefi, &images.uefi)] {
        fs::rename(from, to).with_context(|| format!("cannot replace {}", to.display()))?;
    }
    fs::write(&stamp, description).with_context(|| format!("cannot write {}", stamp.display()))?;
    Ok(images)
}

/// Strips the kernel, because the loader reads the whole file through the firmware and holds it in memory during boot.
/// The original retains its debug information.
fn strip(builder: &Builder, kernel: &Path, to: &Path) -> anyhow::Result<()> {
    let mut objcopy = Command::new(&builder.objcopy);
    step(
        objcopy.arg("--strip-all").arg(kernel).arg(to),
        "cannot strip the kernel",
    )
}

fn write_images(
    builder: &Builder,
    kernel: &Path,
    config: &str,
    images: &Images,
) -> anyhow::Result<()> {
    let scratch = TempDir::new().context("cannot create a temporary directory")?;
    let stripped = scratch.path().join(LABEL);
    strip(builder, kernel, &stripped)?;

    let config_file = scratch.path().join("rayos.cfg");
    fs::write(&config_file, config).context("cannot write the configuration")?;
    let mut program = Command::new(&builder.program);
    step(
        program
            .arg(&stripped)
            .arg(&config_file)
            .arg(&images.bios)
            .arg(&images.uefi),
        "cannot create the disk images",
    )
}

fn step(command: &mut Command, failure: &str) -> anyhow::Result<()> {
    let output = process::output(command, Deadline::after(STEP_TIMEOUT))?;
    ensure!(output.success, "{failure}: {}", output.stderr.trim());
    Ok(())
}

fn inputs(kernel: &Path, config: &str, builder: &Builder) -> anyhow::Result<u64> {
    let mut hasher = DefaultHasher::new();
    fs::read(kernel)
        .with_context(|| format!("cannot read the kernel {}", kernel.display()))?
        .hash(&mut hasher);
    config.hash(&mut hasher);
    builder.identity.hash(&mut hasher);
    Ok(hasher.finish())
}

/// Returns a fingerprint that changes whenever the inputs or the image files change.
fn describe(inputs: u64, images: &Images) -> String {
    let mut text = format!("{inputs:016x}\n");
    for image in [&images.bios, &images.uefi] {
        let (size, changed_ns) = fs::metadata(image).map_or((0, 0), |data| {
            let changed = data
                .modified()
                .ok()
                .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
            (data.len(), changed.unwrap_or_default().as_nanos())
        });
        // Writing into a String cannot fail.
        let _ = writeln!(text, "{size} {changed_ns}");
    }
    text
}

/// A temporary directory on the same file system as the output.
struct StagingDir(PathBuf);

impl StagingDir {
    fn beside(directory: &Path) -> anyhow::Result<Self> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let path = directory.join(format!(".rayos-images-{}-{count}", std::process::id()));
        fs::create_dir_all(&path).with_context(|| format!("cannot create {}", path.display()))?;
        Ok(StagingDir(path))
    }
}

impl Drop for StagingDir {
    fn drop(&mut self) {
        // `cargo clean` removes any leftovers.
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_that_somebody_wrote_to_is_made_anew() {
        let scratch = TempDir::new().unwrap();
        let images = Images {
            bios: scratch.path().join("bios"),
            uefi: scratch.path().join("uefi"),
        };
        fs::write(&images.bios, "bios").unwrap();
        fs::write(&images.uefi, "uefi").unwrap();
        let description = describe(1, &images);
        assert_eq!(description, describe(1, &images));
        assert_ne!(description, describe(2, &images));
        fs::write(&images.uefi, "longer").unwrap();
        assert_ne!(description, describe(1, &images));
    }

    #[test]
    fn the_staging_directory_is_removed_on_drop() {
        let scratch = TempDir::new().unwrap();
        let staging = StagingDir::beside(scratch.path()).unwrap();
        let path = staging.0.clone();
        fs::write(path.join("bios"), "half").unwrap();
        drop(staging);
        assert!(scratch.path().exists() && !path.exists());
    }
}
