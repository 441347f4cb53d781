//! The files that come with a kernel, in a disk image and in an update.

use crate::{Digest, field, record, sha256};
use core::ops::Range;

/// A length and a SHA-256.
const ENTRY_BYTES: usize = 4 + 32;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BundledFile {
    Compiler,
    LinuxRuntime,
}

impl BundledFile {
    /// In the order in which an update has them.
    pub const ALL: [Self; 2] = [Self::Compiler, Self::LinuxRuntime];

    /// The name on a boot partition.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Compiler => "compiler.bin",
            Self::LinuxRuntime => "linux.bin",
        }
    }
}

/// The lengths and digests of an update's files, which follow it. A file of length 0 is left out.
///
/// The header has only the digest of the index, because the boot state must hold two headers in one sector.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BundleIndex(pub [u8; Self::BYTES]);

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BundleEntry {
    /// Where the file is in the update's body.
    pub range: Range<u64>,
    pub digest: Digest,
}

impl BundleIndex {
    pub const BYTES: usize = BundledFile::ALL.len() * ENTRY_BYTES;

    pub fn of(compiler: &[u8], linux_runtime: &[u8]) -> Self {
        let entries = [compiler, linux_runtime].map(|file| {
            let length = (file.len() as u32).to_le_bytes();
            record::<ENTRY_BYTES>(&[&length, &sha256(file)])
        });
        Self(record(&[entries.as_flattened()]))
    }

    pub fn digest(&self) -> Digest {
        sha256(&self.0)
    }

    /// Finds a file in a body that begins with a kernel of `kernel_bytes`.
    pub fn find(&self, file: BundledFile, kernel_bytes: u64) -> Option<BundleEntry> {
        let position = file as usize;
        let start = kernel_bytes.checked_add(self.bytes_before(position))?;
        let end = kernel_bytes.checked_add(self.bytes_before(position + 1))?;
        (start < end).then(|| BundleEntry {
            range: start..end,
            digest: field(&self.0, position * ENTRY_BYTES + 4),
        })
    }

    /// The length of the index and of the files before `position`.
    pub(crate) fn bytes_before(&self, position: usize) -> u64 {
        let entries = self.0.chunks(ENTRY_BYTES).take(position);
        let lengths = entries.map(|entry| u64::from(u32::from_le_bytes(field(entry, 0))));
        Self::BYTES as u64 + lengths.sum::<u64>()
    }
}
