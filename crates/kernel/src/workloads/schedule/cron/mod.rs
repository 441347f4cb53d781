//! Jobs: services that run on a schedule. `rayos_cron` decides when.
//!
//! In the configuration, a job is a service with an extra table `cron`, so projects, limits, quotas and backups treat
//! it as a service. A *run* is one execution of a job. It starts a new container or, if the job has the setting `exec`,
//! a command inside a replica of another service. The leader records the runs in the replicated store, not in the
//! configuration. So the configuration's history does not grow with them, and `config rollback` does not repeat them.

mod commands;
mod execs;

use super::Lookup;
use crate::cluster::kv::{Database, SystemResult};
use crate::cluster::timeline::{self, EventKind, TimelineEvent};
use crate::subsystem::KernelContext;
use alloc::format;
use alloc::string::String;
pub(crate) use commands::COMMANDS;
pub(crate) use commands::report_jobs;
use core::fmt::Arguments;
use rayos_base::measurement::{MeasurementVisitor, Value, emit};
use rayos_base::oneshot::Receiver;
use rayos_base::wall_time::WallTime;
use rayos_cron::{ClusterTime, JOB_TABLE, JobTable, Run, RunResult};
use rayos_planner::state::ScheduleState;

#[derive(Default)]
pub(crate) struct CronAgent {
    pub table: JobTable,
    pub execs: execs::JobExecs,
    writing: Option<Receiver<SystemResult>>,
    /// Why jobs cannot start, as far as this node knows.
    problem: Option<&'static str>,
}

fn cluster_time(cx: &KernelContext) -> Option<ClusterTime> {
    let database = cx.get::<Database>();
    let wall = database.quorum_wall_time(cx.now())?;
    Some(ClusterTime {
        unix_secs: (wall >= WallTime::EARLIEST_PLAUSIBLE).then_some(wall.as_secs() as i64),
        store_ms: database.clock_ms(),
    })
}

impl CronAgent {
    /// Reads the job table from the store, and returns whether it has changed. Failed and missed runs are added to the
    /// cluster's timeline of events only if `holds_lease`, which means that this node is up to date with the cluster. A
    /// node without its lease may be replaying old changes, whose events must not be added again.
    pub(super) fn maybe_read(&mut self, holds_lease: bool, cx: &KernelContext) -> bool {
        let stored = cx.get::<Database>().table(JOB_TABLE);
        let Some((version, table)) = stored.filter(|(version, _)| *version != self.table.version)
        else {
            return false;
        };
        for (name, run) in self.table.read(version, table) {
            if holds_lease && let Some(event) = self.event(name, &run) {
                timeline::record(cx, event);
            }
        }
        true
    }

    fn event(&self, name: String, run: &Run) -> Option<TimelineEvent> {
        Some(TimelineEvent {
            kind: match run.result {
                RunResult::Missed => EventKind::JobMissed,
                _ => EventKind::JobFailed,
            },
            project: self.table.jobs.get(&name)?.project.clone(),
            id: Some(self.table.records.get(&name)?.key_of(run)),
            subject: name,
            user: None,
            text: run.describe(),
        })
    }

    pub(super) fn round(
        &mut self,
        state: &ScheduleState,
        is_planner: bool,
        cx: &mut KernelContext,
    ) {
        let time = cluster_time(cx).filter(|_| !self.table.is_empty());
        if let Some(receiver) = &self.writing {
            let Some(result) = receiver.try_recv() else {
                return;
            };
            let is_written = matches!(result, Ok(Ok(_)));
            self.problem = (!is_written).then_some("the store refuses to record their runs");
            self.writing = None;
        } else {
            let is_unset = time.is_some_and(|it| it.unix_secs.is_none());
            self.problem = is_unset.then_some("the clock is not set");
        }
        let Some(time) = time.filter(|_| is_planner) else {
            return;
        };
        let update = self
            .table
            .next_update(state, time, &mut || u64::from_le_bytes(cx.random_bytes()));
        if !update.is_empty() {
            self.writing = Some(cx.get_mut::<Database>().update_table(update));
        }
    }

    pub(super) fn visit_warnings(&self, visit: &mut dyn FnMut(&str, Arguments<'_>)) {
        if let Some(problem) = self.problem {
            visit("cron list", format_args!("jobs cannot start: {problem}"));
        }
        for name in self
            .table
            .jobs
            .keys()
            .filter(|it| self.table.is_failing(it))
        {
            visit(
                &format!("cron show {name}"),
                format_args!("job {name} has failed or missed a run"),
            );
        }
    }

    pub(super) fn visit_measurements(&self, visit: &mut MeasurementVisitor<'_>) {
        for name in self.table.jobs.keys() {
            let help = "Whether a job has failed or missed a run, and has not recovered.";
            let value = Value::Gauge(self.table.is_failing(name).into());
            // The label is `service`, because Prometheus sets the label `job` itself.
            emit(
                &[("service", name)],
                visit,
                &[("cron_job_failing", help, value)],
            );
        }
    }
}
