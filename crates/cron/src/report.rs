//! The output of `cron list` and `cron show`.
//!
//! These need no capability, so they show no arguments, variables or output.

use crate::job::Job;
use crate::record::RunResult;
use crate::table::JobTable;
use rayos_base::report::Report;

const NEXT_TIMES: usize = 3;

impl JobTable {
    pub fn list(&self, is_visible: &dyn Fn(&Job) -> bool, report: &mut Report) {
        let mut table = report.table(
            "jobs",
            columns![job project schedule state last_result next],
        );
        for (name, job) in self.jobs.iter().filter(|(_, job)| is_visible(job)) {
            let record = self.records.get(name);
            let last = record.and_then(|it| it.history.last());
            let next = record.and_then(|it| job.calendar.format(it.next_secs?));
            table.row(cells! {
                name.as_str(), job.project.as_deref().unwrap_or_default(), job.settings.schedule.as_str(),
                self.state(name, job), last.map_or("", |it| it.result.name()), next.as_deref().unwrap_or_default()
            });
        }
    }

    pub fn show(&self, name: &str, job: &Job, report: &mut Report) {
        let settings = &job.settings;
        let mut fields = report.fields("job");
        fields
            .text("state", self.state(name, job))
            .text("schedule", &settings.schedule)
            .text("time_zone", &settings.time_zone)
            .text("overlap", &settings.overlap)
            .value("deadline_ns", job.deadline)
            .value("timeout_ns", job.timeout);
        if let Some(service) = &settings.exec {
            fields.text("exec", service);
        }
        let Some(record) = self.records.get(name) else {
            return;
        };

        let mut table = report.table("next", columns![due]);
        let times = core::iter::successors(record.next_secs, |it| job.calendar.next_after(*it));
        for due in times.take(NEXT_TIMES) {
            table.row(cells! { job.calendar.format(due).as_deref() });
        }

        let mut table = report.table(
            "runs",
            columns![run due count started node duration_ns result exit_code reason],
        );
        for run in record.runs() {
            let due = run.due_secs.and_then(|it| job.calendar.format(it));
            let started = run
                .started_unix_ns
                .and_then(|it| job.calendar.format((it / 1_000_000_000) as i64));
            table.row(cells! {
                run.number, due.as_deref().unwrap_or("manual"), run.count, started.as_deref(), run.node,
                run.duration_ns, run.result.name(), run.exit_code.map(i32::unsigned_abs), run.reason.as_str()
            });
        }

        let mut table = report.table("totals", columns![result count]);
        for (result, count) in RunResult::NAMES.into_iter().zip(record.totals) {
            if count > 0 {
                table.row(cells! { result, count });
            }
        }
    }

    fn state(&self, name: &str, job: &Job) -> &'static str {
        match self.active_run(name) {
            Some(active) => active.run.result.name(),
            None if job.is_stopped => "stopped",
            None if job.settings.paused => "paused",
            None if self.is_failing(name) => "failing",
            None => "scheduled",
        }
    }
}
