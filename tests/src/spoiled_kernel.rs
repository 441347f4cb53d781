//! Kernels with one harmless byte changed, so that they still run like the original.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::Context;

/// The linker's padding between functions (`int3`).
const TRAP: u8 = 0xcc;
const TRAPS: usize = 8;
const ZEROS: usize = 1024;
const HELP: &[u8] = b"show whether everything is all right, and what to do next";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KernelSection {
    /// Changes a padding byte between two functions.
    Text,
    /// Changes a letter of a help text.
    ReadOnlyData,
    /// Changes the only long run of zeros, which is the empty result of a scheduler benchmark. A boot does not read it.
    Data,
}

/// Writes a copy of `kernel` to `directory`, with one byte of `section` changed.
pub fn write(kernel: &Path, section: KernelSection, directory: &Path) -> anyhow::Result<PathBuf> {
    let mut bytes = fs::read(kernel).context("there is no kernel")?;
    let at = find(&bytes, section)?;
    bytes[at] ^= 1;
    let path = directory.join(format!("{section:?}").to_lowercase());
    fs::write(&path, bytes)?;
    Ok(path)
}

fn find(bytes: &[u8], section: KernelSection) -> anyhow::Result<usize> {
    let mut segments = program_headers(bytes).filter(|it| it.kind == PT_LOAD);
    let found = segments.find_map(|segment| {
        let is_executable = segment.flags & 1 != 0;
        let is_writable = segment.flags & 2 != 0;
        let inside = &bytes[segment.file.clone()];
        let at = match (section, is_executable, is_writable) {
            (KernelSection::Text, true, _) => {
                position(inside, &[TRAP; TRAPS]).map(|at| at + TRAPS / 2)
            }
            (KernelSection::ReadOnlyData, false, false) => position(inside, HELP),
            (KernelSection::Data, _, true) => {
                position(inside, &[0; ZEROS]).map(|at| at + ZEROS / 2)
            }
            _ => None,
        };
        at.map(|at| segment.file.start + at)
    });
    found.with_context(|| format!("the kernel has no place {section:?} to change"))
}

fn position(bytes: &[u8], wanted: &[u8]) -> Option<usize> {
    let mut windows = bytes.windows(wanted.len());
    windows.position(|window| window == wanted)
}

const PT_LOAD: usize = 1;

struct ProgramHeader {
    kind: usize,
    flags: usize,
    file: Range<usize>,
}

/// Reads the program headers of a 64-bit little-endian ELF file.
fn program_headers(elf: &[u8]) -> impl Iterator<Item = ProgramHeader> {
    let field = |at: usize, size: usize| {
        let bytes = elf[at..at + size].iter().rev();
        bytes.fold(0, |value, byte| value << 8 | usize::from(*byte))
    };
    let offsets = (field(32, 8)..).step_by(56).take(field(56, 2));
    offsets.map(move |at| ProgramHeader {
        kind: field(at, 4),
        flags: field(at + 4, 4),
        file: field(at + 8, 8)..field(at + 8, 8) + field(at + 32, 8),
    })
}
