//! Gives WebAssembly programs their slices on the worker cores.

use super::process::{SliceResult, Stage, WasmProcess};
use super::program::{SLICE, SliceOutcome, end_slices, set_alone};
use crate::subsystem::KernelContext;
use crate::workloads::containers::{Container, Containers};
use core::mem::{replace, take};
use rayos_base::evidence::{EvidenceQueue, Suspect, SuspectAction};
use rayos_base::job::JobOptions;
use rayos_base::time::{Duration, Instant};
use rayos_reconciler::{Exit, Outcome, State};

/// Slices are long while one program has the worker cores to itself, and short while jobs compete for the cores. After
/// the competition has ended, slices stay short for this long.
const CONTENTION_HOLD: Duration = Duration::from_millis(100);
/// Retry interval while the job queue is full.
const JOB_RETRY_INTERVAL: Duration = Duration::from_millis(1);
/// The exit code of a program that traps. Like Wasmtime, this uses 128 + SIGABRT.
const TRAP_EXIT_CODE: u8 = 134;
const ENGINE_FAILED: &str = "the WebAssembly engine failed";

/// Decides which programs run next, and for how long.
#[derive(Default)]
pub(crate) struct SliceScheduler {
    /// Round-robin cursor: the container that runs first in this tick.
    round_robin: usize,
    /// Slices are shortened until this time.
    contended_until: Instant,
    /// Whether a program waits for a volume, or runs with a CPU limit below one core.
    needs_short_slices: bool,
}

impl SliceScheduler {
    /// Starts a slice for each program that is due.
    pub(crate) fn start(&mut self, all: &mut [Container], cx: &mut KernelContext) {
        // A volume is lent to one program at a time, for one slice. Begin with a different container in each tick, so
        // that the same container does not always get a shared volume first.
        let count = all.len();
        self.round_robin = (self.round_robin + 1) % count.max(1);
        self.needs_short_slices = false;
        let mut has_urgent = false;
        let mut has_cpu_bound = false;

        for offset in 0..count {
            let container = &mut all[(self.round_robin + offset) % count];
            if container.is_asleep() {
                continue;
            }
            container.with_process(|process: &mut WasmProcess, container| {
                has_urgent |= process.maybe_start_slice(container, cx) && !process.is_cpu_bound();

                let is_on_worker = matches!(process.stage, Stage::OnWorker(_));
                let percent = container.settings.spec.resources.cpu_percent();
                has_cpu_bound |= is_on_worker && process.is_cpu_bound();
                self.needs_short_slices |= matches!(process.stage, Stage::LacksVolume(_))
                    || (is_on_worker && percent.is_some_and(|it| it < 100));
            });
        }

        if has_urgent && has_cpu_bound {
            end_slices();
        }
    }

    pub(crate) fn choose_length(&mut self, is_throttled: bool, cx: &KernelContext) {
        if is_throttled || cx.jobs.pending_count() > 1 || self.needs_short_slices {
            self.contended_until = cx.now() + CONTENTION_HOLD;
        }
        set_alone(cx.now() >= self.contended_until);
    }
}

impl Containers {
    /// Takes the instances back whose slices have ended.
    pub(in crate::workloads::containers) fn collect_slices(&mut self, cx: &mut KernelContext) {
        for container in self.table.all.iter_mut().filter(|it| !it.is_asleep()) {
            container.with_process(|process: &mut WasmProcess, container| {
                let Stage::OnWorker(receiver) = &process.stage else {
                    return;
                };
                let Some(result) = receiver.try_recv() else {
                    return;
                };
                self.counters.slices += 1;
                let Ok(mut slice) = result else {
                    return process.on_instance_lost();
                };

                let wasi = slice.instance.wasi_mut();
                process.mounts.take_back(wasi);
                self.counters.requests_answered += take(&mut wasi.exchange.answered);
                self.counters.requests_failed += take(&mut wasi.exchange.failed);
                for request in take(&mut wasi.exchange.served) {
                    let name = container.settings.name.as_str();
                    cx.spans
                        .record_served("handler", "container", name, &request);
                }

                let now = cx.now();
                let pause = process.inspect_slice(now, container, &mut slice, &mut cx.evidence);
                process.on_slice_finished(now, container, slice, self.throttle.halvings);
                process.throttled_until = process.throttled_until.max(now + pause);
            });
        }
    }
}

impl WasmProcess {
    /// Returns whether a slice has begun.
    fn maybe_start_slice(&mut self, container: &Container, cx: &mut KernelContext) -> bool {
        let now = cx.now();
        let is_due = container.state() == State::Running
            && !container.lifecycle.is_frozen()
            && self.next_slice().is_some_and(|due| due <= now);
        let mut instance = match replace(&mut self.stage, Stage::Syncing) {
            Stage::Idle(instance) | Stage::LacksVolume(instance) if is_due => instance,
            stage => {
                self.stage = stage;
                return false;
            }
        };

        if !cx.jobs.has_capacity() {
            self.stage = Stage::Idle(instance);
            self.due = Some(now + JOB_RETRY_INTERVAL);
            return false;
        }
        if !self.mounts.maybe_lend(instance.wasi_mut()) {
            self.stage = Stage::LacksVolume(instance);
            return false;
        }

        instance.wasi_mut().wall = cx.clock;
        instance.wasi_mut().files.bytes_max = container.disk_bytes_max(cx);
        let order = JobOptions {
            tenant: container.tenant(),
            priority: if self.is_cpu_bound() { 0 } else { 1 },
            ..JobOptions::normal(SLICE)
        };
        let receiver = cx.start_job(order, move || {
            let started = instance.wasi_mut().now();
            let outcome = instance.run_slice();
            let elapsed = instance.wasi_mut().now().since(started);
            SliceResult {
                instance,
                outcome,
                elapsed,
            }
        });
        match receiver {
            Ok(receiver) => self.stage = Stage::OnWorker(receiver),
            Err(_) => self.on_instance_lost(),
        }
        true
    }

    fn on_instance_lost(&mut self) {
        let why = format_args!("{ENGINE_FAILED}; this is a bug in RayOS");
        self.exit = Some(Exit::failed(why));
        self.stage = Stage::Ended(None);
        self.mounts.abandon(ENGINE_FAILED);
    }

    /// Reports any suspicious actions from a time slice. Returns how long the program must pause to stay within
    /// `cpu_cap`.
    fn inspect_slice(
        &mut self,
        now: Instant,
        container: &mut Container,
        slice: &mut SliceResult,
        evidence: &mut EvidenceQueue,
    ) -> Duration {
        let wasi = slice.instance.wasi_mut();
        container.behaviour.clock_reads += core::mem::take(&mut wasi.clock_reads);

        let mut report = |action| {
            evidence.push(
                now,
                Suspect::Container(container.settings.name.clone()),
                action,
            );
        };
        if wasi.forbidden_calls > 0 {
            report(SuspectAction::ForbiddenCalls(core::mem::take(
                &mut wasi.forbidden_calls,
            )));
        }
        if wasi.bad_buffers > 0 {
            report(SuspectAction::BadBuffers(core::mem::take(
                &mut wasi.bad_buffers,
            )));
        }

        let since = now.since(self.slice_ended);
        self.slice_ended = now;
        let cpu_time = match &slice.outcome {
            SliceOutcome::MemoryTrap(_) => {
                report(SuspectAction::MemoryTrap);
                slice.elapsed
            }
            // The program has blocked with a timeout that has already expired, so it runs again at once. A program that
            // does this in a loop keeps a core busy, although each slice is very short. So count the whole time since
            // its previous slice ended as CPU time, up to the length of one slice.
            SliceOutcome::Blocked(Some(until)) if *until <= now => {
                slice.elapsed.max(since.min(SLICE))
            }
            _ => slice.elapsed,
        };
        container.behaviour.cpu_time = container.behaviour.cpu_time.saturating_add(cpu_time);

        match container.behaviour.cpu_cap {
            Some(cap) => Duration::from_nanos(cpu_time.as_nanos() * (100 - cap) / cap),
            None => Duration::ZERO,
        }
    }

    /// Takes the instance back after a slice, and schedules the next slice. `halvings` says how often an overloaded
    /// node halves each container's share of the CPU: with 2, the container gets a quarter of its usual share.
    fn on_slice_finished(
        &mut self,
        now: Instant,
        container: &mut Container,
        slice: SliceResult,
        halvings: u32,
    ) {
        let SliceResult {
            instance,
            outcome,
            elapsed,
        } = slice;

        container.busy = container.busy.saturating_add(elapsed);
        container.memory_bytes = instance.memory_bytes();
        self.has_blocked |= matches!(outcome, SliceOutcome::Blocked(_));
        self.burst = match outcome {
            SliceOutcome::Preempted => self.burst.saturating_add(elapsed),
            SliceOutcome::Blocked(Some(until)) if until <= now => {
                self.burst.saturating_add(elapsed)
            }
            _ => Duration::ZERO,
        };
        self.stage = Stage::Idle(instance);

        let has_output = !container.clients.holds_output() && self.maybe_take_output(container);

        // A container limited to less than a whole core pauses after each slice.
        let resources = &container.settings.spec.resources;
        let percent = resources.cpu_percent().unwrap_or(100).min(100);
        let share = (percent >> halvings).max(1);
        let pause = Duration::from_nanos(elapsed.as_nanos() * (100 - share) / share);
        self.throttled_until = now + pause;

        match outcome {
            SliceOutcome::Preempted => self.due = Some(now),
            SliceOutcome::Blocked(_) if has_output => self.due = Some(now),
            SliceOutcome::Blocked(until) => self.due = until,
            SliceOutcome::Exited(0) => self.exit = Some(Exit::with_code(0)),
            SliceOutcome::Exited(code) => {
                let low_code = u8::try_from(code).unwrap_or(u8::MAX);
                let why = format_args!("exit code {code}");
                self.exit = Some(Exit::new(Outcome::Failed, Some(low_code), why));
            }
            SliceOutcome::MemoryTrap(error) | SliceOutcome::Failed(error) => {
                self.exit = Some(Exit::new(Outcome::Failed, Some(TRAP_EXIT_CODE), error));
            }
        }
    }
}
