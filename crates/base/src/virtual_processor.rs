//! The virtual CPU interface that the virtual machine monitor uses.
//!
//! A vCPU runs until a VM exit, reports the reason, and resumes once the exit is handled. Nothing above this trait
//! depends on whether the processor has AMD-V or VT-x.

use crate::time::Instant;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use serde::{Deserialize, Serialize};

/// Indices of the general registers, in instruction encoding order.
pub const RAX: usize = 0;
pub const RCX: usize = 1;
pub const RDX: usize = 2;
pub const RBX: usize = 3;
pub const RSP: usize = 4;
pub const RSI: usize = 6;
pub const RDI: usize = 7;

pub trait VirtualProcessor: Send {
    fn state(&mut self) -> &mut VcpuState;

    fn mode(&self) -> VcpuMode;

    fn doorbell(&self) -> Arc<Doorbell>;

    /// Resets the vCPU to real mode at the start of `page`, like a start-up IPI.
    fn start_at(&mut self, page: u8);

    /// Serialises the registers that are not in `VcpuState`.
    fn save(&self) -> Vec<u8>;

    /// Restores the registers from the output of `save`. Invalid input cannot harm the host.
    fn restore(&mut self, saved: &[u8]) -> Result<(), &'static str>;

    /// Runs the guest until a VM exit occurs or the deadline `until` passes.
    ///
    /// The core keeps some of the guest's registers until the calling job ends or is pre-empted. So only the job's
    /// result may pass the vCPU to another thread.
    fn run(&mut self, until: Instant) -> VmExit;

    /// Returns how often a core has had to load those registers since the last call.
    fn take_load_count(&mut self) -> u64;

    /// The host's CPUID, with the bits that depend on this vCPU's registers or on the back end adjusted.
    fn cpuid(&self, leaf: u32, subleaf: u32) -> [u32; 4];

    /// Reads the host's time stamp counter (TSC), corrected so that all cores agree. The guest's counter is ahead by
    /// `VcpuState::tsc_offset`.
    fn time(&self) -> TscReading;

    /// Whether other jobs are waiting for a core.
    fn is_core_wanted(&self) -> bool;

    /// Requests a tick of the control loop.
    fn wake_node(&self);
}

/// Forces a vCPU out of guest mode, from any core.
pub struct Doorbell {
    /// This is `n + 1` while core `n` runs the guest, and 0 while the guest is not running.
    core: AtomicUsize,
    is_rung: AtomicBool,
    /// Whether the core may have cached address translations that are no longer valid.
    is_stale: AtomicBool,
    interrupt: fn(core: usize),
}

impl Doorbell {
    pub const fn new(interrupt: fn(core: usize)) -> Self {
        Self {
            core: AtomicUsize::new(0),
            is_rung: AtomicBool::new(false),
            is_stale: AtomicBool::new(false),
            interrupt,
        }
    }

    /// Forces the vCPU out of guest mode until `acknowledge` is called. Returns whether the vCPU was in guest mode.
    pub fn ring(&self) -> bool {
        self.is_rung.store(true, SeqCst);
        self.maybe_interrupt()
    }

    pub fn is_rung(&self) -> bool {
        self.is_rung.load(SeqCst)
    }

    pub fn acknowledge(&self) {
        self.is_rung.store(false, SeqCst);
    }

    /// Requests a TLB flush, and waits until the vCPU can no longer use old translations. The guest cannot delay this.
    pub fn flush_tlb(&self) {
        self.is_stale.store(true, SeqCst);
        self.maybe_interrupt();
        while self.core.load(SeqCst) != 0 && self.is_stale.load(SeqCst) {
            core::hint::spin_loop();
        }
    }

    fn maybe_interrupt(&self) -> bool {
        let core = self.core.load(SeqCst).checked_sub(1);
        core.map(self.interrupt).is_some()
    }

    /// Enters the guest unless the doorbell has been rung. Interrupts must be disabled. The argument passed to `enter`
    /// says whether to flush the TLB.
    pub fn try_enter_guest(&self, core: usize, enter: impl FnOnce(bool)) -> bool {
        self.core.store(core + 1, SeqCst);
        let may_enter = !self.is_rung();
        if may_enter {
            enter(self.is_stale.swap(false, SeqCst));
        }
        self.core.store(0, SeqCst);
        may_enter
    }
}

/// A value of the time stamp counter and the time at which it was read. Guests read this counter directly.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TscReading {
    pub now: Instant,
    pub count: u64,
    pub hz: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct VcpuState {
    pub general: [u64; 16],
    pub ip: u64,
    /// The address of the top-level page table.
    pub cr3: u64,
    /// The extended feature enable register.
    pub efer: u64,
    /// The page attribute table.
    pub pat: u64,
    /// The offset added to the host's time stamp counter to give the guest's.
    pub tsc_offset: u64,
    /// The event to inject before the next instruction.
    pub event: Option<InjectedEvent>,
    /// Whether the guest can accept an interrupt now.
    pub is_interruptible: bool,
    /// Requests an exit as soon as the guest can accept an interrupt.
    pub wants_interrupt_window: bool,
}

/// How the vCPU interprets instructions and addresses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VcpuMode {
    pub has_paging: bool,
    /// The default size of an address: 2, 4 or 8.
    pub address_bytes: u8,
    /// The bases of ES, CS, SS, DS, FS and GS.
    pub segment_bases: [u64; 6],
    /// RFLAGS.DF: string instructions count down.
    pub is_direction_down: bool,
}

impl VcpuMode {
    /// The mode of a new vCPU.
    pub const LONG: Self = Self {
        has_paging: true,
        address_bytes: 8,
        segment_bases: [0; 6],
        is_direction_down: false,
    };
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum InjectedEvent {
    NonMaskable,
    Interrupt(u8),
    /// The #UD exception.
    InvalidOpcode,
    /// The #GP exception.
    GeneralProtection,
}

/// The reason for a VM exit. For intercepted instructions, `VcpuState::ip` already points to the next instruction,
/// unless noted otherwise.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VmExit {
    /// The time slice has ended, or the host had to handle an event.
    Paused,
    /// The guest can now accept an interrupt.
    InterruptWindow,
    /// The guest is waiting for an interrupt.
    Halted,
    /// The guest is in a spin loop.
    SpinLoop,
    /// The guest caused a fault, which is injected when it resumes.
    Fault,
    Cpuid,
    ReadMsr,
    WriteMsr,
    Port(PortAccess),
    /// The guest accessed an unmapped address or wrote to a protected page. `ip` still points to the faulting
    /// instruction.
    Memory {
        address: u64,
    },
    Hypercall,
    /// A triple fault.
    Shutdown,
    Unexpected(UnexpectedExit),
}

/// A failed VM entry, or an exit that should not occur, as the processor reports it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnexpectedExit {
    pub cause: ExitCause,
    /// The exit qualification of VT-x, or EXITINFO1 of AMD-V.
    pub qualification: u64,
    pub ip: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExitCause {
    /// The core cannot enter VMX operation.
    VmxDisabled,
    /// VMLAUNCH failed with this VM-instruction error (Intel SDM 3C, "VM Instruction Error Numbers").
    VmxInstruction(u32),
    /// The exit reason, with its flags (Intel SDM 3D, appendix C).
    VmxExit(u32),
    /// The interruption information of an exception that is not intercepted.
    VmxException(u32),
    /// The exit code (AMD64 APM 2, appendix C).
    SvmExit(u32),
}

impl fmt::Display for UnexpectedExit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const VMX_ENTRY_FAILED: u32 = 1 << 31;
        const SVM_INVALID: u32 = u32::MAX;
        match self.cause {
            ExitCause::VmxDisabled => return write!(f, "VM entry failed: VT-x is off on a core"),
            ExitCause::VmxInstruction(error) => {
                let ip = self.ip;
                return write!(
                    f,
                    "VM entry failed: VM-instruction error {error}, RIP {ip:#x}"
                );
            }
            ExitCause::VmxExit(reason) if reason & VMX_ENTRY_FAILED != 0 => {
                write!(f, "VM entry failed: VT-x exit reason {}", reason as u16)?
            }
            ExitCause::VmxExit(reason) => write!(f, "unknown VT-x exit reason {}", reason as u16)?,
            ExitCause::VmxException(event) => write!(f, "unexpected VT-x exception {event:#x}")?,
            ExitCause::SvmExit(SVM_INVALID) => write!(f, "VM entry failed: AMD-V VMEXIT_INVALID")?,
            ExitCause::SvmExit(code) => write!(f, "unknown AMD-V exit code {code:#x}")?,
        }
        write!(
            f,
            ", qualification {:#x}, RIP {:#x}",
            self.qualification, self.ip
        )
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PortAccess {
    pub port: u16,
    /// The width of the access: 1, 2 or 4 bytes.
    pub bytes: u8,
    pub is_read: bool,
    /// Whether this is a string instruction (INS or OUTS), which transfers to or from memory.
    pub is_string: bool,
    /// Whether the instruction has a REP prefix.
    pub is_repeated: bool,
    /// The instruction pointer at the start of the instruction.
    pub ip: u64,
}
