//! Limits how many functions, types and other items a module may declare.

use super::program::ProgramError;
use alloc::format;
use wasmparser::BinaryReader;

const HEADER: &[u8] = b"\0asm\x01\0\0\0";
const COMPONENT_HEADER: &[u8] = b"\0asm\x0d\0\x01\0";
const TRUNCATED: &str = "the WebAssembly module is truncated or damaged; copy it again";
const FUNCTIONS: u8 = 3;
const DATA: u8 = 11;
/// A large module may exceed the limits for functions and data segments in `COUNT_LIMITS`. It may declare one of each
/// for every `BYTES_PER_ITEM` bytes of its file. Go programs need this: they can have 100,000 data segments.
const BYTES_PER_ITEM: usize = 32;
/// Each entry holds a section's ID, the maximum number of items in that section, and the name of the items for the
/// error message. Ordinary programs stay far below these limits.
const COUNT_LIMITS: [(u8, u32, &str); 8] = [
    (1, 10_000, "types"),
    (2, 1_000, "imports"),
    (FUNCTIONS, 50_000, "functions"),
    (4, 100, "tables"),
    (6, 10_000, "globals"),
    (7, 1_000, "exports"),
    (9, 10_000, "element segments"),
    (DATA, 50_000, "data segments"),
];

pub(crate) fn is_component(bytes: &[u8]) -> bool {
    bytes.starts_with(COMPONENT_HEADER)
}

/// Rejects a program that is cut off or declares too many items. The engine allocates memory for each item, and a few
/// bytes are enough to declare millions.
pub(crate) fn check(bytes: &[u8]) -> Result<(), ProgramError> {
    let rest = bytes
        .strip_prefix(HEADER)
        .or(bytes.strip_prefix(COMPONENT_HEADER));
    let rest = rest.ok_or_else(|| wrong_format(bytes))?;
    let mut reader = BinaryReader::new(rest, 0);
    while let Ok(id) = &reader.read_u8() {
        let size = reader.read_var_u32().map_err(|_| TRUNCATED)?;
        let section = reader.read_bytes(size as usize);
        let section = section.map_err(|_| TRUNCATED)?;
        // The limits apply only to modules. A component can instantiate a nested module many times, so the counts in
        // its file do not bound its memory. `instance_heap_bytes` checks a component after it has been compiled.
        if !is_component(bytes)
            && let Some((_, max, what)) = COUNT_LIMITS.iter().find(|(other, ..)| other == id)
            && let Ok(count) = BinaryReader::new(section, 0).read_var_u32()
            && count > *max
            && (!matches!(*id, FUNCTIONS | DATA) || count as usize > bytes.len() / BYTES_PER_ITEM)
        {
            return Err(format!("too many {what}: {count}; the limit is {max}"));
        }
    }
    Ok(())
}

const fn wrong_format(bytes: &[u8]) -> &'static str {
    match bytes {
        [0x7f, b'E', b'L', b'F', ..] => {
            "an ELF file, not a WebAssembly module; build the program for wasm32-wasip1, or run it in a virtual machine"
        }
        _ => "not a WebAssembly module; build the program for wasm32-wasip1",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_bytes_cannot_declare_a_million_things() {
        let module = |section: &[u8]| [HEADER, section].concat();
        assert!(check(&module(&[])).is_ok());
        // The first module declares 300 functions, and the second 2 million.
        assert!(check(&module(&[3, 2, 0xac, 0x02])).is_ok());
        assert!(check(&module(&[3, 3, 0x80, 0x89, 0x7a])).is_err());
        for cut in [&[3][..], &[3, 9, 1], &[3, 0x80]] {
            assert!(check(&module(cut)).is_err(), "{cut:?}");
        }
    }

    #[test]
    fn other_formats_are_named_with_the_remedy() {
        for (file, format) in [
            (&b"\x7fELF\x02"[..], "an ELF file"),
            (b"hello", "not a WebAssembly module"),
        ] {
            let error = check(file).expect_err("it is not a module");
            assert!(error.starts_with(format), "{error}");
            assert!(error.contains("wasm32-wasip1"), "{error}");
        }
    }
}
