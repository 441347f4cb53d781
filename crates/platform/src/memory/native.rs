//! Loads compiled programs: trusted code that becomes a part of the kernel.
//!
//! The `wasmtime_...` functions are Wasmtime's platform interface (its `vm/sys/custom/capi.rs`), linked by symbol name.

use super::address_space::PageProtection;
use super::instances::LinearMemoryCreator;
use super::programs::{populate, release, reserve};
use alloc::sync::Arc;
use core::ptr::null_mut;
use raw_cpuid::CpuId;
use rayos_base::digest::{Digest, HashedBytes};
use spin::Once;
use wasmtime::component::Component;
use wasmtime::{Config, Engine, Error, Module, Precompiled};

/// The part of a program's stack that is left for kernel functions and interrupts.
const KERNEL_STACK_BYTES: usize = 128 << 10;

/// Creates an engine for programs whose stack size is `stack_bytes`. The settings match those of `crates/compiler`.
pub fn new_engine(stack_bytes: usize) -> Result<Engine, Error> {
    let mut config = Config::new();
    config
        .memory_init_cow(false)
        .debug_symbols(false)
        .wasm_backtrace_max_frames(None)
        .max_wasm_stack(stack_bytes - KERNEL_STACK_BYTES)
        .with_host_memory(Arc::new(LinearMemoryCreator));
    // SAFETY: no function that programs call takes or returns a floating-point number, and the features come from
    // CPUID.
    unsafe {
        config.x86_float_abi_ok(true);
        config.detect_host_feature(has_feature);
    }
    Engine::new(&config)
}

fn has_feature(name: &str) -> Option<bool> {
    let cpuid = CpuId::new();
    let features = cpuid.get_feature_info()?;
    match name {
        "sse3" => Some(features.has_sse3()),
        "ssse3" => Some(features.has_ssse3()),
        "sse4.1" => Some(features.has_sse41()),
        "sse4.2" => Some(features.has_sse42()),
        "popcnt" => Some(features.has_popcnt()),
        _ => None,
    }
}

/// The output of a trusted compiler: a module or a component, and the trap module that the compiler appends to it.
pub struct TrustedCode<'a> {
    program: &'a [u8],
    trap: &'a [u8],
}

impl<'a> TrustedCode<'a> {
    /// Accepts `code` if its digest equals `trusted`, which must come from the output of a trusted compiler.
    pub fn new(code: HashedBytes<'a>, trusted: &Digest) -> Result<Self, Error> {
        if code.digest() != *trusted {
            return Err(Error::msg(
                "the compiled code does not match the trusted SHA-256",
            ));
        }
        let parts = code.bytes().split_last_chunk().and_then(|(both, length)| {
            let length = u32::from_le_bytes(*length) as usize;
            both.split_at_checked(both.len().checked_sub(length)?)
                .filter(|_| length > 0)
        });
        let (program, trap) = parts.ok_or_else(|| {
            Error::msg("the code is for another version of RayOS; compile it again")
        })?;
        Ok(Self { program, trap })
    }

    pub const fn program(&self) -> &[u8] {
        self.program
    }

    pub fn is_component(&self) -> bool {
        Engine::detect_precompiled(self.program) == Some(Precompiled::Component)
    }

    /// Fails if another version of Wasmtime compiled the code. Call this before anything else decodes its metadata.
    pub fn check_version(&self, engine: &Engine) -> Result<(), Error> {
        // The trap module comes from the same compiler, and is too small to take much time or memory.
        // SAFETY: the code is the unmodified output of a trusted compiler.
        unsafe { Module::deserialize(engine, self.trap) }.map(drop)
    }

    pub fn load_module(&self, engine: &Engine) -> Result<Module, Error> {
        // SAFETY: as above.
        unsafe { Module::deserialize(engine, self.program) }
    }

    pub fn load_component(&self, engine: &Engine) -> Result<Component, Error> {
        // SAFETY: as above.
        unsafe { Component::deserialize(engine, self.program) }
    }

    /// Returns the trap module, which is loaded only once.
    pub fn load_trap(&self, engine: &Engine) -> Result<&'static Module, Error> {
        static TRAP: Once<Module> = Once::new();
        // SAFETY: as above.
        TRAP.try_call_once(|| unsafe { Module::deserialize(engine, self.trap) })
    }
}

const WRITABLE: u32 = 2;
const EXECUTABLE: u32 = 4;

/// Returns 0 on success and 1 on error.
fn protect(start: *mut u8, bytes: usize, flags: u32) -> i32 {
    let protection = match flags {
        _ if flags & EXECUTABLE != 0 => PageProtection::Execute,
        _ if flags & WRITABLE != 0 => PageProtection::Write,
        _ => PageProtection::Read,
    };
    populate(start as u64, bytes as u64, protection)
        .is_err()
        .into()
}

#[unsafe(no_mangle)]
extern "C" fn wasmtime_mmap_new(bytes: usize, flags: u32, address: &mut *mut u8) -> i32 {
    let Ok(start) = reserve(bytes as u64) else {
        return 1;
    };
    *address = start as *mut u8;
    // If no permissions are requested, the address range is reserved but not mapped.
    if flags != 0 && protect(*address, bytes, flags) != 0 {
        release(start);
        return 1;
    }
    0
}

#[unsafe(no_mangle)]
extern "C" fn wasmtime_munmap(start: *mut u8, _bytes: usize) -> i32 {
    release(start as u64);
    0
}

#[unsafe(no_mangle)]
extern "C" fn wasmtime_mprotect(start: *mut u8, bytes: usize, flags: u32) -> i32 {
    protect(start, bytes, flags)
}

/// Wasmtime calls this only for instance pools and memory images, neither of which is used.
#[unsafe(no_mangle)]
extern "C" fn wasmtime_mmap_remap(_start: *mut u8, _bytes: usize, _flags: u32) -> i32 {
    1
}

#[unsafe(no_mangle)]
extern "C" fn wasmtime_page_size() -> usize {
    super::layout::PAGE_BYTES as usize
}

/// Creates no memory image, because memory is never shared between programs.
#[unsafe(no_mangle)]
extern "C" fn wasmtime_memory_image_new(_: *const u8, _: usize, image: &mut *mut u8) -> i32 {
    *image = null_mut();
    0
}

#[unsafe(no_mangle)]
extern "C" fn wasmtime_memory_image_map_at(_: *mut u8, _: *mut u8, _: usize) -> i32 {
    1
}

#[unsafe(no_mangle)]
extern "C" fn wasmtime_memory_image_free(_: *mut u8) {}
