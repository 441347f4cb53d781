//! A WebAssembly program, run one slice at a time on any core.
//!
//! A `WasmProgram` is a loaded module or component, and an `Instance` is one execution of it. Between slices the kernel
//! holds the instance, and serves its input and output.
//!
//! There are two engines: an interpreter, which starts at once, and a native engine, which runs compiled machine code.
//! The traits `EngineModule` and `EngineInstance` hide the difference.

pub use super::footprint::Footprint;
use super::handler::HttpHandler;
use super::interpreted;
/// Exported for the WebAssembly specification tests.
pub use super::interpreted::engine as interpreter;
#[cfg(target_os = "none")]
use super::native;
pub(crate) use crate::workloads::containers::runtime::ProgramError;
use alloc::boxed::Box;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
#[cfg(not(target_os = "none"))]
use rayos_base::digest::Hex;
use rayos_base::digest::{Digest, HashedBytes};
use rayos_base::time::Duration;
pub use rayos_wasi::SliceOutcome;
use rayos_wasi::{HostFunction, WasiArguments, WasiContext, WasiStop};

/// Approximate length of a slice.
pub(crate) const SLICE: Duration = Duration::from_millis(2);
/// Maximum number of elements per table.
pub(super) const TABLE_ELEMENTS_MAX: usize = 100_000;
/// Maximum number of tables per module. Compilers normally emit only one, for function pointers.
pub(super) const TABLES_MAX: usize = 4;

/// A program that was checked and can be started.
#[derive(Clone)]
pub struct WasmProgram(pub(super) Arc<dyn EngineModule>);

pub struct Instance(Kind);

enum Kind {
    Plain(Box<dyn EngineInstance>),
    Handler(Box<HttpHandler>),
}

/// An engine's representation of a program.
pub(crate) trait EngineModule: Send + Sync {
    /// The digest of the program's machine code, if the program was compiled.
    fn code(&self) -> Option<Digest>;
    /// The memory that an instance needs to start. For a module, that is the initial size of its linear memory.
    fn memory_bytes(&self) -> usize;
    /// Returns the heap memory that the interpreter needs for the program. The default, zero, suits compiled programs.
    fn footprint(&self) -> Footprint {
        Footprint::default()
    }
    fn is_component(&self) -> bool {
        false
    }
    /// Whether the program exports `wasi:http/incoming-handler`.
    fn is_http_handler(&self) -> bool {
        false
    }
    fn exports(&self, name: &str) -> bool;
    fn start(
        &self,
        wasi: WasiContext,
        memory_bytes: usize,
    ) -> Result<Box<dyn EngineInstance>, ProgramError>;
}

/// An engine's instance of a program.
pub(crate) trait EngineInstance: Send {
    fn wasi_mut(&mut self) -> &mut WasiContext;
    fn memory_bytes(&self) -> usize;
    fn run(&mut self) -> SliceOutcome;
    /// Ends this instance, and returns a new instance of the same program that takes over the WASI context. An HTTP
    /// handler uses this to get a fresh instance for each request.
    fn renew(self: Box<Self>) -> Box<dyn EngineInstance>;
}

impl WasmProgram {
    /// Checks that this node can load the program in `bytes`. The interpreter may use at most `budget_bytes` of the
    /// heap for the check.
    pub fn validate(bytes: &[u8], budget_bytes: usize) -> Result<(), ProgramError> {
        if interpreted::Program::new(bytes, budget_bytes).is_ok() {
            return Ok(());
        }
        // The interpreter has rejected the file. The file may still be valid as precompiled machine code.
        Self::load(HashedBytes::new(bytes), budget_bytes).map(drop)
    }

    /// A quick check that the file is a module or a component, is not cut off, and does not declare too many items.
    /// Full validation is left to the compiler, when the program first starts.
    pub(crate) fn can_be_compiled(bytes: &[u8]) -> bool {
        super::sections::check(bytes).is_ok()
    }

    /// Loads a program with the heap budget of a small node. This exists only in builds for an ordinary operating
    /// system, such as the simulator and tests.
    #[cfg(not(target_os = "none"))]
    pub fn new(bytes: &[u8]) -> Result<Self, ProgramError> {
        Self::load(HashedBytes::new(bytes), 32 << 20).map(|(program, _)| program)
    }

    /// Loads a program. If the node has the compiler, this also compiles the program and returns the machine code.
    /// Compiling is slow.
    pub fn load(
        file: HashedBytes<'_>,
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
        match native::Program::from_file(file) {
            Some(Ok((program, code))) => return Ok((Self(program), code)),
            // A program that is too large for the compiler can still run in the interpreter.
            Some(Err(error)) => return interpret().map_err(|_: ProgramError| error),
            None => {}
        }
        interpret()
    }

    /// Loads code that is known to come from the trusted compiler.
    pub(super) fn from_trusted_code(code: HashedBytes<'_>) -> Result<Self, ProgramError> {
        #[cfg(target_os = "none")]
        return Ok(Self(native::Program::from_trusted_code(code)?));
        #[cfg(not(target_os = "none"))]
        Err(format!("{} cannot run here", Hex(&code.digest())))
    }

    pub fn is_component(&self) -> bool {
        self.0.is_component()
    }

    /// Whether the program is a component that gets an instance for each HTTP request.
    pub fn is_http_handler(&self) -> bool {
        self.0.is_http_handler()
    }

    /// The memory that an instance needs to start.
    pub fn initial_memory_bytes(&self) -> usize {
        self.0.memory_bytes()
    }

    pub fn footprint(&self) -> Footprint {
        self.0.footprint()
    }

    /// Creates an instance without running it. Its memory may grow to `memory_bytes`.
    pub fn instantiate(
        &self,
        wasi: WasiContext,
        memory_bytes: usize,
    ) -> Result<Instance, ProgramError> {
        Ok(Instance(Kind::Plain(self.0.start(wasi, memory_bytes)?)))
    }

    /// Creates an HTTP server that listens on the ports of `wasi`, and runs the program once for each request, as in
    /// CGI.
    pub fn instantiate_http_handler(
        &self,
        wasi: WasiContext,
        memory_bytes: usize,
    ) -> Result<Instance, ProgramError> {
        if self.is_component() {
            return Err("--handler is for modules; a wasi:http component needs only a port".into());
        }
        let spare = memory_bytes.saturating_sub(self.initial_memory_bytes());
        let buffers = HttpHandler::buffer_budget(spare);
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

    pub(crate) fn handler(&mut self) -> Option<&mut HttpHandler> {
        match &mut self.0 {
            Kind::Plain(_) => None,
            Kind::Handler(it) => Some(it),
        }
    }

    /// Current memory size.
    pub fn memory_bytes(&self) -> usize {
        match &self.0 {
            Kind::Plain(it) => it.memory_bytes(),
            Kind::Handler(it) => it.memory_bytes(),
        }
    }

    /// Runs until the slice is over or the program blocks.
    pub fn run_slice(&mut self) -> SliceOutcome {
        match &mut self.0 {
            Kind::Plain(it) => it.run(),
            Kind::Handler(it) => it.run_slice(),
        }
    }
}

/// Allows precompiled programs to run if they have one of these digests.
pub fn trust_digests(digests: &[Digest]) {
    #[cfg(target_os = "none")]
    native::trust_digests(digests);
    #[cfg(not(target_os = "none"))]
    let _ = digests;
}

/// Pre-empts the compiled programs that are running, so that waiting programs can run.
pub(crate) fn end_slices() {
    #[cfg(target_os = "none")]
    super::slices::end_all();
}

/// Tells the timer that preempts compiled programs whether one program has the worker cores to itself. Such a program
/// gets longer slices.
pub(crate) fn set_alone(is_alone: bool) {
    #[cfg(target_os = "none")]
    super::slices::set_alone(is_alone);
    #[cfg(not(target_os = "none"))]
    let _ = is_alone;
}

/// The current slice length.
pub(crate) fn slice() -> Duration {
    #[cfg(target_os = "none")]
    return super::slices::length();
    #[cfg(not(target_os = "none"))]
    SLICE
}

/// Installs the compiler if its digest equals `trusted`. Programs that are loaded afterwards are compiled instead of
/// interpreted.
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

/// Runs a WASI function that the program has called, and returns the function's errno. Returns `Err` if the program
/// blocks or exits in the call.
pub(super) fn call_host(
    wasi: &mut WasiContext,
    memory: &mut [u8],
    function: HostFunction,
    arguments: &WasiArguments,
) -> Result<i32, WasiStop> {
    let result = function(wasi, memory, arguments);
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

/// Checks that all imports exist, and that the required exports are present.
pub(crate) fn check<'a>(
    mut imports: impl Iterator<Item = (&'a str, &'a str)>,
    has_memory: bool,
    has_entry: bool,
) -> Result<(), ProgramError> {
    let is_known = |(module, name): &(&str, &str)| {
        rayos_wasi::imports().any(|(from, import)| from == *module && import.name == *name)
    };
    if let Some((module, name)) = imports.find(|import| !is_known(import)) {
        return Err(format!(
            "the program needs {module}.{name}, which RayOS does not provide; build it for wasm32-wasip1"
        ));
    }
    if !has_memory {
        return Err("the program exports no memory; build it for wasm32-wasip1".into());
    }
    if !has_entry {
        return Err("the program exports no function _start; build it for wasm32-wasip1".into());
    }
    Ok(())
}
