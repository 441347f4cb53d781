//! The CPUID leaves that a guest sees.
//!
//! The guest sees the host's leaves, with unsupported features masked.

/// KVM's signature, which Linux recognises.
const SIGNATURE: [u32; 4] = [0x4000_0001, 0x4b4d_564b, 0x564b_4d56, 0x4d];
/// The KVM feature bits for port I/O without delays, kvmclock, paravirtual EOI and a stable clock source.
const KVM_FEATURES: u32 = 1 << 1 | 1 << 3 | 1 << 6 | 1 << 24;

/// Returns the CPUID result that the guest sees. `host` is the host's result for the same leaf and subleaf.
pub(super) fn filter(processor: u32, leaf: u32, subleaf: u32, host: [u32; 4]) -> [u32; 4] {
    const X2APIC: u32 = 1 << 21;
    const DEADLINE_TIMER: u32 = 1 << 24;
    const HYPERVISOR: u32 = 1 << 31;
    const INVARIANT_TSC: u32 = 1 << 8;
    let [a, b, c, d] = host;
    match leaf {
        0 => [a.min(0xb), b, c, d],
        // Hide MONITOR, FMA, XSAVE, AVX, F16C, machine checks and MTRR. Report one processor per socket.
        1 => [
            a,
            b & 0x0000_ffff | 1 << 16 | processor << 24,
            c & !(1 << 3 | 1 << 12 | 0b1111 << 26) | X2APIC | DEADLINE_TIMER | HYPERVISOR,
            d & !(1 << 7 | 1 << 12 | 1 << 14 | 1 << 28),
        ],
        2..=4 => host,
        // Hide features that need XSAVE, and features whose registers or modes are not saved on a context switch.
        7 if subleaf == 0 => [
            0,
            b & !(1 << 5 | 1 << 14 | 1 << 16 | 1 << 17 | 1 << 21 | 0xdc00_0000 | 1 << 25),
            c & (1 << 2 | 1 << 8),
            0,
        ],
        0xb => [0, 0, subleaf, processor],
        0x4000_0000 => SIGNATURE,
        0x4000_0001 => [KVM_FEATURES, 0, 0, 0],
        0x8000_0000 => [a.min(0x8000_0008), b, c, d],
        // Hide AMD-V, instruction sampling, XOP, FMA4, topology, performance counters, MWAITX and RDTSCP.
        0x8000_0001 => [
            a,
            b,
            c & 0x0000_01f9,
            d & !(1 << 27 | 1 << 7 | 1 << 12 | 1 << 14),
        ],
        0x8000_0002..=0x8000_0006 => host,
        0x8000_0007 => [0, 0, 0, INVARIANT_TSC],
        0x8000_0008 => [a, 0, 0, 0],
        _ => [0; 4],
    }
}

#[cfg(test)]
mod tests {
    use super::filter;

    #[test]
    fn a_guest_sees_one_processor_and_no_unsupported_features() {
        let all = [u32::MAX; 4];
        let [_, b, c, d] = filter(0, 1, 0, all);
        assert_eq!((b >> 16, c >> 26 & 0b1111, d >> 7 & 1), (1, 0, 0));
        assert_eq!(filter(0, 0xd, 0, all), [0; 4]);
        assert_eq!(filter(0, 0x8000_0001, 0, all)[2] >> 2 & 1, 0);
        assert_eq!(filter(0, 0x4000_0000, 0, all)[1].to_le_bytes(), *b"KVMK");
    }
}
