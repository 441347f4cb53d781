//! Interprets programs, with wasmi. A slice ends when its fuel is spent.

use super::footprint::Footprint;
use super::migration::interpreted::Opened;
use super::program::{Code, Running, TABLE_ELEMENTS_MAX, TABLES_MAX, Trouble, Turn, ask, check};
use super::sections;
use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use rayos_base::digest::Digest;
use rayos_base::heap;
use rayos_wasi::transit::{self, Innards, Transit};
use rayos_wasi::{Arguments, EXIT, Function, IMPORTS, MODULE, Stop, World};
use wasmi::errors::LimiterError;
use wasmi::{
    Caller, Config, Engine, Error, ExternType, FuncType, Linker, Memory, Module, ResourceLimiter,
    ResumableCall, ResumableCallHostTrap, ResumableCallOutOfFuel, Store, Val, ValType,
};

/// Instructions of a slice, about: some milliseconds.
const SLICE_FUEL: u64 = 500_000;
/// Of a call to its surroundings, beside a unit for each nanosecond that it takes.
const CALL_FUEL: u64 = 50;
/// Of a program's own stack, which lies in the heap.
const STACK_BYTES_MAX: usize = 1 << 20;
const DEPTH_MAX: usize = 10_000;
/// Of WebAssembly.
const PAGE_BYTES: u64 = 64 << 10;

#[derive(Clone)]
pub struct Program {
    linker: Arc<Linker<Inside>>,
    module: Module,
    footprint: Footprint,
}

struct Instance {
    program: Program,
    store: Store<Inside>,
    /// From its first slice on.
    made: Option<wasmi::Instance>,
    next: Next,
}

struct Inside {
    world: World,
    memory: Option<Memory>,
    limits: Limits,
    /// The function that waits, with its arguments.
    waiting: Option<(Function, Arguments)>,
    stop: Option<Stop>,
}

enum Next {
    Begin,
    /// Its last slice was over.
    GoOn(ResumableCallOutOfFuel),
    /// A function that it has called has not answered yet.
    Ask(ResumableCallHostTrap),
    Nothing,
}

/// Ends a slice in the middle of a function; `Inside::stop` says why.
#[derive(Debug)]
struct Pause;

impl fmt::Display for Pause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the program pauses")
    }
}

impl wasmi::errors::HostError for Pause {}

/// The interpreter with the limits of containers.
pub fn engine() -> Engine {
    Engine::new(&config())
}

fn config() -> Config {
    let mut config = Config::default();
    config
        .consume_fuel(true)
        .ignore_custom_sections(true)
        // Each would have the whole limit.
        .wasm_multi_memory(false)
        .set_max_recursion_depth(DEPTH_MAX)
        .set_max_stack_height(STACK_BYTES_MAX)
        .set_max_cached_stacks(0);
    config
}

impl Program {
    pub fn new(bytes: &[u8], budget_bytes: usize) -> Result<Self, Trouble> {
        sections::check(bytes)?;
        let footprint = Footprint::of(bytes, budget_bytes)?;
        let parse = |engine| Module::new(&engine, bytes).map_err(|error| error.to_string());
        let mut module = parse(engine())?;
        // Else its functions would be translated at their first call, which may be in the pause of a migration.
        if module.get_export(transit::STATE).is_some() {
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
        let linker = Arc::new(linker(module.engine()).map_err(|error| error.to_string())?);
        Ok(Self {
            linker,
            module,
            footprint,
        })
    }
}

impl Code for Program {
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

    fn start(&self, world: World, memory_bytes: usize) -> Result<Box<dyn Running>, Trouble> {
        Ok(instance(self.clone(), world, Limits { memory_bytes }))
    }
}

/// The limits of a container, and of the heap. wasmi checks the maxima that a module declares.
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
        // The memory is a vector, which may double.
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

fn instance(program: Program, world: World, limits: Limits) -> Box<dyn Running> {
    let mut store = Store::new(
        program.module.engine(),
        Inside {
            world,
            memory: None,
            limits,
            waiting: None,
            stop: None,
        },
    );
    store.limiter(|inside| &mut inside.limits);
    Box::new(Instance {
        program,
        store,
        made: None,
        next: Next::Begin,
    })
}

fn linker(engine: &Engine) -> Result<Linker<Inside>, Error> {
    let mut linker = Linker::new(engine);
    for import in IMPORTS {
        let function = import.function;
        let kinds = import.arguments.chars().map(|letter| match letter {
            'I' => ValType::I64,
            _ => ValType::I32,
        });
        let result = (import.name != EXIT).then_some(ValType::I32);
        let kind = FuncType::new(kinds.collect::<Vec<_>>(), result);
        linker.func_new(MODULE, import.name, kind, move |caller, inputs, outputs| {
            call(caller, function, inputs, outputs)
        })?;
    }
    Ok(linker)
}

/// The program has called a function of its surroundings.
fn call(
    mut caller: Caller<'_, Inside>,
    function: Function,
    inputs: &[Val],
    outputs: &mut [Val],
) -> Result<(), Error> {
    let arguments = Arguments::new(inputs.iter().map(|value| match value {
        Val::I32(value) => u64::from(*value as u32),
        Val::I64(value) => *value as u64,
        _ => 0,
    }));
    let Some(memory) = caller.data().memory else {
        return Err(Error::new(
            "a function of WASI was called before the program began",
        ));
    };
    let (bytes, inside) = memory.data_and_store_mut(&mut caller);
    // `go_on` has the whole instance for a migration, and asks afterwards.
    if inside
        .world
        .transit
        .as_ref()
        .is_some_and(|it| it.wants_call())
        && !outputs.is_empty()
    {
        inside.waiting = Some((function, arguments));
        return Err(Error::host(Pause));
    }
    let begun = inside.world.now();
    let Some(errno) = inside.ask(bytes, function, arguments) else {
        return Err(Error::host(Pause));
    };
    outputs.fill(Val::I32(errno));
    // What its surroundings do for a program is a part of its slice, too.
    let took = inside.world.now().since(begun).as_nanos() + CALL_FUEL;
    let fuel = caller.get_fuel()?;
    caller.set_fuel(fuel.saturating_sub(took))
}

impl Inside {
    /// The answer, unless the program stops here.
    fn ask(&mut self, memory: &mut [u8], function: Function, arguments: Arguments) -> Option<i32> {
        self.waiting = None;
        let answer = ask(&mut self.world, memory, function, &arguments);
        if let Err(stop) = answer {
            self.waiting = Some((function, arguments));
            self.stop = Some(stop);
        }
        answer.ok()
    }
}

impl Running for Instance {
    fn world_mut(&mut self) -> &mut World {
        &mut self.store.data_mut().world
    }

    fn memory_bytes(&self) -> usize {
        let memory = self.store.data().memory;
        memory.map_or(0, |memory| memory.data_size(&self.store))
    }

    fn run(&mut self) -> Turn {
        match self.go_on() {
            Ok(turn) => turn,
            Err(error) => Turn::Failed(error.to_string()),
        }
    }

    fn renew(self: Box<Self>) -> Box<dyn Running> {
        let Inside { world, limits, .. } = self.store.into_data();
        instance(self.program, world, limits)
    }
}

impl Instance {
    /// Calls the program's entry, unless a migration holds it back.
    fn begin(&mut self) -> Result<Option<ResumableCall>, Error> {
        if self.made.is_none() {
            let store = &mut self.store;
            // What runs before the program's entry cannot wait, and has one slice for all of it.
            store.set_fuel(SLICE_FUEL)?;
            let Program { linker, module, .. } = &self.program;
            let instance = self
                .made
                .insert(linker.instantiate_and_start(&mut *store, module)?);
            store.data_mut().memory = instance.get_memory(&*store, "memory");
        }
        if self.ask_transit(Transit::on_entry)? {
            self.next = Next::Begin;
            return Ok(None);
        }
        let entry = self.made.and_then(|it| it.get_func(&self.store, "_start"));
        let entry = entry.ok_or_else(|| Error::new("the program exports no function _start"))?;
        self.store.set_fuel(SLICE_FUEL)?;
        entry
            .call_resumable(&mut self.store, &[], &mut [])
            .map(Some)
    }

    /// Without a migration, the answer is no.
    fn ask_transit(
        &mut self,
        ask: impl FnOnce(&mut Transit, &mut dyn Innards) -> Option<bool>,
    ) -> Result<bool, Error> {
        let (Some(made), Some(mut transit)) = (self.made, self.world_mut().transit.take()) else {
            return Ok(false);
        };
        let answer = ask(&mut transit, &mut Opened(made, &mut self.store));
        self.world_mut().transit = Some(transit).filter(|it| !it.is_over());
        answer.ok_or_else(|| Error::new(transit::FAILED))
    }

    fn go_on(&mut self) -> Result<Turn, Error> {
        let mut called = match core::mem::replace(&mut self.next, Next::Nothing) {
            Next::Begin => match self.begin()? {
                Some(called) => called,
                None => return Ok(Turn::Waits(None)),
            },
            Next::GoOn(call) => {
                let fuel = SLICE_FUEL.max(call.required_fuel());
                self.store.set_fuel(fuel)?;
                call.resume(&mut self.store, &mut [])?
            }
            Next::Ask(call) => {
                self.store.set_fuel(SLICE_FUEL)?;
                ResumableCall::HostTrap(call)
            }
            Next::Nothing => return Ok(Turn::Exited(0)),
        };
        loop {
            let call = match called {
                ResumableCall::Finished if self.ask_transit(|it, _| Some(it.is_unwinding()))? => {
                    self.next = Next::Begin;
                    return self.go_on();
                }
                ResumableCall::Finished => return Ok(Turn::Exited(0)),
                ResumableCall::OutOfFuel(call) => {
                    self.next = Next::GoOn(call);
                    return Ok(Turn::Spent);
                }
                ResumableCall::HostTrap(call) => call,
            };
            match self.store.data_mut().stop.take() {
                Some(Stop::Exits(code)) => return Ok(Turn::Exited(code)),
                Some(Stop::Waits(until)) => {
                    self.next = Next::Ask(call);
                    return Ok(Turn::Waits(until));
                }
                _ => {}
            }
            let inside = self.store.data();
            let (Some(memory), Some((function, mut arguments))) = (inside.memory, inside.waiting)
            else {
                return Err(call.into_host_error());
            };
            let unwinds = self.ask_transit(|it, instance| it.on_call(instance, &mut arguments))?;
            let store = &mut self.store;
            let (bytes, inside) = memory.data_and_store_mut(&mut *store);
            called = match unwinds
                .then_some(0)
                .or_else(|| inside.ask(bytes, function, arguments))
            {
                Some(errno) => call.resume(&mut *store, &[Val::I32(errno)], &mut [])?,
                None => ResumableCall::HostTrap(call),
            };
        }
    }
}
