//! Runs compiled components on the kernel's fibers.
//!
//! A *component* is a program of the WebAssembly component model.

use super::native::{LARGE_STACK_BYTES, LOST, PAGE_BYTES, SLICE_TICKS, function_range};
use super::program::{EngineInstance, EngineModule, ProgramError, SliceOutcome};
use super::slices;
use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::sync::Arc;
use rayos_base::digest::Digest;
use rayos_platform::arch::fiber::{self, CodeRanges};
use rayos_platform::memory::instances::allocate_stack;
use rayos_platform::memory::native::{TrustedCode, new_engine};
use rayos_platform::memory::programs::{has_spare_areas, sync_tlb};
use rayos_wasi::WasiContext;
use rayos_wasi::preview2::{
    ComponentLinker, Fiber, LinkedComponent, Platform, RunningComponent, instance_heap_bytes,
};
use spin::Once;
use wasmtime::{Engine, Error, Result};

pub(crate) struct Program {
    linked: LinkedComponent,
    platform: Arc<KernelPlatform>,
    digest: Digest,
    memory_bytes: usize,
}

impl Program {
    pub(crate) fn load(code: &TrustedCode<'_>, digest: Digest) -> Result<Self> {
        static ENGINE: Once<Engine> = Once::new();
        static LINKER: Once<ComponentLinker> = Once::new();
        let engine = ENGINE.try_call_once(|| new_engine(LARGE_STACK_BYTES))?;
        let linker = LINKER.try_call_once(|| ComponentLinker::new(engine))?;

        code.check_version(engine)?;
        let heap_bytes = instance_heap_bytes(code.program())?;
        let component = code.load_component(engine)?;
        let trap = code.load_trap(engine)?;
        let pages = component
            .resources_required()
            .and_then(|it| it.max_initial_memory_size);
        let memory_bytes = pages.unwrap_or(0).saturating_mul(PAGE_BYTES) as usize;

        Ok(Self {
            linked: linker.link(&component)?,
            platform: Arc::new(KernelPlatform {
                code: CodeRanges {
                    functions: function_range(component.text(), component.functions()),
                    trap: function_range(trap.text(), trap.functions()),
                },
                heap_bytes,
            }),
            digest,
            memory_bytes: memory_bytes.saturating_add(LARGE_STACK_BYTES + heap_bytes),
        })
    }
}

impl EngineModule for Program {
    fn code(&self) -> Option<Digest> {
        Some(self.digest)
    }

    fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    fn is_component(&self) -> bool {
        true
    }

    fn is_http_handler(&self) -> bool {
        self.linked.is_http_handler()
    }

    /// Always `false`, because a component does not expose the exports of its core modules.
    fn exports(&self, _: &str) -> bool {
        false
    }

    fn start(
        &self,
        wasi: WasiContext,
        memory_bytes_max: usize,
    ) -> Result<Box<dyn EngineInstance>, ProgramError> {
        Ok(Box::new(self.linked.start(
            wasi,
            self.platform.clone(),
            memory_bytes_max,
        )?))
    }
}

impl EngineInstance for RunningComponent {
    fn wasi_mut(&mut self) -> &mut WasiContext {
        self.wasi_mut()
    }

    fn memory_bytes(&self) -> usize {
        self.memory_bytes()
    }

    fn run(&mut self) -> SliceOutcome {
        slices::begin_slice();
        let outcome = self.run(slices::length());
        slices::end_slice();
        outcome
    }

    fn renew(self: Box<Self>) -> Box<dyn EngineInstance> {
        unreachable!("a component is never a CGI handler")
    }
}

struct KernelPlatform {
    code: CodeRanges,
    heap_bytes: usize,
}

impl Platform for KernelPlatform {
    fn spawn(&self, body: Box<dyn FnOnce() + Send>) -> Result<Box<dyn Fiber>> {
        let stack =
            allocate_stack(LARGE_STACK_BYTES).map_err(|error| Error::msg(error.to_string()))?;
        Ok(Box::new(KernelFiber(fiber::Fiber::new(
            stack,
            self.code.clone(),
            body,
        ))))
    }

    fn has_capacity(&self) -> bool {
        has_spare_areas()
    }

    fn stack_bytes(&self) -> usize {
        LARGE_STACK_BYTES
    }

    fn heap_bytes(&self) -> usize {
        self.heap_bytes
    }

    fn suspend(&self) -> Result<()> {
        fiber::suspend().map_err(|_| Error::msg("the program was stopped"))
    }

    fn check(&self) -> Result<()> {
        fail_if_lost(fiber::has_lost_pages())
    }
}

struct KernelFiber(fiber::Fiber);

impl Fiber for KernelFiber {
    fn resume(&mut self) -> Result<()> {
        sync_tlb();
        self.0.resume(SLICE_TICKS);
        fail_if_lost(self.0.has_lost_pages())
    }
}

impl Drop for KernelFiber {
    fn drop(&mut self) {
        // Dropping an unfinished fiber unwinds its stack on this core. The fiber may have run on other cores, so first
        // flush stale mappings of program memory from this core's TLB.
        sync_tlb();
    }
}

fn fail_if_lost(has_lost_pages: bool) -> Result<()> {
    if has_lost_pages {
        Err(Error::msg(LOST))
    } else {
        Ok(())
    }
}
