//! What the UEFI loader passes to the kernel: `rayos.cfg` and an event log.
//!
//! The boot info has a single field, the RAM disk, to carry both parts, so a trailer describes them. The trailer is
//! always present, because otherwise a `rayos.cfg` that happens to end like a trailer would be split.

use crate::{Firmware, LoadError};

const MAGIC: &[u8; 16] = b"rayos hand-over\0";
/// An update does not replace the loader, so a change of this needs a new version of the disk format.
const WORDS: usize = 7;
const TRAILER_BYTES: usize = MAGIC.len() + WORDS * 8;

/// The table in which the firmware records events that occur after the loader has fetched the main log (TCG EFI
/// Protocol 1.0, 7).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FinalEvents {
    pub address: u64,
    /// The number of events at the start of the table that are also in the main log.
    pub known: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UefiHandover<'a> {
    /// The contents of `rayos.cfg`, or empty if there is no such file.
    pub config: &'a [u8],
    /// The loader is signed, and accepts no other settings.
    pub is_config_signed: bool,
    /// The TPM event log, or empty if there is no TPM.
    pub log: &'a [u8],
    /// The firmware ran out of space for events.
    pub is_log_full: bool,
    pub final_events: Option<FinalEvents>,
    /// The physical address of the firmware's table of runtime services.
    pub runtime_services: Option<u64>,
}

impl<'a> UefiHandover<'a> {
    /// Joins the parts into a RAM disk.
    pub fn write(&self, firmware: &mut impl Firmware) -> Result<&'static [u8], LoadError> {
        let (address, known) = self
            .final_events
            .map_or((0, 0), |it| (it.address, it.known));
        let [config, log] = [self.config, self.log].map(|it| it.len() as u64);
        let words = [
            config,
            log,
            self.is_log_full.into(),
            address,
            known,
            self.is_config_signed.into(),
            self.runtime_services.unwrap_or(0),
        ]
        .map(u64::to_le_bytes);
        let parts = [self.config, self.log, MAGIC, words.as_flattened()];
        let ramdisk = firmware.allocate(parts.iter().map(|it| it.len()).sum())?;
        for (to, from) in ramdisk.iter_mut().zip(parts.into_iter().flatten()) {
            *to = *from;
        }
        Ok(ramdisk)
    }

    /// Splits the RAM disk into its parts. Returns `None` if it does not end with a valid trailer.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (content, trailer) = bytes.split_at_checked(bytes.len().checked_sub(TRAILER_BYTES)?)?;
        let words = trailer.strip_prefix(MAGIC)?;
        let word = |index: usize| {
            let bytes = words.get(index * 8..)?.first_chunk()?;
            Some(u64::from_le_bytes(*bytes))
        };
        let (config, log) = content.split_at_checked(usize::try_from(word(0)?).ok()?)?;
        if word(1)? != log.len() as u64 {
            return None;
        }
        let final_events = FinalEvents {
            address: word(3)?,
            known: word(4)?,
        };
        Some(Self {
            config,
            log,
            is_config_signed: word(5)? != 0,
            is_log_full: word(2)? != 0,
            final_events: Some(final_events).filter(|events| events.address != 0),
            runtime_services: Some(word(6)?).filter(|address| *address != 0),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(config: &[u8], log: &[u8], words: [u64; 5]) -> Vec<u8> {
        let mut bytes = [config, log, MAGIC].concat();
        let words = [[config.len() as u64, log.len() as u64].as_slice(), &words].concat();
        words
            .iter()
            .for_each(|word| bytes.extend(word.to_le_bytes()));
        bytes
    }

    #[test]
    fn the_config_and_the_log_are_separated() {
        let whole = bytes(b"debug=1\n", b"log", [1, 0x7000, 3, 1, 0x9000]).leak();
        let expected = UefiHandover {
            config: b"debug=1\n",
            log: b"log",
            is_config_signed: true,
            is_log_full: true,
            runtime_services: Some(0x9000),
            final_events: Some(FinalEvents {
                address: 0x7000,
                known: 3,
            }),
        };
        assert_eq!(UefiHandover::parse(whole), Some(expected));
        let bare = UefiHandover::parse(bytes(b"", b"", [0, 0, 9, 0, 0]).leak()).unwrap();
        assert_eq!((bare.config.len(), bare.log.len()), (0, 0));
        assert_eq!((bare.is_log_full, bare.final_events), (false, None));
    }

    #[test]
    fn a_file_that_ends_like_a_trailer_stays_a_file() {
        let config = bytes(b"debug=1\n", b"a log of its own", [0, 1, 2, 0, 0]);
        let whole = bytes(&config, b"log", [0; 5]).leak();
        let parsed = UefiHandover::parse(whole).unwrap();
        assert_eq!((parsed.config, parsed.log), (&config[..], &b"log"[..]));
    }

    #[test]
    fn a_damaged_trailer_is_rejected() {
        assert_eq!(UefiHandover::parse(b""), None);
        assert_eq!(UefiHandover::parse(b"debug=1\n"), None);
        let sound = bytes(b"debug=1\n", b"log", [0, 1, 2, 0, 0]);
        for cut in 1..sound.len() {
            assert_eq!(
                UefiHandover::parse(sound[..sound.len() - cut].to_vec().leak()),
                None
            );
        }
    }
}
