//! Runs one processor of a machine for a slice, and serves its exits.
//!
//! Invariant: nothing that the guest does ends in a panic, or keeps a wanted core for longer than a slice.

use super::access::{self, Access};
use super::apic::{self, Activity, Signal};
use super::machine::{Board, VirtualMachine};
use super::{acpi, clock, devices, identity, io_apic, serial};
use alloc::boxed::Box;
use core::sync::atomic::Ordering::SeqCst;
use rayos_base::time::{Duration, Instant};
use rayos_base::virtual_processor::{
    Event, Exit, PortAccess, RAX, RBX, RCX, RDX, Ticks, VirtualProcessor,
};
use rayos_platform::memory::guest::NO_MEMORY;

/// How long a core is the guest's before others may have it.
pub const SLICE: Duration = Duration::from_millis(5);
/// A processor that waits in a loop gives its core away after so many exits, for a quarter of the time that it has
/// waited, and at most `SPIN_REST_MAX`.
const SPINS_MAX: u32 = 4;
const SPIN_REST_MAX: Duration = Duration::from_millis(10);

const APIC_BASE: u32 = 0x1b;
const FEATURES: u32 = 0xc000_0080;
const PAGE_ATTRIBUTES: u32 = 0x277;

pub const EXIT_REASONS: [&str; 11] = [
    "interrupt",
    "interrupt window",
    "halt",
    "pause",
    "fault",
    "cpuid",
    "msr",
    "port",
    "page",
    "device",
    "other",
];
pub type Exits = [u64; EXIT_REASONS.len()];

/// How a slice has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Turn {
    Spent,
    /// Until that time, or until its bell rings.
    Waits(Option<Instant>),
    /// The same, or until a device has done something.
    Spins(Instant),
    PoweredOff,
    Restarts,
    Failed(&'static str),
}

pub struct Processor {
    pub inner: Box<dyn VirtualProcessor>,
    pub exits: Exits,
    /// The control loop would take its core, so that serves devices for a whole slice at a time, or when the guest waits.
    pub shares_core: bool,
    index: usize,
    /// Since when it waits in a loop, and its exits for that in this slice.
    spinning: Option<(Instant, u32)>,
    must_wake_node: bool,
    has_printed: bool,
}

impl Processor {
    pub fn new(index: usize, inner: Box<dyn VirtualProcessor>) -> Self {
        Self {
            inner,
            exits: Exits::default(),
            index,
            spinning: None,
            shares_core: false,
            must_wake_node: false,
            has_printed: false,
        }
    }

    /// With the counter that the guest sees.
    pub fn time(&mut self) -> Ticks {
        let time = self.inner.time();
        Ticks {
            count: time.count.wrapping_add(self.inner.state().time_offset),
            ..time
        }
    }

    fn identify(&self, leaf: u32, subleaf: u32) -> [u32; 4] {
        identity::answer(
            self.index as u32,
            leaf,
            subleaf,
            self.inner.identify(leaf, subleaf),
        )
    }

    /// The instructions that the guest was told it can use.
    pub fn features(&self) -> [u32; 4] {
        [(1, 2), (1, 3), (7, 1), (0x8000_0001, 2)].map(|(leaf, word)| self.identify(leaf, 0)[word])
    }

    /// Runs one slice, and up to `slices` while nobody else wants the core.
    pub fn run(&mut self, machine: &VirtualMachine, slices: u32) -> Turn {
        for _ in 1..slices {
            let turn = self.run_slice(machine);
            if turn != Turn::Spent
                || self.has_printed
                || self.shares_core && machine.has_news.load(SeqCst)
                || machine.is_held.load(SeqCst)
                || self.inner.is_core_wanted()
            {
                return turn;
            }
        }
        self.run_slice(machine)
    }

    fn run_slice(&mut self, machine: &VirtualMachine) -> Turn {
        let end = self.inner.time().now + SLICE;
        let mut exit = None;
        loop {
            let mut board = machine.board.lock();
            let served = exit.map_or(Ok(()), |exit| self.serve(&mut board, exit));
            let next = served.and_then(|()| self.prepare(&mut board, end));
            let has_news = core::mem::take(&mut board.chips.devices.has_news);
            self.has_printed = !board.chips.serial.output.is_empty();
            drop(board);
            self.must_wake_node |= machine.is_awaited.swap(false, SeqCst);
            self.must_wake_node |=
                has_news && !machine.has_news.swap(true, SeqCst) && !self.shares_core;
            if core::mem::take(&mut self.must_wake_node) && matches!(next, Ok(_) | Err(Turn::Spent))
            {
                self.inner.wake_node();
            }
            match next {
                Ok(_) if machine.is_held.load(SeqCst) => return Turn::Spent,
                Ok(until) => exit = Some(self.inner.run(until)),
                Err(turn) => return turn,
            }
        }
    }

    /// Gives the guest what has come for it; says until when it runs, or why it does not.
    fn prepare(&mut self, board: &mut Board, end: Instant) -> Result<Instant, Turn> {
        board.bells[self.index].answer();
        board.chips.devices.work(&mut board.memory);
        self.must_wake_node |= board.interrupt(Some(self.index));
        let time = self.time();
        let apic = &mut board.chips.apics[self.index];
        apic.pass_time(time.count);
        let timer = apic.deadline().map(|count| moment(time, count));
        if !apic.is_awake() {
            let mut apics = board.chips.apics.iter();
            return Err(
                match apics.any(|it| it.is_awake() || it.activity == Activity::Halted) {
                    true if board.chips.devices.has_work => Turn::Spent,
                    true => Turn::Waits(timer),
                    false => Turn::Failed("halted with interrupts disabled"),
                },
            );
        }
        if let Activity::StartsAt(page) = core::mem::replace(&mut apic.activity, Activity::Runs) {
            self.inner.start_at(page);
        }
        if time.now >= end {
            return Err(Turn::Spent);
        }
        apic.deliver(self.inner.state());
        let until = |latest| timer.map_or(latest, |timer| timer.min(latest));
        if let Some((since, count @ SPINS_MAX..)) = &mut self.spinning
            && self.inner.state().event.is_none()
        {
            *count = 0;
            let rest = Duration::from_nanos(time.now.since(*since).as_nanos() / 4);
            return Err(Turn::Spins(until(time.now + rest.min(SPIN_REST_MAX))));
        }
        Ok(until(end))
    }

    fn count(&mut self, board: &Board, exit: Exit) {
        self.exits[match exit {
            Exit::Paused => 0,
            Exit::Open => 1,
            Exit::Halted => 2,
            Exit::Spins => 3,
            Exit::Fault => 4,
            Exit::Identify => 5,
            Exit::ReadRegister | Exit::WriteRegister => 6,
            Exit::Port(_) => 7,
            Exit::Memory { address } if board.memory.contains(address, 1) => 8,
            Exit::Memory { .. } => 9,
            Exit::Call | Exit::Shutdown | Exit::Unexpected(_) => 10,
        }] += 1;
        match exit {
            Exit::Spins => self.spinning.get_or_insert((self.inner.time().now, 0)).1 += 1,
            Exit::Paused => {}
            _ => self.spinning = None,
        }
    }

    /// Does what the guest wants; says so if it does not go on.
    fn serve(&mut self, board: &mut Board, exit: Exit) -> Result<(), Turn> {
        self.count(board, exit);
        let (state, apic) = (self.inner.state(), &mut board.chips.apics[self.index]);
        match exit {
            Exit::Halted if apic.activity == Activity::Runs => {
                apic.activity = if state.is_open {
                    Activity::Halted
                } else {
                    Activity::Stopped
                };
            }
            Exit::Paused | Exit::Open | Exit::Halted | Exit::Spins | Exit::Fault => {}
            Exit::Identify => {
                let (leaf, subleaf) = (state.general[RAX] as u32, state.general[RCX] as u32);
                let answer = self.identify(leaf, subleaf).map(u64::from);
                let general = &mut self.inner.state().general;
                [general[RAX], general[RBX], general[RCX], general[RDX]] = answer;
            }
            Exit::ReadRegister => {
                let value = match state.general[RCX] as u32 {
                    // It is on, in x2APIC mode; one bit marks the first processor.
                    APIC_BASE => 0xfee0_0c00 | u64::from(self.index == 0) << 8,
                    PAGE_ATTRIBUTES => state.page_attributes,
                    FEATURES => state.features,
                    register => apic.read(self.index, register),
                };
                (state.general[RAX], state.general[RDX]) = (value & 0xffff_ffff, value >> 32);
            }
            Exit::WriteRegister => self.write_register(board),
            Exit::Port(access) if access.is_string => {
                return Err(Turn::Failed("string I/O at a port is not supported"));
            }
            Exit::Port(access) => return self.use_port(board, access),
            Exit::Memory { address } if board.memory.contains(address, 1) => {
                return board
                    .memory
                    .on_fault(address)
                    .ok_or(Turn::Failed(NO_MEMORY));
            }
            Exit::Memory { address } => return self.reach(board, address),
            // There is nothing to ask for: ENOSYS of KVM.
            Exit::Call => state.general[RAX] = -1000_i64 as u64,
            Exit::Shutdown => return Err(Turn::Failed("crashed (triple fault)")),
            Exit::Unexpected(_) => return Err(Turn::Failed("crashed (invalid processor state)")),
        }
        Ok(())
    }

    fn write_register(&mut self, board: &mut Board) {
        /// Of the instruction, which a fault points at.
        const WRITE_BYTES: u64 = 2;
        /// Only the processor changes it.
        const LONG_MODE_ACTIVE: u64 = 1 << 10;
        let state = self.inner.state();
        let register = state.general[RCX] as u32;
        let value = state.general[RDX] << 32 | state.general[RAX] & 0xffff_ffff;
        let mut put = |bytes: &[u8]| {
            if board.memory.write(value & !1, bytes).is_none() {
                state.event = Some(Event::Protection);
                state.ip = state.ip.wrapping_sub(WRITE_BYTES);
            }
        };
        match register {
            apic::COMMAND => self.must_wake_node |= board.send(Some(self.index), Signal(value)),
            clock::SYSTEM_TIME if value & 1 != 0 => put(&clock::system_time(board.chips.hz)),
            clock::WALL_TIME => put(&clock::wall_time(board.chips.started_ns)),
            FEATURES => {
                state.features = value & !LONG_MODE_ACTIVE | state.features & LONG_MODE_ACTIVE
            }
            PAGE_ATTRIBUTES => state.page_attributes = value,
            // Linux gets along without those that the APIC does not know either.
            _ => board.chips.apics[self.index].write(register, value),
        }
    }

    fn use_port(&mut self, board: &mut Board, access: PortAccess) -> Result<(), Turn> {
        let register = access.port.wrapping_sub(serial::FIRST_PORT);
        let general = &mut self.inner.state().general;
        let value = general[RAX];
        if access.is_read {
            let mask = u64::MAX >> (64 - 8 * u32::from(access.bytes.clamp(1, 4)));
            // Nobody is at the other ports.
            let read = match register < serial::PORTS {
                true => board.chips.serial.read(register).into(),
                false => mask,
            };
            general[RAX] = value & !mask | read & mask;
            return Ok(());
        }
        match access.port {
            _ if register < serial::PORTS => board.chips.serial.write(register, value as u8),
            acpi::SLEEP_PORT if value as u8 & acpi::SLEEP_NOW != 0 => return Err(Turn::PoweredOff),
            acpi::RESET_PORT if value as u8 == acpi::RESET => return Err(Turn::Restarts),
            _ => {}
        }
        Ok(())
    }

    /// The guest reaches for a device's registers in memory, or for nothing.
    fn reach(&mut self, board: &mut Board, address: u64) -> Result<(), Turn> {
        let (state, chips) = (self.inner.state(), &mut board.chips);
        let instruction = access::decode(state, &board.memory);
        let instruction = instruction.ok_or(Turn::Failed(
            "unsupported instruction outside of its memory",
        ))?;
        state.ip = state.ip.wrapping_add(instruction.length);
        let offset = address.wrapping_sub(io_apic::ADDRESS);
        let is_io_apic = offset < io_apic::BYTES;
        match instruction.access {
            Access::Write(value) if is_io_apic => chips.io_apic.write(offset, value as u32),
            Access::Write(value) => chips
                .devices
                .write(address.wrapping_sub(devices::ADDRESS), value as u32),
            Access::Read(target) => {
                let value = match is_io_apic {
                    true => chips.io_apic.read(offset).into(),
                    false => chips.devices.read(address.wrapping_sub(devices::ADDRESS)),
                };
                target.set(&mut state.general, value);
            }
        }
        Ok(())
    }
}

/// When the time stamp counter shows that.
fn moment(time: Ticks, count: u64) -> Instant {
    let ticks = u128::from(count.saturating_sub(time.count));
    let nanos = ticks * 1_000_000_000 / u128::from(time.hz.max(1));
    time.now + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests;
