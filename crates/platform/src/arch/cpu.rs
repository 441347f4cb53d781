//! Processor features: what is supported, and what is enabled.

use super::view::FeatureView;
use super::{apic, msr, vector_registers};
use raw_cpuid::CpuId;
use rayos_base::entropy::Seed;
use rayos_base::fixed::{Text, Vec};
use spin::Once;
use x86_64::instructions::random::RdRand;
use x86_64::registers::control::{Cr0, Cr0Flags, Cr4, Cr4Flags};
use x86_64::registers::model_specific::{Efer, EferFlags};

const MICROCODE_REVISION: u32 = 0x8b;
const PM_ENABLE: u32 = 0x770;
const HWP_CAPABILITIES: u32 = 0x771;
const HWP_REQUEST: u32 = 0x774;

/// Returns the CR4 features that the kernel wants: the name, the bit, and whether the processor supports it.
fn cr4_features() -> [(&'static str, Cr4Flags, bool); 4] {
    const SMEP: Cr4Flags = Cr4Flags::SUPERVISOR_MODE_EXECUTION_PROTECTION;
    const SMAP: Cr4Flags = Cr4Flags::SUPERVISOR_MODE_ACCESS_PREVENTION;
    const UMIP: Cr4Flags = Cr4Flags::USER_MODE_INSTRUCTION_PREVENTION;
    let extended = CpuId::new().get_extended_feature_info();
    let extended = extended.as_ref();
    [
        ("smep", SMEP, extended.is_some_and(|it| it.has_smep())),
        ("smap", SMAP, extended.is_some_and(|it| it.has_smap())),
        ("umip", UMIP, extended.is_some_and(|it| it.has_umip())),
        (
            "global-pages",
            Cr4Flags::PAGE_GLOBAL,
            has(|it| it.has_pge()),
        ),
    ]
}

/// Tests a feature of CPUID leaf 1.
pub(super) fn has(feature: fn(raw_cpuid::FeatureInfo) -> bool) -> bool {
    CpuId::new().get_feature_info().is_some_and(feature)
}

fn has_no_execute() -> bool {
    let features = CpuId::new().get_extended_processor_and_feature_identifiers();
    features.is_some_and(|it| it.has_execute_disable())
}

/// Enables the protection features of the running core.
pub fn enable_protections() {
    let mut wanted = Cr4::read() | Cr4Flags::PAGE_SIZE_EXTENSION;
    for (_, flag, is_supported) in cr4_features() {
        wanted.set(flag, is_supported);
    }
    // SAFETY: this sets only bits that CPUID reports as supported. It clears no bit that paging or the running code
    // relies on. No user pages exist.
    unsafe {
        if has_no_execute() {
            Efer::update(|flags| flags.insert(EferFlags::NO_EXECUTE_ENABLE));
        }
        Cr4::write(wanted);
        Cr0::update(|flags| flags.insert(Cr0Flags::WRITE_PROTECT | Cr0Flags::NUMERIC_ERROR));
    }
    vector_registers::enable();
}

fn hwp_features() -> Option<raw_cpuid::ThermalPowerInfo> {
    CpuId::new()
        .get_thermal_power_info()
        .filter(|it| it.has_hwp())
}

/// Lets the running core choose its own frequency, if it has hardware-controlled P-states (Intel SDM 3B, 16.4).
/// Otherwise it keeps the one that the firmware has set.
pub fn enable_hwp() {
    const BALANCED: u64 = 0x80 << 24;
    // SAFETY: these registers only affect the core's speed.
    unsafe {
        if let Some(features) = hwp_features()
            && msr::write(PM_ENABLE, 1)
            && let Some(levels) = msr::read(HWP_CAPABILITIES)
        {
            let highest = levels & 0xff;
            let lowest = levels >> 24 & 0xff;
            let preference = if features.has_hwp_energy_performance_preference() {
                BALANCED
            } else {
                0
            };
            msr::write(HWP_REQUEST, preference | highest << 8 | lowest);
        }
    }
}

/// The revision of the microcode update that the firmware has loaded, if any.
pub fn microcode_revision() -> Option<u32> {
    static REVISION: Once<Option<u64>> = Once::new();
    let revision = REVISION.call_once(|| {
        if !is_intel() {
            return msr::read(MICROCODE_REVISION);
        }
        // SAFETY: the register only holds the revision, which CPUID then stores in it (Intel SDM 3A, 11.11.7.1).
        unsafe { msr::write(MICROCODE_REVISION, 0) };
        core::arch::x86_64::__cpuid(1);
        Some(msr::read(MICROCODE_REVISION)? >> 32)
    });
    revision.map(|it| it as u32).filter(|it| *it != 0)
}

pub(super) fn is_intel() -> bool {
    vendor().as_str() == "GenuineIntel"
}

pub fn vendor() -> Text<12> {
    let vendor = CpuId::new().get_vendor_info();
    vendor.map_or(Text::new(), |info| Text::truncated(info.as_str()))
}

pub fn brand() -> Text<48> {
    let brand = CpuId::new().get_processor_brand_string();
    brand.map_or(Text::new(), |brand| Text::truncated(brand.as_str().trim()))
}

pub fn has_tsc_deadline() -> bool {
    has(|info| info.has_tsc_deadline())
}

/// The features for the `cpu` command.
pub fn features() -> Vec<FeatureView, 16> {
    let mut features = Vec::new();
    let mut add = |name, is_offered, is_enabled| {
        // Cannot fail: the list has room for every row.
        let _ = features.push(FeatureView {
            name,
            is_offered,
            is_enabled,
        });
    };
    let is_nx_enabled = Efer::read().contains(EferFlags::NO_EXECUTE_ENABLE);
    add("nx", has_no_execute(), is_nx_enabled);
    for (name, flag, is_supported) in cr4_features() {
        add(name, is_supported, Cr4::read().contains(flag));
    }
    let has_deadline = has_tsc_deadline();
    let has_rdrand = has(|it| it.has_rdrand());
    add("tsc-deadline", has_deadline, has_deadline);
    add(
        "x2apic",
        has(|it| it.has_x2apic()),
        apic::is_in_x2apic_mode(),
    );
    add("rdrand", has_rdrand, has_rdrand);
    let is_mce_enabled = Cr4::read().contains(Cr4Flags::MACHINE_CHECK_EXCEPTION);
    add("mce", has(|it| it.has_mce()), is_mce_enabled);
    let has_hwp = hwp_features().is_some();
    add("hwp", has_hwp, has_hwp && msr::read(PM_ENABLE) == Some(1));
    features
}

/// Reads a seed with RDRAND. Returns `None` if the instruction is unsupported or fails.
pub fn rdrand() -> Option<Seed> {
    // Cache the feature check, because CPUID is slow in a virtual machine.
    static SOURCE: Once<Option<RdRand>> = Once::new();
    let source = (*SOURCE.call_once(RdRand::new))?;
    read_seed(|| source.get_u64())
}

/// Reads a seed with RDSEED. Returns `None` if the instruction is unsupported or temporarily out of entropy.
pub fn rdseed() -> Option<Seed> {
    static IS_SUPPORTED: Once<bool> = Once::new();
    let features = || CpuId::new().get_extended_feature_info();
    if !*IS_SUPPORTED.call_once(|| features().is_some_and(|info| info.has_rdseed())) {
        return None;
    }
    read_seed(|| {
        let mut word = 0;
        // SAFETY: CPUID says that the processor has the instruction.
        let status = unsafe { core::arch::x86_64::_rdseed64_step(&mut word) };
        (status == 1).then_some(word)
    })
}

fn read_seed(read_word: impl Fn() -> Option<u64>) -> Option<Seed> {
    let mut seed = Seed::default();
    for word in seed.as_chunks_mut::<8>().0 {
        // Intel recommends ten attempts. With faulty microcode, some AMD processors return a constant as a success.
        let is_random = |value: &u64| ![0, u64::MAX].contains(value);
        *word = (0..10)
            .find_map(|_| read_word().filter(is_random))?
            .to_le_bytes();
    }
    Some(seed)
}

pub fn halt_forever() -> ! {
    loop {
        x86_64::instructions::interrupts::disable();
        super::vcpu::leave_vmx_operation();
        x86_64::instructions::hlt();
    }
}

/// Flushes the running core's TLB, with its global pages and paging-structure caches. Interrupts must be off.
pub(super) fn flush_tlb() {
    let flags = Cr4::read();
    if flags.contains(Cr4Flags::PAGE_GLOBAL) {
        // SAFETY: toggling this bit only flushes all translations.
        unsafe {
            Cr4::write(flags - Cr4Flags::PAGE_GLOBAL);
            Cr4::write(flags);
        }
    } else {
        x86_64::instructions::tlb::flush_all();
    }
}

/// Writes all caches back to memory, because a reset may discard their contents.
pub fn write_back_caches() {
    // SAFETY: `wbinvd` has no effect that software can observe.
    unsafe { core::arch::asm!("wbinvd", options(nostack, preserves_flags)) };
}

/// Whether CPUID reports a hypervisor.
pub fn has_hypervisor() -> bool {
    has(|info| info.has_hypervisor())
}

/// Resets the machine by a triple fault.
pub fn triple_fault() -> ! {
    let empty_idt = x86_64::structures::DescriptorTablePointer {
        limit: 0,
        base: x86_64::VirtAddr::zero(),
    };
    // SAFETY: the machine restarts at the next instruction; nothing runs after it.
    unsafe {
        x86_64::instructions::tables::lidt(&empty_idt);
        core::arch::asm!("int3", options(noreturn));
    }
}

/// The address of the last page fault on this core (CR2).
pub fn fault_address() -> u64 {
    x86_64::registers::control::Cr2::read_raw()
}

/// Raises a page fault by reading an unmapped address. This function is never inlined, so that it appears in the
/// backtrace.
#[inline(never)]
pub fn touch_unmapped() {
    // The early page tables map the first 4 GiB.
    const NEVER_MAPPED: u64 = 0xdea_d000_0000;
    // SAFETY: the read never completes: it raises a fatal page fault.
    unsafe { (NEVER_MAPPED as *const u8).read_volatile() };
}
