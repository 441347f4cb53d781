//! Admission: finds a core on which a task breaks no guarantee.

use super::options::TaskOptions;
use super::{NamedTask, REAL_TIME_TASKS_MAX, RealTime, cores};
use crate::subsystem::KernelContext;
use crate::workloads::name::Name;
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::time::Duration;
use rayos_realtime::analysis::{SchedulabilityCheck, SchedulabilityTest, analyze};
use rayos_realtime::spec::{PERIOD_MAX, RealTimeSpec, RealTimeWork, Resource};
use rayos_realtime::{CORE_TASKS_MAX, TaskId};

pub const NO_CORE: &str = "no such core; see cpu";

pub fn online(cx: &KernelContext) -> Vec<usize> {
    cx.cpu()
        .cores
        .iter()
        .filter(|it| it.is_online)
        .map(|it| it.index)
        .collect()
}

impl RealTime {
    /// Runs the schedulability analysis of a core, optionally with a new or changed task.
    pub(super) fn checks(
        &self,
        core: usize,
        with: Option<(usize, RealTimeSpec)>,
    ) -> Vec<SchedulabilityCheck> {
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

    /// The name and the subject of a test.
    pub(super) fn describe(&self, core: usize, test: SchedulabilityTest) -> (&'static str, &str) {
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

    pub(super) fn admit(
        &mut self,
        core: usize,
        with: Option<(usize, RealTimeSpec)>,
    ) -> Result<(), Failure> {
        let Some(check) = self
            .checks(core, with)
            .into_iter()
            .find(SchedulabilityCheck::blocks_admission)
        else {
            self.counters.admitted += u64::from(with.is_some());
            return Ok(());
        };
        self.counters.refused += 1;
        let (test, subject) = self.describe(core, check.test);
        let outcome = check
            .needed
            .map_or("takes too many steps".into(), |needed| {
                alloc::format!(
                    "fails by {}",
                    Duration::from_nanos(needed - check.available)
                )
            });
        Err(Failure::new(format_args!(
            "not schedulable on core {core}: the {test} test of {subject} {outcome}; see rt analyze"
        )))
    }

    /// The first slot where the task fits, or else the first candidate. Isolated cores come first, core 0 last.
    pub(super) fn find_slot(
        &self,
        options: &TaskOptions,
        cx: &KernelContext,
    ) -> Result<(TaskId, RealTimeSpec), Failure> {
        let partner = |name: &Option<Name>, work, problem| {
            let find = |name| {
                self.named(name)
                    .ok()
                    .filter(|it| it.spec.work == work)
                    .ok_or(problem)
            };
            name.as_deref().map(find).transpose()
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
        if let Some(service) = service
            && spec
                .resource
                .replace(Resource::Service(service.id.index))
                .is_some()
        {
            return Err("a task can have only one of --lock and --call".into());
        }
        spec.check()?;
        let bound_to = group.or(service).or(contender).map(|it| it.id.core);
        if bound_to
            .zip(options.core)
            .is_some_and(|(bound, wanted)| bound != wanted)
        {
            return Err("its group, service or lock is on another core".into());
        }
        let mut cores = online(cx);
        cores.retain(|core| bound_to.or(options.core).is_none_or(|it| it == *core));
        cores.first().ok_or(NO_CORE)?;
        let of_kind = |is_isolated| {
            cores
                .iter()
                .rev()
                .filter(move |core| self.is_isolated[**core] == is_isolated)
        };
        let mut slots = of_kind(true).chain(of_kind(false)).filter_map(|&core| {
            let index = (0..CORE_TASKS_MAX).find(|index| self.at(core, *index).is_none())?;
            (self.tasks.len() < REAL_TIME_TASKS_MAX).then_some(TaskId { core, index })
        });
        let fits = |id: &TaskId| {
            !self
                .checks(id.core, Some((id.index, spec)))
                .iter()
                .any(SchedulabilityCheck::blocks_admission)
        };
        let id = slots.clone().find(fits).or_else(|| slots.next());
        Ok((id.ok_or("too many real-time tasks; see limits")?, spec))
    }

    pub(super) fn create(
        &mut self,
        name: Name,
        options: TaskOptions,
        cx: &mut KernelContext,
    ) -> Result<TaskId, Failure> {
        if self.named(&name).is_ok() {
            return Err(format_args!("task {name} already exists").into());
        }
        let (id, spec) = self
            .find_slot(&options, cx)
            .inspect_err(|_| self.counters.refused += 1)?;
        self.admit(id.core, Some((id.index, spec)))?;
        let cores = cores(cx)?;
        cores.create(id, &name, spec)?;
        self.tasks.push(NamedTask {
            name,
            id,
            spec,
            client: options.client,
            tenant: None,
            misses: 0,
        });
        self.update_tenants(cores, cx);
        Ok(id)
    }
}
