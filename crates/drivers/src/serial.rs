//! Interrupt-driven driver for the serial port COM1.
//!
//! Limits: the queues hold `SERIAL_RECEIVE_BYTES` and `SERIAL_TRANSMIT_BYTES`.
//! Invariants: a full queue leaves received bytes in the UART and the peer is throttled, so a line with flow control
//! loses nothing; any loss is marked with `INPUT_LOST`. Writes beyond the free space are refused: nothing blocks on the peer.

use crate::limits::{SERIAL_RECEIVE_BYTES, SERIAL_TRANSMIT_BYTES};
use crate::serial_flow::SerialFlow;
use core::sync::atomic::{AtomicBool, Ordering::Relaxed};
use rayos_base::console::{Console, ConsoleView, INPUT_LOST};
use rayos_base::fixed::Queue;
use rayos_base::late::LateInit;
use rayos_base::metric::Usage;
use rayos_base::sync::IrqLock;
use rayos_base::time::Instant;
use rayos_platform::arch::{clock, port, uart};
use uart_16550::spec::registers::{IER, LSR};
use uart_16550::{BaudRate, Config};

/// Maximum iterations per interrupt; remaining work is left to the next interrupt.
const ROUNDS_MAX: usize = 64;
/// The most bytes sent for one tick of the control loop. A virtual UART is always ready, but each byte costs a VM exit.
const SEND_BUDGET: usize = 512;

const DATA: u16 = 0x3f8;
const MODEM_CONTROL: u16 = DATA + 4;
const STATUS: u16 = DATA + 5;
/// The modem control bits that are always set: data terminal ready, and OUT2, which enables the interrupt line.
const PRESENT: u8 = 0b1001;
const REQUEST_TO_SEND: u8 = 0b0010;
const RECEIVE_INTERRUPTS: IER = IER::DATA_READY.union(IER::RECEIVER_LINE_STATUS);

/// The standard IRQ of COM1.
pub const IRQ: u8 = 4;

struct Line {
    uart: uart::Uart,
    received: Queue<u8, SERIAL_RECEIVE_BYTES>,
    /// Arrival time of the oldest queued byte. `read` holds the arrival time of the first byte read.
    arrived: Option<Instant>,
    read: Option<Instant>,
    to_send: Queue<u8, SERIAL_TRANSMIT_BYTES>,
    /// What is left of `SEND_BUDGET`.
    budget: usize,
    flow: SerialFlow,
    /// XON or XOFF, sent ahead of all queued bytes.
    urgent: Option<u8>,
    /// The receive queue is full: bytes stay in the UART, and its receive interrupts are off.
    is_full: bool,
    /// Whether an overrun occurred that has not yet been marked with `INPUT_LOST`.
    has_overrun: bool,
    /// Whether the transmitter-empty interrupt is enabled.
    has_tx_interrupt: bool,
    view: ConsoleView,
}

static LINE: IrqLock<LateInit<Line>> = IrqLock::new(LateInit::new());
/// Whether `start` found a UART. The ports of an absent one may read as busy for ever.
static IS_PRESENT: AtomicBool = AtomicBool::new(false);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SerialError {
    Absent,
    AlreadyStarted,
}

impl SerialError {
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Absent => "no 16550 found at port 0x3f8",
            Self::AlreadyStarted => "it was started before",
        }
    }
}

/// Sets the line to 115200 8N1; its interrupts stay off until `enable_interrupts`.
pub fn start() -> Result<(), SerialError> {
    let mut uart = uart::take_com1().ok_or(SerialError::AlreadyStarted)?;
    let config = Config {
        baud_rate: BaudRate::Baud115200,
        ..Config::DEFAULT
    };
    uart.init(config).map_err(|_| SerialError::Absent)?;
    IS_PRESENT.store(true, Relaxed);
    LINE.with(|line| {
        line.set(Line {
            uart,
            received: Queue::new(),
            arrived: None,
            read: None,
            to_send: Queue::new(),
            budget: SEND_BUDGET,
            flow: SerialFlow::default(),
            urgent: None,
            is_full: false,
            has_overrun: false,
            has_tx_interrupt: false,
            view: ConsoleView {
                name: "serial",
                ..ConsoleView::default()
            },
        });
    });
    Ok(())
}

/// Enables receive interrupts, and sends queued bytes.
pub fn enable_interrupts() {
    with(|line| {
        line.uart.enable_interrupts(RECEIVE_INTERRUPTS);
        line.service();
    });
}

/// The interrupt handler: moves bytes between the device and the queues. Returns whether it moved any.
pub fn on_interrupt() -> bool {
    with(|line| {
        let before = (line.received.len(), line.to_send.len());
        line.service();
        before != (line.received.len(), line.to_send.len())
    })
    .unwrap_or(false)
}

/// Renews the send budget after a tick. Returns whether it was used up, in which case another tick must follow.
pub fn renew_budget() -> bool {
    with(|line| {
        let was_used_up = core::mem::replace(&mut line.budget, SEND_BUDGET) == 0;
        if was_used_up {
            line.send();
        }
        was_used_up
    })
    .unwrap_or(false)
}

fn with<R>(body: impl FnOnce(&mut Line) -> R) -> Option<R> {
    LINE.with(|line| line.as_mut().map(body))
}

impl Line {
    /// Services the UART until no interrupt is pending. The interrupt is edge-triggered, so it is not raised again for
    /// events during the handler.
    fn service(&mut self) {
        for _ in 0..ROUNDS_MAX {
            self.receive();
            self.send();
            if !self.uart.isr().has_pending_interrupt() {
                return;
            }
        }
    }

    fn receive(&mut self) {
        while self.received.free_space() > 0 {
            // Read the status before the byte that it describes.
            let status = self.uart.lsr();
            self.has_overrun |= status.contains(LSR::OVERRUN_ERROR);
            let Ok(byte) = self.uart.try_receive_byte() else {
                self.maybe_mark_overrun();
                break;
            };
            self.view.received_bytes += 1;
            let is_break = status.contains(LSR::BREAK_INTERRUPT);
            let is_garbled = status.intersects(LSR::PARITY_ERROR | LSR::FRAMING_ERROR);
            self.view.line_errors += u64::from(is_break || is_garbled);
            if !is_break {
                self.enqueue(if is_garbled { INPUT_LOST } else { byte });
            }
        }
        self.control_flow();
    }

    /// Queues `INPUT_LOST` after an overrun. This is called once the UART is empty, because the lost bytes came after
    /// those that it held.
    fn maybe_mark_overrun(&mut self) {
        if core::mem::take(&mut self.has_overrun) {
            self.view.receive_dropped_bytes += 1;
            self.flow.on_overrun();
            self.enqueue(INPUT_LOST);
        }
    }

    fn enqueue(&mut self, byte: u8) {
        self.arrived.get_or_insert_with(clock::now);
        let pushed = self.received.push(byte);
        invariant!(pushed.is_ok(), "read a byte while the buffer was full");
    }

    fn control_flow(&mut self) {
        let is_full = self.received.free_space() == 0;
        if is_full != self.is_full {
            if is_full {
                self.uart.disable_interrupts(RECEIVE_INTERRUPTS);
            } else {
                self.uart.enable_interrupts(RECEIVE_INTERRUPTS);
            }
            self.is_full = is_full;
        }
        if let Some(signal) = self.flow.on_queue_level(self.received.len()) {
            let ready = if signal.is_ready { REQUEST_TO_SEND } else { 0 };
            port::write_u8(MODEM_CONTROL, PRESENT | ready);
            self.urgent = signal.byte.or(self.urgent);
        }
    }

    fn may_send(&self) -> bool {
        self.budget > 0 && !self.to_send.is_empty()
    }

    fn send(&mut self) {
        self.urgent
            .take_if(|byte| self.uart.try_send_byte(*byte).is_ok());
        while self.may_send() {
            let count = self.uart.send_bytes(self.to_send.front_slice());
            if count == 0 {
                break;
            }
            self.to_send.skip(count);
            self.budget = self.budget.saturating_sub(count);
            self.view.sent_bytes += count as u64;
        }
        let has_tx_interrupt = self.may_send() || self.urgent.is_some();
        if has_tx_interrupt != self.has_tx_interrupt {
            if has_tx_interrupt {
                self.uart.enable_interrupts(IER::THR_EMPTY);
            } else {
                self.uart.disable_interrupts(IER::THR_EMPTY);
            }
            self.has_tx_interrupt = has_tx_interrupt;
        }
    }
}

pub fn visit_usages(visit: &mut dyn FnMut(&Usage)) {
    let usages = with(|line| {
        let received = line.received.occupancy("SERIAL_RECEIVE_BYTES");
        [
            received.refused(line.view.receive_dropped_bytes),
            line.to_send.occupancy("SERIAL_TRANSMIT_BYTES"),
        ]
    });
    usages.iter().flatten().for_each(visit);
}

/// A console handle; all instances refer to the same port.
pub struct SerialConsole;

impl Console for SerialConsole {
    fn name(&self) -> &'static str {
        "serial"
    }

    fn read(&mut self, buffer: &mut [u8]) -> usize {
        with(|line| {
            let mut count = 0;
            // Pop a byte only if the buffer has space for it.
            while let Some(slot) = buffer.get_mut(count)
                && let Some(byte) = line.received.pop()
            {
                *slot = byte;
                count += 1;
            }
            if count > 0 {
                let arrived = line.arrived.take();
                line.read = line.read.or(arrived);
            }
            if count > 0 && line.flow.is_stopped() {
                // Drain the UART, and let the peer resume.
                line.service();
            }
            count
        })
        .unwrap_or(0)
    }

    fn take_arrival(&mut self) -> Option<Instant> {
        with(|line| line.read.take()).flatten()
    }

    fn write_space(&self) -> usize {
        with(|line| line.to_send.free_space()).unwrap_or(0)
    }

    fn write(&mut self, bytes: &[u8]) -> usize {
        with(|line| {
            let count = line.to_send.push_partial(bytes);
            line.send();
            count
        })
        .unwrap_or(0)
    }

    fn is_drained(&self) -> bool {
        with(|line| line.to_send.is_empty()).unwrap_or(true)
    }

    fn columns(&self) -> Option<u16> {
        None
    }

    fn view(&self) -> ConsoleView {
        with(|line| line.view).unwrap_or_default()
    }
}

/// Sends the queued bytes by polling, for use before power-off. Gives up after the time needed to send a full queue.
pub fn flush() {
    for _ in 0..SERIAL_TRANSMIT_BYTES * 100 {
        let is_empty = with(|line| {
            line.budget = SEND_BUDGET;
            line.send();
            line.to_send.is_empty()
        });
        if is_empty.unwrap_or(true) {
            break;
        }
        core::hint::spin_loop();
    }
    wait_until_sent();
}

/// Waits a bounded time until the transmitter is empty; a reset would lose unsent bytes.
pub fn wait_until_sent() {
    const ALL_SENT: u8 = 1 << 6;
    let _ = (0..1_000_000).any(|_| port::read_u8(STATUS) & ALL_SENT != 0);
}

/// Writes by polling, bypassing the queue and the lock. For kernel panics and boot messages.
pub fn write_unlocked(bytes: &[u8]) {
    const THR_EMPTY: u8 = 1 << 5;
    for &byte in bytes {
        // Limit the wait, so that a dead serial line cannot hang the panic handler.
        let _ = IS_PRESENT.load(Relaxed)
            && (0..1_000_000).any(|_| port::read_u8(STATUS) & THR_EMPTY != 0);
        port::write_u8(DATA, byte);
    }
}
