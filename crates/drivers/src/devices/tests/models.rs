//! Register models of disk controllers and loopback NICs.

use super::bus::{Bus, Model, SECTORS};

/// An NVMe model with two namespaces on the same sectors, short queues, and commands of at most four pages.
#[derive(Default)]
pub(crate) struct Nvme {
    io: [u64; 2],
    done: [u64; 2],
}

impl Model for Nvme {
    fn reset(&mut self, bus: &mut Bus) {
        *self = Self::default();
        bus.registers = [(0, 1 << 24 | 31), (4, 1 << 5)].into();
    }

    fn on_write(&mut self, bus: &mut Bus, offset: usize, value: u32) -> u32 {
        match (offset, value & 1) {
            (0x14, 0) => self.reset(bus),
            (0x14, _) => bus.set(0x1c, 1 | value >> 11 & 8),
            _ => {}
        }
        value
    }

    fn step(&mut self, bus: &mut Bus) {
        for (queue, rings) in [[bus.address(0x28), bus.address(0x30)], self.io]
            .into_iter()
            .enumerate()
        {
            while self.done[queue] % 32 != u64::from(bus.get(0x1000 + 8 * queue)) % 32 {
                let round = self.done[queue] / 32;
                let index = self.done[queue] % 32;
                self.done[queue] += 1;
                let [head, data, more, argument, count] =
                    [0, 24, 32, 40, 48].map(|at| bus.number(rings[0] + 64 * index + at, 8));

                let mut is_good = true;
                match (queue, head as u8) {
                    (0, 1) => self.io[0] = data,
                    (0, 5) => self.io[1] = data,
                    (0, 6) => {
                        let fields: &[(u64, &[u32])] = match argument {
                            0 => &[(0, &[SECTORS as u32, 0]), (24, &[0]), (128, &[9 << 16])],
                            1 => &[(76, &[2 << 8]), (516, &[2, 0, 1 << 8])],
                            _ => &[(0, &[1, 2, 0])],
                        };
                        fields
                            .iter()
                            .for_each(|(at, words)| bus.write_words(data + at, words));
                    }
                    (1, opcode @ (1 | 2)) => {
                        let bytes = (count % 0x1_0000 + 1) * 512;
                        let mut page = |index| match index {
                            0 => data,
                            _ if bytes <= 8192 => more,
                            _ => bus.number(more + 8 * (index - 1), 8),
                        };
                        let pages = 0..bytes.div_ceil(4096);
                        let segments: Vec<_> = pages
                            .map(|it| (page(it), (bytes - 4096 * it).min(4096)))
                            .collect();
                        is_good =
                            segments.len() <= 4 && bus.transfer(argument, &segments, opcode == 1);
                    }
                    _ => {}
                }

                let status = u32::from(!is_good) << 1 | !round as u32 & 1;
                bus.write_words(
                    rings[1] + 16 * index + 12,
                    &[status << 16 | head as u32 >> 16],
                );
            }
        }
    }
}

/// An AHCI model with two ports, the first of which has a disk.
#[derive(Default)]
pub(crate) struct Ahci;

impl Model for Ahci {
    fn reset(&mut self, bus: &mut Bus) {
        bus.registers = [
            (0, 0xc000_1f01),
            (0x0c, 3),
            (0x24, 1),
            (0x120, 0x50),
            (0x124, 0x101),
            (0x128, 3),
        ]
        .into();
    }

    fn on_write(&mut self, bus: &mut Bus, offset: usize, value: u32) -> u32 {
        match offset {
            4 if value & 1 != 0 => self.reset(bus),
            8 | 0x110 => return bus.get(offset) & !value,
            0x0c => return 3,
            0x118 if value & 1 == 0 => bus.registers.extend([(0x134, 0), (0x138, 0)]),
            0x12c => bus.set(0x120, 0x50),
            0x100 | 0x104 => return value,
            0x134 | 0x138 => return bus.get(offset) | value,
            _ => {}
        }
        0
    }

    fn step(&mut self, bus: &mut Bus) {
        for slot in 0..32 {
            if bus.get(0x138) & 1 << slot == 0 || bus.get(0x120) & 1 != 0 {
                continue;
            }

            let header = bus.address(0x100) + 32 * slot;
            let count = bus.number(header + 2, 2);
            let table = bus.number(header + 8, 8);
            let entries = (0..count).map(|it| table + 128 + 16 * it);
            let segments: Vec<_> = entries
                .map(|at| (bus.number(at, 8), bus.number(at + 12, 4) + 1))
                .collect();
            let code = bus.number(table + 2, 1);
            let sector = bus.number(table + 4, 3);

            let is_alone = bus.get(0x134) == 0 && bus.get(0x138) == 1 << slot;
            let is_good = match code {
                0xec => {
                    for (word, value) in [
                        (75, 1 << 24 | 31),
                        (82, 1 << 26 | 1 << 5),
                        (100, SECTORS as u32),
                        (102, 0),
                        (106, 0),
                    ] {
                        bus.write_words(segments[0].0 + 2 * word, &[value]);
                    }
                    true
                }
                0x60 | 0x61 => bus.transfer(sector, &segments, code == 0x61),
                _ => is_alone && bus.transfer(sector, &segments, code == 0x35),
            };

            if is_good {
                [0x134, 0x138]
                    .into_iter()
                    .for_each(|it| bus.set(it, bus.get(it) & !(1 << slot)));
            } else {
                bus.set(0x120, 0x51);
            }
            bus.set(0x110, bus.get(0x110) | if is_good { 8 } else { 1 << 30 });
            bus.set(8, 1);
            bus.is_interrupting = true;
        }
    }
}

/// Executes a SCSI command, skipping `done` sectors of its data. Returns whether it succeeded.
pub(crate) fn scsi(bus: &mut Bus, cdb: &[u8], done: u64, segments: &[(u64, u64)]) -> bool {
    let response: &[u8] = match cdb[0] {
        0x28 | 0x2a => return bus.transfer(u64::from(cdb[5]) + done, segments, cdb[0] == 0x2a),
        0x03 => &[0x70, 0, 3],
        0x12 => b"\0\0\0\0\0\0\0\0\x1b[2JDisk",
        0x25 => &[0, 0, 0, SECTORS as u8 - 1, 0, 0, 2, 0],
        0xa0 => &[0, 0, 0, 8, 0, 0, 0, 0, 0, 0],
        _ => &[0; 4],
    };
    segments
        .iter()
        .for_each(|(address, _)| bus.write(*address, response));
    true
}

/// A virtio-scsi model. Its registers describe the queue that was set up last, which is the request queue.
#[derive(Default)]
pub(crate) struct VirtioScsi(u16);

impl Model for VirtioScsi {
    fn reset(&mut self, bus: &mut Bus) {
        self.0 = 0;
        bus.registers = [(4, 1), (0x12, 3), (0x18, 256), (0x2004, 254), (0x2008, 16)].into();
    }

    fn on_write(&mut self, bus: &mut Bus, offset: usize, value: u32) -> u32 {
        if (offset, value) == (0x14, 0) {
            self.reset(bus);
        }
        if offset == 0x18 { 256 } else { value }
    }

    fn step(&mut self, bus: &mut Bus) {
        let [table, available, used] = [0x20, 0x28, 0x30].map(|it| bus.address(it));
        while bus.get(0x3000) == 2 && bus.number(available + 2, 2) != u64::from(self.0) {
            let index = u64::from(self.0 % 256);
            let head = bus.number(available + 4 + 2 * index, 2);
            let mut next = Some(head);
            let mut segments = Vec::new();
            while let Some(at) = next
                .map(|it| table + 16 * it)
                .filter(|_| segments.len() < 256)
            {
                segments.push((bus.number(at, 8), bus.number(at + 8, 4)));
                next = (bus.number(at + 12, 2) & 1 != 0).then(|| bus.number(at + 14, 2));
            }
            let request = bus.read(segments.remove(0).0, 35);
            if let Some(response) = segments.iter().position(|it| it.1 == 108) {
                let (response, _) = segments.remove(response);
                let status = match request[1] {
                    0 => u32::from(!scsi(bus, &request[19..], 0, &segments)) << 17,
                    _ => 3 << 24,
                };
                bus.write_words(response + 4, &[0, status, 0x03_0070]);
            }
            self.0 = self.0.wrapping_add(1);
            bus.write_words(used + 4 + 8 * index, &[head as u32, 108]);
            bus.write(used + 2, &self.0.to_le_bytes());
        }
    }
}

/// A model of the MAC of an Intel NIC. `IntelCard` adds the PHY.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum E1000 {
    /// As in Bochs, its address is only in the EEPROM.
    I82540,
    I82574,
    I82576,
    /// It hangs if it is reset with a ring but without the workaround.
    I219,
    /// Another system has changed its packet buffers.
    I225,
}

/// A test-only register. It is not 0 while a NIC is in a state in which it passes no frames.
const HUNG: usize = 0x1_fffc;

impl Model for E1000 {
    fn reset(&mut self, bus: &mut Bus) {
        bus.registers = [(0x5400, 2)].into();
        match self {
            Self::I82540 => bus.set(0x5400, 0),
            // The NVM turns Energy Efficient Ethernet on.
            Self::I225 => bus.registers.extend([(0xe30, 7 << 16), (0xe38, 7 << 2)]),
            _ => {}
        }
    }

    fn on_write(&mut self, bus: &mut Bus, offset: usize, value: u32) -> u32 {
        match offset {
            0 if value & 1 << 26 != 0 => {
                let is_hung = match self {
                    Self::I219 => {
                        bus.get(HUNG) != 0 || bus.get(0x3808) != 0 && bus.get(0x5bbc) & 0x2000 == 0
                    }
                    Self::I225 => (bus.get(0x2404), bus.get(0x3404)) != (0xa2, 0x0400_0014),
                    _ => false,
                };
                self.reset(bus);
                bus.set(HUNG, is_hung.into());
                0
            }
            0x14 if *self == Self::I82540 => {
                [0x0302, 0x0504, 0x0706][value as usize >> 8] << 16 | 1 << 4
            }
            _ => value,
        }
    }

    fn step(&mut self, bus: &mut Bus) {
        let is_advanced = matches!(self, Self::I82576 | Self::I225);
        let is_set_up = match self {
            Self::I219 => bus.get(0x3840) >> 28 & 3 == 2 && bus.get(0x3928) == bus.get(0x3828),
            _ => !is_advanced || bus.get(0xc00c) & bus.get(0x2828) & bus.get(0x3828) & 1 << 25 != 0,
        };
        if !is_set_up || bus.get(HUNG) != 0 || bus.get(0x100) & bus.get(0x400) & 2 == 0 {
            return;
        }
        let next = |bus: &mut Bus, ring: usize| {
            let head = bus.get(ring + 0x10);
            let entries = bus.get(ring + 8) / 16;
            (entries > 0 && head != bus.get(ring + 0x18)).then(|| {
                bus.set(ring + 0x10, (head + 1) % entries);
                bus.address(ring) + 16 * u64::from(head)
            })
        };
        while let Some(sent) = next(bus, 0x3800) {
            let bytes = bus.number(sent + 8, 2) as u32;
            bus.write(sent + 12, &[1]);
            if let Some(received) = next(bus, 0x2800) {
                bus.write_words(
                    received + 8,
                    &if is_advanced { [3, bytes] } else { [bytes, 3] },
                );
            }
        }
    }
}

/// A model of a vmxnet3 NIC. Its second BAR is at 0x4000.
#[derive(Default)]
pub(crate) struct Vmxnet3(u32);

impl Model for Vmxnet3 {
    fn reset(&mut self, bus: &mut Bus) {
        self.0 = 0;
        bus.registers = [(0x4000, 1), (0x4008, 1), (0x4028, 2)].into();
    }

    fn on_write(&mut self, bus: &mut Bus, offset: usize, value: u32) -> u32 {
        match (offset, value) {
            (0x4020, 0xcafe_0002) => self.reset(bus),
            (0x4020, _) => return (value == 0xf00d_0002).into(),
            (0x4018, _) => bus.set(0x4014, value),
            _ => {}
        }
        value
    }

    fn step(&mut self, bus: &mut Bus) {
        while self.0 % 1024 != bus.get(0x600) {
            let shared = bus.address(0x4010);
            let count = self.0;
            let queues = bus.number(shared + 40, 8);
            let [send, sent, received] = [16, 32, 256 + 32].map(|at| bus.number(queues + at, 8));
            let bytes = bus.number(send + 16 * u64::from(count % 1024) + 8, 2) as u32 & 0x3fff;
            for (ring, entries, first) in [
                (sent, 1024, count % 1024),
                (received, 2080, (count % 2048) | 3 << 14),
            ] {
                bus.write_words(
                    ring + 16 * u64::from(count % entries),
                    &[first, 0, bytes, !(count / entries) << 31],
                );
            }
            bus.write(shared + 696, &[0]);
            self.0 += 1;
        }
    }
}
