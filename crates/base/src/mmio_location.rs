//! The location of a virtio-mmio device, in Linux's command line syntax.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MmioLocation {
    pub address: u64,
    pub bytes: usize,
    /// The I/O APIC input line.
    pub line: u32,
}

impl MmioLocation {
    /// The valid sizes of a region. The minimum holds the transport registers and some configuration space, and no
    /// device needs more than the maximum.
    const BYTES: core::ops::RangeInclusive<usize> = 0x200..=0x10000;
    const ADDRESS_END: u64 = 1 << 46;

    pub fn parse(value: &str) -> Result<Self, &'static str> {
        Self::read(value).ok_or("must be SIZE@0xADDRESS:LINE, such as 4K@0xd0000000:5")
    }

    fn read(value: &str) -> Option<Self> {
        let (size, rest) = value.split_once("@0x")?;
        let mut rest = rest.split(':');
        let location = Self {
            bytes: match size.strip_suffix(['K', 'k']) {
                Some(kib) => usize::from(kib.parse::<u16>().ok()?) << 10,
                None => size.parse().ok()?,
            },
            address: u64::from_str_radix(rest.next()?, 16).ok()?,
            line: rest.next()?.parse().ok()?,
        };
        let is_aligned = location.address.is_multiple_of(0x100);
        (Self::BYTES.contains(&location.bytes)
            && is_aligned
            && location.address < Self::ADDRESS_END)
            .then_some(location)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_firecracker_and_qemu_forms_and_rejects_invalid_ones() {
        let read = |text| MmioLocation::read(text).map(|it| (it.bytes, it.address, it.line));
        assert_eq!(read("4K@0xd0000000:5"), Some((4096, 0xd000_0000, 5)));
        assert_eq!(read("512@0xfeb00e00:12:3"), Some((512, 0xfeb0_0e00, 12)));
        for text in [
            "",
            "4K@0x1000",
            "1@0x1000:5",
            "4K@0x1001:5",
            "4K@0xffffffffffffff00:5",
        ] {
            assert_eq!(read(text), None, "{text}");
        }
    }
}
