//! The processor of a virtual machine, as whoever builds the rest sees it.
//!
//! It runs until something has to be done for it, says what, and goes on when that is done.
//! `arch/svm.rs` is the only implementation; one for VT-x would need no change above this trait.

use crate::time::Instant;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use serde::{Deserialize, Serialize};

/// General registers in the order in which instructions number them.
pub const RAX: usize = 0;
pub const RCX: usize = 1;
pub const RDX: usize = 2;
pub const RBX: usize = 3;
pub const RSP: usize = 4;
pub const RSI: usize = 6;

pub trait VirtualProcessor: Send {
    fn state(&mut self) -> &mut VcpuState;

    fn doorbell(&self) -> Arc<Doorbell>;

    /// Resets it to real mode at the start of that page, as a start-up interrupt does.
    fn start_at(&mut self, page: u8);

    /// The registers that are not in `State`.
    fn save(&self) -> Vec<u8>;

    /// Takes what `save` gave. No content can harm the node.
    fn restore(&mut self, saved: &[u8]) -> Option<()>;

    /// Runs at most until that time.
    fn run(&mut self, until: Instant) -> VmExit;

    /// What the real processor says of itself (CPUID).
    fn cpuid(&self, leaf: u32, subleaf: u32) -> [u32; 4];

    /// With the node's counter; the guest's is ahead by `State::time_offset`.
    fn time(&self) -> TscReading;

    /// Do other jobs wait for a core?
    fn is_core_wanted(&self) -> bool;

    /// Has the control loop run a tick.
    fn wake_node(&self);
}

/// Makes a processor leave its guest, from any core.
pub struct Doorbell {
    /// The core that runs the guest, plus 1; 0 while none does.
    core: AtomicUsize,
    is_rung: AtomicBool,
    /// The core may have cached translations that are no longer valid.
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

    /// Keeps the processor out of the guest until `answer`; says whether it was inside.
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

    /// Returns when the processor can no longer use old translations. A guest cannot delay that.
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

    /// Runs the guest unless the bell has rung. Interrupts are off; `enter` is told whether to flush translations.
    pub fn maybe_enter(&self, core: usize, enter: impl FnOnce(bool)) -> bool {
        self.core.store(core + 1, SeqCst);
        let may_enter = !self.is_rung();
        if may_enter {
            enter(self.is_stale.swap(false, SeqCst));
        }
        self.core.store(0, SeqCst);
        may_enter
    }
}

/// The time stamp counter, which the machine reads itself, and the time that it stands for.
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
    /// Where its page tables are (CR3).
    pub cr3: u64,
    /// Which of the extended features are on (EFER).
    pub efer: u64,
    /// How pages are cached (PAT).
    pub pat: u64,
    /// Added to the time stamp counter.
    pub tsc_offset: u64,
    /// Happens before its next instruction.
    pub event: Option<InjectedEvent>,
    /// Can it take an interrupt now?
    pub is_interruptible: bool,
    /// Stop it when it can take one.
    pub wants_interrupt_window: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum InjectedEvent {
    NonMaskable,
    Interrupt(u8),
    /// An instruction that there is not.
    InvalidOpcode,
    /// Something that is not allowed.
    GeneralProtection,
}

/// Why it has stopped. Where an instruction asks for something, `State::ip` is already behind it, unless it is said
/// otherwise.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum VmExit {
    /// The time is over, or the real machine had to do something.
    Paused,
    /// It can take an interrupt now.
    InterruptWindow,
    /// It waits for an interrupt.
    Halted,
    /// It waits in a loop.
    SpinLoop,
    /// It has caused a fault, which it gets when it goes on.
    Fault,
    Cpuid,
    ReadMsr,
    WriteMsr,
    Port(PortAccess),
    /// It has reached for an address without memory, or written to a protected page; `ip` is at that instruction.
    Memory {
        address: u64,
    },
    /// It asks the hypervisor for something.
    Hypercall,
    /// Its faults have led to others until there was no way on.
    Shutdown,
    /// Nothing that this processor should do, by the number of the real one.
    Unexpected(u64),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PortAccess {
    pub port: u16,
    /// 1, 2 or 4 bytes.
    pub bytes: u8,
    pub is_read: bool,
    /// Does it move several at once, from or to memory?
    pub is_string: bool,
}
