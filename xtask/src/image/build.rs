//! The programs of an image: the two loaders, and the stripped kernel.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use object::read::elf::{FileHeader, ProgramHeader, SectionHeader};
use object::{LittleEndian as LE, bytes_of, elf};

use crate::deadline::Deadline;
use crate::{progress, toolchain, workspace};

const BUILD_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// UEFI loads an application at any address. Cargo appends this to the kernel's flags, where the last one counts.
const FLAGS: &str = "rustflags = ['-Crelocation-model=pie']";

pub struct Loaders {
    pub(super) bios: Vec<u8>,
    pub(super) uefi: Vec<u8>,
}

/// Builds `crates/loader`, if its sources have changed.
pub fn build_loaders() -> Result<Loaders> {
    let mut cargo = toolchain::cargo("build");
    cargo.args([
        "--package=rayos-loader",
        "--features=bare-metal",
        "--profile=loader",
    ]);
    cargo.arg(format!("--config=target.{}.{FLAGS}", toolchain::TARGET));
    progress::run(
        "building the boot loader",
        &mut cargo,
        Deadline::after(BUILD_TIMEOUT),
    )?;
    let directory = workspace::target_dir()
        .join(toolchain::TARGET)
        .join("loader");
    Ok(Loaders {
        bios: fs::read(directory.join("bios-loader"))?,
        uefi: fs::read(directory.join("uefi-loader"))?,
    })
}

/// Returns the kernel without its ELF symbols and debug information, because the loader reads the whole file. The
/// symbols for backtraces are in a loaded section, and remain.
pub fn stripped_kernel(kernel: &Path) -> Result<Vec<u8>> {
    let failed = || format!("cannot read the kernel {}", kernel.display());
    strip(&fs::read(kernel).with_context(failed)?).with_context(failed)
}

/// Cuts the file after its last segment, and appends the names and headers of the sections that are left.
fn strip(file: &[u8]) -> Result<Vec<u8>> {
    let mut header = *elf::FileHeader64::<LE>::parse(file)?;
    let ends = header
        .program_headers(LE, file)?
        .iter()
        .map(|it| it.p_offset(LE) + it.p_filesz(LE));
    let end = ends.max().context("it has no segments")?;
    let mut stripped = file
        .get(..end as usize)
        .context("it is truncated")?
        .to_vec();

    let sections = header.section_headers(LE, file)?;
    let names = header.section_strings_index(LE, file)?.0;
    stripped.extend(
        sections
            .get(names)
            .context("it has no section names")?
            .data(LE, file)?,
    );
    stripped.resize(stripped.len().next_multiple_of(8), 0);
    header.e_shoff.set(LE, stripped.len() as u64);
    for (index, mut section) in sections.iter().copied().enumerate() {
        if index == names {
            section.sh_offset.set(LE, end);
        } else if section.sh_addr(LE) == 0 {
            // The null section takes its place, so that no index changes.
            section = sections[0];
        }
        stripped.extend(bytes_of(&section));
    }
    stripped[..size_of_val(&header)].copy_from_slice(bytes_of(&header));
    Ok(stripped)
}
