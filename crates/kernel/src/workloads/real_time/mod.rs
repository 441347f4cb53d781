//! Named real-time tasks: admission, and binding to their workloads.
//!
//! A real-time task gets a *budget* of processor time in each *period*, before a *deadline*. The cores' schedulers can
//! only keep that promise if a core is not overbooked, so each new or changed task must pass a schedulability analysis
//! (*admission*). The schedulers know a task only by its core and *slot* (an index); this module adds names.
//!
//! A task may run the jobs of a container, a virtual machine or a tenant, which is its `Client`. A *group* is a task
//! inside which other tasks run, and a *service* is a task that other tasks call (not a service of containers). A
//! task's group and service are its *partners*, and must be on the same core.
//!
//! Limits: `REAL_TIME_TASKS_MAX` tasks, and the last `DEADLINE_MISSES_MAX` misses.
//! Invariant: the tasks of each core pass every required check of the analysis.

mod commands;
mod reports;
mod reservations;
mod resources;

use super::containers::Containers;
use super::name::Name;
use super::vm::Guests;
use crate::storage::Storage;
use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry, uses};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use commands::TaskOptions;
use rayos_base::failure::Failure;
use rayos_base::limits::{CORES_MAX, THREADS_MAX};
use rayos_base::log::Level;
use rayos_base::measurement::MeasurementVisitor;
use rayos_base::metric::Usage;
use rayos_base::oneshot::Sender;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_realtime::analysis::{SchedulabilityCheck, SchedulabilityTest, analyze};
use rayos_realtime::spec::{PERIOD_MAX, RealTimeSpec, RealTimeWork, Resource, Strictness};
use rayos_realtime::task::{DeadlineMiss, RealTimeStatistics};
use rayos_realtime::{CORE_TASKS_MAX, RealTimeCores, TaskId};

uses!(RealTime: Storage, Containers, Guests);

pub(crate) const NO_CORE: &str = "no such core; see cpu";
const NO_TASK: &str = "no task has that name; see rt tasks";
const TOO_MANY: &str = "too many real-time tasks; see limits";
const RESERVE_PERCENT_DEFAULT: u64 = 10;
const RESERVE_PERCENT_MAX: u64 = 90;

limits! {
    /// The maximum number of real-time tasks on a node. Each task has its own thread.
    REAL_TIME_TASKS_MAX = 48;
    /// The number of recent deadline misses that are kept, with their causes.
    DEADLINE_MISSES_MAX = 64;
}

// Leave room for an idle thread and a worker per core, plus the kernel's other threads.
const _: () = assert!(REAL_TIME_TASKS_MAX + 2 * CORES_MAX + 16 <= THREADS_MAX);

pub(crate) const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS],
    limits: &[LIMITS, rayos_realtime::LIMITS],
    controllers: &[resources::CONTROLLER],
    ..SubsystemEntry::with_constructor(|_| {
        Box::new(RealTime {
            reserve_percent: RESERVE_PERCENT_DEFAULT,
            ..RealTime::default()
        })
    })
};

/// How often the control loop polls for deadline misses. If a late task had to wake the control loop, the task would be
/// delayed further.
const COLLECT_EVERY: Duration = Duration::from_millis(250);

counters! {
    /// Real-time admission and deadline counters.
    pub struct Counters: "rt" {
        /// New or changed tasks accepted by admission control.
        admitted,
        /// New or changed tasks rejected by admission control.
        refused,
        /// Deadlines that were missed.
        misses,
    }
}

/// The workload for which a task runs jobs. Workloads are identified by name, because their tenant changes when they
/// restart.
#[derive(Clone, PartialEq)]
enum Client {
    Tenant(Tenant),
    Container(Name),
    Guest(Name),
}

impl Client {
    fn tenant(&self, cx: &KernelContext) -> Option<Tenant> {
        match self {
            Self::Tenant(tenant) => Some(*tenant),
            Self::Guest(name) => cx.get::<Guests>().tenant_of(name),
            Self::Container(name) => {
                let container = cx
                    .get::<Containers>()
                    .table
                    .listed()
                    .find(|it| it.settings.name == *name)?;
                let tenant = container.tenant();
                (tenant != Tenant::KERNEL).then_some(tenant)
            }
        }
    }
}

struct NamedTask {
    name: Name,
    id: TaskId,
    spec: RealTimeSpec,
    /// The options with which the task was created.
    options: TaskOptions,
    tenant: Option<Tenant>,
    /// The number of misses that have already been added to the counters.
    misses: u64,
}

/// A deadline miss with copies of the task names, so that it can be shown after the tasks are deleted.
struct NamedMiss {
    miss: DeadlineMiss,
    task: Name,
    cause: &'static str,
    culprit: Name,
}

/// A run of `rt latency`.
struct Probe {
    task: TaskId,
    until: Instant,
    reply: Sender<RealTimeStatistics>,
}

#[derive(Default)]
pub(crate) struct RealTime {
    tasks: Vec<NamedTask>,
    is_isolated: [bool; CORES_MAX],
    /// CPU share reserved for ordinary threads on cores that are not isolated.
    reserve_percent: u64,
    misses: VecDeque<NamedMiss>,
    probe: Option<Probe>,
    collect_at: Instant,
    /// When the tasks are next compared with the reservations of Linux containers.
    reconcile_at: Instant,
    /// The sandboxes whose containers' reservations fit on no core.
    unserved: Vec<Name>,
    counters: Counters,
}

fn cores(cx: &KernelContext) -> Result<&'static dyn RealTimeCores, &'static str> {
    cx.machine
        .real_time()
        .ok_or("not available on a simulated machine")
}

pub(crate) fn online_cores(cx: &KernelContext) -> Vec<usize> {
    cx.cpu()
        .cores
        .iter()
        .filter(|it| it.is_online)
        .map(|it| it.index)
        .collect()
}

impl RealTime {
    fn named(&self, name: &str) -> Result<&NamedTask, &'static str> {
        self.tasks.iter().find(|it| it.name == *name).ok_or(NO_TASK)
    }

    fn is_probe(&self, id: TaskId) -> bool {
        self.probe.as_ref().is_some_and(|it| it.task == id)
    }

    fn on(&self, core: usize) -> impl Iterator<Item = &NamedTask> {
        self.tasks.iter().filter(move |it| it.id.core == core)
    }

    fn at(&self, core: usize, index: usize) -> Option<&NamedTask> {
        self.on(core).find(|it| it.id.index == index)
    }

    /// Deletes a task. Misses refer to tasks by slot, so they are collected before the slot is freed.
    fn delete(&mut self, id: TaskId, cores: &dyn RealTimeCores, cx: &mut KernelContext) {
        self.collect(cores, cx);
        cores.delete(id);
        self.collect_causes(id.core, cores);
        self.tasks.retain(|it| it.id != id);
        self.update_io_priorities(cx);
        if self.is_probe(id) {
            self.probe = None;
            // Stopping a load cannot fail.
            let _ = cores.load(None);
        }
    }

    fn update_tenants(&mut self, cores: &dyn RealTimeCores, cx: &mut KernelContext) {
        let mut has_changed = false;
        for task in &mut self.tasks {
            let tenant = task.options.client.as_ref().and_then(|it| it.tenant(cx));
            if task.tenant != tenant {
                task.tenant = tenant;
                cores.assign(task.id, tenant);
                has_changed = true;
            }
        }
        if has_changed {
            self.update_io_priorities(cx);
        }
    }

    fn update_io_priorities(&self, cx: &mut KernelContext) {
        // Exclude the kernel's tenant: it issues most requests, so prioritising it would have no effect. Exclude the
        // reservations of containers, or any user could overtake all disk requests for a small share of a core.
        let urgent = self
            .tasks
            .iter()
            .filter(|it| !it.options.is_reservation)
            .filter(|it| it.spec.has_budget() && it.tenant != Some(Tenant::KERNEL));
        cx.get_mut::<Storage>().queues.real_time_tenants =
            urgent.filter_map(|it| it.tenant).collect();
    }

    /// Fetches misses from the cores. Returns a task whose thread has ended, if there is one.
    fn collect(&mut self, cores: &dyn RealTimeCores, cx: &KernelContext) -> Option<TaskId> {
        let mut ended = None;
        for task in &mut self.tasks {
            let Some(RealTimeStatistics { misses, .. }) = cores.statistics(task.id) else {
                ended = Some(task.id);
                continue;
            };
            if task.misses == 0 && misses > 0 && task.spec.strictness == Strictness::Hard {
                let text = format_args!("hard task {} missed a deadline; see rt misses", task.name);
                cx.write_log(Level::Error, "rt", text);
            }
            self.counters.misses += misses - task.misses;
            task.misses = misses;
        }
        for core in 0..CORES_MAX {
            self.collect_causes(core, cores);
        }
        ended
    }

    fn collect_causes(&mut self, core: usize, cores: &dyn RealTimeCores) {
        for miss in core::iter::from_fn(|| cores.take_miss(core)).take(DEADLINE_MISSES_MAX) {
            let Some(task) = self.at(core, miss.task) else {
                continue;
            };

            let culprit = miss
                .culprit
                .or(task.spec.group)
                .and_then(|it| self.at(core, it));
            let cause = match culprit {
                None => "late timer",
                Some(it) if it.id == task.id => "overrun",
                Some(_) if miss.culprit.is_none() => "group throttled",
                Some(it)
                    if it.spec.resource.is_some() && it.spec.resource == task.spec.resource =>
                {
                    "blocked"
                }
                Some(_) => "preempted",
            };

            let culprit = Name::truncated(culprit.map_or("kernel", |it| &it.name));
            let task = task.name.clone();
            self.misses.truncate(DEADLINE_MISSES_MAX - 1);
            self.misses.push_front(NamedMiss {
                miss,
                task,
                cause,
                culprit,
            });
        }
    }

    #[inline(never)]
    fn step_tasks(&mut self, cores: &dyn RealTimeCores, cx: &mut KernelContext) {
        let now = cx.now();
        self.update_tenants(cores, cx);
        if let Some(probe) = &self.probe
            && (probe.until <= now || probe.reply.is_closed())
        {
            if let Some(statistics) = cores.statistics(probe.task) {
                probe.reply.send_replace(statistics);
            }
            self.delete(probe.task, cores, cx);
        }
        if self.collect_at <= now {
            self.collect_at = now + COLLECT_EVERY;
            if let Some(ended) = self.collect(cores, cx) {
                cx.write_log(
                    Level::Error,
                    "rt",
                    format_args!("stopped a task because its job failed"),
                );
                self.delete(ended, cores, cx);
            }
        }
    }

    /// Runs the schedulability analysis of a core, optionally with a new or changed task.
    fn checks(&self, core: usize, with: Option<(usize, RealTimeSpec)>) -> Vec<SchedulabilityCheck> {
        let others = self
            .on(core)
            .filter(|it| with.is_none_or(|(index, _)| index != it.id.index));
        let tasks: Vec<_> = others
            .map(|it| (it.id.index, it.spec))
            .chain(with)
            .collect();
        let percent = if self.is_isolated[core] {
            0
        } else {
            self.reserve_percent
        };
        analyze(&tasks, PERIOD_MAX / 100 * percent)
    }

    /// Returns the name of a test, and the name of the task or tasks that it covers.
    fn describe(&self, core: usize, test: SchedulabilityTest) -> (&'static str, &str) {
        let name = |index| self.at(core, index).map_or("the new task", |it| &it.name);
        match test {
            SchedulabilityTest::Utilization(group) => {
                ("utilization", group.map_or("deadline tasks", name))
            }
            SchedulabilityTest::Demand(group) => ("demand", group.map_or("deadline tasks", name)),
            SchedulabilityTest::Response(index) => ("response", name(index)),
            SchedulabilityTest::Reserve => ("response", "ordinary threads"),
        }
    }

    fn admit(&mut self, core: usize, with: Option<(usize, RealTimeSpec)>) -> Result<(), Failure> {
        let Some(check) = self
            .checks(core, with)
            .into_iter()
            .find(SchedulabilityCheck::blocks_admission)
        else {
            return Ok(());
        };
        self.counters.refused += 1;
        let (test, subject) = self.describe(core, check.test);
        let outcome = match check.needed {
            Some(needed) => {
                let excess = Duration::from_nanos(needed - check.available);
                alloc::format!("fails by {excess}")
            }
            None => "takes too many steps".into(),
        };
        Err(Failure::new(format_args!(
            "not schedulable on core {core}: the {test} test of {subject} {outcome}; see rt analyze"
        )))
    }

    /// Picks a core and slot, preferring isolated cores and trying core 0 last. If the task is schedulable nowhere,
    /// returns the first free slot.
    fn find_slot(
        &self,
        options: &TaskOptions,
        cx: &KernelContext,
    ) -> Result<(TaskId, RealTimeSpec), Failure> {
        let partner = |name: &Option<Name>, work, problem| {
            let Some(name) = name else {
                return Ok(None);
            };
            match self.named(name) {
                Ok(task) if task.spec.work == work => Ok(Some(task)),
                _ => Err(problem),
            }
        };
        let group = partner(
            &options.group,
            RealTimeWork::Group,
            "no such group; see rt tasks",
        )?;
        let service = partner(
            &options.service,
            RealTimeWork::Service,
            "no such service; see rt tasks",
        )?;

        let mut spec = options.spec;
        spec.group = group.map(|it| it.id.index);
        let contender = self
            .tasks
            .iter()
            .find(|it| spec.resource.is_some() && it.spec.resource == spec.resource);
        if let Some(service) = service {
            if spec.resource.is_some() {
                return Err("a task can have only one of --lock and --call".into());
            }
            spec.resource = Some(Resource::Service(service.id.index));
        }
        spec.check()?;

        // A task must run on the same core as its group, its service and the other users of its lock.
        let bound_to = group.or(service).or(contender).map(|it| it.id.core);
        if let Some(bound) = bound_to
            && let Some(wanted) = options.core
            && bound != wanted
        {
            return Err("its group, service or lock is on another core".into());
        }
        let mut cores = online_cores(cx);
        if let Some(only) = bound_to.or(options.core) {
            cores.retain(|core| *core == only);
        }
        if cores.is_empty() {
            return Err(NO_CORE.into());
        }

        if self.tasks.len() >= REAL_TIME_TASKS_MAX {
            return Err(TOO_MANY.into());
        }
        let of_kind = |is_isolated| {
            cores
                .iter()
                .rev()
                .filter(move |core| self.is_isolated[**core] == is_isolated)
        };
        let mut slots = of_kind(true).chain(of_kind(false)).filter_map(|&core| {
            let index = (0..CORE_TASKS_MAX).find(|index| self.at(core, *index).is_none())?;
            Some(TaskId { core, index })
        });
        let fits = |id: &TaskId| {
            let checks = self.checks(id.core, Some((id.index, spec)));
            !checks.iter().any(SchedulabilityCheck::blocks_admission)
        };
        let id = slots.clone().find(fits).or_else(|| slots.next());
        Ok((id.ok_or(TOO_MANY)?, spec))
    }

    fn create(
        &mut self,
        name: Name,
        options: TaskOptions,
        cx: &mut KernelContext,
    ) -> Result<TaskId, Failure> {
        if self.named(&name).is_ok() {
            return Err(format_args!("task {name} already exists").into());
        }
        let slot = self.find_slot(&options, cx);
        if slot.is_err() {
            self.counters.refused += 1;
        }
        let (id, spec) = slot?;
        self.admit(id.core, Some((id.index, spec)))?;
        let cores = cores(cx)?;
        cores.create(id, &name, spec)?;
        self.counters.admitted += 1;
        self.tasks.push(NamedTask {
            name,
            id,
            spec,
            options,
            tenant: None,
            misses: 0,
        });
        self.update_tenants(cores, cx);
        Ok(id)
    }
}

impl Subsystem for RealTime {
    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        for sandbox in &self.unserved {
            visit(
                "rt status",
                format_args!(
                    "no core has room for the --cpu-rt-runtime of the containers in {sandbox}"
                ),
            );
        }
    }

    fn step(&mut self, cx: &mut KernelContext) {
        if self.reconcile_at <= cx.now() {
            self.reconcile_reservations(cx);
        }
        if !self.tasks.is_empty()
            && let Ok(cores) = cores(cx)
        {
            self.step_tasks(cores, cx);
        }
    }

    fn next_deadline(&self, _: &KernelContext) -> Option<Instant> {
        if self.tasks.is_empty() {
            return None;
        }
        match &self.probe {
            Some(probe) => Some(self.collect_at.min(probe.until)),
            None => Some(self.collect_at),
        }
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }

    fn visit_usages(&self, _: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        let fullest = self
            .tasks
            .iter()
            .map(|it| self.on(it.id.core).count())
            .max();
        visit(&usage!(REAL_TIME_TASKS_MAX, used: self.tasks.len()));
        visit(&usage!(CORE_TASKS_MAX, used: fullest.unwrap_or(0)));
        visit(&usage!(DEADLINE_MISSES_MAX, used: self.misses.len()).evicting());
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        if self.counters != Counters::default() {
            self.counters.visit(&[], visit);
        }
    }
}
