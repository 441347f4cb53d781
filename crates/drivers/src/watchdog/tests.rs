//! Tests against a model that starts in the worst state firmware may leave.

use super::*;
use crate::acpi::{AddressSpace, wdat_from_body};
use crate::pci::config::PciAddress;
use rayos_base::registers::Registers;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

const TCO: u64 = 0x460;
const TCO_STATUS_2: u64 = TCO + 6;
const TCO_CONTROL: u64 = TCO + 8;
const TCO_TIMER: u64 = TCO + 0x12;
const GCS: u64 = 0xfed1_f410;
const SMBUS_GC: u64 = 0xfdc6_000c;
const FCH_PM: u64 = 0xfed8_0300;
const FCH_CONTROL: u64 = 0xfed8_0b00;
const FCH_COUNT: u64 = FCH_CONTROL + 4;
/// The model keeps ports, configuration space and memory in one address space.
const PCI: u64 = 1 << 32;
const LPC: u64 = PCI + (0xf8 << 8);
const P2SB: u64 = PCI + (0xf9 << 8);
const SMBUS: u64 = PCI + (0xfc << 8);
const AMD_SMBUS: u64 = PCI + (0xa0 << 8);

#[derive(Default)]
struct State {
    /// Each register by its address. One that is not listed reads as ones, and must not be written.
    registers: BTreeMap<u64, u32>,
    /// The address of a register that ignores writes.
    locked: Option<u64>,
    /// The address and mask of NO_REBOOT; `None` for AMD.
    no_reboot: Option<(u64, u32)>,
    left_ms: u32,
}

impl State {
    fn read(&self, address: u64) -> u32 {
        let is_hidden = address & !0xff == P2SB && self.registers[&(P2SB + 0xe0)] & 0x100 != 0;
        let value = self.registers.get(&address).filter(|_| !is_hidden);
        value.copied().unwrap_or(u32::MAX)
    }

    fn write(&mut self, address: u64, value: u32) {
        let old = self.registers[&address];
        let new = match address {
            _ if self.locked == Some(address) => old,
            TCO => {
                self.left_ms = (self.read(TCO_TIMER) & 0x3ff) * 600;
                old
            }
            TCO_STATUS_2 => old & !value,
            TCO_CONTROL => {
                assert_eq!(value & 0x100, 0, "this toggles an NMI");
                value | old & 0x100
            }
            FCH_CONTROL => {
                if value & 0x80 != 0 && old & 1 != 0 {
                    let is_in_seconds = self.read(FCH_PM + 3) & 3 == 3;
                    self.left_ms = self.read(FCH_COUNT) * if is_in_seconds { 1000 } else { 10 };
                }
                value & 0b101 | old & !value & 0b10 | old & 0b1000
            }
            _ => value,
        };
        self.registers.insert(address, new);
    }

    /// The time until the machine is reset, if it will be.
    fn resets_after_ms(&self) -> Option<u32> {
        let is_armed = match self.no_reboot {
            Some((address, mask)) => {
                self.read(address) & mask == 0 && self.read(TCO_CONTROL) & 0x800 == 0
            }
            None => {
                self.read(FCH_PM) & 0x80 != 0
                    && self.read(FCH_PM + 3) & 0xc == 0
                    && self.read(FCH_CONTROL) & 0b1101 == 1
            }
        };
        is_armed.then_some(self.left_ms)
    }
}

/// The chipset's registers from `base` on.
#[derive(Clone)]
struct Chipset {
    state: Arc<Mutex<State>>,
    base: u64,
}

impl Chipset {
    fn new(registers: &[(u64, u32)], no_reboot: Option<(u64, u32)>) -> Self {
        let state = State {
            registers: registers.iter().copied().collect(),
            no_reboot,
            ..State::default()
        };
        Self {
            state: Arc::new(Mutex::new(state)),
            base: 0,
        }
    }

    /// The timer has reset the machine, and was halted just before it would expire again.
    fn intel(registers: &[(u64, u32)], no_reboot: (u64, u32)) -> Self {
        let timer = [
            (TCO, 0),
            (TCO + 4, 8),
            (TCO_STATUS_2, 2),
            (TCO_CONTROL, 0x901),
            (TCO_TIMER, 4),
        ];
        Self::new(&[&timer, registers].concat(), Some(no_reboot))
    }

    fn ich9() -> Self {
        let registers = [
            (LPC, 0x8086),
            (LPC + 0xa, 0x601),
            (LPC + 0x40, 0x401),
            (LPC + 0x44, 0x80),
            (LPC + 0xf0, 0xfed1_c001),
            (GCS, 0xc60),
        ];
        Self::intel(&registers, (GCS, 0x20))
    }

    fn with_smbus(device: u32, no_reboot: (u64, u32)) -> Self {
        let registers = [
            (SMBUS, 0x8086),
            (SMBUS + 2, device),
            (SMBUS + 0xa, 0xc05),
            (SMBUS + 0x50, 0x461),
            (SMBUS + 0x54, 0x100),
            (P2SB, 0x8086),
            (P2SB + 0x10, 0xfd00_0004),
            (P2SB + 0x14, 0),
            (P2SB + 0xe0, 0x100),
            (SMBUS_GC, 2),
        ];
        Self::intel(&registers, no_reboot)
    }

    fn cannon_point() -> Self {
        Self::with_smbus(0xa323, (TCO_CONTROL, 1))
    }

    /// The timer is off, counts hundredths of a second, and would switch the machine off.
    fn amd() -> Self {
        let registers = [
            (AMD_SMBUS, 0x790b_1022),
            (AMD_SMBUS + 8, 0x51),
            (FCH_PM, 0x10),
            (FCH_PM + 3, 0xed),
            (FCH_PM + 4, 2),
            (FCH_CONTROL, 0b111),
            (FCH_COUNT, 0),
        ];
        Self::new(&registers, None)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn find(&self, table: Option<&WdatTable>) -> Option<Box<dyn Watchdog>> {
        find(table, self, &|register, _| {
            assert_eq!(
                register.space == AddressSpace::Port,
                register.address < 0x1_0000
            );
            Some(Arc::new(Self {
                state: self.state.clone(),
                base: register.address,
            }))
        })
    }
}

impl Registers for Chipset {
    fn bytes(&self) -> usize {
        usize::MAX
    }

    fn read_u8(&self, offset: usize) -> u8 {
        Registers::read_u32(self, offset) as u8
    }

    fn read_u16(&self, offset: usize) -> u16 {
        Registers::read_u32(self, offset) as u16
    }

    fn read_u32(&self, offset: usize) -> u32 {
        self.state().read(self.base + offset as u64)
    }

    fn write_u8(&self, offset: usize, value: u8) {
        Registers::write_u32(self, offset, value.into());
    }

    fn write_u16(&self, offset: usize, value: u16) {
        Registers::write_u32(self, offset, value.into());
    }

    fn write_u32(&self, offset: usize, value: u32) {
        self.state().write(self.base + offset as u64, value);
    }
}

fn config_address(function: PciAddress, offset: u8) -> u64 {
    PCI + ((function.index() as u64) << 8) + u64::from(offset)
}

impl ConfigSpace for Chipset {
    fn last_bus(&self) -> u8 {
        0
    }

    fn read_u16(&self, function: PciAddress, offset: u8) -> u16 {
        ConfigSpace::read_u32(self, function, offset) as u16
    }

    fn read_u32(&self, function: PciAddress, offset: u8) -> u32 {
        self.state().read(config_address(function, offset))
    }

    fn write_u16(&self, function: PciAddress, offset: u8, value: u16) {
        ConfigSpace::write_u32(self, function, offset, value.into());
    }

    fn write_u32(&self, function: PciAddress, offset: u8, value: u32) {
        self.state().write(config_address(function, offset), value);
    }
}

/// The body of a table that describes the timer of `Chipset::ich9`.
fn wdat_body() -> Vec<u8> {
    // The action, the instruction, the register, the bit offset, the value and the mask.
    let entries: [(u8, u8, u64, u8, u32, u32); 7] = [
        (1, 2, TCO, 0, 1, 0x3ff),
        (6, 0x83, TCO_TIMER, 0, 0, 0x3ff),
        (9, 0x82, TCO_CONTROL, 8, 0, 0x9),
        (11, 0x82, TCO_CONTROL, 8, 0x8, 0x9),
        (17, 0x82, GCS, 5, 0, 1),
        (32, 0, TCO_STATUS_2, 1, 1, 1),
        (33, 2, TCO_STATUS_2, 1, 1, 1),
    ];
    let header = [
        32,
        0xffff_00ff,
        0xff,
        600,
        0x3ff,
        2,
        0x81,
        entries.len() as u32,
    ];
    let mut body = header.map(u32::to_le_bytes).concat();
    for (action, instruction, address, shift, value, mask) in entries {
        let (space, access_size) = if address == GCS { (0, 3) } else { (1, 2) };
        body.extend([action, instruction, 0, 0, space, 16, shift, access_size]);
        body.extend(address.to_le_bytes());
        body.extend([value, mask].map(u32::to_le_bytes).concat());
    }
    body
}

#[test]
fn each_watchdog_tells_of_its_reset_and_can_be_started_fed_and_stopped() {
    let table = wdat_from_body(&wdat_body());
    let cases = [
        (Chipset::ich9(), table.as_ref(), "ACPI WDAT"),
        (Chipset::ich9(), None, "Intel TCO"),
        (
            Chipset::with_smbus(0xa123, (SMBUS_GC, 2)),
            None,
            "Intel TCO",
        ),
        (Chipset::cannon_point(), None, "Intel TCO"),
        (Chipset::amd(), None, "AMD FCH"),
    ];
    for (chipset, table, name) in cases {
        let watchdog = chipset.find(table).unwrap();
        assert_eq!(watchdog.name(), name);
        assert!(watchdog.has_fired(), "{name}");

        watchdog.start().unwrap();
        assert!(!watchdog.has_fired(), "{name}");
        assert_eq!(
            chipset.state().resets_after_ms(),
            Some(TIMEOUT_MS),
            "{name}"
        );

        chipset.state().left_ms = 1;
        watchdog.feed();
        assert_eq!(
            chipset.state().resets_after_ms(),
            Some(TIMEOUT_MS),
            "{name}"
        );

        watchdog.stop();
        assert_eq!(chipset.state().resets_after_ms(), None, "{name}");
    }
}

#[test]
fn other_bits_of_the_chipset_keep_their_values() {
    for table in [wdat_from_body(&wdat_body()), None] {
        let chipset = Chipset::ich9();
        chipset.find(table.as_ref()).unwrap().start().unwrap();
        assert_eq!(chipset.state().read(GCS), 0xc40);
    }

    let chipset = Chipset::with_smbus(0xa123, (SMBUS_GC, 2));
    chipset.find(None).unwrap();
    assert_eq!(
        chipset.state().read(P2SB),
        u32::MAX,
        "the bridge is hidden again"
    );
}

#[test]
fn a_watchdog_with_a_locked_register_is_not_started() {
    let cases = [
        (Chipset::ich9(), GCS),
        (Chipset::ich9(), TCO_TIMER),
        (Chipset::cannon_point(), TCO_CONTROL),
        (Chipset::amd(), FCH_PM + 3),
    ];
    for (chipset, locked) in cases {
        chipset.state().locked = Some(locked);
        assert!(chipset.find(None).unwrap().start().is_err(), "{locked:#x}");
        assert_eq!(chipset.state().resets_after_ms(), None, "{locked:#x}");
    }
}

#[test]
fn a_timer_that_the_firmware_left_running_has_not_reset_the_machine() {
    let chipset = Chipset::cannon_point();
    chipset.state().write(TCO_CONTROL, 1);
    assert!(!chipset.find(None).unwrap().has_fired());
}

#[test]
fn an_unknown_chipset_is_left_alone() {
    assert!(Chipset::new(&[], None).find(None).is_none());
}

#[test]
fn an_unsafe_table_is_not_used() {
    const ENTRY: usize = 32;
    let cases: [(&str, usize, &[u8]); 10] = [
        ("a PCI function", 6, &[0]),
        ("no period", 12, &[0, 0]),
        ("a short timeout", 16, &[63, 0]),
        ("disabled", 24, &[0]),
        ("too many entries", 28, &[0xff; 4]),
        ("a shift beyond the register", ENTRY + 6, &[32]),
        ("no access size", ENTRY + 7, &[0]),
        ("the RTC's port", ENTRY + 8, &[0x70, 0]),
        ("a mask that cuts the count", ENTRY + 24 + 20, &[0x3f, 0]),
        ("no way to stop", ENTRY + 3 * 24, &[10]),
    ];
    for (what, offset, bytes) in cases {
        let mut body = wdat_body();
        body[offset..][..bytes.len()].copy_from_slice(bytes);
        let watchdog = Chipset::ich9().find(wdat_from_body(&body).as_ref());
        assert_eq!(watchdog.unwrap().name(), "Intel TCO", "{what}");
    }
}
