//! A simulated world, in which one or more machines share a clock.

use crate::disk::SimDisk;
use crate::framed::{Answer, Decoder};
use crate::machine::{Settings, SimMachine};
use crate::wire::Wire;
use rayos_base::file_sink::{FileId, FileSink};
use rayos_base::time::{Duration, Instant};
use rayos_fat::files::{FileAction, FileOwner, FileRequest};
use rayos_kernel::kernel::Kernel;
use rayos_kernel::registry::Lookup;
use rayos_kernel::storage::Storage;
use rayos_kernel::subsystem::Machine;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// Simulated duration of a tick, so that time passes even if a kernel never sleeps.
const TICK_TIME: Duration = Duration::from_micros(1);

/// Every command finishes or fails within this time.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// The panic payload of a failpoint. The node reboots, whereas any other panic fails the test.
pub struct InjectedPanic;

pub struct World {
    now: Instant,
    nodes: Vec<Node>,
    last_ticked: usize,
}

struct Node {
    kernel: Kernel,
    /// The kernel's next timer deadline.
    deadline: Option<Instant>,
    is_off: bool,
    paused_until: Instant,
    panics: usize,
    boots: u64,
}

pub trait Host {
    /// Processes received frames and due timers.
    fn poll(&mut self, now: Instant);

    /// When `poll` has something to do next.
    fn next_event(&mut self) -> Option<Instant>;
}

impl<K, H: Host> Host for BTreeMap<K, H> {
    fn poll(&mut self, now: Instant) {
        self.values_mut().for_each(|host| host.poll(now));
    }

    fn next_event(&mut self) -> Option<Instant> {
        self.values_mut().filter_map(H::next_event).min()
    }
}

impl World {
    /// Creates a world with one machine.
    pub fn single(settings: Settings) -> Self {
        Self::new(vec![settings])
    }

    /// Creates a world with one default machine that boots with `command_line`.
    pub fn with_command_line(command_line: &str) -> Self {
        Self::single(Settings {
            command_line: command_line.to_string(),
            ..Settings::default()
        })
    }

    /// Boots the machines, formats the first disk of each, and then runs for `span`.
    pub fn with_formatted_disks(machines: Vec<Settings>, span: Duration) -> Self {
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
            boots: 1,
        });
        Self {
            now: Instant::ZERO,
            nodes: nodes.collect(),
            last_ticked: 0,
        }
    }

    pub fn now(&self) -> Instant {
        self.now
    }

    pub fn node_count(&self) -> usize {
        self.nodes.len()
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

    /// Cuts a node's power. Its memory is lost, and any unflushed write may also be lost.
    pub fn crash(&mut self, node: usize) {
        self.nodes[node].is_off = true;
        let machine = self.machine(node);
        machine.disks.iter_mut().for_each(SimDisk::cut_power);
    }

    /// Powers a node on, or resets it if it is running. Its clock is not reset.
    pub fn restart(&mut self, node: usize) {
        let now = self.now;
        let node = &mut self.nodes[node];
        let machine: &mut SimMachine = node.kernel.machine_mut();
        if !std::mem::replace(&mut node.is_off, false) {
            machine.disks.iter_mut().for_each(SimDisk::reset);
        }
        node.kernel = Kernel::new(machine.next_boot());
        node.boots += 1;
        node.deadline = Some(now);
    }

    pub fn power_cycle(&mut self, node: usize) {
        self.crash(node);
        self.restart(node);
    }

    pub(crate) fn has_power(&self, node: usize) -> bool {
        !self.nodes[node].is_off
    }

    pub(crate) fn is_paused(&self, node: usize) -> bool {
        self.now < self.nodes[node].paused_until
    }

    pub(crate) fn boot_count(&self, node: usize) -> u64 {
        self.nodes[node].boots
    }

    /// The node whose tick began last. After a panic, it is the one that has panicked.
    pub(crate) fn last_ticked(&self) -> usize {
        self.last_ticked
    }

    pub(crate) fn reboot_after_panic(&mut self, node: usize) {
        self.nodes[node].panics += 1;
        let record = self.machine(node).crash_guard().save();
        self.restart(node);
        self.machine(node).crash_guard().load(&record);
    }

    /// How many times the node has rebooted after a panic.
    pub fn panic_count(&self, node: usize) -> usize {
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

    /// Advances to the next event before `end` and handles it. Returns `false` if there is no such event.
    fn step_until(&mut self, end: Instant) -> bool {
        let next = self.nodes.iter().filter_map(Node::next).min();
        let Some(next) = next.filter(|next| *next < end) else {
            return false;
        };
        let now = next.max(self.now);
        // Find the due nodes first, because advancing the devices clears their events.
        let is_due = |index: &usize| self.nodes[*index].next().is_some_and(|at| at <= now);
        let due: Vec<_> = (0..self.nodes.len()).filter(is_due).collect();
        self.move_clock(now);
        for index in due {
            self.last_ticked = index;
            let node = &mut self.nodes[index];
            let heap = node.kernel.machine::<SimMachine>().heap;
            match heap.track_allocations(|| catch_unwind(AssertUnwindSafe(|| node.kernel.tick()))) {
                Ok(deadline) => {
                    let machine = node.kernel.machine::<SimMachine>();
                    node.deadline = deadline.map(|it| machine.true_time(it));
                }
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

    /// Sends a command line, even if the kernel is busy. Returns `None` if no answer arrives before the timeout
    /// `within` elapses.
    pub fn try_exec(&mut self, node: usize, line: &str, within: Duration) -> Option<Answer> {
        self.serial(node).take_output();
        self.feed(node, format!("{line}\n").as_bytes());
        self.read_answer(node, within)
    }

    /// Waits for the answer to a line typed earlier.
    pub fn read_answer(&mut self, node: usize, within: Duration) -> Option<Answer> {
        let mut decoder = Decoder::default();
        let mut answer = None;
        self.run_until(within, |world| {
            let bytes = world.serial(node).take_output();
            answer = decoder.decode_answers(&bytes).pop().or(answer.take());
            answer.is_some()
        });
        answer
    }

    pub fn exec(&mut self, node: usize, line: &str) -> Answer {
        let answer = self.try_exec(node, line, ANSWER_TIMEOUT);
        answer.unwrap_or_else(|| panic!("no answer to {line}"))
    }

    /// Runs a command that must succeed, and returns its output.
    pub fn exec_ok(&mut self, node: usize, line: &str) -> String {
        let answer = self.exec(node, line);
        assert!(answer.has_succeeded, "{line}: {}", answer.text);
        answer.text
    }

    /// Writes a file to the exchange partition, as if from another computer.
    pub fn put_file(&mut self, node: usize, path: &str, bytes: &[u8]) -> Result<(), String> {
        let mut upload = FileUpload::start(self, node, path, bytes)?;
        let mut outcome = None;
        self.run_until(ANSWER_TIMEOUT, |world| {
            outcome = upload.poll(world);
            outcome.is_some()
        });
        outcome.ok_or("the disk does not answer")?
    }

    /// Formats a disk, entering the confirmation code as a user would.
    pub fn format_disk(&mut self, node: usize, disk: &str) {
        let command = format!("storage format {disk} ");
        let shown = self.exec_ok(node, &command);
        let code = shown.split(&command).nth(1).and_then(|rest| rest.get(..8));
        let code = code.unwrap_or_else(|| panic!("no code in {shown}"));
        self.exec_ok(node, &format!("{command}{code}"));
    }

    /// Runs `storage format DISK` or `install DISK` with `--encrypt`, and confirms it. Returns the recovery key, if a new
    /// one was shown.
    pub fn encrypt_disk(&mut self, node: usize, command: &str) -> Option<String> {
        let after = |text: String, prefix| {
            Some(
                text.split(prefix)
                    .nth(1)?
                    .split(['"', '\r', '\n'])
                    .next()?
                    .to_string(),
            )
        };
        let plan = self.exec_ok(node, &format!("{command} --encrypt"));
        let confirmation =
            after(plan, "run: ").unwrap_or_else(|| panic!("{command} shows no plan"));
        after(self.exec_ok(node, &confirmation), "storage unlock ")
    }

    /// Runs the kernels and `host` for at most `span`; returns whether `is_reached` became true.
    pub fn run_with_host<H: Host>(
        &mut self,
        host: &mut H,
        span: Duration,
        mut is_reached: impl FnMut(&mut Self, &mut H) -> bool,
    ) -> bool {
        let end = self.now() + span;
        loop {
            host.poll(self.now());
            if is_reached(self, host) {
                return true;
            }
            if self.now() >= end {
                return false;
            }
            let next = host.next_event().unwrap_or(end).min(end);
            let left = next.since(self.now());
            // Stop early if a frame from a kernel gives the host an earlier event.
            self.run_until(left, |world| {
                is_reached(world, host) || host.next_event().is_some_and(|at| at < next)
            });
        }
    }
}

/// A file that is being written to a node's exchange partition. It is valid until the node reboots.
pub(crate) struct FileUpload<'a> {
    node: usize,
    file: FileId,
    rest: &'a [u8],
}

impl<'a> FileUpload<'a> {
    pub fn start(
        world: &mut World,
        node: usize,
        path: &str,
        bytes: &'a [u8],
    ) -> Result<Self, String> {
        let request =
            FileRequest::new(path, FileAction::Receive).map_err(|error| error.to_string())?;
        let files = &mut world.kernel(node).cx().get_mut::<Storage>().files;
        let file = files.start(FileOwner::KERNEL, request, None)?;
        Ok(Self {
            node,
            file,
            rest: bytes,
        })
    }

    /// Hands over as many bytes as the node takes, and returns the result once there is one.
    pub fn poll(&mut self, world: &mut World) -> Option<Result<(), String>> {
        let files = &mut world.kernel(self.node).cx().get_mut::<Storage>().files;
        self.rest = &self.rest[files.write(self.file, self.rest)..];
        if self.rest.is_empty() {
            files.end(self.file);
        }
        let outcome = files.outcome(self.file)?;
        Some(outcome.map(|_| ()).map_err(|error| error.to_string()))
    }
}

impl Node {
    fn next(&self) -> Option<Instant> {
        let machine = self.kernel.machine::<SimMachine>();
        // A kernel that has stopped takes no more frames, so they would stay due for ever.
        let has_stopped = !machine.power_actions.is_empty();
        if self.is_off || has_stopped {
            return None;
        }
        let event = machine.next_event();
        let next = self.deadline.into_iter().chain(event).min()?;
        Some(next.max(self.paused_until))
    }
}
