//! Decodes instructions that access memory-mapped registers.
//!
//! A VM exit reports only the address. Drivers use plain moves for MMIO, so nothing else is decoded.

use rayos_base::virtual_processor::{VcpuMode, VcpuState};
use rayos_platform::memory::guest::{GuestMemory, PAGE_BYTES};

const INSTRUCTION_BYTES_MAX: u64 = 15;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MmioAccess {
    Write(u64),
    Read(RegisterOperand),
}

/// The destination register of a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RegisterOperand {
    register: usize,
    /// The width of the access in bytes. It may differ from the width of the register.
    bytes: u8,
    register_bytes: u8,
    /// Whether the register is AH, CH, DH or BH.
    is_high_byte: bool,
}

/// A decoded move: its access, operand size and instruction length.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MmioInstruction {
    pub access: MmioAccess,
    pub bytes: u8,
    pub length: u64,
}

/// Reads the instruction at `state.ip` out of the guest's memory. It must be 64-bit code, or 32-bit code without paging.
pub fn decode(state: &VcpuState, mode: &VcpuMode, memory: &GuestMemory) -> Option<MmioInstruction> {
    let mut code = [0; INSTRUCTION_BYTES_MAX as usize];
    if mode.address_bytes == 4 && !mode.has_paging {
        let address = mode.segment_bases[1].wrapping_add(state.ip) & 0xffff_ffff;
        memory.read(address, &mut code)?;
        return decode_bytes(&code, &state.general, 4);
    }
    if mode.address_bytes != 8 {
        return None;
    }
    let on_page = code.len().min(PAGE_BYTES - state.ip as usize % PAGE_BYTES);
    let (first, rest) = code.split_at_mut(on_page);
    let fetch = |at, into: &mut [u8]| memory.read(translate(memory, state.cr3, at)?, into);
    fetch(state.ip, first)?;
    if !rest.is_empty() {
        // Ignore a failure to read the next page, because the instruction may end before that page.
        fetch(state.ip.wrapping_add(on_page as u64), rest);
    }
    decode_bytes(&code, &state.general, 8)
}

fn decode_bytes(
    code: &[u8],
    general: &[u64; 16],
    mut address_bytes: usize,
) -> Option<MmioInstruction> {
    let mut at = 0;
    let mut is_16_bit = false;
    let mut rex = 0;
    loop {
        match *code.get(at)? {
            0x66 => is_16_bit = true,
            0x67 if address_bytes == 8 => address_bytes = 4,
            // Skip segment prefixes, because the address is already known.
            0x26 | 0x2e | 0x36 | 0x3e | 0x64 | 0x65 => {}
            _ => break,
        }
        at += 1;
    }
    if code.get(at)? & 0xf0 == 0x40 {
        rex = code[at];
        at += 1;
    }

    let mut opcode = u16::from(*code.get(at)?);
    if opcode == 0x0f {
        at += 1;
        opcode = 0x0f00 | u16::from(*code.get(at)?);
    }
    let (number, after) = match opcode {
        // These move between the accumulator and an absolute address.
        0xa0..=0xa3 => (0, at + 1 + address_bytes),
        _ => {
            let modrm = code.get(at + 1)?;
            let number = modrm >> 3 & 7 | (rex & 4) << 1;
            let length = operand_length(code.get(at + 1..)?)?;
            (usize::from(number), at + 1 + length)
        }
    };

    let operand_bytes = match (rex & 8 != 0, is_16_bit) {
        (true, _) => 8,
        (false, true) => 2,
        (false, false) => 4,
    };
    let target = |bytes: u8, register_bytes| {
        let is_high_byte = register_bytes == 1 && rex == 0 && (4..8).contains(&number);
        RegisterOperand {
            register: if is_high_byte { number - 4 } else { number },
            bytes,
            register_bytes,
            is_high_byte,
        }
    };

    let store = |bytes| MmioAccess::Write(target(bytes, bytes).get(general));
    let load = |bytes, register_bytes| MmioAccess::Read(target(bytes, register_bytes));
    // A 32-bit immediate is sign-extended.
    let immediate = |bytes: usize| {
        let value = read_little_endian(code.get(after..after + bytes)?);
        Some(MmioAccess::Write(value as i32 as u64))
    };

    let (access, bytes, immediate_bytes) = match opcode {
        0x88 | 0xa2 => (store(1), 1, 0),
        0x89 | 0xa3 => (store(operand_bytes), operand_bytes, 0),
        0x8a | 0xa0 => (load(1, 1), 1, 0),
        0x8b | 0xa1 => (load(operand_bytes, operand_bytes), operand_bytes, 0),
        0xc6 => (immediate(1)?, 1, 1),
        0xc7 if operand_bytes == 2 => (immediate(2)?, 2, 2),
        0xc7 => (immediate(4)?, operand_bytes, 4),
        0x0fb6 => (load(1, operand_bytes), 1, 0),
        0x0fb7 => (load(2, operand_bytes), 2, 0),
        _ => return None,
    };
    Some(MmioInstruction {
        access,
        bytes,
        length: (after + immediate_bytes) as u64,
    })
}

/// Length of the memory operand: ModR/M, SIB and displacement.
fn operand_length(code: &[u8]) -> Option<usize> {
    let modrm = *code.first()?;
    let mode = modrm >> 6;
    let base = modrm & 7;
    if mode == 3 {
        return None;
    }
    let has_sib = base == 4;
    let has_no_base = if has_sib {
        code.get(1)? & 7 == 5
    } else {
        base == 5
    };
    let displacement = match mode {
        0 if has_no_base => 4,
        1 => 1,
        2 => 4,
        _ => 0,
    };
    let sib_bytes = if has_sib { 1 } else { 0 };
    Some(1 + sib_bytes + displacement)
}

/// Reads a little-endian number from up to eight leading bytes.
pub(crate) fn read_little_endian(bytes: &[u8]) -> u64 {
    let bytes = bytes.iter().take(8).rev();
    bytes.fold(0, |all, byte| all << 8 | u64::from(*byte))
}

const fn low(value: u64, bytes: u8) -> u64 {
    match bytes {
        8 => value,
        _ => value & ((1 << (8 * bytes)) - 1),
    }
}

impl RegisterOperand {
    fn get(&self, general: &[u64; 16]) -> u64 {
        let shift = if self.is_high_byte { 8 } else { 0 };
        low(general[self.register] >> shift, self.register_bytes)
    }

    /// Stores the value that was read in the destination register.
    pub fn store_value(&self, general: &mut [u64; 16], value: u64) {
        let register = &mut general[self.register];
        let value = low(value, self.bytes);
        *register = match self.register_bytes {
            4 | 8 => value,
            _ if self.is_high_byte => *register & !0xff00 | value << 8,
            bytes => *register - low(*register, bytes) + value,
        };
    }
}

/// Translates a virtual address by walking the guest's page tables.
fn translate(memory: &GuestMemory, page_tables: u64, address: u64) -> Option<u64> {
    const PRESENT: u64 = 1;
    const HUGE_PAGE: u64 = 1 << 7;
    const FRAME: u64 = 0x000f_ffff_ffff_f000;
    let mut table = page_tables & FRAME;
    for shift in [39, 30, 21, 12] {
        let entry = u64::from_le_bytes(memory.read_array(table + (address >> shift & 0x1ff) * 8)?);
        if entry & PRESENT == 0 {
            return None;
        }
        if shift == 12 || shift < 39 && entry & HUGE_PAGE != 0 {
            let inside = (1 << shift) - 1;
            return Some(entry & FRAME & !inside | address & inside);
        }
        table = entry & FRAME;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn general() -> [u64; 16] {
        core::array::from_fn(|index| 0x1122_3344_5566_7700 + index as u64)
    }

    #[test]
    fn decodes_the_moves_that_drivers_use() {
        let write = |value, bytes, length| MmioInstruction {
            access: MmioAccess::Write(value),
            bytes,
            length,
        };
        let cases: [(&[u8], MmioInstruction); 7] = [
            // mov [0xfee00300], eax
            (&[0x67, 0xa3, 0, 3, 0xe0, 0xfe], write(0x5566_7700, 4, 6)),
            // mov [rdi], ecx; mov [rdi + 0x10], r9d; mov [rax + rbx * 4 + 0x12345678], si
            (&[0x89, 0x0f], write(0x5566_7701, 4, 2)),
            (&[0x44, 0x89, 0x4f, 0x10], write(0x5566_7709, 4, 4)),
            (
                &[0x66, 0x89, 0xb4, 0x98, 0x78, 0x56, 0x34, 0x12],
                write(0x7706, 2, 8),
            ),
            // mov dword ptr [rdi], 0xff; mov byte ptr [rdi], 3; mov [rdi], ah
            (&[0xc7, 0x07, 0xff, 0, 0, 0], write(0xff, 4, 6)),
            (&[0xc6, 0x07, 3], write(3, 1, 3)),
            (&[0x88, 0x27], write(0x77, 1, 2)),
        ];

        for (code, expected) in cases {
            let mut bytes = [0x90; 15];
            bytes[..code.len()].copy_from_slice(code);
            assert_eq!(
                decode_bytes(&bytes, &general(), 8),
                Some(expected),
                "{code:x?}"
            );
        }
    }

    #[test]
    fn a_read_updates_the_register_at_the_instructions_width() {
        let read = |code: &[u8]| {
            let mut general = general();
            match decode_bytes(code, &general, 8).expect("a move").access {
                MmioAccess::Read(target) => target.store_value(&mut general, 0xaabb_ccdd),
                MmioAccess::Write(_) => panic!("it reads"),
            }
            general[1]
        };
        assert_eq!(read(&[0x8b, 0x0f, 0]), 0xaabb_ccdd);
        assert_eq!(read(&[0x66, 0x8b, 0x0f, 0]), 0x1122_3344_5566_ccdd);
        assert_eq!(read(&[0x8a, 0x0f, 0]), 0x1122_3344_5566_77dd);
        assert_eq!(read(&[0x0f, 0xb6, 0x0f, 0]), 0xdd);
        assert_eq!(read(&[0x8a, 0x2f, 0]), 0x1122_3344_5566_dd01);
    }

    #[test]
    fn rejects_other_instructions_and_broken_page_tables() {
        for code in [&[0xf3, 0xa4][..], &[0x89], &[0x89, 0xc0], &[0x66; 15], &[]] {
            assert_eq!(decode_bytes(code, &general(), 8), None, "{code:x?}");
        }
        let mut memory = GuestMemory::new(0x6000).unwrap();
        let mut set = |at, entry: u64| memory.write(at, &entry.to_le_bytes());
        for (table, next) in [(0x1000, 0x2000), (0x2000, 0x3000), (0x3000, 0x4000)] {
            set(table, next | 1);
        }
        set(0x4008, 0x5001);
        set(0x3008, 1 << 7 | 1 | 0x40_0000);
        set(0x4010, u64::MAX);
        assert_eq!(translate(&memory, 0x1000, 0x1234), Some(0x5234));
        assert_eq!(translate(&memory, 0x1000, 0x20_1234), Some(0x40_1234));
        for address in [0, 0x40_0000, 1 << 39] {
            assert_eq!(translate(&memory, 0x1000, address), None, "{address:x}");
        }
        assert_eq!(translate(&memory, u64::MAX, 0x1234), None);
    }
}
