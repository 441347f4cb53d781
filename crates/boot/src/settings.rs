//! The settings that `boot set` stores in place of those in `rayos.cfg`.
//!
//! Two slots hold texts, and one sector says which counts. Each has its own 4 KiB before the first partition. They are
//! valid for one installation and one `rayos.cfg`, so editing that file overrides them.
//!
//! Invariants: the slot of `good` is never written; new settings are used only after the disk has recorded their trial.

use crate::{Digest, Firmware, SECTOR_BYTES, TrialState, field, record, sha256};

const MAGIC: &[u8; 16] = b"RAYOS SETTINGS 1";
const SLOT_SECTORS: [u16; 2] = [2024, 2032];
/// Where the GPT header has the disk's GUID.
const GUID: core::ops::Range<usize> = 56..72;
const TRIAL_AT: usize = 64;
const SLOTS_AT: usize = TRIAL_AT + 2;
const SLOT_BYTES: usize = 36;

/// A text on the disk. A length of 0 refers to `rayos.cfg`.
#[derive(Clone, Copy, Debug)]
pub struct SettingsSlot {
    pub sector: u16,
    pub bytes: u16,
    digest: Digest,
}

impl SettingsSlot {
    fn parse(bytes: &[u8]) -> Self {
        Self {
            sector: u16::from_le_bytes(field(bytes, 0)),
            bytes: u16::from_le_bytes(field(bytes, 2)),
            digest: field(bytes, 4),
        }
    }

    fn to_bytes(self) -> [u8; SLOT_BYTES] {
        record(&[
            &self.sector.to_le_bytes(),
            &self.bytes.to_le_bytes(),
            &self.digest,
        ])
    }

    pub fn holds(&self, text: &[u8]) -> bool {
        self.digest == sha256(text)
    }

    fn load(&self, firmware: &mut impl Firmware) -> Option<&'static [u8]> {
        if self.bytes == 0 {
            return None;
        }
        let text = firmware.allocate(self.bytes.into()).ok()?;
        let offset = u64::from(self.sector) * SECTOR_BYTES as u64;
        if firmware.read_disk(offset, text).is_ok() && self.holds(text) {
            return Some(text);
        }
        firmware.print(format_args!("skipping damaged boot settings"));
        None
    }
}

#[derive(Debug)]
pub struct SettingsState {
    /// The magic, the disk's GUID, and the digest of `rayos.cfg`.
    header: [u8; TRIAL_AT],
    pub trial: TrialState,
    /// Whether the new settings are confirmed only if the node gets an IP address.
    pub needs_address: bool,
    pub good: SettingsSlot,
    pub new: SettingsSlot,
}

impl SettingsState {
    pub const SECTOR: u64 = 2016;
    /// The kernel reads no more than this.
    const TEXT_BYTES_MAX: usize = 4095;

    /// Whether this installation has written `sector`. Half of the GUID is enough, because the rest may be damaged.
    pub fn is_present(table_header: &[u8], sector: &[u8]) -> bool {
        const HALF: usize = 8;
        let own = table_header.get(GUID).unwrap_or_default().chunks(HALF);
        let stored = sector.get(MAGIC.len()..).unwrap_or_default().chunks(HALF);
        own.zip(stored).any(|(own, stored)| own == stored)
    }

    /// Whether `sector` has confirmed settings that `parse` has not accepted.
    pub fn ignores(&self, sector: &[u8]) -> bool {
        let good = sector.get(SLOTS_AT..SLOTS_AT + SLOT_BYTES);
        let has_settings = good.is_some_and(|it| SettingsSlot::parse(it).bytes > 0);
        has_settings && !sector.starts_with(&self.header)
    }

    /// A sector of another installation, or for another `file`, means that nothing was changed.
    pub fn parse(table_header: &[u8], file: &[u8], sector: &[u8]) -> Option<Self> {
        let header = record(&[MAGIC, table_header.get(GUID)?, &sha256(file)]);
        let sector = if sector.starts_with(&header) {
            sector.first_chunk()?
        } else {
            &[0; SECTOR_BYTES]
        };
        Some(Self {
            header,
            trial: TrialState::parse(sector[TRIAL_AT]),
            needs_address: sector[TRIAL_AT + 1] != 0,
            good: SettingsSlot::parse(&sector[SLOTS_AT..]),
            new: SettingsSlot::parse(&sector[SLOTS_AT + SLOT_BYTES..]),
        })
    }

    pub fn to_bytes(&self) -> [u8; SECTOR_BYTES] {
        let flags = [self.trial as u8, self.needs_address.into()];
        record(&[
            &self.header,
            &flags,
            &self.good.to_bytes(),
            &self.new.to_bytes(),
        ])
    }

    /// Returns where `text` may be written, or `None` if it is too long.
    pub fn spare_slot(&self, text: &[u8]) -> Option<SettingsSlot> {
        let sector = SLOT_SECTORS
            .into_iter()
            .find(|it| *it != self.good.sector)?;
        (text.len() <= Self::TEXT_BYTES_MAX).then(|| SettingsSlot {
            sector,
            bytes: text.len() as u16,
            digest: sha256(text),
        })
    }
}

/// Returns the settings that replace `file` in this boot, if any.
pub fn load_settings<F: Firmware>(firmware: &mut F, file: &[u8]) -> Option<&'static [u8]> {
    const OFFSET: u64 = SettingsState::SECTOR * SECTOR_BYTES as u64;
    let [header, sector] = &mut [[0; SECTOR_BYTES]; 2];
    firmware.read_disk(firmware.sector_bytes()?, header).ok()?;
    firmware.read_disk(OFFSET, sector).ok()?;
    let state = SettingsState::parse(header, file, sector)?;
    let record = |firmware: &mut F, trial: TrialState| {
        firmware.write_disk(OFFSET + TRIAL_AT as u64, &[trial as u8])
    };
    if state.trial == TrialState::Pending
        && let Some(text) = state.new.load(firmware)
        && record(firmware, TrialState::Started).is_ok()
    {
        return Some(text);
    }
    if matches!(state.trial, TrialState::Pending | TrialState::Started) {
        // If this write fails, the next boot repeats it.
        let _ = record(firmware, TrialState::Failed);
    }
    state.good.load(firmware)
}
