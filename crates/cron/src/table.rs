//! All jobs with their records, and how their runs reach a node.
//!
//! A run in a container is a retained replica that exists only for that run. An `exec` run is granted in its record.
//! Invariants: either kind belongs to one boot of one node. A record changes only by compare-and-swap.

use crate::job::Job;
use crate::record::{ActiveRun, ClusterTime, JobRecord, Run, RunResult};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;
use rayos_planner::progress::{RolloutProgress, rollout_progress};
use rayos_planner::retained::RetainedReplica;
use rayos_planner::run::{RunRequest, RunState, RunStatus};
use rayos_planner::state::{DesiredState, Plan, ScheduleState, decode, encode};
use rayos_redis::state::system::{FieldCondition, TableUpdate};
use rayos_redis::state::value::Hash;

/// The system table with a record for each job.
pub const JOB_TABLE: &str = "schedule:jobs";
pub const NO_JOB: &str = "no such job; see cron list";
/// Bounds the work of one round, and the size of its update.
const CHANGES_MAX: usize = 4;
/// Each run is the only start of its container.
const REQUEST_NUMBER: u32 = 1;

#[derive(Default)]
pub struct JobTable {
    pub jobs: SortedMap<String, Job>,
    pub records: SortedMap<String, JobRecord>,
    /// That of the system table.
    pub version: u64,
}

impl JobTable {
    pub fn is_empty(&self) -> bool {
        self.jobs.is_empty() && self.records.is_empty()
    }

    pub fn active_run(&self, name: &str) -> Option<&ActiveRun> {
        self.records.get(name)?.active.as_ref()
    }

    /// Whether a run has gone wrong lately, or none has succeeded since.
    pub fn is_failing(&self, name: &str) -> bool {
        let has_problem = self
            .records
            .get(name)
            .is_some_and(|it| it.problem_ms.is_some());
        has_problem && self.jobs.get(name).is_some_and(Job::is_enabled)
    }

    /// Returns the runs that have gone wrong since the last call, with the names of their jobs.
    pub fn read(&mut self, version: u64, table: Option<&Hash>) -> Vec<(String, Run)> {
        self.version = version;
        let before = core::mem::take(&mut self.records);
        let mut problems = Vec::new();
        for (field, value) in table.into_iter().flat_map(|it| it.iter()) {
            let Some((record, _)) = decode::<JobRecord>(value) else {
                continue;
            };
            let name = String::from_utf8_lossy(field).into_owned();
            if let Some(old) = before.get(&name) {
                for run in &record.history {
                    if run.result.is_problem()
                        && old.history.iter().all(|it| it.number != run.number)
                    {
                        problems.push((name.clone(), run.clone()));
                    }
                }
            }
            self.records.insert(name, record);
        }
        problems
    }

    /// Asks the planner for the containers of the active runs.
    pub fn add_requests(&self, plan: &Plan, desired: &mut DesiredState) {
        for name in self.jobs.keys() {
            desired.jobs.insert(name.clone());
            if let Some(active) = self.active_run(name)
                && let Some(service) = desired.services.get_mut(name)
                && !active.run.is_exec
                && !has_left_plan(plan, name, active)
            {
                service.replicas = if active.stop.is_some() { 0 } else { 1 };
                let request = RunRequest {
                    container: active.key,
                    number: REQUEST_NUMBER,
                    ..RunRequest::default()
                };
                desired.retained.insert(name.clone(), request);
            }
        }
    }

    /// The leader's next write, which may be empty.
    pub fn next_update(
        &self,
        state: &ScheduleState,
        time: ClusterTime,
        new_id: &mut dyn FnMut() -> u64,
    ) -> TableUpdate {
        let mut update = TableUpdate::new(JOB_TABLE);
        if let Some(name) = self.records.keys().find(|it| !self.jobs.contains_key(*it)) {
            update = update.require(name, self.unchanged(name)).delete(name);
        }

        let mut changes = 0;
        for (name, job) in &self.jobs {
            let old = self.records.get(name);
            if changes == CHANGES_MAX || old.is_some_and(|it| it.is_idle(job, time)) {
                continue;
            }

            let mut record = old.cloned().unwrap_or_else(|| JobRecord::new(new_id()));
            if let Some(active) = &mut record.active {
                let (status, has_ended) = if active.run.is_exec {
                    follow_exec(state, job, active)
                } else {
                    follow_container(state, name, active)
                };
                record.on_status(&status, has_ended, time);
            }
            record.step(job, time);

            if old != Some(&record) {
                update = update
                    .require(name, self.unchanged(name))
                    .put(name, encode(&record));
                changes += 1;
            }
        }

        update
    }

    /// Returns the number of a run outside the schedule, and the write that begins it.
    pub fn run_now(
        &self,
        name: &str,
        time: ClusterTime,
    ) -> Result<(u64, TableUpdate), &'static str> {
        let job = self.jobs.get(name).ok_or(NO_JOB)?;
        let mut record = self
            .records
            .get(name)
            .ok_or("the job is not ready; try again")?
            .clone();
        if job.is_stopped {
            return Err("the job is stopped; use project start, or schedule scale");
        } else if record.active.is_some() {
            return Err("the job's last run has not ended; see cron show");
        }
        let number = record.begin(job, None, time);
        let update = TableUpdate::new(JOB_TABLE).require(name, self.unchanged(name));
        Ok((number, update.put(name, encode(&record))))
    }

    fn unchanged(&self, name: &str) -> FieldCondition {
        match self.records.get(name) {
            Some(record) => FieldCondition::Equals(encode(record)),
            None => FieldCondition::Absent,
        }
    }
}

fn planned<'a>(plan: &'a Plan, name: &str, key: u64) -> Option<&'a RetainedReplica> {
    plan.retained
        .get(name)
        .filter(|it| it.request.container == key)
}

/// If a job is deleted and comes back at once, the planner would take its run for a new one.
fn has_left_plan(plan: &Plan, name: &str, active: &ActiveRun) -> bool {
    let was_planned =
        active.run.replica.is_some() || plan.removed.iter().any(|(key, _)| *key == active.key);
    was_planned && planned(plan, name, active.key).is_none()
}

/// Returns the status of a run, and whether it has ended.
fn follow_container(
    state: &ScheduleState,
    name: &str,
    active: &mut ActiveRun,
) -> (RunStatus, bool) {
    if !state.desired.retained.contains_key(name) {
        active.stop = Some(RunResult::Stopped);
        active.run.set_reason("the job was replaced");
        return (RunStatus::default(), true);
    }
    let Some(retained) = planned(&state.plan, name, active.key) else {
        return (RunStatus::default(), false);
    };

    let run = &mut active.run;
    if retained.status.run > 0 {
        run.node = Some(retained.node);
        run.replica = Some(retained.id);
    }

    // Only the first reason is kept, because each change is a write.
    if run.result == RunResult::Pending && run.reason.is_empty() {
        match rollout_progress(state, name) {
            RolloutProgress::Stalled(why) => run.set_reason(&why),
            RolloutProgress::Awaiting(service) => run.set_reason(&format!("waiting for {service}")),
            _ => {}
        }
    }

    (
        retained.status.clone(),
        state.has_ended(name, REQUEST_NUMBER),
    )
}

/// Like `follow_container`.
fn follow_exec(state: &ScheduleState, job: &Job, active: &mut ActiveRun) -> (RunStatus, bool) {
    let Some(node) = active.run.node else {
        if active.stop.is_none() {
            grant_exec(state, job, active);
        }
        return (RunStatus::default(), active.stop.is_some());
    };
    let report = state
        .reports
        .get(&node)
        .filter(|it| Some(it.boot) == active.boot);
    let reported = report.and_then(|it| it.execs.get(&active.key));
    let mut status = reported.cloned().unwrap_or_default();
    if status.state != RunState::Exited && (report.is_none() || state.gone.contains(&node)) {
        status.become_lost(node);
    }
    let has_ended = status.state == RunState::Exited;
    (status, has_ended)
}

fn grant_exec(state: &ScheduleState, job: &Job, active: &mut ActiveRun) {
    let Some(service) = &job.settings.exec else {
        return;
    };
    let services = job.exec_services.iter();
    for replica in services.flat_map(|it| state.ready_replicas(it)) {
        let node = replica.node;
        let is_up = state.has_current_report(node);
        let is_rebooting = state.desired.rebooting == Some(node);
        if is_up && !is_rebooting && replica.migration.is_none() {
            active.run.node = Some(node);
            active.run.replica = Some(replica.id);
            active.boot = state.reports.get(&node).map(|it| it.boot);
            return;
        }
    }
    active
        .run
        .set_reason(&format!("{service} has no ready replica"));
}
