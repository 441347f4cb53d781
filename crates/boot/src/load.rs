//! Loads the settings and the kernel: that of an update, or else the image's.
//!
//! Invariants: a new kernel is started only after the disk has recorded its trial, so a kernel that never confirms
//! itself runs once. With a manifest, nothing is returned that its signer has not vouched for.

use crate::state::TRIAL_AT;
use crate::{
    BootState, CONFIG_FILE, KERNEL_FILE, KernelSlot, Manifest, SECTOR_BYTES, TrialState,
    UpdatePackage, setting, sha256,
};
use core::fmt;

const STATE_OFFSET: u64 = BootState::SECTOR * SECTOR_BYTES as u64;

/// The services of a BIOS or of UEFI. Offsets on the boot disk are in bytes, and need no alignment.
pub trait Firmware {
    /// Allocates page-aligned memory below 4 GiB, which stays untouched until the kernel reclaims it.
    fn allocate(&mut self, bytes: usize) -> Result<&'static mut [u8], LoadError>;
    /// Reads a file of the boot volume or the boot server into memory from `allocate`.
    fn read_file(&mut self, name: &'static str) -> Result<&'static [u8], LoadError>;
    /// The boot disk's sector size, or `None` if there is no such disk.
    fn sector_bytes(&self) -> Option<u64>;
    fn read_disk(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), LoadError>;
    /// Writes within one sector, durably.
    fn write_disk(&mut self, offset: u64, bytes: &[u8]) -> Result<(), LoadError>;
    /// Prints a line on the screen and the serial port.
    fn print(&mut self, line: fmt::Arguments<'_>);
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LoadError {
    NotFound(&'static str),
    Damaged(&'static str),
    NotSigned(&'static str),
    /// The firmware's status code.
    Io(u8),
    OutOfMemory {
        bytes: usize,
    },
    Unsupported(&'static str),
}

impl fmt::Display for LoadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotFound(what) => write!(f, "{what} was not found"),
            Self::Damaged(what) => write!(f, "{what} is damaged; write the image again"),
            Self::NotSigned(what) => write!(f, "{what} has changed since it was signed"),
            Self::Io(status) => write!(
                f,
                "the boot device failed with status {status:#04x}; check it, or write the image again"
            ),
            Self::OutOfMemory { bytes } => {
                write!(f, "not enough memory for {} KiB", bytes.div_ceil(1024))
            }
            Self::Unsupported(reason) => f.write_str(reason),
        }
    }
}

#[derive(Debug)]
pub struct Payload {
    pub kernel: &'static [u8],
    /// Empty if there is no `rayos.cfg`.
    pub config: &'static [u8],
}

impl Payload {
    /// Announces the next stage if the settings say `boot=verbose`.
    pub fn announce(&self, firmware: &mut impl Firmware, stage: &str) {
        if setting(self.config, "boot") == Some("verbose") {
            firmware.print(format_args!("{stage}"));
        }
    }
}

pub fn load(
    firmware: &mut impl Firmware,
    manifest: Option<Manifest>,
) -> Result<Payload, LoadError> {
    let config = match firmware.read_file(CONFIG_FILE) {
        Err(LoadError::NotFound(_)) => &[],
        other => other?,
    };
    if manifest.is_some_and(|it| it.config != sha256(config)) {
        return Err(LoadError::NotSigned(CONFIG_FILE));
    }
    let config = match manifest {
        Some(_) => config,
        None => crate::load_settings(firmware, config).unwrap_or(config),
    };

    let payload = Payload {
        kernel: &[],
        config,
    };
    payload.announce(firmware, "loading the kernel");

    let is_trusted = |package: &UpdatePackage, kernel: &[u8]| {
        let is_intact = package.digest == sha256(kernel);
        match manifest {
            Some(_) => {
                is_intact && update_key(config).is_some_and(|key| package.is_signed_by(&key))
            }
            None => is_intact,
        }
    };
    if let Some(kernel) = load_update(firmware, &is_trusted) {
        return Ok(Payload { kernel, config });
    }

    let kernel = firmware.read_file(KERNEL_FILE)?;
    if manifest.is_some_and(|it| it.kernel != sha256(kernel)) {
        return Err(LoadError::NotSigned(KERNEL_FILE));
    }
    if manifest.is_none() && !crate::checksum::is_intact(kernel) {
        return Err(LoadError::Damaged(KERNEL_FILE));
    }
    Ok(Payload { kernel, config })
}

fn update_key(config: &[u8]) -> Option<[u8; 32]> {
    let hex = setting(config, "update-key")?;
    let mut key = [0; 32];
    for (index, byte) in key.iter_mut().enumerate() {
        *byte = u8::from_str_radix(hex.get(2 * index..2 * index + 2)?, 16).ok()?;
    }
    Some(key)
}

fn load_update<F: Firmware>(
    firmware: &mut F,
    is_trusted: &impl Fn(&UpdatePackage, &[u8]) -> bool,
) -> Option<&'static [u8]> {
    let [header, sector] = &mut [[0; SECTOR_BYTES]; 2];
    firmware.read_disk(firmware.sector_bytes()?, header).ok()?;
    firmware.read_disk(STATE_OFFSET, sector).ok()?;
    let state = BootState::parse(header, sector)?;

    let record = |firmware: &mut F, trial: TrialState| {
        firmware.write_disk(STATE_OFFSET + TRIAL_AT as u64, &[trial as u8])
    };
    let read = |firmware: &mut F, slot: &KernelSlot| {
        let offset = slot.sector.checked_mul(SECTOR_BYTES as u64);
        let kernel = firmware.allocate(slot.package.bytes as usize)?;
        firmware.read_disk(offset.ok_or(LoadError::Damaged("the boot state"))?, kernel)?;
        if is_trusted(&slot.package, kernel) {
            Ok(&*kernel)
        } else {
            Err(LoadError::NotSigned("its kernel"))
        }
    };
    let skip = |firmware: &mut F, slot: &KernelSlot, error| {
        firmware.print(format_args!(
            "skipping the update {}: {error}",
            slot.package.name()
        ));
    };

    if state.trial == TrialState::Pending {
        match record(firmware, TrialState::Started).and_then(|()| read(firmware, &state.new)) {
            Ok(kernel) => return Some(kernel),
            Err(error) => skip(firmware, &state.new, error),
        }
    }

    // The new kernel could not be loaded, or an earlier boot started it and never confirmed it.
    if matches!(state.trial, TrialState::Pending | TrialState::Started) {
        // If this write fails, the next boot repeats it.
        let _ = record(firmware, TrialState::Failed);
    }

    let good = Some(&state.good).filter(|it| it.package.bytes > 0)?;
    read(firmware, good)
        .map_err(|error| skip(firmware, good, error))
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ed25519_dalek::SigningKey;

    const SECRET: [u8; 32] = [5; 32];
    const GOOD_AT: usize = 8 * SECTOR_BYTES;
    const NEW_AT: usize = 16 * SECTOR_BYTES;

    /// An installed disk with a confirmed and a pending update.
    struct Machine {
        kernel: &'static str,
        config: &'static str,
        disk: Vec<u8>,
        is_read_only: bool,
        screen: String,
        manifest: Option<Manifest>,
    }

    impl Machine {
        fn signed(update_secret: &[u8; 32]) -> Self {
            let key = SigningKey::from_bytes(&SECRET).verifying_key().to_bytes();
            let hex = key.map(|it| format!("{it:02x}")).concat();
            let config = format!("update-key={hex} # update-key=00\n").leak();
            let mut disk = vec![0; STATE_OFFSET as usize];
            let mut state = BootState::parse(&disk, &disk).unwrap();
            [state.good, state.new] = [(GOOD_AT, "good"), (NEW_AT, "new")].map(|(at, name)| {
                disk[at..][..name.len()].copy_from_slice(name.as_bytes());
                let index = crate::BundleIndex::of(&[], &[]);
                let package =
                    UpdatePackage::sign(name.as_bytes(), &index, [0; 32], name, update_secret);
                KernelSlot {
                    sector: (at / SECTOR_BYTES) as u64,
                    package,
                }
            });
            state.trial = TrialState::Pending;
            disk.extend(state.to_bytes());
            Self {
                kernel: "installed",
                manifest: Some(Manifest::of(b"installed", config.as_bytes())),
                config,
                disk,
                is_read_only: false,
                screen: String::new(),
            }
        }

        fn boot(&mut self) -> Result<(&'static str, TrialState), LoadError> {
            let kernel = load(self, self.manifest)?.kernel;
            let state = BootState::parse(&self.disk, &self.disk[STATE_OFFSET as usize..]);
            Ok((str::from_utf8(kernel).unwrap(), state.unwrap().trial))
        }
    }

    impl Firmware for Machine {
        fn allocate(&mut self, bytes: usize) -> Result<&'static mut [u8], LoadError> {
            Ok(vec![0; bytes].leak())
        }

        fn read_file(&mut self, name: &'static str) -> Result<&'static [u8], LoadError> {
            match if name == KERNEL_FILE {
                self.kernel
            } else {
                self.config
            } {
                "" => Err(LoadError::NotFound(name)),
                text => Ok(text.as_bytes()),
            }
        }

        fn sector_bytes(&self) -> Option<u64> {
            Some(512)
        }

        fn read_disk(&mut self, offset: u64, buffer: &mut [u8]) -> Result<(), LoadError> {
            buffer.copy_from_slice(&self.disk[offset as usize..][..buffer.len()]);
            Ok(())
        }

        fn write_disk(&mut self, offset: u64, bytes: &[u8]) -> Result<(), LoadError> {
            if self.is_read_only {
                return Err(LoadError::Io(3));
            }
            self.disk[offset as usize..][..bytes.len()].copy_from_slice(bytes);
            Ok(())
        }

        fn print(&mut self, line: fmt::Arguments<'_>) {
            self.screen += &line.to_string();
        }
    }

    #[test]
    fn a_new_kernel_is_tried_once_and_only_if_the_disk_records_that() {
        let mut machine = Machine::signed(&SECRET);
        machine.is_read_only = true;
        assert_eq!(machine.boot(), Ok(("good", TrialState::Pending)));
        machine.is_read_only = false;
        assert_eq!(machine.boot(), Ok(("new", TrialState::Started)));
        assert_eq!(machine.boot(), Ok(("good", TrialState::Failed)));
    }

    #[test]
    fn a_signed_loader_starts_no_kernel_that_has_changed() {
        let mut machine = Machine::signed(&SECRET);
        machine.disk[NEW_AT] ^= 1;
        assert_eq!(machine.boot(), Ok(("good", TrialState::Failed)));
        assert!(
            machine
                .screen
                .starts_with("skipping the update new: its kernel has changed")
        );
        machine.disk[GOOD_AT] ^= 1;
        assert_eq!(machine.boot(), Ok(("installed", TrialState::Failed)));
        machine.kernel = "Installed";
        assert_eq!(machine.boot(), Err(LoadError::NotSigned(KERNEL_FILE)));
    }

    #[test]
    fn stored_settings_count_only_for_an_unsigned_loader_and_an_unchanged_file() {
        let mut machine = Machine::signed(&SECRET);
        let file = machine.config.as_bytes();
        let mut state = crate::SettingsState::parse(&machine.disk, file, &[]).unwrap();
        state.good = state.spare_slot(b"debug=1").unwrap();
        let text_at = u64::from(state.good.sector) * 512;
        let state_at = crate::SettingsState::SECTOR * 512;
        machine.write_disk(state_at, &state.to_bytes()).unwrap();
        for (text, manifest, expected) in [
            (b"damaged", None, file),
            (b"debug=1", machine.manifest, file),
            (b"debug=1", None, b"debug=1"),
        ] {
            machine.write_disk(text_at, text).unwrap();
            assert_eq!(load(&mut machine, manifest).unwrap().config, expected);
        }
        machine.config = "safe=1";
        assert_eq!(load(&mut machine, None).unwrap().config, b"safe=1");
    }

    #[test]
    fn an_unsigned_loader_skips_a_damaged_update() {
        let mut machine = Machine::signed(&SECRET);
        machine.manifest = None;
        machine.disk[NEW_AT] ^= 1;
        assert_eq!(machine.boot(), Ok(("good", TrialState::Failed)));
    }

    #[test]
    fn a_signed_loader_refuses_foreign_updates_and_other_settings() {
        let mut machine = Machine::signed(&[6; 32]);
        assert_eq!(machine.boot(), Ok(("installed", TrialState::Failed)));
        for config in ["debug=1", ""] {
            machine.config = config;
            assert_eq!(machine.boot(), Err(LoadError::NotSigned(CONFIG_FILE)));
        }
        machine.manifest = None;
        assert_eq!(machine.boot(), Ok(("good", TrialState::Failed)));
    }
}
