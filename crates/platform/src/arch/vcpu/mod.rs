//! Runs a vCPU until its next VM exit, with AMD-V or VT-x.
//!
//! Invariants: A guest can access only the memory that it was given. Every register that it can read is switched,
//! either by `registers` or by the back end. After `unload`, no core holds the only copy of any state, so a vCPU can be
//! run, saved or dropped on any core.

mod registers;
mod speculation;
mod svm;
mod switch;
mod vmcs;
mod vmx;
mod xsave;

pub use registers::unload;
pub use vmcs::leave_vmx_operation;

use super::vectors::MACHINE_CHECK;
use super::{clock, core_local, cpu, msr};
use crate::memory::SharedMemory;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::arch::asm;
use core::arch::x86_64::__cpuid_count;
use rayos_base::virtual_processor::{
    Doorbell, ExitCause, InjectedEvent, RAX, RCX, RDX, TscReading, UnexpectedExit, VcpuMode,
    VcpuState, VmExit,
};
use registers::VcpuRegisters;
use speculation::{ARCH_CAPABILITIES, barriers};
use spin::Once;
use x86_64::instructions::interrupts::without_interrupts;
use x86_64::registers::control::{Cr0Flags, Cr4Flags, EferFlags};

const PAGE: usize = 4096;
const DAMAGED: &str = "the saved state of the machine is damaged";
const UNSUPPORTED: &str = "virtual machines need AMD-V with nested paging, or VT-x with EPT and unrestricted guests; this processor has neither";

/// Both vendors encode an event alike: vector, type and these flags. The error code is in the upper half.
const VALID: u64 = 1 << 31;
const WITH_CODE: u64 = 1 << 11;
const FAULT: u64 = VALID | 3 << 8;
const NMI: u64 = VALID | 2 << 8 | 2;

const DEBUG: u64 = 1;
const ALIGNMENT: u64 = 17;
/// Delivering #DB or #AC can raise it again, which would trap the core in an uninterruptible loop.
const INTERCEPTED_EXCEPTIONS: u64 = 1 << DEBUG | 1 << ALIGNMENT | 1 << MACHINE_CHECK;

const RFLAGS_IF: u64 = 1 << 9;
const EFER_LMA: u64 = EferFlags::LONG_MODE_ACTIVE.bits();
/// Always set: without it, a machine check in guest mode would be a shutdown.
const CR4_MCE: u64 = Cr4Flags::MACHINE_CHECK_EXCEPTION.bits();
const DR6_RESET: u64 = 0xffff_0ff0;
const DR7_RESET: u64 = 0x400;

/// TSC_AUX, KERNEL_GS_BASE and the four MSRs of SYSCALL. The kernel uses none, so they keep the last guest's values.
const GUEST_MSRS: [u32; 6] = [
    0xc000_0103,
    0xc000_0102,
    0xc000_0081,
    0xc000_0082,
    0xc000_0083,
    0xc000_0084,
];

/// What differs between AMD-V and VT-x.
trait VcpuBackend: Send {
    /// Resets the registers that are not in `GuestContext`.
    fn reset(&mut self, code: GuestSegment, data: GuestSegment, cr0: u64, cr4: u64);

    fn mode_registers(&self) -> ModeRegisters;

    fn save(&self) -> Vec<u64>;

    /// Restores only the guest's own registers. Invalid values make the next entry fail.
    fn restore(&mut self, saved: &[u64]) -> Option<()>;

    /// Whether the next run will ignore `VcpuState::wants_interrupt_window`.
    fn ignores_interrupt_window(&self, _: &GuestContext) -> bool {
        false
    }

    /// Prepares the running core for `run`. `is_switch` is set unless this vCPU's last run was also this core's.
    fn load(&mut self, is_switch: bool);

    /// Saves what the running core has held since `load`.
    fn unload(&mut self) {}

    /// Called only between `load` and `unload`, on the same core, with interrupts off.
    fn run(&mut self, guest: &mut GuestContext, needs_flush: bool) -> VmExit;
}

#[derive(Clone, Copy)]
struct GuestSegment {
    selector: u64,
    base: u64,
    limit: u64,
    /// Bits 40 to 55 of a descriptor, without the limit.
    attributes: u64,
}

impl GuestSegment {
    const LDT: Self = Self::real(0, 0x82);
    const TSS: Self = Self::real(0, 0x8b);

    const fn real(selector: u64, attributes: u64) -> Self {
        Self {
            selector,
            base: selector << 4,
            limit: 0xffff,
            attributes,
        }
    }

    const fn flat(selector: u64, attributes: u64) -> Self {
        Self {
            selector,
            base: 0,
            limit: 0xffff_ffff,
            attributes,
        }
    }
}

#[derive(Default)]
struct ModeRegisters {
    cr0: u64,
    cr4: u64,
    rflags: u64,
    /// The L and D bits of the code segment, as bits 0 and 1.
    code_size: u64,
    segment_bases: [u64; 6],
}

/// The state that both back ends work on.
struct GuestContext {
    state: VcpuState,
    /// The event whose delivery was cut short by the last exit, if `VALID`.
    undelivered: u64,
    spec_ctrl: u64,
    /// The operand of an XSETBV that has yet to take effect.
    new_xcr0: Option<u64>,
}

impl GuestContext {
    fn unexpected(&self, cause: ExitCause, qualification: u64) -> VmExit {
        VmExit::Unexpected(UnexpectedExit {
            cause,
            qualification,
            ip: self.state.ip,
        })
    }

    /// The event to inject at this entry, or 0.
    fn take_event(&mut self) -> u64 {
        if self.undelivered & VALID != 0 {
            return core::mem::take(&mut self.undelivered);
        }
        match self.state.event.take() {
            Some(InjectedEvent::Interrupt(vector)) => VALID | u64::from(vector),
            Some(InjectedEvent::InvalidOpcode) => FAULT | 6,
            Some(InjectedEvent::NonMaskable) => NMI,
            Some(InjectedEvent::GeneralProtection) => FAULT | WITH_CODE | 13,
            None => 0,
        }
    }

    fn set_undelivered(&mut self, event: u64) {
        // INT, INT1, INT3 and INTO are executed again instead of being reinjected.
        let is_instruction = matches!(event & 0x7ff, 0x303 | 0x304 | 0x400..);
        self.undelivered = if is_instruction { 0 } else { event };
    }

    fn set_interruptible(&mut self, rflags: u64, is_shadowed: bool) {
        self.state.is_interruptible =
            rflags & RFLAGS_IF != 0 && !is_shadowed && self.undelivered & VALID == 0;
    }

    /// Hands an intercepted fault back to the guest.
    fn reflect(&mut self, fault: u64) -> VmExit {
        self.undelivered = FAULT | fault;
        VmExit::Fault
    }

    fn raise(&mut self, fault: InjectedEvent) -> VmExit {
        self.state.event = Some(fault);
        VmExit::Fault
    }

    /// Emulates XSETBV, unless it must raise #GP.
    fn try_xsetbv(&mut self, privilege: u64) -> bool {
        let general = &self.state.general;
        let value = general[RDX] << 32 | general[RAX] & 0xffff_ffff;
        let is_valid = privilege == 0 && general[RCX] as u32 == 0 && xsave::is_valid_xcr0(value);
        self.new_xcr0 = is_valid.then_some(value);
        is_valid
    }
}

pub struct HardwareVcpu {
    guest: GuestContext,
    registers: VcpuRegisters,
    _tables: SharedMemory,
}

pub(crate) fn has_vmx() -> bool {
    static HAS_VMX: Once<bool> = Once::new();
    *HAS_VMX.call_once(|| cpu::has(|it| it.has_vmx()))
}

/// Fails with the reason why this processor cannot run virtual machines.
pub fn check_support() -> Result<(), &'static str> {
    if has_vmx() {
        vmx::controls().map(drop)
    } else {
        svm::check_support()
    }
}

impl HardwareVcpu {
    /// Creates a vCPU in 64-bit mode with flat segments. `tables` starts with the root of the nested page tables.
    pub fn new(tables: SharedMemory) -> Result<Self, &'static str> {
        // Setting up a VMCS would displace the current one.
        unload();
        let mut backend: Box<dyn VcpuBackend> = if has_vmx() {
            Box::new(vmx::VmxVcpu::new(tables.device_address())?)
        } else {
            Box::new(svm::SvmVcpu::new(tables.device_address())?)
        };
        backend.reset(
            GuestSegment::flat(0x10, 0xa09b),
            GuestSegment::flat(0x18, 0xc093),
            (Cr0Flags::PAGING | Cr0Flags::PROTECTED_MODE_ENABLE | Cr0Flags::EXTENSION_TYPE).bits(),
            Cr4Flags::PHYSICAL_ADDRESS_EXTENSION.bits(),
        );

        let state = VcpuState {
            pat: 0x0007_0406_0007_0406,
            efer: EferFlags::LONG_MODE_ENABLE.bits() | EFER_LMA,
            ..VcpuState::default()
        };
        Ok(Self {
            guest: GuestContext {
                state,
                undelivered: 0,
                spec_ctrl: 0,
                new_xcr0: None,
            },
            registers: VcpuRegisters::new(backend),
            _tables: tables,
        })
    }

    pub fn state(&mut self) -> &mut VcpuState {
        &mut self.guest.state
    }

    pub fn start_at(&mut self, page: u8) {
        let code = GuestSegment::real(u64::from(page) << 8, 0x9b);
        let data = GuestSegment::real(0, 0x93);
        let cr0 = Cr0Flags::EXTENSION_TYPE.bits();
        self.registers
            .change(|saved| saved.backend.reset(code, data, cr0, 0));
        self.guest.state = VcpuState {
            pat: self.guest.state.pat,
            tsc_offset: self.guest.state.tsc_offset,
            ..VcpuState::default()
        };
        self.guest.undelivered = 0;
    }

    fn mode_registers(&self) -> ModeRegisters {
        self.registers
            .with_backend(|backend| backend.mode_registers())
    }

    pub fn mode(&self) -> VcpuMode {
        let mut registers = self.mode_registers();
        let mut address_bytes = if registers.code_size & 2 != 0 { 4 } else { 2 };
        if self.guest.state.efer & EFER_LMA != 0 && registers.code_size & 1 != 0 {
            address_bytes = 8;
            registers.segment_bases[..4].fill(0);
        }
        VcpuMode {
            has_paging: registers.cr0 & Cr0Flags::PAGING.bits() != 0,
            address_bytes,
            segment_bases: registers.segment_bases,
            is_direction_down: registers.rflags & 1 << 10 != 0,
        }
    }

    pub fn cpuid(&self, leaf: u32, subleaf: u32) -> [u32; 4] {
        const OSXSAVE: u32 = 1 << 27;
        const OSPKE: u32 = 1 << 4;
        const VAES: u32 = 1 << 9;
        const ERMS: u32 = 1 << 9;
        const FSRM: u32 = 1 << 4;
        let [a, b, c, d] = host_cpuid(leaf, subleaf);
        let mirror = |bit: u32, flag: Cr4Flags| match self.mode_registers().cr4 & flag.bits() {
            0 => c & !bit,
            _ => c | bit,
        };
        match (leaf, subleaf) {
            (1, _) => [a, b, mirror(OSXSAVE, Cr4Flags::OSXSAVE), d],
            (7, 0) => {
                let c = mirror(OSPKE, Cr4Flags::PROTECTION_KEY_USER);
                let is_emulated = __cpuid_count(0x4000_0000, 0).ebx.to_le_bytes() == *b"TCGT";
                if !is_emulated {
                    return [a, b, c, d];
                }
                // The emulator of QEMU 7.2 computes VAES wrongly, and does not tell its version. It also claims
                // a fast `rep movsb`, but copies byte by byte.
                [a, b & !ERMS, c & !VAES, d & !FSRM]
            }
            (xsave::LEAF, _) => xsave::cpuid(subleaf, self.registers.xcr0()),
            _ => [a, b, c, d],
        }
    }

    pub fn save(&self) -> Vec<u8> {
        self.registers.read(|saved| {
            let parts: [&[u64]; 5] = [
                &[
                    has_vmx().into(),
                    self.guest.undelivered,
                    self.guest.spec_ctrl,
                    saved.extended.xcr0,
                ],
                &saved.breakpoints,
                &saved.msrs,
                &saved.extended.area,
                &saved.backend.save(),
            ];
            parts
                .into_iter()
                .flatten()
                .flat_map(|it| it.to_le_bytes())
                .collect()
        })
    }

    pub fn restore(&mut self, saved: &[u8]) -> Result<(), &'static str> {
        let words = saved.as_chunks().0.iter().copied();
        let words: Vec<_> = words.map(u64::from_le_bytes).collect();
        let (&[vendor, undelivered, spec_ctrl, xcr0], rest) =
            words.split_first_chunk().ok_or(DAMAGED)?;
        if vendor != u64::from(has_vmx()) {
            return Err("a running machine cannot move between AMD and Intel processors");
        }
        let (breakpoints, rest) = rest.split_first_chunk().ok_or(DAMAGED)?;
        let (msrs, rest) = rest.split_first_chunk().ok_or(DAMAGED)?;
        let (area, rest) = rest.split_first_chunk().ok_or(DAMAGED)?;
        self.guest.undelivered = undelivered;
        self.guest.spec_ctrl = spec_ctrl;
        self.registers.change(|registers| {
            registers.breakpoints = *breakpoints;
            registers.msrs = *msrs;
            registers.extended.restore(xcr0, area)?;
            registers.backend.restore(rest).ok_or(DAMAGED)
        })
    }

    /// Whether an interrupt is waiting, but the next run will not end when the guest can accept it.
    pub fn misses_interrupt_window(&self) -> bool {
        self.guest.state.wants_interrupt_window
            && self
                .registers
                .with_backend(|backend| backend.ignores_interrupt_window(&self.guest))
    }

    /// Returns how often a core has loaded the registers since the last call.
    pub fn take_load_count(&mut self) -> u64 {
        core::mem::take(&mut self.registers.load_count)
    }

    /// Runs until the guest, the doorbell or an interrupt on this core causes an exit. The core then holds some of
    /// the guest's registers until `unload`.
    pub fn run(&mut self, doorbell: &Doorbell) -> VmExit {
        const MISC_ENABLE: u32 = 0x1a0;
        /// String instructions are fast; branch tracing and event sampling are unavailable.
        const MISC_FEATURES: u64 = 1 | 0b11 << 11;
        let mut exit = VmExit::Paused;
        without_interrupts(|| {
            doorbell.try_enter_guest(core_local::index(), |is_stale| {
                exit = self.registers.run(&mut self.guest, is_stale);
            })
        });
        let general = &mut self.guest.state.general;
        (general[RAX], general[RDX]) = match (exit, general[RCX] as u32) {
            (VmExit::ReadMsr, ARCH_CAPABILITIES) => (barriers().guest_capabilities(), 0),
            (VmExit::ReadMsr, MISC_ENABLE) => (MISC_FEATURES, 0),
            _ => return exit,
        };
        VmExit::Paused
    }
}

/// The MSRs that a guest accesses without an exit.
fn passthrough_msrs() -> impl Iterator<Item = u32> {
    /// Those of SYSENTER, and the bases of FS and GS.
    const SWITCHED_BY_HARDWARE: [u32; 5] = [0x174, 0x175, 0x176, 0xc000_0100, 0xc000_0101];
    GUEST_MSRS
        .into_iter()
        .chain(SWITCHED_BY_HARDWARE)
        .chain(barriers().msrs())
}

/// Calls the kernel's handler for an NMI or a machine check that caused an exit.
fn forward_to_host<const VECTOR: u64>() -> VmExit {
    // SAFETY: neither handler expects an error code.
    unsafe { asm!("int {}", const VECTOR) };
    VmExit::Paused
}

/// Returns zeros for a leaf that does not exist, where Intel's processors would repeat their last one.
fn host_cpuid(leaf: u32, subleaf: u32) -> [u32; 4] {
    if leaf > __cpuid_count(leaf & 0x8000_0000, 0).eax {
        return [0; 4];
    }
    let result = __cpuid_count(leaf, subleaf);
    [result.eax, result.ebx, result.ecx, result.edx]
}

/// What the running core must add to its own TSC to give the guest's.
///
/// The guest is promised one counter on all cores, but firmware may leave the cores' counters seconds apart.
fn hardware_tsc_offset(state: &VcpuState) -> u64 {
    state.tsc_offset.wrapping_add_signed(clock::tsc_offset())
}

pub fn read_tsc() -> TscReading {
    TscReading {
        now: clock::now(),
        count: clock::corrected_ticks(),
        hz: clock::hz(),
    }
}
