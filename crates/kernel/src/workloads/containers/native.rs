//! Runs compiled programs, with Wasmtime, at the speed of the processor.
//!
//! A program runs in a fiber, so it can stop anywhere. Its slice ends by an interrupt when `slices` says
//! so, or when a function that it has called has to wait; that one is then asked again.

use super::compiler;
use super::migration::native::Opened;
use super::program::{Code, Running, TABLE_ELEMENTS_MAX, TABLES_MAX, Trouble, Turn, ask, check};
use super::{sections, slices};
use alloc::boxed::Box;
use alloc::format;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;
use core::task::Poll;
use rayos_base::digest::{Digest, Hashed, Hex};
use rayos_platform::arch::fiber::{self, Fiber, Text};
use rayos_platform::memory::free_bytes;
use rayos_platform::memory::instances::stack;
use rayos_platform::memory::native::{engine, load};
use rayos_platform::memory::paging::is_compressing;
use rayos_platform::memory::programs::{forget_translations, is_lost};
use rayos_wasi::transit::{self, Innards, Transit};
use rayos_wasi::{Arguments, EXIT, Function, IMPORTS, MODULE, Stop, World};
use spin::{Mutex, Once};
use wasmtime::{
    AsContextMut, Caller, Engine, Error, FuncType, InstancePre, Linker, Memory, Module,
    ResourceLimiter, Store, Val, ValType,
};

/// Half of it is for the program's own calls.
const STACK_BYTES: usize = 256 << 10;
/// The compiler's functions are large and call each other deeply.
const COMPILER_STACK_BYTES: usize = 2 << 20;
/// Of `slices`: the first one may come at once.
pub const TICKS: u64 = 2;
/// Of WebAssembly.
const PAGE_BYTES: u64 = 64 << 10;
/// Compiled code begins with this.
const MAGIC: &[u8] = b"\x7fELF";
const LOST: &str = "out of memory: its compressed pages no longer fit into the node";

static TRUSTED: Once<Vec<Digest>> = Once::new();
/// Each has an engine of its own.
static LINKER: Once<Linker<Inside>> = Once::new();
static COMPILER_LINKER: Once<Linker<Inside>> = Once::new();

/// Lets compiled programs with these digests run.
pub fn trust(digests: &[Digest]) {
    TRUSTED.call_once(|| digests.into());
}

#[derive(Clone)]
pub struct Program {
    /// Knows what the program imports.
    ready: InstancePre<Inside>,
    text: Text,
    stack_bytes: usize,
    digest: Digest,
    memory_bytes: usize,
}

struct Instance {
    program: Program,
    memory_bytes_max: usize,
    /// `None` only while it runs.
    world: Option<Box<World>>,
    shared: Arc<Mutex<Shared>>,
    /// The call of its entry; `None` before it has begun, and once it has ended.
    call: Option<Fiber>,
    has_begun: bool,
}

/// What the call's own part of an instance leaves to the other one.
#[derive(Default)]
struct Shared {
    /// While the program runs.
    world: Option<Box<World>>,
    /// Why it has stopped.
    stop: Option<Stop>,
    /// Once the call has ended.
    result: Option<wasmtime::Result<()>>,
    memory_start: u64,
    memory_bytes: usize,
}

struct Inside {
    shared: Arc<Mutex<Shared>>,
    instance: Option<wasmtime::Instance>,
    memory: Option<Memory>,
    memory_bytes_max: usize,
}

/// A program, and its code if the compiler has just made it.
type WithCode = (Program, Option<Vec<u8>>);

impl Program {
    /// Of a module, or of code that is trusted; `None` for a module without a compiler.
    pub fn new(file: Hashed<'_>) -> Option<Result<WithCode, Trouble>> {
        Some(match sections::check(file.bytes()) {
            _ if file.bytes().starts_with(MAGIC) => {
                trusted(file).and_then(|it| Ok((Self::of_trusted(it)?, None)))
            }
            Ok(()) => compiler::compile(file.bytes())?
                .and_then(|code| Ok((Self::of_trusted(Hashed::new(&code))?, Some(code)))),
            Err(trouble) => Err(trouble),
        })
    }

    pub fn of_trusted(code: Hashed<'_>) -> Result<Self, Trouble> {
        let program = Self::load((&LINKER, STACK_BYTES), code, &code.digest());
        program.map_err(|error| error.to_string())
    }

    /// The compiler itself.
    pub fn of_compiler(code: &[u8], digest: &Digest) -> Result<Self, Trouble> {
        let program = Self::load(
            (&COMPILER_LINKER, COMPILER_STACK_BYTES),
            Hashed::new(code),
            digest,
        );
        program.map_err(|error| error.to_string())
    }

    fn load(
        (shared, stack_bytes): (&Once<Linker<Inside>>, usize),
        code: Hashed<'_>,
        digest: &Digest,
    ) -> wasmtime::Result<Self> {
        slices::start().map_err(|error| Error::msg(error.to_string()))?;
        let linker = shared.try_call_once(|| linker(&engine(stack_bytes)?))?;
        forget_translations();
        let (module, trap) = load(linker.engine(), code, digest)?;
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
            ready: linker.instantiate_pre(&module)?,
            text: Text {
                functions: functions_of(&module),
                trap: functions_of(trap),
            },
            stack_bytes,
            digest: *digest,
            memory_bytes: pages.unwrap_or(0).saturating_mul(PAGE_BYTES) as usize,
        })
    }
}

/// They follow each other, and the engine's trampolines come after them.
fn functions_of(module: &Module) -> Range<u64> {
    let start = module.text().as_ptr() as u64;
    let ends = module.functions().map(|it| (it.offset + it.len) as u64);
    start..start + ends.max().unwrap_or(0)
}

fn trusted(code: Hashed<'_>) -> Result<Hashed<'_>, Trouble> {
    let digest = code.digest();
    match TRUSTED.get().is_some_and(|all| all.contains(&digest)) {
        true => Ok(code),
        false => Err(format!(
            "compiled programs run only if the node was booted with native={}",
            Hex(&digest)
        )),
    }
}

impl Code for Program {
    fn code(&self) -> Option<Digest> {
        Some(self.digest)
    }

    fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    fn exports(&self, name: &str) -> bool {
        self.ready.module().get_export(name).is_some()
    }

    fn start(&self, world: World, memory_bytes_max: usize) -> Result<Box<dyn Running>, Trouble> {
        let (least, free) = ((self.memory_bytes + STACK_BYTES) as u64, free_bytes());
        if least > free && !is_compressing() {
            return Err(format!(
                "the program needs {} MiB, and {} MiB are free; give the node more memory",
                least.div_ceil(1 << 20),
                free >> 20
            ));
        }
        Ok(Box::new(Instance {
            world: Some(Box::new(world)),
            program: self.clone(),
            memory_bytes_max,
            shared: Arc::default(),
            call: None,
            has_begun: false,
        }))
    }
}

/// The life of a program, from its first slice on.
fn call(ready: InstancePre<Inside>, inside: Inside) -> wasmtime::Result<()> {
    let mut store = Store::new(ready.module().engine(), inside);
    store.limiter(|inside| inside);
    let instance = ready.instantiate(&mut store)?;
    store.data_mut().memory = instance.get_memory(&mut store, "memory");
    let start = store
        .data()
        .memory
        .map_or(0, |it| it.data_ptr(&store) as u64);
    store.data().shared.lock().memory_start = start;
    let entry = instance.get_typed_func::<(), ()>(&mut store, "_start")?;
    store.data_mut().instance = Some(instance);
    loop {
        while ask_transit(&mut store, Transit::on_entry)? {
            store.data().shared.lock().stop = Some(Stop::Waits(None));
            fiber::suspend().map_err(|_| Error::msg("the program was stopped"))?;
        }
        let result = entry.call(&mut store, ());
        if is_lost(start) {
            return Err(Error::msg(LOST));
        }
        result?;
        if !ask_transit(&mut store, |it, _| Some(it.is_unwinding()))? {
            return Ok(());
        }
    }
}

/// Without a migration, the answer is no.
fn ask_transit(
    mut store: impl AsContextMut<Data = Inside>,
    ask: impl FnOnce(&mut Transit, &mut dyn Innards) -> Option<bool>,
) -> wasmtime::Result<bool> {
    let take = |inside: &Inside| {
        Some((
            inside.instance?,
            inside.shared.lock().world.as_mut()?.transit.take()?,
        ))
    };
    let Some((instance, mut transit)) = take(store.as_context().data()) else {
        return Ok(false);
    };
    let answer = ask(&mut transit, &mut Opened(instance, &mut store));
    if is_lost(store.as_context().data().shared.lock().memory_start) {
        return Err(Error::msg(LOST));
    }
    if let Some(world) = &mut store.as_context().data().shared.lock().world {
        world.transit = Some(transit).filter(|it| !it.is_over());
    }
    answer.ok_or_else(|| Error::msg(transit::FAILED))
}

fn linker(engine: &Engine) -> wasmtime::Result<Linker<Inside>> {
    let mut linker = Linker::new(engine);
    for import in IMPORTS {
        let function = import.function;
        let kinds = import.arguments.chars().map(|letter| match letter {
            'I' => ValType::I64,
            _ => ValType::I32,
        });
        let result = (import.name != EXIT).then_some(ValType::I32);
        let kind = FuncType::new(engine, kinds, result);
        linker.func_new(
            MODULE,
            import.name,
            kind,
            move |mut caller, inputs, outputs| {
                let mut arguments = Arguments::new(inputs.iter().map(|value| match value {
                    Val::I32(value) => u64::from(*value as u32),
                    Val::I64(value) => *value as u64,
                    _ => 0,
                }));
                loop {
                    if ask_transit(&mut caller, |it, instance| {
                        it.on_call(instance, &mut arguments)
                    })? {
                        outputs.fill(Val::I32(0));
                        return Ok(());
                    }
                    if let Poll::Ready(errno) = answer(&mut caller, function, &arguments) {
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

/// The program has called a function of its surroundings, or waits for its answer.
fn answer(
    caller: &mut Caller<'_, Inside>,
    function: Function,
    arguments: &Arguments,
) -> Poll<wasmtime::Result<i32>> {
    let Some(memory) = caller.data().memory else {
        let early = "a function of WASI was called before the program began";
        return Poll::Ready(Err(Error::msg(early)));
    };
    let (bytes, inside) = memory.data_and_store_mut(caller);
    let shared = &mut *inside.shared.lock();
    if is_lost(shared.memory_start) {
        return Poll::Ready(Err(Error::msg(LOST)));
    }
    let Some(world) = &mut shared.world else {
        return Poll::Ready(Err(Error::msg("the program has lost its world")));
    };
    match ask(world, bytes, function, arguments) {
        Ok(errno) => Poll::Ready(Ok(errno)),
        Err(stop) => {
            shared.stop = Some(stop);
            match stop {
                Stop::Waits(_) => Poll::Pending,
                _ => Poll::Ready(Err(Error::msg("the program ends"))),
            }
        }
    }
}

impl ResourceLimiter for Inside {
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

impl Running for Instance {
    fn world_mut(&mut self) -> &mut World {
        match &mut self.world {
            Some(world) => world,
            None => panic!("a program's world is reached while it runs"),
        }
    }

    fn memory_bytes(&self) -> usize {
        self.shared.lock().memory_bytes
    }

    fn run(&mut self) -> Turn {
        forget_translations();
        if !core::mem::replace(&mut self.has_begun, true) {
            let inside = Inside {
                shared: self.shared.clone(),
                instance: None,
                memory: None,
                memory_bytes_max: self.memory_bytes_max,
            };
            let (program, shared) = (self.program.clone(), self.shared.clone());
            let body = Box::new(move || {
                let result = call(program.ready, inside);
                shared.lock().result = Some(result);
            });
            match stack(program.stack_bytes) {
                Ok(stack) => self.call = Some(Fiber::new(stack, program.text, body)),
                Err(error) => return Turn::Failed(error.to_string()),
            }
        }
        let Some(call) = &mut self.call else {
            return Turn::Exited(0);
        };
        self.shared.lock().world = self.world.take();
        slices::begin();
        call.resume(TICKS);
        slices::end();
        let (world, stop, result, has_lost) = {
            let shared = &mut *self.shared.lock();
            (
                shared.world.take(),
                shared.stop.take(),
                shared.result.take(),
                is_lost(shared.memory_start),
            )
        };
        self.world = world;
        let turn = match (result, stop) {
            (None, _) if has_lost => Turn::Failed(LOST.into()),
            (None, Some(Stop::Waits(until))) => return Turn::Waits(until),
            (None, _) => return Turn::Spent,
            (Some(Ok(())), _) => Turn::Exited(0),
            (Some(Err(_)), Some(Stop::Exits(code))) => Turn::Exited(code),
            (Some(Err(error)), _) => Turn::Failed(error.root_cause().to_string()),
        };
        self.call = None;
        turn
    }

    fn renew(mut self: Box<Self>) -> Box<dyn Running> {
        // As in `drop`.
        forget_translations();
        (self.call, self.has_begun) = (None, false);
        *self.shared.lock() = Shared::default();
        self
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        // A call that has not ended is wound up where it is dropped.
        forget_translations();
    }
}
