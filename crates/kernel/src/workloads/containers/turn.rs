//! The turn in a tick: brings programs in, lets them run, and serves them.

use super::container::{Body, Container, Slice, State};
use super::links::Outside;
use super::loader::Loader;
use super::program::{Instance, Program, SLICE, Trouble, end_slices, set_alone};
use super::secrets::Secrets;
use super::{CONTAINERS_MAX, Containers};
use crate::net::network::Network;
use crate::security::Security;
use crate::storage::Storage;
use crate::subsystem::{Around, Subsystem};
use crate::workloads::compiler::Compiler;
use crate::workloads::name::Name;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::evidence::EvidenceQueue;
use rayos_base::job::Order;
use rayos_base::log::Level;
use rayos_base::measurement::{Value, Visit, hand_out};
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_wasi::{Start, World};

/// What a program can keep in files, beside its memory.
const FILE_BYTES: usize = 1 << 20;
/// Slices stay short for so long after two jobs have wanted a core at once.
const CROWDED: Duration = Duration::from_millis(100);
/// When it is tried again to find a core.
const CORE_AGAIN: Duration = Duration::from_millis(1);

impl Containers {
    /// Does a container wait for its program, and nobody brings one? Key, compiler and saved networks come first.
    fn is_loader_wanted(&self, around: &Around) -> bool {
        let is_wanted = self.loader.is_none() && self.all.iter().any(|it| it.lacks_program());
        is_wanted
            && around.machine.are_devices_started()
            && !self.secrets.key.is_pending()
            && around.get::<Compiler>().is_settled()
    }

    /// Brings the programs that containers wait for, one after the other.
    fn load(&mut self, around: &mut Around) {
        let now = around.now();
        if self.is_loader_wanted(around) {
            let mut all = self.all.iter();
            let Some(first) = all.find(|it| it.lacks_program()) else {
                return;
            };
            let digest = first.settings.digest;
            let mut users = self.all.iter().filter(|it| it.settings.digest == digest);
            if let Some(program) = users.find_map(|it| it.program.clone()) {
                return self.on_loaded(now, digest, &Ok(program));
            }
            // The scheduler removes its images by itself, and would leave their code behind.
            let key = self
                .secrets
                .key
                .key()
                .unwrap_or_default()
                .filter(|_| !first.settings.is_scheduled);
            self.loader = Some(Loader::new(
                digest,
                around,
                key,
                self.load_budget_bytes(around),
            ));
        }
        let result = self
            .loader
            .as_mut()
            .and_then(|loader| Some((loader.digest, loader.step(around)?)));
        if let Some((digest, mut result)) = result {
            self.loader = None;
            if let Ok(Some(code)) = result.as_ref().map(Program::code) {
                let measured = around.get_mut::<Security>().measure_program(now, &code);
                result = measured.map_err(Trouble::from).and(result);
            }
            self.on_loaded(now, digest, &result);
        }
    }

    fn on_loaded(&mut self, now: Instant, digest: Digest, result: &Result<Program, Trouble>) {
        for container in &mut self.all {
            if container.settings.digest != digest || !container.lacks_program() {
                continue;
            }
            match result {
                Ok(program) => container.program = Some(program.clone()),
                Err(trouble) => container.begin(now, Err(trouble.clone())),
            }
        }
    }

    /// Starts those that have their program, and again those that have waited long enough.
    fn start_programs(&mut self, around: &mut Around) {
        let now = around.now();
        for index in 0..self.all.len() {
            if !self.all[index].take_start(now) {
                continue;
            }
            if self.all[index].checked.is_none() {
                self.all[index].volumes = self.volumes_of(&self.all[index].settings);
                let joined = self.join_tenant(index, around);
                if let Err(why) = joined.and_then(|()| self.all[index].check_rights(around)) {
                    self.all[index].begin(now, Err(why));
                    continue;
                }
            }
            let container = &mut self.all[index];
            match self.volumes.open_all(now, &container.volumes) {
                Some(Ok(mounts)) => container.mounts = mounts,
                Some(Err(why)) => {
                    container.begin(now, Err(why));
                    continue;
                }
                None => {
                    container.due = None;
                    continue;
                }
            }
            let instance = self.prepare(index, around);
            self.counters.started +=
                u64::from(instance.is_ok() && self.all[index].prober.is_none());
            self.all[index].begin(now, instance);
        }
    }

    /// Gives a container all that its program needs.
    fn prepare(&mut self, index: usize, around: &mut Around) -> Result<Box<Instance>, Trouble> {
        let program = self.all[index].program.clone();
        let program = program.ok_or("its program is missing")?;
        let free = self.free_bytes(program.is_compiled()) + self.all[index].reserved_bytes;
        let container = &mut self.all[index];
        let settings = &container.settings;
        let least = program.footprint().limit_min(program.memory_bytes());
        container.reserved_bytes = settings.fit(least, free)?;
        self.restraint.admit(container, around)?;
        let in_heap = if program.is_compiled() {
            0
        } else {
            program.memory_bytes()
        };
        if around.spare_bytes() <= in_heap {
            return Err("the node is short of memory; see mem".into());
        }
        let instance = instance(around, container, &program, &self.secrets)?;
        container.open_ports(around.now(), around.get_mut(), &mut self.ports)?;
        Ok(instance)
    }

    /// Takes back what cores have run.
    fn take_slices(&mut self, now: Instant, evidence: &mut EvidenceQueue) {
        for container in &mut self.all {
            let Body::Away(answer) = &container.body else {
                continue;
            };
            match answer.take() {
                None => continue,
                Some(Ok(mut slice)) => {
                    self.volumes.take_back(slice.instance.world_mut());
                    let exchange = &mut slice.instance.world_mut().exchange;
                    self.counters.requests_answered += core::mem::take(&mut exchange.answered);
                    self.counters.requests_failed += core::mem::take(&mut exchange.failed);
                    let pause = container.watch_slice(now, &mut slice, evidence);
                    container.on_slice(now, slice, self.restraint.halvings);
                    container.throttled_until = container.throttled_until.max(now + pause);
                }
                Some(Err(_)) => {
                    container.body = Body::Gone;
                    self.volumes.reload(now, &container.mounts);
                    let why = format_args!("the engine failed; this is an error of RayOS");
                    container.end(now, State::Failed, why);
                }
            }
            self.counters.slices += 1;
        }
    }

    /// Serves the connections of those that are here.
    fn exchange(&mut self, around: &mut Around) {
        let now = around.now();
        let (all, ports, volumes) = (&mut self.all, &self.ports, &mut self.volumes);
        around.with(|network: &mut Network, around| {
            all.iter_mut()
                .for_each(|it| it.accept_neighbours(now, network));
            let handlers = &mut *around.handlers;
            network.with_open_streams(now, ports, |streams| {
                for container in all {
                    let Container {
                        settings,
                        links,
                        body,
                        due,
                        state,
                        probes,
                        ..
                    } = container;
                    match body {
                        Body::Away(_) => links.has_piped = false,
                        Body::Here(instance) if matches!(state, State::Running | State::Paused) => {
                            // Others wait until it has said that it is ready.
                            let ports = (&settings.ports[..], probes.is_ready());
                            let mut outside = Outside {
                                now,
                                streams,
                                handlers,
                            };
                            if links.exchange(instance, ports, &mut outside) {
                                *due = Some(now);
                            }
                        }
                        Body::Here(instance) => {
                            links.end(Some(instance), streams);
                            volumes.release(instance.world_mut());
                            *body = Body::Gone;
                        }
                        Body::Gone => links.end(None, streams),
                    }
                }
            });
        });
    }

    /// Has those run whose time has come.
    fn start_slices(&mut self, around: &mut Around) {
        let now = around.now();
        // Another one is the first each time, lest it keep a volume from the others.
        let count = self.all.len();
        self.turn = (self.turn + 1) % count.max(1);
        let mut has_urgent = false;
        for offset in 0..count {
            let container = &mut self.all[(self.turn + offset) % count];
            container.maybe_end_forbidden(around);
            let Some(mut instance) = container.take_due(now) else {
                continue;
            };
            if !around.jobs.has_room() {
                container.body = Body::Here(instance);
                container.due = Some(now + CORE_AGAIN);
                continue;
            }
            container.lacks_volume = !self.volumes.lend(instance.world_mut());
            if container.lacks_volume {
                container.body = Body::Here(instance);
                continue;
            }
            instance.world_mut().wall = around.clock;
            instance.world_mut().files.bytes_max = container.disk_bytes_max(around);
            let order = Order {
                tenant: container.tenant(),
                priority: (!container.is_busy()).into(),
                ..Order::usual(SLICE)
            };
            has_urgent |= order.priority > 0;
            let answer = around.start_job(order, move || {
                let begun = instance.world_mut().now();
                let turn = instance.run();
                let took = instance.world_mut().now().since(begun);
                Slice {
                    instance,
                    turn,
                    took,
                }
            });
            container.body = answer.map_or(Body::Gone, Body::Away);
        }
        let is_away = |it: &Container| it.is_busy() && matches!(it.body, Body::Away(_));
        if has_urgent && self.all.iter().any(is_away) {
            end_slices();
        }
    }

    /// Keeps what programs have written, and wakes those that wait for it.
    fn keep_volumes(&mut self, around: &mut Around) {
        let now = around.now();
        let (all, volumes) = (&self.all, &mut self.volumes);
        let is_used = |name: &Name| {
            let mut alive = all.iter().filter(|it| it.state.is_alive());
            alive.any(|it| it.volumes.iter().any(|(used, _)| used == name))
        };
        let is_news = around.with(|storage: &mut Storage, around| {
            volumes.step(now, &mut storage.files, is_used, &mut |name, why| {
                let text = format_args!("volume {name}: {why}");
                around.note(Level::Warn, "containers", text);
            })
        });
        if is_news {
            let users = self.all.iter_mut();
            users
                .filter(|it| !it.volumes.is_empty())
                .filter(|it| matches!(it.state, State::Starting | State::Running))
                .for_each(|it| it.due = Some(now));
        }
    }

    /// Says what has become of those that have ended, and closes the ports of those that stay so.
    fn tell(&mut self, around: &mut Around) {
        for container in self
            .all
            .iter_mut()
            .filter(|it| it.is_news && it.prober.is_none())
        {
            container.is_news = false;
            if !container.state.is_alive() {
                self.memory.is_changed = true;
                container.reserved_bytes = 0;
                container.close_ports(around.now(), around.get_mut(), &mut self.ports);
            }
            if container.is_discarded {
                self.counters.refused += 1;
                continue;
            }
            let has_failed = !matches!(container.ending.as_str(), "exited" | "stopped");
            self.counters.failed += u64::from(has_failed);
            let level = if has_failed { Level::Warn } else { Level::Info };
            let (name, why) = (&container.settings.name, &container.ending);
            around.note(level, "containers", format_args!("{name}: {why}"));
        }
        self.all.retain(|it| !it.is_discarded);
    }
}

/// A program with a fresh world around it.
fn instance(
    around: &mut Around,
    container: &Container,
    program: &Program,
    secrets: &Secrets,
) -> Result<Box<Instance>, Trouble> {
    let settings = &container.settings;
    let mut environment = settings.variables();
    let ports = settings.listeners().count();
    if ports > 0 {
        environment.push(format!("LISTEN_FDS={ports}"));
    }
    let mut arguments = Vec::from([settings.owner().to_string()]);
    arguments.extend(settings.arguments.iter().cloned());
    let mut world = World::new(Start {
        arguments,
        environment,
        ports,
        file_bytes: if settings.disk_bytes == Some(0) {
            0
        } else {
            FILE_BYTES
        },
        mounts: container.mounts.clone(),
        seed: around.seed(),
        clock: around.machine.watch(),
        wall: around.clock,
    });
    secrets.hand_over(&settings.secrets, &mut world)?;
    let instance = match settings.is_handler {
        true => program.serve(world, container.memory_bytes_max()),
        false => program.start(world, container.memory_bytes_max()),
    };
    instance.map(Box::new)
}

impl Subsystem for Containers {
    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        if matches!(self.secrets.key.key(), Ok(Some(key)) if key.is_zero()) {
            let text = format_args!(
                "the disk key is all zeros; boot with disk-key= and store new secrets"
            );
            visit("containers secrets", text);
        }
    }

    fn step(&mut self, around: &mut Around) {
        self.remember(around);
        if !self.secrets.all.is_empty() || around.boot().config.compiler.is_some() {
            self.secrets.key.begin(around);
        }
        self.secrets.key.step(around);
        self.release_tenants(around);
        self.take_slices(around.now(), &mut around.evidence);
        self.keep_volumes(around);
        if self.all.is_empty() && self.migration.is_none() {
            return;
        }
        self.probe(around.now());
        self.exchange(around);
        self.dial(around);
        self.load(around);
        self.start_programs(around);
        self.migrate(around);
        self.start_slices(around);
        self.tell(around);
        self.collect_probes();
    }

    /// By now, all jobs of this tick are ordered.
    fn send(&mut self, around: &mut Around) {
        if self.all.is_empty() {
            return;
        }
        let needs_short = |it: &Container| {
            it.lacks_volume || (it.settings.cpu_percent < 100 && matches!(it.body, Body::Away(_)))
        };
        let is_throttled = self.restraint.halvings > 0;
        if is_throttled || around.jobs.pending() > 1 || self.all.iter().any(needs_short) {
            self.crowded_until = around.now() + CROWDED;
        }
        set_alone(around.now() >= self.crowded_until);
    }

    fn next_deadline(&self, around: &Around) -> Option<Instant> {
        if self.is_loader_wanted(around)
            || self.secrets.key.is_due()
            || (self.memory.is_due() && !self.is_remembered(around))
        {
            return Some(Instant::ZERO);
        }
        let loader = self.loader.as_ref().and_then(Loader::next_deadline);
        let own = self.all.iter().filter_map(|it| it.next_deadline());
        own.chain(loader).chain(self.volumes.next_deadline()).min()
    }

    fn is_at_rest(&self, _: &Around) -> bool {
        self.all.is_empty() && self.migration.is_none() && self.loader.is_none()
    }

    fn is_settled(&self, around: &Around) -> bool {
        self.is_remembered(around) && self.volumes.are_saved()
    }

    fn settle(&mut self) {
        self.volumes.settle();
    }

    fn reserved_bytes(&self) -> u64 {
        self.free_bytes(false) as u64
    }

    fn visit_usages(&self, _: &Around, visit: &mut dyn FnMut(&Usage)) {
        visit(&usage!(
            CONTAINERS_MAX, used: self.listed().count(), high_water: self.high_water,
            refused: self.too_many
        ));
        visit(&self.images.usage());
        visit(&self.volumes.usage());
        visit(&self.secrets.usage());
        self.pod_usages().iter().for_each(visit);
    }

    fn visit_measurements(&self, _: &Around, visit: &mut Visit<'_>) {
        self.counters.visit(&[], visit);
        for container in self.listed() {
            let labels = [("container", container.settings.name.as_str())];
            hand_out(
                &labels,
                visit,
                &[
                    (
                        "container_busy",
                        "Time that cores have run a container's program.",
                        Value::Spent(container.busy),
                    ),
                    (
                        "container_network_bytes",
                        "Bytes that a container has sent and received.",
                        Value::Count(container.links.meter.bytes),
                    ),
                    (
                        "container_memory_bytes",
                        "Memory of a container's program.",
                        Value::Level(container.memory_bytes as u64),
                    ),
                ],
            );
        }
    }
}
