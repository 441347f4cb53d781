//! Lays out a Linux kernel in memory, by its 64-bit boot protocol.
//!
//! The files go to their places piece by piece. See Documentation/arch/x86/boot.rst of Linux.

use super::acpi::{RESET, RESET_PORT};
use alloc::vec::Vec;
use rayos_base::virtual_processor::{RSI, State};
use rayos_platform::memory::guest::GuestMemory;

const PARAMETERS: usize = 0x7000;
const PAGE_TABLES: usize = 0x9000;
const COMMAND_LINE: usize = 0x2_0000;
pub const COMMAND_LINE_MAX: usize = 2047;
/// Beside that lies memory that PCs never had; the tables of ACPI are there.
const LOW_END: usize = 0x9_fc00;
pub const TABLES: usize = 0xe_0000;
const HIGH: usize = 0x10_0000;
/// With hardware-reduced ACPI, Linux reboots by a jump to where a BIOS would begin.
const RESET_VECTOR: usize = 0xf_fff0;
/// `mov dx, RESET_PORT; mov al, RESET; out dx, al`
const RESET_CODE: [u8; 6] = [
    0xba,
    RESET_PORT as u8,
    (RESET_PORT >> 8) as u8,
    0xb0,
    RESET,
    0xee,
];

/// Offsets in the kernel's header, which is a part of the parameters.
const SECTORS: usize = 0x1f1;
const HEADER: usize = 0x1f1;
const HEADER_END: usize = 0x268;
const SIGNATURE: usize = 0x202;
const VERSION: usize = 0x206;
const LOADER: usize = 0x210;
const RAM_DISK: usize = 0x218;
const LINE: usize = 0x228;
const ABILITIES: usize = 0x236;
const PLACE: usize = 0x258;
const SIZE: usize = 0x260;
/// Offsets of what only the parameters have.
const ROOT_TABLE: usize = 0x70;
const RANGES: usize = 0x1e8;
const RANGE_LIST: usize = 0x2d0;

const SECTOR: usize = 512;
const PAGE: usize = 4096;
/// Where the code for 64 bits begins.
const ENTRY: usize = 0x200;

const TOO_SMALL: &str = "not enough memory for the kernel and its RAM disk; increase mem=";
const NO_KERNEL: &str = "the kernel file is no Linux kernel for x86_64 (bzImage)";

#[derive(Default)]
pub struct Loader {
    /// The beginning of the kernel's file.
    head: Vec<u8>,
    kernel_bytes: usize,
    disk_bytes: usize,
}

impl Loader {
    pub fn add_kernel(
        &mut self,
        memory: &mut GuestMemory,
        piece: &[u8],
    ) -> Result<(), &'static str> {
        self.head
            .extend(piece.iter().take(HEADER_END - self.head.len()));
        let before = self.kernel_bytes;
        self.kernel_bytes += piece.len();
        if self.head.len() < HEADER_END {
            return Ok(());
        }
        let header = Header::read(&self.head)?;
        let at = header.place - header.setup_bytes + before;
        memory.write(at as u64, piece).ok_or(TOO_SMALL)
    }

    pub fn add_ram_disk(
        &mut self,
        memory: &mut GuestMemory,
        piece: &[u8],
    ) -> Result<(), &'static str> {
        let at = self.disk_place()? + self.disk_bytes;
        self.disk_bytes += piece.len();
        memory.write(at as u64, piece).ok_or(TOO_SMALL)
    }

    /// Out of the way of the kernel, which unpacks itself.
    fn disk_place(&self) -> Result<usize, &'static str> {
        let header = Header::read(&self.head)?;
        Ok((header.place + header.unpacked_bytes.max(self.kernel_bytes)).next_multiple_of(PAGE))
    }

    /// Tells the kernel about its machine, and points the processor at it.
    pub fn finish(
        &self,
        memory: &mut GuestMemory,
        state: &mut State,
        tables: &[u8],
        command_line: &str,
    ) -> Result<(), &'static str> {
        let (header, place, end) = (
            Header::read(&self.head)?,
            self.disk_place()?,
            memory.bytes(),
        );
        if self.kernel_bytes <= header.setup_bytes + ENTRY {
            return Err(NO_KERNEL);
        }
        if place > end {
            return Err(TOO_SMALL);
        }
        // All of this lies below the kernel.
        let mut put = |at: usize, bytes: &[u8]| memory.write(at as u64, bytes);
        put(PARAMETERS + HEADER, &self.head[HEADER..]);
        // A loader without a number.
        put(PARAMETERS + LOADER, &[0xff]);
        put(PARAMETERS + RAM_DISK, &(place as u32).to_le_bytes());
        put(
            PARAMETERS + RAM_DISK + 4,
            &(self.disk_bytes as u32).to_le_bytes(),
        );
        put(PARAMETERS + LINE, &(COMMAND_LINE as u32).to_le_bytes());
        put(COMMAND_LINE, command_line.as_bytes());
        put(TABLES, tables);
        put(RESET_VECTOR, &RESET_CODE);
        put(PARAMETERS + ROOT_TABLE, &(TABLES as u64).to_le_bytes());
        let ranges = [(0, LOW_END, 1_u32), (LOW_END, HIGH, 2), (HIGH, end, 1)];
        put(PARAMETERS + RANGES, &[ranges.len() as u8]);
        for (index, (start, end, kind)) in ranges.into_iter().enumerate() {
            let at = PARAMETERS + RANGE_LIST + 20 * index;
            put(at, &(start as u64).to_le_bytes());
            put(at + 8, &((end - start) as u64).to_le_bytes());
            put(at + 16, &kind.to_le_bytes());
        }
        // The first GiB at its own addresses, in pages of 2 MiB.
        let (next, last) = (PAGE_TABLES + PAGE, PAGE_TABLES + 2 * PAGE);
        put(PAGE_TABLES, &(next as u64 | 0b11).to_le_bytes());
        put(next, &(last as u64 | 0b11).to_le_bytes());
        for page in 0..512_u64 {
            let entry = page << 21 | 1 << 7 | 0b11;
            put(last + 8 * page as usize, &entry.to_le_bytes());
        }
        state.page_tables = PAGE_TABLES as u64;
        state.ip = (header.place + ENTRY) as u64;
        state.general[RSI] = PARAMETERS as u64;
        Ok(())
    }
}

struct Header {
    /// Where the kernel wants to be.
    place: usize,
    /// What comes before the kernel itself.
    setup_bytes: usize,
    /// What it needs from its first byte on.
    unpacked_bytes: usize,
}

impl Header {
    fn read(kernel: &[u8]) -> Result<Self, &'static str> {
        const BITS_64: u8 = 1;
        let is_kernel = kernel.len() >= HEADER_END
            && &kernel[SIGNATURE..SIGNATURE + 4] == b"HdrS"
            && u16::from_le_bytes([kernel[VERSION], kernel[VERSION + 1]]) >= 0x20c
            && kernel[ABILITIES] & BITS_64 != 0;
        if !is_kernel {
            return Err(NO_KERNEL);
        }
        let sectors = match kernel[SECTORS] {
            0 => 4,
            sectors => usize::from(sectors),
        };
        let number =
            |at: usize| u32::from_le_bytes([0, 1, 2, 3].map(|index| kernel[at + index])) as usize;
        if number(PLACE) < 2 * HIGH {
            return Err(NO_KERNEL);
        }
        Ok(Self {
            place: number(PLACE),
            setup_bytes: (sectors + 1) * SECTOR,
            unpacked_bytes: number(SIZE),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: usize = 2 << 20;

    /// A header for two sectors, and a kernel of one byte over and over.
    fn kernel() -> Vec<u8> {
        let mut kernel = vec![0xcc; 8 * SECTOR];
        kernel[..3 * SECTOR].fill(0);
        kernel[SECTORS] = 2;
        kernel[SIGNATURE..SIGNATURE + 4].copy_from_slice(b"HdrS");
        kernel[VERSION..VERSION + 2].copy_from_slice(&0x20f_u16.to_le_bytes());
        kernel[ABILITIES] = 1;
        kernel[PLACE..PLACE + 4].copy_from_slice(&(START as u32).to_le_bytes());
        kernel[SIZE..SIZE + 4].copy_from_slice(&(1_u32 << 20).to_le_bytes());
        kernel
    }

    fn prepared(kernel: &[u8], memory_bytes: usize) -> Result<(Vec<u8>, State), &'static str> {
        let mut memory = GuestMemory::new(memory_bytes)?;
        let (mut loader, mut state) = (Loader::default(), State::default());
        kernel
            .chunks(500)
            .try_for_each(|piece| loader.add_kernel(&mut memory, piece))?;
        loader.add_ram_disk(&mut memory, b"disk")?;
        loader.finish(&mut memory, &mut state, b"RSD PTR ", "console=ttyS0")?;
        let mut bytes = vec![0; memory.bytes()];
        memory.read(0, &mut bytes);
        Ok((bytes, state))
    }

    #[test]
    fn kernel_disk_and_command_line_are_where_the_parameters_say() {
        let (memory, state) = prepared(&kernel(), 4 << 20).expect("it fits");
        assert_eq!(state.ip, (START + ENTRY) as u64);
        assert_eq!(memory[START..START + 5 * SECTOR + 1], {
            let mut expected = vec![0xcc; 5 * SECTOR];
            expected.push(0);
            expected
        });
        let parameters = &memory[state.general[RSI] as usize..];
        let number = |at: usize| {
            let bytes = [0, 1, 2, 3].map(|index| parameters[at + index]);
            u32::from_le_bytes(bytes) as usize
        };
        assert_eq!(&memory[number(RAM_DISK)..][..number(RAM_DISK + 4)], b"disk");
        assert_eq!(&memory[number(LINE)..][..14], b"console=ttyS0\0");
        assert_eq!(&memory[number(ROOT_TABLE)..][..8], b"RSD PTR ");
        assert_eq!((parameters[RANGES], number(RANGE_LIST + 56)), (3, 1));
        assert!(!memory.contains(&0xaa), "something of others is left");
    }

    #[test]
    fn what_is_no_kernel_or_does_not_fit_is_refused() {
        assert!(prepared(&kernel(), START + (1 << 20)).is_err());
        assert!(prepared(&kernel(), START + 4).is_err());
        for spoil in [SIGNATURE, ABILITIES, VERSION + 1, PLACE + 2] {
            let mut kernel = kernel();
            kernel[spoil] = 0;
            assert!(prepared(&kernel, 4 << 20).is_err());
        }
        assert!(prepared(&kernel()[..3 * SECTOR], 4 << 20).is_err());
        assert!(prepared(&[], 4 << 20).is_err());
    }
}
