//! Connects a register model to its driver, and injects faults.

use crate::devices::platform::{InterruptSignal, PendingInterrupts, Platform};
use crate::pci::config::SharedRegisters;
use crate::pci::msi::MsiMessage;
use rayos_base::log::Level;
use rayos_base::prng::Prng;
use rayos_base::registers::Registers;
use rayos_base::time::{Duration, Instant};
use rayos_platform::memory::{MemoryError, read_as_device, write_as_device};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

/// Where a model's BARs begin.
pub(crate) const BASE: u64 = 0xfe00_0000;
pub(crate) const SECTORS: u64 = 64;

/// A model of a correct device.
pub(crate) trait Model: Send {
    fn reset(&mut self, bus: &mut Bus);
    /// Handles a register write. Returns the value that the register holds afterwards.
    fn on_write(&mut self, bus: &mut Bus, offset: usize, value: u32) -> u32;
    /// Processes pending work by DMA.
    fn step(&mut self, bus: &mut Bus);
}

pub(crate) struct Bus {
    pub registers: BTreeMap<usize, u32>,
    pub prng: Prng,
    /// On average, one in this many register reads and memory writes is corrupted.
    pub fault_rate: Option<u64>,
    pub faults: u64,
    /// Memory that the device may write to.
    pub writable: Vec<Range<u64>>,
    /// Number of accesses outside the permitted memory.
    pub stray_accesses: u64,
    pub is_interrupting: bool,
    /// Whether the device's interrupts are lost on their way to the processor.
    pub drops_interrupts: bool,
    interrupts: u64,
    pub is_unplugged: bool,
    pub disk: Vec<u8>,
    pub bad_sector: Option<u64>,
    pub log: Vec<String>,
}

impl Bus {
    pub(crate) fn get(&self, offset: usize) -> u32 {
        self.registers.get(&offset).copied().unwrap_or(0)
    }

    pub(crate) fn address(&self, offset: usize) -> u64 {
        (u64::from(self.get(offset + 4)) << 32 | u64::from(self.get(offset))) & u64::MAX >> 8
    }

    pub(crate) fn set(&mut self, offset: usize, value: u32) {
        self.registers.insert(offset, value);
    }

    fn corrupt(&mut self, bytes: &mut [u8]) {
        if bytes.is_empty() || !self.fault_rate.is_some_and(|rate| self.prng.one_in(rate)) {
            return;
        }
        let original = bytes.to_vec();
        let at = self.prng.below(bytes.len() as u64) as usize;
        match self.prng.below(8) {
            0 => self.prng.fill(bytes),
            1 => bytes[at..].fill(0xff),
            2 => bytes[at..].fill(0),
            3 | 4 => bytes[at] = self.prng.next_u64() as u8,
            _ => bytes[at] ^= 1 << self.prng.below(8),
        }
        self.faults += u64::from(*bytes != *original);
    }

    pub(crate) fn read(&mut self, address: u64, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        self.stray_accesses += u64::from(!read_as_device(address, &mut bytes));
        bytes
    }

    /// Reads a little-endian number of `count` bytes.
    pub(crate) fn number(&mut self, address: u64, count: usize) -> u64 {
        self.read(address, count)
            .iter()
            .rfold(0, |sum, byte| sum << 8 | u64::from(*byte))
    }

    pub(crate) fn write(&mut self, address: u64, bytes: &[u8]) {
        let mut bytes = bytes.to_vec();
        self.corrupt(&mut bytes);
        self.write_intact(address, &bytes);
    }

    pub(crate) fn write_words(&mut self, address: u64, words: &[u32]) {
        self.write(
            address,
            &words
                .iter()
                .flat_map(|it| it.to_le_bytes())
                .collect::<Vec<_>>(),
        );
    }

    fn write_intact(&mut self, address: u64, bytes: &[u8]) {
        let covers =
            |it: &Range<u64>| it.contains(&address) && address + bytes.len() as u64 <= it.end;
        self.stray_accesses +=
            u64::from(!(self.writable.iter().any(covers) && write_as_device(address, bytes)));
        self.is_interrupting = true;
    }

    /// Transfers sectors and returns whether that succeeded. The data is never corrupted, as no driver could detect it.
    pub(crate) fn transfer(
        &mut self,
        mut sector: u64,
        segments: &[(u64, u64)],
        is_write: bool,
    ) -> bool {
        segments.iter().all(|&(address, bytes)| {
            let sectors = sector..sector.saturating_add(bytes / 512);
            sector = sectors.end;
            if sector > SECTORS || self.bad_sector.is_some_and(|it| sectors.contains(&it)) {
                return false;
            }
            let range = sectors.start as usize * 512..sector as usize * 512;
            let data = if is_write {
                self.read(address, range.len())
            } else {
                self.disk[range.clone()].to_vec()
            };
            if is_write {
                self.disk[range].copy_from_slice(&data);
            } else {
                self.write_intact(address, &data);
            }
            true
        })
    }
}

/// A machine with one device, and a range of that device's registers.
#[derive(Clone)]
pub(crate) struct Board(Arc<Mutex<(Bus, Box<dyn Model>)>>, Range<usize>);

impl Board {
    pub(crate) fn new(mut model: Box<dyn Model>) -> Self {
        let mut bus = Bus {
            registers: BTreeMap::new(),
            prng: Prng::new(1),
            fault_rate: None,
            faults: 0,
            writable: Vec::new(),
            stray_accesses: 0,
            is_interrupting: false,
            drops_interrupts: false,
            interrupts: 0,
            is_unplugged: false,
            disk: vec![0; SECTORS as usize * 512],
            bad_sector: None,
            log: Vec::new(),
        };
        model.reset(&mut bus);
        Self(Arc::new(Mutex::new((bus, model))), 0..0)
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, (Bus, Box<dyn Model>)> {
        self.0.lock().unwrap()
    }

    fn read<const BYTES: usize>(&self, offset: usize) -> [u8; BYTES] {
        let bus = &mut self.lock().0;
        let mut bytes = [0xff; BYTES];
        if !bus.is_unplugged && offset < self.bytes() {
            bytes.copy_from_slice(&bus.get(self.1.start + offset).to_le_bytes()[..BYTES]);
            bus.corrupt(&mut bytes);
        }
        bytes
    }
}

impl Registers for Board {
    fn bytes(&self) -> usize {
        self.1.len()
    }
    fn read_u8(&self, offset: usize) -> u8 {
        u8::from_le_bytes(self.read(offset))
    }
    fn read_u16(&self, offset: usize) -> u16 {
        u16::from_le_bytes(self.read(offset))
    }
    fn read_u32(&self, offset: usize) -> u32 {
        u32::from_le_bytes(self.read(offset))
    }
    fn write_u8(&self, offset: usize, value: u8) {
        self.write_u32(offset, value.into());
    }
    fn write_u16(&self, offset: usize, value: u16) {
        self.write_u32(offset, value.into());
    }
    fn write_u32(&self, offset: usize, value: u32) {
        let (bus, model) = &mut *self.lock();
        let value = model.on_write(bus, self.1.start + offset, value);
        bus.set(self.1.start + offset, value);
    }
}

impl Platform for Board {
    fn map(&self, physical: u64, bytes: usize) -> Result<SharedRegisters, MemoryError> {
        let start = (physical - BASE) as usize;
        Ok(Arc::new(Self(self.0.clone(), start..start + bytes)))
    }
    fn allocate_message(&mut self, _: &'static str, _: InterruptSignal) -> Option<MsiMessage> {
        Some(MsiMessage {
            address: 0,
            data: 0,
            vector: 0,
        })
    }
    fn release_message(&mut self, _: MsiMessage) {}
    fn count(&self, _: &MsiMessage) -> u64 {
        self.lock().0.interrupts
    }
    fn connect_line(&mut self, _: u8) -> Option<u8> {
        None
    }
    fn unmask_line(&mut self, _: u8) {}
    fn take_signals(&mut self) -> PendingInterrupts {
        let bus = &mut self.lock().0;
        let has_arrived = std::mem::take(&mut bus.is_interrupting) && !bus.drops_interrupts;
        bus.interrupts += u64::from(has_arrived);
        PendingInterrupts {
            queues: has_arrived.into(),
            ..PendingInterrupts::default()
        }
    }
    fn delay(&self, _: Duration) {}
    fn log(&self, _: Instant, _: Level, text: core::fmt::Arguments<'_>) {
        self.lock().0.log.push(text.to_string());
    }
}
