//! Runs compiled programs natively, with Wasmtime.
//!
//! Programs share the worker cores, so each runs for one slice at a time. Machine code does not yield by itself, so a
//! program runs in a fiber.
//!
//! A slice ends when the slice timer preempts the fiber, or when a host call (a WASI function) blocks. The blocked call
//! is retried in a later slice.

use super::migration::native::WasmtimeState;
use super::program::{
    EngineInstance, EngineModule, ProgramError, SliceOutcome, TABLE_ELEMENTS_MAX, TABLES_MAX,
    call_host, check,
};
use super::{compiler, component};
use super::{sections, slices};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;
use core::task::Poll;
use rayos_base::digest::{Digest, HashedBytes, Hex};
use rayos_platform::arch::fiber::{self, CodeRanges, Fiber};
use rayos_platform::memory::free_bytes;
use rayos_platform::memory::instances::allocate_stack;
use rayos_platform::memory::native::{TrustedCode, new_engine};
use rayos_platform::memory::paging::is_compression_enabled;
use rayos_platform::memory::programs::sync_tlb;
use rayos_wasi::preview2::failure;
use rayos_wasi::transit::{self, EngineMigration, InstanceState};
use rayos_wasi::{HostFunction, PROC_EXIT, WasiArguments, WasiContext, WasiStop};
use spin::{Mutex, Once};
use wasmtime::{
    AsContextMut, Caller, Engine, Error, FuncType, InstancePre, Linker, Memory, ModuleFunction,
    ResourceLimiter, Store, Val, ValType,
};

/// The stack size of a fiber. The program's own call frames may use half of it; the rest is for kernel functions and
/// interrupts.
const STACK_BYTES: usize = 256 << 10;
/// The stack size of a fiber for components and large modules. Their own call frames may use 512 KiB of it. Language
/// interpreters that are compiled to WebAssembly expect that much, because other runtimes provide it.
pub(super) const LARGE_STACK_BYTES: usize = 640 << 10;
const LARGE_CODE_BYTES: usize = 1 << 20;
/// The compiler's stack size. It is larger because the compiler has large functions and deep call chains.
const COMPILER_STACK_BYTES: usize = 2 << 20;
/// The length of a slice, in ticks of the timer that preempts programs. The timer does not restart for each slice, so
/// the first tick may come just after a slice has begun. With two ticks, the slice lasts at least one full interval.
pub(crate) const SLICE_TICKS: u64 = 2;
/// WebAssembly page size.
pub(crate) const PAGE_BYTES: u64 = 64 << 10;
/// The magic bytes at the start of compiled code.
const MAGIC: &[u8] = b"\x7fELF";
pub(super) const LOST: &str =
    "out of memory: its compressed pages no longer fit in the node's memory";

static TRUSTED: Once<Vec<Digest>> = Once::new();
/// There is one linker for each stack size. A linker belongs to one Wasmtime engine, and an engine has a fixed stack
/// size.
static LINKER: Once<Linker<HostState>> = Once::new();
static LARGE_LINKER: Once<Linker<HostState>> = Once::new();
static COMPILER_LINKER: Once<Linker<HostState>> = Once::new();

/// Allows precompiled programs to run if they have one of these digests.
pub(crate) fn trust_digests(digests: &[Digest]) {
    TRUSTED.call_once(|| digests.into());
}

#[derive(Clone)]
pub(crate) struct Program {
    /// The module with its imports resolved.
    instance_pre: InstancePre<HostState>,
    text: CodeRanges,
    stack_bytes: usize,
    digest: Digest,
    memory_bytes: usize,
}

struct Instance {
    program: Program,
    memory_bytes_max: usize,
    /// The WASI context. While the program is running, it is in `Shared::wasi` and this field is `None`.
    wasi: Option<Box<WasiContext>>,
    shared: Arc<Mutex<Shared>>,
    /// The fiber that runs the entry point; `None` before the start and after the end.
    call: Option<Fiber>,
    has_begun: bool,
}

/// State shared between the fiber and its `Instance`.
#[derive(Default)]
struct Shared {
    /// The WASI context, which is held here while the program is running.
    wasi: Option<Box<WasiContext>>,
    /// Why the program has stopped.
    stop: Option<WasiStop>,
    /// Set once the entry point has returned.
    result: Option<wasmtime::Result<()>>,
    memory_bytes: usize,
}

struct HostState {
    shared: Arc<Mutex<Shared>>,
    instance: Option<wasmtime::Instance>,
    memory: Option<Memory>,
    memory_bytes_max: usize,
}

/// A program, with its machine code if it was just compiled.
type WithCode = (Arc<dyn EngineModule>, Option<Vec<u8>>);

impl Program {
    /// Loads a program from a file. The file is either WebAssembly, which is compiled first, or machine code whose
    /// digest was passed to `trust_digests`. Returns `None` if the file must be compiled but no compiler is installed.
    pub(super) fn from_file(file: HashedBytes<'_>) -> Option<Result<WithCode, ProgramError>> {
        if file.bytes().starts_with(MAGIC) {
            let loaded = trusted(file).and_then(Self::from_trusted_code);
            return Some(loaded.map(|program| (program, None)));
        }
        if let Err(error) = sections::check(file.bytes()) {
            return Some(Err(error));
        }
        let code = match compiler::compile(file.bytes())? {
            Ok(code) => code,
            Err(error) => return Some(Err(error)),
        };
        let loaded = Self::from_trusted_code(HashedBytes::new(&code));
        Some(loaded.map(|program| (program, Some(code))))
    }

    pub(super) fn from_trusted_code(
        code: HashedBytes<'_>,
    ) -> Result<Arc<dyn EngineModule>, ProgramError> {
        let digest = code.digest();
        let load = |code: TrustedCode<'_>| -> wasmtime::Result<Arc<dyn EngineModule>> {
            Ok(if code.is_component() {
                Arc::new(component::Program::load(&code, digest)?)
            } else if code.program().len() >= LARGE_CODE_BYTES {
                Arc::new(Self::load(
                    &LARGE_LINKER,
                    LARGE_STACK_BYTES,
                    &code,
                    &digest,
                )?)
            } else {
                Arc::new(Self::load(&LINKER, STACK_BYTES, &code, &digest)?)
            })
        };
        prepare(code, &digest)
            .and_then(load)
            .map_err(|error| error.to_string())
    }

    /// Loads the compiler itself.
    pub(crate) fn load_compiler(code: &[u8], digest: &Digest) -> Result<Self, ProgramError> {
        prepare(HashedBytes::new(code), digest)
            .and_then(|code| Self::load(&COMPILER_LINKER, COMPILER_STACK_BYTES, &code, digest))
            .map_err(|error| error.to_string())
    }

    fn load(
        shared: &Once<Linker<HostState>>,
        stack_bytes: usize,
        code: &TrustedCode<'_>,
        digest: &Digest,
    ) -> wasmtime::Result<Self> {
        let linker = shared.try_call_once(|| linker(&new_engine(stack_bytes)?))?;
        let module = code.load_module(linker.engine())?;
        let trap = code.load_trap(linker.engine())?;

        check(
            module
                .imports()
                .map(|import| (import.module(), import.name())),
            module
                .get_export("memory")
                .is_some_and(|it| it.memory().is_some()),
            module
                .get_export("_start")
                .is_some_and(|it| it.func().is_some()),
        )
        .map_err(Error::msg)?;

        let memory = module.get_export("memory");
        let pages = memory.and_then(|it| Some(it.memory()?.minimum()));
        Ok(Self {
            instance_pre: linker.instantiate_pre(&module)?,
            text: CodeRanges {
                functions: function_range(module.text(), module.functions()),
                trap: function_range(trap.text(), trap.functions()),
            },
            stack_bytes,
            digest: *digest,
            memory_bytes: pages.unwrap_or(0).saturating_mul(PAGE_BYTES) as usize,
        })
    }
}

/// Prepares for loading machine code. Starts the timer that preempts programs, flushes stale mappings of program memory
/// from this core's TLB, and checks that `code` has the digest `trusted`.
fn prepare<'a>(code: HashedBytes<'a>, trusted: &Digest) -> wasmtime::Result<TrustedCode<'a>> {
    slices::start_timer().map_err(|error| Error::msg(error.to_string()))?;
    sync_tlb();
    TrustedCode::new(code, trusted)
}

/// Returns the address range of a program's own functions within its machine code, `text`. The functions are
/// contiguous, and come first. The range leaves out the trampolines that Wasmtime adds after them.
pub(super) fn function_range(
    text: &[u8],
    functions: impl Iterator<Item = ModuleFunction>,
) -> Range<u64> {
    let start = text.as_ptr() as u64;
    let ends = functions.map(|it| (it.offset + it.len) as u64);
    start..start + ends.max().unwrap_or(0)
}

fn trusted(code: HashedBytes<'_>) -> Result<HashedBytes<'_>, ProgramError> {
    let digest = code.digest();
    if TRUSTED.get().is_some_and(|all| all.contains(&digest)) {
        Ok(code)
    } else {
        Err(format!(
            "compiled programs run only if the node was booted with native={}",
            Hex(&digest)
        ))
    }
}

impl EngineModule for Program {
    fn code(&self) -> Option<Digest> {
        Some(self.digest)
    }

    fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    fn exports(&self, name: &str) -> bool {
        self.instance_pre.module().get_export(name).is_some()
    }

    fn start(
        &self,
        wasi: WasiContext,
        memory_bytes_max: usize,
    ) -> Result<Box<dyn EngineInstance>, ProgramError> {
        let min_bytes = (self.memory_bytes + self.stack_bytes) as u64;
        let free = free_bytes();
        if min_bytes > free && !is_compression_enabled() {
            return Err(format!(
                "the program needs {} MiB, and {} MiB are free; give the node more memory",
                min_bytes.div_ceil(1 << 20),
                free >> 20
            ));
        }
        Ok(Box::new(Instance {
            wasi: Some(Box::new(wasi)),
            program: self.clone(),
            memory_bytes_max,
            shared: Arc::default(),
            call: None,
            has_begun: false,
        }))
    }
}

/// The fiber's body: instantiates the program and runs it to its end.
fn call(instance_pre: InstancePre<HostState>, host: HostState) -> wasmtime::Result<()> {
    let mut store = Store::new(instance_pre.module().engine(), host);
    store.limiter(|host| host);
    let instance = instance_pre.instantiate(&mut store)?;
    store.data_mut().memory = instance.get_memory(&mut store, "memory");
    let entry = instance.get_typed_func::<(), ()>(&mut store, "_start")?;
    store.data_mut().instance = Some(instance);
    loop {
        while with_transit(&mut store, EngineMigration::on_entry)? {
            store.data().shared.lock().stop = Some(WasiStop::Blocked(None));
            fiber::suspend().map_err(|_| Error::msg("the program was stopped"))?;
        }
        let result = entry.call(&mut store, ());
        if fiber::has_lost_pages() {
            return Err(Error::msg(LOST));
        }
        result?;
        let is_unwinding = with_transit(&mut store, |transit, _| Some(transit.is_unwinding()))?;
        if !is_unwinding {
            return Ok(());
        }
    }
}

/// Runs `hook` on the program's live migration, and returns its result. Returns `false` if the program is not
/// migrating.
fn with_transit(
    mut store: impl AsContextMut<Data = HostState>,
    hook: impl FnOnce(&mut EngineMigration, &mut dyn InstanceState) -> Option<bool>,
) -> wasmtime::Result<bool> {
    let take = |host: &HostState| {
        let instance = host.instance?;
        let transit = host.shared.lock().wasi.as_mut()?.transit.take()?;
        Some((instance, transit))
    };
    let Some((instance, mut transit)) = take(store.as_context().data()) else {
        return Ok(false);
    };
    let mut state = WasmtimeState {
        instance,
        store: &mut store,
    };
    let result = hook(&mut transit, &mut state);
    if fiber::has_lost_pages() {
        return Err(Error::msg(LOST));
    }
    if let Some(wasi) = &mut store.as_context().data().shared.lock().wasi
        && !transit.has_resumed()
    {
        wasi.transit = Some(transit);
    }
    result.ok_or_else(|| Error::msg(transit::MIGRATION_FAILED))
}

fn linker(engine: &Engine) -> wasmtime::Result<Linker<HostState>> {
    let mut linker = Linker::new(engine);
    for (module, import) in rayos_wasi::imports() {
        let function = import.function;
        let kinds = import.arguments.chars().map(|letter| match letter {
            'I' => ValType::I64,
            _ => ValType::I32,
        });
        let result = (import.name != PROC_EXIT).then_some(ValType::I32);
        let kind = FuncType::new(engine, kinds, result);

        linker.func_new(
            module,
            import.name,
            kind,
            move |mut caller, inputs, outputs| {
                let mut arguments = WasiArguments::new(inputs.iter().map(|value| match value {
                    Val::I32(value) => u64::from(*value as u32),
                    Val::I64(value) => *value as u64,
                    _ => 0,
                }));
                loop {
                    let unwinds = with_transit(&mut caller, |it, instance| {
                        it.on_call(instance, &mut arguments)
                    })?;
                    if unwinds {
                        outputs.fill(Val::I32(0));
                        return Ok(());
                    }
                    if let Poll::Ready(errno) = poll_host_call(&mut caller, function, &arguments) {
                        outputs.fill(Val::I32(errno?));
                        return Ok(());
                    }
                    fiber::suspend().map_err(|_| Error::msg("the program was stopped"))?;
                }
            },
        )?;
    }
    Ok(linker)
}

/// Attempts or retries a host call.
fn poll_host_call(
    caller: &mut Caller<'_, HostState>,
    function: HostFunction,
    arguments: &WasiArguments,
) -> Poll<wasmtime::Result<i32>> {
    let Some(memory) = caller.data().memory else {
        let early = "the module calls WASI before _start, which is not supported";
        return Poll::Ready(Err(Error::msg(early)));
    };
    let (bytes, host) = memory.data_and_store_mut(caller);
    let shared = &mut *host.shared.lock();
    if fiber::has_lost_pages() {
        return Poll::Ready(Err(Error::msg(LOST)));
    }
    let Some(wasi) = &mut shared.wasi else {
        return Poll::Ready(Err(Error::msg(
            "internal error: the program has no WASI state",
        )));
    };
    match call_host(wasi, bytes, function, arguments) {
        Ok(errno) => Poll::Ready(Ok(errno)),
        Err(stop) => {
            shared.stop = Some(stop);
            match stop {
                WasiStop::Blocked(_) => Poll::Pending,
                _ => Poll::Ready(Err(Error::msg("the program ends"))),
            }
        }
    }
}

impl ResourceLimiter for HostState {
    fn memory_growing(
        &mut self,
        _: usize,
        wanted: usize,
        _: Option<usize>,
    ) -> wasmtime::Result<bool> {
        let is_allowed = wanted <= self.memory_bytes_max;
        if is_allowed {
            self.shared.lock().memory_bytes = wanted;
        }
        Ok(is_allowed)
    }

    fn table_growing(
        &mut self,
        _: usize,
        wanted: usize,
        _: Option<usize>,
    ) -> wasmtime::Result<bool> {
        Ok(wanted <= TABLE_ELEMENTS_MAX)
    }

    fn memories(&self) -> usize {
        1
    }

    fn tables(&self) -> usize {
        TABLES_MAX
    }
}

impl EngineInstance for Instance {
    fn wasi_mut(&mut self) -> &mut WasiContext {
        match &mut self.wasi {
            Some(wasi) => wasi,
            None => panic!("accessed a program's host state while it was running"),
        }
    }

    fn memory_bytes(&self) -> usize {
        self.shared.lock().memory_bytes
    }

    fn run(&mut self) -> SliceOutcome {
        sync_tlb();
        if !self.has_begun {
            self.has_begun = true;
            let host = HostState {
                shared: self.shared.clone(),
                instance: None,
                memory: None,
                memory_bytes_max: self.memory_bytes_max,
            };
            let program = self.program.clone();
            let shared = self.shared.clone();
            let body = Box::new(move || {
                let result = call(program.instance_pre, host);
                shared.lock().result = Some(result);
            });
            match allocate_stack(program.stack_bytes) {
                Ok(stack) => self.call = Some(Fiber::new(stack, program.text, body)),
                Err(error) => return SliceOutcome::Failed(error.to_string()),
            }
        }

        let Some(call) = &mut self.call else {
            return SliceOutcome::Exited(0);
        };

        self.shared.lock().wasi = self.wasi.take();
        slices::begin_slice();
        call.resume(SLICE_TICKS);
        slices::end_slice();

        let (wasi, stop, result) = {
            let shared = &mut *self.shared.lock();
            (shared.wasi.take(), shared.stop.take(), shared.result.take())
        };
        self.wasi = wasi;

        let outcome = match (result, stop) {
            (None, _) if call.has_lost_pages() => SliceOutcome::Failed(LOST.into()),
            (None, Some(WasiStop::Blocked(until))) => return SliceOutcome::Blocked(until),
            (None, _) => return SliceOutcome::Preempted,
            (Some(Ok(())), _) => SliceOutcome::Exited(0),
            (Some(Err(_)), Some(WasiStop::Exit(code))) => SliceOutcome::Exited(code),
            (Some(Err(error)), _) => failure(&error),
        };
        self.call = None;
        outcome
    }

    fn renew(mut self: Box<Self>) -> Box<dyn EngineInstance> {
        // Dropping an unfinished fiber unwinds its stack on this core. The fiber may have run on other cores, so first
        // flush stale mappings of program memory from this core's TLB.
        sync_tlb();
        self.call = None;
        self.has_begun = false;
        *self.shared.lock() = Shared::default();
        self
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        // Dropping an unfinished fiber unwinds its stack on this core. The fiber may have run on other cores, so first
        // flush stale mappings of program memory from this core's TLB.
        sync_tlb();
    }
}
