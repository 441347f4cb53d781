//! Shared support for hardware drivers: waiting, DMA memory, disks and NICs.
//!
//! A hardware driver is an `async` function, because each of its many steps can take milliseconds or seconds. The
//! device table polls the driver after an interrupt, at the driver's deadline, and when a disk has new requests. If the
//! driver returns an error, the table resets the device and restarts the driver.
//!
//! Invariant: the `Host` owns all DMA memory, so a driver may return at any point. The memory is freed after the
//! device's DMA has been disabled.

pub(crate) mod card;
pub(crate) mod disk;
pub mod unit;

use crate::limits::USB_KEY_EVENTS_MAX;
use crate::pci::config::SharedRegisters;
use crate::pci::function::PciFunction;
use crate::virtio::pci::PciTransport;
use crate::virtio::transport::ProtocolError;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use core::future::poll_fn;
use core::pin::pin;
use core::task::Poll;
use rayos_base::fixed::Queue;
use rayos_base::input::InputEvent;
use rayos_base::log::Level;
use rayos_base::network_port::LinkMode;
use rayos_base::task::LocalBoxFuture;
use rayos_base::time::{Duration, Instant};
use rayos_platform::memory::SharedMemory;
use unit::Unit;

pub use crate::virtio::transport::StartError as Error;
pub(crate) use rayos_base::task::wait_until;

pub type Result<T = ()> = core::result::Result<T, Error>;
pub type Task<'a> = LocalBoxFuture<'a, Result>;

pub const PAGE_BYTES: usize = 4096;

/// Shown with a device whose driver has met neither the hardware nor an independent emulation of it.
pub(crate) const MODEL_ONLY: &str = "driver tested only against our own model";

/// Describes a supported type of controller and its driver.
pub struct ControllerKind {
    pub name: &'static str,
    pub matches: fn(&PciFunction) -> bool,
    /// The BARs that hold the device's registers. This is empty for virtio, where capabilities name the BARs.
    pub bars: &'static [u8],
    /// Whether the device sends all its interrupts to the first entry of its MSI-X table.
    pub uses_msix: bool,
    /// Resets and drives the device. Returns `Ok` only when it is ready for power-off.
    pub run: fn(&Host) -> Task<'_>,
    /// Stops all activity of the device, without waiting.
    pub halt: fn(&Host),
}

/// A driver's resources and shared state. Outlives resets of the device.
#[derive(Default)]
pub struct Host {
    /// The PCI device ID, which tells the variants of a chip apart.
    pub device: u16,
    pub pci_revision: u8,
    /// Whether `MODEL_ONLY` applies to this variant.
    pub is_model_only: Cell<bool>,
    /// The mapped registers of each BAR, in the order of `ControllerKind::bars`.
    pub bars: Vec<SharedRegisters>,
    pub virtio: Option<PciTransport>,
    /// The driver's clock: the time since boot minus `paused`.
    pub now: Cell<Instant>,
    /// The total length of the machine's pauses.
    pub paused: Cell<Duration>,
    /// Time of the next poll if no interrupt arrives.
    pub due: Rc<Cell<Instant>>,
    /// Whether the device may have raised an interrupt since the last poll.
    pub is_interrupted: Cell<bool>,
    /// Whether the driver has found work that the device announces with an interrupt. The device table clears it.
    pub expects_interrupt: Cell<bool>,
    pub is_powering_off: Cell<bool>,
    pub wants_dma: Cell<bool>,
    /// Whether the controller is initialised far enough to probe attached devices.
    pub is_started: Cell<bool>,
    /// Whether a disk or NIC was added or removed, or the link of a unit has changed.
    pub has_changes: Cell<bool>,
    pub memory: RefCell<Vec<SharedMemory>>,
    /// The devices attached to the controller, ordered by path.
    pub units: RefCell<Vec<Rc<Unit>>>,
    /// The number of protocol errors by attached devices. These errors do not reset the controller.
    pub unit_errors: Cell<u64>,
    pub last_unit_error: Cell<Option<ProtocolError>>,
    /// A NIC that has not been named yet.
    pub card: Cell<Option<card::PendingCard>>,
    /// Whether the NIC has a network port, which has filled its receive ring.
    pub has_buffers: Cell<bool>,
    pub is_link_up: Cell<bool>,
    /// The mode of the link while it is up.
    pub link_mode: Cell<Option<LinkMode>>,
    /// The register from which the link was read, for the report of a card that has none.
    pub link_status: Cell<Option<u32>>,
    pub missed_frames: Cell<Option<u64>>,
    pub keys: RefCell<Queue<InputEvent, USB_KEY_EVENTS_MAX>>,
    /// Log lines that the device table collects after each poll.
    pub log_lines: RefCell<Vec<(Level, String)>>,
}

/// The error for a field with an invalid value.
pub(crate) fn invalid<T>(name: &'static str, value: impl Into<u64>) -> Result<T> {
    crate::virtio::transport::invalid(name, value)
}

impl Host {
    pub fn read(&self, offset: usize) -> u32 {
        self.bars[0].read_u32(offset)
    }

    /// Writes a register. All earlier memory writes are visible to the device first.
    pub fn write(&self, offset: usize, value: u32) {
        core::sync::atomic::fence(core::sync::atomic::Ordering::Release);
        self.bars[0].write_u32(offset, value);
    }

    /// Clears and then sets bits of a register.
    pub(crate) fn modify(&self, offset: usize, clear: u32, set: u32) {
        self.write(offset, self.read(offset) & !clear | set);
    }

    pub(crate) fn write_address(&self, offset: usize, address: u64) {
        self.write(offset, address as u32);
        self.write(offset + 4, (address >> 32) as u32);
    }

    pub(crate) fn allocate(&self, bytes: usize) -> Result<SharedMemory> {
        let memory = SharedMemory::allocate(bytes)?;
        self.memory.borrow_mut().push(memory.clone());
        Ok(memory)
    }

    /// Frees memory that the device no longer uses.
    pub(crate) fn free(&self, memory: &SharedMemory) {
        let mut allocations = self.memory.borrow_mut();
        allocations.retain(|it| it.device_address() != memory.device_address());
    }

    /// Enables bus mastering. Reset the device first, because it may still hold addresses of freed memory.
    pub(crate) async fn enable_dma(&self) {
        self.wants_dma.set(true);
        self.wake();
        self.next_poll().await;
    }

    pub(crate) fn wake(&self) {
        self.due.set(Instant::ZERO);
    }

    pub(crate) fn wake_at(&self, at: Instant) {
        self.due.set(self.due.get().min(at));
    }

    /// Waits for the next poll, which comes within a second.
    pub(crate) async fn next_poll(&self) {
        let mut has_waited = false;
        wait_until(|| core::mem::replace(&mut has_waited, true)).await;
    }

    pub(crate) async fn sleep(&self, millis: u64) {
        // `now` was read at the start of this poll. Refresh it, so that the sleep does not end early.
        self.wake();
        self.next_poll().await;
        let end = self.now.get() + Duration::from_millis(millis);
        while self.now.get() < end {
            self.wake_at(end);
            self.next_poll().await;
        }
    }

    /// Like `sleep`, but does not wake the machine, so it may take a second longer. Ends early at power-off.
    pub(crate) async fn sleep_deferrable(&self, millis: u64) {
        let end = self.now.get() + Duration::from_millis(millis);
        wait_until(|| self.now.get() >= end || self.is_powering_off.get()).await;
    }

    /// Polls, with backoff, for a condition that raises no interrupt.
    pub(crate) async fn wait_for(
        &self,
        name: &'static str,
        timeout_millis: u64,
        mut is_done: impl FnMut() -> bool,
    ) -> Result {
        let start = self.now.get();
        while !is_done() {
            let waited = self.now.get().since(start).as_millis();
            if waited >= timeout_millis {
                return Err(ProtocolError::Timeout { name }.into());
            }
            self.wake_at(self.now.get() + Duration::from_millis(1 + waited / 8));
            self.next_poll().await;
        }
        Ok(())
    }

    /// Waits until these bits of a register are zero.
    pub(crate) async fn wait_for_zero(
        &self,
        name: &'static str,
        timeout_millis: u64,
        (offset, bits): (usize, u32),
    ) -> Result {
        let is_zero = || self.read(offset) & bits == 0;
        self.wait_for(name, timeout_millis, is_zero).await
    }

    /// Runs `work` while holding `lock`.
    pub(crate) async fn with_lock<T>(&self, lock: &Cell<bool>, work: impl AsyncFnOnce() -> T) -> T {
        wait_until(|| !lock.replace(true)).await;
        let result = work().await;
        lock.set(false);
        self.wake();
        result
    }
}

/// Runs tasks concurrently until all have finished or one has failed.
pub(crate) async fn try_join_all(mut tasks: Vec<Task<'_>>) -> Result {
    poll_fn(|context| {
        let mut index = 0;
        while let Some(task) = tasks.get_mut(index) {
            match task.as_mut().poll(context)? {
                Poll::Ready(()) => drop(tasks.remove(index)),
                Poll::Pending => index += 1,
            }
        }
        if tasks.is_empty() {
            Poll::Ready(Ok(()))
        } else {
            Poll::Pending
        }
    })
    .await
}

/// Runs `work`, collecting the device's events before each poll.
pub(crate) async fn with_events(
    mut collect: impl FnMut() -> Result,
    work: impl Future<Output = Result>,
) -> Result {
    let mut work = pin!(work);
    poll_fn(|context| {
        collect()?;
        work.as_mut().poll(context)
    })
    .await
}

/// Sanitises a string from a device: removes padding and unprintable characters.
pub fn sanitize_string(bytes: impl Iterator<Item = u8>) -> String {
    let letter = |byte: u8| if byte.is_ascii_graphic() { byte } else { b' ' };
    let text: String = bytes.map(letter).map(char::from).collect();
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}
