//! The host controller (xHCI 1.2): its start, rings, commands and events.

use super::port::{UsbPort, needs_warm_reset};
use crate::controller::{
    ControllerKind, Error, Host, PAGE_BYTES, Result, Task, invalid, try_join_all, wait_until,
    with_events,
};
use crate::limits::USB_DEVICES_MAX;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use rayos_platform::memory::SharedMemory;

pub const KIND: ControllerKind = ControllerKind {
    name: "xhci",
    matches: |it| (it.class, it.subclass, it.interface) == (0x0c, 3, 0x30),
    bars: &[0],
    uses_msix: true,
    run: |host| Box::pin(run(host)),
    halt,
};

// Capability registers.
const HCSPARAMS1: usize = 0x04;
const HCSPARAMS2: usize = 0x08;
const HCCPARAMS1: usize = 0x10;
const DOORBELLS: usize = 0x14;
const RUNTIME: usize = 0x18;
// Operational registers.
const COMMAND: usize = 0x00;
const RUN_WITH_INTERRUPTS: u32 = 0b101;
const RESET: u32 = 1 << 1;
const STATUS: usize = 0x04;
const HALTED: u32 = 1;
const INTERRUPTED: u32 = 1 << 3;
const NOT_READY: u32 = 1 << 11;
const BROKEN: u32 = HALTED | 1 << 2 | 1 << 12;
const PAGE_SIZES: usize = 0x08;
const COMMAND_RING: usize = 0x18;
const CONTEXTS: usize = 0x30;
const SLOTS: usize = 0x38;
const PORTS: usize = 0x400;
const PORT_POWER: u32 = 1 << 9;
const CONNECTION_CHANGED: u32 = 1 << 17;
const PORT_CHANGES: u32 = 0x7f << 17;
// Registers of the first interrupter.
const ACKNOWLEDGE: u32 = 0b11;
const MODERATION: usize = 0x04;
const SEGMENT_COUNT: usize = 0x08;
const SEGMENTS: usize = 0x10;
const DEQUEUE: usize = 0x18;

const LINK: u32 = 6 << 10 | 1 << 1;
const TRANSFER_EVENT: u16 = 32;
const COMMAND_EVENT: u16 = 33;
const PORT_EVENT: u16 = 34;
const CONTROLLER_EVENT: u16 = 37;
pub(crate) const SUCCESS: u8 = 1;

const TRB_BYTES: usize = 16;
pub(crate) const RING_BYTES: usize = 1024;
const EVENT_ENTRIES: usize = PAGE_BYTES / TRB_BYTES;
// Layout of the controller's page: device context addresses, command ring, event ring segment table.
const COMMANDS_AT: usize = 2048;
const SEGMENTS_AT: usize = 3072;

/// A transfer request block: parameter, status, control (4.11.1).
pub(crate) type Trb = (u64, u32, u32);

/// A ring of TRBs that the driver writes. The ring holds only one command or transfer at a time, so it is never full.
pub(crate) struct Ring {
    memory: SharedMemory,
    start: usize,
    count: Cell<usize>,
}

#[derive(Clone, Copy)]
pub(crate) struct Completion {
    pub code: u8,
    /// The number of bytes that were not transferred.
    pub residue: u32,
    pub slot: u8,
}

/// A command or transfer that a task waits for.
struct PendingTrb {
    ring: u64,
    last: u64,
    completion: Option<Completion>,
}

pub(crate) struct Xhci<'a> {
    pub host: &'a Host,
    pub context_bytes: usize,
    pub slots: u8,
    /// Held while a device has the default address.
    pub address_lock: Cell<bool>,
    /// The fatal error, if one has occurred. No memory may then be reclaimed until the controller is reset.
    failure: Cell<Option<Error>>,
    /// The controller's shared page, which begins with the addresses of the slots' contexts.
    pub page: SharedMemory,
    ports: u8,
    operational: usize,
    interrupter: usize,
    doorbells: usize,
    commands: Ring,
    command_lock: Cell<bool>,
    events: SharedMemory,
    event_count: Cell<usize>,
    pending: RefCell<Vec<PendingTrb>>,
}

impl Ring {
    /// The number of usable entries in a ring. The last entry is reserved for the link back to the first.
    const USABLE: usize = RING_BYTES / TRB_BYTES - 1;

    pub(crate) fn new(memory: &SharedMemory, start: usize) -> Self {
        Self {
            memory: memory.clone(),
            start,
            count: Cell::new(0),
        }
    }

    fn address(&self) -> u64 {
        self.memory.device_address() + self.start as u64
    }

    /// The address of the next TRB, with its cycle bit.
    pub(crate) fn position(&self) -> u64 {
        let round = self.count.get() / Self::USABLE;
        let index = self.count.get() % Self::USABLE;
        self.address() + (index * TRB_BYTES + (!round & 1)) as u64
    }

    fn push(&self, trb: Trb) -> u64 {
        let position = self.position();
        let index = self.count.get() % Self::USABLE;
        let write = |index: usize, (parameter, status, control): Trb| {
            let at = self.start + index * TRB_BYTES;
            self.memory.write_u64(at, parameter);
            self.memory.write_u32(at + 8, status);
            self.memory.write_u16(at + 14, (control >> 16) as u16);
            self.memory
                .write_u16_release(at + 12, control as u16 | position as u16 & 1);
        };
        write(index, trb);
        if index + 1 == Self::USABLE {
            write(Self::USABLE, (self.address(), 0, LINK));
        }
        self.count.update(|count| count + 1);
        position & !1
    }
}

fn operational(host: &Host) -> usize {
    host.read(0) as usize & 0xfc
}

fn halt(host: &Host) {
    let operational = operational(host);
    host.write(operational + COMMAND, 0);
    if host.read(operational + STATUS) & HALTED != 0 {
        host.write(operational + COMMAND, RESET);
    }
}

async fn run(host: &Host) -> Result {
    // Intel's controllers hang if they are accessed in the first millisecond of a reset.
    host.sleep(1).await;
    let xhci = Xhci::new(host)?;
    take_from_firmware(host).await;
    xhci.start().await?;
    let ports: Vec<_> = (1..=xhci.ports)
        .map(|it| UsbPort::new(&xhci, None, it))
        .collect();
    ports
        .iter()
        .for_each(|port| xhci.write_port(port.number, 0));
    // Power takes 20 ms to stabilise, and a device 100 ms to signal attachment (USB 2.0, 7.1.7.3).
    host.sleep(120).await;
    ports
        .iter()
        .for_each(|port| xhci.write_port(port.number, PORT_CHANGES));
    host.is_started.set(true);
    let tasks = ports.iter().map(|port| Box::pin(port.run()) as Task<'_>);
    with_events(
        || xhci.collect_events(&ports),
        try_join_all(tasks.collect()),
    )
    .await
}

/// Ends the firmware's emulation of a PS/2 keyboard (4.22.1).
async fn take_from_firmware(host: &Host) {
    const FIRMWARE_OWNS: u32 = 1 << 16;
    const SYSTEM_OWNS: u32 = 1 << 24;
    let mut at = 0;
    let mut step = host.read(HCCPARAMS1) >> 16;
    while step != 0 && at < host.bars[0].bytes() {
        at += 4 * step as usize;
        let capability = host.read(at);
        if capability as u8 == 1 {
            host.write(at, capability | SYSTEM_OWNS);
            if host
                .wait_for_zero("hand-over", 1000, (at, FIRMWARE_OWNS))
                .await
                .is_err()
            {
                host.write(at, capability & !FIRMWARE_OWNS | SYSTEM_OWNS);
            }
            // Disable system management interrupts.
            return host.write(at + 4, host.read(at + 4) & 0x000e_1fee | 7 << 29);
        }
        step = capability >> 8 & 0xff;
    }
}

impl<'a> Xhci<'a> {
    fn new(host: &'a Host) -> Result<Self> {
        let sizes = host.read(HCSPARAMS1);
        let features = host.read(HCCPARAMS1);
        let operational = operational(host);
        if features & 1 == 0 || host.read(operational + PAGE_SIZES) & 1 == 0 {
            return Err(Error::Lacks("64-bit addresses with pages of 4 KiB"));
        }
        let [slots, _, _, ports] = sizes.to_le_bytes();
        if slots == 0 || ports == 0 {
            return invalid("number of slots and ports", sizes);
        }

        let offset = |register| match host.read(register) & !3 {
            offset if offset as usize >= host.bars[0].bytes() => invalid("register offset", offset),
            offset => Ok(offset as usize),
        };

        let page = host.allocate(PAGE_BYTES)?;
        Ok(Self {
            host,
            context_bytes: if features & 1 << 2 == 0 { 32 } else { 64 },
            slots: slots.min(USB_DEVICES_MAX as u8),
            address_lock: Cell::new(false),
            failure: Cell::new(None),
            ports,
            operational,
            interrupter: offset(RUNTIME)? + 0x20,
            doorbells: offset(DOORBELLS)?,
            commands: Ring::new(&page, COMMANDS_AT),
            command_lock: Cell::new(false),
            page,
            events: host.allocate(PAGE_BYTES)?,
            event_count: Cell::new(0),
            pending: RefCell::default(),
        })
    }

    /// Resets and initialises the controller (4.2).
    async fn start(&self) -> Result {
        let host = self.host;
        let page = self.page.device_address();
        let command = self.operational + COMMAND;
        let status = self.operational + STATUS;

        host.wait_for_zero("reset", 10_000, (status, NOT_READY))
            .await?;
        host.write(command, 0);
        host.wait_for("halt", 1000, || host.read(status) & HALTED != 0)
            .await?;

        host.write(command, RESET);
        host.sleep(1).await;
        for bits in [(command, RESET), (status, NOT_READY)] {
            host.wait_for_zero("reset", 10_000, bits).await?;
        }
        host.enable_dma().await;

        // Scratchpad buffers (4.20).
        let sizes = host.read(HCSPARAMS2) as usize;
        if let count @ 1.. = (sizes >> 21 & 31) << 5 | sizes >> 27 {
            let list = host.allocate(8 * count)?;
            let pages = host.allocate(count * PAGE_BYTES)?;
            for index in 0..count {
                list.write_u64(
                    8 * index,
                    pages.device_address() + (index * PAGE_BYTES) as u64,
                );
            }
            self.page.write_u64(0, list.device_address());
        }

        self.page
            .write_u64(SEGMENTS_AT, self.events.device_address());
        self.page.write_u32(SEGMENTS_AT + 8, EVENT_ENTRIES as u32);
        host.write(self.operational + SLOTS, self.slots.into());
        host.write_address(self.operational + CONTEXTS, page);
        host.write_address(self.operational + COMMAND_RING, self.commands.position());
        host.write(self.interrupter + MODERATION, 0);
        host.write(self.interrupter + SEGMENT_COUNT, 1);
        host.write_address(self.interrupter + DEQUEUE, self.events.device_address());
        host.write_address(self.interrupter + SEGMENTS, page + SEGMENTS_AT as u64);

        host.write(self.interrupter, ACKNOWLEDGE);
        host.write(command, RUN_WITH_INTERRUPTS);
        host.wait_for_zero("start", 1000, (status, HALTED)).await
    }

    pub(crate) fn port_register(&self, number: u8) -> usize {
        self.operational + PORTS + 0x10 * (usize::from(number) - 1)
    }

    /// Writes a port's status and control register. Other bits are left zero, as writing them back has side effects.
    pub(crate) fn write_port(&self, number: u8, bits: u32) {
        self.host
            .write(self.port_register(number), PORT_POWER | bits);
    }

    fn collect_events(&self, ports: &[UsbPort<'_>]) -> Result {
        self.failure.get().map_or(Ok(()), Err)?;
        let host = self.host;
        let first = self.event_count.get();

        if host.is_interrupted.get() {
            let status = host.read(self.operational + STATUS);
            if status & BROKEN != 0 {
                return invalid("controller status", status);
            }
            host.write(self.operational + STATUS, INTERRUPTED);
            host.write(self.interrupter, ACKNOWLEDGE);
        }

        for count in first..first + EVENT_ENTRIES {
            let at = count % EVENT_ENTRIES * TRB_BYTES;
            let control = self.events.read_u16_acquire(at + 12);
            if usize::from(control & 1) == (count / EVENT_ENTRIES) & 1 {
                break;
            }
            self.event_count.set(count + 1);
            host.expects_interrupt.set(true);
            self.on_event(control >> 10, at, ports)?;
        }

        if host.is_interrupted.get() || self.event_count.get() != first {
            let at = self.event_count.get() % EVENT_ENTRIES * TRB_BYTES;
            // Bit 3 allows the next interrupt.
            host.write_address(
                self.interrupter + DEQUEUE,
                self.events.device_address() + at as u64 + 8,
            );
        }
        Ok(())
    }

    fn on_event(&self, kind: u16, at: usize, ports: &[UsbPort<'_>]) -> Result {
        let pointer = self.events.read_u64(at);
        let status = self.events.read_u32(at + 8);
        let code = (status >> 24) as u8;

        match kind {
            TRANSFER_EVENT | COMMAND_EVENT => {
                // A control transfer may fail before its last TRB.
                let has_failed = matches!(code, 2..=6 | 36);
                let ring = pointer & !(RING_BYTES as u64 - 1);
                let mut pending = self.pending.borrow_mut();
                match pending
                    .iter_mut()
                    .find(|it| it.last == pointer || has_failed && it.ring == ring)
                {
                    Some(it) => {
                        let residue = status & 0xff_ffff;
                        let slot = self.events.read_u8(at + 15);
                        it.completion.get_or_insert(Completion {
                            code,
                            residue,
                            slot,
                        });
                    }
                    None if kind == COMMAND_EVENT => return invalid("completed command", pointer),
                    // Ignore the event. It either belongs to an unplugged device or is the second event of a short
                    // transfer.
                    None => {}
                }
            }
            PORT_EVENT => {
                let number = (pointer >> 24) as u8;
                let Some(port) = ports.iter().find(|port| port.number == number) else {
                    return invalid("port number", number);
                };
                let status = self.host.read(self.port_register(number));
                self.write_port(number, status & PORT_CHANGES);
                if status & CONNECTION_CHANGED != 0 || needs_warm_reset(status) {
                    port.has_changed.set(true);
                }
            }
            CONTROLLER_EVENT => return invalid("controller event", code),
            ..TRANSFER_EVENT => return invalid("event type", kind),
            _ => {}
        }
        Ok(())
    }

    /// Adds TRBs to a ring and rings its doorbell.
    pub(crate) fn submit(&self, ring: &Ring, (slot, endpoint): (u8, u8), trbs: &[Trb]) {
        let last = trbs.iter().fold(0, |_, trb| ring.push(*trb));
        self.pending.borrow_mut().push(PendingTrb {
            ring: ring.address(),
            last,
            completion: None,
        });
        self.host
            .write(self.doorbells + 4 * usize::from(slot), endpoint.into());
    }

    pub(crate) fn is_complete(&self, ring: &Ring) -> bool {
        let pending = self.pending.borrow();
        pending
            .iter()
            .any(|it| it.ring == ring.address() && it.completion.is_some())
    }

    /// Stops waiting for the TRBs added by `submit`, and returns their completion, if any.
    pub(crate) fn take_completion(&self, ring: &Ring) -> Option<Completion> {
        let mut pending = self.pending.borrow_mut();
        let index = pending.iter().position(|it| it.ring == ring.address())?;
        pending.swap_remove(index).completion
    }

    pub(crate) async fn command(&self, parameter: u64, control: u32) -> Result<Completion> {
        let run = async || {
            self.submit(&self.commands, (0, 0), &[(parameter, 0, control)]);
            let is_complete = || self.is_complete(&self.commands);
            self.reset_on_error(
                self.host
                    .wait_for("controller command", 10_000, is_complete)
                    .await,
            )
            .await;
            self.take_completion(&self.commands).ok_or(Error::Gone)
        };
        self.host.with_lock(&self.command_lock, run).await
    }

    /// If `result` is an error, requests a controller reset and never returns.
    pub(crate) async fn reset_on_error(&self, result: Result) {
        if let Err(error) = result {
            self.failure.set(Some(error));
            self.host.wake();
            wait_until(|| false).await;
        }
    }
}
