//! The back end for AMD-V.

use super::*;
use crate::memory::guest::NO_MEMORY;
use rayos_base::virtual_processor::{PortAccess, RSP};
use x86_64::registers::model_specific::{Efer, Msr};

/// Offsets of the per-vCPU pages: VMCB, two host save areas, I/O permission map, MSR permission map.
const VMCB: usize = 0;
const HOST: usize = PAGE;
const HOST_SAVED: usize = 2 * PAGE;
const IOPM: usize = 3 * PAGE;
const MSRPM: usize = 6 * PAGE;
const VCPU_BYTES: usize = 8 * PAGE;

/// Offsets in the VMCB (AMD64 APM 2, appendix B).
const INTERCEPTS: usize = 0x08;
const INTERCEPTS_2: usize = 0x10;
const PAUSE_FILTER: usize = 0x38;
const IOPM_BASE: usize = 0x40;
const MSRPM_BASE: usize = 0x48;
const TSC_OFFSET: usize = 0x50;
const ASID: usize = 0x58;
const INTERRUPT_CONTROL: usize = 0x60;
const SHADOW: usize = 0x68;
const EXIT_CODE: usize = 0x70;
const EXIT_INFO_1: usize = 0x78;
const EXIT_INFO_2: usize = 0x80;
const EXIT_INT_INFO: usize = 0x88;
const NP_ENABLE: usize = 0x90;
const EVENT_INJECTION: usize = 0xa8;
const NESTED_CR3: usize = 0xb0;
const NEXT_RIP: usize = 0xc8;
const SEGMENTS: usize = 0x400;
/// The CPL is in the fourth byte.
const CPL: usize = 0x4c8;
const EFER: usize = 0x4d0;
const CR4: usize = 0x548;
const CR3: usize = 0x550;
const CR0: usize = 0x558;
const DR7: usize = 0x560;
const DR6: usize = 0x568;
const RFLAGS: usize = 0x570;
const GUEST_RIP: usize = 0x578;
const GUEST_RSP: usize = 0x5d8;
const GUEST_RAX: usize = 0x5f8;
const GUEST_PAT: usize = 0x668;
/// The last word is SPEC_CTRL, on processors that switch it themselves.
const SAVE_AREA_END: usize = 0x6e8;

/// Intercepts INTR, NMI, SMI, INIT, RDPMC, CPUID, INVD, PAUSE, HLT, INVLPGA, port I/O, MSRs and shutdown.
const INTERCEPT_MASK: u64 = 0xf | 1 << 15 | 1 << 18 | 0b111 << 22 | 0b111 << 26 | 1 << 31;
/// Makes a virtual interrupt exit instead, which reports the interrupt window.
const INTERCEPT_VINTR: u64 = 1 << 4;
/// Intercepts all AMD-V instructions, SKINIT, WBINVD, MONITOR, MWAIT and XSETBV.
const INTERCEPT_MASK_2: u64 = 0x7f | 0b1_1111 << 9;
/// Processors with a pause filter exit after 3,000 PAUSEs that are at most 128 cycles apart, as under KVM.
const PAUSES: u64 = 3000 << 48 | 128 << 32;
/// The guest's CR8.
const V_TPR: u64 = 0xf;
const V_INTR_MASKING: u64 = 1 << 24;
const V_IRQ: u64 = 1 << 8;
const V_IGN_TPR: u64 = 1 << 20;
const EFER_SVME: u64 = 1 << 12;

const VM_CR: u32 = 0xc001_0114;
const VM_CR_SVMDIS: u64 = 1 << 4;
const VM_HSAVE_PA: u32 = 0xc001_0117;

pub struct SvmVcpu {
    pages: SharedMemory,
}

pub fn check_support() -> Result<(), &'static str> {
    let has_svm = host_cpuid(0x8000_0001, 0)[2] & 1 << 2 != 0;
    // CPUID still reports AMD-V then, but setting EFER.SVME faults (AMD64 APM 2, 15.4).
    if has_svm && msr::read(VM_CR).is_some_and(|it| it & VM_CR_SVMDIS != 0) {
        return Err("AMD-V is disabled by the firmware; enable SVM in its setup");
    }
    let has_nested_paging = has_svm && host_cpuid(0x8000_000a, 0)[3] & 1 != 0;
    if !has_nested_paging {
        return Err(UNSUPPORTED);
    }
    Ok(())
}

/// The offsets of the guest's state in the VMCB, each with the bits that belong to the guest.
fn guest_words() -> impl Iterator<Item = (usize, u64)> {
    let save_area = (SEGMENTS..SAVE_AREA_END).step_by(8);
    save_area
        .map(|offset| (offset, u64::MAX))
        .chain([(SHADOW, 1), (INTERRUPT_CONTROL, V_TPR)])
}

impl VcpuBackend for SvmVcpu {
    fn reset(&mut self, code: GuestSegment, data: GuestSegment, cr0: u64, cr4: u64) {
        guest_words().for_each(|(offset, _)| self.set(offset, 0));
        let table = GuestSegment::real(0, 0);
        let ldt = GuestSegment::LDT;
        let task = GuestSegment::TSS;
        // ES, CS, SS, DS, FS, GS, GDTR, LDTR, IDTR, TR.
        let segments = [data, code, data, data, data, data, table, ldt, table, task];
        for (offset, it) in (SEGMENTS..).step_by(16).zip(segments) {
            let attributes = it.attributes >> 12 << 8 | it.attributes & 0xff;
            self.set(offset, it.limit << 32 | attributes << 16 | it.selector);
            self.set(offset + 8, it.base);
        }
        self.set(CR0, cr0);
        self.set(CR4, cr4);
        self.set(DR6, DR6_RESET);
        self.set(DR7, DR7_RESET);
        self.set(RFLAGS, 2);
    }

    fn mode_registers(&self) -> ModeRegisters {
        ModeRegisters {
            cr0: self.get(CR0),
            cr4: self.get(CR4),
            rflags: self.get(RFLAGS),
            code_size: self.get(SEGMENTS + 16) >> 25,
            segment_bases: core::array::from_fn(|index| self.get(SEGMENTS + 16 * index + 8)),
        }
    }

    fn save(&self) -> Vec<u64> {
        guest_words().map(|(offset, _)| self.get(offset)).collect()
    }

    fn restore(&mut self, saved: &[u64]) -> Option<()> {
        for ((offset, mask), value) in guest_words().zip(saved) {
            self.set(offset, value & mask);
        }
        (saved.len() == guest_words().count()).then_some(())
    }

    /// In the shadow of STI, QEMU 7 would report the window one instruction early. The guest would then handle its
    /// interrupt before HLT, and sleep instead of being woken. The window also needs the virtual interrupt, of which
    /// there is only one.
    fn ignores_interrupt_window(&self, guest: &GuestContext) -> bool {
        let has_interrupt = guest.undelivered & !0xff == VALID
            || matches!(guest.state.event, Some(InjectedEvent::Interrupt(_)));
        self.is_shadowed() || has_interrupt
    }

    fn load(&mut self, is_switch: bool) {
        if is_switch {
            // SAFETY: `new` has confirmed AMD-V, and the pages belong to `self`. What VMSAVE stores never changes on a
            // running core.
            unsafe {
                Efer::write_raw(Efer::read_raw() | EFER_SVME);
                Msr::new(VM_HSAVE_PA).write(self.page_address(HOST_SAVED));
                asm!("vmsave rax", in("rax") self.page_address(HOST), options(nostack));
            }
        }
    }

    fn run(&mut self, guest: &mut GuestContext, needs_flush: bool) -> VmExit {
        let wants_window =
            guest.state.wants_interrupt_window && !self.ignores_interrupt_window(guest);
        let event = guest.take_event();
        let state = &mut guest.state;
        let is_shadowed = self.is_shadowed();

        self.set(TSC_OFFSET, hardware_tsc_offset(state));
        self.set(GUEST_RAX, state.general[RAX]);
        self.set(GUEST_RSP, state.general[RSP]);
        self.set(GUEST_RIP, state.ip);
        self.set(CR3, state.cr3);
        self.set(CR4, self.get(CR4) | CR4_MCE);
        self.set(EFER, state.efer | EFER_SVME);
        self.set(GUEST_PAT, state.pat);
        let is_virtual = self.set_event(event, wants_window);
        self.set(ASID, 1 | u64::from(needs_flush) << 32);

        let vmcb = self.page_address(VMCB);
        let host = self.page_address(HOST);
        // SAFETY: `load` has set up this core. The VMCB confines the guest to its own memory, and the pages belong to
        // `self`.
        unsafe {
            barriers().around_guest(&mut guest.spec_ctrl, || {
                switch::vmrun(&mut state.general, vmcb, host)
            });
        }

        if is_shadowed && self.get(GUEST_RIP) == state.ip {
            self.set(SHADOW, 1);
        }
        guest.set_undelivered(if is_virtual && self.get(INTERRUPT_CONTROL) & V_IRQ != 0 {
            event
        } else {
            self.get(EXIT_INT_INFO)
        });
        self.on_exit(guest)
    }
}

impl SvmVcpu {
    pub fn new(tables: u64) -> Result<Self, &'static str> {
        check_support()?;
        let pages = SharedMemory::allocate(VCPU_BYTES).map_err(|_| NO_MEMORY)?;
        let vcpu = Self { pages };
        (IOPM..VCPU_BYTES)
            .step_by(8)
            .for_each(|offset| vcpu.set(offset, u64::MAX));
        for register in passthrough_msrs() {
            // Two permission bits per MSR; MSRs from C000_0000 on have a separate bitmap.
            let index = (register & 0x1fff | register >> 31 << 13) as usize;
            let offset = MSRPM + index / 32 * 8;
            vcpu.set(offset, vcpu.get(offset) & !(0b11 << (index % 32 * 2)));
        }
        vcpu.set(INTERCEPTS_2, INTERCEPT_MASK_2);
        vcpu.set(PAUSE_FILTER, PAUSES);
        vcpu.set(IOPM_BASE, vcpu.page_address(IOPM));
        vcpu.set(MSRPM_BASE, vcpu.page_address(MSRPM));
        vcpu.set(NP_ENABLE, 1);
        vcpu.set(NESTED_CR3, tables);
        Ok(vcpu)
    }

    fn page_address(&self, offset: usize) -> u64 {
        self.pages.device_address() + offset as u64
    }

    fn set(&self, offset: usize, value: u64) {
        self.pages.write_u64(offset, value);
    }

    fn get(&self, offset: usize) -> u64 {
        self.pages.read_u64(offset)
    }

    fn is_shadowed(&self) -> bool {
        self.get(SHADOW) & 1 != 0
    }

    /// Sets up the event and the interrupt window. Returns whether the event became a virtual interrupt (15.21.4).
    ///
    /// QEMU delivers an injected interrupt a second time if its thread is kicked before the next exit, even while the
    /// guest has interrupts disabled. So none is ever injected.
    fn set_event(&self, event: u64, wants_window: bool) -> bool {
        let is_virtual = event & !0xff == VALID;
        let (injected, vector) = if is_virtual {
            (0, event & 0xff)
        } else {
            (event, 0)
        };
        let request = if is_virtual || wants_window {
            vector << 32 | V_IRQ | V_IGN_TPR
        } else {
            0
        };
        let intercepts = if wants_window {
            INTERCEPT_MASK | INTERCEPT_VINTR
        } else {
            INTERCEPT_MASK
        };
        let priority = self.get(INTERRUPT_CONTROL) & V_TPR;
        self.set(EVENT_INJECTION, injected);
        self.set(INTERCEPTS, intercepts << 32 | INTERCEPTED_EXCEPTIONS);
        self.set(INTERRUPT_CONTROL, V_INTR_MASKING | request | priority);
        is_virtual
    }

    fn on_exit(&self, guest: &mut GuestContext) -> VmExit {
        let state = &mut guest.state;
        state.general[RAX] = self.get(GUEST_RAX);
        state.general[RSP] = self.get(GUEST_RSP);
        state.ip = self.get(GUEST_RIP);
        state.cr3 = self.get(CR3);
        state.efer = self.get(EFER) & !EFER_SVME;
        let (exit, length) = self.decode_exit(guest);
        if length > 0 {
            // The length omits prefixes. A processor that does not save the next RIP leaves it 0 (15.7.1).
            guest.state.ip = match self.get(NEXT_RIP) {
                0 => guest.state.ip.wrapping_add(length),
                next => next,
            };
            // The interrupt shadow lasts one instruction, so emulating an instruction ends it.
            self.set(SHADOW, 0);
        }
        guest.set_interruptible(self.get(RFLAGS), self.is_shadowed());
        exit
    }

    /// Returns the exit, and the length of the instruction if the guest resumes after it (appendix C).
    fn decode_exit(&self, guest: &mut GuestContext) -> (VmExit, u64) {
        const XSETBV: u32 = 0x8d;
        let detail = self.get(EXIT_INFO_1);
        let address = self.get(EXIT_INFO_2);
        match self.get(EXIT_CODE) as u32 {
            0x41 => (guest.reflect(DEBUG), 0),
            0x51 => (guest.reflect(WITH_CODE | ALIGNMENT), 0),
            0x52 => (forward_to_host::<MACHINE_CHECK>(), 0),
            // An interrupt, NMI, SMI or INIT, which stays pending.
            0x60..=0x63 => (VmExit::Paused, 0),
            0x64 => (VmExit::InterruptWindow, 0),
            // INVD and WBINVD are skipped: the caches belong to the host.
            0x76 | 0x89 => (VmExit::Paused, 2),
            0x77 => (VmExit::SpinLoop, 2),
            0x72 => (VmExit::Cpuid, 2),
            0x78 => (VmExit::Halted, 1),
            0x7b => {
                let access = PortAccess {
                    port: (detail >> 16) as u16,
                    bytes: (detail >> 4) as u8 & 0b111,
                    is_read: detail & 1 != 0,
                    is_string: detail & 1 << 2 != 0,
                    is_repeated: detail & 1 << 3 != 0,
                    ip: guest.state.ip,
                };
                (VmExit::Port(access), address.wrapping_sub(access.ip))
            }
            0x7c if detail == 0 => (VmExit::ReadMsr, 2),
            0x7c => (VmExit::WriteMsr, 2),
            0x7f => (VmExit::Shutdown, 0),
            0x81 => (VmExit::Hypercall, 3),
            // RDPMC, the instructions of AMD-V, MONITOR and MWAIT.
            0x6f | 0x7a | 0x80 | 0x82..=0x86 | 0x8a..=0x8c => {
                (guest.raise(InjectedEvent::InvalidOpcode), 0)
            }
            XSETBV if guest.try_xsetbv(self.get(CPL) >> 24 & 3) => (VmExit::Paused, 3),
            XSETBV => (guest.raise(InjectedEvent::GeneralProtection), 0),
            0x400 => (VmExit::Memory { address }, 0),
            code => (guest.unexpected(ExitCause::SvmExit(code), detail), 0),
        }
    }
}
