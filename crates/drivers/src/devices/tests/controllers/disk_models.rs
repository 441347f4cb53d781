//! Health, shutdown, RAID mode and stuck links of the disk models.

use crate::devices::tests::bus::{Bus, Model};
use crate::devices::tests::models::{Ahci, Nvme};
use crate::devices::tests::usb_model::Usb;

/// A test-only register. It holds NVMe's Critical Warning field; on SATA, 1 predicts a failure.
pub(super) const WARNINGS: usize = 0x3000;
/// A test-only register that holds the temperature in degrees Celsius.
pub(super) const CELSIUS: usize = 0x3004;
/// A test-only register. The SATA disk aborts the commands with this code.
pub(super) const REFUSED: usize = 0x3008;
pub(super) const WEAR_PERCENT: u8 = 7;

/// An NVMe model with a health log. It logs its writes, flushes and shutdowns.
#[derive(Default)]
pub(super) struct WatchedNvme {
    inner: Nvme,
    io_submissions: u64,
    heads: [u64; 2],
}

impl Model for WatchedNvme {
    fn reset(&mut self, bus: &mut Bus) {
        self.inner.reset(bus);
    }

    fn on_write(&mut self, bus: &mut Bus, offset: usize, value: u32) -> u32 {
        if offset == 0x14 && value >> 14 & 3 != 0 {
            bus.log.push("shutdown".into());
        }
        self.inner.on_write(bus, offset, value)
    }

    fn step(&mut self, bus: &mut Bus) {
        for queue in 0..2 {
            while self.heads[queue] != u64::from(bus.get(0x1000 + 8 * queue)) {
                let at = [bus.address(0x28), self.io_submissions][queue] + 64 * self.heads[queue];
                self.heads[queue] = (self.heads[queue] + 1) % 32;
                let data = bus.number(at + 24, 8);
                match (queue, bus.number(at, 1)) {
                    (0, 1) => self.io_submissions = data,
                    (0, 2) => {
                        let [low, high, ..] = (bus.get(CELSIUS) + 273).to_le_bytes();
                        let warnings = bus.get(WARNINGS) as u8;
                        bus.write(data, &[warnings, low, high, 100, 10, WEAR_PERCENT]);
                    }
                    (1, 0) => bus.log.push("flush".into()),
                    (1, 1) => bus.log.push("write".into()),
                    _ => {}
                }
            }
        }
        self.inner.step(bus);
    }
}

/// An AHCI model whose disk has SMART and device statistics.
#[derive(Default)]
pub(super) struct SmartAhci {
    /// The firmware leaves these values in the controller's registers.
    pub registers: Vec<(usize, u32)>,
}

impl SmartAhci {
    fn read_log(bus: &Bus, address: u64) -> [u64; 64] {
        const VALID: u64 = 3 << 62;
        let mut page = [0; 64];
        match address {
            // The directory gives log 4 eight pages.
            0 => page[1] = 8,
            0x0504 => {
                page[1] = VALID | u64::from(bus.get(CELSIUS));
                page[11] = VALID | 70;
            }
            0x0704 => page[1] = VALID | u64::from(WEAR_PERCENT),
            _ => panic!("no log at {address:#x}"),
        }
        page
    }
}

impl Model for SmartAhci {
    fn reset(&mut self, bus: &mut Bus) {
        Ahci.reset(bus);
        bus.registers.extend(self.registers.clone());
    }

    fn on_write(&mut self, bus: &mut Bus, offset: usize, value: u32) -> u32 {
        if matches!(offset, 0x108 | 0x10c) {
            return value;
        }

        // A reset of the controller does not change the disk.
        let refused = bus.get(REFUSED);
        let held = Ahci.on_write(bus, offset, value);
        bus.set(REFUSED, refused);
        held
    }

    fn step(&mut self, bus: &mut Bus) {
        if bus.get(0x138) & 1 == 0 {
            return Ahci.step(bus);
        }
        let table = bus.number(bus.address(0x100) + 8, 8);
        let code = bus.number(table + 2, 1);
        let block = bus.number(table + 4, 3);
        let data = bus.number(table + 128, 8);

        match code {
            _ if u64::from(bus.get(REFUSED)) == code => {
                bus.registers
                    .extend([(0x120, 0x51), (0x110, 1 << 30), (8, 1)]);
                bus.is_interrupting = true;
                return;
            }
            0xb0 => {
                assert_eq!((bus.number(table + 3, 1), block), (0xda, 0xc2_4f00));
                let key = [[0x4f, 0xc2], [0xf4, 0x2c]][bus.get(WARNINGS) as usize];
                bus.write(bus.address(0x108) + 0x45, &key);
            }
            0x2f => {
                let page = Self::read_log(bus, block).map(u64::to_le_bytes);
                bus.write(data, page.as_flattened());
            }
            0xec => {
                Ahci.step(bus);
                return bus.write_words(
                    data + 2 * 82,
                    &[1 << 30 | 1 << 26 | 1 << 5 | 1, 1 << 16 | 0x4020],
                );
            }
            _ => return Ahci.step(bus),
        }
        assert_eq!((bus.get(0x134), bus.get(0x138)), (0, 1), "it is not alone");
        bus.registers.extend([(0x138, 0), (0x110, 1), (8, 1)]);
    }
}

/// An xHCI model whose port shows this status until it gets a warm reset.
pub(super) struct StuckUsb(pub Usb, pub Option<u32>);

impl Model for StuckUsb {
    fn reset(&mut self, bus: &mut Bus) {
        self.0.reset(bus);
    }

    fn on_write(&mut self, bus: &mut Bus, offset: usize, value: u32) -> u32 {
        const PORT: usize = 0x440;
        if offset == PORT && value >> 31 == 1 {
            self.1 = None;
            return 3 << 10 | 3;
        }
        let result = self.0.on_write(bus, offset, value);
        bus.registers.extend(self.1.map(|status| (PORT, status)));
        result
    }

    fn step(&mut self, bus: &mut Bus) {
        self.0.step(bus);
    }
}
