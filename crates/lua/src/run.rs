//! A run: the state of one execution, its limits, and how it pauses.
//!
//! A run is a future that owns its [`Lua`]. It is polled by hand and talks to the embedder through a mailbox.

use crate::heap::{Heap, Meter};
use crate::vm::{Frame, PendingCall};
use crate::{BoxFuture, Chunk, GLOBALS, Library, Result, Table, Value};
use alloc::{boxed::Box, sync::Arc, vec, vec::Vec};
use core::task::{Context, Poll, Waker};
use core::{any::Any, future::poll_fn, mem};
use spin::mutex::SpinMutex;

#[derive(Clone, Copy, Debug)]
pub struct RunLimits {
    pub fuel: u64,
    /// In bytes, including garbage that is not yet collected.
    pub memory: usize,
}

/// Why [`Run::resume`] returned.
#[derive(Debug, PartialEq)]
pub enum Step<T> {
    /// The slice is used up.
    Paused,
    /// Call [`Run::respond`] before resuming.
    Request(Vec<u8>),
    /// The run must not be resumed again.
    Done(T),
}

#[derive(Default)]
struct Mailbox {
    fuel_used: u64,
    pause_at: u64,
    request: Option<Vec<u8>>,
    response: Vec<u8>,
}

/// One execution of a chunk. It can be dropped at any step.
pub struct Run<T> {
    future: BoxFuture<'static, T>,
    mailbox: Arc<SpinMutex<Mailbox>>,
}

impl<T: 'static> Run<T> {
    /// Prepares to run `main`, which sets globals, calls [`Lua::main`] and converts the result.
    pub fn new(
        chunk: Arc<Chunk>,
        limits: RunLimits,
        main: impl FnOnce(&mut Lua) -> BoxFuture<'_, T> + Send + 'static,
    ) -> Self {
        let mailbox = Arc::<SpinMutex<Mailbox>>::default();
        let shared = mailbox.clone();
        let future = Box::pin(async move {
            let mut lua = Lua::new(chunk, limits, shared);
            lua.start_slice();
            let output = main(&mut lua).await;
            lua.mailbox.lock().fuel_used = lua.fuel_used();
            output
        });
        Self { future, mailbox }
    }

    /// Runs for `slice_fuel`. A copy, a rehash, a collection or a compilation is finished first: memory bounds those.
    pub fn resume(&mut self, slice_fuel: u64) -> Step<T> {
        let pause_at = self.fuel_used().saturating_add(slice_fuel);
        self.mailbox.lock().pause_at = pause_at;
        match self
            .future
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            Poll::Ready(output) => Step::Done(output),
            Poll::Pending => self
                .mailbox
                .lock()
                .request
                .take()
                .map_or(Step::Paused, Step::Request),
        }
    }

    /// Answers the last request and charges the run for it.
    pub fn respond(&mut self, response: Vec<u8>, fuel: u64) {
        let mut mailbox = self.mailbox.lock();
        mailbox.response = response;
        mailbox.fuel_used = mailbox.fuel_used.saturating_add(fuel);
    }

    pub fn fuel_used(&self) -> u64 {
        self.mailbox.lock().fuel_used
    }
}

/// The interpreter, as native functions see it.
///
/// Only `call`, `index` and `less_than` collect garbage. A handle that is held across them must be reachable from an
/// argument, a pushed value or the registry. Otherwise it may come to name another object, but it never panics.
pub struct Lua {
    pub(crate) meter: Meter,
    pub(crate) heap: Heap,
    /// The run's own chunk, then those of `loadstring`, which stay until the run ends.
    pub(crate) chunks: Vec<Arc<Chunk>>,
    /// Never shrinks, so that the registers of all frames exist.
    pub(crate) stack: Vec<Value>,
    /// The end of the current arguments or results, or of what a native function has pushed.
    pub(crate) top: usize,
    pub(crate) frame: Frame,
    pub(crate) callers: Vec<Frame>,
    /// How many calls from native code are in progress.
    pub(crate) native_depth: usize,
    pub(crate) pending: Option<PendingCall>,
    /// Stack slots in ascending order, each with the upvalue that refers to it.
    pub(crate) open_upvalues: Vec<(usize, usize)>,
    pub(crate) libraries: Vec<(&'static Library, Table)>,
    pub(crate) registry: Option<Table>,
    pub(crate) error_line: u32,
    pub(crate) pause_at: u64,
    states: Vec<Box<dyn Any + Send>>,
    mailbox: Arc<SpinMutex<Mailbox>>,
}

impl Lua {
    fn new(chunk: Arc<Chunk>, limits: RunLimits, mailbox: Arc<SpinMutex<Mailbox>>) -> Self {
        Self {
            meter: Meter::new(limits),
            heap: Heap::default(),
            chunks: vec![chunk],
            stack: Vec::new(),
            top: 0,
            frame: Frame::default(),
            callers: Vec::new(),
            native_depth: 0,
            pending: None,
            open_upvalues: Vec::new(),
            libraries: Vec::new(),
            registry: None,
            error_line: 0,
            pause_at: 0,
            states: Vec::new(),
            mailbox,
        }
    }

    fn start_slice(&mut self) {
        let mailbox = self.mailbox.lock();
        self.meter.fuel_used = mailbox.fuel_used;
        self.pause_at = mailbox.pause_at;
    }

    async fn suspend(&mut self) {
        self.mailbox.lock().fuel_used = self.fuel_used();
        let mut poll = Poll::Pending;
        poll_fn(|_| mem::replace(&mut poll, Poll::Ready(()))).await;
        self.start_slice();
    }

    /// Whether the slice is used up. Nothing that a script can observe, and no charge, may depend on this.
    pub fn should_pause(&self) -> bool {
        self.fuel_used() >= self.pause_at
    }

    /// Returns to the embedder if the slice is used up.
    pub async fn pause(&mut self) {
        if self.should_pause() {
            self.suspend().await;
        }
    }

    /// Hands a request to the embedder and returns its response.
    pub async fn request(&mut self, request: Vec<u8>) -> Result<Vec<u8>> {
        self.mailbox.lock().request = Some(request);
        self.suspend().await;
        self.charge(16)?;
        Ok(mem::take(&mut self.mailbox.lock().response))
    }

    pub fn fuel_used(&self) -> u64 {
        self.meter.fuel_used
    }

    pub fn charge(&mut self, fuel: usize) -> Result<()> {
        self.meter.charge(fuel)
    }

    /// Charges for copying or comparing bytes.
    pub fn charge_bytes(&mut self, size: usize) -> Result<()> {
        self.charge(1 + size / 16)
    }

    /// Fails unless a temporary buffer of this size fits.
    pub fn check_memory(&self, size: usize) -> Result<()> {
        self.meter.check(size)
    }

    /// The run's only `T`. The collector does not look into it.
    pub fn state<T: Default + Send + 'static>(&mut self) -> &mut T {
        if !self.states.iter().any(|state| state.is::<T>()) {
            self.states.push(Box::new(T::default()));
        }
        let state = self
            .states
            .iter_mut()
            .find_map(|state| state.downcast_mut());
        invariant!(some state, "it was just added")
    }

    /// A table that scripts cannot reach and that is never collected.
    pub fn registry(&mut self) -> Result<Table> {
        let table = self.registry.map_or_else(|| self.table(0), Ok)?;
        Ok(*self.registry.insert(table))
    }

    /// The run's chunk as a function.
    pub fn main(&mut self) -> Result<Value> {
        self.main_of(0)
    }

    pub fn set_global(&mut self, name: &str, value: impl Into<Value>) -> Result<()> {
        let globals = self.library(&GLOBALS)?;
        let name = self.string(name.as_bytes())?;
        self.store(globals, name, value.into())
    }
}
