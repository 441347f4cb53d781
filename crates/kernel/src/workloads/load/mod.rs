//! Load generator: issues and measures device operations for tenants.
//!
//! Loads demonstrate that quotas are enforced, and that a tenant over its quota does not slow down others. A load
//! issues operations at its own rate and does not retry denied ones.
//!
//! A *load* is a stream of operations of one kind (`LoadKind`) on behalf of one tenant. The device handlers admit or
//! deny each operation as they would for a real workload, and may return a *ticket*, which counts against the tenant's
//! limit of concurrent operations until the load releases it.
//!
//! Limits: one load per tenant; `LOAD_BUFFERS_MAX` concurrent reads.
//! Invariants: a load releases everything when it ends; tenants take turns, so all get the
//! same share of a step.

mod commands;
mod subsystem;

pub use subsystem::ENTRY;

use crate::handlers::{DeviceClass, DeviceHandlers, InputKind, Operation};
use crate::net::network::Network;
use crate::security::Security;
use crate::storage::Storage;
use crate::storage::limits::LOAD_BUFFERS_MAX;
use crate::subsystem::uses;
use crate::workloads::limits::{LOAD_OPERATIONS_PER_STEP, LOAD_TICKETS_MAX};
use rayos_base::buffer::Buffer;
use rayos_base::capability::ConcurrencyTicket;
use rayos_base::disk::{DiskOperation, SECTOR_BYTES};
use rayos_base::fixed::Vec;
use rayos_base::metric::Usage;
use rayos_base::sorted::SortedMap;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_base::token_bucket::TokenBucket;
use rayos_block::{IoCompletion, IoOwner, IoPriority, IoRequest, IoTag, SubmitIo};
use rayos_ip::nics::Nics;
use rayos_ip::tx::Tx;
use rayos_ip::udp::UdpSocket;
use rayos_socket::packet::Endpoint;

uses!(Loads: Security, Storage, Network);

/// How often loads check whether operations are due.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Maximum duration of a load: one hour.
pub const SECONDS_MAX: u64 = 3_600;
/// Maximum rate per second; higher than any current machine can reach.
pub const RATE_MAX: u64 = 100_000_000_000;

/// The payload size of each datagram. The payload and an IPv6 header fit in one Ethernet frame.
pub const DATAGRAM_BYTES: usize = 1_400;
/// Bytes per read.
pub const READ_BYTES: usize = 4_096;
/// Bytes of display memory per allocation.
pub const GPU_ALLOCATION_BYTES: u64 = 1 << 20;
/// Bytes per console line.
pub const LINE_BYTES: usize = 80;

const READ_SECTORS: u64 = (READ_BYTES / SECTOR_BYTES) as u64;
/// A load that has fallen behind issues at most 1/50 of a second's operations in one burst.
const BURSTS_PER_S: u64 = 50;

#[derive(Default)]
pub struct Loads {
    runs: SortedMap<Tenant, LoadRun>,
    /// Buffers that are not in use by a disk.
    buffers: Vec<Buffer, LOAD_BUFFERS_MAX>,
    buffers_refused: u64,
}

/// The progress or result of a load.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LoadView {
    pub spec: LoadSpec,
    pub is_running: bool,
    pub elapsed: Duration,
    /// The number of operations that succeeded.
    pub done: u64,
    pub bytes: u64,
    /// The number of operations that a capability check or a quota denied.
    pub denied: u64,
    /// The number of operations that failed for another reason, such as a lack of memory or a missing route.
    pub failed: u64,
}

impl Loads {
    pub const ALREADY_RUNNING: &str = "the tenant already has a running load; stop it first";
    pub const NOT_RUNNING: &str = "the tenant has no running load; see device load";

    /// Adds a buffer for disk reads; each concurrent read needs one.
    pub fn add_buffer(&mut self, buffer: Buffer) {
        // Buffers beyond the capacity are not used.
        let _ = self.buffers.push(buffer);
    }

    /// Starts a load, which replaces the tenant's previous load.
    pub fn start_load(&mut self, now: Instant, spec: LoadSpec) -> Result<(), &'static str> {
        if self.is_busy(spec.tenant) {
            return Err(Self::ALREADY_RUNNING);
        }
        self.runs.insert(spec.tenant, LoadRun::new(now, spec));
        Ok(())
    }

    pub fn stop_load(&mut self, tenant: Tenant) -> Result<(), &'static str> {
        let run = self.runs.get_mut(&tenant).filter(|it| it.is_running());
        let run = run.ok_or(Self::NOT_RUNNING)?;
        run.is_stopped = true;
        Ok(())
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
    pub fn step(&mut self, now: Instant, cx: &mut LoadContext<'_>) {
        for run in self.runs.values_mut() {
            run.maybe_end(now, cx);
        }
        for _ in 0..LOAD_OPERATIONS_PER_STEP {
            let runs = self.runs.values_mut();
            let due = runs.filter(|run| !run.is_disk_load());
            let due = due.filter(|run| run.is_running());
            let mut is_any = false;
            for run in due {
                if run.issue_if_due(now, cx) {
                    is_any = true;
                }
            }
            if !is_any {
                break;
            }
        }
    }

    /// Issues the disk reads that are due.
    pub fn step_disks(
        &mut self,
        now: Instant,
        handlers: &mut DeviceHandlers,
        io: &mut dyn SubmitIo,
    ) {
        for _ in 0..LOAD_OPERATIONS_PER_STEP {
            let runs = self.runs.values_mut();
            let mut is_any = false;
            for run in runs.filter(|run| run.is_disk_load() && run.is_running()) {
                if run.is_due(now) {
                    if self.buffers.is_empty() {
                        self.buffers_refused += 1;
                    }
                    let read = run.read(now, handlers, io, &mut self.buffers);
                    if read.is_none() {
                        run.failed += 1;
                    }
                    is_any = true;
                }
            }
            if !is_any {
                break;
            }
        }
    }

    /// Handles the completion of a disk read.
    pub fn on_read_done(&mut self, done: IoCompletion, handlers: &mut DeviceHandlers) {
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
        let used: usize = self.runs.values().map(|it| it.reads.len()).sum();
        usage!(LOAD_BUFFERS_MAX, used: used, refused: self.buffers_refused)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LoadSpec {
    pub tenant: Tenant,
    pub work: LoadKind,
    /// The rate of the load. It is in bytes per second for network and disk loads, and in operations per second for
    /// other loads.
    pub per_s: u64,
    pub duration: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LoadKind {
    /// Sends datagrams from the tenant's interface.
    Network { to: Endpoint },
    /// Reads the disk sequentially, over and over.
    Block { disk: usize },
    /// Allocates display memory and keeps it until the load ends.
    Gpu,
    /// Generates key events that stay queued until the load ends.
    Input,
    /// Writes lines.
    Console,
}

impl LoadKind {
    /// The names of the kinds, in the order in which the command's argument lists them.
    pub const NAMES: [&'static str; 5] = ["network", "block", "gpu", "input", "console"];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Network { .. } => "network",
            Self::Block { .. } => "block",
            Self::Gpu => "gpu",
            Self::Input => "input",
            Self::Console => "console",
        }
    }

    /// The amount that one operation counts towards the rate.
    pub const fn cost(self) -> u64 {
        match self {
            Self::Network { .. } => DATAGRAM_BYTES as u64,
            Self::Block { .. } => READ_BYTES as u64,
            Self::Gpu | Self::Input | Self::Console => 1,
        }
    }
}

/// The resources that the loads borrow for a step.
pub struct LoadContext<'a> {
    pub network: &'a mut Network,
    pub nics: &'a mut dyn Nics,
    pub handlers: &'a mut DeviceHandlers,
}

impl LoadContext<'_> {
    fn tx(&mut self, now: Instant) -> Tx<'_> {
        self.network.tx(now, self.nics, self.handlers)
    }
}

pub struct LoadRun {
    spec: LoadSpec,
    /// Paces the operations.
    pace: TokenBucket,
    started_at: Instant,
    ended_at: Option<Instant>,
    /// Whether the load is to end at the next step.
    is_stopped: bool,
    socket: Option<UdpSocket>,
    /// Number of operations that hold resources until the load ends.
    held: u64,
    /// The concurrency tickets of the operations that `held` counts.
    tickets: alloc::vec::Vec<ConcurrencyTicket>,
    /// The sector and the ticket of each pending read. Each holds one of the buffers.
    reads: alloc::vec::Vec<(u64, Option<ConcurrencyTicket>)>,
    next_sector: u64,
    done: u64,
    bytes: u64,
    denied: u64,
    failed: u64,
}

impl LoadRun {
    pub fn new(now: Instant, spec: LoadSpec) -> Self {
        let cost = spec.work.cost();
        let burst = spec.per_s / BURSTS_PER_S;
        let mut pace = TokenBucket::new(spec.per_s, burst.max(cost));
        // Drain the bucket down to one operation, so that the load does not begin with a burst.
        let _ = pace.take(now, burst.saturating_sub(cost));
        Self {
            spec,
            pace,
            started_at: now,
            ended_at: None,
            is_stopped: false,
            socket: None,
            held: 0,
            tickets: alloc::vec::Vec::with_capacity(LOAD_TICKETS_MAX),
            reads: alloc::vec::Vec::with_capacity(LOAD_BUFFERS_MAX),
            next_sector: 0,
            done: 0,
            bytes: 0,
            denied: 0,
            failed: 0,
        }
    }

    pub const fn is_disk_load(&self) -> bool {
        matches!(self.spec.work, LoadKind::Block { .. })
    }

    pub const fn is_running(&self) -> bool {
        self.ended_at.is_none()
    }

    /// Whether the load is running or has pending disk reads.
    pub const fn is_busy(&self) -> bool {
        self.is_running() || !self.reads.is_empty()
    }

    /// Releases the load's resources once its time is over. The counters are kept.
    pub fn maybe_end(&mut self, now: Instant, cx: &mut LoadContext<'_>) {
        let is_over = self.is_stopped || now.since(self.started_at) >= self.spec.duration;
        if !self.is_running() || !is_over {
            return;
        }
        self.ended_at = Some(now);
        if let Some(socket) = self.socket.take() {
            cx.tx(now).close_udp(socket);
        }
        if let Some(operation) = self.operation() {
            for _ in 0..core::mem::take(&mut self.held) {
                let ticket = self.tickets.pop();
                cx.handlers.release(self.spec.tenant, operation, ticket);
            }
        }
    }

    /// Whether an operation is due; if so, consumes its tokens.
    fn is_due(&mut self, now: Instant) -> bool {
        self.pace.take(now, self.spec.work.cost()).is_ok()
    }

    /// Attempts an operation if one is due. Returns whether an operation was due.
    pub fn issue_if_due(&mut self, now: Instant, cx: &mut LoadContext<'_>) -> bool {
        if !self.is_due(now) {
            return false;
        }
        match self.operation() {
            Some(operation) => self.admit(now, operation, cx),
            None => self.send(now, cx),
        }
        true
    }

    fn send(&mut self, now: Instant, cx: &mut LoadContext<'_>) {
        const PAYLOAD: [u8; DATAGRAM_BYTES] = [0x6c; DATAGRAM_BYTES];
        let LoadKind::Network { to } = self.spec.work else {
            return;
        };
        let tenant = self.spec.tenant;
        if self.socket.is_none() {
            self.socket = cx.tx(now).bind_udp(tenant, None, 0).ok();
        }
        let Some(socket) = self.socket else {
            self.failed += 1;
            return;
        };
        let denied = |cx: &LoadContext<'_>| cx.handlers.counts(tenant, DeviceClass::Network).denied;
        let denied_before = denied(cx);
        match cx.tx(now).send_udp(socket, to, &PAYLOAD) {
            Ok(()) => {
                self.done += 1;
                self.bytes += DATAGRAM_BYTES as u64;
            }
            Err(_) if denied(cx) > denied_before => self.denied += 1,
            Err(_) => self.failed += 1,
        }
    }

    /// Asks the device handlers to admit and account for an operation, without performing any I/O.
    fn admit(&mut self, now: Instant, operation: Operation, cx: &mut LoadContext<'_>) {
        match cx.handlers.admit(now, self.spec.tenant, operation) {
            Ok(Some(ticket)) if self.tickets.len() == LOAD_TICKETS_MAX => {
                let tenant = self.spec.tenant;
                cx.handlers.release(tenant, operation, Some(ticket));
                self.failed += 1;
            }
            Ok(ticket) => {
                self.tickets.extend(ticket);
                self.done += 1;
                self.held += 1;
                self.bytes += match operation {
                    Operation::GpuAllocate { bytes } => bytes,
                    Operation::ConsoleWrite { bytes } => bytes as u64,
                    _ => 0,
                };
            }
            Err(_) => self.denied += 1,
        }
    }

    const fn operation(&self) -> Option<Operation> {
        match self.spec.work {
            LoadKind::Gpu => Some(Operation::GpuAllocate {
                bytes: GPU_ALLOCATION_BYTES,
            }),
            LoadKind::Input => Some(Operation::Input(InputKind::Key)),
            LoadKind::Console => Some(Operation::ConsoleWrite { bytes: LINE_BYTES }),
            LoadKind::Network { .. } | LoadKind::Block { .. } => None,
        }
    }

    /// Submits the next read, or counts it as denied. Returns `None` if there is no disk, buffer or queue slot.
    fn read(
        &mut self,
        now: Instant,
        handlers: &mut DeviceHandlers,
        io: &mut dyn SubmitIo,
        buffers: &mut Vec<Buffer, LOAD_BUFFERS_MAX>,
    ) -> Option<()> {
        let LoadKind::Block { disk } = self.spec.work else {
            return None;
        };
        let info = io.facts(disk)?;
        let sector = if self.next_sector + READ_SECTORS > info.sectors {
            0
        } else {
            self.next_sector
        };

        let tenant = self.spec.tenant;
        let operation = read_at(sector);
        let Ok(ticket) = handlers.admit(now, tenant, operation) else {
            self.denied += 1;
            return Some(());
        };
        let Some(buffer) = buffers.pop() else {
            handlers.release(tenant, operation, ticket);
            return None;
        };

        let request = IoRequest {
            disk,
            tag: IoTag {
                owner: IoOwner::Load,
                number: tenant.index() as u64,
            },
            operation: DiskOperation::Read,
            sector,
            sectors: READ_SECTORS,
            data: Some(buffer),
            priority: IoPriority::DEFAULT,
            deadline: None,
            tenant,
        };
        if let Err((_, request)) = io.submit(now, request) {
            handlers.release(tenant, operation, ticket);
            if let Some(buffer) = request.data {
                let pushed = buffers.push(buffer);
                invariant!(pushed.is_ok(), "the buffer pool overflowed");
            }
            return None;
        }

        self.reads.push((sector, ticket));
        self.next_sector = sector + READ_SECTORS;
        Some(())
    }

    /// Handles the completion of a read.
    pub fn on_read(&mut self, done: &IoCompletion, handlers: &mut DeviceHandlers) {
        let sector = done.request.sector;
        let index = self.reads.iter().position(|(of, _)| *of == sector);
        let ticket = index.and_then(|index| self.reads.remove(index).1);
        handlers.release(self.spec.tenant, read_at(sector), ticket);
        // Reads that complete after the end do not count.
        match &done.result {
            Ok(()) if self.is_running() => {
                self.done += 1;
                self.bytes += READ_BYTES as u64;
            }
            Ok(()) => {}
            Err(_) => self.failed += 1,
        }
    }

    pub fn view(&self, now: Instant) -> LoadView {
        LoadView {
            spec: self.spec,
            is_running: self.is_running(),
            elapsed: self.ended_at.unwrap_or(now).since(self.started_at),
            done: self.done,
            bytes: self.bytes,
            denied: self.denied,
            failed: self.failed,
        }
    }
}

const fn read_at(sector: u64) -> Operation {
    Operation::BlockRead {
        sector,
        sectors: READ_SECTORS,
    }
}
