//! The subsystem's tick: starts containers, and serves their processes.
//!
//! A tick must never block. So slow work, such as loading a program, is polled in later ticks. `step_container` does
//! everything that one container needs, and `wakeup.rs` decides which containers need it.

use super::container::{Role, UnreportedExit};
use super::runtime::{Host, Process};
use super::secrets::{self, Secret};
use super::{CONTAINERS_MAX, Containers, Lookup, images, wasm};
use crate::cluster::timeline;
use crate::security::Security;
use crate::subsystem::{HeapReserve, KernelContext, SavedSettings, Subsystem};
use crate::workloads::vm::Guests;
use rayos_base::log::Level;
use rayos_base::measurement::{MeasurementVisitor, Value, emit};
use rayos_base::metric::Usage;
use rayos_base::time::Instant;
use rayos_reconciler::Wait;

/// The keys under which the containers' states and log IDs are saved across reboots.
const RUNS_LIST: &str = "container-runs";
const LOG_NUMBERS_LIST: &str = "container-logs";

impl Containers {
    /// Advances one container. Returns `false` if it was a temporary one, and has been removed.
    fn step_container(&mut self, index: usize, cx: &mut KernelContext) -> bool {
        let now = cx.now();
        self.counters.steps += 1;
        self.open_log(index, cx);

        self.table.stop_if_orphaned(index, now);
        self.table.all[index].end_if_rights_lost(cx);
        let is_shutting_down = cx.get::<Guests>().is_shutting_down();
        self.counters.probes_failed += self.table.step_probes(index, now, is_shutting_down);

        // The step after an exit closes the connections of the process.
        while let Some(Some(exit)) = self.with_host(index, |it, host| it.step(host, cx)) {
            self.table.all[index].end(now, exit);
        }
        self.table.all[index].report_mining(now, &mut cx.evidence);

        // A right may have been revoked while the start waited for its volumes.
        self.advance_start(index, cx);
        self.table.all[index].end_if_rights_lost(cx);

        self.report_exit(index, cx);
        self.table.all[index].maybe_sleep(now);
        !self.table.maybe_collect(index)
    }

    /// Calls `work` with the process of a container, if the container has one.
    fn with_host<R>(
        &mut self,
        index: usize,
        work: impl FnOnce(&mut dyn Process, &mut Host<'_>) -> R,
    ) -> Option<R> {
        let mut process = self.table.all[index].process.take()?;
        let result = work(&mut *process, &mut Host { node: self, index });
        self.table.all[index].process = Some(process);
        Some(result)
    }

    /// Takes a start as far as it can go now.
    fn advance_start(&mut self, index: usize, cx: &mut KernelContext) {
        let now = cx.now();
        let lifecycle = &mut self.table.all[index].lifecycle;
        lifecycle.advance(now);
        match lifecycle.wait() {
            None => return,
            Some(Wait::Runtime) => {}
            Some(_) => self.update_wait(index, cx),
        }

        let lifecycle = &self.table.all[index].lifecycle;
        if lifecycle.is_frozen() || lifecycle.wait() != Some(&Wait::Runtime) {
            return;
        }
        let result = match self.with_host(index, |it, host| it.poll_start(host, cx)) {
            None | Some(Ok(false)) => return,
            Some(Ok(true)) => Ok(()),
            Some(Err(error)) => Err(error),
        };

        let container = &mut self.table.all[index];
        if result.is_ok() && container.is_listed() {
            self.counters.started += 1;
        }
        container.finish_start(now, result);
    }

    /// Finds out what a start waits for, and creates its process once that is only the runtime.
    fn update_wait(&mut self, index: usize, cx: &KernelContext) {
        let container = &mut self.table.all[index];
        let settings = &container.settings;
        // A command gets an error at once if the image or a secret is missing.
        let may_block = container.starter.is_none() && settings.parent.is_none();
        let lacks_image = container.program.is_none() && !self.programs.contains(&settings.digest);
        let mut secrets = settings.spec.mounts.secrets.iter();
        let missing_secret = secrets.find(|it| !cx.config.current().contains::<Secret>(&it.name));

        let wait = match (&container.program, missing_secret) {
            _ if may_block && lacks_image => Wait::Image(settings.image.clone()),
            (_, Some(secret)) if may_block => Wait::Secret(secret.name.as_str().into()),
            (None, _) => Wait::Program,
            _ if !container.is_released() => Wait::PreviousProcess,
            (Some(program), _) => {
                container.process = Some(program.clone().create_process());
                Wait::Runtime
            }
        };

        let was_blocked = container.lifecycle.is_blocked();
        container.lifecycle.wait_for(wait);
        self.table.is_dirty |= was_blocked != container.lifecycle.is_blocked();
    }

    /// Records an exit, and closes the ports of a container that will not restart.
    fn report_exit(&mut self, index: usize, cx: &mut KernelContext) {
        let container = &mut self.table.all[index];
        let Some(unreported) = container.unreported_exit.take() else {
            return;
        };
        // The peers of the container, and the commands that wait for its end, may have had their turn in this tick.
        cx.request_tick();

        if !container.is_alive() {
            self.table.is_dirty |= container.is_listed() && !container.settings.is_scheduled();
            container.reserved_bytes = 0;
            container.close_ports(cx.now(), cx.get_mut(), &mut self.network.ports);
        }

        let is_refused_exec = container.settings.parent.is_some() && !container.lifecycle.has_run();
        match container.role {
            Role::Probe(_) => return,
            // The container stays in the table until `containers run` removes it together with its service. Otherwise
            // the reconciler would add it again.
            _ if unreported == UnreportedExit::Refused || is_refused_exec => {
                self.counters.refused += 1;
                return;
            }
            Role::Placeholder => {}
            Role::Own => {
                container.log_exit(cx);
                if let Some(event) = container.exit_event(cx.config.current().node()) {
                    timeline::record(cx, event);
                }
            }
        }

        // `Guests` logs the end of a virtual machine.
        if !container.is_listed() {
            return;
        }
        let Some(exit) = container.lifecycle.last_exit() else {
            return;
        };
        let has_failed = exit.is_failure() && !container.is_placeholder();
        self.failed_runs += u64::from(has_failed);

        // If a container of a Docker client (a retained one) ends for good with an error code, that code is just a
        // result for the client. So it is not counted or logged as a failure.
        let is_result = container.settings.is_retained && !container.is_alive();
        let level = if has_failed && !is_result {
            self.counters.failed += 1;
            Level::Warn
        } else {
            Level::Info
        };
        let name = &container.settings.name;
        cx.write_log(level, "containers", format_args!("{name}: {}", exit.reason));
    }
}

impl HeapReserve for Containers {
    fn reserved_bytes(&self) -> u64 {
        let for_calls = wasm::process::call_heap_bytes(&self.table.all);
        self.free_bytes(false).max(for_calls) as u64
    }
}

impl Subsystem for Containers {
    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        self.volumes.visit_warnings(visit);
        self.compiler.visit_warnings(visit);
        for container in self.table.listed() {
            container.visit_warnings(visit);
        }
        if let Some(warning) = &self.replicator.warning {
            visit("containers", format_args!("{warning}"));
        }
    }

    fn step(&mut self, cx: &mut KernelContext) {
        self.programs.step(cx);
        if self.table.is_dirty {
            self.table.is_dirty = false;
            cx.is_unsaved = true;
        }

        // A slice borrows the volumes of its program, so they have their turn between two slices.
        self.tenants.release_unused(cx);
        self.collect_slices(cx);
        self.volumes.step(&self.table, cx);
        cx.get_mut::<Guests>().pressure.program_bytes = self.unallocated_bytes();
        self.network.has_pipe_activity = false;
        if self.is_idle(cx) {
            return;
        }

        if self.table.has_frozen {
            self.table.apply_fences(cx);
        }
        self.table.sandboxes.step(cx);
        self.accept_redirected(cx);
        self.wake_all_on_change(cx);

        // A step may add the temporary container of a probe, which then has its turn in this tick too.
        let mut index = 0;
        let now = cx.now();
        while let Some(container) = self.table.all.get_mut(index) {
            if !container.take_turn(now) || self.step_container(index, cx) {
                index += 1;
            }
        }

        self.loader.step(&mut self.table, cx);
        if let Some(migration) = &mut self.migration {
            migration.step(&mut self.table, cx);
        }
        self.slices.start(&mut self.table.all, cx);
        cx.get_mut::<Security>().accounts.revoke_unused();
    }

    fn save(&self, saved: &mut SavedSettings) {
        saved.put_list(RUNS_LIST, self.table.saved_runs());
        saved.put_list(LOG_NUMBERS_LIST, self.table.saved_log_numbers());
    }

    fn restore(&mut self, _: &mut KernelContext, saved: &SavedSettings) {
        self.table.restore_runs(&saved.list(RUNS_LIST));
        self.table
            .restore_log_numbers(&saved.list(LOG_NUMBERS_LIST));
    }

    /// Chooses the slice length, now that all of this tick's jobs have been submitted.
    fn send(&mut self, cx: &mut KernelContext) {
        if !self.table.all.is_empty() {
            self.slices.choose_length(self.throttle.halvings > 0, cx);
        }
        self.store_logs(cx);
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        if self.loader.is_due(&self.table, cx)
            || self.table.is_dirty
            || self.network.has_pipe_activity
        {
            return Some(Instant::ZERO);
        }
        let own = self.table.all.iter().filter_map(|it| it.next_deadline());
        own.chain(self.volumes.next_deadline())
            .chain(self.table.sandboxes.next_deadline())
            .chain(self.logs.next_deadline())
            .min()
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        self.table.all.is_empty()
            && self.table.sandboxes.is_empty()
            && self.migration.is_none()
            && self.loader.is_idle()
            && self.volumes.is_idle()
            && self.logs.next_deadline().is_none()
    }

    fn stop_workloads(&mut self, cx: &KernelContext) {
        self.table.order_shutdown(cx.config.current());
    }

    fn is_quiesced(&self, _: &KernelContext) -> bool {
        !self.table.is_dirty && self.volumes.are_saved() && self.logs.is_quiesced()
    }

    fn quiesce(&mut self) {
        self.volumes.freeze();
        self.logs.quiesce();
    }

    fn visit_usages(&self, cx: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        visit(&usage!(
            CONTAINERS_MAX, used: self.table.listed().count(), high_water: self.table.high_water,
            refused: self.table.too_many
        ));
        visit(&images::usage(cx.config.current()));
        visit(&self.volumes.usage());
        visit(&secrets::usage(cx.config.current()));
        visit(&self.table.pod_usage());
    }

    fn visit_measurements(&self, cx: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        super::volumes::catalog::visit_fill_levels(cx, visit);
        self.counters.visit(&[], visit);

        for container in self.table.listed() {
            let labels = [("container", container.settings.name.as_str())];
            let streak = container.lifecycle.restart_streak(cx.now());
            if streak > 0 {
                let help = "Restarts of a container since it last ran for a minute.";
                emit(
                    &labels,
                    visit,
                    &[(
                        "container_restart_streak",
                        help,
                        Value::Gauge(streak.into()),
                    )],
                );
            }

            emit(
                &labels,
                visit,
                &[
                    (
                        "container_busy",
                        "Time that cores have run a container's program.",
                        Value::TimeCounter(container.busy),
                    ),
                    (
                        "container_network_bytes",
                        "Bytes that a container has sent and received.",
                        Value::Counter(container.network.meter.bytes),
                    ),
                    (
                        "container_memory_bytes",
                        "Memory of a container's program.",
                        Value::Gauge(container.memory_bytes as u64),
                    ),
                ],
            );
        }
    }
}
