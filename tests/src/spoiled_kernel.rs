//! Kernels with one harmless byte changed, so that they still run like the original.

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

/// The linker's padding between functions (`int3`).
const TRAP: u8 = 0xcc;
const TRAPS: usize = 8;
const ZEROS: usize = 1024;
const HELP: &[u8] = b"show the state of the system, missing devices and full tables";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KernelSection {
    /// Changes a padding byte between two functions.
    Text,
    /// Changes a letter of a help text.
    ReadOnlyData,
    /// Changes the only long run of zeros, which is the empty result of a scheduler benchmark. A boot does not read it.
    Data,
}

/// Writes the changed kernel into this directory.
pub fn write(kernel: &Path, section: KernelSection, directory: &Path) -> anyhow::Result<PathBuf> {
    let mut bytes = fs::read(kernel).context("there is no kernel")?;
    let at = find(&bytes, section)?;
    bytes[at] ^= 1;
    let path = directory.join(format!("{section:?}").to_lowercase());
    fs::write(&path, bytes)?;
    Ok(path)
}

fn find(bytes: &[u8], section: KernelSection) -> anyhow::Result<usize> {
    let segments = segments(bytes)?;
    let found = segments.iter().find_map(|segment| {
        let inside = &bytes[segment.file.clone()];
        let at = match (section, segment.is_executable, segment.is_writable) {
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

struct Segment {
    is_executable: bool,
    is_writable: bool,
    file: Range<usize>,
}

/// The loaded segments.
fn segments(bytes: &[u8]) -> anyhow::Result<Vec<Segment>> {
    const LOAD: u64 = 1;
    let number = |at, count| number(bytes, at, count).context("the kernel is cut");
    let (table, count) = (usize::try_from(number(32, 8)?)?, number(56, 2)?);
    let mut segments = Vec::new();
    for index in 0..usize::try_from(count)? {
        let header = table + index * 56;
        if number(header, 4)? != LOAD {
            continue;
        }
        let flags = number(header + 4, 4)?;
        let start = usize::try_from(number(header + 8, 8)?)?;
        let end = start + usize::try_from(number(header + 32, 8)?)?;
        ensure!(end <= bytes.len(), "a segment is not in the file");
        segments.push(Segment {
            is_executable: flags & 1 != 0,
            is_writable: flags & 2 != 0,
            file: start..end,
        });
    }
    Ok(segments)
}

/// Reads a little-endian integer of `count` bytes.
fn number(bytes: &[u8], at: usize, count: usize) -> Option<u64> {
    let field = bytes.get(at..at + count)?;
    let digits = field.iter().rev();
    Some(digits.fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
}
