//! AMD-V: runs a vCPU until its next VM exit.
//!
//! Invariants: A guest can access only the memory that it was given. This module saves and restores the state that the
//! processor does not, so a guest can share a core with other code.

mod switch;

use super::vectors::MACHINE_CHECK;
use super::{clock, core_local, msr, vector_registers};
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::arch::asm;
use core::arch::x86_64::__cpuid_count;
use core::sync::atomic::{AtomicU64, Ordering::Relaxed};
use rayos_base::buffer::Buffer;
use rayos_base::limits::CORES_MAX;
use rayos_base::virtual_processor::{
    Doorbell, InjectedEvent, PortAccess, RAX, RSP, TscReading, VcpuMode, VcpuState, VmExit,
};
use x86_64::instructions::interrupts::without_interrupts;
use x86_64::registers::control::{Cr0Flags, Cr4Flags};
use x86_64::registers::debug::{DebugAddressRegister, Dr0, Dr1, Dr2, Dr3};
use x86_64::registers::model_specific::{Efer, EferFlags, Msr};

const PAGE: usize = 4096;
/// Offsets of the per-vCPU pages: VMCB, two host save areas, I/O permission map, MSR permission map.
const VMCB: usize = 0;
const HOST: usize = PAGE;
const HOST_SAVED: usize = 2 * PAGE;
const IOPM: usize = 3 * PAGE;
const MSRPM: usize = 6 * PAGE;
pub const VCPU_BYTES: usize = 8 * PAGE;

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
const SAVE_AREA_END: usize = 0x670;

/// The following faults are intercepted. Delivering one of them can raise it again, which would trap the core in an
/// uninterruptible loop.
const DEBUG: u64 = 1;
const ALIGNMENT: u64 = 17;
/// Intercepts INTR, NMI, SMI, INIT, VINTR (the interrupt window), RDPMC, CPUID, INVD, PAUSE, HLT, INVLPGA, port I/O,
/// MSRs and shutdown.
const INTERCEPT_MASK: u64 = 0x1f | 1 << 15 | 1 << 18 | 0b111 << 22 | 0b111 << 26 | 1 << 31;
/// Intercepts all AMD-V instructions, SKINIT, WBINVD, MONITOR, MWAIT and XSETBV (XCR0 is not switched).
const INTERCEPT_MASK_2: u64 = 0x7f | 0b1_1111 << 9;
/// Processors with a pause filter exit after 3,000 PAUSEs that are at most 128 cycles apart, as under KVM.
const PAUSES: u64 = 3000 << 48 | 128 << 32;
const V_INTR_MASKING: u64 = 1 << 24;
const REQUEST_INTERRUPT_WINDOW: u64 = 1 << 8 | 1 << 20;
const EFER_SVME: u64 = 1 << 12;
const RFLAGS_IF: u64 = 1 << 9;
const VALID: u64 = 1 << 31;
const FAULT: u64 = VALID | 3 << 8;
const WITH_CODE: u64 = 1 << 11;

/// The exit code of an intercepted exception is this plus its vector.
const EXIT_EXCEPTION: u64 = 0x40;

const VM_CR: u32 = 0xc001_0114;
const VM_CR_SVMDIS: u64 = 1 << 4;
const VM_HSAVE_PA: u32 = 0xc001_0117;
/// The MSRs that the guest may access directly, as `(first, count)`. They are saved and restored on each switch between
/// host and guest.
const PASSTHROUGH_MSRS: [(u32, u32); 3] = [(0x174, 3), (0xc000_0081, 4), (0xc000_0100, 3)];

/// The ID of the vCPU that last ran on each core. The guest entries in a core's TLB belong to that vCPU.
static LAST_VCPU: [AtomicU64; CORES_MAX] = [const { AtomicU64::new(0) }; CORES_MAX];
static NEXT_ID: AtomicU64 = AtomicU64::new(1);

#[repr(align(16))]
struct FxsaveArea([u8; 512]);

pub struct SvmVcpu {
    /// The vCPU's ID. Unlike the addresses of its pages, an ID is never reused.
    id: u64,
    pages: Buffer,
    /// The core that the vCPU last ran on.
    core: usize,
    /// DR0 to DR3.
    breakpoints: [u64; 4],
    pub state: VcpuState,
    /// Floating-point and vector registers, which the kernel does not use itself.
    vectors: Box<FxsaveArea>,
}

/// The reason why this processor cannot run virtual machines, if any.
pub fn unsupported_reason() -> Option<&'static str> {
    const NEEDED: &str =
        "this processor has no AMD-V with nested paging, which virtual machines need";
    let extended = __cpuid_count(0x8000_0000, 0).eax >= 0x8000_000a;
    let has_svm = extended && __cpuid_count(0x8000_0001, 0).ecx & 1 << 2 != 0;
    let has_nested_paging = has_svm && __cpuid_count(0x8000_000a, 0).edx & 1 != 0;
    // CPUID still reports AMD-V then, but setting EFER.SVME faults (AMD64 APM 2, 15.4).
    if has_svm && msr::read(VM_CR).is_some_and(|it| it & VM_CR_SVMDIS != 0) {
        return Some("AMD-V is disabled by the firmware; enable SVM in its setup");
    }
    (!has_nested_paging).then_some(NEEDED)
}

impl SvmVcpu {
    /// Creates a vCPU. `pages` must be `VCPU_BYTES` long, and the nested page tables at `tables` must outlive the vCPU.
    pub fn new(pages: Buffer, tables: u64) -> Self {
        let mut vectors = Box::new(FxsaveArea([0; 512]));
        vectors.0[..2].copy_from_slice(&0x37f_u16.to_le_bytes());
        vectors.0[24..28].copy_from_slice(&0x1f80_u32.to_le_bytes());
        let state = VcpuState {
            pat: 0x0007_0406_0007_0406,
            ..VcpuState::default()
        };
        let mut processor = Self {
            id: NEXT_ID.fetch_add(1, Relaxed),
            pages,
            core: 0,
            breakpoints: [0; 4],
            state,
            vectors,
        };
        processor.init_vmcb(tables);
        processor
    }

    /// Takes back the vCPU's pages. The vCPU cannot run afterwards.
    pub fn take_buffer(&mut self) -> Buffer {
        core::mem::replace(&mut self.pages, Buffer::new(&mut [], 0))
    }

    fn page_address(&self, offset: usize) -> u64 {
        self.pages.device_address() + offset as u64
    }

    fn set(&mut self, offset: usize, value: u64) {
        self.pages.bytes_mut()[offset..offset + 8].copy_from_slice(&value.to_le_bytes());
    }

    fn get(&self, offset: usize) -> u64 {
        let mut bytes = [0; 8];
        bytes.copy_from_slice(&self.pages.bytes()[offset..offset + 8]);
        u64::from_le_bytes(bytes)
    }

    /// Sets up 64-bit mode with flat segments and paging on.
    fn init_vmcb(&mut self, tables: u64) {
        self.pages.bytes_mut().fill(0);
        self.pages.bytes_mut()[IOPM..VCPU_BYTES].fill(0xff);
        for (first, count) in PASSTHROUGH_MSRS {
            for register in first..first + count {
                // Two permission bits per MSR; MSRs from C000_0000 on have a separate bitmap.
                let index = (register & 0x1fff) as usize;
                let map = MSRPM + if register >= 0xc000_0000 { 0x800 } else { 0 };
                self.pages.bytes_mut()[map + index / 4] &= !(0b11 << (index % 4 * 2));
            }
        }
        self.set(
            INTERCEPTS,
            INTERCEPT_MASK << 32 | 1 << DEBUG | 1 << ALIGNMENT | 1 << MACHINE_CHECK,
        );
        self.set(INTERCEPTS_2, INTERCEPT_MASK_2);
        self.set(PAUSE_FILTER, PAUSES);
        self.set(IOPM_BASE, self.page_address(IOPM));
        self.set(MSRPM_BASE, self.page_address(MSRPM));
        self.set(NP_ENABLE, 1);
        self.set(NESTED_CR3, tables);
        self.reset(
            0xffff_ffff << 32 | 0xa9b << 16 | 0x10,
            0xffff_ffff << 32 | 0xc93 << 16 | 0x18,
        );
        let mode = Cr0Flags::PAGING | Cr0Flags::PROTECTED_MODE_ENABLE | Cr0Flags::EXTENSION_TYPE;
        self.set(CR0, mode.bits());
        self.set(CR4, Cr4Flags::PHYSICAL_ADDRESS_EXTENSION.bits());
        let features = EferFlags::LONG_MODE_ENABLE | EferFlags::LONG_MODE_ACTIVE;
        self.state.efer = features.bits();
    }

    /// Resets the guest's registers. `code` and `data` each pack a segment's limit, attributes and selector.
    fn reset(&mut self, code: u64, data: u64) {
        self.pages.bytes_mut()[SEGMENTS..SAVE_AREA_END].fill(0);
        let (table, task) = (0xffff << 32 | 0x82 << 16, 0xffff << 32 | 0x8b << 16);
        // ES, CS, SS, DS, FS, GS, GDTR, LDTR, IDTR, TR.
        let segments = [
            data,
            code,
            data,
            data,
            data,
            data,
            0xffff << 32,
            table,
            0xffff << 32,
            task,
        ];
        for (index, segment) in segments.into_iter().enumerate() {
            self.set(SEGMENTS + 16 * index, segment);
        }
        self.set(CR0, Cr0Flags::EXTENSION_TYPE.bits());
        self.set(DR6, 0xffff_0ff0);
        self.set(DR7, 0x400);
        self.set(RFLAGS, 2);
        self.set(EXIT_INT_INFO, 0);
        self.id = NEXT_ID.fetch_add(1, Relaxed);
    }

    pub fn start_at(&mut self, page: u8) {
        const CODE_BASE: usize = SEGMENTS + 24;
        let page = u64::from(page);
        self.reset(
            0xffff << 32 | 0x9b << 16 | page << 8,
            0xffff << 32 | 0x93 << 16,
        );
        self.set(CODE_BASE, page << 12);
        self.state = VcpuState {
            pat: self.state.pat,
            tsc_offset: self.state.tsc_offset,
            ..VcpuState::default()
        };
    }

    pub fn mode(&self) -> VcpuMode {
        let code = self.get(SEGMENTS + 16) >> 16;
        let is_long = self.state.efer & 1 << 10 != 0 && code & 1 << 9 != 0;
        VcpuMode {
            has_paging: self.get(CR0) & 1 << 31 != 0,
            has_pae: self.get(CR4) & 1 << 5 != 0,
            address_bytes: if is_long { 8 } else { 2 << (code >> 10 & 1) },
            segment_bases: core::array::from_fn(|index| match index {
                0..4 if is_long => 0,
                _ => self.get(SEGMENTS + 16 * index + 8),
            }),
            is_direction_down: self.get(RFLAGS) & 1 << 10 != 0,
        }
    }

    pub fn save(&self) -> Vec<u8> {
        let [a, b, c, d] = self.breakpoints;
        let words = [self.get(EXIT_INT_INFO), self.get(SHADOW), a, b, c, d].map(u64::to_le_bytes);
        [
            &self.vectors.0,
            &self.pages.bytes()[SEGMENTS..SAVE_AREA_END],
            words.as_flattened(),
        ]
        .concat()
    }

    /// Restores only the guest's registers and interrupt state. Invalid values are rejected later, by VMRUN.
    pub fn restore(&mut self, saved: &[u8]) -> Option<()> {
        let (vectors, rest) = saved.split_first_chunk()?;
        let (area, words) = rest.split_at_checked(SAVE_AREA_END - SEGMENTS)?;
        let words: [[u8; 8]; 6] = words.as_chunks().0.try_into().ok()?;
        let [undelivered, shadow, breakpoints @ ..] = words.map(u64::from_le_bytes);
        self.vectors.0 = *vectors;
        // Clear the reserved bits of MXCSR, because loading them would fault in the kernel.
        self.vectors.0[26..28].fill(0);
        self.pages.bytes_mut()[SEGMENTS..SAVE_AREA_END].copy_from_slice(area);
        self.set(EXIT_INT_INFO, undelivered);
        self.set(SHADOW, shadow & 1);
        self.breakpoints = breakpoints;
        Some(())
    }

    /// Returns whether the guest is in the interrupt shadow of STI.
    ///
    /// In that state, `run` does not request an interrupt-window exit, because QEMU 7 would report the exit one
    /// instruction early. The guest would then handle its interrupt before HLT, and sleep instead of being woken.
    pub fn is_in_interrupt_shadow(&self) -> bool {
        self.get(SHADOW) & 1 != 0
    }

    /// Runs until the guest, the doorbell or an interrupt on this core causes an exit.
    pub fn run(&mut self, doorbell: &Doorbell) -> VmExit {
        let (state, is_shadowed) = (self.state, self.is_in_interrupt_shadow());
        self.set(TSC_OFFSET, state.tsc_offset);
        self.set(GUEST_RAX, state.general[RAX]);
        self.set(GUEST_RSP, state.general[RSP]);
        self.set(GUEST_RIP, state.ip);
        self.set(CR3, state.cr3);
        // Without this bit, a machine check in guest mode would be a shutdown.
        self.set(
            CR4,
            self.get(CR4) | Cr4Flags::MACHINE_CHECK_EXCEPTION.bits(),
        );
        self.set(EFER, state.efer | EFER_SVME);
        self.set(GUEST_PAT, state.pat);
        let window = if state.wants_interrupt_window && !is_shadowed {
            REQUEST_INTERRUPT_WINDOW
        } else {
            0
        };
        self.set(INTERRUPT_CONTROL, V_INTR_MASKING | window);
        // An event whose delivery was cut short by the last exit is injected first.
        let undelivered = self.get(EXIT_INT_INFO);
        let event = match state.event {
            _ if undelivered & VALID != 0 => undelivered,
            Some(InjectedEvent::Interrupt(vector)) => VALID | u64::from(vector),
            Some(InjectedEvent::InvalidOpcode) => FAULT | 6,
            Some(InjectedEvent::NonMaskable) => VALID | 2 << 8 | 2,
            Some(InjectedEvent::GeneralProtection) => FAULT | WITH_CODE | 13,
            None => 0,
        };
        self.set(EVENT_INJECTION, event);
        if !without_interrupts(|| {
            doorbell.try_enter_guest(core_local::index(), |is_stale| self.enter(is_stale))
        }) {
            return VmExit::Paused;
        }
        if is_shadowed && self.get(GUEST_RIP) == state.ip {
            self.set(SHADOW, 1);
        }
        if undelivered & VALID == 0 {
            self.state.event = None;
        }
        self.decode_exit()
    }

    /// Enters the guest. Interrupts must be off.
    fn enter(&mut self, is_stale: bool) {
        let control = self.page_address(VMCB);
        let core = core_local::index();
        let has_moved = core::mem::replace(&mut self.core, core) != core;
        let needs_flush = LAST_VCPU[core].swap(self.id, Relaxed) != self.id || has_moved;
        self.set(ASID, 1 | u64::from(needs_flush || is_stale) << 32);
        let [a, b, c, d] = self.breakpoints;
        Dr0::write(a);
        Dr1::write(b);
        Dr2::write(c);
        Dr3::write(d);
        let vectors = self.vectors.0.as_mut_ptr();
        // SAFETY: `unsupported_reason` has confirmed AMD-V. The VMCB confines the guest to its own memory, and the
        // vCPU's pages belong to `self`. `enter` restores everything except the vector registers, which the kernel does
        // not use; their control settings are reset for compiled programs.
        unsafe {
            Efer::update(|flags| flags.insert(EferFlags::SECURE_VIRTUAL_MACHINE_ENABLE));
            Msr::new(VM_HSAVE_PA).write(self.page_address(HOST_SAVED));
            asm!("fxrstor64 [{}]", in(reg) vectors, options(nostack));
            switch::enter(&mut self.state.general, control, self.page_address(HOST));
            asm!("fxsave64 [{}]", in(reg) vectors, options(nostack));
            vector_registers::reset_control();
        }
        self.breakpoints = [Dr0::read(), Dr1::read(), Dr2::read(), Dr3::read()];
        if self.get(EXIT_CODE) == EXIT_EXCEPTION + MACHINE_CHECK {
            // SAFETY: the error is the host's, so this calls its handler, which expects no error code.
            unsafe { asm!("int {}", const MACHINE_CHECK) };
        }
    }

    /// Reads the guest state from the VMCB and decodes the exit reason.
    fn decode_exit(&mut self) -> VmExit {
        const INTERRUPT: u64 = 0x60;
        const SMI_INIT: [u64; 3] = [0x61, 0x62, 0x63];
        const VINTR: u64 = 0x64;
        const FORBIDDEN: [u64; 12] = [
            0x6f, 0x7a, 0x80, 0x82, 0x83, 0x84, 0x85, 0x86, 0x8a, 0x8b, 0x8c, 0x8d,
        ];
        let (code, detail) = (self.get(EXIT_CODE) as u32 as u64, self.get(EXIT_INFO_1));
        let address = self.get(EXIT_INFO_2);
        let (ip, flags) = (self.get(GUEST_RIP), self.get(RFLAGS));
        self.state.general[RAX] = self.get(GUEST_RAX);
        self.state.general[RSP] = self.get(GUEST_RSP);
        self.state.cr3 = self.get(CR3);
        self.state.efer = self.get(EFER) & !EFER_SVME;
        self.state.pat = self.get(GUEST_PAT);
        // INT, INT3 and INTO are executed again instead of being reinjected.
        if matches!(
            self.get(EXIT_INT_INFO) & 0x7ff,
            0x303 | 0x304 | 0x400..=0x4ff
        ) {
            self.set(EXIT_INT_INFO, 0);
        }
        let (exit, length) = match code {
            INTERRUPT => (VmExit::Paused, 0),
            code if SMI_INIT.contains(&code) => (VmExit::Paused, 0),
            VINTR => (VmExit::InterruptWindow, 0),
            0x41 => (self.reflect(DEBUG), 0),
            0x51 => (self.reflect(WITH_CODE | ALIGNMENT), 0),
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
                    ip,
                };
                (VmExit::Port(access), address.wrapping_sub(ip))
            }
            0x7c if detail == 0 => (VmExit::ReadMsr, 2),
            0x7c => (VmExit::WriteMsr, 2),
            0x7f => (VmExit::Shutdown, 0),
            0x81 => (VmExit::Hypercall, 3),
            0x400 => (VmExit::Memory { address }, 0),
            code if FORBIDDEN.contains(&code) => {
                self.state.event = Some(InjectedEvent::InvalidOpcode);
                (VmExit::Fault, 0)
            }
            code => (VmExit::Unexpected(code), 0),
        };
        self.state.ip = match self.get(NEXT_RIP) {
            // The lengths above omit prefixes. A processor that does not save the next RIP leaves it 0 (15.7.1).
            next if next != 0 && length > 0 => next,
            _ => ip.wrapping_add(length),
        };
        // The interrupt shadow lasts one instruction, so emulating an instruction ends it.
        if length > 0 {
            self.set(SHADOW, 0);
        }
        let is_busy = self.get(EXIT_INT_INFO) & VALID != 0 || self.is_in_interrupt_shadow();
        self.state.is_interruptible = flags & RFLAGS_IF != 0 && !is_busy;
        exit
    }

    /// Hands an intercepted fault back to the guest.
    fn reflect(&mut self, fault: u64) -> VmExit {
        self.set(EXIT_INT_INFO, FAULT | fault);
        VmExit::Fault
    }
}

pub fn cpuid(leaf: u32, subleaf: u32) -> [u32; 4] {
    let result = __cpuid_count(leaf, subleaf);
    [result.eax, result.ebx, result.ecx, result.edx]
}

pub fn read_tsc() -> TscReading {
    TscReading {
        now: clock::now(),
        count: clock::ticks(),
        hz: clock::hz(),
    }
}
