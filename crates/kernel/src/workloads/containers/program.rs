//! A WebAssembly program, run a slice at a time. It can go on on another core.
//!
//! There are two engines: one interprets, and starts at once; the other runs what the compiler has made of a program.

pub use super::footprint::Footprint;
use super::handler::HttpHandler;
use super::interpreted;
/// For the tests of WebAssembly itself.
pub use super::interpreted::engine as interpreter;
#[cfg(target_os = "none")]
use super::native;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
#[cfg(not(target_os = "none"))]
use rayos_base::digest::Hex;
use rayos_base::digest::{Digest, Hashed};
use rayos_base::time::{Duration, Instant};
use rayos_wasi::{
    HostFunction, IMPORTS, LinearMemory, MODULE, WasiArguments, WasiContext, WasiStop,
};

/// About what a slice takes.
pub(super) const SLICE: Duration = Duration::from_millis(2);
/// Of each of a program's tables.
pub(super) const TABLE_ELEMENTS_MAX: usize = 100_000;
/// Compilers make one, for pointers to functions.
pub(super) const TABLES_MAX: usize = 4;

/// Why a program cannot run, or runs no more.
pub type ProgramError = String;

/// A program that was checked and can be started.
#[derive(Clone)]
pub struct Program(Arc<dyn EngineModule>);

pub struct Instance(Kind);

enum Kind {
    Plain(Box<dyn EngineInstance>),
    Handler(Box<HttpHandler>),
}

/// A program as an engine has it.
pub(super) trait EngineModule: Send + Sync {
    /// The digest of its machine code, if it was compiled.
    fn code(&self) -> Option<Digest>;
    /// The memory that it has from the start.
    fn memory_bytes(&self) -> usize;
    /// Compiled programs translate nothing.
    fn footprint(&self) -> Footprint {
        Footprint::default()
    }
    fn exports(&self, name: &str) -> bool;
    fn start(
        &self,
        wasi: WasiContext,
        memory_bytes: usize,
    ) -> Result<Box<dyn EngineInstance>, ProgramError>;
}

/// An instance of a program.
pub(super) trait EngineInstance: Send {
    fn wasi_mut(&mut self) -> &mut WasiContext;
    fn memory_bytes(&self) -> usize;
    fn run(&mut self) -> SliceOutcome;
    /// Ends it, and gives its world to a new instance that has not begun yet.
    fn renew(self: Box<Self>) -> Box<dyn EngineInstance>;
}

/// How a slice has ended.
#[derive(Debug)]
pub enum SliceOutcome {
    Preempted,
    /// Until that time, or until its world has changed.
    Blocked(Option<Instant>),
    Exited(u32),
    Failed(ProgramError),
}

impl Program {
    /// Could it run? The interpreter gets at most `budget_bytes` of the heap.
    pub fn check(bytes: &[u8], budget_bytes: usize) -> Result<(), ProgramError> {
        let interpreted = interpreted::Program::new(bytes, budget_bytes).map(drop);
        // The compiler knows more of WebAssembly.
        interpreted.or_else(|_| Self::of(Hashed::new(bytes), budget_bytes).map(drop))
    }

    /// Loads a program outside of a node, with the budget of a small one.
    #[cfg(not(target_os = "none"))]
    pub fn new(bytes: &[u8]) -> Result<Self, ProgramError> {
        Self::of(Hashed::new(bytes), 32 << 20).map(|(program, _)| program)
    }

    /// Compiles it if this node has the compiler, which takes a while, and then returns the code, too.
    pub fn of(
        file: Hashed<'_>,
        budget_bytes: usize,
    ) -> Result<(Self, Option<Vec<u8>>), ProgramError> {
        let bytes = file.bytes();
        let interpret = || {
            Ok((
                Self(Arc::new(interpreted::Program::new(bytes, budget_bytes)?)),
                None,
            ))
        };
        #[cfg(target_os = "none")]
        match native::Program::new(file) {
            Some(Ok((program, code))) => return Ok((Self(Arc::new(program)), code)),
            // A program that is too large for the compiler can still run.
            Some(Err(error)) => return interpret().map_err(|_: ProgramError| error),
            None => {}
        }
        interpret()
    }

    /// Of code that the trusted compiler is known to have made.
    pub(super) fn of_trusted(code: Hashed<'_>) -> Result<Self, ProgramError> {
        #[cfg(target_os = "none")]
        return Ok(Self(Arc::new(native::Program::of_trusted(code)?)));
        #[cfg(not(target_os = "none"))]
        Err(format!("{} cannot run here", Hex(&code.digest())))
    }

    /// Which engine runs it.
    pub fn engine(&self) -> &'static str {
        match self.is_compiled() {
            true => "native",
            false => "interpreter",
        }
    }

    /// Compiled programs have pages of their own; the memory of others is a part of the heap.
    pub fn is_compiled(&self) -> bool {
        self.code().is_some()
    }

    /// The digest of its machine code, if it was compiled.
    pub fn code(&self) -> Option<Digest> {
        self.0.code()
    }

    /// The memory that it has from the start.
    pub fn memory_bytes(&self) -> usize {
        self.0.memory_bytes()
    }

    pub fn footprint(&self) -> Footprint {
        self.0.footprint()
    }

    pub(super) fn exports(&self, name: &str) -> bool {
        self.0.exports(name)
    }

    /// An instance that has not begun yet. Its memory grows to `memory_bytes` at most.
    pub fn start(&self, wasi: WasiContext, memory_bytes: usize) -> Result<Instance, ProgramError> {
        Ok(Instance(Kind::Plain(self.0.start(wasi, memory_bytes)?)))
    }

    /// An HTTP server at the world's ports that runs the program once for each request.
    pub fn serve(&self, wasi: WasiContext, memory_bytes: usize) -> Result<Instance, ProgramError> {
        let spare = memory_bytes.saturating_sub(self.memory_bytes());
        let buffers = HttpHandler::buffer_bytes(spare);
        let handler = HttpHandler::new(
            self.0.start(wasi, memory_bytes - buffers.min(spare))?,
            buffers,
        );
        Ok(Instance(Kind::Handler(Box::new(handler))))
    }
}

impl Instance {
    pub fn wasi_mut(&mut self) -> &mut WasiContext {
        match &mut self.0 {
            Kind::Plain(it) => it.wasi_mut(),
            Kind::Handler(it) => it.wasi_mut(),
        }
    }

    pub(super) fn handler(&mut self) -> Option<&mut HttpHandler> {
        match &mut self.0 {
            Kind::Plain(_) => None,
            Kind::Handler(it) => Some(it),
        }
    }

    /// What its memory has grown to.
    pub fn memory_bytes(&self) -> usize {
        match &self.0 {
            Kind::Plain(it) => it.memory_bytes(),
            Kind::Handler(it) => it.memory_bytes(),
        }
    }

    /// Lets it run until its slice is over or it has to wait.
    pub fn run(&mut self) -> SliceOutcome {
        match &mut self.0 {
            Kind::Plain(it) => it.run(),
            Kind::Handler(it) => it.run(),
        }
    }
}

/// Lets compiled programs with these digests run.
pub fn trust(digests: &[Digest]) {
    #[cfg(target_os = "none")]
    native::trust(digests);
    #[cfg(not(target_os = "none"))]
    let _ = digests;
}

/// Has compiled programs give their cores back at once, for others that have waited.
pub(super) fn end_slices() {
    #[cfg(target_os = "none")]
    super::slices::end_all();
}

/// Says whether one program has the workers to itself.
pub(super) fn set_alone(is_alone: bool) {
    #[cfg(target_os = "none")]
    super::slices::set_alone(is_alone);
    #[cfg(not(target_os = "none"))]
    let _ = is_alone;
}

/// How long a slice is at the moment.
pub(super) fn slice() -> Duration {
    #[cfg(target_os = "none")]
    return super::slices::length();
    #[cfg(not(target_os = "none"))]
    SLICE
}

/// Has the compiler make machine code of the programs that are checked from now on, if it is the trusted one.
pub fn install_compiler(code: &[u8], trusted: &Digest) -> Result<(), ProgramError> {
    #[cfg(target_os = "none")]
    return super::compiler::install(code, trusted);
    #[cfg(not(target_os = "none"))]
    Err(format!(
        "{} bytes of {} cannot run here",
        code.len(),
        Hex(trusted)
    ))
}

/// Asks a program's surroundings; `Err` if the program has to wait for the answer, or ends.
pub(super) fn call_host(
    wasi: &mut WasiContext,
    memory: &mut [u8],
    function: HostFunction,
    arguments: &WasiArguments,
) -> Result<i32, WasiStop> {
    let result = function(wasi, &mut LinearMemory(memory), arguments);
    if !matches!(result, Err(WasiStop::Blocked(_))) {
        wasi.waits_since = None;
    }
    match result {
        Ok(()) => Ok(0),
        Err(WasiStop::Failed(errno)) => {
            wasi.count_failure(errno);
            Ok(errno as i32)
        }
        Err(stop) => Err(stop),
    }
}

/// Does the program find what it asks for, and have what is asked of it?
pub(super) fn check<'a>(
    mut imports: impl Iterator<Item = (&'a str, &'a str)>,
    has_memory: bool,
    has_entry: bool,
) -> Result<(), ProgramError> {
    let is_known = |(module, name): &(&str, &str)| {
        *module == MODULE && IMPORTS.iter().any(|import| import.name == *name)
    };
    if let Some((module, name)) = imports.find(|import| !is_known(import)) {
        return Err(format!(
            "the program needs {module}.{name}, which does not exist here; build it for wasm32-wasip1"
        ));
    }
    if !has_memory {
        return Err("the program exports no memory".into());
    }
    if !has_entry {
        return Err("the program exports no function _start; build it for wasm32-wasip1".into());
    }
    Ok(())
}
