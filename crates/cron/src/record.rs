//! A job's replicated state, and what becomes of each of its due times.
//!
//! Invariants: a due time begins at most one run, whatever the clock does. Each one that passes while the job is
//! enabled ends in the history. A job has at most one active run.

use crate::job::{Job, Overlap};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_planner::run::RunStatus;
use rayos_planner::state::{NodeNumber, ReplicaId};
use serde::{Deserialize, Serialize};

const HISTORY_MAX: usize = 20;
const REASON_BYTES_MAX: usize = 120;
/// Bounds the work after an outage.
const COUNTED_MAX: u64 = 1000;
const CLAIMED_SPANS_MAX: usize = 8;
/// A job waits out a smaller step backwards. A larger one is a correction, as for Vixie cron.
const CORRECTION_SECS: i64 = 3 * 3600;
/// A success must not hide a problem before the monitor has seen it.
const PROBLEM_MS_MIN: u64 = 300_000;

#[derive(Clone, Copy)]
pub struct ClusterTime {
    /// For due times. `None` if the clocks are not set.
    pub unix_secs: Option<i64>,
    /// For timeouts. The store's clock does not follow steps.
    pub store_ms: u64,
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
    pub enum RunResult {
        #[default]
        Pending => "pending",
        Running => "running",
        Succeeded => "succeeded",
        Failed => "failed",
        TimedOut => "timed-out",
        Lost => "lost",
        Stopped => "stopped",
        Skipped => "skipped",
        Missed => "missed",
    }
}

impl RunResult {
    pub(crate) const fn is_problem(self) -> bool {
        matches!(
            self,
            Self::Failed | Self::TimedOut | Self::Lost | Self::Missed
        )
    }
}

/// A run, or `count` due times in a row that had none.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Run {
    pub number: u64,
    pub result: RunResult,
    pub node: Option<NodeNumber>,
    pub replica: Option<ReplicaId>,
    pub(crate) is_exec: bool,
    /// `None` if a user has asked for it.
    pub(crate) due_secs: Option<i64>,
    pub(crate) count: u64,
    pub(crate) started_unix_ns: Option<u64>,
    pub(crate) duration_ns: Option<u64>,
    pub(crate) exit_code: Option<i32>,
    pub(crate) reason: String,
}

impl Run {
    pub fn describe(&self) -> String {
        let Self {
            number,
            result,
            reason,
            ..
        } = self;
        match self.exit_code {
            Some(code) if reason.is_empty() => format!("run {number} {result}: exit code {code}"),
            _ => format!("run {number} {result}: {reason}"),
        }
    }

    pub(crate) fn set_reason(&mut self, reason: &str) {
        self.reason = reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].into();
    }
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActiveRun {
    pub run: Run,
    /// Identifies it in the plan, in reports and in the log.
    pub key: u64,
    /// The boot of its node that may start an `exec` run. For a container, the plan has that.
    pub boot: Option<u64>,
    /// Why it is being stopped. This is never taken back.
    pub stop: Option<RunResult>,
    /// When it became pending, or running.
    since_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Span {
    first: i64,
    last: i64,
}

#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct JobRecord {
    /// A random number that tells it from an earlier job of the same name.
    id: u64,
    pub active: Option<ActiveRun>,
    /// In the order of their ends.
    pub(crate) history: Vec<Run>,
    /// By result.
    pub(crate) totals: [u64; RunResult::ALL.len()],
    last_number: u64,
    /// All due times up to this one are accounted for.
    cursor_secs: i64,
    /// The next one. `None` unless the job is enabled.
    pub(crate) next_secs: Option<i64>,
    /// Those from which `next_secs` comes.
    schedule: String,
    time_zone: String,
    /// The due time that waits for the active run.
    queued_secs: Option<i64>,
    /// Sorted spans that cover all due times that have begun a run. The largest gaps stay open, so that the job goes
    /// on when the clock returns from the future.
    claimed: Vec<Span>,
    /// The time of the last problem, until it is over.
    pub(crate) problem_ms: Option<u64>,
    has_recovered: bool,
}

impl JobRecord {
    pub(crate) fn new(id: u64) -> Self {
        Self {
            id,
            ..Self::default()
        }
    }

    /// See `ActiveRun::key`.
    pub const fn key_of(&self, run: &Run) -> u64 {
        self.id.wrapping_add(run.number)
    }

    pub fn runs(&self) -> impl Iterator<Item = &Run> {
        self.history
            .iter()
            .chain(self.active.iter().map(|it| &it.run))
    }

    /// Whether `step` has nothing to do.
    pub(crate) fn is_idle(&self, job: &Job, time: ClusterTime) -> bool {
        let has_work =
            |now: i64| self.is_outdated(job, now) || self.next_secs.is_some_and(|it| it <= now);
        let has_runs = self.active.is_some() || self.queued_secs.is_some();
        !has_runs && !self.is_problem_over(time) && !time.unix_secs.is_some_and(has_work)
    }

    fn is_outdated(&self, job: &Job, now: i64) -> bool {
        self.schedule != job.settings.schedule
            || self.time_zone != job.settings.time_zone
            || self.next_secs.is_some() != job.is_enabled()
            || self.cursor_secs > now + CORRECTION_SECS
    }

    fn is_problem_over(&self, time: ClusterTime) -> bool {
        self.has_recovered
            && self
                .problem_ms
                .is_some_and(|it| time.store_ms >= it + PROBLEM_MS_MIN)
    }

    pub(crate) fn step(&mut self, job: &Job, time: ClusterTime) {
        if self.is_problem_over(time) {
            self.problem_ms = None;
        }
        self.limit_active_run(job, time);
        let Some(now) = time.unix_secs else { return };
        if self.is_outdated(job, now) {
            self.schedule.clone_from(&job.settings.schedule);
            self.time_zone.clone_from(&job.settings.time_zone);
            self.move_cursor(job, now);
        }
        if let Some(first) = self.next_secs.filter(|it| *it <= now) {
            let latest = job.calendar.latest(first, now);
            if let Some(due) = self.queued_secs.replace(latest) {
                self.omit(
                    due,
                    1,
                    RunResult::Skipped,
                    "a later run took its place",
                    time,
                );
            }
            self.miss_between(job, first, latest, time);
            self.move_cursor(job, now);
        }
        if let Some(due) = self.queued_secs.take() {
            self.on_due(job, due, now, time);
        }
    }

    fn limit_active_run(&mut self, job: &Job, time: ClusterTime) {
        let Some(active) = &mut self.active else {
            return;
        };
        let (limit, result) = match active.run.result {
            RunResult::Pending => (job.deadline, RunResult::Missed),
            _ => (job.timeout, RunResult::TimedOut),
        };
        if job.is_stopped {
            active.stop.get_or_insert(RunResult::Stopped);
        } else if time.store_ms >= active.since_ms + limit.as_millis() {
            active.stop.get_or_insert(result);
        }
    }

    fn move_cursor(&mut self, job: &Job, now: i64) {
        if !(now..=now + CORRECTION_SECS).contains(&self.cursor_secs) {
            self.cursor_secs = now;
        }
        self.next_secs = job
            .calendar
            .next_after(self.cursor_secs)
            .filter(|_| job.is_enabled());
    }

    /// Only the latest due time is caught up.
    fn miss_between(&mut self, job: &Job, first: i64, latest: i64, time: ClusterTime) {
        let mut count = 0;
        let mut due = first;
        while due < latest && count < COUNTED_MAX {
            count += 1;
            due = job.calendar.next_after(due).unwrap_or(latest);
        }
        if count == 0 {
            return;
        }
        let mut reason = String::from("the cluster was down, or its clock jumped");
        if due < latest {
            reason += "; more were not counted";
        }
        self.omit(first, count, RunResult::Missed, &reason, time);
    }

    fn on_due(&mut self, job: &Job, due: i64, now: i64, time: ClusterTime) {
        let is_late = (now - due) * 1000 > job.deadline.as_millis() as i64;
        let is_claimed = self
            .claimed
            .iter()
            .any(|it| (it.first..=it.last).contains(&due));
        let (result, reason) = match &mut self.active {
            _ if !job.is_enabled() => (RunResult::Skipped, "the job was paused or stopped"),
            _ if is_claimed => (RunResult::Missed, "the clock has passed this time before"),
            _ if is_late => (RunResult::Missed, "its deadline had passed"),
            None => {
                self.claim(due);
                self.begin(job, Some(due), time);
                return;
            }
            Some(active) if job.overlap != Overlap::Skip => {
                // Replacing a run that cannot start would keep it from ever missing its deadline.
                if job.overlap == Overlap::Replace && active.run.result == RunResult::Running {
                    active.stop.get_or_insert(RunResult::Stopped);
                }
                self.queued_secs = Some(due);
                return;
            }
            Some(_) => (RunResult::Skipped, "the last run had not ended"),
        };
        self.omit(due, 1, result, reason, time);
    }

    fn claim(&mut self, due: i64) {
        let spans = &mut self.claimed;
        let index = spans.partition_point(|it| it.last < due);
        spans.insert(
            index,
            Span {
                first: due,
                last: due,
            },
        );
        let closest = (1..spans.len()).min_by_key(|&it| spans[it].first - spans[it - 1].last);
        if let Some(index) = closest
            && spans.len() > CLAIMED_SPANS_MAX
        {
            let merged = spans.remove(index);
            spans[index - 1].last = merged.last;
        }
    }

    fn new_run(&mut self, due_secs: Option<i64>, count: u64) -> Run {
        self.last_number += 1;
        Run {
            number: self.last_number,
            due_secs,
            count,
            ..Run::default()
        }
    }

    /// Returns the number of the run.
    pub(crate) fn begin(&mut self, job: &Job, due_secs: Option<i64>, time: ClusterTime) -> u64 {
        let mut run = self.new_run(due_secs, 1);
        run.is_exec = job.settings.exec.is_some();
        self.active = Some(ActiveRun {
            key: self.key_of(&run),
            run,
            boot: None,
            stop: None,
            since_ms: time.store_ms,
        });
        self.last_number
    }

    /// Takes what the node of the active run has reported.
    pub(crate) fn on_status(&mut self, status: &RunStatus, has_ended: bool, time: ClusterTime) {
        let has_started = status.starts > 0;
        if let Some(active) = &mut self.active
            && active.run.result == RunResult::Pending
            && has_started
        {
            active.run.result = RunResult::Running;
            active.run.started_unix_ns = status.started_unix_ns;
            active.run.reason.clear();
            active.since_ms = time.store_ms;
        }

        let Some(ActiveRun { mut run, stop, .. }) = self.active.take_if(|_| has_ended) else {
            return;
        };
        run.result = match stop {
            _ if status.is_lost() => RunResult::Lost,
            Some(RunResult::Missed) if has_started => RunResult::Failed,
            Some(result) => result,
            None if !has_started && status.error.is_empty() => RunResult::Missed,
            None if status.exit_code == Some(0) => RunResult::Succeeded,
            None => RunResult::Failed,
        };

        if has_started && !status.is_lost() {
            let times = status.finished_unix_ns.zip(run.started_unix_ns);
            run.duration_ns = times.and_then(|(end, start)| end.checked_sub(start));
            run.exit_code = status.exit_code;
        }

        if !status.error.is_empty() {
            run.set_reason(&status.error);
        } else if status.is_oom_killed {
            run.set_reason("it reached its memory limit");
        } else if !has_started && run.reason.is_empty() {
            run.set_reason("it did not start");
        }

        self.count(run.result, 1, time);
        self.remember(run);
    }

    fn omit(&mut self, due: i64, count: u64, result: RunResult, reason: &str, time: ClusterTime) {
        self.count(result, count, time);
        // One long run must not displace the whole history.
        if let Some(last) = self.history.last_mut()
            && last.reason == reason
        {
            last.count += count;
            return;
        }
        let mut run = self.new_run(Some(due), count);
        run.result = result;
        run.set_reason(reason);
        self.remember(run);
    }

    fn count(&mut self, result: RunResult, count: u64, time: ClusterTime) {
        self.totals[result as usize] += count;
        if result.is_problem() {
            self.problem_ms = Some(time.store_ms);
            self.has_recovered = false;
        } else if result == RunResult::Succeeded {
            self.has_recovered = true;
        }
    }

    fn remember(&mut self, run: Run) {
        if self.history.len() == HISTORY_MAX {
            self.history.remove(0);
        }
        self.history.push(run);
    }
}
