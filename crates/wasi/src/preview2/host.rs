//! The state of one instance, on which the interfaces are implemented.
//!
//! Limits: `RESOURCES_MAX`, `ARGUMENT_BYTES_MAX` and those beside them. Memories, tables, the stack and large resources
//! count against the container's memory.

use super::budget::{MemoryBudget, Reservation};
use super::http::client::HttpClient;
use super::store_client::StorePool;
use super::task::{Platform, Runtime, TaskState};
use crate::{ARGUMENT_BYTES_MAX, Errno, SliceOutcome, WasiContext, WasiResult, WasiStop};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::heap::can_allocate;
use spin::Mutex;
use wasmtime::component::ResourceTable;
use wasmtime::{Engine, Error, ResourceLimiter, Result, Store};

/// Enough for two streams and their pollables on every descriptor.
const RESOURCES_MAX: usize = 2048;
/// Slots for handles, including those of the resources that the component defines itself. Each inner instance keeps the
/// slots that it has once used.
const HANDLES_MAX: usize = 2 * RESOURCES_MAX;
const MEMORIES_MAX: usize = 4;
/// Python has a core instance for each native extension.
const INSTANCES_MAX: usize = 256;
const TABLES_MAX: usize = 16;
const TABLE_ELEMENTS_MAX: usize = 100_000;

pub struct Host {
    pub table: ResourceTable,
    pub budget: Arc<MemoryBudget>,
    pub closed: ClosedDescriptors,
    pub http: HttpClient,
    pub store_pool: Arc<Mutex<StorePool>>,
    /// Covers the last large result, which is on the heap for as long as the program's `realloc` takes.
    pub result_memory: Option<Reservation>,
    /// Set before the trap with which `wasi:cli/exit` unwinds.
    pub exit_code: Option<u32>,
    /// Whether the last attempt to grow failed, which probably is the cause of a following trap.
    pub was_denied_memory: bool,
    state: Arc<Mutex<TaskState>>,
    pub platform: Arc<dyn Platform>,
    memory: Reservation,
}

impl Host {
    pub fn new(runtime: &Runtime, state: Arc<Mutex<TaskState>>) -> Result<Self> {
        let mut memory = runtime.budget.reserve(runtime.platform.heap_bytes())?;
        memory.grow_pages(runtime.platform.stack_bytes())?;
        let mut table = ResourceTable::new();
        table.set_max_capacity(RESOURCES_MAX);
        Ok(Self {
            table,
            budget: runtime.budget.clone(),
            closed: runtime.closed.clone(),
            http: HttpClient::default(),
            store_pool: runtime.store_pool.clone(),
            result_memory: None,
            exit_code: None,
            was_denied_memory: false,
            state,
            platform: runtime.platform.clone(),
            memory,
        })
    }

    pub fn into_store(self, engine: &Engine) -> Store<Self> {
        let mut store = Store::new(engine, self);
        store.limiter(|host| host);
        store.set_hostcall_fuel(ARGUMENT_BYTES_MAX);
        store.set_max_component_handles(HANDLES_MAX as _);
        store
    }

    /// Gives `f` the resources and the WASI context. Fails if the instance is being stopped.
    pub fn with<T>(
        &mut self,
        f: impl FnOnce(&mut ResourceTable, &mut WasiContext) -> T,
    ) -> Result<T> {
        self.platform.check()?;
        let mut state = self.state.lock();
        let wasi = state.wasi.as_deref_mut();
        let wasi = wasi.ok_or_else(|| Error::msg("the program was stopped"))?;
        self.closed.close_all(wasi);
        self.http.step(wasi, &self.closed, &self.budget);
        Ok(f(&mut self.table, wasi))
    }

    /// Repeats `f` until it does not block. The outer error is a trap.
    pub fn block_on<T>(
        &mut self,
        mut f: impl FnMut(&mut ResourceTable, &mut WasiContext) -> WasiResult<T>,
    ) -> Result<Result<T, Errno>> {
        loop {
            match self.with(&mut f)? {
                Ok(value) => return Ok(Ok(value)),
                Err(stop) => {
                    if let Some(errno) = self.on_stop(stop)? {
                        return Ok(Err(errno));
                    }
                }
            }
        }
    }

    /// Returns `None` if the call should be repeated.
    fn on_stop(&mut self, stop: WasiStop) -> Result<Option<Errno>> {
        match stop {
            WasiStop::Failed(errno) => self
                .with(|_, wasi| wasi.count_failure(errno))
                .map(|()| Some(errno)),
            WasiStop::Blocked(until) => {
                let until = until.into_iter().chain(self.http.deadline).min();
                self.state.lock().outcome = Some(SliceOutcome::Blocked(until));
                self.platform.suspend().map(|()| None)
            }
            WasiStop::Exit(code) => {
                self.exit_code = Some(code);
                Err(Error::msg("the program exits"))
            }
        }
    }

    /// Charges a result until the next large one.
    pub fn charge_result(&mut self, bytes: usize) -> Result<()> {
        self.result_memory = None;
        self.result_memory = Some(self.budget.reserve(bytes)?);
        Ok(())
    }

    fn try_grow(&mut self, bytes: usize) -> bool {
        self.was_denied_memory = self.memory.grow_pages(bytes).is_err();
        !self.was_denied_memory
    }
}

impl ResourceLimiter for Host {
    fn memory_growing(
        &mut self,
        current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> Result<bool> {
        Ok(maximum.is_none_or(|maximum| desired <= maximum) && self.try_grow(desired - current))
    }

    fn table_growing(
        &mut self,
        current: usize,
        desired: usize,
        maximum: Option<usize>,
    ) -> Result<bool> {
        let maximum = maximum.unwrap_or(usize::MAX).min(TABLE_ELEMENTS_MAX);
        // A table is on the heap, in a vector that doubles.
        Ok(desired <= maximum
            && can_allocate(2 * desired * size_of::<usize>())
            && self.try_grow((desired - current) * size_of::<usize>()))
    }

    fn memories(&self) -> usize {
        MEMORIES_MAX
    }

    fn tables(&self) -> usize {
        TABLES_MAX
    }

    fn instances(&self) -> usize {
        INSTANCES_MAX
    }
}

/// Descriptors that have lost their owner. A destructor has no access to the context, so they are closed later.
#[derive(Clone, Default)]
pub struct ClosedDescriptors(Arc<Mutex<Vec<u32>>>);

impl ClosedDescriptors {
    /// Takes ownership of an open descriptor. A resource shares it with its streams.
    pub fn own(&self, number: u32) -> Arc<OwnedFd> {
        Arc::new(OwnedFd {
            number,
            closed: self.clone(),
        })
    }

    pub fn close_all(&self, wasi: &mut WasiContext) {
        for number in self.0.lock().drain(..) {
            if let Ok(descriptor) = wasi.descriptors.remove(number) {
                wasi.on_closed(descriptor);
            }
        }
    }
}

/// An entry of the context's descriptor table, which is closed on drop.
pub struct OwnedFd {
    pub number: u32,
    closed: ClosedDescriptors,
}

impl Drop for OwnedFd {
    fn drop(&mut self) {
        self.closed.0.lock().push(self.number);
    }
}
