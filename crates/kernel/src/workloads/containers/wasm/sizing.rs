//! Default memory limits for components and large modules.

use core::num::NonZeroU32;
use wasmparser::{BinaryReader, MemorySectionReader};

/// For a module of at least this size, the default memory limit is computed from the module's size. Such a module
/// probably contains a language runtime, such as QuickJS, and needs more memory than a small program.
const LARGE_MODULE_BYTES: usize = 512 << 10;
const GROWTH_BYTES_MIN: usize = 16 << 20;
const GROWTH_BYTES_MAX: usize = 128 << 20;
/// A component that serves HTTP gets a separate instance for each concurrent request. Its default memory limit has room
/// for this many instances in addition to the first.
const EXTRA_INSTANCES: usize = 3;
const PAGE_BYTES: usize = 64 << 10;
const NESTING_MAX: usize = 8;
const HANDLER_EXPORT: &[u8] = b"wasi:http/incoming-handler";

/// The properties of a program from which its default memory limit is computed.
#[derive(Default)]
pub struct ProgramShape {
    pub(crate) size_bytes: usize,
    pub(crate) initial_memory_bytes: usize,
    pub(crate) is_component: bool,
    pub(crate) is_http_handler: bool,
}

impl ProgramShape {
    /// Reads the properties from the WebAssembly file of a module or a component. They cannot be taken from the loaded
    /// program, because the scheduler needs a memory limit before any node has compiled the program.
    pub fn parse(file: &[u8]) -> Option<Self> {
        let mut shape = Self::default();
        shape.add(file, 0)?;
        Some(shape)
    }

    fn add(&mut self, file: &[u8], depth: usize) -> Option<()> {
        const CUSTOM: u8 = 0;
        const MEMORIES: u8 = 5;
        const NESTED_MODULE: u8 = 1;
        const NESTED_COMPONENT: u8 = 4;
        const COMPONENT_EXPORTS: u8 = 11;

        let ([_, _, layer, _], sections) = file.strip_prefix(b"\0asm")?.split_first_chunk()?;
        let is_component = *layer == 1;
        let mut reader = BinaryReader::new(sections, 0);
        self.is_component |= is_component;

        while let Ok(id) = reader.read_u8() {
            let size = reader.read_var_u32().ok()? as usize;
            let section = reader.read_bytes(size).ok()?;
            match (is_component, id) {
                (_, CUSTOM) => {}
                (true, NESTED_MODULE | NESTED_COMPONENT) if depth < NESTING_MAX => {
                    self.add(section, depth + 1)?;
                }
                (true, COMPONENT_EXPORTS) if depth == 0 => {
                    let mut names = section.windows(HANDLER_EXPORT.len());
                    self.is_http_handler |= names.any(|it| it == HANDLER_EXPORT);
                }
                (false, MEMORIES) => {
                    for memory in MemorySectionReader::new(BinaryReader::new(section, 0)).ok()? {
                        let bytes = (memory.ok()?.initial as usize).checked_mul(PAGE_BYTES)?;
                        self.initial_memory_bytes = self.initial_memory_bytes.checked_add(bytes)?;
                    }
                }
                _ => self.size_bytes += size,
            }
        }
        Some(())
    }

    /// Returns the default memory limit. Returns `None` for a small module, which gets the ordinary default for
    /// containers.
    pub fn default_memory_bytes(&self) -> Option<usize> {
        if !self.is_component && self.size_bytes < LARGE_MODULE_BYTES {
            return None;
        }
        let growth = GROWTH_BYTES_MAX.min(GROWTH_BYTES_MIN + 2 * self.size_bytes);
        let instances = if self.is_http_handler {
            1 + EXTRA_INSTANCES
        } else {
            1
        };
        let initial = self.initial_memory_bytes.saturating_mul(instances);
        Some(initial.saturating_add(growth))
    }

    pub(crate) fn default_memory_mib(&self) -> Option<NonZeroU32> {
        NonZeroU32::new(u32::try_from(self.default_memory_bytes()? >> 20).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_components_and_large_modules_get_more_memory() {
        let mib = |parts: &[&[u8]]| {
            let shape = ProgramShape::parse(&parts.concat()).expect("it is well-formed");
            shape.default_memory_bytes().map(|it| it >> 20)
        };
        // This module's memory starts at 2 MiB.
        let module = b"\0asm\x01\0\0\0\x05\x03\x01\0\x20";
        let component = b"\0asm\x0d\0\x01\0\x01\x0d";
        let filler = alloc::vec![0; 1 << 20];
        assert_eq!(mib(&[module]), None);
        assert_eq!(mib(&[module, b"\0\x80\x80\x40", &filler]), None);
        assert_eq!(mib(&[module, b"\x0a\x80\x80\x40", &filler]), Some(20));
        assert_eq!(mib(&[component, module]), Some(18));
        assert_eq!(
            mib(&[component, module, b"\x0b\x1a", HANDLER_EXPORT]),
            Some(24)
        );
    }
}
