//! A USB device in its slot of the controller: contexts, pipes and transfers.
//!
//! Each pipe has at most one transfer in flight. Section numbers refer to xHCI 1.2.

use super::descriptors::Endpoint;
use super::port::UsbPort;
use super::xhci::{RING_BYTES, Ring, SUCCESS, Trb};
use crate::controller::{Error, Host, PAGE_BYTES, Result, invalid, wait_until};
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use rayos_platform::memory::SharedMemory;

// Offsets in the device's memory, which holds its context, a driver buffer, the input context, the rings and a buffer
// for control transfers.
pub(crate) const BUFFER_AT: usize = 2048;
const INPUT_AT: usize = PAGE_BYTES;
const RINGS_AT: usize = 2 * PAGE_BYTES;
const CONTROL_AT: usize = 3 * PAGE_BYTES;

const NORMAL: u32 = 1 << 10;
const SETUP: u32 = 2 << 10 | 1 << 6;
const DATA_IN: u32 = 3 << 10 | 1 << 16;
const STATUS: u32 = 4 << 10;
const INTERRUPT_ON_COMPLETION: u32 = 1 << 5;
const ENABLE_SLOT: u32 = 9 << 10;
const DISABLE_SLOT: u32 = 10 << 10;
const ADDRESS_DEVICE: u32 = 11 << 10;
const CONFIGURE: u32 = 12 << 10;
const EVALUATE: u32 = 13 << 10;
const RESET_ENDPOINT: u32 = 14 << 10;
const STOP_ENDPOINT: u32 = 15 << 10;
const SET_DEQUEUE: u32 = 16 << 10;

const STALL: u8 = 6;
const NO_SLOTS: u8 = 9;
const SHORT: u8 = 13;
/// Timeout of a control transfer (USB 2.0, 9.2.6.1).
const CONTROL_TIMEOUT_MILLIS: u64 = 5000;

/// An xHCI speed ID; everything above `HIGH` is USB 3.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Speed(pub u32);

impl Speed {
    pub(crate) const FULL: Self = Self(1);
    pub(crate) const LOW: Self = Self(2);
    pub(crate) const HIGH: Self = Self(3);
}

/// A control request: its type and number, value, and index (USB 2.0, 9.3).
#[derive(Clone, Copy)]
pub(crate) struct UsbRequest(pub [u8; 2], pub u16, pub u16);

pub(crate) struct Pipe {
    ring: Ring,
    /// Device context index (4.5.1).
    index: u8,
}

pub(crate) struct UsbDevice<'a> {
    pub port: &'a UsbPort<'a>,
    pub speed: Speed,
    pub memory: SharedMemory,
    /// The first fatal error. A hub's driver returns the error only after the hub's ports have stopped.
    pub failure: Cell<Option<Error>>,
    slot: u8,
    control: Pipe,
    control_lock: Cell<bool>,
    /// One bit for each pipe with an abandoned transfer.
    abandoned: Cell<u32>,
    allocations: RefCell<Vec<SharedMemory>>,
}

impl<'a> UsbDevice<'a> {
    /// Enables a slot, which only `release` frees.
    pub(crate) async fn new(port: &'a UsbPort<'a>) -> Result<Self> {
        let xhci = port.xhci;
        let memory = xhci.host.allocate(4 * PAGE_BYTES)?;
        let completion = xhci.command(0, ENABLE_SLOT).await?;
        let slot = completion.slot;
        let context = 8 * usize::from(completion.slot);

        // QEMU allocates more slots than the configured maximum.
        let is_excess = completion.code == SUCCESS && slot > xhci.slots;
        if is_excess {
            xhci.command(0, DISABLE_SLOT | u32::from(slot) << 24)
                .await?;
        }
        if completion.code == NO_SLOTS || is_excess {
            xhci.host.free(&memory);
            return Err(Error::TooMany("USB_DEVICES_MAX"));
        }
        if completion.code != SUCCESS || slot == 0 || xhci.page.read_u64(context) != 0 {
            xhci.reset_on_error(invalid("slot number", slot)).await;
        }

        xhci.page.write_u64(context, memory.device_address());
        Ok(Self {
            port,
            speed: Speed::FULL,
            failure: Cell::new(None),
            slot,
            control: Pipe {
                ring: Ring::new(&memory, RINGS_AT),
                index: 1,
            },
            control_lock: Cell::new(false),
            abandoned: Cell::new(0),
            allocations: RefCell::default(),
            memory,
        })
    }

    pub(crate) async fn release(self) {
        let xhci = self.port.xhci;
        for index in (1..32).filter(|index| self.abandoned.get() & 1 << index != 0) {
            // Ignore the result, because the command fails if an error has already stopped the endpoint.
            let _ = self
                .command("stop status", 0, STOP_ENDPOINT | index << 16)
                .await;
        }
        xhci.reset_on_error(self.command("slot release status", 0, DISABLE_SLOT).await)
            .await;
        xhci.page.write_u64(8 * usize::from(self.slot), 0);
        for memory in self.allocations.take().iter().chain([&self.memory]) {
            xhci.host.free(memory);
        }
    }

    /// Allocates DMA memory, which `release` frees when the transfers have stopped.
    pub(crate) fn allocate(&self, bytes: usize) -> Result<SharedMemory> {
        let memory = self.host().allocate(bytes)?;
        self.allocations.borrow_mut().push(memory.clone());
        Ok(memory)
    }

    pub(crate) const fn host(&self) -> &'a Host {
        self.port.xhci.host
    }

    pub(crate) fn is_gone(&self) -> bool {
        self.failure.get().is_some() || self.port.has_lost_device()
    }

    pub(crate) fn is_complete(&self, pipe: &Pipe) -> bool {
        self.port.xhci.is_complete(&pipe.ring)
    }

    /// Records the first error, and wakes all tasks that wait for the device.
    pub(crate) fn fail(&self, error: Error) {
        self.failure.update(|first| first.or(Some(error)));
        self.host().wake();
    }

    /// Runs one of a driver's tasks. Records its error instead of returning it, so that the others are not cancelled.
    pub(crate) async fn fail_on_error(&self, task: impl Future<Output = Result>) -> Result {
        task.await.unwrap_or_else(|error| self.fail(error));
        Ok(())
    }

    /// Returns the DMA address and length for a transfer of `bytes` bytes in the buffer at `BUFFER_AT`.
    pub(crate) const fn buffer(&self, bytes: usize) -> (u64, u32) {
        (
            self.memory.device_address() + BUFFER_AT as u64,
            bytes as u32,
        )
    }

    async fn command(&self, name: &'static str, parameter: u64, control: u32) -> Result {
        let control = control | u32::from(self.slot) << 24;
        match self.port.xhci.command(parameter, control).await?.code {
            SUCCESS => Ok(()),
            code => invalid(name, code),
        }
    }

    /// Returns the offset of entry `index` in the input context. Entry 0 is the slot context.
    fn input(&self, index: u8) -> usize {
        INPUT_AT + (usize::from(index) + 1) * self.port.xhci.context_bytes
    }

    /// Runs a command on the input context. `contexts` has a bit set for each context that the command should apply.
    async fn apply(&self, name: &'static str, contexts: u32, command: u32) -> Result {
        self.memory.write_u32(INPUT_AT + 4, contexts);
        self.command(
            name,
            self.memory.device_address() + INPUT_AT as u64,
            command,
        )
        .await
    }

    /// Writes an endpoint context (6.2.3).
    fn write_endpoint_context(&self, pipe: &Pipe, kind: u8, packet_bytes: u16) {
        const THREE_TRIES: u32 = 3 << 1;
        let at = self.input(pipe.index);
        self.memory.write_u32(
            at + 4,
            u32::from(packet_bytes) << 16 | u32::from(kind) << 3 | THREE_TRIES,
        );
        self.memory.write_u64(at + 8, pipe.ring.position());
        self.memory
            .write_u16(at + 16, if pipe.index == 1 { 8 } else { packet_bytes });
    }

    /// Returns the slot and port of the high-speed hub that translates transactions for a low- or full-speed device.
    fn translator(&self) -> u32 {
        match self.port.hub.filter(|_| self.speed < Speed::HIGH) {
            Some(hub) if hub.speed == Speed::HIGH => {
                u32::from(self.port.number) << 8 | u32::from(hub.slot)
            }
            Some(hub) => hub.translator(),
            None => 0,
        }
    }

    /// Initialises the slot and assigns the device an address (4.3.3).
    pub(crate) async fn assign_address(&mut self, speed: Speed) -> Result {
        self.speed = speed;
        let path = self.port.path();
        let at = self.input(0);
        let route = path[1..].iter().rfold(0, |route, port| route << 4 | port);
        self.memory.write_u32(at, 1 << 27 | speed.0 << 20 | route);
        self.memory.write_u32(at + 4, path[0] << 16);
        self.memory.write_u32(at + 8, self.translator());
        let packet_bytes = match speed {
            Speed::LOW => 8,
            Speed::FULL | Speed::HIGH => 64,
            _ => 512,
        };
        self.write_endpoint_context(&self.control, 4, packet_bytes);
        self.apply("address status", 0b11, ADDRESS_DEVICE).await?;
        self.host().sleep(10).await;
        Ok(())
    }

    pub(crate) async fn set_control_packet(&self, bytes: u8) -> Result {
        self.write_endpoint_context(&self.control, 4, bytes.into());
        self.apply("packet size status", 0b10, EVALUATE).await
    }

    pub(crate) async fn set_configuration(&self, value: u8) -> Result {
        self.request(UsbRequest([0, 9], value.into(), 0), &mut [])
            .await
    }

    /// Marks the slot as a hub. Takes effect with `open_pipes` (6.2.2).
    pub(crate) fn set_hub(&self, ports: u8, think_time: u8) {
        let at = self.input(0);
        self.memory
            .write_u32(at, self.memory.read_u32(at) | 1 << 26);
        self.memory.write_u8(at + 7, ports);
        if self.speed == Speed::HIGH {
            self.memory.write_u8(at + 10, think_time);
        }
    }

    /// Opens all pipes that the device's driver needs (4.3.5).
    pub(crate) async fn open_pipes<const COUNT: usize>(
        &self,
        endpoints: [Endpoint; COUNT],
    ) -> Result<[Pipe; COUNT]> {
        let mut contexts = 1_u32;
        let mut ring_at = RINGS_AT;
        let pipes = endpoints.map(|it| {
            ring_at += RING_BYTES;
            let pipe = Pipe {
                ring: Ring::new(&self.memory, ring_at),
                index: it.address.rotate_left(1),
            };
            let at = self.input(pipe.index);
            self.write_endpoint_context(&pipe, it.kind, it.packet_bytes);
            self.memory.write_u8(at + 5, it.burst);
            if it.kind == Endpoint::INTERRUPT_IN {
                // xHCI expects an interval of 125 us times a power of two, but low- and full-speed devices report
                // theirs in milliseconds (6.2.3.6).
                let exponent = if self.speed < Speed::HIGH {
                    it.interval.max(1).ilog2() as u8 + 3
                } else {
                    it.interval.clamp(1, 16) - 1
                };
                self.memory.write_u8(at + 2, exponent);
                self.memory.write_u16(at + 18, it.packet_bytes);
            }

            contexts |= 1 << pipe.index;
            pipe
        });

        let slot = self.memory.read_u32(self.input(0)) & !(31 << 27);
        self.memory
            .write_u32(self.input(0), contexts.ilog2() << 27 | slot);
        self.apply("configuration status", contexts, CONFIGURE)
            .await?;
        Ok(pipes)
    }

    /// Runs a transfer. Returns the number of bytes that were not transferred, or `None` after a stall.
    async fn exchange(
        &self,
        pipe: &Pipe,
        trbs: &[Trb],
        timeout_millis: Option<u64>,
    ) -> Result<Option<u32>> {
        let xhci = self.port.xhci;
        if self.is_gone() {
            return Err(Error::Gone);
        }

        xhci.submit(&pipe.ring, (self.slot, pipe.index), trbs);
        let is_done = || xhci.is_complete(&pipe.ring) || self.is_gone();
        let mut waited = Ok(());
        match timeout_millis {
            Some(limit) => waited = xhci.host.wait_for("transfer", limit, is_done).await,
            None => wait_until(is_done).await,
        }

        let Some(completion) = xhci.take_completion(&pipe.ring) else {
            self.abandoned.update(|pipes| pipes | 1 << pipe.index);
            return waited.and(Err(Error::Gone));
        };

        match completion.code {
            SUCCESS | SHORT => Ok(Some(completion.residue)),
            STALL => {
                let name = "endpoint reset status";
                let endpoint = u32::from(pipe.index) << 16;
                self.command(name, 0, RESET_ENDPOINT | endpoint).await?;
                self.command(name, pipe.ring.position(), SET_DEQUEUE | endpoint)
                    .await?;
                Ok(None)
            }
            code => invalid("transfer status", code),
        }
    }

    /// Runs a control transfer that reads at most one page into `data`. The rest of `data` is zeroed. Returns false if
    /// the device stalls the request.
    pub(crate) async fn try_request(
        &self,
        UsbRequest(code, value, index): UsbRequest,
        data: &mut [u8],
    ) -> Result<bool> {
        let words = [u16::from_le_bytes(code), value, index, data.len() as u16];
        let setup = words
            .iter()
            .rfold(0, |all, word| all << 16 | u64::from(*word));

        let buffer = self.memory.device_address() + CONTROL_AT as u64;
        let trbs: &[Trb] = match data.len() as u32 {
            0 => &[
                (setup, 8, SETUP),
                (0, 0, STATUS | INTERRUPT_ON_COMPLETION | 1 << 16),
            ],
            bytes => &[
                (setup, 8, SETUP | 3 << 16),
                (buffer, bytes, DATA_IN),
                (0, 0, STATUS | INTERRUPT_ON_COMPLETION),
            ],
        };

        let run = async || {
            data.fill(0);
            self.memory.write_bytes(CONTROL_AT, data);
            let completion = self
                .exchange(&self.control, trbs, Some(CONTROL_TIMEOUT_MILLIS))
                .await;
            self.memory.read_bytes(CONTROL_AT, data);
            Ok(completion.inspect_err(|error| self.fail(*error))?.is_some())
        };
        self.host().with_lock(&self.control_lock, run).await
    }

    /// Like `try_request`, but a stall is an error.
    pub(crate) async fn request(&self, request: UsbRequest, data: &mut [u8]) -> Result {
        if self.try_request(request, data).await? {
            Ok(())
        } else {
            invalid("refused request", request.0[1])
        }
    }

    /// Runs a bulk or interrupt transfer. Returns the bytes transferred, or `None` after a stall.
    pub(crate) async fn transfer(
        &self,
        pipe: &Pipe,
        (address, bytes): (u64, u32),
        timeout_millis: Option<u64>,
    ) -> Result<Option<u32>> {
        /// A TRB's buffer must not cross a multiple of this (6.4.1).
        const BOUNDARY: u32 = 1 << 16;
        let mut done = 0;
        while done < bytes {
            let start = address + u64::from(done);
            let size = (bytes - done).min(BOUNDARY - start as u32 % BOUNDARY);
            match self
                .transfer_trb(pipe, (start, size), timeout_millis)
                .await?
            {
                Some(part) if part == size => done += size,
                short => return Ok(short.map(|part| done + part)),
            }
        }
        Ok(Some(done))
    }

    /// Like `transfer`, for a buffer that fits in one TRB. An empty buffer makes a packet of length zero.
    pub(crate) async fn transfer_trb(
        &self,
        pipe: &Pipe,
        (address, bytes): (u64, u32),
        timeout_millis: Option<u64>,
    ) -> Result<Option<u32>> {
        let trb = (address, bytes, NORMAL | INTERRUPT_ON_COMPLETION);
        match self.exchange(pipe, &[trb], timeout_millis).await? {
            Some(residue) if residue <= bytes => Ok(Some(bytes - residue)),
            Some(residue) => invalid("transfer residue", residue),
            None => {
                let clear_halt = UsbRequest([2, 1], 0, pipe.index.rotate_right(1).into());
                self.request(clear_halt, &mut []).await.map(|()| None)
            }
        }
    }
}
