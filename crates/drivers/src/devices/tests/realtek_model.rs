//! A register model of Realtek's cards, which loops frames back.

use super::bus::{Bus, Model};
use std::collections::BTreeMap;

/// Test-only registers: the card's counter of missed frames, and how often its PHY has negotiated.
pub(crate) const MISSED: usize = 0xfff0;
pub(crate) const NEGOTIATIONS: usize = 0xfff4;

/// A model of a Realtek NIC in the worst state that another system can leave it in. A reset repairs none of that.
#[derive(Default)]
pub(crate) struct Realtek {
    revision: u32,
    /// The positions in the transmit and receive rings.
    at: [u64; 2],
    ocp: BTreeMap<u32, u32>,
    /// The PHY's registers, by their addresses on the internal bus.
    phy: BTreeMap<u32, u32>,
    /// Whether Wake-on-LAN has left a link at 10 Mbit/s. Otherwise the PHY is powered down.
    pub has_wake_link: bool,
    is_rung: bool,
    /// Whether the receiver was started with an empty ring, after which it is stuck until a reset.
    is_starved: bool,
}

impl Realtek {
    pub(crate) const RTL8168E: u32 = 0x2c8;
    pub(crate) const RTL8168H: u32 = 0x541;
    pub(crate) const RTL8125B: u32 = 0x641;
    pub(crate) const RTL8125D: u32 = 0x688;

    pub(crate) fn new(revision: u32) -> Self {
        Self {
            revision,
            ..Self::default()
        }
    }

    fn passes_frames(&self, bus: &Bus) -> bool {
        let is_gated = bus.get(0xf0) & 0x8_0000 != 0;
        let is_out_of_band = bus.get(0xd3) & 0x80 != 0 || self.ocp[&0xe8de] & 0x4000 != 0;
        let saves_power = bus.get(0x56) & 1 | bus.get(0x54) & 2 | self.phy[&0xa430] & 4 != 0;
        let is_ready = !is_gated && !is_out_of_band && !saves_power;
        match self.revision {
            _ if self.is_starved => false,
            Self::RTL8168E => true,
            Self::RTL8168H => {
                is_ready
                    && bus.get(0x44) & 0x800 != 0
                    && bus.get(0xd0) & 0xc0 | bus.get(0xf2) & 0x40 == 0
            }
            _ => {
                let is_like_8168 = self.ocp[&0xeb58] & 1 | bus.get(0x34) | bus.get(0x4500) == 0;
                let is_awake = self.ocp[&0xd40a] & 0x10 | bus.get(0x52) & 0x10 == 0;
                let is_mitigated = self.revision == Self::RTL8125D && bus.get(0xafc) != 0;
                is_ready && is_like_8168 && is_awake && !is_mitigated
            }
        }
    }

    /// Executes a command to the PHY, and returns its result with the flag inverted.
    fn access_phy(&mut self, bus: &mut Bus, address: u32, command: u32) -> u32 {
        let register = self.phy.entry(address).or_default();
        if command >> 31 == 0 {
            return 1 << 31 | *register;
        }

        *register = command & 0xffff;
        if address == 0xa400 && command & 0x1a00 == 0x1200 {
            bus.set(NEGOTIATIONS, bus.get(NEGOTIATIONS) + 1);
            bus.set(0x6c, self.negotiated_status());
        }
        0
    }

    /// The link to a switch that has all speeds. With EEE, the link does not last.
    fn negotiated_status(&self) -> u32 {
        let has = |address, bits: u32| self.phy.get(&address).is_some_and(|it| it & bits != 0);
        let has_eee = match self.revision {
            Self::RTL8168E => false,
            Self::RTL8168H => has(0xa5d0, 6),
            _ => has(0xa5d0, 6) || has(0xa6d4, 1),
        };
        let speeds = [
            (0xa5d4, 0x80, 0x400),
            (0xa412, 0x200, 0x10),
            (0xa408, 0x100, 8),
        ];
        let best = speeds.into_iter().find(|it| has(it.0, it.1));
        if has_eee {
            0
        } else {
            3 | best.map_or(4, |it| it.2)
        }
    }
}

impl Model for Realtek {
    fn reset(&mut self, bus: &mut Bus) {
        self.ocp = [(0xe8de, 0x4000), (0xeb58, 1), (0xd40a, 0x10)].into();
        self.phy = [
            (0xa400, 0x1800),
            (0xa408, 0x61),
            (0xa430, 4),
            (0xa5d0, 6),
            (0xa6d4, 1),
        ]
        .into();
        bus.registers = [(0, 2), (0x40, self.revision << 20), (0xd3, 0xb2)].into();
        bus.registers
            .extend([(0x34, 1), (0x56, 1), (0xf0, 0x8_0000), (0x4500, 1)]);
        bus.registers.extend([
            (0x52, 0x10),
            (0x54, 2),
            (0xd0, 0xc0),
            (0xf2, 0x40),
            (0xafc, 1),
        ]);
        bus.set(MISSED, 0xfffe);
        if self.has_wake_link {
            self.phy.insert(0xa400, 0x1000);
            bus.set(0x6c, 7);
        }
    }

    fn on_write(&mut self, bus: &mut Bus, offset: usize, value: u32) -> u32 {
        match (offset, value, self.revision) {
            (0x37, 0x10, _) => {
                self.at = [0; 2];
                self.is_rung = false;
                self.is_starved = false;
                return 0;
            }
            (0x37, 0x0c, _) => self.is_starved = bus.number(bus.address(0xe4), 4) >> 31 == 0,
            (0x38, 0x40, ..Self::RTL8125B) | (0x90, 1, Self::RTL8125B..) => self.is_rung = true,
            (0x40, ..) => return value | self.revision << 20,
            (0x51..=0x56, ..) if bus.get(0x50) != 0xc0 => return bus.get(offset),
            (0x60, _, Self::RTL8168E) => {
                return self.access_phy(bus, 0xa400 + (value >> 16 & 31) * 2, value);
            }
            (0xb8, _, Self::RTL8168H..) => {
                return self.access_phy(bus, (value >> 16 & 0x7fff) * 2, value);
            }
            (0xb0, ..) => {
                let register = self.ocp.entry((value >> 16 & 0x7fff) * 2).or_default();
                if value >> 31 == 1 {
                    *register = value & 0xffff;
                }
                return *register;
            }
            _ => {}
        }
        value
    }

    /// Sends one frame, and misses all doorbells that were rung in the meantime.
    fn step(&mut self, bus: &mut Bus) {
        if bus.get(0x10) & 8 != 0 {
            bus.set(0x10, bus.get(0x10) & !8);
            // A dump of the tally counters raises no interrupt.
            let is_interrupting = bus.is_interrupting;
            bus.write_words(bus.address(0x10) + 28, &[bus.get(MISSED) & 0xffff]);
            bus.is_interrupting = is_interrupting;
        }

        if !std::mem::take(&mut self.is_rung) || !self.passes_frames(bus) {
            return;
        }
        let mut next = |bus: &mut Bus, ring: usize| {
            let at = bus.address([0x20, 0xe4][ring]) + 16 * self.at[ring];
            let first = (bus.get(0x37) != 0).then(|| bus.number(at, 4) as u32);
            let first = first.filter(|it| it >> 31 == 1)?;
            self.at[ring] = if first >> 30 & 1 == 1 {
                0
            } else {
                self.at[ring] + 1
            };
            Some((at, first & 0x3fff))
        };
        if let Some((sent, bytes)) = next(bus, 0) {
            bus.write_words(sent, &[0]);
            if let Some((received, _)) = next(bus, 1) {
                bus.write_words(received, &[3 << 28 | (bytes + 4)]);
            }
        }
    }
}
