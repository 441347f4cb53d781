//! The temperature of AMD's Zen processors.
//!
//! The sensor is on the System Management Network (SMN), which the root complex reaches through an index register and
//! a data register in its configuration space.

use crate::pci::config::{ConfigSpace, PciAddress};

const VENDOR: u8 = 0x00;
const DEVICE: u8 = 0x02;
const AMD: u16 = 0x1022;
/// The root complexes of the families 17h, 19h and 1Ah. Older ones have other registers at `SMN_INDEX`.
const ROOT_COMPLEXES: [u16; 11] = [
    0x1122, 0x1450, 0x1480, 0x14a4, 0x14b5, 0x14d8, 0x14e8, 0x1507, 0x153a, 0x15d0, 0x1630,
];
const SMN_INDEX: u8 = 0x60;
const SMN_DATA: u8 = 0x64;

/// The SMN register with the control temperature (Tctl), in eighths of a degree from bit 21 up.
const THM_TCON_CUR_TMP: u32 = 0x0005_9800;
/// Either of these fields, if all its bits are set, makes the scale start at -49 degrees Celsius.
const RANGE_SELECT: u32 = 1 << 19;
const TJ_SELECT: u32 = 0b11 << 16;
const RANGE_OFFSET: u32 = 49;
/// The Tctl at which most models throttle. Others do so between 90 and 105, and no documented register tells.
const THROTTLING_DEGREES: u32 = 95;

/// The degrees left before the processor throttles, or `None` if it is not a Zen processor.
pub(crate) fn thermal_margin(config: &dyn ConfigSpace) -> Option<u8> {
    let root = PciAddress::new(0, 0, 0)?;
    if config.read_u16(root, VENDOR) != AMD
        || !ROOT_COMPLEXES.contains(&config.read_u16(root, DEVICE))
    {
        return None;
    }

    config.write_u32(root, SMN_INDEX, THM_TCON_CUR_TMP);
    let value = config.read_u32(root, SMN_DATA);
    // A register that is absent or locked reads as zeros or as ones.
    if value == 0 || value == u32::MAX {
        return None;
    }

    let mut degrees = (value >> 21) / 8;
    if value & RANGE_SELECT != 0 || value & TJ_SELECT == TJ_SELECT {
        degrees = degrees.saturating_sub(RANGE_OFFSET);
    }
    Some(THROTTLING_DEGREES.saturating_sub(degrees) as u8)
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::cell::Cell;

    const CEZANNE: u32 = 0x1630_1022;

    struct RootComplex {
        id: u32,
        sensor: u32,
        index: Cell<Option<u32>>,
    }

    impl ConfigSpace for RootComplex {
        fn last_bus(&self) -> u8 {
            0
        }

        fn read_u32(&self, address: PciAddress, offset: u8) -> u32 {
            match (address.index(), offset, self.index.get()) {
                (0, 0x00, _) => self.id,
                (0, 0x64, Some(0x5_9800)) => self.sensor,
                _ => u32::MAX,
            }
        }

        fn write_u32(&self, address: PciAddress, offset: u8, value: u32) {
            assert_eq!((self.id, address.index(), offset), (CEZANNE, 0, 0x60));
            self.index.set(Some(value));
        }

        fn write_u16(&self, _: PciAddress, _: u8, _: u16) {
            unreachable!();
        }
    }

    fn margin(id: u32, sensor: u32) -> Option<u8> {
        let index = Cell::new(None);
        thermal_margin(&RootComplex { id, sensor, index })
    }

    #[test]
    fn a_zen_processor_reports_its_margin_on_either_scale() {
        let reading = |degrees: u32| (8 * degrees) << 21;
        assert_eq!(margin(CEZANNE, reading(60)), Some(35));
        assert_eq!(margin(CEZANNE, reading(60) | 1 << 16), Some(35));
        assert_eq!(margin(CEZANNE, reading(109) | 1 << 19), Some(35));
        assert_eq!(margin(CEZANNE, reading(109) | 3 << 16), Some(35));
        assert_eq!(margin(CEZANNE, reading(104)), Some(0));
        assert_eq!(margin(CEZANNE, 0), None);
        assert_eq!(margin(CEZANNE, u32::MAX), None);
    }

    #[test]
    fn another_host_bridge_is_not_written_to() {
        for id in [0x1630_8086, 0x1576_1022, u32::MAX] {
            assert_eq!(margin(id, 1 << 30), None);
        }
    }
}
