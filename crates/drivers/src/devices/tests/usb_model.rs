//! A register model of an xHCI controller with a hub on its one port.
//!
//! The model covers features that QEMU's controller lacks: 64-byte contexts, scratchpad pages, firmware ownership and a
//! high-speed hub. The driver must set that hub as the transaction translator of its full-speed devices.

use super::bus::{Bus, Model};
use super::ethernet_model::{Adapter, ECM, NCM};
use super::models::scsi;
use std::collections::BTreeMap;

/// The descriptors that follow the configuration descriptor.
pub(crate) const DISK: &[u8] = &[
    9, 4, 0, 0, 2, 8, 6, 0x50, 0, 7, 5, 0x81, 2, 64, 0, 0, 7, 5, 2, 2, 64, 0, 0,
];
pub(crate) const KEYBOARD: &[u8] = &[9, 4, 0, 0, 1, 3, 1, 1, 0, 7, 5, 0x81, 3, 8, 0, 10];
pub(crate) const HUB: &[u8] = &[9, 4, 0, 0, 1, 9, 0, 0, 0, 7, 5, 0x81, 3, 2, 0, 12];
/// A test-only register for injecting keys. Its value becomes the first half of the keyboard's next report.
pub(crate) const TYPED: usize = 0x3000;
/// A test-only register. If it is not 0, the disk sends the status of a failed command in place of its data.
pub(crate) const SKIPS_DATA: usize = 0x3100;
const SUCCESS: u32 = 1;
const STALL: u32 = 6;

#[derive(Default)]
pub(crate) struct Usb {
    /// The descriptors of the devices on the hub's ports. If a device is itself a hub, it has one port, to which
    /// another hub is attached.
    devices: Vec<Vec<u8>>,
    /// The route of each enabled slot.
    slots: BTreeMap<u64, u64>,
    /// Dequeue pointer and cycle bit, by slot and endpoint. Halted rings are absent.
    rings: BTreeMap<(u64, u64), u64>,
    setups: BTreeMap<u64, [u8; 8]>,
    adapters: BTreeMap<u64, Adapter>,
    /// The residue for the next event.
    residue: u32,
    events: u64,
    /// The disk's current command, the number of bytes transferred so far, and whether the command has failed.
    command: (Vec<u8>, u64, bool),
}

impl Usb {
    pub(crate) fn with(devices: Vec<Vec<u8>>) -> Self {
        Self {
            devices,
            ..Self::default()
        }
    }

    fn post_event(&mut self, bus: &mut Bus, pointer: u64, code: u32, control: u64) {
        let at = bus.number(bus.address(0x1030), 7) + 16 * (self.events % 256);
        let control = control | !(self.events / 256) & 1;
        bus.write_words(
            at,
            &[
                pointer as u32,
                (pointer >> 32) as u32,
                code << 24 | std::mem::take(&mut self.residue),
                control as u32,
            ],
        );
        self.events += 1;
    }

    fn run_command(&mut self, bus: &mut Bus, parameter: u64, control: u64) -> (u32, u64) {
        let mut slot = control >> 24;
        let endpoint = control >> 16 & 31;

        match control >> 10 & 63 {
            9 => {
                slot = (1..256)
                    .find(|it| !self.slots.contains_key(it))
                    .unwrap_or(0);
                self.slots.insert(slot, 0);
                self.adapters.insert(slot, Adapter::default());
            }
            _ if !self.slots.contains_key(&slot) => return (11, slot),
            10 => {
                self.slots.remove(&slot);
                self.rings.retain(|key, _| key.0 != slot);
            }
            11 | 12 => {
                let route = bus.number(parameter + 64, 4) & 0xf_ffff;
                let added = bus.number(parameter + 4, 4);
                if bus.number(parameter + 73, 1) != route & 15 {
                    return (17, slot);
                }
                self.slots.insert(slot, route);
                for index in (1..32).filter(|it| added & 1 << it != 0) {
                    self.rings
                        .insert((slot, index), bus.number(parameter + 72 + 64 * index, 7));
                }
            }
            16 => drop(self.rings.insert((slot, endpoint), parameter)),
            _ => {}
        }

        (SUCCESS, slot)
    }

    /// Runs one transfer and returns its completion code, or `None` while the device has nothing to send.
    fn transfer(
        &mut self,
        bus: &mut Bus,
        (slot, index): (u64, u64),
        kind: u64,
        buffer: (u64, u64),
    ) -> Option<u32> {
        let route = *self.slots.get(&slot)? as usize;
        let descriptors = self.devices.get(route.wrapping_sub(1)).map_or(HUB, |it| it);
        let is_adapter = [ECM, NCM].contains(&descriptors);

        match kind {
            2 => drop(self.setups.insert(slot, buffer.0.to_le_bytes())),
            3 => {
                let response = match self.setups.get(&slot)? {
                    setup if is_adapter && let Some(response) = Adapter::response(setup) => {
                        response
                    }
                    [0x80, 6, _, 1, ..] => {
                        vec![18, 1, 0, 2, 0, 0, 0, 8, 1, 0, 2, 0, 0, 0, 0, 1, 2, 1]
                    }
                    [0x80, 6, _, 2, ..] => [
                        &[9, 2][..],
                        &(descriptors.len() as u16 + 9).to_le_bytes(),
                        &[1; 5],
                        descriptors,
                    ]
                    .concat(),
                    [0x80, 6, 1, 3, ..] => vec![9, 3, 0x1b, 0, b'c', 0, 0, 0xd8, 7],
                    [0xa0, 6, ..] => vec![
                        9,
                        0x29,
                        if route == 0 {
                            self.devices.len() as u8
                        } else {
                            1
                        },
                        0,
                        0,
                        1,
                    ],
                    [0xa3, 0, ..] => vec![3, 1, 0, 0],
                    _ => return Some(STALL),
                };
                bus.write(buffer.0, &response[..response.len().min(buffer.1 as usize)]);
            }
            4 => self
                .adapters
                .get_mut(&slot)?
                .on_setup(*self.setups.get(&slot)?),
            _ if is_adapter => {
                let adapter = self.adapters.get_mut(&slot)?;
                self.residue = adapter.transfer(bus, descriptors == NCM, index, buffer)?;
            }
            _ if descriptors == KEYBOARD => {
                let keys = bus.registers.remove(&TYPED).or(bus.fault_rate.map(|_| 0))?;
                bus.write_words(buffer.0, &[keys, 0]);
            }
            _ if descriptors != DISK => {
                bus.fault_rate.filter(|_| bus.prng.one_in(8))?;
                bus.write(buffer.0, &[0, 0]);
            }
            _ if buffer.1 == 31 => self.command = (bus.read(buffer.0, 31), 0, false),
            _ if buffer.1 == 13 => bus.write(
                buffer.0,
                &[
                    b"USBS",
                    self.command.0.get(4..8)?,
                    &[0; 4],
                    &[self.command.2.into()],
                ]
                .concat(),
            ),
            _ if scsi(
                bus,
                self.command.0.get(15..)?,
                self.command.1 / 512,
                &[buffer],
            ) =>
            {
                self.command.1 += buffer.1
            }
            _ if bus.get(SKIPS_DATA) != 0 => {
                let command = std::mem::take(&mut self.command.0);
                bus.write(buffer.0, &[b"USBS", &command[4..8], &[0; 4], &[1]].concat());
                self.residue = buffer.1 as u32 - 13;
            }
            _ => {
                self.command.2 = true;
                return Some(STALL);
            }
        }

        Some(SUCCESS)
    }

    fn advance(&mut self, bus: &mut Bus, key: (u64, u64)) -> Option<()> {
        let position = *self.rings.get(&key)? & u64::MAX >> 8;
        let at = position & !15;
        let cycle = position & 1;
        let control = Some(bus.number(at + 12, 4)).filter(|it| it & 1 == cycle)?;
        let parameter = bus.number(at, 8);
        let kind = control >> 10 & 63;
        if kind == 6 {
            return self.rings.insert(key, parameter | (cycle ^ 1)).map(drop);
        }
        let bytes = bus.number(at + 8, 2);
        let (code, slot) = match key {
            (0, _) => self.run_command(bus, parameter & u64::MAX >> 8, control),
            (slot, _) => (self.transfer(bus, key, kind, (parameter, bytes))?, slot),
        };
        if key.0 == 0 || code != SUCCESS || control & 1 << 5 != 0 {
            self.post_event(
                bus,
                at,
                code,
                slot << 24 | (32 + u64::from(key.0 == 0)) << 10,
            );
        }
        match code {
            STALL => self.rings.remove(&key).map(drop),
            _ => self.rings.insert(key, position + 16).map(drop),
        }
    }
}

impl Model for Usb {
    fn reset(&mut self, bus: &mut Bus) {
        *self = Self::with(std::mem::take(&mut self.devices));
        bus.registers = [
            (0, 0x40),
            (4, 1 << 24 | 64),
            (8, 2 << 27),
            (0x10, 0x8_0005),
            (0x14, 0x2000),
            (0x18, 0x1000),
            (0x20, 0x1_0001),
            (0x44, 1),
            (0x48, 1),
            (0x440, 3 << 10 | 3),
        ]
        .into();
    }

    fn on_write(&mut self, bus: &mut Bus, offset: usize, value: u32) -> u32 {
        match offset {
            0x20 => return 1,
            0x40 if value & 2 != 0 => self.reset(bus),
            0x40 => {
                bus.set(0x44, !value & 1);
                self.rings.insert((0, 0), bus.address(0x58));
            }
            0x58 | 0x5c | 0x1030 | 0x1034 => return value,
            _ => {}
        }
        bus.get(offset)
    }

    fn step(&mut self, bus: &mut Bus) {
        let keys: Vec<_> = self
            .rings
            .keys()
            .copied()
            .filter(|_| bus.get(0x44) == 0)
            .collect();
        for key in keys {
            // Four steps are enough for a link TRB and a control transfer.
            (0..4).try_for_each(|_| self.advance(bus, key));
        }
    }
}
