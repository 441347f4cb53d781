//! Writes function names and lines into the kernel, for backtraces.
//!
//! The kernel reserves the section `.rayos_symbols`; after linking, the debug information of the same file is packed
//! into it. The format is described beside its reader, `rayos_symbols`.

use std::fs::{self, OpenOptions};
use std::io::{Seek, SeekFrom, Write};
use std::path::Path;

use anyhow::{Context, bail, ensure};
use object::{Object, ObjectSection};
use rayos_symbols::{HEADER_BYTES, MAGIC, Symbols, SymbolsError};

/// The section that the kernel reserves for its symbols.
pub const SECTION: &str = ".rayos_symbols";

/// Statistics of a kernel's symbol section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SymbolStats {
    /// The number of named functions.
    pub functions: usize,
    /// The number of addresses at which the source line changes.
    pub lines: usize,
    /// The number of bytes used in the section.
    pub used_bytes: usize,
    /// The size of the section in bytes.
    pub capacity_bytes: usize,
}

/// Writes the symbol table into the kernel executable `elf`. An already filled symbol section is left unchanged.
pub fn embed(elf: &Path) -> anyhow::Result<SymbolStats> {
    let file = fs::read(elf).with_context(|| format!("cannot read {}", elf.display()))?;
    embed_bytes(elf, &file).with_context(|| format!("cannot embed symbols in {}", elf.display()))
}

fn embed_bytes(elf: &Path, file: &[u8]) -> anyhow::Result<SymbolStats> {
    let object = object::File::parse(file).context("it is not an object file")?;
    let section = object
        .section_by_name(SECTION)
        .with_context(|| format!("no section {SECTION}"))?;
    let (section_at, _) = section
        .file_range()
        .with_context(|| format!("the section {SECTION} takes no space in the file"))?;
    let reserved = section.data()?;
    // The linker rewrites the whole file, so a filled section is always up to date.
    match Symbols::parse(reserved) {
        Ok(symbols) => return Ok(summary(&symbols, reserved)),
        Err(SymbolsError::NoMagic) => {
            bail!("the section {SECTION} is damaged")
        }
        Err(_) => {}
    }

    let blob = xtask_symbols::build(&object, &crate::workspace::root())?;
    ensure!(
        blob.len() <= reserved.len(),
        "the symbols need {} bytes, but the section {SECTION} has {}; raise its share in crates/kernel/build.rs",
        blob.len(),
        reserved.len()
    );
    write_in_place(elf, section_at, &blob, reserved.len())?;
    let symbols = Symbols::parse(&blob).context("cannot read back the new symbols")?;
    Ok(summary(&symbols, reserved))
}

/// Writes `blob` into the file, header last, so that an interrupted write leaves the section marked unfilled.
fn write_in_place(elf: &Path, at: u64, blob: &[u8], capacity: usize) -> anyhow::Result<()> {
    let mut section = blob.to_vec();
    section.resize(capacity, 0);
    let (header, tables) = section.split_at(HEADER_BYTES);
    debug_assert!(header.starts_with(&MAGIC));
    let mut file = OpenOptions::new().write(true).open(elf)?;
    file.seek(SeekFrom::Start(at + HEADER_BYTES as u64))?;
    file.write_all(tables)?;
    file.seek(SeekFrom::Start(at))?;
    file.write_all(header)?;
    Ok(())
}

fn summary(symbols: &Symbols<'_>, section: &[u8]) -> SymbolStats {
    SymbolStats {
        functions: symbols.function_count(),
        lines: symbols.row_count(),
        used_bytes: symbols.used_bytes(),
        capacity_bytes: section.len(),
    }
}

#[cfg(test)]
mod tests;
