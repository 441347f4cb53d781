//! Converts debug information into the format that `rayos_symbols` reads.
//!
//! This runs after every build of the kernel. It is a separate crate so that it can be optimised while xtask is not.

mod collect;
mod encode;

use std::path::Path;

/// Returns the symbol table of `executable`. Paths below `root` become relative to it.
pub fn build(executable: &object::File<'_>, root: &Path) -> anyhow::Result<Vec<u8>> {
    encode::encode(&collect::collect(executable, root)?)
}
