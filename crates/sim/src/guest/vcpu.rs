//! The simulated processor, on which the guest runs in *steps*.
//!
//! A step loads the guest's state from guest memory, and computes the next state. It changes nothing itself, but leaves
//! a list of `Instruction`s: stores to memory, and writes to devices. So a step that meets a page fault is simply
//! repeated, and the instructions can be interrupted by any VM exit.

use super::init::Init;
use super::{Observation, Witness};
use crate::heap::uncharged;
use rayos_base::time::Instant;
use rayos_base::virtual_processor::{
    Doorbell, InjectedEvent, PortAccess, RAX, RCX, RDX, TscReading, VcpuMode, VcpuState,
    VirtualProcessor, VmExit,
};
use rayos_platform::memory::guest::{
    GuestAccess, GuestMemory, NestedPageFault, PAGE_BYTES, SoftwareMmu,
};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The guest's memory map. The state is its length as a `u32`, followed by its postcard encoding.
const KERNEL_ADDRESS: u64 = 2 << 20;
const STATE_ADDRESS: u64 = 4 << 20;
pub(super) const QUEUES_ADDRESS: u64 = 8 << 20;
pub(super) const HEAP_ADDRESS: u64 = 32 << 20;
/// The offset of the 64-bit entry point in a loaded kernel.
const ENTRY_OFFSET: usize = 0x200;

pub(super) const DEVICE_VECTOR: u32 = 0x30;
const BUTTON_VECTOR: u8 = 0x31;
const MSR_EOI: u32 = 0x80b;
const MSR_LVT_TIMER: u32 = 0x832;
const MSR_TSC_DEADLINE: u32 = 0x6e0;
const IO_APIC_SELECT: u64 = 0xfec0_0000;
const IO_APIC_WINDOW: u64 = IO_APIC_SELECT + 0x10;
/// The redirection entry of pin 3, to which the ACPI tables connect the power button.
const BUTTON_ENTRY: u32 = 0x16;
const ACPI_SLEEP_PORT: u16 = 0x600;
const ACPI_SLEEP_ENABLE: u64 = 1 << 5;

/// The real init sleeps this long before it is ready, so Linux never boots faster.
const BOOT_TIME: Duration = Duration::from_millis(2200);
/// The simulated time that a VM exit and a step take.
const EXIT_NS: u64 = 5_000;
const STEP_NS: u64 = 20_000;

#[derive(Serialize, Deserialize)]
pub(super) enum Instruction {
    Store(u64, Vec<u8>),
    /// Writes to each page of the range.
    Touch(Range<u64>),
    WriteDevice(u64, u32),
    WriteMsr(u32, u64),
    PowerOff,
    Panic,
}

/// What a step can see and do.
pub(super) struct Cpu<'a> {
    /// The time since the guest booted.
    pub now: Duration,
    pub is_button_pressed: bool,
    pub observations: Vec<Observation>,
    memory: &'a GuestAccess<'a>,
    fault: Option<NestedPageFault>,
    instructions: Vec<Instruction>,
    wake_at: Option<Duration>,
}

impl Cpu<'_> {
    /// Returns `None` after a page fault. The step's results are then discarded.
    pub fn load(&mut self, address: u64, length: usize) -> Option<Vec<u8>> {
        let mut bytes = vec![0; length];
        if let Err(fault) = self.memory.read(address, &mut bytes) {
            self.fault = Some(fault);
            return None;
        }
        Some(bytes)
    }

    pub fn load_u32(&mut self, address: u64) -> Option<u32> {
        let bytes = self.load(address, size_of::<u32>())?;
        bytes.first_chunk().copied().map(u32::from_le_bytes)
    }

    /// The instruction takes effect after the step, so `load` does not see a store of the same step.
    pub fn execute(&mut self, instruction: Instruction) {
        self.instructions.push(instruction);
    }

    /// Returns whether the deadline has come. If not, the guest takes another step at that time.
    pub fn is_due(&mut self, deadline: Duration) -> bool {
        if self.now < deadline {
            self.wake_at(deadline);
        }
        self.now >= deadline
    }

    pub fn wake_at(&mut self, at: Duration) {
        self.wake_at = Some(self.wake_at.map_or(at, |it| it.min(at)));
    }

    fn step(&mut self) -> Option<()> {
        let length = self.load_u32(STATE_ADDRESS)? as usize;
        let mut init = if length == 0 {
            self.enable_interrupts();
            if self.now < BOOT_TIME {
                self.set_timer(BOOT_TIME);
                return Some(());
            }
            Init::boot(self)?
        } else {
            let bytes = self.load(STATE_ADDRESS + size_of::<u32>() as u64, length)?;
            let state = postcard::from_bytes(&bytes);
            state.unwrap_or_else(|error| panic!("the guest's memory is damaged: {error}"))
        };

        init.step(self);

        self.execute(Instruction::Store(
            STATE_ADDRESS,
            rayos_init_protocol::encode(&init),
        ));
        self.set_timer(self.wake_at.unwrap_or_default());
        Some(())
    }

    /// Zero turns the timer off.
    fn set_timer(&mut self, deadline: Duration) {
        let count = deadline.as_nanos() as u64;
        self.execute(Instruction::WriteMsr(MSR_TSC_DEADLINE, count));
    }

    fn enable_interrupts(&mut self) {
        self.execute(Instruction::WriteMsr(MSR_LVT_TIMER, DEVICE_VECTOR.into()));
        self.execute(Instruction::WriteDevice(IO_APIC_SELECT, BUTTON_ENTRY));
        self.execute(Instruction::WriteDevice(
            IO_APIC_WINDOW,
            BUTTON_VECTOR.into(),
        ));
    }
}

/// A job runs at one instant of the simulation, so a vCPU adds the time that it has spent in the job.
pub(crate) struct VcpuClock {
    pub job_start_ns: Arc<AtomicU64>,
    pub spent_ns: Arc<AtomicU64>,
}

impl VcpuClock {
    fn now_ns(&self) -> u64 {
        self.job_start_ns.load(Relaxed) + self.spent_ns.load(Relaxed)
    }
}

/// Why the guest must take another step. A later variant includes the earlier ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
enum Wakeup {
    #[default]
    Interrupt,
    PowerButton,
}

/// The state that a real processor would have in its registers.
#[derive(Serialize, Deserialize)]
struct Registers {
    instructions: VecDeque<Instruction>,
    wakeup: Option<Wakeup>,
}

pub(crate) struct SimVcpu {
    state: VcpuState,
    registers: Registers,
    mmu: SoftwareMmu,
    clock: VcpuClock,
    witness: Witness,
}

impl SimVcpu {
    pub(crate) fn new(memory: &mut GuestMemory, clock: VcpuClock, witness: Witness) -> Self {
        Self {
            state: VcpuState {
                is_interruptible: true,
                ..VcpuState::default()
            },
            registers: Registers {
                instructions: VecDeque::new(),
                wakeup: Some(Wakeup::default()),
            },
            mmu: SoftwareMmu::attach(memory),
            clock,
            witness,
        }
    }

    fn take_interrupt(&mut self) {
        let wakeup = match self.state.event.take() {
            None => return,
            Some(InjectedEvent::Interrupt(BUTTON_VECTOR)) => Wakeup::PowerButton,
            Some(_) => Wakeup::Interrupt,
        };
        let registers = &mut self.registers;
        registers.wakeup = registers.wakeup.max(Some(wakeup));
        registers
            .instructions
            .push_front(Instruction::WriteMsr(MSR_EOI, 0));
    }
}

impl Registers {
    fn step(
        &mut self,
        memory: &GuestAccess<'_>,
        now: Duration,
        witness: &Witness,
    ) -> Result<(), NestedPageFault> {
        let mut cpu = Cpu {
            now,
            is_button_pressed: self.wakeup == Some(Wakeup::PowerButton),
            observations: Vec::new(),
            memory,
            fault: None,
            instructions: Vec::new(),
            wake_at: None,
        };
        cpu.step();
        if let Some(fault) = cpu.fault {
            return Err(fault);
        }

        self.wakeup = None;
        self.instructions = cpu.instructions.into();
        cpu.observations.iter().for_each(|it| witness.record(it));
        Ok(())
    }

    /// Executes instructions until one of them causes a VM exit. Returns `None` when none is left.
    fn execute(
        &mut self,
        memory: &GuestAccess<'_>,
        state: &mut VcpuState,
    ) -> Result<Option<VmExit>, NestedPageFault> {
        while let Some(instruction) = self.instructions.front_mut() {
            let exit = instruction.execute(memory, state)?;
            self.instructions.pop_front();
            if exit.is_some() {
                return Ok(exit);
            }
        }
        Ok(None)
    }
}

impl Instruction {
    fn execute(
        &mut self,
        memory: &GuestAccess<'_>,
        state: &mut VcpuState,
    ) -> Result<Option<VmExit>, NestedPageFault> {
        match self {
            Self::Store(address, bytes) => memory.write(*address, bytes).map(|()| None),
            Self::Touch(range) => {
                while !range.is_empty() {
                    memory.write(range.start, &[1])?;
                    range.start += PAGE_BYTES as u64;
                }
                Ok(None)
            }
            &mut Self::WriteDevice(address, value) => {
                // The node decodes the instruction at the kernel's entry point.
                state.ip = KERNEL_ADDRESS + ENTRY_OFFSET as u64;
                state.general[RAX] = value.into();
                Ok(Some(VmExit::Memory { address }))
            }
            &mut Self::WriteMsr(register, value) => {
                state.general[RCX] = register.into();
                state.general[RAX] = value & 0xffff_ffff;
                state.general[RDX] = value >> 32;
                Ok(Some(VmExit::WriteMsr))
            }
            Self::PowerOff => {
                state.general[RAX] = ACPI_SLEEP_ENABLE;
                Ok(Some(VmExit::Port(PortAccess {
                    port: ACPI_SLEEP_PORT,
                    bytes: 1,
                    is_read: false,
                    is_string: false,
                    is_repeated: false,
                    ip: state.ip,
                })))
            }
            Self::Panic => Ok(Some(VmExit::Shutdown)),
        }
    }
}

impl VirtualProcessor for SimVcpu {
    fn state(&mut self) -> &mut VcpuState {
        &mut self.state
    }

    fn mode(&self) -> VcpuMode {
        VcpuMode {
            has_paging: false,
            address_bytes: 4,
            ..VcpuMode::LONG
        }
    }

    fn doorbell(&self) -> Arc<Doorbell> {
        self.mmu.doorbell()
    }

    fn start_at(&mut self, _: u8) {
        unreachable!("the guest starts no second vCPU");
    }

    fn save(&self) -> Vec<u8> {
        postcard::to_vec(&self.registers).unwrap_or_default()
    }

    fn restore(&mut self, saved: &[u8]) -> Result<(), &'static str> {
        self.registers = postcard::from_bytes(saved).map_err(|_| rayos_vmm::STATE_DAMAGED)?;
        Ok(())
    }

    fn run(&mut self, _: Instant) -> VmExit {
        self.clock.spent_ns.fetch_add(EXIT_NS, Relaxed);
        self.take_interrupt();

        let run_guest = |memory: &GuestAccess<'_>| {
            loop {
                if let Some(exit) = self.registers.execute(memory, &mut self.state)? {
                    return Ok(exit);
                }
                if self.registers.wakeup.is_none() {
                    return Ok(VmExit::Halted);
                }

                // The time stamp counter counts nanoseconds.
                self.clock.spent_ns.fetch_add(STEP_NS, Relaxed);
                let count = self.clock.now_ns().wrapping_add(self.state.tsc_offset);
                let now = Duration::from_nanos(count);
                self.registers.step(memory, now, &self.witness)?;
            }
        };
        match uncharged(|| self.mmu.enter(run_guest)) {
            None => VmExit::Paused,
            Some(Ok(exit)) => exit,
            Some(Err(NestedPageFault { address })) => VmExit::Memory { address },
        }
    }

    fn take_load_count(&mut self) -> u64 {
        0
    }

    fn cpuid(&self, _: u32, _: u32) -> [u32; 4] {
        [0; 4]
    }

    fn time(&self) -> TscReading {
        let count = self.clock.now_ns();
        TscReading {
            now: Instant::from_nanos(count),
            count,
            hz: 1_000_000_000,
        }
    }

    /// The control loop cannot run beside a simulated job, so each job has a single time slice.
    fn is_core_wanted(&self) -> bool {
        true
    }

    /// The end of the job causes a tick.
    fn wake_node(&self) {}
}

/// Returns a file with the header of Linux's boot protocol. Its only code is `mov [ebx], eax`.
pub(super) fn kernel_image() -> Vec<u8> {
    /// The boot sector and one setup sector.
    const SETUP_BYTES: usize = 1024;
    let fields: [(usize, &[u8]); 6] = [
        (0x1f1, &[1]),
        (0x202, b"HdrS"),
        (0x206, &0x20c_u16.to_le_bytes()),
        (0x236, &[1]),
        (0x258, &KERNEL_ADDRESS.to_le_bytes()),
        (SETUP_BYTES + ENTRY_OFFSET, &[0x89, 0x03]),
    ];

    let mut image = vec![0; PAGE_BYTES];
    for (offset, bytes) in fields {
        image[offset..][..bytes.len()].copy_from_slice(bytes);
    }
    image
}
