//! Stand-ins for the boot stick, for signed updates, and for the boot loader that tries them.

use crate::disk::SimDisk;
use rayos_base::digest::{Hex, sha256};
use rayos_base::disk::SECTOR_BYTES;
use rayos_boot::{BootState, BundleIndex, TrialState, UpdatePackage};

pub(crate) const KERNEL_CONSTANTS: &[u8] = b"the read-only data of a simulated kernel";
pub(crate) const KERNEL_CODE: &[u8] = b"its code";
pub(crate) const KERNEL_DATA: &[u8] = b"the data of a simulated kernel";

pub const UPDATE_KEY: [u8; 32] = [7; 32];
/// The code of the kernel that `run_loader` finds in a slot.
pub const UPDATED_CODE: &[u8] = b"the new code";
pub const UPDATE_NAME: &str = "1.1";

/// Several transfers, and no whole number of sectors.
const KERNEL_BYTES: usize = 200_001;

/// Writes the partition entries of a boot stick for BIOS.
pub fn make_stick(disk: &mut SimDisk) {
    disk.tamper(0, |record| {
        record[450..459].copy_from_slice(&[0x20, 0, 0, 0, 1, 0, 0, 0, 1]);
        record[466..475].copy_from_slice(&[0x0c, 0, 0, 0, 2, 0, 0, 0, 8]);
    });
}

/// The boot setting that makes a node trust `UPDATE_KEY`.
pub fn update_key_setting() -> String {
    let key = ed25519_dalek::SigningKey::from_bytes(&UPDATE_KEY).verifying_key();
    format!("update-key={}", Hex(key.as_bytes()))
}

/// Signs an update to a kernel with this code.
pub fn update_file(code: &[u8], key: &[u8; 32]) -> Vec<u8> {
    let kernel = kernel_file(code);
    let index = BundleIndex::of(&[], &[]);
    let digest = sha256(&[KERNEL_CONSTANTS, code]);
    let header = UpdatePackage::sign(&kernel, &index, digest, UPDATE_NAME, key).to_bytes();
    [&header[..], &kernel, &index.0].concat()
}

/// Builds enough of an ELF file for a node to predict the kernel's measurements.
fn kernel_file(code: &[u8]) -> Vec<u8> {
    let segments: [(u64, &[u8]); 3] = [(4, KERNEL_CONSTANTS), (5, code), (6, KERNEL_DATA)];
    let mut file = b"\x7fELF\x02\x01".to_vec();
    file.resize(64 + 3 * 56, 0);
    file[32] = 64;
    file[56] = 3;
    for (index, (flags, bytes)) in segments.into_iter().enumerate() {
        let header =
            [flags << 32 | 1, file.len() as u64, 0, 0, bytes.len() as u64].map(u64::to_le_bytes);
        file[64 + index * 56..][..40].copy_from_slice(header.as_flattened());
        file.extend(bytes);
    }
    let padding = file.len()..KERNEL_BYTES;
    file.extend(padding.map(|at| (at % 251) as u8));
    file
}

pub fn boot_state(disk: &mut SimDisk) -> Option<BootState> {
    let disk = disk.sectors_mut();
    let sector = &disk[BootState::SECTOR as usize * SECTOR_BYTES..];
    BootState::parse(&disk[SECTOR_BYTES..], sector)
}

/// Does what the boot loader does: records the state of the trial, and returns the code of the kernel to boot.
pub fn run_loader(disk: &mut SimDisk) -> &'static [u8] {
    let Some(mut state) = boot_state(disk) else {
        return KERNEL_CODE;
    };
    let trial = match state.trial {
        TrialState::Pending => TrialState::Started,
        TrialState::Started => TrialState::Failed,
        other => other,
    };
    if trial != state.trial {
        state.trial = trial;
        disk.tamper(BootState::SECTOR, |bytes| {
            bytes.copy_from_slice(&state.to_bytes());
        });
    }
    let is_updated = trial == TrialState::Started || state.good.package.bytes > 0;
    if is_updated {
        UPDATED_CODE
    } else {
        KERNEL_CODE
    }
}
