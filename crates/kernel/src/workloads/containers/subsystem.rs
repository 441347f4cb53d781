//! The subsystem's tick: loads programs, runs them and serves their I/O.
//!
//! A *tick* is one pass of the kernel's control loop, which must never block. So each container is a state machine that
//! `step` advances a little, and slow work, such as loading a program, is polled in later ticks.
//!
//! A WebAssembly program runs in *slices*, which are short jobs on worker cores. During a slice, the job owns the
//! program's instance and its volumes, so the tick can serve a program's connections only between slices. A Linux
//! container runs in a virtual machine instead, and the tick only exchanges messages with it.

use super::container::{Container, InstanceSlot, SliceResult, State};
use super::linux::LinuxState;
use super::network::ContainerNetwork;
use super::network::links::LinkIo;
use super::secrets::{self, Secret};
use super::wasm::program::{Instance, Program, ProgramError, SLICE, end_slices, set_alone};
use super::wasm::sizing::ProgramShape;
use super::{CONTAINERS_MAX, Containers, Lookup, images, volumes};
use crate::cluster::timeline;
use crate::net::network::Network;
use crate::security::Security;
use crate::security::accounts::generate_secret;
use crate::storage::bundle;
use crate::subsystem::{HeapReserve, KernelContext, SavedSettings, Subsystem};
use crate::workloads::vm::Guests;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use rayos_base::evidence::EvidenceQueue;
use rayos_base::fixed::Text;
use rayos_base::job::JobOptions;
use rayos_base::log::Level;
use rayos_base::measurement::{MeasurementVisitor, Value, emit};
use rayos_base::metric::Usage;
use rayos_base::span::SpanRecorder;
use rayos_base::time::{Duration, Instant};
use rayos_boot::BundledFile;
use rayos_ip::forwarding::GATEWAY;
use rayos_wasi::{ARGUMENT_BYTES_MAX, WasiConfig, WasiContext};

/// The maximum total size of the files that a WebAssembly program keeps in memory, outside its volumes. They do not
/// count towards the program's memory limit.
const FILE_BYTES: usize = 1 << 20;
/// Slices are long while one program has the worker cores to itself, and short while jobs compete for the cores. After
/// the competition has ended, slices stay short for this long.
const CONTENTION_HOLD: Duration = Duration::from_millis(100);
/// Retry interval while the job queue is full.
const JOB_RETRY_INTERVAL: Duration = Duration::from_millis(1);
/// The keys under which the containers' states and log IDs are saved across reboots.
const RUNS_LIST: &str = "container-runs";
const LOG_NUMBERS_LIST: &str = "container-logs";

impl Containers {
    /// Makes a starting container wait while its image or one of its secrets is missing. A container whose start a
    /// command is waiting for is skipped, so that the start fails and the command gets the error.
    fn update_waiting(&mut self, cx: &KernelContext) {
        let starting = self
            .table
            .all
            .iter_mut()
            .filter(|it| it.state == State::Starting);
        for container in starting.filter(|it| it.starter.is_none() && it.settings.parent.is_none())
        {
            let settings = &container.settings;
            let config = cx.config.current();
            let missing =
                if container.program.is_none() && !self.programs.contains(&settings.digest) {
                    Some(("image", settings.image.as_str()))
                } else {
                    let mut secrets = settings.spec.mounts.secrets.iter();
                    let secret = secrets.find(|it| !config.contains::<Secret>(&it.name));
                    secret.map(|it| ("secret", it.name.as_str()))
                };

            if let Some((kind, name)) = missing {
                container.exit_reason = Text::format(format_args!("waiting for the {kind} {name}"));
            } else if container.is_waiting {
                container.exit_reason = Text::new();
            }
            if container.is_waiting != missing.is_some() {
                container.is_waiting = missing.is_some();
                self.table.is_dirty = true;
            }
        }
    }

    /// Starts containers whose program is loaded, and restarts those whose backoff has expired.
    fn start_programs(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        for index in 0..self.table.all.len() {
            if !self.table.all[index].prepare_start(now) {
                continue;
            }
            if let Some(instance) = self.prepare(index, cx).transpose() {
                let container = &mut self.table.all[index];
                if instance.is_ok() && container.prober.is_none() {
                    self.counters.started += 1;
                }
                container.finish_start(now, instance);
            }
        }
    }

    /// Reserves memory, creates the instance and opens the ports. Returns `None` while the container's volumes are
    /// being mounted or its virtual machine is booting.
    fn prepare(
        &mut self,
        index: usize,
        cx: &mut KernelContext,
    ) -> Result<Option<Box<Instance>>, ProgramError> {
        let table = &mut self.table;
        if matches!(
            table.all[index].linux,
            LinuxState::Starting { .. } | LinuxState::Arriving(_)
        ) {
            return table.all[index].poll_linux_start(cx);
        }

        // Wait until the virtual machine of the container's previous run has ended the container's processes and
        // released its disks. Until then, those processes may still write to the container's volumes.
        if table.all[index].member.strong_count() > 0 {
            table.all[index].due = None;
            return Ok(None);
        }

        if table.all[index].checked.is_none() {
            table.all[index].volumes = table.volumes_of(&table.all[index].settings);
            self.leases.assign_tenant(&mut table.all, index, cx)?;
            table.all[index].check_rights(cx)?;
        }

        let container = &mut table.all[index];
        if !container.is_linux() {
            let are_mounted = self.volumes.open_all(container, cx)?;
            if !are_mounted {
                container.due = None;
                return Ok(None);
            }
        }

        let program = container.program.clone().ok_or("its program is missing")?;
        let free = self.free_bytes(program.is_compiled()) + self.table.all[index].reserved_bytes;
        let container = &mut self.table.all[index];
        let settings = &container.settings;
        let min_bytes = program
            .footprint()
            .required_limit(program.initial_memory_bytes());
        let shape = ProgramShape {
            size_bytes: self.programs.size(&settings.digest).unwrap_or(0) as usize,
            initial_memory_bytes: min_bytes,
            is_component: program.is_component(),
            is_http_handler: program.is_http_handler(),
        };

        let is_linux = program.linux_image().is_some();
        settings.check_image_kind(is_linux).map_err(|it| it.text)?;
        container.reserved_bytes = match program.linux_image() {
            None if settings.spec.process.is_handler && settings.spec.process.is_interactive => {
                return Err(
                    "the input of a --handler is its request; leave out --interactive".into(),
                );
            }
            None => {
                settings.memory_limit(min_bytes, shape.default_memory_bytes().unwrap_or(0), free)?
            }
            Some(_) if settings.parent.is_some() => 0,
            Some(_) if settings.memory_bytes().is_some_and(|it| it < min_bytes) => {
                return Err(format!(
                    "a Linux container needs at least {} MiB; raise mem_limit or --memory",
                    min_bytes >> 20
                ));
            }
            Some(_) => {
                let bytes = settings.linux_reserved_bytes();
                settings.check_free_memory(bytes, free)?;
                bytes
            }
        };

        self.throttle.admit(container, cx)?;
        let in_heap = if program.is_compiled() {
            0
        } else {
            program.initial_memory_bytes()
        };
        if cx.spare_heap_bytes() <= in_heap {
            return Err("the node is short of memory; see mem".into());
        }

        let instance = instance(cx, container, &program)?;
        container.open_ports(cx.now(), cx.get_mut(), &mut self.network.ports)?;
        match program.linux_image() {
            Some(image) => self.table.start_linux(index, image, instance, cx),
            None => Ok(Some(instance)),
        }
    }

    /// Applies a changed memory limit to each running Linux container. If the node cannot reserve the memory for the
    /// new limit, a later call tries again.
    fn update_memory_limits(&mut self) {
        for index in 0..self.table.all.len() {
            if !self.table.all[index].has_outdated_limit {
                continue;
            }
            let free = self.free_bytes(true);
            let container = &mut self.table.all[index];
            let bytes = container.settings.linux_reserved_bytes();
            let fits = bytes <= free + container.reserved_bytes;
            if fits && container.linux.maybe_limit_memory(&container.settings) {
                container.reserved_bytes = bytes;
                container.has_outdated_limit = false;
            }
        }
    }

    /// Collects finished slices from the worker cores.
    fn take_slices(
        &mut self,
        now: Instant,
        evidence: &mut EvidenceQueue,
        spans: &mut SpanRecorder,
    ) {
        for container in &mut self.table.all {
            let InstanceSlot::OnWorker(receiver) = &container.instance else {
                continue;
            };
            match receiver.try_recv() {
                None => continue,
                Some(Ok(mut slice)) => {
                    volumes::take_back(&container.mounts, slice.instance.wasi_mut());
                    let exchange = &mut slice.instance.wasi_mut().exchange;
                    self.counters.requests_answered += core::mem::take(&mut exchange.answered);
                    self.counters.requests_failed += core::mem::take(&mut exchange.failed);
                    for request in core::mem::take(&mut exchange.served) {
                        let name = container.settings.name.as_str();
                        spans.record_served("handler", "container", name, &request);
                    }
                    let pause = container.inspect_slice(now, &mut slice, evidence);
                    container.on_slice_finished(now, slice, self.throttle.halvings);
                    container.throttled_until = container.throttled_until.max(now + pause);
                }
                Some(Err(_)) => {
                    container.instance = InstanceSlot::Empty;
                    volumes::abandon(&container.mounts, "the WebAssembly engine failed");
                    let why = format_args!("the WebAssembly engine failed; this is a bug in RayOS");
                    container.on_program_ended(now, State::Failed, why);
                }
            }
            self.counters.slices += 1;
        }
    }
}

impl ContainerNetwork {
    /// Serves the connections of all containers that are between slices.
    fn exchange(&self, all: &mut [Container], cx: &mut KernelContext) {
        let now = cx.now();
        cx.with(|network: &mut Network, cx| {
            for container in all.iter_mut() {
                container.accept_from_virtual_network(now, network);
                container.accept_proxied(now, network, &self.ports);
            }

            let handlers = &mut *cx.handlers;
            network.with_streams_from(now, Some(GATEWAY.into()), &self.ports, |streams| {
                for container in all {
                    if let Some(address) = container.routed_address() {
                        container.serve_splices(address, streams);
                        continue;
                    }
                    let is_serving = container.is_serving();
                    let is_accepting = container.is_accepting();
                    let links = &mut container.links;
                    match &mut container.instance {
                        InstanceSlot::OnWorker(_) => links.has_pipe_activity = false,
                        InstanceSlot::Idle(instance) if is_serving => {
                            let ports = container.settings.direct_ports();
                            let mut io = LinkIo {
                                now,
                                streams,
                                handlers,
                            };
                            if links.transfer_all(instance, ports, is_accepting, &mut io) {
                                container.due = Some(now);
                            }
                        }
                        InstanceSlot::Idle(instance) => {
                            links.close_all(Some(instance), streams);
                            volumes::release(&container.mounts, instance.wasi_mut());
                            container.instance = InstanceSlot::Empty;
                        }
                        InstanceSlot::Empty => links.close_all(None, streams),
                    }
                }
            });
        });
    }
}

/// Decides which programs run next, and for how long.
#[derive(Default)]
pub(super) struct SliceScheduler {
    /// Round-robin cursor: the container that runs first in this tick.
    round_robin: usize,
    /// Slices are shortened until this time.
    contended_until: Instant,
}

impl SliceScheduler {
    /// Starts a slice for each container that is due.
    fn start_slices(&mut self, all: &mut [Container], cx: &mut KernelContext) {
        let now = cx.now();
        // A volume is lent to one program at a time, for one slice. Begin with a different container in each tick, so
        // that the same container does not always get a shared volume first.
        let count = all.len();
        self.round_robin = (self.round_robin + 1) % count.max(1);
        let mut has_urgent = false;
        for offset in 0..count {
            let container = &mut all[(self.round_robin + offset) % count];
            container.end_if_rights_lost(cx);

            let Some(mut instance) = container.take_due_instance(now) else {
                continue;
            };
            if !cx.jobs.has_capacity() {
                container.instance = InstanceSlot::Idle(instance);
                container.due = Some(now + JOB_RETRY_INTERVAL);
                continue;
            }

            let are_lent = volumes::lend(&container.mounts, instance.wasi_mut());
            container.lacks_volume = !are_lent;
            if container.lacks_volume {
                container.instance = InstanceSlot::Idle(instance);
                continue;
            }

            instance.wasi_mut().wall = cx.clock;
            instance.wasi_mut().files.bytes_max = container.disk_bytes_max(cx);
            let order = JobOptions {
                tenant: container.tenant(),
                priority: if container.is_cpu_bound() { 0 } else { 1 },
                ..JobOptions::normal(SLICE)
            };
            has_urgent |= order.priority > 0;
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
            container.instance = receiver.map_or(InstanceSlot::Empty, InstanceSlot::OnWorker);
        }

        let is_on_worker =
            |it: &Container| it.is_cpu_bound() && matches!(it.instance, InstanceSlot::OnWorker(_));
        if has_urgent && all.iter().any(is_on_worker) {
            end_slices();
        }
    }

    fn choose_length(&mut self, all: &[Container], is_throttled: bool, cx: &KernelContext) {
        if all.is_empty() {
            return;
        }
        let needs_short = |it: &Container| {
            let percent = it.settings.spec.resources.cpu_percent();
            let is_limited = percent.is_some_and(|percent| percent < 100);
            it.lacks_volume || (is_limited && matches!(it.instance, InstanceSlot::OnWorker(_)))
        };
        if is_throttled || cx.jobs.pending_count() > 1 || all.iter().any(needs_short) {
            self.contended_until = cx.now() + CONTENTION_HOLD;
        }
        set_alone(cx.now() >= self.contended_until);
    }
}

impl Containers {
    /// Logs exits, and closes the ports of containers that will not restart.
    fn report_exits(&mut self, cx: &mut KernelContext) {
        for container in self
            .table
            .all
            .iter_mut()
            .filter(|it| it.has_unreported_exit && it.prober.is_none())
        {
            container.has_unreported_exit = false;
            if !container.state.is_alive() {
                if !container.settings.is_scheduled() {
                    self.table.is_dirty = true;
                }
                container.reserved_bytes = 0;
                container.close_ports(cx.now(), cx.get_mut(), &mut self.network.ports);
            }

            let is_refused_exec = container.settings.parent.is_some() && !container.has_run;
            if container.is_discarded || is_refused_exec {
                self.counters.refused += 1;
                // Leave the container in the table: `containers run`, whose start has failed, removes the container
                // together with its service. If only the container were removed here, the reconciler, which creates a
                // container for each service, would add it again.
                container.is_discarded = false;
                continue;
            }

            if container.ended_as == Some(State::Failed) {
                self.failed_runs += 1;
            }
            container.log_exit(cx);
            if let Some(event) = container.exit_event(cx.config.current().node()) {
                timeline::record(cx, event);
            }
            container.was_killed = false;

            // If a container of a Docker client (a retained one) ends for good with an error code, that code is just a
            // result for the client. So it is not counted or logged as a failure.
            let is_job = container.settings.is_retained && !container.state.is_alive();
            let has_failed = container.ended_as == Some(State::Failed) && !is_job;
            if has_failed {
                self.counters.failed += 1;
            }
            let level = if has_failed { Level::Warn } else { Level::Info };
            let name = &container.settings.name;
            let why = &container.exit_reason;
            cx.write_log(level, "containers", format_args!("{name}: {why}"));
        }
    }
}

/// Creates an instance with a fresh WASI context.
fn instance(
    cx: &mut KernelContext,
    container: &mut Container,
    program: &Program,
) -> Result<Box<Instance>, ProgramError> {
    let mut environment = if container.settings.needs_credential() {
        container.issue_credential(&generate_secret(cx), cx)
    } else {
        Vec::new()
    };
    let settings = &container.settings;
    environment.extend_from_slice(&settings.spec.process.environment);

    let ports = settings.listening_ports().count();
    if ports > 0 && !container.is_linux() {
        environment.push(format!("LISTEN_FDS={ports}"));
    }

    let mut arguments = Vec::from([settings.owner().to_string()]);
    arguments.extend(settings.spec.process.arguments.iter().cloned());
    let mut wasi = WasiContext::new(WasiConfig {
        arguments,
        environment,
        ports,
        file_bytes: if settings.spec.resources.disk_bytes == Some(0) {
            0
        } else {
            FILE_BYTES
        },
        mounts: container.mount_points(),
        seed: cx.random_bytes(),
        clock: cx.machine.clock_handle(),
        wall: cx.clock,
    });

    wasi.connections.ports = settings.listening_ports().collect();
    wasi.is_input_open = settings.spec.process.is_interactive;
    wasi.store = container.store_access();
    let mounts = &settings.spec.mounts;
    secrets::inject(cx.config.current(), &mounts.secrets, &mut wasi)?;

    let instance = if settings.spec.process.is_handler {
        program.instantiate_http_handler(wasi, container.memory_bytes_max())
    } else {
        program.instantiate(wasi, container.memory_bytes_max())
    };
    instance.map(Box::new)
}

impl HeapReserve for Containers {
    fn reserved_bytes(&self) -> u64 {
        // When a WebAssembly component calls the host, Wasmtime copies the arguments to the heap without checking
        // whether there is room. So keep enough heap free for those copies while any component runs.
        let mut alive = self.table.all.iter().filter(|it| it.state.is_alive());
        let has_component = alive.any(|it| it.program.as_ref().is_some_and(Program::is_component));
        let argument_bytes = if has_component {
            2 * ARGUMENT_BYTES_MAX
        } else {
            0
        };
        self.free_bytes(false).max(argument_bytes) as u64
    }
}

impl Subsystem for Containers {
    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        self.volumes.visit_warnings(visit);
        self.loader.visit_warnings(visit);
        for container in self.table.listed() {
            let name = &container.settings.name;
            let is_over = container.state == State::Stopped
                || (container.settings.is_retained && !container.state.is_alive());
            if container.is_oom_killed && !is_over {
                let (cause, remedy) = match container.settings.spec.resources.memory_bytes {
                    Some(_) => ("has reached its memory limit", "raise"),
                    None => ("could not get more memory", "reserve some with"),
                };
                visit(
                    "containers",
                    format_args!(
                        "{name} {cause}, and a process was killed; {remedy} mem_limit or --memory"
                    ),
                );
            }

            if container.state != State::Running {
                continue;
            }

            let faults = container.network_faults();
            if faults.has_lost_lease {
                visit(
                    "containers",
                    format_args!(
                        "no DHCP server renews the address of {name}; fix it with the label rayos.lan-ip"
                    ),
                );
            }
            if faults.has_silent_share {
                visit(
                    "project shared list",
                    format_args!("a file server of {name} does not answer"),
                );
            }
            if container.is_silent() {
                visit(
                    "vm list",
                    format_args!("the virtual machine of {name} does not answer"),
                );
            } else if let Some(probe) = container.probes.0.iter().find(|it| it.is_unhealthy()) {
                visit(
                    "containers health",
                    format_args!("{name} is unhealthy: {}", probe.error),
                );
            }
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

        let has_programs = self.programs.needed().next().is_some();
        if has_programs && bundle::trusted_digest(cx, BundledFile::Compiler).is_some() {
            self.disk_key.begin(cx);
        }
        self.disk_key.step(cx);

        self.leases.release_unused(cx);
        self.take_slices(cx.now(), &mut cx.evidence, &mut cx.spans);
        let leased = self.table.machines.leased_volumes();
        self.volumes.step(&mut self.table.all, &leased, cx);
        cx.get_mut::<Guests>().pressure.program_bytes = self.unallocated_bytes();
        if self.is_idle(cx) {
            return;
        }

        self.open_logs(cx);
        self.update_waiting(cx);
        self.update_memory_limits();

        let table = &mut self.table;
        table.apply_fences(cx);
        self.counters.probes_failed +=
            table.step_probes(cx.now(), cx.get::<Guests>().is_shutting_down());
        table.stop_orphaned_execs(cx.now());
        table.step_linux(self.throttle.halvings, cx);
        for container in &mut table.all {
            container.exchange_stdio(cx.now());
        }

        self.network.route(&mut table.all, &mut self.counters, cx);
        self.network
            .accept_for_peers(&mut table.all, &mut self.counters, cx);
        self.network.exchange(&mut table.all, cx);
        self.network.serve_dns_sessions(&mut table.all, cx);
        self.network.dial(&mut table.all, &mut self.counters, cx);

        self.loader.step(table, &self.disk_key, cx);
        self.start_programs(cx);
        self.migration.step(&mut self.table, cx);
        if let Some(migration) = &mut self.machine_migration {
            migration.step(&mut self.table, cx);
        }
        self.slices.start_slices(&mut self.table.all, cx);

        self.report_exits(cx);
        self.table.collect_probes();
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
        let is_throttled = self.throttle.halvings > 0;
        self.slices.choose_length(&self.table.all, is_throttled, cx);
        self.store_logs(cx);
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        if self.loader.is_due(&self.table, &self.disk_key, cx)
            || self.disk_key.is_due()
            || self.table.is_dirty
        {
            return Some(Instant::ZERO);
        }
        let own = self.table.all.iter().filter_map(|it| it.next_deadline());
        own.chain(self.volumes.next_deadline())
            .chain(self.table.machines.next_deadline())
            .chain(self.logs.next_deadline())
            .min()
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        self.table.all.is_empty()
            && self.table.machines.is_empty()
            && self.migration.is_empty()
            && self.machine_migration.is_none()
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
            let streak = container.restart_streak(cx.now());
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
                        Value::Counter(container.links.meter.bytes),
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
