//! Loads a Linux kernel according to the 64-bit boot protocol.
//!
//! Files are copied to their final addresses in chunks. See Linux's Documentation/arch/x86/boot.rst.

use super::acpi::{self, RESET, RESET_PORT};
use super::machine::VmParts;
use super::mmio::read_little_endian;
use alloc::vec::Vec;
use rayos_base::virtual_processor::{RSI, VcpuState};
use rayos_platform::memory::guest::GuestMemory;

const BOOT_PARAMS: usize = 0x7000;
const PAGE_TABLES: usize = 0x9000;
const COMMAND_LINE: usize = 0x2_0000;
pub const COMMAND_LINE_MAX: usize = 2047;
/// End of conventional memory; the reserved area above it holds the ACPI tables.
const LOW_END: usize = 0x9_fc00;
const ACPI_TABLES_ADDRESS: usize = 0xe_0000;
const HIGH_MEMORY: usize = 0x10_0000;
/// The BIOS reset vector. With hardware-reduced ACPI, Linux reboots by jumping there.
const RESET_VECTOR: usize = 0xf_fff0;
/// The code at the reset vector: `mov dx, RESET_PORT; mov al, RESET; out dx, al`.
const RESET_CODE: [u8; 6] = [
    0xba,
    RESET_PORT as u8,
    (RESET_PORT >> 8) as u8,
    0xb0,
    RESET,
    0xee,
];

/// Offsets of the setup header's fields, which are part of `boot_params`.
const SETUP_SECTS: usize = 0x1f1;
const HEADER: usize = 0x1f1;
const HEADER_END: usize = 0x268;
const SIGNATURE: usize = 0x202;
const VERSION: usize = 0x206;
const TYPE_OF_LOADER: usize = 0x210;
const RAMDISK_IMAGE: usize = 0x218;
const CMD_LINE_PTR: usize = 0x228;
const XLOADFLAGS: usize = 0x236;
const PREF_ADDRESS: usize = 0x258;
const INIT_SIZE: usize = 0x260;
/// Offsets in `boot_params` outside the setup header.
const ACPI_RSDP_ADDR: usize = 0x70;
const E820_ENTRIES: usize = 0x1e8;
const E820_TABLE: usize = 0x2d0;

const SECTOR: usize = 512;
const PAGE: usize = 4096;
/// Offset of the 64-bit entry point.
const ENTRY: usize = 0x200;

const TOO_SMALL: &str = "not enough memory for the kernel and its RAM disk; increase --memory";
const NO_KERNEL: &str = "the kernel file is not a Linux kernel for x86_64 (bzImage)";

#[derive(Default)]
pub struct LinuxLoader {
    /// The beginning of the kernel's file.
    head: Vec<u8>,
    kernel_bytes: usize,
    initrd_bytes: usize,
}

impl LinuxLoader {
    pub fn add_kernel(
        &mut self,
        memory: &mut GuestMemory,
        chunk: &[u8],
    ) -> Result<(), &'static str> {
        self.head
            .extend(chunk.iter().take(HEADER_END - self.head.len()));
        let before = self.kernel_bytes;
        self.kernel_bytes += chunk.len();
        if self.head.len() < HEADER_END {
            return Ok(());
        }
        let header = Header::read(&self.head)?;
        let at = header.load_address - header.setup_bytes + before;
        memory.write(at as u64, chunk).ok_or(TOO_SMALL)
    }

    pub fn add_initrd(
        &mut self,
        memory: &mut GuestMemory,
        chunk: &[u8],
    ) -> Result<(), &'static str> {
        let at = self.initrd_address()? + self.initrd_bytes;
        self.initrd_bytes += chunk.len();
        memory.write(at as u64, chunk).ok_or(TOO_SMALL)
    }

    /// Address of the initrd, above the decompressed kernel.
    fn initrd_address(&self) -> Result<usize, &'static str> {
        let header = Header::read(&self.head)?;
        let kernel_end = header.load_address + header.unpacked_bytes.max(self.kernel_bytes);
        Ok(kernel_end.next_multiple_of(PAGE))
    }

    /// Describes the machine in ACPI tables, and prepares its first vCPU to run the loaded kernel.
    pub fn prepare_boot(
        &self,
        parts: &mut VmParts,
        command_line: &str,
    ) -> Result<(), &'static str> {
        let devices = &parts.board.chipset.devices;
        let tables = acpi::tables(ACPI_TABLES_ADDRESS as u64, parts.processors.len(), devices);
        let state = parts.processors[0].inner.state();
        self.finish(&mut parts.board.memory, state, &tables, command_line)
    }

    /// Writes the boot parameters and tables, and points the vCPU at the kernel's entry.
    pub fn finish(
        &self,
        memory: &mut GuestMemory,
        state: &mut VcpuState,
        tables: &[u8],
        command_line: &str,
    ) -> Result<(), &'static str> {
        let header = Header::read(&self.head)?;
        let initrd_address = self.initrd_address()?;
        let end = memory.ranges()[0].end as usize;
        if self.kernel_bytes <= header.setup_bytes + ENTRY {
            return Err(NO_KERNEL);
        }
        if initrd_address > end {
            return Err(TOO_SMALL);
        }

        let map = e820_map(memory);
        // These writes cannot fail, because they all lie below the kernel in guest memory.
        let mut put = |at: usize, bytes: &[u8]| memory.write(at as u64, bytes);
        put(BOOT_PARAMS + HEADER, &self.head[HEADER..]);
        // 0xff identifies a boot loader that has no assigned ID.
        put(BOOT_PARAMS + TYPE_OF_LOADER, &[0xff]);
        for (field, value) in [
            (RAMDISK_IMAGE, initrd_address),
            (RAMDISK_IMAGE + 4, self.initrd_bytes),
            (CMD_LINE_PTR, COMMAND_LINE),
        ] {
            put(BOOT_PARAMS + field, &(value as u32).to_le_bytes());
        }

        put(COMMAND_LINE, command_line.as_bytes());
        put(ACPI_TABLES_ADDRESS, tables);
        put(RESET_VECTOR, &RESET_CODE);
        put(
            BOOT_PARAMS + ACPI_RSDP_ADDR,
            &(ACPI_TABLES_ADDRESS as u64).to_le_bytes(),
        );
        put(BOOT_PARAMS + E820_ENTRIES, &[map.len() as u8]);
        put(BOOT_PARAMS + E820_TABLE, map.as_flattened());

        // Identity-map the first GiB with 2 MiB pages.
        let next = PAGE_TABLES + PAGE;
        let last = PAGE_TABLES + 2 * PAGE;
        put(PAGE_TABLES, &(next as u64 | 0b11).to_le_bytes());
        put(next, &(last as u64 | 0b11).to_le_bytes());
        for page in 0..512_u64 {
            let entry = page << 21 | 1 << 7 | 0b11;
            put(last + 8 * page as usize, &entry.to_le_bytes());
        }

        state.cr3 = PAGE_TABLES as u64;
        state.ip = (header.load_address + ENTRY) as u64;
        state.general[RSI] = BOOT_PARAMS as u64;
        Ok(())
    }
}

/// The memory map. Each entry has an address, a size and a type (ACPI 6.1, 15.1).
pub(crate) fn e820_map(memory: &GuestMemory) -> Vec<[u8; 20]> {
    const USABLE: u8 = 1;
    const RESERVED: u8 = 2;
    let [low, high] = memory.ranges();
    let ranges = [
        (0..LOW_END as u64, USABLE),
        (LOW_END as u64..HIGH_MEMORY as u64, RESERVED),
        (HIGH_MEMORY as u64..low.end, USABLE),
        (high, USABLE),
    ];
    let ranges = ranges.into_iter().filter(|(range, _)| !range.is_empty());
    Vec::from_iter(ranges.map(|(range, kind)| {
        let mut entry = [0; 20];
        entry[..8].copy_from_slice(&range.start.to_le_bytes());
        entry[8..16].copy_from_slice(&(range.end - range.start).to_le_bytes());
        entry[16] = kind;
        entry
    }))
}

struct Header {
    /// The preferred load address.
    load_address: usize,
    /// Size of the setup code that precedes the kernel in the file.
    setup_bytes: usize,
    /// The amount of memory that the kernel needs, starting at its load address (`init_size`).
    unpacked_bytes: usize,
}

impl Header {
    fn read(kernel: &[u8]) -> Result<Self, &'static str> {
        const XLF_KERNEL_64: u8 = 1;
        let is_kernel = kernel.len() >= HEADER_END
            && &kernel[SIGNATURE..SIGNATURE + 4] == b"HdrS"
            && u16::from_le_bytes([kernel[VERSION], kernel[VERSION + 1]]) >= 0x20c
            && kernel[XLOADFLAGS] & XLF_KERNEL_64 != 0;
        if !is_kernel {
            return Err(NO_KERNEL);
        }
        let sectors = match kernel[SETUP_SECTS] {
            0 => 4,
            sectors => usize::from(sectors),
        };
        let number = |at: usize| read_little_endian(&kernel[at..][..4]) as usize;
        if number(PREF_ADDRESS) < 2 * HIGH_MEMORY {
            return Err(NO_KERNEL);
        }
        Ok(Self {
            load_address: number(PREF_ADDRESS),
            setup_bytes: (sectors + 1) * SECTOR,
            unpacked_bytes: number(INIT_SIZE),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: usize = 2 << 20;

    /// An image with two setup sectors and a kernel of one repeated byte.
    fn kernel() -> Vec<u8> {
        let mut kernel = vec![0xcc; 8 * SECTOR];
        kernel[..3 * SECTOR].fill(0);
        kernel[SETUP_SECTS] = 2;
        kernel[SIGNATURE..SIGNATURE + 4].copy_from_slice(b"HdrS");
        kernel[VERSION..VERSION + 2].copy_from_slice(&0x20f_u16.to_le_bytes());
        kernel[XLOADFLAGS] = 1;
        kernel[PREF_ADDRESS..PREF_ADDRESS + 4].copy_from_slice(&(START as u32).to_le_bytes());
        kernel[INIT_SIZE..INIT_SIZE + 4].copy_from_slice(&(1_u32 << 20).to_le_bytes());
        kernel
    }

    fn prepared(kernel: &[u8], memory_bytes: usize) -> Result<(Vec<u8>, VcpuState), &'static str> {
        let mut memory = GuestMemory::new(memory_bytes)?;
        let mut loader = LinuxLoader::default();
        let mut state = VcpuState::default();
        kernel
            .chunks(500)
            .try_for_each(|chunk| loader.add_kernel(&mut memory, chunk))?;
        loader.add_initrd(&mut memory, b"disk")?;
        loader.finish(&mut memory, &mut state, b"RSD PTR ", "console=ttyS0")?;
        let mut bytes = vec![0; memory.size_bytes()];
        memory.read(0, &mut bytes);
        Ok((bytes, state))
    }

    #[test]
    fn kernel_initrd_and_command_line_match_the_boot_params() {
        let (memory, state) = prepared(&kernel(), 4 << 20).expect("it fits");
        assert_eq!(state.ip, (START + ENTRY) as u64);
        assert_eq!(memory[START..START + 5 * SECTOR + 1], {
            let mut expected = vec![0xcc; 5 * SECTOR];
            expected.push(0);
            expected
        });
        let parameters = &memory[state.general[RSI] as usize..];
        let number = |at: usize| read_little_endian(&parameters[at..][..4]) as usize;
        assert_eq!(
            &memory[number(RAMDISK_IMAGE)..][..number(RAMDISK_IMAGE + 4)],
            b"disk"
        );
        assert_eq!(&memory[number(CMD_LINE_PTR)..][..14], b"console=ttyS0\0");
        assert_eq!(&memory[number(ACPI_RSDP_ADDR)..][..8], b"RSD PTR ");
        assert_eq!((parameters[E820_ENTRIES], number(E820_TABLE + 56)), (3, 1));
        assert!(!memory.contains(&0xaa), "something of others is left");
    }

    #[test]
    fn rejects_an_invalid_or_oversized_kernel() {
        assert!(prepared(&kernel(), START + (1 << 20)).is_err());
        assert!(prepared(&kernel(), START + 4).is_err());
        for offset in [SIGNATURE, XLOADFLAGS, VERSION + 1, PREF_ADDRESS + 2] {
            let mut kernel = kernel();
            kernel[offset] = 0;
            assert!(prepared(&kernel, 4 << 20).is_err());
        }
        assert!(prepared(&kernel()[..3 * SECTOR], 4 << 20).is_err());
        assert!(prepared(&[], 4 << 20).is_err());
    }
}
