//! What the processors of a machine share: memory, chips and devices.
//!
//! Invariant: the control loop never waits for the lock, because it may have pre-empted the holder.

use super::apic::{Activity, Apic, Signal};
use super::devices::{self, Devices};
use super::io_apic::IoApic;
use super::processor::Processor;
use super::serial::{self, Serial};
use super::settings::Settings;
use crate::subsystem::Around;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::sync::atomic::{AtomicBool, Ordering::SeqCst};
use rayos_base::virtual_processor::{Doorbell, State};
use rayos_base::wall_time::WallTime;
use rayos_platform::memory::guest::GuestMemory;
use rayos_platform::memory::sweep::{Aim, Swept};
use serde::{Deserialize, Serialize};
use spin::{Mutex, MutexGuard};

pub const DAMAGED: &str = "the saved state of the machine is damaged";

pub struct VirtualMachine {
    pub board: Mutex<Board>,
    /// A device has work for the control loop.
    pub has_news: AtomicBool,
    /// The control loop has found it locked, and serves no device until the holder clears this and wakes it.
    pub is_awaited: AtomicBool,
    /// Its processors are to end their slices.
    pub is_held: AtomicBool,
}

pub struct Board {
    pub memory: GuestMemory,
    pub chips: Chips,
    pub bells: Vec<Arc<Doorbell>>,
}

#[derive(Serialize, Deserialize)]
pub struct Chips {
    pub apics: Vec<Apic>,
    pub io_apic: IoApic,
    pub serial: Serial,
    pub devices: Devices,
    /// Of the time stamp counter, as the guest was told.
    pub hz: u64,
    /// The wall time at which the counter was 0.
    pub started_ns: u64,
}

/// A machine that does not run yet.
pub struct Parts {
    pub board: Board,
    pub processors: Vec<Processor>,
}

/// All of a machine but its memory.
#[derive(Serialize, Deserialize)]
struct Saved<C> {
    chips: C,
    processors: Vec<(State, Vec<u8>)>,
    count: u64,
    features: [u32; 4],
}

impl VirtualMachine {
    pub const fn new(board: Board) -> Self {
        Self {
            board: Mutex::new(board),
            has_news: AtomicBool::new(true),
            is_held: AtomicBool::new(false),
            is_awaited: AtomicBool::new(false),
        }
    }

    /// For the control loop. It must not poll: on a single core, the holder runs only while the loop sleeps.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, Board>> {
        self.is_awaited.store(true, SeqCst);
        self.board
            .try_lock()
            .inspect(|_| self.is_awaited.store(false, SeqCst))
    }

    pub fn is_busy(&self) -> bool {
        self.is_awaited.load(SeqCst)
    }

    /// Compresses or moves some pages. For a job, whose end wakes the control loop.
    pub fn sweep(&self, aim: Aim, from: u64) -> Swept {
        let swept = self.board.lock().memory.sweep(aim, from);
        self.is_awaited.store(false, SeqCst);
        swept
    }
}

impl Board {
    pub fn new(
        memory: GuestMemory,
        processors: &[Processor],
        devices: Devices,
        started_ns: u64,
    ) -> Self {
        let mut apics: Vec<_> = processors.iter().map(|_| Apic::default()).collect();
        apics[0].activity = Activity::Runs;
        let hz = processors[0].inner.time().hz;
        Self {
            memory,
            chips: Chips {
                apics,
                io_apic: IoApic::default(),
                serial: Serial::default(),
                devices,
                hz,
                started_ns,
            },
            bells: processors.iter().map(|it| it.inner.doorbell()).collect(),
        }
    }

    /// Says whether it has reached another processor that may need a core.
    pub fn send(&mut self, from: Option<usize>, signal: Signal) -> bool {
        let mut needs_core = false;
        for (to, apic) in self.chips.apics.iter_mut().enumerate() {
            if signal.reaches(from.unwrap_or(0), to) {
                apic.receive(signal);
                needs_core |= from != Some(to) && !self.bells[to].ring();
            }
        }
        needs_core
    }

    /// Sends the interrupts of devices, like `send`. Those of masked pins wait.
    pub fn interrupt(&mut self, from: Option<usize>) -> bool {
        let mut needs_core = false;
        for pin in serial::PIN..devices::FIRST_PIN + devices::COUNT {
            let Some(signal) = self.chips.io_apic.signal(pin) else {
                continue;
            };
            let is_asking = match pin.checked_sub(devices::FIRST_PIN) {
                Some(index) => self.chips.devices.transports[index].interrupts(),
                None => self.chips.serial.interrupts(),
            };
            needs_core |= is_asking && self.send(from, signal);
        }
        needs_core
    }

    /// For `Parts::restore`; all processors have stopped.
    pub fn save(&self, mut processors: Vec<&mut Processor>) -> Option<Vec<u8>> {
        let first = processors.first_mut()?;
        let saved = Saved {
            chips: &self.chips,
            count: first.time().count,
            features: first.features(),
            processors: processors
                .iter_mut()
                .map(|it| (*it.inner.state(), it.inner.save()))
                .collect(),
        };
        postcard::to_allocvec(&saved).ok()
    }
}

impl Parts {
    pub fn new(
        around: &mut Around,
        settings: &Settings,
        mut memory: GuestMemory,
    ) -> Result<Self, &'static str> {
        let processors = (0..settings.processors).map(|index| {
            Ok(Processor::new(
                index,
                around.machine.virtual_processor(&mut memory)?,
            ))
        });
        let mut processors: Vec<_> = processors.collect::<Result<_, &str>>()?;
        let shares_core = around.cpu().cores_present == 1;
        processors
            .iter_mut()
            .for_each(|it| it.shares_core = shares_core);
        let started_ns = around.clock.at(around.now()).map_or(0, WallTime::as_nanos);
        let board = Board::new(memory, &processors, Devices::new(settings), started_ns);
        let mut parts = Self { board, processors };
        parts.set_counter(0);
        Ok(parts)
    }

    fn set_counter(&mut self, count: u64) {
        let offset = count.wrapping_sub(self.processors[0].inner.time().count);
        for processor in &mut self.processors {
            processor.inner.state().time_offset = offset;
        }
    }

    /// Takes a saved state, which is not trusted: a guest may have had its volume as a disk.
    pub fn restore(&mut self, saved: &[u8]) -> Result<(), &'static str> {
        let saved: Saved<Chips> = postcard::from_bytes(saved).map_err(|_| DAMAGED)?;
        let (own, count) = (&self.board.chips, self.processors.len());
        if saved.processors.len() != count
            || saved.chips.apics.len() != count
            || !saved.chips.devices.can_replace(&own.devices)
        {
            return Err("the machine was saved with other processors or devices");
        }
        let mut features = saved
            .features
            .into_iter()
            .zip(self.processors[0].features());
        if features.any(|(used, here)| used & !here != 0) {
            return Err("this node's processor lacks features that the machine uses");
        }
        for (processor, (state, rest)) in self.processors.iter_mut().zip(saved.processors) {
            processor.inner.restore(&rest).ok_or(DAMAGED)?;
            *processor.inner.state() = state;
        }
        self.board.chips = saved.chips;
        self.board
            .memory
            .leave_to_node(self.board.chips.devices.balloon.pages as usize);
        self.set_counter(saved.count);
        Ok(())
    }
}
