//! Interprets programs, with wasmi. A slice ends when its fuel is spent.
//!
//! *Fuel* is wasmi's count of the instructions that the program may still run. A *host call* is a call of a WASI
//! function. The state of a migration is called `transit` in the code.

use super::footprint::Footprint;
use super::migration::interpreted::WasmiState;
use super::program::{
    EngineInstance, EngineModule, ProgramError, SliceOutcome, TABLE_ELEMENTS_MAX, TABLES_MAX,
    call_host, check,
};
use super::sections;
use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::heap;
use rayos_wasi::transit::{self, EngineMigration, InstanceState};
use rayos_wasi::{HostFunction, PROC_EXIT, WasiArguments, WasiContext, WasiStop};
use wasmi::errors::{ErrorKind, InstantiationError, LimiterError, TableError};
use wasmi::{
    Caller, Config, Engine, Error, ExternType, FuncType, Linker, Memory, Module, ResourceLimiter,
    ResumableCall, ResumableCallHostTrap, ResumableCallOutOfFuel, Store, TrapCode, Val, ValType,
};

/// The fuel for one time slice. One unit is about one instruction, so a slice lasts a few milliseconds.
const SLICE_FUEL: u64 = 500_000;
/// The fixed amount of fuel that each host call costs. In addition, each nanosecond spent in the call costs one unit.
const CALL_FUEL: u64 = 50;
/// Maximum size of a program's stack, which is on the heap.
const STACK_BYTES_MAX: usize = 1 << 20;
const DEPTH_MAX: usize = 10_000;
/// WebAssembly page size.
const PAGE_BYTES: u64 = 64 << 10;

#[derive(Clone)]
pub(crate) struct Program {
    linker: Arc<Linker<HostState>>,
    module: Module,
    footprint: Footprint,
}

struct Instance {
    program: Program,
    store: Store<HostState>,
    /// The module's instance, which is created in the first slice.
    instantiated: Option<wasmi::Instance>,
    next: Next,
}

struct HostState {
    wasi: WasiContext,
    memory: Option<Memory>,
    limits: Limits,
    /// The host call that has not completed and must be made again, with its arguments.
    waiting: Option<(HostFunction, WasiArguments)>,
    stop: Option<WasiStop>,
}

enum Next {
    Begin,
    /// The previous slice ran out of fuel.
    Resume(ResumableCallOutOfFuel),
    /// A host call has not completed yet.
    RetryHostCall(ResumableCallHostTrap),
    Finished,
}

/// The error that a host call returns to end the slice. The reason is stored in `HostState::stop`.
#[derive(Debug, thiserror::Error)]
#[error("the program pauses")]
struct Pause;

impl wasmi::errors::HostError for Pause {}

pub(super) const NO_COMPONENTS: &str =
    "components need a compiler, and this node has none; see the boot setting compiler";

/// Creates a wasmi engine with the limits that apply to containers.
pub fn engine() -> Engine {
    Engine::new(&config())
}

fn config() -> Config {
    let mut config = Config::default();
    config
        .consume_fuel(true)
        .ignore_custom_sections(true)
        // Allow only one memory, because each could otherwise grow to the container's full limit.
        .wasm_multi_memory(false)
        .set_max_recursion_depth(DEPTH_MAX)
        .set_max_stack_height(STACK_BYTES_MAX)
        .set_max_cached_stacks(0);
    config
}

impl Program {
    pub(crate) fn new(bytes: &[u8], budget_bytes: usize) -> Result<Self, ProgramError> {
        sections::check(bytes)?;
        if sections::is_component(bytes) {
            return Err(NO_COMPONENTS.into());
        }

        let footprint = Footprint::estimate(bytes, budget_bytes)?;
        let parse = |engine| Module::new(&engine, bytes).map_err(|error| error.to_string());
        let mut module = parse(engine())?;
        // A module that exports `ASYNCIFY_STATE` was built to be able to migrate. By default, wasmi translates each
        // function to its own bytecode at the first call. After a migration, that would happen while the program's
        // clients are waiting for it to resume. So translate all functions of such a module now.
        if module.get_export(transit::ASYNCIFY_STATE).is_some() {
            drop(module);
            module = parse(Engine::new(
                config().compilation_mode(wasmi::CompilationMode::Eager),
            ))?;
        }

        check(
            module
                .imports()
                .map(|import| (import.module(), import.name())),
            matches!(module.get_export("memory"), Some(ExternType::Memory(_))),
            matches!(module.get_export("_start"), Some(ExternType::Func(_))),
        )?;

        let linker = Arc::new(linker(&module).map_err(|error| error.to_string())?);
        Ok(Self {
            linker,
            module,
            footprint,
        })
    }
}

impl EngineModule for Program {
    fn code(&self) -> Option<Digest> {
        None
    }

    fn memory_bytes(&self) -> usize {
        match self.module.get_export("memory") {
            Some(ExternType::Memory(memory)) => {
                let bytes = memory.minimum().saturating_mul(PAGE_BYTES);
                usize::try_from(bytes).unwrap_or(usize::MAX)
            }
            _ => 0,
        }
    }

    fn footprint(&self) -> Footprint {
        self.footprint
    }

    fn exports(&self, name: &str) -> bool {
        self.module.get_export(name).is_some()
    }

    fn start(
        &self,
        wasi: WasiContext,
        memory_bytes: usize,
    ) -> Result<Box<dyn EngineInstance>, ProgramError> {
        Ok(instance(self.clone(), wasi, Limits { memory_bytes }))
    }
}

/// Enforces the container's memory limit and checks for free heap. wasmi itself enforces the maxima that a module
/// declares.
struct Limits {
    memory_bytes: usize,
}

impl ResourceLimiter for Limits {
    fn memory_growing(
        &mut self,
        current: usize,
        desired: usize,
        _: Option<usize>,
    ) -> Result<bool, LimiterError> {
        // Linear memory is a vector, whose capacity may double when it grows.
        Ok(desired <= self.memory_bytes && heap::can_allocate(desired.max(2 * current)))
    }

    fn table_growing(
        &mut self,
        _: usize,
        desired: usize,
        _: Option<usize>,
    ) -> Result<bool, LimiterError> {
        Ok(desired <= TABLE_ELEMENTS_MAX && heap::can_allocate(desired * size_of::<u64>()))
    }

    fn instances(&self) -> usize {
        1
    }

    fn tables(&self) -> usize {
        TABLES_MAX
    }

    fn memories(&self) -> usize {
        1
    }
}

fn instance(program: Program, wasi: WasiContext, limits: Limits) -> Box<dyn EngineInstance> {
    let mut store = Store::new(
        program.module.engine(),
        HostState {
            wasi,
            memory: None,
            limits,
            waiting: None,
            stop: None,
        },
    );
    store.limiter(|host| &mut host.limits);
    Box::new(Instance {
        program,
        store,
        instantiated: None,
        next: Next::Begin,
    })
}

fn linker(program: &Module) -> Result<Linker<HostState>, Error> {
    let mut linker = Linker::new(program.engine());
    // Define only the versions of WASI that the program imports. Each program has its own linker, so unused definitions
    // would waste heap for every program.
    let is_used = |module: &str| program.imports().any(|it| it.module() == module);
    for (module, import) in rayos_wasi::imports().filter(|(module, _)| is_used(module)) {
        let function = import.function;
        let kinds = import.arguments.chars().map(|letter| match letter {
            'I' => ValType::I64,
            _ => ValType::I32,
        });
        let result = (import.name != PROC_EXIT).then_some(ValType::I32);
        let kind = FuncType::new(kinds.collect::<Vec<_>>(), result);
        linker.func_new(module, import.name, kind, move |caller, inputs, outputs| {
            call(caller, function, inputs, outputs)
        })?;
    }
    Ok(linker)
}

/// Handles a host call from the program.
fn call(
    mut caller: Caller<'_, HostState>,
    function: HostFunction,
    inputs: &[Val],
    outputs: &mut [Val],
) -> Result<(), Error> {
    let arguments = WasiArguments::new(inputs.iter().map(|value| match value {
        Val::I32(value) => u64::from(*value as u32),
        Val::I64(value) => *value as u64,
        _ => 0,
    }));

    let Some(memory) = caller.data().memory else {
        return Err(Error::new(
            "the module calls WASI before _start, which is not supported",
        ));
    };
    let (bytes, host) = memory.data_and_store_mut(&mut caller);

    // A migration in progress may need to copy memory or to stop the program at this host call. For that it needs the
    // whole instance, which is not available here. So pause the program; `Instance::advance` then runs the migration's
    // hook and makes the host call.
    if let Some(transit) = &host.wasi.transit
        && transit.intercepts_host_call()
        && !outputs.is_empty()
    {
        host.waiting = Some((function, arguments));
        return Err(Error::host(Pause));
    }

    let started = host.wasi.now();
    let Some(errno) = host.try_call(bytes, function, arguments) else {
        return Err(Error::host(Pause));
    };
    outputs.fill(Val::I32(errno));

    // Charge fuel for the time spent in the host call, so that slow calls do not make the slice longer.
    let cost = host.wasi.now().since(started).as_nanos() + CALL_FUEL;
    let fuel = caller.get_fuel()?;
    caller.set_fuel(fuel.saturating_sub(cost))
}

impl HostState {
    /// Runs a host call. Returns its errno, or `None` if the program blocks or exits.
    fn try_call(
        &mut self,
        memory: &mut [u8],
        function: HostFunction,
        arguments: WasiArguments,
    ) -> Option<i32> {
        self.waiting = None;
        let result = call_host(&mut self.wasi, memory, function, &arguments);
        if let Err(stop) = result {
            self.waiting = Some((function, arguments));
            self.stop = Some(stop);
        }
        result.ok()
    }
}

fn is_memory_trap(error: &Error) -> bool {
    match error.kind() {
        // wasmi has no trap code for these out-of-bounds table accesses.
        ErrorKind::Instantiation(InstantiationError::ElementSegmentDoesNotFit { .. })
        | ErrorKind::Table(TableError::CopyOutOfBounds) => true,
        kind => matches!(
            kind.as_trap_code(),
            Some(
                TrapCode::MemoryOutOfBounds | TrapCode::TableOutOfBounds | TrapCode::StackOverflow
            )
        ),
    }
}

impl EngineInstance for Instance {
    fn wasi_mut(&mut self) -> &mut WasiContext {
        &mut self.store.data_mut().wasi
    }

    fn memory_bytes(&self) -> usize {
        let memory = self.store.data().memory;
        memory.map_or(0, |memory| memory.data_size(&self.store))
    }

    fn run(&mut self) -> SliceOutcome {
        match self.advance() {
            Ok(outcome) => outcome,
            Err(error) if is_memory_trap(&error) => SliceOutcome::MemoryTrap(error.to_string()),
            Err(error) => SliceOutcome::Failed(error.to_string()),
        }
    }

    fn renew(self: Box<Self>) -> Box<dyn EngineInstance> {
        let HostState { wasi, limits, .. } = self.store.into_data();
        instance(self.program, wasi, limits)
    }
}

impl Instance {
    /// Calls the program's entry point, `_start`. Returns `None` without calling it if a migration requires the program
    /// to stay stopped.
    fn begin(&mut self) -> Result<Option<ResumableCall>, Error> {
        if self.instantiated.is_none() {
            let store = &mut self.store;
            // Instantiating runs the module's start function, if it has one. That function cannot be paused, so it must
            // finish with the fuel of one slice.
            store.set_fuel(SLICE_FUEL)?;
            let Program { linker, module, .. } = &self.program;
            let instance = linker.instantiate_and_start(&mut *store, module)?;
            self.instantiated = Some(instance);
            store.data_mut().memory = instance.get_memory(&*store, "memory");
        }

        if self.with_transit(EngineMigration::on_entry)? {
            self.next = Next::Begin;
            return Ok(None);
        }

        let entry = self
            .instantiated
            .and_then(|it| it.get_func(&self.store, "_start"));
        let entry = entry.ok_or_else(|| {
            Error::new("the program exports no function _start; build it for wasm32-wasip1")
        })?;
        self.store.set_fuel(SLICE_FUEL)?;
        entry
            .call_resumable(&mut self.store, &[], &mut [])
            .map(Some)
    }

    /// Runs `hook` on the program's migration, and returns the hook's result. Returns `false` if the program is not
    /// migrating.
    fn with_transit(
        &mut self,
        hook: impl FnOnce(&mut EngineMigration, &mut dyn InstanceState) -> Option<bool>,
    ) -> Result<bool, Error> {
        let transit = self.wasi_mut().transit.take();
        let (Some(instantiated), Some(mut transit)) = (self.instantiated, transit) else {
            return Ok(false);
        };

        let mut state = WasmiState {
            instance: instantiated,
            store: &mut self.store,
        };
        let result = hook(&mut transit, &mut state);
        if !transit.has_resumed() {
            self.wasi_mut().transit = Some(transit);
        }
        result.ok_or_else(|| Error::new(transit::MIGRATION_FAILED))
    }

    fn advance(&mut self) -> Result<SliceOutcome, Error> {
        let mut called = match core::mem::replace(&mut self.next, Next::Finished) {
            Next::Begin => match self.begin()? {
                Some(called) => called,
                None => return Ok(SliceOutcome::Blocked(None)),
            },
            Next::Resume(call) => {
                let fuel = SLICE_FUEL.max(call.required_fuel());
                self.store.set_fuel(fuel)?;
                call.resume(&mut self.store, &mut [])?
            }
            Next::RetryHostCall(call) => {
                self.store.set_fuel(SLICE_FUEL)?;
                ResumableCall::HostTrap(call)
            }
            Next::Finished => return Ok(SliceOutcome::Exited(0)),
        };

        loop {
            let call = match called {
                ResumableCall::Finished => {
                    let is_unwinding =
                        self.with_transit(|transit, _| Some(transit.is_unwinding()))?;
                    if !is_unwinding {
                        return Ok(SliceOutcome::Exited(0));
                    }
                    self.next = Next::Begin;
                    return self.advance();
                }
                ResumableCall::OutOfFuel(call) => {
                    self.next = Next::Resume(call);
                    return Ok(SliceOutcome::Preempted);
                }
                ResumableCall::HostTrap(call) => call,
            };

            match self.store.data_mut().stop.take() {
                Some(WasiStop::Exit(code)) => return Ok(SliceOutcome::Exited(code)),
                Some(WasiStop::Blocked(until)) => {
                    self.next = Next::RetryHostCall(call);
                    return Ok(SliceOutcome::Blocked(until));
                }
                _ => {}
            }

            let host = self.store.data();
            let (Some(memory), Some((function, mut arguments))) = (host.memory, host.waiting)
            else {
                return Err(call.into_host_error());
            };

            let unwinds = self.with_transit(|it, instance| it.on_call(instance, &mut arguments))?;
            let store = &mut self.store;
            let (bytes, host) = memory.data_and_store_mut(&mut *store);
            let errno = if unwinds {
                Some(0)
            } else {
                host.try_call(bytes, function, arguments)
            };
            called = match errno {
                Some(errno) => call.resume(&mut *store, &[Val::I32(errno)], &mut [])?,
                None => ResumableCall::HostTrap(call),
            };
        }
    }
}
