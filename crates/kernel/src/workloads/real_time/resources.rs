//! The configuration of real-time tasks, isolated cores and the CPU reserve.

use super::commands::{TASK_SPECS, TaskOptions, parse_name};
use super::{
    Lookup, NO_CORE, NamedTask, REAL_TIME_TASKS_MAX, RESERVE_PERCENT_DEFAULT, RESERVE_PERCENT_MAX,
    RealTime, TOO_MANY, cores, online_cores,
};
use crate::subsystem::{Controller, Failure, KernelContext, number_in};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::limits::CORES_MAX;
use rayos_base::sorted::SortedSet;
use rayos_config::{Configuration, Kind, OptionMap, Resource, ResourceError, Schema};
use rayos_realtime::spec;
use serde::{Deserialize, Serialize};

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct CoresConfig {
    pub isolate: SortedSet<u8>,
    pub reserve: Option<u64>,
}

impl Resource for CoresConfig {
    const KIND: Kind = Kind::singleton("rt").per_node();
}

impl CoresConfig {
    /// Returns which cores are isolated, and the percentage of each other core that is reserved for ordinary threads.
    fn parse(&self) -> Result<([bool; CORES_MAX], u64), Failure> {
        let mut is_isolated = [false; CORES_MAX];
        for &core in &self.isolate {
            let check_core = number_in(1..=CORES_MAX as u64 - 1);
            let core = check_core(&core.into())?;
            is_isolated[core as usize] = true;
        }
        let percent = self.reserve.unwrap_or(RESERVE_PERCENT_DEFAULT);
        let check_percent = number_in(1..=RESERVE_PERCENT_MAX);
        Ok((is_isolated, check_percent(&percent)?))
    }
}

/// The options of `rt create`.
#[derive(Serialize, Deserialize)]
pub(super) struct TaskConfig(pub OptionMap);

impl Resource for TaskConfig {
    const KIND: Kind = Kind::named("rt-task").per_node();
}

impl TaskConfig {
    pub(super) fn parse(&self) -> Result<TaskOptions, Failure> {
        let words = self.0.to_words(TASK_SPECS)?;
        TaskOptions::read(&Vec::from_iter(words.iter().map(String::as_str)))
    }

    /// Validates the task, except for the schedulability analysis, which depends on the node's cores.
    fn check(&self, name: &str, config: &Configuration) -> Result<(), Failure> {
        parse_name(name)?;
        let mut task = self.parse()?;
        if task.partners().any(|it| !config.contains::<Self>(it)) {
            return Err("no such group or service; see rt tasks".into());
        }
        // The slots of the task's group and service are not known yet. Any slot will do for this check.
        task.spec.group = task.group.map(|_| 0);
        if task.service.is_some() {
            task.spec.resource = Some(spec::Resource::Service(0));
        }
        Ok(task.spec.check()?)
    }
}

pub(super) const CONTROLLER: Controller = Controller {
    kinds: &[Schema::of::<CoresConfig>(), Schema::of::<TaskConfig>()],
    check,
    apply: |config, cx| cx.with(|real_time: &mut RealTime, cx| real_time.apply(config, cx)),
};

fn check(config: &Configuration) -> Result<(), ResourceError> {
    let cores = config.singleton::<CoresConfig>().parse();
    cores.map_err(|it| config.error::<CoresConfig>("", it))?;
    for (index, (name, task)) in config.all::<TaskConfig>().enumerate() {
        let result = if index < REAL_TIME_TASKS_MAX {
            task.check(name, config)
        } else {
            Err(TOO_MANY.into())
        };
        result.map_err(|it| config.error::<TaskConfig>(name, it))?;
    }
    Ok(())
}

impl NamedTask {
    /// Whether `new` differs at most in its timing, which can change while the task runs.
    fn can_become(&self, new: &TaskOptions) -> bool {
        let old = &self.options;
        new.core.is_none_or(|it| it == self.id.core)
            && old.client == new.client
            && old.group == new.group
            && old.service == new.service
            && old.spec.work == new.spec.work
            && old.spec.resource == new.spec.resource
            && old.spec.hold == new.spec.hold
    }
}

impl RealTime {
    fn apply(&mut self, config: &Configuration, cx: &mut KernelContext) -> Vec<ResourceError> {
        self.delete_stale_tasks(config, cx);
        let mut tasks = Vec::from_iter(config.all::<TaskConfig>());
        // Create groups and services before the tasks that use them, and tasks with a fixed core before tasks that can
        // run on any core.
        let rank = |it: TaskOptions| (it.partners().count(), it.core.is_none());
        tasks.sort_by_cached_key(|(_, task)| task.parse().ok().map(rank));
        // One change may make room for another, so repeat while there is progress.
        loop {
            let admitted = self.counters.admitted;
            let mut errors = Vec::new();
            if let Err(failure) = self.apply_cores(&config.singleton(), cx) {
                errors.push(config.error::<CoresConfig>("", failure));
            }
            for (name, task) in &tasks {
                if let Err(failure) = self.apply_task(name, task, cx) {
                    errors.push(config.error::<TaskConfig>(name, failure));
                }
            }
            if errors.is_empty() || self.counters.admitted == admitted {
                return errors;
            }
        }
    }

    /// Deletes the tasks that have left the configuration or must be recreated. Tasks that use such a task as their
    /// group or service refer to its slot, so they are deleted first.
    fn delete_stale_tasks(&mut self, config: &Configuration, cx: &mut KernelContext) {
        let mut stale = Vec::<&NamedTask>::new();
        // `tasks` is in order of creation, so a task comes after its group and its service, and one pass suffices.
        let is_configured = |it: &&NamedTask| !self.is_probe(it.id) && !it.options.is_reservation;
        for task in self.tasks.iter().filter(is_configured) {
            let new = config
                .get::<TaskConfig>(&task.name)
                .and_then(|it| it.parse().ok());
            let can_stay = new.is_some_and(|it| task.can_become(&it));
            if !can_stay || stale.iter().any(|it| task.options.uses(&it.name)) {
                stale.push(task);
            }
        }
        let Ok(cores) = cores(cx) else { return };
        for id in Vec::from_iter(stale.iter().rev().map(|it| it.id)) {
            self.delete(id, cores, cx);
        }
    }

    fn apply_cores(&mut self, wanted: &CoresConfig, cx: &KernelContext) -> Result<(), Failure> {
        let online = online_cores(cx);
        let (is_isolated, percent) = wanted.parse()?;
        let cores = cores(cx)?;
        if (0..CORES_MAX).any(|core| is_isolated[core] && !online.contains(&core)) {
            return Err(NO_CORE.into());
        }
        if is_isolated == self.is_isolated && percent == self.reserve_percent {
            return Ok(());
        }
        let was_isolated = core::mem::replace(&mut self.is_isolated, is_isolated);
        let old_percent = core::mem::replace(&mut self.reserve_percent, percent);
        for core in online {
            if let Err(failure) = self.admit(core, None) {
                self.is_isolated = was_isolated;
                self.reserve_percent = old_percent;
                return Err(failure);
            }
        }
        for (core, is_isolated) in is_isolated.into_iter().enumerate() {
            if is_isolated != was_isolated[core] {
                cores.isolate(core, is_isolated);
            }
        }
        Ok(())
    }

    fn apply_task(
        &mut self,
        name: &str,
        wanted: &TaskConfig,
        cx: &mut KernelContext,
    ) -> Result<(), Failure> {
        let options = wanted.parse()?;
        let cores = cores(cx)?;
        let is_it = |it: &NamedTask| it.name == *name && !self.is_probe(it.id);
        let Some(index) = self.tasks.iter().position(is_it) else {
            return self.create(parse_name(name)?, options, cx).map(drop);
        };
        let id = self.tasks[index].id;
        let old = self.tasks[index].spec;
        let mut spec = options.spec;
        spec.group = old.group;
        spec.resource = old.resource;
        if spec != old {
            spec.check()?;
            self.admit(id.core, Some((id.index, spec)))?;
            cores.change(id, spec);
            self.counters.admitted += 1;
            self.tasks[index].spec = spec;
            self.update_io_priorities(cx);
        }
        Ok(())
    }
}
