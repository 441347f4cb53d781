//! A model of the PHYs of Intel's cards.
//!
//! An I219 shares its PHY with the Management Engine (ME), which is modelled too.

use super::bus::{Bus, Model};
use super::models::E1000;
use std::collections::BTreeMap;

/// Test-only registers: how often the PHY has negotiated, and how often it was reset or lost its power.
pub(crate) const NEGOTIATIONS: usize = 0x1_fff0;
pub(crate) const PHY_RESETS: usize = 0x1_fff4;

const OEM_BITS: u32 = 768 << 5 | 25;
const SMBUS_CONTROL: u32 = 769 << 5 | 23;
const ULP_CONFIG: u32 = 779 << 5 | 16;

/// The state in which the previous system has left the PHY.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum LeftIn {
    Order,
    PowerDown,
    /// It has a link at 10 Mbit/s.
    WakeOnLan,
    Smbus,
    Ulp,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Me {
    Absent,
    Active,
    /// It never releases the semaphore.
    Stuck,
}

pub(crate) struct IntelCard {
    mac: E1000,
    left_in: LeftIn,
    pub me: Me,
    pub has_cable: bool,
    phy: BTreeMap<u32, u32>,
    is_in_ulp: bool,
    /// The bits of STATUS for the link.
    link: u32,
    negotiations: u32,
    resets: u32,
}

impl IntelCard {
    pub(crate) fn new(mac: E1000, left_in: LeftIn) -> Self {
        Self {
            mac,
            left_in,
            me: Me::Absent,
            has_cable: true,
            phy: BTreeMap::new(),
            is_in_ulp: false,
            link: 0,
            negotiations: 0,
            resets: 0,
        }
    }

    fn get(&self, register: u32) -> u32 {
        self.phy.get(&register).copied().unwrap_or(0)
    }

    fn negotiate(&mut self, bus: &Bus) {
        let is_on_pcie = self.get(SMBUS_CONTROL) & 1 | bus.get(0x18) & 0x800 == 0;
        let has_eee = bus.get(0xe30) | bus.get(0xe38) != 0;
        self.negotiations += 1;
        self.link = match self.mac {
            _ if !self.has_cable || !is_on_pcie || has_eee => 0,
            _ if self.get(OEM_BITS) & 0x44 != 0 || self.get(9) & 0x200 == 0 => 3,
            E1000::I225 => 0x40_0083,
            _ => 0x83,
        };
    }

    /// Executes a command of MDIC. Returns `None` if the PHY does not answer.
    fn access_phy(&mut self, bus: &Bus, command: u32) -> Option<u32> {
        let number = command >> 16 & 31;
        let (address, register) = match (self.mac, number) {
            (E1000::I219, ..16) => (2, number),
            (E1000::I219, 16..31) => (1, self.get(31).max(768 << 5) | number),
            (E1000::I225, _) => (0, number),
            _ => (1, number),
        };
        let is_on_same_bus = self.get(SMBUS_CONTROL) & 1 == bus.get(0x18) >> 11 & 1;
        let has_semaphore = self.mac != E1000::I219 || bus.get(0xf00) & 0x20 != 0;
        if command >> 21 & 31 != address || self.is_in_ulp || !is_on_same_bus || !has_semaphore {
            return None;
        }

        if command & 1 << 26 != 0 {
            self.phy.insert(register, command & 0xffff);
            if register == 0 && command & 0x1a00 == 0x1200 {
                self.negotiate(bus);
            }
        }
        (register != SMBUS_CONTROL || command & 1 << 26 == 0).then(|| self.get(register))
    }

    fn update_status(&self, bus: &mut Bus) {
        let me = match self.me {
            Me::Absent => 0x40,
            _ => 0x8000 | u32::from(self.is_in_ulp) << 10,
        };
        bus.registers.extend([(8, self.link), (0x5b54, me)]);
        bus.registers
            .extend([(NEGOTIATIONS, self.negotiations), (PHY_RESETS, self.resets)]);
    }
}

impl Model for IntelCard {
    fn reset(&mut self, bus: &mut Bus) {
        self.mac.reset(bus);
        self.phy = [(2, 0x154), (4, 0x1e1), (9, 0x200)].into();
        self.is_in_ulp = self.left_in == LeftIn::Ulp;
        self.link = 0;
        match self.left_in {
            LeftIn::Order if self.has_cable => self.link = 0x83,
            LeftIn::Order | LeftIn::PowerDown => {}
            LeftIn::WakeOnLan => {
                self.link = 3;
                self.phy.insert(9, 0);
                if self.mac == E1000::I219 {
                    self.phy.insert(OEM_BITS, 0x44);
                }
            }
            LeftIn::Smbus => self.phy.extend([(SMBUS_CONTROL, 1)]),
            LeftIn::Ulp => {
                self.phy
                    .extend([(SMBUS_CONTROL, 1), (ULP_CONFIG, 0x1114), (OEM_BITS, 0x44)])
            }
        }
        self.update_status(bus);
    }

    fn on_write(&mut self, bus: &mut Bus, offset: usize, value: u32) -> u32 {
        let mut held = self.mac.on_write(bus, offset, value);
        match offset {
            // LANPHYPC is driven low. The PHY comes back on SMBus, as ULP's settings say.
            0 if value & 0x3_0000 == 0x1_0000 => {
                self.resets += 1;
                self.is_in_ulp = false;
                bus.set(0x18, bus.get(0x18) | 4);
            }
            // After a reset, the PHY returns to ULP if that is still sticky.
            0 if value >> 31 == 1 => {
                self.resets += 1;
                self.is_in_ulp = self.get(ULP_CONFIG) & 0x10 != 0;
            }
            0x20 => held = 1 << 28 | self.access_phy(bus, value).unwrap_or(1 << 30),
            0xf00 if self.me == Me::Stuck => held &= !0x20,
            0x5b50 if self.me == Me::Active && value & 0x1800 == 0x1000 && self.is_in_ulp => {
                self.is_in_ulp = false;
                self.phy.extend([(SMBUS_CONTROL, 0), (ULP_CONFIG, 0)]);
            }
            _ => {}
        }
        self.update_status(bus);
        held
    }

    fn step(&mut self, bus: &mut Bus) {
        self.mac.step(bus);
    }
}
