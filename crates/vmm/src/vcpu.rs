//! Runs a vCPU for a time slice and handles its exits.
//!
//! Invariant: a guest cannot cause a panic, or hold a contended core for longer than a slice.

use super::apic::{self, ApicMessage, VcpuActivity};
use super::machine::{VirtualMachine, VmBoard};
use super::mmio::{self, MmioAccess};
use super::polling::CardPoller;
use super::{acpi, clock, cpuid, devices, firmware, io_apic, pit, serial};
use alloc::boxed::Box;
use core::sync::atomic::Ordering::SeqCst;
use rayos_base::time::{Duration, Instant};
use rayos_base::virtual_processor::{
    InjectedEvent, PortAccess, RAX, RBX, RCX, RDI, RDX, TscReading, UnexpectedExit,
    VirtualProcessor, VmExit,
};
use rayos_platform::memory::guest::{GuestMemory, NO_MEMORY, PAGE_BYTES};

/// How long a vCPU runs before other work may take its core.
pub const SLICE: Duration = Duration::from_millis(5);
/// A slice ends up to this much earlier with the guest's timer, which saves an exit.
const SLICE_SLACK: Duration = Duration::from_micros(1500);
/// Number of pause exits after which a spinning vCPU yields its core. It yields for a quarter of the time it has spun,
/// up to `SPIN_BACKOFF_MAX`.
const SPINS_MAX: u32 = 4;
const SPIN_BACKOFF_MAX: Duration = Duration::from_millis(10);
const MEMORY_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The BIOS accesses these ports at each switch between real and protected mode.
const NMI_MASK_PORT: u16 = 0x70;
const A20_PORT: u16 = 0x92;

const APIC_BASE: u32 = 0x1b;
const EFER: u32 = 0xc000_0080;
const PAGE_ATTRIBUTES: u32 = 0x277;

pub const EXIT_REASONS: [&str; 11] = [
    "interrupt",
    "interrupt window",
    "halt",
    "pause",
    "fault",
    "cpuid",
    "msr",
    "port",
    "page",
    "device",
    "other",
];
pub type ExitCounts = [u64; EXIT_REASONS.len()];

/// The reason a slice ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SliceOutcome {
    Expired,
    /// Idle until the deadline, or until the doorbell rings.
    Idle(Option<Instant>),
    /// Like `Idle`, but device activity also ends the wait.
    Spinning(Instant),
    PoweredOff,
    Reset,
    /// The VM was switched off from outside. A vCPU never returns this itself.
    Killed,
    Failed(&'static str),
    Crashed(UnexpectedExit),
}

struct SpinWait {
    since: Instant,
    /// The number of pause exits in this slice.
    exits: u32,
}

pub struct Vcpu {
    pub inner: Box<dyn VirtualProcessor>,
    pub exits: ExitCounts,
    /// Whether the control loop runs on the same core. If so, devices are served only once per slice, or when the guest
    /// idles.
    pub shares_core: bool,
    index: usize,
    spinning: Option<SpinWait>,
    /// On the heap, because a vCPU is moved into and out of every job.
    poller: Box<CardPoller>,
    must_wake_node: bool,
    has_output: bool,
}

impl Vcpu {
    pub fn new(index: usize, inner: Box<dyn VirtualProcessor>) -> Self {
        Self {
            inner,
            exits: ExitCounts::default(),
            index,
            spinning: None,
            poller: Box::default(),
            shares_core: false,
            must_wake_node: false,
            has_output: false,
        }
    }

    /// Returns the current time and the corresponding value of the guest's TSC.
    pub fn time(&mut self) -> TscReading {
        let time = self.inner.time();
        TscReading {
            count: time.count.wrapping_add(self.inner.state().tsc_offset),
            ..time
        }
    }

    fn cpuid(&self, leaf: u32, subleaf: u32) -> [u32; 4] {
        cpuid::filter(
            self.index as u32,
            leaf,
            subleaf,
            self.inner.cpuid(leaf, subleaf),
        )
    }

    /// The CPUID feature bits exposed to the guest.
    pub fn cpuid_features(&self) -> [u32; 7] {
        cpuid::FEATURE_WORDS.map(|(leaf, word)| self.cpuid(leaf, 0)[word])
    }

    /// Runs the vCPU for one slice. While no other work needs the core, continues for up to `slices` slices in total.
    pub fn run(&mut self, machine: &VirtualMachine, slices: u32) -> SliceOutcome {
        for _ in 1..slices {
            let outcome = self.run_slice(machine);
            if outcome != SliceOutcome::Expired
                || self.has_output
                || self.shares_core && machine.needs_service.load(SeqCst)
                || machine.should_yield.load(SeqCst)
                || machine.has_waiting_vcpu.load(SeqCst)
                || self.inner.is_core_wanted()
            {
                return outcome;
            }
        }
        self.run_slice(machine)
    }

    fn run_slice(&mut self, machine: &VirtualMachine) -> SliceOutcome {
        let end = self.inner.time().now + SLICE;
        let mut exit = None;
        loop {
            let mut board = machine.board.lock();
            let VmBoard {
                chipset, memory, ..
            } = &mut *board;
            chipset.apics[self.index].collect_pv_eoi(memory);
            let served = match exit {
                Some(exit) => self.handle_exit(&mut board, exit),
                None => Ok(()),
            };
            let mut next = served.and_then(|()| self.prepare(&mut board, end, exit));
            if next.is_ok() && machine.should_yield.load(SeqCst) {
                next = Err(SliceOutcome::Expired);
            }
            if next.is_err() {
                self.poller.stop(&mut board);
            }

            let needs_service = core::mem::take(&mut board.chipset.devices.needs_service);
            self.has_output = !board.chipset.serial.output.is_empty();
            drop(board);

            let was_contended = machine.is_contended.swap(false, SeqCst);
            let mut must_wake_node = self.must_wake_node || was_contended;
            self.must_wake_node = false;
            if needs_service {
                let was_requested = machine.needs_service.swap(true, SeqCst);
                if !was_requested && !self.shares_core {
                    must_wake_node = true;
                }
            }
            if must_wake_node && matches!(next, Ok(_) | Err(SliceOutcome::Expired)) {
                self.inner.wake_node();
            }

            match next {
                Ok(until) => exit = Some(self.inner.run(until)),
                Err(outcome) => return outcome,
            }
        }
    }

    /// Delivers pending work and interrupts. Returns the time until which the guest may run, or the reason why the
    /// slice must end.
    fn prepare(
        &mut self,
        board: &mut VmBoard,
        end: Instant,
        exit: Option<VmExit>,
    ) -> Result<Instant, SliceOutcome> {
        board.doorbells[self.index].acknowledge();
        let time = self.time();
        self.poller.on_exit(time.now, exit);
        let is_busy = board.chipset.apics[self.index].activity == VcpuActivity::Runs;
        let poll_at = self
            .poller
            .process(board, time.now, is_busy && time.now < end);
        let needs_core = board.deliver_interrupts(Some(self.index));
        self.must_wake_node |= needs_core;

        if let Some(reason) = board.memory.failure() {
            return Err(SliceOutcome::Failed(reason));
        }
        if board.memory.must_wait() {
            return Err(self.wait_for_memory());
        }

        let apic = &mut board.chipset.apics[self.index];
        let has_ticked = apic.update_timer(time.count);
        let timer = apic.deadline().map(|count| tsc_to_instant(time, count));
        if !apic.is_awake() {
            let mut apics = board.chipset.apics.iter();
            if !apics.any(|it| it.is_awake() || it.activity == VcpuActivity::Halted) {
                return Err(SliceOutcome::Failed("halted with interrupts disabled"));
            }
            if board.chipset.devices.has_work {
                return Err(SliceOutcome::Expired);
            }
            return Err(SliceOutcome::Idle(timer));
        }

        if let VcpuActivity::StartsAt(page) = apic.activity {
            self.inner.start_at(page);
        }
        apic.activity = VcpuActivity::Runs;
        if time.now >= end || has_ticked && time.now + SLICE_SLACK >= end {
            return Err(SliceOutcome::Expired);
        }

        apic.deliver_interrupt(self.inner.state());
        apic.offer_pv_eoi(&mut board.memory);

        let until = |latest| timer.map_or(latest, |timer| timer.min(latest));
        if let Some(spin) = &mut self.spinning
            && spin.exits >= SPINS_MAX
            && self.inner.state().event.is_none()
        {
            spin.exits = 0;
            let backoff = Duration::from_nanos(time.now.since(spin.since).as_nanos() / 4);
            return Err(SliceOutcome::Spinning(until(
                time.now + backoff.min(SPIN_BACKOFF_MAX),
            )));
        }
        Ok(until(poll_at.map_or(end, |at| at.min(end))))
    }

    fn wait_for_memory(&mut self) -> SliceOutcome {
        SliceOutcome::Idle(Some(self.time().now + MEMORY_RETRY_INTERVAL))
    }

    fn handle_fault(&mut self, memory: &mut GuestMemory, address: u64) -> Result<(), SliceOutcome> {
        if memory.maybe_defer_fault() {
            return Err(self.wait_for_memory());
        }
        let used_bytes = memory.used_bytes();
        if memory.on_fault(address).is_none() {
            return Err(SliceOutcome::Failed(memory.failure().unwrap_or(NO_MEMORY)));
        }
        // This slows the process that grows, but not the init that is to kill it, which mostly copies single pages.
        let has_new_block = memory.used_bytes() > used_bytes + PAGE_BYTES;
        if has_new_block && memory.is_overdrawn() {
            return Err(self.wait_for_memory());
        }
        Ok(())
    }

    fn count(&mut self, board: &VmBoard, exit: VmExit) {
        let reason = match exit {
            VmExit::Paused => 0,
            VmExit::InterruptWindow => 1,
            VmExit::Halted => 2,
            VmExit::SpinLoop => 3,
            VmExit::Fault => 4,
            VmExit::Cpuid => 5,
            VmExit::ReadMsr | VmExit::WriteMsr => 6,
            VmExit::Port(_) => 7,
            VmExit::Memory { address } if board.memory.contains(address, 1) => 8,
            VmExit::Memory { .. } => 9,
            VmExit::Hypercall | VmExit::Shutdown | VmExit::Unexpected(_) => 10,
        };
        self.exits[reason] += 1;
        match exit {
            // The BIOS switches modes all the time while it polls the disk.
            VmExit::SpinLoop | VmExit::Port(PortAccess { port: A20_PORT, .. }) => {
                let since = self.inner.time().now;
                let spin = self.spinning.get_or_insert(SpinWait { since, exits: 0 });
                spin.exits += 1;
            }
            VmExit::Paused
            | VmExit::Port(PortAccess {
                port: NMI_MASK_PORT,
                ..
            }) => {}
            _ => self.spinning = None,
        }
    }

    /// Handles a VM exit; an error ends the slice.
    fn handle_exit(&mut self, board: &mut VmBoard, exit: VmExit) -> Result<(), SliceOutcome> {
        self.count(board, exit);
        let state = self.inner.state();
        let apic = &mut board.chipset.apics[self.index];

        match exit {
            VmExit::Halted if apic.activity == VcpuActivity::Runs => {
                apic.activity = if state.is_interruptible {
                    VcpuActivity::Halted
                } else {
                    VcpuActivity::Stopped
                };
            }
            VmExit::Paused
            | VmExit::InterruptWindow
            | VmExit::Halted
            | VmExit::SpinLoop
            | VmExit::Fault => {}
            VmExit::Cpuid => {
                let leaf = state.general[RAX] as u32;
                let subleaf = state.general[RCX] as u32;
                let answer = self.cpuid(leaf, subleaf).map(u64::from);
                let general = &mut self.inner.state().general;
                [general[RAX], general[RBX], general[RCX], general[RDX]] = answer;
            }
            VmExit::ReadMsr => {
                let value = match state.general[RCX] as u32 {
                    // Report that the APIC is enabled and in x2APIC mode. Bit 8 marks the bootstrap processor.
                    APIC_BASE if self.index == 0 => 0xfee0_0c00 | 1 << 8,
                    APIC_BASE => 0xfee0_0c00,
                    PAGE_ATTRIBUTES => state.pat,
                    EFER => state.efer,
                    register => apic.read(self.index, register),
                };
                state.general[RAX] = value & 0xffff_ffff;
                state.general[RDX] = value >> 32;
            }
            VmExit::WriteMsr => self.write_msr(board),
            VmExit::Port(access) if access.is_string => {
                return self
                    .handle_string_io(board, access)
                    .ok_or(SliceOutcome::Failed("unsupported string I/O at a port"));
            }
            VmExit::Port(access) => return self.handle_port_io(board, access),
            VmExit::Memory { address } if board.memory.contains(address, 1) => {
                return self.handle_fault(&mut board.memory, address);
            }
            VmExit::Memory { address } => return self.handle_mmio(board, address),
            // No hypercalls are supported: return `-KVM_ENOSYS`.
            VmExit::Hypercall => state.general[RAX] = -1000_i64 as u64,
            VmExit::Shutdown => return Err(SliceOutcome::Failed("crashed (triple fault)")),
            VmExit::Unexpected(exit) => return Err(SliceOutcome::Crashed(exit)),
        }
        Ok(())
    }

    fn write_msr(&mut self, board: &mut VmBoard) {
        /// The length of the `wrmsr` instruction. It is needed to make a fault point at the start of the instruction.
        const WRMSR_BYTES: u64 = 2;
        /// The "long mode active" bit, which software cannot change.
        const LONG_MODE_ACTIVE: u64 = 1 << 10;
        let state = self.inner.state();
        let register = state.general[RCX] as u32;
        let value = state.general[RDX] << 32 | state.general[RAX] & 0xffff_ffff;
        let mut put = |bytes: &[u8]| {
            if board.memory.write(value & !1, bytes).is_none() {
                state.event = Some(InjectedEvent::GeneralProtection);
                state.ip = state.ip.wrapping_sub(WRMSR_BYTES);
            }
        };
        match register {
            apic::MSR_ICR => {
                let needs_core = board.send_interrupt(Some(self.index), ApicMessage(value));
                self.must_wake_node |= needs_core;
            }
            apic::TSC_DEADLINE if board.chipset.clock.hz != board.chipset.hz => {
                let chipset = &mut board.chipset;
                let tsc = self.time().count;
                let deadline = chipset.clock.correct_deadline(value, tsc, chipset.hz);
                chipset.apics[self.index].write(register, deadline);
            }
            clock::MSR_SYSTEM_TIME => {
                let is_enabled = value & 1 != 0;
                if is_enabled {
                    put(&board.chipset.clock.system_time());
                }
                board.chipset.clock_addresses[self.index] = is_enabled.then_some(value & !1);
            }
            clock::MSR_WALL_CLOCK => put(&clock::wall_time(board.chipset.started_ns)),
            EFER => state.efer = value & !LONG_MODE_ACTIVE | state.efer & LONG_MODE_ACTIVE,
            PAGE_ATTRIBUTES => state.pat = value,
            // The APIC ignores unknown MSRs, which Linux tolerates.
            _ => board.chipset.apics[self.index].write(register, value),
        }
    }

    fn handle_port_io(
        &mut self,
        board: &mut VmBoard,
        access: PortAccess,
    ) -> Result<(), SliceOutcome> {
        let register = access.port.wrapping_sub(serial::FIRST_PORT);
        let value = self.inner.state().general[RAX];
        if access.is_read {
            let mask = u64::MAX >> (64 - 8 * u32::from(access.bytes.clamp(1, 4)));
            let read = match access.port {
                _ if register < serial::PORT_COUNT => board.chipset.serial.read(register).into(),
                firmware::DATA_PORT => board.chipset.fw_cfg.read(&board.memory).into(),
                pit::STATUS_PORT => board.chipset.pit.status(self.time().count).into(),
                // Unassigned ports read as all ones.
                _ => mask,
            };
            self.inner.state().general[RAX] = value & !mask | read & mask;
            return Ok(());
        }

        match access.port {
            _ if register < serial::PORT_COUNT => board.chipset.serial.write(register, value as u8),
            firmware::SELECTOR_PORT => board.chipset.fw_cfg.select(value as u16),
            pit::COUNTER_PORT => {
                let TscReading { count, hz, .. } = self.time();
                board.chipset.pit.write_counter(value as u8, count, hz);
            }
            acpi::SLEEP_PORT if value as u8 & acpi::SLEEP_ENABLE != 0 => {
                return Err(SliceOutcome::PoweredOff);
            }
            acpi::RESET_PORT if value as u8 == acpi::RESET => return Err(SliceOutcome::Reset),
            _ => {}
        }
        Ok(())
    }

    /// Emulates one round of the `rep insb` with which the BIOS reads fw_cfg, and no other string I/O.
    fn handle_string_io(&mut self, board: &mut VmBoard, access: PortAccess) -> Option<()> {
        let mode = self.inner.mode();
        let state = self.inner.state();
        let is_rep_insb = access.is_repeated && access.is_read && access.bytes == 1;
        let is_flat = !mode.has_paging && mode.address_bytes == 4 && mode.segment_bases[0] == 0;
        if access.port != firmware::DATA_PORT || !is_rep_insb || !is_flat || mode.is_direction_down
        {
            return None;
        }
        if let Some(left) = (state.general[RCX] as u32).checked_sub(1) {
            let address = state.general[RDI] & 0xffff_ffff;
            let byte = board.chipset.fw_cfg.read(&board.memory);
            board.memory.write(address, &[byte])?;
            state.general[RCX] = left.into();
            state.general[RDI] = address + 1;
            if left > 0 {
                state.ip = access.ip;
            }
        }
        Some(())
    }

    /// Emulates an access to a device register or an unassigned address.
    fn handle_mmio(&mut self, board: &mut VmBoard, address: u64) -> Result<(), SliceOutcome> {
        let mode = self.inner.mode();
        let state = self.inner.state();
        let chips = &mut board.chipset;
        let instruction = mmio::decode(state, &mode, &board.memory);
        let instruction = instruction.ok_or(SliceOutcome::Failed(
            "unsupported instruction for memory-mapped I/O",
        ))?;
        state.ip = state.ip.wrapping_add(instruction.length);
        let offset = address.wrapping_sub(io_apic::MMIO_ADDRESS);
        let is_io_apic = offset < io_apic::MMIO_BYTES;
        let is_pci = chips.devices.is_pci_address(address);
        match instruction.access {
            MmioAccess::Write(value) if is_io_apic => chips.io_apic.write(offset, value as u32),
            MmioAccess::Write(value) if is_pci => chips.devices.write_pci(address, value as u32),
            MmioAccess::Write(value) => chips
                .devices
                .write(address.wrapping_sub(devices::BASE_ADDRESS), value as u32),
            MmioAccess::Read(target) => {
                let value = if is_io_apic {
                    chips.io_apic.read(offset).into()
                } else if is_pci {
                    chips.devices.read_pci(address)
                } else {
                    chips
                        .devices
                        .read(address.wrapping_sub(devices::BASE_ADDRESS))
                };
                target.store_value(&mut state.general, value);
            }
        }
        Ok(())
    }
}

/// The instant at which the TSC reaches `count`.
fn tsc_to_instant(time: TscReading, count: u64) -> Instant {
    let ticks = u128::from(count.saturating_sub(time.count));
    let nanos = ticks * 1_000_000_000 / u128::from(time.hz.max(1));
    time.now + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

#[cfg(test)]
pub(crate) mod tests;
