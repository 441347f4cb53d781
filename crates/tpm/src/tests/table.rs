//! The ACPI table decides which registers are accessed.

use crate::{REGISTERS_ADDRESS, open};
use rayos_base::registers::Registers;
use rayos_base::tpm::{TpmInterface, TpmTable, UnsupportedStartMethod};

/// Every register reads as 1, which both interfaces accept as a present TPM.
struct Ones;

impl Registers for Ones {
    fn bytes(&self) -> usize {
        0x5000
    }

    fn read_u8(&self, _: usize) -> u8 {
        1
    }

    fn read_u16(&self, _: usize) -> u16 {
        1
    }

    fn read_u32(&self, _: usize) -> u32 {
        1
    }

    fn write_u8(&self, _: usize, _: u8) {}

    fn write_u16(&self, _: usize, _: u16) {}

    fn write_u32(&self, _: usize, _: u32) {}
}

fn opened(
    interface: Result<TpmInterface, UnsupportedStartMethod>,
    control_address: u64,
) -> &'static str {
    let table = TpmTable {
        interface,
        control_address,
        log: None,
    };
    open(Ones, &table).map_or_else(|reason| reason, |port| port.info().interface)
}

#[test]
fn a_crb_at_a_non_standard_address_is_rejected() {
    let usual = REGISTERS_ADDRESS + 0x40;
    assert_eq!(opened(Ok(TpmInterface::Crb), usual), "crb");
    for elsewhere in [0, REGISTERS_ADDRESS, usual + 0x1000, 0xbd00_0000, u64::MAX] {
        let reason = opened(Ok(TpmInterface::Crb), elsewhere);
        assert!(reason.contains("non-standard address"), "{elsewhere:#x}");
    }
}

#[test]
fn tis_has_a_fixed_address_and_other_start_methods_are_rejected() {
    assert_eq!(opened(Ok(TpmInterface::Tis), 0), "tis");
    let reason = opened(Err(UnsupportedStartMethod(2)), REGISTERS_ADDRESS + 0x40);
    assert!(reason.contains("ACPI start method"), "{reason}");
}
