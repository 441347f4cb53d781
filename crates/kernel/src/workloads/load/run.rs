//! A running load and its counters.

use super::LoadView;
use super::spec::{DATAGRAM_BYTES, GPU_BYTES, LINE_BYTES, LoadKind, LoadSpec, READ_BYTES};
use crate::handlers::{DeviceClass, DeviceHandlers, InputKind, Operation};
use crate::net::tx::Tx;
use crate::net::udp::UdpSocket;
use crate::storage::limits::LOAD_BUFFERS_MAX;
use crate::workloads::limits::LOAD_TICKETS_MAX;
use rayos_base::buffer::Buffer;
use rayos_base::capability::ConcurrencyTicket;
use rayos_base::disk::{DiskOperation, SECTOR_BYTES};
use rayos_base::fixed::Vec;
use rayos_base::time::Instant;
use rayos_base::token_bucket::TokenBucket;
use rayos_block::{IoDone, IoOwner, IoPriority, IoRequest, IoTag, SubmitIo};

const READ_SECTORS: u64 = (READ_BYTES / SECTOR_BYTES) as u64;
/// A load that is late catches up by at most 1/50 s at once.
const BURSTS_PER_S: u64 = 50;

pub struct LoadRun {
    spec: LoadSpec,
    /// Paces the operations.
    pace: TokenBucket,
    started_at: Instant,
    ended_at: Option<Instant>,
    is_stopped: bool,
    socket: Option<UdpSocket>,
    /// Operations that hold resources until the load ends.
    held: u64,
    /// Tickets of the held operations, for concurrency constraints.
    tickets: alloc::vec::Vec<ConcurrencyTicket>,
    /// The tickets of pending reads, by sector.
    read_tickets: Vec<(u64, ConcurrencyTicket), LOAD_BUFFERS_MAX>,
    /// Pending reads.
    in_flight: u64,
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
        // The first operation is due at once, but without a burst.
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
            read_tickets: Vec::new(),
            in_flight: 0,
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
        self.is_running() || self.in_flight > 0
    }

    /// Ends at the next step.
    pub const fn stop(&mut self) {
        self.is_stopped = true;
    }

    /// Releases everything when its time is over; the counters stay.
    pub fn maybe_end(&mut self, now: Instant, tx: &mut Tx<'_>) {
        let is_over = self.is_stopped || now.since(self.started_at) >= self.spec.duration;
        if !self.is_running() || !is_over {
            return;
        }
        self.ended_at = Some(now);
        if let Some(socket) = self.socket.take() {
            tx.close_udp(socket);
        }
        if let Some(operation) = self.operation() {
            for _ in 0..core::mem::take(&mut self.held) {
                let ticket = self.tickets.pop();
                tx.handlers.release(self.spec.tenant, operation, ticket);
            }
        }
    }

    /// Whether an operation is due; if so, consumes its tokens.
    fn is_due(&mut self, now: Instant) -> bool {
        self.pace.take(now, self.spec.work.cost()).is_ok()
    }

    /// Tries an operation if one is due; true if one was.
    pub fn maybe_operate(&mut self, now: Instant, tx: &mut Tx<'_>) -> bool {
        if !self.is_due(now) {
            return false;
        }
        match self.operation() {
            Some(operation) => self.admit(now, operation, tx),
            None => self.send(tx),
        }
        true
    }

    fn send(&mut self, tx: &mut Tx<'_>) {
        const PAYLOAD: [u8; DATAGRAM_BYTES] = [0x6c; DATAGRAM_BYTES];
        let LoadKind::Network { to } = self.spec.work else {
            return;
        };
        let tenant = self.spec.tenant;
        if self.socket.is_none() {
            self.socket = tx.bind_udp(tenant, None, 0).ok();
        }
        let Some(socket) = self.socket else {
            self.failed += 1;
            return;
        };
        let denied = |tx: &Tx<'_>| tx.handlers.counts(tenant, DeviceClass::Network).denied;
        let denied_before = denied(tx);
        match tx.send_udp(socket, to, &PAYLOAD) {
            Ok(()) => {
                self.done += 1;
                self.bytes += DATAGRAM_BYTES as u64;
            }
            Err(_) if denied(tx) > denied_before => self.denied += 1,
            Err(_) => self.failed += 1,
        }
    }

    /// Requests an operation that only the device handlers account for.
    fn admit(&mut self, now: Instant, operation: Operation, tx: &mut Tx<'_>) {
        match tx.handlers.admit(now, self.spec.tenant, operation) {
            Ok(Some(ticket)) if self.tickets.len() == LOAD_TICKETS_MAX => {
                let tenant = self.spec.tenant;
                tx.handlers.release(tenant, operation, Some(ticket));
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
            LoadKind::Gpu => Some(Operation::GpuAllocate { bytes: GPU_BYTES }),
            LoadKind::Input => Some(Operation::Input(InputKind::Key)),
            LoadKind::Console => Some(Operation::ConsoleWrite { bytes: LINE_BYTES }),
            LoadKind::Network { .. } | LoadKind::Block { .. } => None,
        }
    }

    /// Submits a read if one is due; true if one was.
    pub fn maybe_read(
        &mut self,
        now: Instant,
        handlers: &mut DeviceHandlers,
        io: &mut dyn SubmitIo,
        buffers: &mut Vec<Buffer, LOAD_BUFFERS_MAX>,
    ) -> bool {
        if !self.is_due(now) {
            return false;
        }
        match self.read(now, handlers, io, buffers) {
            Ok(()) => self.in_flight += 1,
            Err(ReadError::Denied) => self.denied += 1,
            Err(ReadError::Failed) => self.failed += 1,
        }
        true
    }

    fn read(
        &mut self,
        now: Instant,
        handlers: &mut DeviceHandlers,
        io: &mut dyn SubmitIo,
        buffers: &mut Vec<Buffer, LOAD_BUFFERS_MAX>,
    ) -> Result<(), ReadError> {
        let LoadKind::Block { disk } = self.spec.work else {
            return Err(ReadError::Failed);
        };
        let info = io.facts(disk).ok_or(ReadError::Failed)?;
        let sector = match self.next_sector + READ_SECTORS > info.sectors {
            true => 0,
            false => self.next_sector,
        };
        let tenant = self.spec.tenant;
        let operation = read_at(sector);
        let admitted = handlers.admit(now, tenant, operation);
        let ticket = admitted.map_err(|_| ReadError::Denied)?;
        let Some(buffer) = buffers.pop() else {
            handlers.release(tenant, operation, ticket);
            return Err(ReadError::Failed);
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
            let pushed = request.data.map_or(Ok(()), |buffer| buffers.push(buffer));
            invariant!(
                pushed.is_ok(),
                "a buffer that was taken has no place any more"
            );
            return Err(ReadError::Failed);
        }
        if let Some(ticket) = ticket {
            let pushed = self.read_tickets.push((sector, ticket));
            invariant!(pushed.is_ok(), "more reads than buffers are under way");
        }
        self.next_sector = sector + READ_SECTORS;
        Ok(())
    }

    /// Handles the completion of a read.
    pub fn on_read(&mut self, done: &IoDone, handlers: &mut DeviceHandlers) {
        let sector = done.request.sector;
        let mut tickets = self.read_tickets.iter();
        let index = tickets.position(|(of, _)| *of == sector);
        let ticket = index.and_then(|index| self.read_tickets.remove(index));
        let ticket = ticket.map(|(_, ticket)| ticket);
        handlers.release(self.spec.tenant, read_at(sector), ticket);
        self.in_flight = self.in_flight.saturating_sub(1);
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

enum ReadError {
    /// Denied by a capability check or quota.
    Denied,
    /// No disk, no memory, or the disk's queue is full.
    Failed,
}

const fn read_at(sector: u64) -> Operation {
    Operation::BlockRead {
        sector,
        sectors: READ_SECTORS,
    }
}
