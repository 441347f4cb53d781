//! The back end for Intel VT-x. Quoted titles are from Intel's SDM, volume 3C.

use super::vmcs::*;
use super::*;
use crate::memory::guest::NO_MEMORY;
use rayos_base::virtual_processor::{PortAccess, RSP};
use x86_64::instructions::tables::{lgdt, sgdt};
use x86_64::registers::control::Cr2;
use x86_64::registers::debug::Dr6;
use x86_64::structures::DescriptorTablePointer;

/// Offsets in the vCPU's pages: the MSR bitmap, then the virtual APIC page, which only holds the guest's CR8.
const VIRTUAL_TPR: usize = PAGE + 0x80;

/// Exits on interrupts and NMIs; virtual NMIs.
const PIN: u64 = 1 | 1 << 3 | 1 << 5;
/// The preemption timer ends a run after 5 ms. Interrupts suffice by the SDM, but Bochs 2.7 holds them back from a guest
/// that was entered with RFLAGS.IF clear.
const PIN_OPTIONAL: u64 = 1 << 6;
/// TSC offsetting; exits on HLT, MWAIT and RDPMC; TPR shadow; exits on port I/O; MSR bitmap; exits on MONITOR; secondary
/// controls.
const PRIMARY: u64 = 1 << 3 | 1 << 7 | 0b11 << 10 | 1 << 21 | 1 << 24 | 0b11 << 28 | 1 << 31;
const INTERRUPT_WINDOW: u64 = 1 << 2;
const NMI_WINDOW: u64 = 1 << 22;
/// EPT, exits on WBINVD, unrestricted guest.
const SECONDARY: u64 = 1 << 1 | 0b11 << 6;
/// RDTSCP, VPID, exits on PAUSE loops, INVPCID.
const SECONDARY_OPTIONAL: u64 = 1 << 3 | 1 << 5 | 1 << 10 | 1 << 12;
/// An exit saves DR7, returns to 64-bit mode, and switches PAT and EFER. An entry loads these three registers.
const EXIT: u64 = 1 << 2 | 1 << 9 | 0b1111 << 18;
const ENTRY: u64 = 1 << 2 | 0b11 << 14;
const IA32E_MODE_GUEST: u64 = 1 << 9;

const CR0_NE: u64 = Cr0Flags::NUMERIC_ERROR.bits();
/// VMX operation needs NE. CD and NW are not switched, so a guest could turn the host's caches off.
const CR0_HOST_OWNED: u64 = CR0_NE | 0b11 << 29;
/// VME to UMIP, FSGSBASE, PCIDE, OSXSAVE, SMEP, SMAP and PKE. Other features have state that is not switched.
const CR4_ALLOWED: u64 = 0xfff | 0b111 << 16 | 0b111 << 20;
const CR4_FORCED: u64 = CR4_MCE | Cr4Flags::VIRTUAL_MACHINE_EXTENSIONS.bits();

const BLOCKED_BY_STI: u64 = 1;
const BLOCKED_BY_MOV_SS: u64 = 1 << 1;
const BLOCKED_BY_NMI: u64 = 1 << 3;
const SHADOW: u64 = BLOCKED_BY_STI | BLOCKED_BY_MOV_SS;
/// The bits of an exit's event that an entry accepts.
const EVENT_BITS: u64 = VALID | 0xfff;

pub struct VmxControls {
    pin: u64,
    primary: u64,
    secondary: u64,
    exit: u64,
    entry: u64,
}

/// Fits the controls to what the processor allows and demands (Intel SDM 3D, appendix A).
pub fn controls() -> Result<VmxControls, &'static str> {
    const EPT_CAPABILITIES: u32 = 0x48c;
    /// Four levels, write-back tables, and INVEPT for a single context.
    const EPT: u64 = 1 << 6 | 1 << 14 | 1 << 20 | 1 << 25;
    let fit = |register, needed: u64, optional: u64| {
        let limits = msr::read(register).filter(|it| it >> 32 & needed == needed);
        limits
            .map(|it| needed | optional & it >> 32 | it & 0xffff_ffff)
            .ok_or(UNSUPPORTED)
    };
    if !try_permit_vmx() {
        return Err(DISABLED);
    }
    msr::read(EPT_CAPABILITIES)
        .filter(|it| it & EPT == EPT)
        .ok_or(UNSUPPORTED)?;
    Ok(VmxControls {
        pin: fit(0x48d, PIN, PIN_OPTIONAL)?,
        primary: fit(0x48e, PRIMARY, 0)?,
        secondary: fit(0x48b, SECONDARY, SECONDARY_OPTIONAL)?,
        exit: fit(0x48f, EXIT, 0)?,
        entry: fit(0x490, ENTRY, 0)?,
    })
}

pub struct VmxVcpu {
    vmcs: Vmcs,
    pages: SharedMemory,
    controls: VmxControls,
    extra: VmxExtraState,
    /// The GDTR of the core that has loaded the vCPU. An exit sets its limit to FFFFh.
    host_gdt: Option<DescriptorTablePointer>,
}

/// Guest state for which the VMCS has no field.
#[derive(Default)]
struct VmxExtraState {
    cr2: u64,
    /// Out of date between `load` and `unload`.
    dr6: u64,
    has_pending_nmi: bool,
}

/// The fields that hold the guest's registers, and cannot affect the host.
fn guest_fields() -> impl Iterator<Item = u64> {
    let ranges = [
        SELECTORS..=SELECTORS + 14,
        PDPTES..=PDPTES + 6,
        LIMITS..=INTERRUPTIBILITY,
        SYSENTER_CS..=SYSENTER_CS,
        CR0_SHADOW..=CR4_SHADOW,
        CR0..=SYSENTER_EIP,
    ];
    ranges.into_iter().flat_map(|range| range.step_by(2))
}

impl VmxVcpu {
    pub fn new(tables: u64) -> Result<Self, &'static str> {
        const FOUR_LEVELS_WRITE_BACK: u64 = 3 << 3 | 6;
        const VMX_MISC: u32 = 0x485;

        let controls = controls()?;
        let vmcs = Vmcs::new()?;
        let pages = SharedMemory::allocate(2 * PAGE).map_err(|_| NO_MEMORY)?;

        // One bit per MSR; those from C000_0000 on have a separate bitmap. Reads come first, then writes.
        let mut bitmap = [0xff_u8; PAGE / 2];
        for register in passthrough_msrs() {
            let index = (register & 0x1fff | register >> 31 << 13) as usize;
            bitmap[index / 8] &= !(1 << (index % 8));
        }
        pages.write_bytes(0, &bitmap);
        pages.write_bytes(PAGE / 2, &bitmap);

        let timer_hz = clock::hz() >> (msr::read(VMX_MISC).unwrap_or(0) & 0x1f);
        let fields = [
            (PIN_CONTROLS, controls.pin),
            (SECONDARY_CONTROLS, controls.secondary),
            (EXIT_CONTROLS, controls.exit),
            (EXCEPTION_BITMAP, INTERCEPTED_EXCEPTIONS),
            (MSR_BITMAP, pages.device_address()),
            (VIRTUAL_APIC, pages.device_address() + PAGE as u64),
            (EPT_POINTER, tables | FOUR_LEVELS_WRITE_BACK),
            (VPID, 1),
            (PREEMPTION_TIMER, timer_hz / 200),
            (LINK_POINTER, u64::MAX),
            (CR0_MASK, CR0_HOST_OWNED),
            (CR4_MASK, !CR4_ALLOWED | CR4_FORCED),
            // In cycles. The window is about as long as that of AMD-V's pause filter.
            (PLE_GAP, 128),
            (PLE_WINDOW, 1 << 17),
        ];
        let fields = fields.into_iter().chain(UNUSED.map(|field| (field, 0)));
        vmcs.with_current(|vmcs| fields.for_each(|(field, value)| vmcs.set(field, value)))
            .ok_or(DISABLED)?;

        Ok(Self {
            vmcs,
            pages,
            controls,
            extra: VmxExtraState::default(),
            host_gdt: None,
        })
    }
}

impl VcpuBackend for VmxVcpu {
    fn reset(&mut self, code: GuestSegment, data: GuestSegment, cr0: u64, cr4: u64) {
        self.extra = VmxExtraState {
            dr6: DR6_RESET,
            ..VmxExtraState::default()
        };
        self.pages.write_u64(VIRTUAL_TPR, 0);
        self.vmcs.with_current(|vmcs| {
            guest_fields().for_each(|field| vmcs.set(field, 0));
            let table = GuestSegment::LDT;
            let task = GuestSegment::TSS;
            for (index, segment) in (0..).zip([data, code, data, data, data, data, table, task]) {
                vmcs.set(SELECTORS + 2 * index, segment.selector);
                vmcs.set(BASES + 2 * index, segment.base);
                vmcs.set(LIMITS + 2 * index, segment.limit);
                vmcs.set(ATTRIBUTES + 2 * index, segment.attributes);
            }
            vmcs.set(GDTR_LIMIT, 0xffff);
            vmcs.set(IDTR_LIMIT, 0xffff);
            vmcs.set(CR0, cr0 | CR0_NE);
            vmcs.set(CR4, cr4 | CR4_FORCED);
            vmcs.set(DR7, DR7_RESET);
            vmcs.set(RFLAGS, 2);
        });
    }

    fn mode_registers(&self) -> ModeRegisters {
        let registers = self.vmcs.with_current(|vmcs| ModeRegisters {
            cr0: vmcs.get(CR0),
            cr4: vmcs.get(CR4),
            rflags: vmcs.get(RFLAGS),
            code_size: vmcs.get(CS_ATTRIBUTES) >> 13,
            segment_bases: core::array::from_fn(|index| vmcs.get(BASES + 2 * index as u64)),
        });
        registers.unwrap_or_default()
    }

    fn save(&self) -> Vec<u64> {
        let extra = &self.extra;
        let tpr = self.pages.read_u64(VIRTUAL_TPR);
        let mut saved = Vec::from([extra.cr2, extra.dr6, extra.has_pending_nmi.into(), tpr]);
        // Allocate while interrupts are still on.
        saved.reserve(guest_fields().count());
        self.vmcs
            .with_current(|vmcs| saved.extend(guest_fields().map(|field| vmcs.get(field))));
        saved
    }

    fn restore(&mut self, saved: &[u64]) -> Option<()> {
        let (&[cr2, dr6, nmi, tpr], values) = saved.split_first_chunk()?;
        if values.len() != guest_fields().count() {
            return None;
        }
        // Loading the upper half of DR6 would fault in the kernel.
        self.extra = VmxExtraState {
            cr2,
            dr6: dr6 & 0xffff_ffff,
            has_pending_nmi: nmi != 0,
        };
        self.pages.write_u64(VIRTUAL_TPR, tpr & 0xf0);
        self.vmcs.with_current(|vmcs| {
            guest_fields()
                .zip(values)
                .for_each(|(field, value)| vmcs.set(field, *value));
            vmcs.set(CR4, vmcs.get(CR4) & CR4_ALLOWED | CR4_FORCED);
        })
    }

    fn load(&mut self, is_switch: bool) {
        self.host_gdt = Some(sgdt());
        write_dr6(self.extra.dr6);
        self.vmcs.load();
        if is_switch && let Some(vmcs) = self.vmcs.loaded() {
            vmcs.set_host_state();
        }
    }

    fn unload(&mut self) {
        self.vmcs.unload();
        self.extra.dr6 = Dr6::read_raw();
        if let Some(gdt) = self.host_gdt.take() {
            // SAFETY: `load` has read this on the same core.
            unsafe { lgdt(&gdt) };
        }
    }

    fn run(&mut self, guest: &mut GuestContext, needs_flush: bool) -> VmExit {
        let Some(vmcs) = self.vmcs.loaded() else {
            return guest.unexpected(ExitCause::VmxDisabled, 0);
        };
        if needs_flush {
            vmcs.flush_tlb();
        }

        let extra = &mut self.extra;
        extra.inject_event(vmcs, guest);
        extra.load_state(vmcs, &self.controls, &guest.state);
        if !extra.try_enter(vmcs, guest) {
            let error = vmcs.get(INSTRUCTION_ERROR) as u32;
            return guest.unexpected(ExitCause::VmxInstruction(error), 0);
        }
        extra.on_exit(vmcs, guest)
    }
}

fn write_dr6(value: u64) {
    // SAFETY: the kernel keeps nothing in DR6.
    unsafe { asm!("mov dr6, {}", in(reg) value, options(nostack)) };
}

impl VmxExtraState {
    /// An entry fails if the guest could not take the event ("Checks on Guest Non-Register State").
    fn inject_event(&mut self, vmcs: &CurrentVmcs, guest: &mut GuestContext) {
        let nmi = guest
            .state
            .event
            .take_if(|it| *it == InjectedEvent::NonMaskable);
        self.has_pending_nmi |= nmi.is_some();
        let mut event = guest.take_event();
        let blocking = vmcs.get(INTERRUPTIBILITY);
        if event == 0
            && self.has_pending_nmi
            && blocking & (BLOCKED_BY_MOV_SS | BLOCKED_BY_NMI) == 0
        {
            event = NMI;
            self.has_pending_nmi = false;
        }
        if event & EVENT_BITS == NMI {
            // An NMI whose delivery was cut short has already blocked NMIs.
            vmcs.set(INTERRUPTIBILITY, 0);
        }
        if event & WITH_CODE != 0 {
            vmcs.set(ENTRY_ERROR_CODE, event >> 32);
            if vmcs.get(CR0) & Cr0Flags::PROTECTED_MODE_ENABLE.bits() == 0 {
                event &= !WITH_CODE;
            }
        }
        vmcs.set(ENTRY_EVENT, event & EVENT_BITS);
    }

    fn load_state(&self, vmcs: &CurrentVmcs, controls: &VmxControls, state: &VcpuState) {
        let interrupt_window = if state.wants_interrupt_window {
            INTERRUPT_WINDOW
        } else {
            0
        };
        let nmi_window = if self.has_pending_nmi { NMI_WINDOW } else { 0 };
        let mode = if state.efer & EFER_LMA != 0 {
            IA32E_MODE_GUEST
        } else {
            0
        };
        vmcs.set(
            PRIMARY_CONTROLS,
            controls.primary | interrupt_window | nmi_window,
        );
        vmcs.set(ENTRY_CONTROLS, controls.entry | mode);
        vmcs.set(TSC_OFFSET, hardware_tsc_offset(state));
        vmcs.set(GUEST_RSP, state.general[RSP]);
        vmcs.set(GUEST_RIP, state.ip);
        vmcs.set(CR3, state.cr3);
        vmcs.set(EFER, state.efer);
        vmcs.set(PAT, state.pat);
    }

    /// CR2 cannot stay loaded, because a page fault of the kernel would overwrite it.
    fn try_enter(&mut self, vmcs: &mut CurrentVmcs, guest: &mut GuestContext) -> bool {
        if Cr2::read_raw() != self.cr2 {
            // SAFETY: the kernel keeps nothing in CR2.
            unsafe { asm!("mov cr2, {}", in(reg) self.cr2, options(nostack)) };
        }
        // SAFETY: `new` has set the controls, and `load` this core's state. Interrupts are off during `run`.
        let has_exited = unsafe { vmcs.try_enter(guest) };
        self.cr2 = Cr2::read_raw();
        has_exited
    }

    fn on_exit(&mut self, vmcs: &CurrentVmcs, guest: &mut GuestContext) -> VmExit {
        let state = &mut guest.state;
        state.general[RSP] = vmcs.get(GUEST_RSP);
        state.ip = vmcs.get(GUEST_RIP);
        state.cr3 = vmcs.get(CR3);
        state.efer = vmcs.get(EFER);
        guest.set_undelivered(vmcs.get(VECTORING_ERROR_CODE) << 32 | vmcs.get(VECTORING_EVENT));
        let (exit, skips_instruction) = self.decode_exit(vmcs, guest);
        if skips_instruction {
            guest.state.ip = guest.state.ip.wrapping_add(vmcs.get(INSTRUCTION_LENGTH));
            vmcs.set(INTERRUPTIBILITY, vmcs.get(INTERRUPTIBILITY) & !SHADOW);
        }
        let rflags = vmcs.get(RFLAGS);
        let is_shadowed = vmcs.get(INTERRUPTIBILITY) & SHADOW != 0;
        if is_shadowed {
            // An entry demands that BS equals RFLAGS.TF then, which an exit for #DB does not ensure.
            vmcs.set(
                PENDING_DEBUG,
                vmcs.get(PENDING_DEBUG) & !(1 << 14) | (rflags >> 8 & 1) << 14,
            );
        }
        guest.set_interruptible(rflags, is_shadowed);
        exit
    }

    /// Returns the exit, and whether the guest resumes after the instruction (Intel SDM 3D, appendix C).
    fn decode_exit(&mut self, vmcs: &CurrentVmcs, guest: &mut GuestContext) -> (VmExit, bool) {
        const EPT_VIOLATION: u64 = 48;
        const EPT_MISCONFIGURATION: u64 = 49;
        const XSETBV: u64 = 55;
        const IRET_UNBLOCKED_NMI: u64 = 1 << 12;

        let reason = vmcs.get(EXIT_REASON) & 0xffff;
        let detail = vmcs.get(QUALIFICATION);
        match reason {
            0 => self.on_exception(vmcs, guest),
            // An interrupt, INIT, the NMI window, or the preemption timer.
            1 | 3 | 8 | 52 => (VmExit::Paused, false),
            2 => (VmExit::Shutdown, false),
            7 => (VmExit::InterruptWindow, false),
            10 => (VmExit::Cpuid, true),
            12 => (VmExit::Halted, true),
            // INVD and WBINVD are skipped: the caches belong to the host.
            13 | 54 => (VmExit::Paused, true),
            // RDPMC, MWAIT, MONITOR, and the instructions of VT-x.
            15 | 36 | 39 | 19..=27 | 50 | 53 => (guest.raise(InjectedEvent::InvalidOpcode), false),
            18 => (VmExit::Hypercall, true),
            28 => (on_control_register_write(vmcs, guest, detail), false),
            30 => {
                let access = PortAccess {
                    port: (detail >> 16) as u16,
                    bytes: (detail & 0b111) as u8 + 1,
                    is_read: detail & 1 << 3 != 0,
                    is_string: detail & 1 << 4 != 0,
                    is_repeated: detail & 1 << 5 != 0,
                    ip: guest.state.ip,
                };
                (VmExit::Port(access), true)
            }
            31 => (VmExit::ReadMsr, true),
            32 => (VmExit::WriteMsr, true),
            40 => (VmExit::SpinLoop, true),
            41 => (forward_to_host::<MACHINE_CHECK>(), false),
            // The entries of aged and of compressed pages are misconfigured on purpose.
            EPT_VIOLATION | EPT_MISCONFIGURATION => {
                if reason == EPT_VIOLATION
                    && detail & IRET_UNBLOCKED_NMI != 0
                    && vmcs.get(VECTORING_EVENT) & VALID == 0
                {
                    vmcs.set(
                        INTERRUPTIBILITY,
                        vmcs.get(INTERRUPTIBILITY) | BLOCKED_BY_NMI,
                    );
                }
                let address = vmcs.get(PHYSICAL_ADDRESS);
                (VmExit::Memory { address }, false)
            }
            XSETBV if guest.try_xsetbv(vmcs.get(SS_ATTRIBUTES) >> 5 & 3) => (VmExit::Paused, true),
            XSETBV => (guest.raise(InjectedEvent::GeneralProtection), false),
            _ => {
                let cause = ExitCause::VmxExit(vmcs.get(EXIT_REASON) as u32);
                (guest.unexpected(cause, detail), false)
            }
        }
    }

    fn on_exception(&mut self, vmcs: &CurrentVmcs, guest: &mut GuestContext) -> (VmExit, bool) {
        const TYPE_INT1: u64 = 5;
        const DR7_GD: u64 = 1 << 13;
        let event = vmcs.get(EXIT_EVENT);
        match event & 0xff {
            DEBUG => {
                // Neither the exit nor the injection updates these ("Architectural State Before a VM Exit").
                write_dr6(Dr6::read_raw() & !0xf | vmcs.get(QUALIFICATION) & 0x600f);
                vmcs.set(DR7, vmcs.get(DR7) & !DR7_GD);
                (guest.reflect(DEBUG), event >> 8 & 7 == TYPE_INT1)
            }
            2 => (forward_to_host::<2>(), false),
            ALIGNMENT => (guest.reflect(WITH_CODE | ALIGNMENT), false),
            MACHINE_CHECK => (forward_to_host::<MACHINE_CHECK>(), false),
            _ => {
                let cause = ExitCause::VmxException(event as u32);
                (guest.unexpected(cause, vmcs.get(QUALIFICATION)), false)
            }
        }
    }
}

/// Handles a MOV to CR0 or CR4 that changes a bit of the host's. Once the read shadow has the new value, the instruction
/// runs again without an exit and leaves those bits alone. So the processor does all checks and mode switches itself.
fn on_control_register_write(vmcs: &CurrentVmcs, guest: &mut GuestContext, detail: u64) -> VmExit {
    let mut value = guest.state.general[(detail >> 8 & 0xf) as usize];
    if guest.state.efer & EFER_LMA == 0 || vmcs.get(CS_ATTRIBUTES) & 1 << 13 == 0 {
        value &= 0xffff_ffff;
    }
    match detail & 0x3f {
        0 => vmcs.set(CR0_SHADOW, value),
        4 if value & !CR4_ALLOWED == 0 => vmcs.set(CR4_SHADOW, value),
        _ => return guest.raise(InjectedEvent::GeneralProtection),
    }
    VmExit::Paused
}
