//! The kernel context: access to the machine and to other subsystems.
//!
//! Invariant: a running subsystem is taken out of its slot, so that it can borrow the whole context. Looking up a
//! running subsystem would panic, but the registry order prevents such lookups.

use super::jobs::Jobs;
use super::machine::{Machine, MachineSnapshot};
use super::measurements::CollectionStats;
use super::sampling::SamplingGate;
use super::shares::ShareRefusals;
use super::task::BackgroundTask;
use super::tick::TickView;
use super::user_commands::UserCommands;
use super::wake_set::WakeSet;
use super::{
    CommandRoute, ConfigState, Login, Providers, Registered, SavedSettings, Subsystem,
    SubsystemEntry,
};
use crate::cmdline::BootView;
use crate::cmdline::capacity::Capacity;
use crate::handlers::DeviceHandlers;
use crate::sched::view::ThreadsView;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::any::{Any, type_name};
use core::cell::Cell;
use core::fmt;
use rayos_base::entropy::{SeedSource, SystemRng};
use rayos_base::evidence::EvidenceQueue;
use rayos_base::heap;
use rayos_base::limits::Limit;
use rayos_base::log::{Level, Log};
use rayos_base::machine::PowerAction;
use rayos_base::pause::{PauseCursor, PauseDetector};
use rayos_base::span::SpanRecorder;
use rayos_base::time::{Duration, Instant};
use rayos_base::trace::TraceRing;
use rayos_base::wall_clock::WallClock;
use rayos_drivers::devices::entry::DevicesView;
use rayos_platform::arch::view::{CpuView, InterruptsView};
use rayos_platform::memory::view::MemoryView;
use rayos_wal::LogArea;

/// The capacities that belong to no subsystem.
const CORE_LIMITS: &[&[Limit]] = &[
    rayos_base::limits::LIMITS,
    rayos_platform::limits::LIMITS,
    rayos_drivers::limits::LIMITS,
    rayos_console::limits::LIMITS,
    rayos_shell::limits::LIMITS,
    crate::cmdline::limits::LIMITS,
    crate::handlers::limits::LIMITS,
    super::user_commands::LIMITS,
];

/// The maximum time that a power-off or reboot waits for pending disk writes.
const POWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How many times to try seeding the RNG after device start-up. Each try measures jitter for a few ms.
const SEED_ATTEMPTS: u32 = 100;

/// The table of commands. It belongs to the shell, which is on a higher layer.
#[derive(Clone, Copy)]
pub struct CommandCatalog {
    pub commands: fn() -> Vec<&'static super::Command>,
    /// Finds the action that a line begins with.
    pub find_action: fn(&[&str]) -> Option<&'static super::Action>,
}

pub struct KernelContext {
    pub machine: Box<dyn Machine>,
    pub rng: SystemRng,
    pub handlers: Box<DeviceHandlers>,
    pub config: ConfigState,
    pub tick: TickView,
    /// The wall clock, which the NTP client keeps synchronised.
    pub clock: WallClock,
    pub pauses: PauseDetector,
    pub snapshot: Box<MachineSnapshot>,
    /// The span recorder for request tracing.
    pub spans: SpanRecorder,
    pub jobs: Jobs,
    pub(crate) user_commands: UserCommands,
    /// Evidence of possible attacks; the threat monitor consumes it in the same tick.
    pub evidence: EvidenceQueue,
    /// Whether the settings listed by `Subsystem::save` have changed.
    pub is_unsaved: bool,
    /// The deadline for the next tick while devices are being polled. If it is set, device interrupts are not armed
    /// after this tick.
    pub polls_at: Option<Instant>,
    /// Remote sessions waiting to be started.
    pub logins: Vec<Login>,
    /// Lines that the machine's own consoles show, each when it is new. They may hold a secret, so they are not logged.
    pub(crate) console_hint: Option<String>,
    pub catalog: CommandCatalog,
    pub(super) providers: Providers,
    pub(super) background: Vec<BackgroundTask>,
    pub(super) collection_stats: Cell<CollectionStats>,
    pub(super) share_refusals: ShareRefusals,
    registry: &'static [SubsystemEntry],
    /// The subsystems in registry order. A slot is empty while its subsystem is running.
    slots: Vec<Option<Box<dyn Subsystem>>>,
    wake_set: WakeSet,
    has_started: bool,
    is_observing: bool,
    sampling: SamplingGate,
    pause_cursor: PauseCursor,
    /// The requested power action and its deadline. The action runs when all subsystems are quiesced or the deadline
    /// passes. There is no deadline until the workloads have stopped.
    pending_power: Option<(PowerAction, Option<Instant>)>,
}

impl KernelContext {
    /// Creates the subsystems in registry order; each can use the earlier ones.
    pub fn new(
        mut machine: Box<dyn Machine>,
        registry: &'static [SubsystemEntry],
        providers: Providers,
        catalog: CommandCatalog,
    ) -> Box<Self> {
        let mut cx = Box::new(Self {
            rng: wait_for_entropy(&mut *machine),
            // A standalone machine is node 1.
            config: ConfigState::new(machine.boot().config.cluster.node.unwrap_or(1), registry),
            machine,
            handlers: Box::new(DeviceHandlers::new()),
            tick: TickView::default(),
            clock: WallClock::default(),
            pauses: PauseDetector::default(),
            snapshot: Box::default(),
            spans: SpanRecorder::new(1),
            jobs: Jobs::default(),
            user_commands: UserCommands::default(),
            evidence: EvidenceQueue::default(),
            is_unsaved: false,
            polls_at: None,
            logins: Vec::new(),
            console_hint: None,
            catalog,
            providers,
            background: Vec::new(),
            collection_stats: Cell::default(),
            share_refusals: ShareRefusals::default(),
            registry,
            slots: Vec::with_capacity(registry.len()),
            wake_set: WakeSet::new(registry.len()),
            has_started: false,
            is_observing: false,
            sampling: SamplingGate::default(),
            pause_cursor: PauseCursor::default(),
            pending_power: None,
        });
        let online_cores = cx.cpu().cores.iter().filter(|it| it.is_online).count();
        cx.jobs.worker_cores = online_cores.saturating_sub(1);

        for entry in registry {
            let subsystem = (entry.new)(&mut cx);
            cx.slots.push(Some(subsystem));
        }

        let seed = cx.random_bytes();
        cx.spans.reseed(u64::from_le_bytes(seed));
        cx
    }

    /// Appends a subsystem that is not in the registry, with which a test can observe or veto commands.
    #[cfg(not(target_os = "none"))]
    pub fn add_subsystem(&mut self, subsystem: Box<dyn Subsystem>) {
        self.slots.push(Some(subsystem));
        self.wake_set = WakeSet::new(self.slots.len());
    }

    #[inline]
    pub fn now(&self) -> Instant {
        self.machine.now()
    }

    /// Zero while the clock is not set.
    pub(crate) fn unix_ns(&self) -> u64 {
        self.clock.at(self.now()).map_or(0, |it| it.as_nanos())
    }

    pub fn boot_view(&self) -> &BootView {
        self.machine.boot()
    }

    /// Fails unless `debug=1` allows commands that do harm on purpose.
    pub(crate) fn check_debug(&self) -> Result<(), &'static str> {
        if !self.boot_view().config.is_debug {
            return Err("debug commands are disabled; boot with debug=1 to enable them");
        }
        Ok(())
    }

    pub fn log(&self) -> &Log {
        self.machine.log()
    }

    pub fn trace_ring(&self) -> &TraceRing {
        self.machine.trace()
    }

    /// Writes to the kernel log.
    #[track_caller]
    pub fn write_log(&self, level: Level, source: &'static str, text: fmt::Arguments<'_>) {
        let trace = self.spans.sampled_trace_id();
        self.log()
            .write_traced(trace, self.now(), level, source, text);
    }

    pub fn cpu(&self) -> Box<CpuView> {
        boxed_view(|view| self.machine.cpu(view))
    }

    pub fn interrupts(&self) -> Box<InterruptsView> {
        boxed_view(|view| self.machine.interrupts(view))
    }

    pub fn memory(&self) -> Box<MemoryView> {
        boxed_view(|view| self.machine.memory(view))
    }

    /// Returns the value of a limit on this machine. Like `memory`, this is too slow to call in every tick.
    pub fn capacity(&self, capacity: Capacity) -> usize {
        let settings = &self.boot_view().config.capacities;
        settings.value(capacity, self.memory().total_bytes)
    }

    /// Returns the free heap bytes above the kernel's reserve. Optional work must not allocate more than this.
    pub fn spare_heap_bytes(&self) -> usize {
        self.machine
            .heap_free_bytes()
            .saturating_sub(heap::RESERVE_BYTES) as usize
    }

    pub fn threads(&self) -> Box<ThreadsView> {
        boxed_view(|view| self.machine.threads(view))
    }

    pub fn devices(&self) -> Box<DevicesView> {
        boxed_view(|view| self.machine.devices(view))
    }

    /// Cryptographically secure random bytes.
    pub fn random_bytes<const BYTES: usize>(&mut self) -> [u8; BYTES] {
        self.rng
            .bytes(self.machine.now(), |source| self.machine.entropy(source))
    }

    /// Refreshes the device state in `snapshot`.
    pub fn refresh_snapshot(&mut self) {
        self.snapshot.refresh(&mut *self.machine);
        // The virtio entropy device starts after the RNG. Reseed now, so that `status all` lists the source without waiting
        // for the next key generation.
        if !self.rng.sources().contains(&SeedSource::Virtio)
            && let Some(seed) = self.machine.entropy(SeedSource::Virtio)
        {
            self.rng.reseed(SeedSource::Virtio, &seed);
        }
    }

    /// Only for `Providers`. Returns `None` if the subsystem is running or is not created yet.
    pub(crate) fn try_get<S: Registered>(&self) -> Option<&S> {
        let subsystem: &dyn Any = self.slots.get(S::INDEX)?.as_deref()?;
        subsystem.downcast_ref()
    }

    /// Only for the control loop, which polls a subsystem without keeping it awake.
    pub(crate) fn get_without_waking<S: Registered>(&mut self) -> &mut S {
        let subsystem = self.slots[S::INDEX].as_deref_mut();
        let subsystem = subsystem.and_then(|it| (it as &mut dyn Any).downcast_mut());
        subsystem.unwrap_or_else(|| absent::<S>())
    }

    /// Only for `uses!`, like the next two methods. Other code calls those of `Lookup`.
    pub(crate) fn get_undeclared<S: Registered>(&self) -> &S {
        self.try_get().unwrap_or_else(|| absent::<S>())
    }

    pub(crate) fn get_undeclared_mut<S: Registered>(&mut self) -> &mut S {
        self.wake_set.touch(S::INDEX);
        self.get_without_waking()
    }

    pub(crate) fn with_undeclared<S: Registered, R>(
        &mut self,
        work: impl FnOnce(&mut S, &mut Self) -> R,
    ) -> R {
        let index = S::INDEX;
        self.wake_set.touch(index);
        let mut subsystem = self.slots[index].take();
        let own = subsystem.as_deref_mut();
        let own = own.and_then(|it| (it as &mut dyn Any).downcast_mut());
        let result = work(own.unwrap_or_else(|| absent::<S>()), self);
        self.slots[index] = subsystem;
        result
    }

    /// Wakes all subsystems and runs `work` on each, in registry order.
    pub fn for_each_subsystem(&mut self, work: impl FnMut(&mut dyn Subsystem, &mut Self)) {
        self.wake_all();
        self.for_each_awake(work);
    }

    /// Wakes all subsystems, after an event that any of them may be waiting for.
    pub const fn wake_all(&mut self) {
        self.wake_set.touch_all();
    }

    /// Like `wake_all`, which alone lets the node sleep until its next deadline or interrupt.
    pub(crate) fn request_tick(&mut self) {
        self.wake_all();
        self.polls_at = Some(self.now());
    }

    /// Wakes the subsystems that own a busy log, so that they can advance its I/O.
    pub fn wake_log_owners(&mut self, is_busy: impl Fn(&LogArea) -> bool) {
        let entries = self.registry.iter().enumerate();
        let owners = entries.filter(|it| it.1.logs.iter().any(&is_busy));
        owners.for_each(|(index, _)| self.wake_set.touch(index));
    }

    /// Wakes the subsystems that may have a connection or a request to accept.
    pub fn wake_listeners(&mut self) {
        let entries = self.registry.iter().enumerate();
        let listeners = entries.filter(|(_, entry)| entry.listens_while_idle);
        listeners.for_each(|(index, _)| self.wake_set.touch(index));
    }

    /// Selects the subsystems that this tick visits.
    pub fn begin_tick(&mut self, now: Instant) {
        self.tick.ticks += 1;
        self.sampling.begin_tick(now);
        self.wake_set.begin_tick(now);
        if !self.has_started {
            self.has_started = self.accepts_commands();
            self.wake_all();
        }
    }

    /// Whether this tick visits the subsystem at this registry index.
    #[inline]
    pub const fn is_awake(&self, index: usize) -> bool {
        self.wake_set.is_awake(index)
    }

    #[inline]
    pub const fn is_end_of_round(&self) -> bool {
        self.wake_set.ends_round()
    }

    /// Runs `work` on each awake subsystem, in registry order.
    pub fn for_each_awake(&mut self, mut work: impl FnMut(&mut dyn Subsystem, &mut Self)) {
        let mut next = 0;
        while let Some(index) = self.wake_set.awake_from(next) {
            self.at(index, &mut work);
            next = index + 1;
        }
    }

    /// Like `for_each_awake`, in reverse order.
    pub fn for_each_awake_rev(&mut self, mut work: impl FnMut(&mut dyn Subsystem, &mut Self)) {
        let mut end = self.slots.len();
        while let Some(index) = self.wake_set.awake_before(end) {
            self.at(index, &mut work);
            end = index;
        }
    }

    /// Removes idle subsystems from the wake set.
    pub fn end_tick(&mut self) {
        self.is_observing = self.has_started && self.boot_view().config.is_observed;
        let mut next = 0;
        while let Some(index) = self.wake_set.awake_from(next) {
            if !self.wake_set.is_touched(index)
                && let Some(subsystem) = &self.slots[index]
                && subsystem.is_idle(self)
            {
                let deadline = subsystem.next_deadline(self);
                self.wake_set.set_idle(index, deadline);
            }
            next = index + 1;
        }
    }

    /// Returns the earliest deadline of all subsystems. Call this after `end_tick`.
    pub fn subsystems_deadline(&self) -> Option<Instant> {
        let wake_set = &self.wake_set;
        let awake =
            core::iter::successors(wake_set.awake_from(0), |it| wake_set.awake_from(it + 1));
        let deadlines = awake.filter_map(|it| self.slots[it].as_ref()?.next_deadline(self));
        deadlines.chain(wake_set.next_deadline()).min()
    }

    pub(super) fn at(
        &mut self,
        index: usize,
        work: &mut impl FnMut(&mut dyn Subsystem, &mut Self),
    ) {
        if let Some(mut subsystem) = self.slots[index].take() {
            work(&mut *subsystem, self);
            self.slots[index] = Some(subsystem);
        }
    }

    /// Wakes the subsystems at these registry indices, and runs `work` on all of them at once.
    pub(super) fn with_several(
        &mut self,
        indices: &[usize],
        work: fn(&mut [Box<dyn Subsystem>], &Self),
    ) {
        let mut taken = Vec::with_capacity(indices.len());
        for &index in indices {
            if !self.is_awake(index) {
                self.wake_set.touch(index);
            }
            let subsystem = self.slots[index].take();
            taken.push(invariant!(some subsystem, "the subsystem is not running"));
        }
        work(&mut taken, self);
        for (&index, subsystem) in indices.iter().zip(taken) {
            self.slots[index] = Some(subsystem);
        }
    }

    /// Like `subsystems`, with the registry index of each.
    pub(super) fn indexed_subsystems(&self) -> impl Iterator<Item = (usize, &dyn Subsystem)> {
        let slots = self.slots.iter().enumerate();
        slots.filter_map(|(index, slot)| Some((index, slot.as_deref()?)))
    }

    /// The registry index and port of the restartable service `name`.
    pub fn find_service(&self, name: &str) -> Option<(usize, u16)> {
        let mut entries = self.registry.iter().enumerate();
        entries.find_map(|(index, entry)| Some((index, entry.service.filter(|it| it.0 == name)?.1)))
    }

    pub fn retire_subsystem(&mut self, index: usize) {
        self.wake_all();
        self.at(index, &mut |it, cx| it.retire(cx));
    }

    pub fn is_subsystem_idle(&self, index: usize) -> bool {
        let subsystem = self.slots[index].as_ref();
        subsystem.is_some_and(|it| it.is_idle(self))
    }

    /// Replaces a retired subsystem with a new instance and restores its saved settings.
    pub fn restart_subsystem(&mut self, index: usize) {
        let mut saved = SavedSettings::default();
        if let Some(old) = self.slots[index].take() {
            old.save(&mut saved);
        }
        let mut new = (self.registry[index].new)(self);
        new.restore(self, &saved);
        self.slots[index] = Some(new);
        self.forget_applied(self.registry[index].controllers);
        self.wake_all();
    }

    /// Whether the boot is complete.
    pub const fn has_started(&self) -> bool {
        self.has_started
    }

    /// Whether measurements are collected. That begins after the tick that shows the first prompt.
    pub const fn is_observing(&self) -> bool {
        self.is_observing
    }

    /// Returns whether the caller may sample all subsystems now. If not, it stays due and asks again in the next tick.
    pub fn maybe_claim_sampling(&mut self) -> bool {
        let now = self.now();
        self.sampling.maybe_claim(now)
    }

    /// Whether this tick has lasted so long that work which can wait should go to the next one.
    pub(crate) fn is_tick_long(&self) -> bool {
        self.sampling.is_tick_long(self.now())
    }

    /// Whether devices and subsystems are ready for commands to be accepted.
    pub fn accepts_commands(&self) -> bool {
        self.has_started
            || self.machine.are_devices_started()
                && self.subsystems().all(|it| it.accepts_commands())
    }

    /// Returns all subsystems except those that are currently executing.
    pub fn subsystems(&self) -> impl Iterator<Item = &dyn Subsystem> {
        self.slots.iter().filter_map(|slot| slot.as_deref())
    }

    /// The capacities of the kernel and of its subsystems.
    pub fn limits(&self) -> impl Iterator<Item = &'static Limit> + use<> {
        let own = self.registry.iter().flat_map(|entry| entry.limits);
        CORE_LIMITS.iter().chain(own).copied().flatten()
    }

    /// The subsystems' log areas on the system disk.
    pub fn log_areas(&self) -> impl Iterator<Item = &'static LogArea> + use<> {
        self.registry.iter().flat_map(|entry| entry.logs)
    }

    /// The subsystems' HTTP routes.
    pub fn routes(&self) -> impl Iterator<Item = &'static CommandRoute> + use<> {
        self.registry.iter().flat_map(|entry| entry.routes)
    }

    /// Requests a power-off or reboot once the workloads have stopped and all subsystems are quiesced.
    pub fn request_power_action(&mut self, action: PowerAction) {
        // A repeated or different request keeps the original deadline.
        let deadline = self.power_deadline();
        if self.pending_power.replace((action, deadline)).is_none() {
            self.for_each_subsystem(|subsystem, cx| subsystem.stop_workloads(cx));
        }
        self.quiesce_after_workloads(action);
    }

    pub const fn is_shutting_down(&self) -> bool {
        self.pending_power.is_some()
    }

    fn quiesce_after_workloads(&mut self, action: PowerAction) {
        if self.subsystems().all(|it| it.are_workloads_stopped()) {
            let now = self.now();
            self.extend_timeouts_after_pause(now);
            self.pending_power =
                Some((action, self.power_deadline().or(Some(now + POWER_TIMEOUT))));
            self.for_each_subsystem(|subsystem, _| subsystem.quiesce());
        }
    }

    /// Handles the power button like `poweroff --force`, because there is no way to ask for confirmation.
    #[cold]
    pub fn on_power_button(&mut self) {
        self.write_log(
            Level::Warn,
            "power",
            format_args!("the power button was pressed; powering off"),
        );
        self.request_power_action(PowerAction::PowerOff);
    }

    /// Extends the driver and power-off timeouts by any time for which the machine was paused.
    pub fn extend_timeouts_after_pause(&mut self, now: Instant) {
        if let Some(pause) = self.pauses.pause_since(now, &mut self.pause_cursor) {
            self.machine.on_pause(pause);
            if let Some((_, Some(at))) = &mut self.pending_power {
                pause.extend_deadline(at);
            }
        }
    }

    /// The deadline of the pending power action.
    pub fn power_deadline(&self) -> Option<Instant> {
        self.pending_power?.1
    }

    /// Performs the pending power action if it is due. On real hardware, this function then never returns.
    pub fn maybe_run_power_action(&mut self) -> bool {
        let Some((action, deadline)) = self.pending_power else {
            return false;
        };
        if deadline.is_none() {
            self.quiesce_after_workloads(action);
            return false;
        }
        let now = self.now();
        self.extend_timeouts_after_pause(now);
        let is_quiesced = self
            .subsystems()
            .all(|subsystem| subsystem.is_quiesced(self));
        if !is_quiesced && Some(now) < self.power_deadline() {
            return false;
        }
        self.pending_power = None;
        self.machine.power(action);
        true
    }
}

/// Waits for the entropy device, which is necessary only on a machine with neither RDRAND nor timing jitter.
fn wait_for_entropy(machine: &mut dyn Machine) -> SystemRng {
    let mut attempts = 0;
    while attempts < SEED_ATTEMPTS {
        if let Some(rng) = SystemRng::new(|source| machine.entropy(source)) {
            return rng;
        }
        machine.poll_devices(machine.now());
        attempts += u32::from(machine.are_devices_started());
    }
    panic!("no entropy source works; add a virtio-rng device or use a processor with RDRAND")
}

/// Builds a view and boxes it. This is a separate function to keep the large view out of the caller's stack frame.
#[inline(never)]
fn boxed_view<V: Default>(fill: impl FnOnce(&mut V)) -> Box<V> {
    let mut view = Box::default();
    fill(&mut view);
    view
}

#[cold]
fn absent<S>() -> ! {
    panic!(
        "{} is not created yet, or is already borrowed",
        type_name::<S>()
    )
}
