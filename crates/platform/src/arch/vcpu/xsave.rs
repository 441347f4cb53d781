//! A guest's floating-point, vector and protection key registers.
//!
//! All components are switched whatever the guest's XCR0 says: it can enable one later, and use PKRU without it.

use super::host_cpuid;
use crate::arch::{cpu, vector_registers};
use core::arch::asm;
use spin::Once;
use x86_64::registers::control::{Cr4, Cr4Flags};
use x86_64::registers::xcontrol::XCr0;

pub const LEAF: u32 = 0xd;

const X87: u64 = 1;
const SSE: u64 = 1 << 1;
const AVX: u64 = 1 << 2;
const AVX_512: u64 = 0b111 << 5;
const PKRU: u64 = 1 << 9;

/// Indices of words in the standard format, which ends with PKRU (Intel SDM 1, 13.4).
const MXCSR: usize = 3;
const XSTATE_BV: usize = 64;
const HEADER_END: usize = 72;
const AREA_WORDS: usize = 344;

/// The components that guests may use, which is also the host's XCR0. It is 0 if the processor has only FXSAVE.
fn components() -> u64 {
    static ALL: Once<u64> = Once::new();
    *ALL.call_once(|| {
        if cpu::has(|it| it.has_xsave()) {
            u64::from(host_cpuid(LEAF, 0)[0]) & (X87 | SSE | AVX | AVX_512 | PKRU)
        } else {
            0
        }
    })
}

/// Invariant: XRSTOR accepts `area`, and XSETBV accepts `xcr0`.
#[repr(C, align(64))]
pub struct ExtendedState {
    pub area: [u64; AREA_WORDS],
    pub xcr0: u64,
}

/// Enables XSAVE on the running core.
pub fn enable() {
    if components() != 0 {
        // SAFETY: CPUID reports XSAVE and these components.
        unsafe {
            Cr4::update(|flags| flags.insert(Cr4Flags::OSXSAVE));
            XCr0::write_raw(components());
        }
    }
}

/// The rules of XSETBV (Intel SDM 1, 13.3).
pub fn is_valid_xcr0(value: u64) -> bool {
    let levels = [X87, X87 | SSE, X87 | SSE | AVX, X87 | SSE | AVX | AVX_512];
    value & !(components() | X87) == 0 && levels.contains(&(value & !PKRU))
}

/// The XCR0 of the guest whose state is loaded. It is not cached, because QEMU 7.2 ignores the intercept of XSETBV.
pub fn loaded_xcr0() -> u64 {
    match components() {
        0 => X87,
        all => XCr0::read_raw() & all,
    }
}

/// Sets the XCR0 of the guest whose state is loaded.
pub fn load_xcr0(value: u64) {
    if components() != 0 && is_valid_xcr0(value) && value != XCr0::read_raw() {
        // SAFETY: XSETBV accepts the value. The kernel uses only legacy SSE instructions, which ignore XCR0.
        unsafe { XCr0::write_raw(value) };
    }
}

pub fn cpuid(subleaf: u32, xcr0: u64) -> [u32; 4] {
    const XSAVEOPT: u32 = 1;
    let all = components();
    match subleaf {
        0 => [all as u32, area_bytes(xcr0), area_bytes(all), 0],
        1 => [host_cpuid(LEAF, 1)[0] & XSAVEOPT, 0, 0, 0],
        2..64 if all >> subleaf & 1 != 0 => host_cpuid(LEAF, subleaf),
        _ => [0; 4],
    }
}

fn area_bytes(components: u64) -> u32 {
    let extended = (2..64).filter(|index| components >> index & 1 != 0);
    let ends = extended
        .map(|index| host_cpuid(LEAF, index))
        .map(|[size, offset, ..]| offset + size);
    ends.fold(8 * HEADER_END as u32, u32::max)
}

impl ExtendedState {
    pub fn new() -> Self {
        invariant!(
            area_bytes(components()) as usize <= 8 * AREA_WORDS,
            "the XSAVE area is too small"
        );
        let mut area = [0; AREA_WORDS];
        area[0] = 0x37f;
        area[MXCSR] = 0x1f80;
        Self { area, xcr0: X87 }
    }

    /// Takes untrusted values, and clears the reserved bits, because loading them would fault in the kernel.
    pub fn restore(&mut self, xcr0: u64, area: &[u64; AREA_WORDS]) -> Result<(), &'static str> {
        if !is_valid_xcr0(xcr0) {
            return Err("this node's processor lacks registers that the machine uses");
        }
        self.xcr0 = xcr0;
        self.area = *area;
        self.area[MXCSR] &= 0xffff;
        self.area[XSTATE_BV] &= components();
        self.area[XSTATE_BV + 1..HEADER_END].fill(0);
        Ok(())
    }

    /// Puts the guest's values into the registers. `enable` must have been called.
    pub fn load(&self) {
        let all = components();
        let area = self.area.as_ptr();
        // SAFETY: the area is aligned, large enough and valid, and the kernel keeps nothing in these registers.
        unsafe {
            if all == 0 {
                asm!("fxrstor64 [{}]", in(reg) area, options(nostack));
            } else {
                asm!("xrstor64 [{}]", in(reg) area, in("rax") all, in("rdx") 0_u64, options(nostack));
            }
        }
        load_xcr0(self.xcr0);
    }

    /// Saves the guest's values, and restores the host's XCR0 and control settings.
    pub fn unload(&mut self) {
        self.xcr0 = loaded_xcr0();

        let all = components();
        let area = self.area.as_mut_ptr();
        // SAFETY: the area is aligned and large enough, and CPUID reports these components.
        unsafe {
            if all == 0 {
                asm!("fxsave64 [{}]", in(reg) area, options(nostack));
            } else {
                if XCr0::read_raw() != all {
                    XCr0::write_raw(all);
                }
                asm!("xsave64 [{}]", in(reg) area, in("rax") all, in("rdx") 0_u64, options(nostack));
            }
            if all & AVX != 0 {
                // The host's SSE code would be slow while the upper halves are in use.
                asm!("vzeroupper", options(nostack));
            }
        }

        // This also clears the x87 pointers, which older AMD processors would pass on to the next guest.
        vector_registers::reset_control();
    }
}
