//! Barriers against speculative execution across a VM entry or exit.
//!
//! `switch` has the two that need no MSR. `docs/design/threat-model.md` says what remains.

use super::{has_vmx, host_cpuid};
use crate::arch::msr;
use spin::Once;
use x86_64::registers::model_specific::{Efer, Msr};

const SPEC_CTRL: u32 = 0x48;
const PRED_CMD: u32 = 0x49;
pub const ARCH_CAPABILITIES: u32 = 0x10a;
const FLUSH_CMD: u32 = 0x10b;

/// Bits of ARCH_CAPABILITIES.
const RDCL_NO: u64 = 1;
const IBRS_ALL: u64 = 1 << 1;
const SKIP_L1DFL_VMENTRY: u64 = 1 << 3;

pub fn barriers() -> &'static SpeculationBarriers {
    static DETECTED: Once<SpeculationBarriers> = Once::new();
    DETECTED.call_once(SpeculationBarriers::detect)
}

pub struct SpeculationBarriers {
    /// The host's value of SPEC_CTRL, if the register exists.
    spec_ctrl: Option<u64>,
    capabilities: u64,
    has_ibpb: bool,
    has_automatic_ibrs: bool,
    /// Whether a guest could read the L1 data cache (L1TF), and the cache can be flushed.
    flushes_l1d: bool,
}

impl SpeculationBarriers {
    fn detect() -> Self {
        const IBRS: u64 = 1;
        const BHI_DIS_S: u64 = 1 << 10;
        let intel = |bit: u32| host_cpuid(7, 0)[3] >> bit & 1 != 0;
        let amd = |bit: u32| host_cpuid(0x8000_0008, 0)[1] >> bit & 1 != 0;
        let capabilities = intel(29)
            .then(|| msr::read(ARCH_CAPABILITIES))
            .flatten()
            .unwrap_or(0);
        // IBRS, STIBP and SSBD each imply the register.
        let has_spec_ctrl =
            [26, 27, 31].into_iter().any(intel) || [14, 15, 24].into_iter().any(amd);
        // Only enhanced IBRS is cheap enough to stay on.
        let ibrs = if capabilities & IBRS_ALL != 0 {
            IBRS
        } else {
            0
        };
        let bhi = BHI_DIS_S * u64::from(host_cpuid(7, 2)[3] >> 4 & 1);
        Self {
            spec_ctrl: (has_spec_ctrl && msr::read(SPEC_CTRL).is_some()).then_some(ibrs | bhi),
            capabilities,
            has_ibpb: intel(26) || amd(12),
            has_automatic_ibrs: host_cpuid(0x8000_0021, 0)[0] & 1 << 8 != 0,
            flushes_l1d: has_vmx()
                && intel(28)
                && capabilities & (RDCL_NO | SKIP_L1DFL_VMENTRY) == 0,
        }
    }

    /// The MSRs with which a guest protects itself.
    pub fn msrs(&self) -> impl Iterator<Item = u32> {
        let spec_ctrl = self.spec_ctrl.map(|_| SPEC_CTRL);
        spec_ctrl
            .into_iter()
            .chain(self.has_ibpb.then_some(PRED_CMD))
    }

    /// The bits of ARCH_CAPABILITIES that tell which flaws the processor has, without those that announce more MSRs.
    pub fn guest_capabilities(&self) -> u64 {
        self.capabilities & 0x1d1a_e17f
    }

    /// Keeps the branch predictions of what ran on this core from steering the next vCPU.
    pub fn on_vcpu_switch(&self) {
        const EFER_AIBRSE: u64 = 1 << 21;
        // SAFETY: CPUID reports these bits, and they only restrict speculation.
        unsafe {
            if let Some(host) = self.spec_ctrl {
                msr::write(SPEC_CTRL, host);
            }
            if self.has_automatic_ibrs {
                Efer::write_raw(Efer::read_raw() | EFER_AIBRSE);
            }
            if self.has_ibpb {
                msr::write(PRED_CMD, 1);
            }
        }
    }

    /// Calls `enter` with the guest's SPEC_CTRL. No indirect branch may come between the exit and the host's value, so
    /// this is inlined, and avoids `msr` there.
    #[inline(always)]
    pub fn around_guest<T>(&self, guest: &mut u64, enter: impl FnOnce() -> T) -> T {
        // SAFETY: these registers affect only speculation and caching. An invalid restored value is refused.
        unsafe {
            if self.spec_ctrl.is_some_and(|host| host != *guest) {
                msr::write(SPEC_CTRL, *guest);
            }
            if self.flushes_l1d {
                msr::write(FLUSH_CMD, 1);
            }
        }
        let result = enter();
        if let Some(host) = self.spec_ctrl {
            // SAFETY: `detect` has read the register, and the processor reports the host's bits.
            unsafe {
                *guest = Msr::new(SPEC_CTRL).read();
                if *guest != host {
                    Msr::new(SPEC_CTRL).write(host);
                }
                // A misprediction of the comparison must not run on with the guest's value.
                core::arch::asm!("lfence", options(nostack));
            }
        }
        result
    }
}
