//! Tasks: instances of a component, each on a fiber of its own.
//!
//! Invariant: the WASI context is with the one task that is running, and otherwise with the [`Runtime`].

use super::budget::{MemoryBudget, OUT_OF_MEMORY};
use super::host::{ClosedDescriptors, Host};
use super::store_client::StorePool;
use crate::{SliceOutcome, WasiContext};
use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::sync::Arc;
use rayos_base::invariant;
use spin::Mutex;
use wasmtime::component::{Instance, InstancePre};
use wasmtime::{Error, Result, Store, Trap};

/// What the kernel provides to run machine code.
pub trait Platform: Send + Sync {
    /// Creates a fiber, which starts when it is first resumed.
    fn spawn(&self, body: Box<dyn FnOnce() + Send>) -> Result<Box<dyn Fiber>>;
    /// Whether a container that has an instance may start another without taking what other containers need.
    fn has_capacity(&self) -> bool;
    /// The size of a fiber's stack.
    fn stack_bytes(&self) -> usize;
    /// The program's [`instance_heap_bytes`](super::instance_heap_bytes).
    fn heap_bytes(&self) -> usize;
    /// Returns from the current fiber's `resume`. Fails if the fiber is being dropped.
    fn suspend(&self) -> Result<()>;
    /// Fails if the current fiber must have no further effect, because its memory is damaged.
    fn check(&self) -> Result<()>;
}

/// Dropping a fiber unwinds it.
pub trait Fiber: Send {
    /// Runs until the body returns, suspends itself or is preempted.
    fn resume(&mut self) -> Result<()>;
}

/// What passes between the runtime and a task's fiber.
#[derive(Default)]
pub struct TaskState {
    pub wasi: Option<Box<WasiContext>>,
    /// `None` if the task was preempted.
    pub outcome: Option<SliceOutcome>,
}

/// Dropping a task cancels it. Its descriptors are closed when the context is next used.
pub struct Task {
    fiber: Result<Box<dyn Fiber>>,
    state: Arc<Mutex<TaskState>>,
}

/// What the tasks of one container share.
pub struct Runtime {
    instance_pre: InstancePre<Host>,
    wasi: Option<Box<WasiContext>>,
    pub platform: Arc<dyn Platform>,
    pub budget: Arc<MemoryBudget>,
    pub closed: ClosedDescriptors,
    pub store_pool: Arc<Mutex<StorePool>>,
}

impl Runtime {
    pub fn new(
        instance_pre: InstancePre<Host>,
        wasi: WasiContext,
        platform: Arc<dyn Platform>,
        memory_bytes_max: usize,
    ) -> Self {
        Self {
            instance_pre,
            wasi: Some(Box::new(wasi)),
            platform,
            budget: MemoryBudget::new(memory_bytes_max),
            closed: ClosedDescriptors::default(),
            store_pool: Arc::default(),
        }
    }

    pub fn wasi_mut(&mut self) -> &mut WasiContext {
        invariant!(some self.wasi.as_deref_mut(), "a task has kept the WASI context")
    }

    /// Creates a task that instantiates the component and calls `entry`, which returns an exit code. If the task cannot
    /// start, `resume` reports that.
    pub fn spawn(
        &self,
        entry: impl FnOnce(&mut Store<Host>, Instance) -> Result<u32> + Send + 'static,
    ) -> Task {
        let state = Arc::<Mutex<TaskState>>::default();
        let instance_pre = self.instance_pre.clone();
        let shared = state.clone();
        let fiber = Host::new(self, state.clone()).and_then(|host| {
            self.platform.spawn(Box::new(move || {
                let mut store = host.into_store(instance_pre.engine());
                let instance = instance_pre.instantiate(&mut store);
                let result = instance.and_then(|instance| entry(&mut store, instance));
                let host = store.data();
                let outcome = match (host.platform.check().and(result), host.exit_code) {
                    (Ok(code), _) | (_, Some(code)) => SliceOutcome::Exited(code),
                    _ if host.was_denied_memory => SliceOutcome::Failed(OUT_OF_MEMORY.into()),
                    (Err(error), _) => failure(&error),
                };
                shared.lock().outcome = Some(outcome);
            }))
        });
        Task { fiber, state }
    }

    /// Runs a task until it blocks, ends or is preempted.
    pub fn resume(&mut self, task: &mut Task) -> SliceOutcome {
        let fiber = match &mut task.fiber {
            Ok(fiber) => fiber,
            Err(error) => return failure(error),
        };
        task.state.lock().wasi = self.wasi.take();
        let resumed = fiber.resume();
        let TaskState { wasi, outcome } = core::mem::take(&mut *task.state.lock());
        self.wasi = wasi;
        self.close_descriptors();
        match resumed {
            Ok(()) => outcome.unwrap_or(SliceOutcome::Preempted),
            Err(error) => failure(&error),
        }
    }

    /// Closes the descriptors that tasks have dropped. Volumes are only available during a slice, so call it in one.
    pub fn close_descriptors(&mut self) {
        if let Some(wasi) = &mut self.wasi {
            self.closed.close_all(wasi);
        }
    }
}

/// Classifies the error with which a program has ended.
pub fn failure(error: &Error) -> SliceOutcome {
    let message = error.root_cause().to_string();
    match error.downcast_ref::<Trap>() {
        Some(Trap::MemoryOutOfBounds | Trap::TableOutOfBounds | Trap::StackOverflow) => {
            SliceOutcome::MemoryTrap(message)
        }
        _ => SliceOutcome::Failed(message),
    }
}
