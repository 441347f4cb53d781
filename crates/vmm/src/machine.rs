//! State shared by a VM's vCPUs: memory, chipset and devices.
//!
//! Invariant: the control loop never waits for the VM's lock, because the loop may have pre-empted the thread that
//! holds the lock.

use super::apic::{Apic, ApicMessage, TSC_DEADLINE, VcpuActivity};
use super::clock::{self, GuestClock};
use super::cpuid;
use super::devices::{self, VmDevices};
use super::firmware::GuestFwCfg;
use super::io_apic::IoApic;
use super::pit::GuestPit;
use super::serial::{self, GuestUart};
use super::vcpu::Vcpu;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::sync::atomic::{AtomicBool, Ordering::SeqCst};
use rayos_base::virtual_processor::{Doorbell, VcpuState};
use rayos_platform::memory::guest::GuestMemory;
use rayos_platform::memory::guest::PAGE_BYTES;
use rayos_platform::memory::sweep::{SweepMode, SweepProgress};
use serde::{Deserialize, Serialize};
use spin::{Mutex, MutexGuard};

pub const STATE_DAMAGED: &str = "the saved state of the machine is damaged";

pub struct VirtualMachine {
    pub board: Mutex<VmBoard>,
    /// Whether a device has work for the control loop.
    pub needs_service: AtomicBool,
    /// Whether the control loop has failed to take the lock. Devices are not served until the lock's holder clears this
    /// flag and wakes the loop.
    pub is_contended: AtomicBool,
    /// Asks the vCPUs to end their slices.
    pub should_yield: AtomicBool,
    /// Whether a vCPU waits for the core of another, which then starts no further slice.
    pub has_waiting_vcpu: AtomicBool,
}

pub struct VmBoard {
    pub memory: GuestMemory,
    pub chipset: VmChipset,
    pub doorbells: Vec<Arc<Doorbell>>,
}

#[derive(Serialize, Deserialize)]
pub struct VmChipset {
    pub apics: Vec<Apic>,
    pub io_apic: IoApic,
    pub serial: GuestUart,
    pub pit: GuestPit,
    pub fw_cfg: GuestFwCfg,
    pub devices: VmDevices,
    /// The TSC frequency that the guest has found at its boot.
    pub hz: u64,
    pub(crate) clock: GuestClock,
    /// The wall-clock time at which the guest's TSC was 0, in nanoseconds since the Unix epoch.
    pub started_ns: u64,
    /// The address of each vCPU's paravirtual clock, while the guest has that enabled.
    pub(crate) clock_addresses: Vec<Option<u64>>,
}

/// A VM that is assembled but not yet running.
pub struct VmParts {
    pub board: VmBoard,
    pub processors: Vec<Vcpu>,
}

/// A VM's state, excluding memory.
#[derive(Serialize, Deserialize)]
struct SavedVm<C> {
    chipset: C,
    processors: Vec<(VcpuState, Vec<u8>)>,
    tsc: u64,
    features: [u32; 7],
}

impl VirtualMachine {
    pub const fn new(board: VmBoard) -> Self {
        Self {
            board: Mutex::new(board),
            needs_service: AtomicBool::new(true),
            should_yield: AtomicBool::new(false),
            has_waiting_vcpu: AtomicBool::new(false),
            is_contended: AtomicBool::new(false),
        }
    }

    /// Tries to lock the board without spinning. The control loop must use this, because on a single core the lock's
    /// holder runs only while the loop sleeps.
    #[inline]
    pub fn try_lock(&self) -> Option<MutexGuard<'_, VmBoard>> {
        self.is_contended.store(true, SeqCst);
        let board = self.board.try_lock()?;
        self.is_contended.store(false, SeqCst);
        Some(board)
    }

    #[inline]
    pub fn is_busy(&self) -> bool {
        self.is_contended.load(SeqCst)
    }

    /// Compresses or moves some pages. Runs in a job, whose completion wakes the control loop.
    pub fn sweep_memory(&self, aim: SweepMode, from: u64) -> SweepProgress {
        let swept = self.board.lock().memory.sweep(aim, from);
        self.is_contended.store(false, SeqCst);
        swept
    }
}

impl VmBoard {
    fn new(memory: GuestMemory, processors: &[Vcpu], devices: VmDevices, started_ns: u64) -> Self {
        let mut apics: Vec<_> = processors.iter().map(|_| Apic::default()).collect();
        apics[0].activity = VcpuActivity::Runs;
        let hz = processors[0].inner.time().hz;
        Self {
            memory,
            chipset: VmChipset {
                apics,
                io_apic: IoApic::new(devices.mmio_devices().count()),
                serial: GuestUart::default(),
                pit: GuestPit::default(),
                fw_cfg: GuestFwCfg::default(),
                devices,
                hz,
                clock: GuestClock::new(hz),
                started_ns,
                clock_addresses: processors.iter().map(|_| None).collect(),
            },
            doorbells: processors.iter().map(|it| it.inner.doorbell()).collect(),
        }
    }

    /// Returns a copy of a page of guest memory.
    pub fn read_page(&self, number: u32) -> [u8; PAGE_BYTES] {
        let address = u64::from(number) * PAGE_BYTES as u64;
        self.memory.read_array(address).unwrap_or([0; PAGE_BYTES])
    }

    /// Tells the guest that it has been paused. The guest's clocks go on during a pause, so that it resumes with the
    /// right time. Without this notice, the guest's watchdogs would take the pause for a hang.
    pub fn announce_pause(&mut self) {
        for address in self.chipset.clock_addresses.iter().flatten() {
            let flags = address.wrapping_add(clock::FLAGS_OFFSET);
            // An address outside the guest's memory has raised a fault when the guest set it.
            let _ = self.memory.write(flags, &[clock::FLAGS_AFTER_PAUSE]);
        }
    }

    /// Adapts the guest's clock and timers to a TSC that goes on from `tsc` at the rate `hz`.
    fn set_tsc_rate(&mut self, tsc: u64, hz: u64) {
        let chipset = &mut self.chipset;
        if chipset.clock.hz == hz {
            return;
        }
        chipset.clock = chipset.clock.with_rate(tsc, hz);
        for address in chipset.clock_addresses.iter().flatten() {
            // An address outside the guest's memory has raised a fault when the guest set it.
            let _ = self.memory.write(*address, &chipset.clock.system_time());
        }

        // Let the timers expire. The guest finds that nothing is due yet, and sets them again.
        for apic in &mut chipset.apics {
            if apic.deadline().is_some() {
                apic.write(TSC_DEADLINE, 1);
            }
        }
    }

    /// Presses the ACPI power button. Returns `false` if the guest has masked the button's interrupt.
    pub fn press_power_button(&mut self) -> bool {
        let Some(signal) = self.chipset.io_apic.message_for(super::acpi::BUTTON_PIN) else {
            return false;
        };
        self.send_interrupt(None, signal);
        true
    }

    /// Delivers an interrupt; returns whether it reached another vCPU that may need a core.
    pub fn send_interrupt(&mut self, from: Option<usize>, signal: ApicMessage) -> bool {
        let mut needs_core = false;
        for (to, apic) in self.chipset.apics.iter_mut().enumerate() {
            if signal.is_addressed_to(from.unwrap_or(0), to) {
                apic.receive(signal);
                if from != Some(to) {
                    let was_in_guest = self.doorbells[to].ring();
                    needs_core |= !was_in_guest;
                }
            }
        }
        needs_core
    }

    /// Delivers the device interrupts that are not masked. Returns whether another vCPU may now need a core.
    pub fn deliver_interrupts(&mut self, from: Option<usize>) -> bool {
        let mut needs_core = false;
        if let Some(signal) = self.chipset.io_apic.message_for(serial::INTERRUPT_PIN) {
            let is_raised = self.chipset.serial.take_interrupt();
            if is_raised {
                let wakes_vcpu = self.send_interrupt(from, signal);
                needs_core |= wakes_vcpu;
            }
        }
        for (kind, pin) in self
            .chipset
            .devices
            .mmio_devices()
            .zip(devices::FIRST_PIN..)
        {
            if let Some(signal) = self.chipset.io_apic.message_for(pin) {
                let is_raised = self.chipset.devices.transport(kind).take_interrupt();
                if is_raised {
                    let wakes_vcpu = self.send_interrupt(from, signal);
                    needs_core |= wakes_vcpu;
                }
            }
        }
        while let Some(signal) = self.chipset.devices.take_msi() {
            let wakes_vcpu = self.send_interrupt(from, signal);
            needs_core |= wakes_vcpu;
        }
        needs_core
    }

    /// Serialises the state for `VmParts::restore`. All vCPUs must be stopped.
    pub fn save(&self, mut processors: Vec<&mut Vcpu>) -> Option<Vec<u8>> {
        let first = processors.first_mut()?;
        let saved = SavedVm {
            chipset: &self.chipset,
            tsc: first.time().count,
            features: first.cpuid_features(),
            processors: processors
                .iter_mut()
                .map(|it| (*it.inner.state(), it.inner.save()))
                .collect(),
        };
        postcard::to_vec(&saved).ok()
    }
}

impl VmParts {
    /// Assembles a machine whose TSC starts at 0. It needs at least one processor.
    pub fn new(
        memory: GuestMemory,
        processors: Vec<Vcpu>,
        mut devices: VmDevices,
        started_ns: u64,
    ) -> Self {
        if memory.is_elastic() {
            devices.offer_page_reporting();
        }
        let board = VmBoard::new(memory, &processors, devices, started_ns);
        let mut parts = Self { board, processors };
        parts.set_tsc(0);
        parts
    }

    fn set_tsc(&mut self, count: u64) {
        let offset = count.wrapping_sub(self.processors[0].inner.time().count);
        for processor in &mut self.processors {
            processor.inner.state().tsc_offset = offset;
        }
    }

    /// Fails unless this node's processor has the features `used`, which are the `cpuid_features` of another node.
    pub fn check_features(&self, used: [u32; 7]) -> Result<(), &'static str> {
        if !cpuid::has_features(self.processors[0].cpuid_features(), used) {
            return Err("this node's processor lacks features that the machine uses");
        }
        Ok(())
    }

    /// Restores a saved state. The state is untrusted: a guest may have used the snapshot's volume as a disk. The
    /// guest's memory must have been restored already.
    pub fn restore(&mut self, saved: &[u8]) -> Result<(), &'static str> {
        let saved: SavedVm<VmChipset> = postcard::from_bytes(saved).map_err(|_| STATE_DAMAGED)?;
        let own = &self.board.chipset;
        let count = self.processors.len();
        if saved.processors.len() != count
            || saved.chipset.apics.len() != count
            || saved.chipset.clock_addresses.len() != count
            || !saved.chipset.devices.can_replace(&own.devices)
        {
            return Err("the machine was saved with a different CPU count or different devices");
        }
        for (processor, (state, rest)) in self.processors.iter_mut().zip(saved.processors) {
            processor.inner.restore(&rest)?;
            *processor.inner.state() = state;
        }
        self.check_features(saved.features)?;
        self.board.chipset = saved.chipset;
        self.board
            .memory
            .set_ballooned_pages(self.board.chipset.devices.balloon.pages as usize);
        self.set_tsc(saved.tsc);
        let hz = self.processors[0].inner.time().hz;
        self.board.set_tsc_rate(saved.tsc, hz);
        Ok(())
    }
}
