//! Access to a disk image's exchange partition with host tools.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use xtask::process;

/// Start of the first partition on a disk formatted by the kernel.
const FIRST_BYTE: u64 = 1 << 20;
const CHUNK_BYTES: usize = 1 << 16;
const TOOL_WITHIN: Duration = Duration::from_secs(120);

/// A disk image with an exchange partition in it.
pub struct ExchangePartition {
    pub image: PathBuf,
    pub bytes: u64,
    pub sector_bytes: u64,
}

impl ExchangePartition {
    /// Reads the partition's size from its table.
    pub fn in_image(image: &Path) -> anyhow::Result<ExchangePartition> {
        let mut header = [0; 512];
        let file = File::open(image)?;
        let sector_bytes = [512, 4096]
            .into_iter()
            .find(|at| {
                file.read_exact_at(&mut header, *at).is_ok() && header.starts_with(b"EFI PART")
            })
            .context("the disk has no partition table")?;
        let entries = u64::from_le_bytes(header[72..80].try_into()?);
        let mut entry = [0; 128];
        file.read_exact_at(&mut entry, entries * sector_bytes)?;
        let first = u64::from_le_bytes(entry[32..40].try_into()?);
        let last = u64::from_le_bytes(entry[40..48].try_into()?);
        ensure!(
            first * sector_bytes == FIRST_BYTE,
            "the first partition begins at sector {first}"
        );
        Ok(ExchangePartition {
            image: image.to_path_buf(),
            bytes: (last + 1 - first) * sector_bytes,
            sector_bytes,
        })
    }

    /// Creates a new file system with the host's `mkfs.fat`.
    pub fn format(&self, bits: u32, sectors_per_cluster: u32) -> anyhow::Result<()> {
        let size = self.sector_bytes;
        let first = FIRST_BYTE / self.sector_bytes;
        let options =
            format!("-F {bits} -S {size} -s {sectors_per_cluster} -n HOST --offset {first}");
        let image = self.image.to_string_lossy();
        let blocks = self.bytes / 1024;
        run(
            "mkfs.fat",
            options.split(' ').chain([&*image, &blocks.to_string()]),
        )
        .map(|_| ())
    }

    /// Copies a host file into the partition.
    pub fn copy_in(&self, file: &Path, path: &str) -> anyhow::Result<()> {
        let file = file.display().to_string();
        let path = format!("::{path}");
        self.mtools("mcopy", &[&file, &path]).map(|_| ())
    }

    /// Returns the contents of a file.
    pub fn copy_out(&self, path: &str) -> anyhow::Result<Vec<u8>> {
        let copy = self.image.with_extension("copied");
        let file = copy.display().to_string();
        let path = format!("::{path}");
        self.mtools("mcopy", &["-n", &path, &file])?;
        let bytes = fs::read(&copy)?;
        fs::remove_file(&copy)?;
        Ok(bytes)
    }

    pub fn make_directory(&self, path: &str) -> anyhow::Result<()> {
        self.mtools("mmd", &[&format!("::{path}")]).map(|_| ())
    }

    /// A human-readable directory listing.
    pub fn list(&self, path: &str) -> anyhow::Result<String> {
        self.mtools("mdir", &[&format!("::{path}")])
    }

    /// Runs a read-only `fsck.fat`, which must find no errors, and sectors as large as the disk's.
    pub fn fsck(&self) -> anyhow::Result<()> {
        let part = self.image.with_extension("part");
        let image = File::open(&self.image)?;
        let copy = File::create(&part)?;
        copy.set_len(self.bytes)?;
        // The copy is as sparse as the image, which may have gigabytes.
        let mut buffer = vec![0; CHUNK_BYTES];
        let zeros = vec![0; CHUNK_BYTES];
        for at in (0..self.bytes).step_by(CHUNK_BYTES) {
            let length = CHUNK_BYTES.min(usize::try_from(self.bytes - at)?);
            image.read_exact_at(&mut buffer[..length], FIRST_BYTE + at)?;
            if buffer[..length] != zeros[..length] {
                copy.write_all_at(&buffer[..length], at)?;
            }
        }
        let output = run("fsck.fat", ["-n", "-v", &part.to_string_lossy()]);
        fs::remove_file(&part)?;
        let output = output?;
        let size = self.sector_bytes;
        ensure!(
            output.contains(&format!(" {size} bytes per logical sector")),
            "{output}"
        );
        Ok(())
    }

    /// Verifies the partition table with `sfdisk` and `sgdisk`, read-only.
    pub fn check_table(&self) -> anyhow::Result<()> {
        if self.sector_bytes != 512 {
            // Both assume that a file has 512-byte sectors. fdisk can be told otherwise, and warns on stderr.
            let fdisk = process::find_program("fdisk").context("fdisk is not installed")?;
            let size = self.sector_bytes.to_string();
            let output = Command::new(fdisk)
                .args(["-x", "-b", &size])
                .arg(&self.image)
                .output()?;
            let is_listed = String::from_utf8_lossy(&output.stdout).contains("RayOS pool");
            ensure!(is_listed && output.stderr.is_empty(), "{output:?}");
            return Ok(());
        }
        for (program, verdict) in [
            ("sfdisk", "No errors detected"),
            ("sgdisk", "No problems found"),
        ] {
            let output = run(program, ["--verify", &self.image.to_string_lossy()])?;
            ensure!(output.contains(verdict), "{program}: {output}");
        }
        Ok(())
    }

    fn mtools(&self, program: &str, arguments: &[&str]) -> anyhow::Result<String> {
        let image = format!("{}@@{FIRST_BYTE}", self.image.display());
        run(program, [&["-i", &image], arguments].concat())
    }
}

/// Runs one of the host's disk tools and returns its output.
pub fn run<'a>(
    program: &str,
    arguments: impl IntoIterator<Item = &'a str>,
) -> anyhow::Result<String> {
    let path = process::find_program(program)
        .with_context(|| format!("{program} is not installed; `cargo xtask doctor` installs it"))?;
    let mut command = Command::new(path);
    // Accept images of any size.
    command
        .args(arguments)
        .env("MTOOLS_SKIP_CHECK", "1")
        .env("LC_ALL", "C.UTF-8");
    process::checked_output(&mut command, TOOL_WITHIN)
}
