//! Admission: finds a core on which a task breaks no guarantee.

use super::options::TaskOptions;
use super::{NamedTask, REAL_TIME_TASKS_MAX, RealTime, cores};
use crate::subsystem::Around;
use crate::workloads::name::Name;
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::time::Duration;
use rayos_realtime::analysis::{Check, Test, analyze};
use rayos_realtime::spec::{PERIOD_MAX, Resource, Spec, Work};
use rayos_realtime::{CORE_TASKS_MAX, TaskId};

pub const NO_CORE: &str = "no such core; see cpu";

pub fn online(around: &Around) -> Vec<usize> {
    around
        .cpu()
        .cores
        .iter()
        .filter(|it| it.is_online)
        .map(|it| it.index)
        .collect()
}

impl RealTime {
    /// The analysis of a core, perhaps with a new or changed task.
    pub(super) fn checks(&self, core: usize, with: Option<(usize, Spec)>) -> Vec<Check> {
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

    /// The name of a test, and whom it is about.
    pub(super) fn describe(&self, core: usize, test: Test) -> (&'static str, &str) {
        let name = |index| self.at(core, index).map_or("the new task", |it| &it.name);
        match test {
            Test::Utilization(group) => ("utilization", group.map_or("deadline tasks", name)),
            Test::Demand(group) => ("demand", group.map_or("deadline tasks", name)),
            Test::Response(index) => ("response", name(index)),
            Test::Reserve => ("response", "ordinary threads"),
        }
    }

    pub(super) fn admit(
        &mut self,
        core: usize,
        with: Option<(usize, Spec)>,
    ) -> Result<(), Failure> {
        let Some(check) = self.checks(core, with).into_iter().find(Check::refuses) else {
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

    /// The first place where the task fits, else the first that was tried. Isolated cores come first, core 0 last.
    pub(super) fn place(
        &self,
        options: &TaskOptions,
        around: &Around,
    ) -> Result<(TaskId, Spec), Failure> {
        let partner = |name: &Option<Name>, work, problem| {
            let find = |name| {
                self.named(name)
                    .ok()
                    .filter(|it| it.spec.work == work)
                    .ok_or(problem)
            };
            name.as_deref().map(find).transpose()
        };
        let group = partner(&options.group, Work::Group, "no such group; see rt tasks")?;
        let service = partner(
            &options.service,
            Work::Service,
            "no such service; see rt tasks",
        )?;
        let mut spec = options.spec;
        spec.group = group.map(|it| it.id.index);
        let rival = self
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
        let bound_to = group.or(service).or(rival).map(|it| it.id.core);
        if bound_to
            .zip(options.core)
            .is_some_and(|(bound, wanted)| bound != wanted)
        {
            return Err("its group, service or lock is on another core".into());
        }
        let mut cores = online(around);
        cores.retain(|core| bound_to.or(options.core).is_none_or(|it| it == *core));
        cores.first().ok_or(NO_CORE)?;
        let of_kind = |is_isolated| {
            cores
                .iter()
                .rev()
                .filter(move |core| self.is_isolated[**core] == is_isolated)
        };
        let mut places = of_kind(true).chain(of_kind(false)).filter_map(|&core| {
            let index = (0..CORE_TASKS_MAX).find(|index| self.at(core, *index).is_none())?;
            (self.tasks.len() < REAL_TIME_TASKS_MAX).then_some(TaskId { core, index })
        });
        let fits = |id: &TaskId| {
            !self
                .checks(id.core, Some((id.index, spec)))
                .iter()
                .any(Check::refuses)
        };
        let id = places.clone().find(fits).or_else(|| places.next());
        Ok((id.ok_or("too many real-time tasks; see limits")?, spec))
    }

    pub(super) fn create(
        &mut self,
        name: Name,
        options: TaskOptions,
        around: &mut Around,
    ) -> Result<TaskId, Failure> {
        if self.named(&name).is_ok() {
            return Err(Failure::new(format_args!("task {name} already exists")));
        }
        let (id, spec) = self
            .place(&options, around)
            .inspect_err(|_| self.counters.refused += 1)?;
        self.admit(id.core, Some((id.index, spec)))?;
        let cores = cores(around)?;
        cores.create(id, &name, spec)?;
        self.tasks.push(NamedTask {
            name,
            id,
            spec,
            client: options.client,
            tenant: None,
            misses: 0,
        });
        self.follow_clients(cores, around);
        Ok(id)
    }
}
