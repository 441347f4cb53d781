//! The CPUID leaves that a guest sees.
//!
//! A feature of the host is offered only if it is listed here, because a new one may have state that is not switched.

/// KVM's signature, which Linux recognises.
const SIGNATURE: [u32; 4] = [0x4000_0001, 0x4b4d_564b, 0x564b_4d56, 0x4d];
/// The KVM feature bits for port I/O without delays, kvmclock, paravirtual EOI and a stable clock source.
const KVM_FEATURES: u32 = 1 << 1 | 1 << 3 | 1 << 6 | 1 << 24;

/// The leaves and registers whose features a node must have to take over a running guest.
pub(super) const FEATURE_WORDS: [(u32, usize); 7] = [
    (1, 2),
    (1, 3),
    (7, 1),
    (7, 2),
    (7, 3),
    (0x8000_0001, 2),
    (0x8000_0008, 1),
];

/// OSXSAVE and OSPKE in the `FEATURE_WORDS`. They mirror bits of CR4, and say nothing about the node's processor.
const MIRRORED_BITS: [u32; 7] = [1 << 27, 0, 0, 1 << 4, 0, 0, 0];

/// SSE3, PCLMULQDQ, SSSE3, FMA, CX16, PCID, SSE4.1, SSE4.2, MOVBE, POPCNT, AES, XSAVE, OSXSAVE, AVX, F16C, RDRAND.
const LEAF_1_ECX: u32 = bits(&[0, 1, 9, 12, 13, 17, 19, 20, 22, 23, 25, 26, 27, 28, 29, 30]);
/// FPU to PAE; CX8, APIC, SEP, PGE, CMOV, PAT, PSE36, CLFLUSH, MMX, FXSR, SSE, SSE2, self-snoop.
const LEAF_1_EDX: u32 = 0x7f | bits(&[8, 9, 11, 13, 15, 16, 17, 19, 23, 24, 25, 26, 27]);
/// FSGSBASE, BMI1, AVX2, SMEP, BMI2, ERMS, INVPCID, RDSEED, ADX, SMAP, CLFLUSHOPT, CLWB, SHA; parts of AVX-512.
const LEAF_7_EBX: u32 =
    bits(&[0, 3, 5, 7, 8, 9, 10, 18, 19, 20, 23, 24, 29]) | bits(&[16, 17, 21, 28, 30, 31]);
/// UMIP, PKU, OSPKE, GFNI, VAES, VPCLMULQDQ, RDPID; parts of AVX-512.
const LEAF_7_ECX: u32 = bits(&[2, 3, 4, 8, 9, 10, 22]) | bits(&[1, 6, 11, 12, 14]);
/// FSRM, MD_CLEAR, SERIALIZE, IBRS with IBPB, STIBP, ARCH_CAPABILITIES, SSBD.
const LEAF_7_EDX: u32 = bits(&[4, 10, 14, 26, 27, 29, 31]);
/// LAHF, CR8 in 32-bit mode, LZCNT, SSE4A, PREFETCHW.
const EXTENDED_ECX: u32 = bits(&[0, 4, 5, 6, 8]);
/// AMD's copies of leaf 1, with SYSCALL for SEP; NX, MMX extensions, 1 GiB pages, RDTSCP, long mode.
const EXTENDED_EDX: u32 = LEAF_1_EDX & 0x0183_ffff | bits(&[20, 22, 26, 27, 29]);
/// AMD's IBPB, IBRS, STIBP, SSBD, SSB_NO, BTC_NO.
const AMD_SPECULATION: u32 = bits(&[12, 14, 15, 24, 26, 29]);

const fn bits(numbers: &[u32]) -> u32 {
    match numbers {
        [] => 0,
        [first, rest @ ..] => 1 << *first | bits(rest),
    }
}

/// Whether a processor with the `FEATURE_WORDS` `supported` can take over a guest that has seen `used`.
pub(super) fn has_features(supported: [u32; 7], used: [u32; 7]) -> bool {
    (0..used.len()).all(|word| used[word] & !supported[word] & !MIRRORED_BITS[word] == 0)
}

/// Returns the CPUID result that the guest sees. `host` is the back end's result for the same leaf and subleaf.
pub(super) fn filter(processor: u32, leaf: u32, subleaf: u32, host: [u32; 4]) -> [u32; 4] {
    const X2APIC: u32 = 1 << 21;
    const DEADLINE_TIMER: u32 = 1 << 24;
    const HYPERVISOR: u32 = 1 << 31;
    const TIMER_ALWAYS_RUNS: u32 = 1 << 2;
    const INVARIANT_TSC: u32 = 1 << 8;

    let [a, b, c, d] = host;
    match leaf {
        0 => [a.min(0xd), b, c, d],
        // Each processor has a socket and caches of its own.
        1 => [
            a,
            b & 0x0000_ffff | 1 << 16 | processor << 24,
            c & LEAF_1_ECX | X2APIC | DEADLINE_TIMER | HYPERVISOR,
            d & LEAF_1_EDX,
        ],
        4 => [a & 0x3ff, b, c, d],
        6 => [TIMER_ALWAYS_RUNS, 0, 0, 0],
        7 if subleaf == 0 => [0, b & LEAF_7_EBX, c & LEAF_7_ECX, d & LEAF_7_EDX],
        0xb => [0, 0, subleaf, processor],
        0x4000_0000 => SIGNATURE,
        0x4000_0001 => [KVM_FEATURES, 0, 0, 0],
        0x8000_0000 => [a.min(0x8000_0008), b, c, d],
        0x8000_0001 => [a, b, c & EXTENDED_ECX, d & EXTENDED_EDX],
        // Caches, the XSAVE components that the back end switches, and the processor's name.
        2 | 0xd | 0x8000_0002..=0x8000_0006 => host,
        0x8000_0007 => [0, 0, 0, INVARIANT_TSC],
        0x8000_0008 => [a, b & AMD_SPECULATION, 0, 0],
        _ => [0; 4],
    }
}

#[cfg(test)]
mod tests {
    use super::{bits, filter, has_features};

    #[test]
    fn a_processor_that_has_not_run_yet_has_the_features_of_a_booted_guest() {
        let fresh = [bits(&[26]), 0, 0, bits(&[3]), 0, 0, 0];
        let booted = [bits(&[26, 27]), 0, 0, bits(&[3, 4]), 0, 0, 0];
        assert!(has_features(fresh, booted));
        assert!(!has_features([0; 7], booted));
    }

    #[test]
    fn a_guest_sees_one_processor_and_no_unsupported_features() {
        let leaf = |leaf| filter(0, leaf, 0, [u32::MAX; 4]);
        assert_eq!((leaf(1)[1] >> 16, leaf(4)[0] >> 14), (1, 0));
        // MONITOR, VT-x and SMX; shadow stacks and five-level paging; AMX; AMD-V.
        assert_eq!(leaf(1)[2] & bits(&[3, 5, 6]), 0);
        assert_eq!(leaf(7)[2] & bits(&[7, 16]), 0);
        assert_eq!(leaf(7)[3] & bits(&[24]), 0);
        assert_eq!(leaf(0x8000_0001)[2] & bits(&[2]), 0);
        assert_eq!(leaf(0x4000_0000)[1].to_le_bytes(), *b"KVMK");
    }
}
