//! An installed disk's entry in the firmware's boot menu (UEFI 2.10, 3.1).
//!
//! A machine has one entry, which each installation overwrites and puts first. The firmware measures every entry that
//! it tries in vain, so an outdated one would keep a sealed disk locked.

use crate::gpt::GptPartition;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

const DESCRIPTION: &str = "RayOS";
const LOADER_PATH: &str = "\\EFI\\BOOT\\BOOTX64.EFI";
const LOAD_OPTION_ACTIVE: u32 = 1;
/// The description follows `Attributes` and `FilePathListLength`.
const DESCRIPTION_AT: usize = 6;
/// Only lower numbers are searched and assigned.
const NUMBERS: u16 = 256;
/// The types and subtypes of device path nodes (10.3).
const HARD_DRIVE: [u8; 2] = [4, 1];
const FILE_PATH: [u8; 2] = [4, 4];
const END_OF_PATH: [u8; 2] = [0x7f, 0xff];
/// The partition format and the signature type of a hard drive node.
const GPT_WITH_GUID: [u8; 2] = [2, 2];
const BOOT_PARTITION_NUMBER: u32 = 1;

/// The firmware's global variables. An error is a message for the user.
pub trait UefiVariables {
    /// A variable that does not exist is empty.
    fn get(&mut self, name: &str) -> Result<Vec<u8>, String>;
    fn set(&mut self, name: &str, value: &[u8]) -> Result<(), String>;
}

/// The path begins at the partition, so the firmware finds the disk on any port (3.1.2).
pub(crate) fn load_option(boot: &GptPartition, block_sectors: u64) -> Vec<u8> {
    let mut drive = Vec::from(BOOT_PARTITION_NUMBER.to_le_bytes());
    drive.extend((boot.first / block_sectors).to_le_bytes());
    drive.extend(boot.sectors.div_ceil(block_sectors).to_le_bytes());
    drive.extend(boot.id.to_bytes());
    drive.extend(GPT_WITH_GUID);
    let mut path: Vec<u8> = Vec::new();
    for (kind, data) in [
        (HARD_DRIVE, drive),
        (FILE_PATH, utf16(LOADER_PATH)),
        (END_OF_PATH, Vec::new()),
    ] {
        let length = 4 + data.len() as u16;
        path.extend(kind);
        path.extend(length.to_le_bytes());
        path.extend(data);
    }
    let mut option = Vec::from(LOAD_OPTION_ACTIVE.to_le_bytes());
    option.extend((path.len() as u16).to_le_bytes());
    option.extend(utf16(DESCRIPTION));
    option.extend(path);
    option
}

pub(crate) fn create(variables: &mut dyn UefiVariables, option: &[u8]) -> Result<(), String> {
    let old_order = variables.get("BootOrder")?;
    let (old_order, _) = old_order.as_chunks::<2>();
    let number = find_number(variables).ok_or("the firmware has no unused entry")?;
    let first = number.to_le_bytes();
    let mut order = Vec::from(first);
    order.extend(old_order.iter().filter(|it| **it != first).flatten());
    variables.set(&entry_name(number), option)?;
    variables.set("BootOrder", &order)
}

/// Returns the number of RayOS's entry, or else an unused one.
fn find_number(variables: &mut dyn UefiVariables) -> Option<u16> {
    let own = utf16(DESCRIPTION);
    let mut unused = None;
    for number in 0..NUMBERS {
        // An entry that cannot be read is neither ours nor unused.
        let Ok(option) = variables.get(&entry_name(number)) else {
            continue;
        };
        let description = option.get(DESCRIPTION_AT..).unwrap_or_default();
        if description.starts_with(&own) {
            return Some(number);
        }
        if option.is_empty() {
            unused = unused.or(Some(number));
        }
    }
    unused
}

fn entry_name(number: u16) -> String {
    format!("Boot{number:04X}")
}

fn utf16(text: &str) -> Vec<u8> {
    let units = text.encode_utf16().chain([0]);
    units.flat_map(u16::to_le_bytes).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gpt::Guid;
    use rayos_base::fixed::Text;
    use std::collections::BTreeMap;

    /// `Boot0001` is unreadable.
    #[derive(Default)]
    struct Firmware(BTreeMap<String, Vec<u8>>);

    impl UefiVariables for Firmware {
        fn get(&mut self, name: &str) -> Result<Vec<u8>, String> {
            if name == "Boot0001" {
                return Err("too large".into());
            }
            Ok(self.0.get(name).cloned().unwrap_or_default())
        }

        fn set(&mut self, name: &str, value: &[u8]) -> Result<(), String> {
            self.0.insert(name.into(), value.into());
            Ok(())
        }
    }

    fn option(id: u8) -> Vec<u8> {
        let boot = GptPartition {
            kind: Guid::ZERO,
            id: Guid::read(&[id; 16], 0),
            first: 2048,
            sectors: 80,
            name: Text::new(),
        };
        load_option(&boot, 8)
    }

    #[test]
    fn the_entry_names_the_partition_in_blocks_of_its_disk() {
        let expected: [&[u8]; 6] = [
            b"\x01\0\0\0\x5e\0R\0a\0y\0O\0S\0\0\0",
            b"\x04\x01\x2a\0\x01\0\0\0\0\x01\0\0\0\0\0\0\x0a\0\0\0\0\0\0\0",
            &[7; 16],
            b"\x02\x02\x04\x04\x30\0",
            &utf16(LOADER_PATH),
            b"\x7f\xff\x04\0",
        ];
        assert_eq!(option(7), expected.concat());
    }

    #[test]
    fn installations_share_one_entry_which_precedes_those_of_other_systems() {
        let mut firmware = Firmware::default();
        firmware.set("Boot0000", b"other").unwrap();
        for (id, order) in [(7, vec![1, 0, 0, 0]), (8, vec![1, 0, 2, 0, 0, 0])] {
            firmware.set("BootOrder", &order).unwrap();
            create(&mut firmware, &option(id)).unwrap();
            assert_eq!(firmware.0["BootOrder"], [2, 0, 1, 0, 0, 0]);
            assert_eq!(firmware.0["Boot0002"], option(id));
            assert_eq!(firmware.0.len(), 3);
        }
    }
}
