//! An entry of the device table: a PCI function with its state and resources.

use super::platform::{Platform, Signal};
use super::view::Reason;
use crate::pci::bars::{self, Bars};
use crate::pci::capabilities::Capabilities;
use crate::pci::config::ConfigSpace;
use crate::pci::function::{COMMAND_MASTER, COMMAND_MEMORY, COMMAND_NO_LINE, Function};
use crate::pci::messages::{Message, MessageTable};
use crate::virtio::pci::{CONFIG_MESSAGE, PciTransport, QUEUES_MESSAGE};
use crate::virtio::protocol_error::ProtocolError;
use crate::virtio::transport::{Linked, StartError};
use alloc::boxed::Box;
use core::fmt;
use rayos_base::time::Instant;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    /// It has no driver, or needs none.
    Idle,
    Driven,
    /// Waiting for the end of its reset.
    Resetting {
        until: Instant,
    },
    /// It could not be started, or had too many protocol errors.
    Failed,
    /// It was unplugged.
    Gone,
}

impl State {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Driven => "driven",
            Self::Resetting { .. } => "starting",
            Self::Failed => "failed",
            Self::Gone => "gone",
        }
    }
}

/// How a device signals events.
pub enum Interrupts {
    Messages {
        table: MessageTable,
        config: Message,
        queues: Message,
    },
    Line(u8),
    /// An input of the I/O APIC that it has to itself.
    Edge(u32, Message),
    /// It has no interrupt and is polled.
    Polled,
}

/// The resources of a device with a driver.
pub struct Link {
    pub transport: Box<dyn Linked>,
    pub interrupts: Interrupts,
}

pub struct Entry {
    pub function: Function,
    pub state: State,
    pub reason: Reason,
    /// Would a driver be of use to somebody?
    pub is_missed: bool,
    pub since: Instant,
    /// The index of its driver.
    pub driver: Option<usize>,
    pub link: Option<Link>,
    /// Known once it has been started.
    pub bars: Bars,
    pub resets: u64,
    pub errors: u64,
    pub last_error: Option<ProtocolError>,
}

impl Entry {
    pub fn new(function: Function, now: Instant) -> Self {
        Self {
            function,
            state: State::Idle,
            reason: Reason::new(),
            is_missed: false,
            since: now,
            driver: None,
            link: None,
            bars: Bars::new(),
            resets: 0,
            errors: 0,
            last_error: None,
        }
    }

    pub fn become_state(&mut self, state: State, now: Instant, reason: fmt::Arguments<'_>) {
        self.state = state;
        self.since = now;
        self.reason = Reason::format(reason);
    }

    /// Reads and sizes its BARs. The device must not be in use.
    pub fn size(&mut self, config: &dyn ConfigSpace) {
        self.bars = bars::size(config, &self.function);
    }

    /// Do all BARs that the driver needs have an address?
    pub fn is_placed(&self, capabilities: &Capabilities) -> bool {
        let mut needed = capabilities.needed_bars();
        needed.all(|index| self.bars.iter().any(|bar| bar.index == index))
    }

    /// Maps its registers and sets up its interrupts.
    pub fn link(
        &mut self,
        config: &dyn ConfigSpace,
        platform: &mut dyn Platform,
        capabilities: &Capabilities,
        (index, source): (usize, &'static str),
    ) -> Result<(), StartError> {
        const WHOLE_BYTES_MAX: u64 = 64 << 10;
        let on = COMMAND_MEMORY | COMMAND_MASTER;
        self.function.command(config, on, 0);
        for bar in &self.bars {
            if bar.bytes <= WHOLE_BYTES_MAX && bar.start != 0 {
                // Map the whole BAR once, so that its parts need no mappings of their own. If
                // that fails, mapping the parts reports the error.
                let _ = platform.map(bar.start, bar.bytes as usize);
            }
        }
        let map = &mut |physical, bytes| platform.map(physical, bytes);
        let function = &self.function;
        let mut transport = PciTransport::find(function, capabilities, &self.bars, map)?;
        let table = MessageTable::find(function, capabilities, &self.bars, map);
        let interrupts = match table.filter(|table| table.count() > QUEUES_MESSAGE) {
            Some(table) => connect_messages(table, config, platform, index, source),
            None => connect_line(&self.function, config, platform)
                .map_or(Interrupts::Polled, Interrupts::Line),
        };
        transport.set_messages(matches!(interrupts, Interrupts::Messages { .. }));
        self.link = Some(Link {
            transport: Box::new(transport),
            interrupts,
        });
        Ok(())
    }

    /// Disables bus mastering and releases the interrupts. If the device is still there, it is
    /// told as well.
    pub fn unlink(
        &mut self,
        config: &dyn ConfigSpace,
        platform: &mut dyn Platform,
        is_there: bool,
    ) {
        if is_there && self.function.address.mapped_number().is_none() {
            let off = COMMAND_MASTER | COMMAND_MEMORY;
            self.function.command(config, COMMAND_NO_LINE, off);
        }
        let Some(link) = self.link.take() else {
            return;
        };
        if let Interrupts::Edge(line, message) = link.interrupts {
            platform.release_edge(line, message);
        }
        if let Interrupts::Messages {
            table,
            config: first,
            queues,
        } = link.interrupts
        {
            if is_there {
                table.switch(config, false);
            }
            platform.release_message(first);
            platform.release_message(queues);
        }
    }
}

fn connect_messages(
    table: MessageTable,
    config: &dyn ConfigSpace,
    platform: &mut dyn Platform,
    index: usize,
    source: &'static str,
) -> Interrupts {
    let Some(first) = platform.allocate_message(source, Signal::Config(index)) else {
        return Interrupts::Polled;
    };
    let Some(second) = platform.allocate_message(source, Signal::Queues(index)) else {
        platform.release_message(first);
        return Interrupts::Polled;
    };
    table.set(CONFIG_MESSAGE, &first);
    table.set(QUEUES_MESSAGE, &second);
    table.switch(config, true);
    Interrupts::Messages {
        table,
        config: first,
        queues: second,
    }
}

pub fn connect_line(
    function: &Function,
    config: &dyn ConfigSpace,
    platform: &mut dyn Platform,
) -> Option<u8> {
    let line = platform.connect_line(function.interrupt_line(config)?)?;
    function.command(config, 0, COMMAND_NO_LINE);
    Some(line)
}

impl Interrupts {
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Messages { .. } => "msi-x",
            Self::Line(_) => "intx",
            Self::Edge(..) => "line",
            Self::Polled => "polled",
        }
    }
}
