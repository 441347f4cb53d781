//! Decides which kernel the boot loader starts, and whether to trust it.
//!
//! `crates/loader` implements [`Firmware`] for BIOS and for UEFI, and calls [`load`]. The kernel and xtask use the
//! formats. Nothing here needs a heap.
#![cfg_attr(not(test), no_std)]
#![forbid(unsafe_code)]

mod bundle;
pub mod checksum;
mod code_signature;
pub mod fat;
pub mod handover;
mod load;
mod manifest;
mod package;
pub mod pxe;
mod segments;
mod settings;
mod state;

pub use bundle::{BundleEntry, BundleIndex, BundledFile};
pub use code_signature::CodeSignature;
pub use load::{Firmware, LoadError, Payload, load};
pub use manifest::Manifest;
pub use package::UpdatePackage;
pub use segments::KernelSegments;
pub use settings::{SettingsSlot, SettingsState, load_settings};
pub use state::{BootState, KernelSlot, TrialState};

pub const KERNEL_FILE: &str = "rayos.elf";
pub const CONFIG_FILE: &str = "rayos.cfg";
/// The file on the stick that gets the self-test's report, or a panic.
pub const REPORT_FILE: &str = "report.txt";
/// The UEFI variable in which the kernel keeps its last panic.
pub const PANIC_VARIABLE_NAME: &str = "RayOSPanic";
/// The GUID 6f1c0b7e-52d4-4a39-9b1e-c47a83d5e260, as a little-endian number.
pub const PANIC_VARIABLE_VENDOR: u128 = 0x60e2_d583_7ac4_1e9b_4a39_52d4_6f1c_0b7e;
/// Some editors of Windows begin a file with this character.
pub const BYTE_ORDER_MARK: char = '\u{feff}';

/// The unit of sector numbers in the MBR and in the boot state, whatever the disk's own sector size.
const SECTOR_BYTES: usize = 512;

type Digest = [u8; 32];

fn sha256(bytes: &[u8]) -> Digest {
    <sha2::Sha256 as sha2::Digest>::digest(bytes).into()
}

/// The words of `rayos.cfg`, without its comments.
pub fn setting_words(config: &[u8]) -> impl DoubleEndedIterator<Item = &str> {
    let text = str::from_utf8(config).unwrap_or_default();
    let lines = text.trim_matches(['\0', BYTE_ORDER_MARK]).lines();
    lines
        .filter_map(|line| line.split('#').next())
        .flat_map(str::split_whitespace)
}

/// The value of `key` in the text of `rayos.cfg`. As in the kernel, the last one counts.
pub fn setting<'a>(config: &'a [u8], key: &str) -> Option<&'a str> {
    setting_words(config)
        .filter_map(|word| word.strip_prefix(key)?.strip_prefix('='))
        .next_back()
}

/// The field at a fixed offset of a record whose length is known.
fn field<const N: usize>(record: &[u8], at: usize) -> [u8; N] {
    core::array::from_fn(|index| record[at + index])
}

/// Concatenates fields into a record, padded with zeros.
fn record<const N: usize>(fields: &[&[u8]]) -> [u8; N] {
    let mut bytes = fields.iter().copied().flatten();
    core::array::from_fn(|_| bytes.next().copied().unwrap_or(0))
}
