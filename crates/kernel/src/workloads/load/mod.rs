//! Load generator: issues and measures device operations for tenants.
//!
//! Loads demonstrate that quotas are enforced, and that a tenant over its quota does not slow down others. A load
//! issues operations at its own rate and does not retry denied ones.
//!
//! Limits: one load per tenant; `LOAD_BUFFERS_MAX` concurrent reads.
//! Invariants: a load releases everything when it ends; tenants take turns, so all get the
//! same share of a step.

mod commands;
mod run;
mod spec;
mod subsystem;

pub use spec::{AMOUNT_MAX, LoadKind, LoadSpec, READ_BYTES, SECONDS_MAX};
pub use subsystem::ENTRY;

use crate::handlers::DeviceHandlers;
use crate::net::tx::Tx;
use crate::storage::limits::LOAD_BUFFERS_MAX;
use crate::workloads::limits::LOAD_OPERATIONS_A_STEP;
use alloc::collections::BTreeMap;
use rayos_base::buffer::Buffer;
use rayos_base::fixed::Vec;
use rayos_base::metric::Usage;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_block::{IoDone, SubmitIo};
use run::LoadRun;

/// How often loads check whether operations are due.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Default)]
pub struct Loads {
    runs: BTreeMap<Tenant, LoadRun>,
    /// Buffers that are not in use by a disk.
    buffers: Vec<Buffer, LOAD_BUFFERS_MAX>,
    buffers_total: usize,
    buffers_refused: u64,
}

/// The progress or result of a load.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LoadView {
    pub spec: LoadSpec,
    pub is_running: bool,
    pub elapsed: Duration,
    /// Successful operations and their bytes.
    pub done: u64,
    pub bytes: u64,
    /// Denied by a capability check or quota.
    pub denied: u64,
    /// Failed for another reason, such as no memory or no route.
    pub failed: u64,
}

impl Loads {
    pub const ALREADY_RUNNING: &str = "the tenant already has a running load; stop it first";
    pub const NOT_RUNNING: &str = "the tenant has no running load; see device load";

    /// Adds a buffer for disk reads; each concurrent read needs one.
    pub fn add_buffer(&mut self, buffer: Buffer) {
        // Buffers beyond the capacity are not used.
        self.buffers_total += usize::from(self.buffers.push(buffer).is_ok());
    }

    /// Starts a load; replaces the tenant's last one.
    pub fn start(&mut self, now: Instant, spec: LoadSpec) -> Result<(), &'static str> {
        if self.is_busy(spec.tenant) {
            return Err(Self::ALREADY_RUNNING);
        }
        self.runs.insert(spec.tenant, LoadRun::new(now, spec));
        Ok(())
    }

    /// Stops the load of a tenant.
    pub fn stop(&mut self, tenant: Tenant) -> Result<(), &'static str> {
        match self.runs.get_mut(&tenant) {
            Some(run) if run.is_running() => {
                run.stop();
                Ok(())
            }
            _ => Err(Self::NOT_RUNNING),
        }
    }

    /// Whether no load has been started since boot.
    pub fn is_unused(&self) -> bool {
        self.runs.is_empty()
    }

    /// Whether the tenant has a running load or pending disk reads.
    pub fn is_busy(&self, tenant: Tenant) -> bool {
        self.runs.get(&tenant).is_some_and(LoadRun::is_busy)
    }

    /// Issues all operations that are due, except disk reads; tenants take turns.
    pub fn step(&mut self, now: Instant, tx: &mut Tx<'_>) {
        for run in self.runs.values_mut() {
            run.maybe_end(now, tx);
        }
        for _ in 0..LOAD_OPERATIONS_A_STEP {
            let runs = self.runs.values_mut();
            let due = runs.filter(|run| !run.is_disk_load());
            let due = due.filter(|run| run.is_running());
            let mut is_any = false;
            for run in due {
                is_any |= run.maybe_operate(now, tx);
            }
            if !is_any {
                break;
            }
        }
    }

    /// Like `step`, for disk reads.
    pub fn step_disks(
        &mut self,
        now: Instant,
        handlers: &mut DeviceHandlers,
        io: &mut dyn SubmitIo,
    ) {
        for _ in 0..LOAD_OPERATIONS_A_STEP {
            let runs = self.runs.values_mut();
            let mut is_any = false;
            for run in runs.filter(|run| run.is_disk_load() && run.is_running()) {
                let has_buffer = !self.buffers.is_empty();
                let has_read = run.maybe_read(now, handlers, io, &mut self.buffers);
                self.buffers_refused += u64::from(has_read && !has_buffer);
                is_any |= has_read;
            }
            if !is_any {
                break;
            }
        }
    }

    /// Handles the completion of a disk read.
    pub fn on_done(&mut self, done: IoDone, handlers: &mut DeviceHandlers) {
        let tenant = Tenant::new(done.request.tag.number as usize);
        if let Some(run) = tenant.and_then(|tenant| self.runs.get_mut(&tenant)) {
            run.on_read(&done, handlers);
        }
        if let Some(buffer) = done.request.data {
            let pushed = self.buffers.push(buffer);
            invariant!(
                pushed.is_ok(),
                "a disk returned more buffers than it was given"
            );
        }
    }

    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let is_any = self.runs.values().any(LoadRun::is_running);
        is_any.then(|| now + POLL_INTERVAL)
    }

    /// The latest load of each tenant.
    pub fn view(&self, now: Instant) -> impl Iterator<Item = LoadView> {
        self.runs.values().map(move |run| run.view(now))
    }

    pub fn usage(&self) -> Usage {
        let used = self.buffers_total - self.buffers.len();
        usage!(LOAD_BUFFERS_MAX, used: used, refused: self.buffers_refused)
    }
}
