//! A world with one kernel or several, their machines, and one clock.

use crate::disk::SimDisk;
use crate::machine::{Settings, SimMachine};
use crate::wire::Wire;
use rayos_base::time::{Duration, Instant};
use rayos_kernel::kernel::Kernel;
use rayos_kernel::subsystem::Machine;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// Simulated duration of a tick, so that time passes even if a kernel never sleeps.
const TICK_TIME: Duration = Duration::from_micros(1);

/// The panic payload of a failpoint. The node reboots, whereas any other panic fails the test.
pub struct InjectedPanic;

pub struct World {
    now: Instant,
    nodes: Vec<Node>,
}

struct Node {
    kernel: Kernel,
    /// The kernel's next timer deadline.
    deadline: Option<Instant>,
    is_off: bool,
    paused_until: Instant,
    panics: usize,
}

impl World {
    /// A world of one machine.
    pub fn single(settings: Settings) -> Self {
        Self::new(vec![settings])
    }

    /// A world of one default machine.
    pub fn with_command_line(command_line: &str) -> Self {
        Self::single(Settings {
            command_line: command_line.to_string(),
            ..Settings::default()
        })
    }

    /// Boots the machines, formats the first disk of each, and then runs for `span`.
    pub fn formatted(machines: Vec<Settings>, span: Duration) -> Self {
        let mut world = Self::new(machines);
        world.run_for(Duration::from_secs(1));
        (0..world.nodes.len()).for_each(|node| world.format_disk(node, "disk0"));
        world.run_for(span);
        world
    }

    pub fn new(machines: Vec<Settings>) -> Self {
        let nodes = machines.into_iter().map(|settings| Node {
            kernel: Kernel::new(SimMachine::new(settings)),
            deadline: Some(Instant::ZERO),
            is_off: false,
            paused_until: Instant::ZERO,
            panics: 0,
        });
        Self {
            now: Instant::ZERO,
            nodes: nodes.collect(),
        }
    }

    pub fn now(&self) -> Instant {
        self.now
    }

    pub fn machine(&mut self, node: usize) -> &mut SimMachine {
        self.nodes[node].kernel.machine_mut()
    }

    pub fn kernel(&mut self, node: usize) -> &mut Kernel {
        &mut self.nodes[node].kernel
    }

    pub fn serial(&mut self, node: usize) -> &mut Wire {
        &mut self.machine(node).serial
    }

    /// Types at the serial line of a node; the kernel sees it in its next tick.
    pub fn feed(&mut self, node: usize, bytes: &[u8]) {
        self.serial(node).feed(bytes);
        self.wake(node);
    }

    /// Makes the kernel's next tick due now, as an interrupt does.
    pub fn wake(&mut self, node: usize) {
        self.nodes[node].deadline = Some(self.now);
    }

    /// Pauses a node's processor, as a hypervisor might. Its clock and devices keep running.
    pub fn pause(&mut self, node: usize, span: Duration) {
        self.nodes[node].paused_until = self.now + span;
    }

    /// Cuts a node's power: its memory is lost, and any unflushed write may be.
    pub fn crash(&mut self, node: usize) {
        self.nodes[node].is_off = true;
        let machine = self.machine(node);
        machine.disks.iter_mut().for_each(SimDisk::cut_power);
    }

    /// Powers a node on, or resets it if it is running. Its clock is not reset.
    pub fn restart(&mut self, node: usize) {
        let (now, node) = (self.now, &mut self.nodes[node]);
        let machine: &mut SimMachine = node.kernel.machine_mut();
        if !std::mem::replace(&mut node.is_off, false) {
            machine.disks.iter_mut().for_each(SimDisk::reset);
        }
        node.kernel = Kernel::new(machine.next_boot());
        node.deadline = Some(now);
    }

    pub fn power_cycle(&mut self, node: usize) {
        self.crash(node);
        self.restart(node);
    }

    fn reboot_after_panic(&mut self, node: usize) {
        self.nodes[node].panics += 1;
        let record = self.machine(node).crash_guard().save();
        self.restart(node);
        self.machine(node).crash_guard().load(&record);
    }

    /// How often a failpoint has crashed the node.
    pub fn panics(&self, node: usize) -> usize {
        self.nodes[node].panics
    }

    /// Runs for a span of simulated time.
    pub fn run_for(&mut self, span: Duration) {
        let end = self.now + span;
        while self.step_until(end) {}
        self.move_clock(end);
    }

    /// Runs for at most `span`; returns whether `is_reached` became true.
    pub fn run_until(
        &mut self,
        span: Duration,
        mut is_reached: impl FnMut(&mut Self) -> bool,
    ) -> bool {
        let end = self.now + span;
        while !is_reached(self) {
            if !self.step_until(end) {
                self.move_clock(end);
                return is_reached(self);
            }
        }
        true
    }

    /// Advances to the next event before `end` and handles it; false if there is none.
    fn step_until(&mut self, end: Instant) -> bool {
        let next = self.nodes.iter().filter_map(Node::next).min();
        let Some(next) = next.filter(|next| *next < end) else {
            return false;
        };
        let now = next.max(self.now);
        // Check before advancing the devices, which clears their events.
        let is_due = |index: &usize| self.nodes[*index].next().is_some_and(|at| at <= now);
        let due: Vec<_> = (0..self.nodes.len()).filter(is_due).collect();
        self.move_clock(now);
        for index in due {
            let node = &mut self.nodes[index];
            let heap = node.kernel.machine::<SimMachine>().heap;
            match heap.charge(|| catch_unwind(AssertUnwindSafe(|| node.kernel.tick()))) {
                Ok(deadline) => node.deadline = deadline,
                Err(panic) if panic.is::<InjectedPanic>() => self.reboot_after_panic(index),
                Err(panic) => resume_unwind(panic),
            }
        }
        self.move_clock(self.now + TICK_TIME);
        true
    }

    fn move_clock(&mut self, now: Instant) {
        self.now = self.now.max(now);
        for node in &mut self.nodes {
            node.kernel.machine_mut::<SimMachine>().advance_to(self.now);
        }
    }
}

impl Node {
    fn next(&self) -> Option<Instant> {
        if self.is_off {
            return None;
        }
        let event = self.kernel.machine::<SimMachine>().next_event();
        let next = self.deadline.into_iter().chain(event).min()?;
        Some(next.max(self.paused_until))
    }
}
