//! Processor features: what is supported, and what is enabled.

use super::vector_registers;
use super::view::FeatureView;
use raw_cpuid::CpuId;
use rayos_base::entropy::Seed;
use rayos_base::fixed::{Text, Vec};
use spin::Once;
use x86_64::instructions::random::RdRand;
use x86_64::registers::control::{Cr0, Cr0Flags, Cr4, Cr4Flags};
use x86_64::registers::model_specific::{Efer, EferFlags};

/// The protections that the kernel enables if available.
#[derive(Clone, Copy)]
struct SupportedFeatures {
    smep: bool,
    smap: bool,
    umip: bool,
    no_execute: bool,
    global_pages: bool,
}

impl SupportedFeatures {
    fn read() -> Self {
        let cpuid = CpuId::new();
        let extended = cpuid.get_extended_feature_info();
        Self {
            smep: extended.as_ref().is_some_and(|info| info.has_smep()),
            smap: extended.as_ref().is_some_and(|info| info.has_smap()),
            umip: extended.as_ref().is_some_and(|info| info.has_umip()),
            no_execute: cpuid
                .get_extended_processor_and_feature_identifiers()
                .is_some_and(|info| info.has_execute_disable()),
            global_pages: cpuid.get_feature_info().is_some_and(|info| info.has_pge()),
        }
    }
}

/// Enables the protection features of the running core.
pub fn enable_protections() {
    let supported = SupportedFeatures::read();
    let mut wanted = Cr4::read() | Cr4Flags::PAGE_SIZE_EXTENSION;
    wanted.set(
        Cr4Flags::SUPERVISOR_MODE_EXECUTION_PROTECTION,
        supported.smep,
    );
    wanted.set(Cr4Flags::SUPERVISOR_MODE_ACCESS_PREVENTION, supported.smap);
    wanted.set(Cr4Flags::USER_MODE_INSTRUCTION_PREVENTION, supported.umip);
    wanted.set(Cr4Flags::PAGE_GLOBAL, supported.global_pages);
    // SAFETY: only bits that CPUID offers are set, and none that paging or the
    // running code relies on is cleared; no user pages exist.
    unsafe {
        if supported.no_execute {
            Efer::update(|flags| flags.insert(EferFlags::NO_EXECUTE_ENABLE));
        }
        Cr4::write(wanted);
        Cr0::update(|flags| flags.insert(Cr0Flags::WRITE_PROTECT | Cr0Flags::NUMERIC_ERROR));
    }
    vector_registers::enable();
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
    CpuId::new()
        .get_feature_info()
        .is_some_and(|info| info.has_tsc_deadline())
}

pub fn is_in_x2apic_mode() -> bool {
    // SAFETY: every processor with a local APIC has this register.
    let base = unsafe { x86_64::registers::model_specific::Msr::new(0x1b).read() };
    base & (1 << 10) != 0
}

/// The features for the `cpu` command.
pub fn features() -> Vec<FeatureView, 16> {
    let supported = SupportedFeatures::read();
    let (cr4, efer) = (Cr4::read(), Efer::read());
    let is_on = |flag| cr4.contains(flag);
    let cpuid = CpuId::new();
    let basic = cpuid.get_feature_info();
    let has = |test: fn(&raw_cpuid::FeatureInfo) -> bool| basic.as_ref().is_some_and(test);
    let rows = [
        (
            "nx",
            supported.no_execute,
            efer.contains(EferFlags::NO_EXECUTE_ENABLE),
        ),
        (
            "smep",
            supported.smep,
            is_on(Cr4Flags::SUPERVISOR_MODE_EXECUTION_PROTECTION),
        ),
        (
            "smap",
            supported.smap,
            is_on(Cr4Flags::SUPERVISOR_MODE_ACCESS_PREVENTION),
        ),
        (
            "umip",
            supported.umip,
            is_on(Cr4Flags::USER_MODE_INSTRUCTION_PREVENTION),
        ),
        (
            "global-pages",
            supported.global_pages,
            is_on(Cr4Flags::PAGE_GLOBAL),
        ),
        (
            "tsc-deadline",
            has(|info| info.has_tsc_deadline()),
            has_tsc_deadline(),
        ),
        ("x2apic", has(|info| info.has_x2apic()), is_in_x2apic_mode()),
        (
            "rdrand",
            has(|info| info.has_rdrand()),
            has(|info| info.has_rdrand()),
        ),
    ];
    let mut features = Vec::new();
    for (name, is_offered, is_enabled) in rows {
        // Cannot fail: the list has room for every row.
        let _ = features.push(FeatureView {
            name,
            is_offered,
            is_enabled,
        });
    }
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
        // Intel recommends ten attempts.
        *word = (0..10).find_map(|_| read_word())?.to_le_bytes();
    }
    Some(seed)
}

pub fn halt_forever() -> ! {
    loop {
        x86_64::instructions::interrupts::disable();
        x86_64::instructions::hlt();
    }
}

/// Writes all caches to memory, which a reset may not do.
pub fn write_back_caches() {
    // SAFETY: it changes nothing that software can see.
    unsafe { core::arch::asm!("wbinvd", options(nostack, preserves_flags)) };
}

/// Whether CPUID reports a hypervisor.
pub fn is_virtual() -> bool {
    CpuId::new()
        .get_feature_info()
        .is_some_and(|info| info.has_hypervisor())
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

/// Raises a page fault by reading an unmapped address. Not inlined, so that it appears in
/// the backtrace.
#[inline(never)]
pub fn touch_unmapped() {
    const NEVER_MAPPED: u64 = 0xdead_0000;
    // SAFETY: the read never completes: it raises a fatal page fault.
    unsafe { (NEVER_MAPPED as *const u8).read_volatile() };
}
