//! Backups: targets, their schedule, and the operation that is running.
//!
//! An operation is a background task, because it may outlast the session that started it; a restore may even end that
//! session. A backup or restore also has a record in the store. From that its node starts it again after a reboot, or
//! the leader does if the node stays away.
//!
//! Limits: one operation at a time on a node.

mod backend;
mod commands;
pub(crate) mod coverage;
mod create;
mod files;
mod job;
mod progress;
mod restore;
mod target;
mod volumes;

use self::job::BackupJob;
use self::progress::{Outage, Progress};
use self::restore::record::RestoreRecord;
use self::target::{BackupTarget, DAY_SECS, is_abandoned};
use crate::clients::NetClients;
use crate::cluster::Cluster;
use crate::cluster::kv::{self, Database, FieldCondition, TableUpdate};
use crate::cluster::objects::{ObjectStore, catalog_of};
use crate::cluster::timeline::{self, EventKind, TimelineEvent};
use crate::storage::Storage;
use crate::subsystem::*;
use crate::workloads::containers::Containers;
use crate::workloads::vm::Guests;
use alloc::boxed::Box;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_backup::volumes::{BackupSnapshot, delete_snapshots};
use rayos_backup::{KeyFile, Manifest, Result};
use rayos_base::log::Level;
use rayos_base::measurement::{MeasurementVisitor, Value, emit};
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::report::ByteSize;
use rayos_base::sorted::SortedMap;
use rayos_base::span::OpenSpan;
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_time::WallTime;
use rayos_config::{Configuration, ResourceError, Schema};
use rayos_cron::Calendar;
use rayos_diststore::node::ObjectNode;

uses!(Backups: Storage, NetClients, Containers, Guests, Cluster, Database, ObjectStore);

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS, files::COMMANDS],
    controllers: &[Controller {
        kinds: &[Schema::of::<BackupTarget>(), Schema::of::<KeyFile>()],
        check: target::check,
        apply,
    }],
    ..SubsystemEntry::with_constructor(|_| Box::<Backups>::default())
};

/// The system table that holds when each target's interval began, so that all nodes notice an overdue backup.
const TABLE: &str = "backups";
/// The targets whose last backup had a problem, so that a reboot does not resolve the alert.
const SAVED_LIST: &str = "backup-problems";
/// The targets that this node has locked, so that it can unlock them after a power cut.
const SAVED_LOCKS: &str = "backup-locks";
const NO_TARGET: &str = "no such target; see backup status";
const NO_BACKUP: &str = "no such backup; see backup list";
const UNLOCK_INTERVAL: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(600);
/// How long a node must be down before the leader takes over its backup or restore. After a power cut, PCs do not boot
/// equally fast.
const TAKEOVER_AFTER: Duration = Duration::from_secs(30);
/// `status` warns of an operation that has been waiting for this long, and a full pool may then delete its snapshots.
const LONG_OUTAGE: Duration = Duration::from_secs(15 * 60);
/// Large backups take weeks on a slow line. An operation ends by itself if it gets nowhere.
const TIMEOUT: Duration = Duration::from_secs(365 * DAY_SECS);

fn apply(config: &Configuration, cx: &mut KernelContext) -> Vec<ResourceError> {
    let mut old = core::mem::take(&mut cx.get_mut::<Backups>().targets);
    for (name, target) in config.all() {
        let mut state = old.remove(name).unwrap_or_default();
        state.calendar = BackupTarget::calendar(&target);
        state.target = target;
        cx.get_mut::<Backups>().targets.insert(name.into(), state);
    }
    for name in old.keys() {
        let update = TableUpdate::new(TABLE).delete(name);
        cx.get_mut::<Database>().update_table(update);
    }
    for job in BackupJob::all(cx) {
        if old.contains_key(&job.target) {
            cx.get_mut::<Database>().update_table(job.removal());
        }
    }
    if !old.is_empty()
        && cx.get::<Database>().is_leader()
        && let Some(node) = cx.get::<ObjectStore>().node()
    {
        let is_unused = |it: BackupSnapshot<'_>| is_abandoned(config, unix_secs(cx), &it);
        drop(delete_snapshots(node, &is_unused));
    }
    Vec::new()
}

#[derive(Default)]
struct TargetState {
    target: BackupTarget,
    calendar: Option<Calendar>,
    is_overdue: bool,
    is_orphaned: bool,
    /// What went wrong with this node's last backup, and when that began.
    problem: Option<String>,
    began_secs: u64,
    retry_at: Instant,
    /// The name under which this node may have a lock in the repository.
    lock_owner: Option<String>,
    unlock_at: Instant,
}

impl TargetState {
    /// When the next backup is due, if the last one began at `start_secs`.
    fn due_secs(&self, start_secs: u64) -> Option<u64> {
        let end_secs = start_secs.saturating_add(self.target.interval_secs()?);
        let Some(calendar) = &self.calendar else {
            return Some(end_secs);
        };
        let last_day = i64::try_from(end_secs.saturating_sub(DAY_SECS)).ok()?;
        calendar.next_after(last_day)?.try_into().ok()
    }
}

struct Operation {
    title: String,
    task: Receiver<Result>,
    progress: Rc<Progress>,
    is_backup: bool,
}

impl Operation {
    /// A backup that waits for its server must not hold up those to other targets. Its job starts it again.
    fn gives_way(&self) -> bool {
        self.is_backup && self.progress.outage.borrow().is_some()
    }

    /// Returns the outage that the operation waits for, if it is a long one.
    fn long_outage(&self, now: Instant) -> Option<Outage> {
        let outage = self.progress.outage.borrow().clone();
        outage.filter(|it| now >= it.since + LONG_OUTAGE)
    }
}

#[derive(Default)]
pub struct Backups {
    targets: SortedMap<String, TargetState>,
    running: Option<Operation>,
    /// Since when the nodes that have a backup or restore have been down.
    down_since: SortedMap<u8, Instant>,
    /// What `status` says about operations that wait or have stopped.
    warnings: Vec<String>,
    /// The task that removes an abandoned lock. It gives way to any operation, because its repository may be down.
    unlocking: Option<Receiver<Result>>,
    /// The span of the running operation.
    span: Option<OpenSpan>,
    /// The answer of the last operation.
    last: String,
    check_at: Instant,
    /// A random number, drawn by the first backup of a local volume.
    boot_id: Option<u64>,
}

fn unix_secs(cx: &KernelContext) -> u64 {
    cx.clock.at(cx.now()).map_or(0, |it| it.as_secs())
}

/// Returns distributed storage, unless the cluster has not started it.
async fn object_node(task: &mut TaskContext) -> Result<Option<ObjectNode>> {
    if task.with(|cx, _| catalog_of(cx).is_none()) {
        return Ok(None);
    }
    let node = |cx: &KernelContext| cx.get::<ObjectStore>().node().cloned();
    task.wait_until(|cx| node(cx).is_some()).await;
    let stopped = || Failure::unavailable(format_args!("distributed storage is not running"));
    Ok(Some(task.with(|cx, _| node(cx)).ok_or_else(stopped)?))
}

/// This avoids the term *local volume*, because Docker calls the driver of every volume `local`.
fn other_nodes_note(node: u8) -> String {
    format!(
        "any volumes pinned to nodes other than {node}, which back up their own; Compose pins none without rayos.node"
    )
}

fn describe(what: &str, number: u64, manifest: &Manifest) -> String {
    let node = manifest.node;
    let time = WallTime::from_secs(manifest.unix_secs);
    let [size, added] = [manifest.size_bytes(), manifest.added_bytes].map(ByteSize);
    let counted = |(label, &count): (&String, &u64)| {
        format!("{count} {label}{}", if count == 1 { "" } else { "s" })
    };
    let contents = Vec::from_iter(manifest.contents.iter().map(counted)).join(", ");

    let mut text = format!(
        "{what} backup {number} (node {node}, {time}): {size}, {added} added\ncontents: {contents}"
    );
    for note in manifest.failures.iter().chain(&manifest.left_out) {
        text += &format!("\nleft out: {note}");
    }
    text
}

fn find_target(cx: &KernelContext, name: &str) -> Result<(BackupTarget, KeyFile)> {
    let config = cx.config.current();
    let keys = config.get(name).unwrap_or_default();
    Ok((config.get(name).ok_or(NO_TARGET)?, keys))
}

fn set_lock_owner(cx: &mut KernelContext, name: &str, owner: Option<String>) {
    if let Some(state) = cx.get_mut::<Backups>().targets.get_mut(name)
        && state.lock_owner != owner
    {
        state.lock_owner = owner;
        cx.is_unsaved = true;
    }
}

fn interval_start(cx: &KernelContext, name: &str) -> Option<u64> {
    let table = cx.get::<Database>().table(TABLE)?.1?;
    str::from_utf8(table.get(name.as_bytes())?)
        .ok()?
        .parse()
        .ok()
}

/// Adds the result of a backup or restore to the timeline.
fn record_result(
    task: &mut TaskContext,
    [done, failed]: [EventKind; 2],
    target: &str,
    user: Option<String>,
    result: &Result<String>,
) {
    let (kind, text) = match result {
        Ok(text) => (done, text),
        Err(failure) => (failed, &failure.text),
    };
    let mut event = TimelineEvent::new(kind, target, text.trim_end().replace('\n', "; "));
    event.user = user;
    task.with(|cx, _| timeline::record(cx, event));
}

impl Backups {
    pub(crate) fn has_schedule(&self) -> bool {
        let mut targets = self.targets.values();
        targets.any(|it| it.target.interval_secs().is_some())
    }

    fn operation(&self) -> Option<&Operation> {
        self.running.as_ref().filter(|it| !it.task.is_ready())
    }

    /// Starts an operation. It continues if the receiver of its answer is dropped.
    fn start(
        &mut self,
        cx: &mut KernelContext,
        title: String,
        work: impl AsyncFnOnce(TaskContext, Rc<Progress>) -> Result<String> + 'static,
    ) -> Result<Receiver<Result<String>>> {
        if let Some(operation) = self.operation().filter(|it| !it.gives_way()) {
            let other = &operation.title;
            return Err(format!("{other} is running; wait, or see backup cancel").into());
        }

        self.unlocking = None;
        let (reply, answer) = channel();
        self.last = format!("{title} did not finish");
        self.begin_span(cx, &title);

        let failed = format!("{title} failed");
        let progress = Rc::<Progress>::default();
        progress.begin(cx.now(), 0, 0);
        let shared = progress.clone();
        let task = cx.start_task(TIMEOUT, async move |mut task| {
            let result = Box::pin(work(task.clone(), shared)).await;
            let (level, text) = match &result {
                Ok(text) => (Level::Info, text.clone()),
                Err(failure) => (Level::Error, format!("{failed}: {}", failure.text)),
            };
            task.with(|cx, _| {
                let summary = text.lines().next().unwrap_or_default();
                cx.write_log(level, "backup", format_args!("{summary}"));
                let error = result.as_ref().err().map(|it| it.text.as_str());
                cx.with(|backups: &mut Self, cx| backups.end_span(cx, error));
                cx.get_mut::<Self>().last = text;
            });
            reply.send(result);
            Ok(())
        });

        self.running = Some(Operation {
            title,
            task,
            progress,
            is_backup: false,
        });
        Ok(answer)
    }

    /// An operation can outlast its command, so it has a trace of its own, which links to that of the command.
    fn begin_span(&mut self, cx: &mut KernelContext, title: &str) {
        self.end_span(cx, Some("it did not finish"));
        let now = cx.now();
        let span = cx.spans.begin_request(now, "backup operation", None);
        cx.spans.set_attribute(&span, "title", title);
        if let Some(command) = cx.spans.current_context() {
            cx.spans.follows_from(&span, command);
        }
        self.span = Some(span);
    }

    fn end_span(&mut self, cx: &mut KernelContext, error: Option<&str>) {
        let Some(span) = self.span.take() else {
            return;
        };
        let now = cx.now();
        match error {
            Some(error) => cx.spans.fail(now, span, format_args!("{error}")),
            None => cx.spans.end(now, span),
        }
    }

    /// While this node is up, its lock keeps the others out, and one of them may run the schedule by now.
    fn remove_abandoned_lock(&mut self, cx: &mut KernelContext) {
        self.unlocking.take_if(|it| it.is_ready());
        let is_busy = self.running.is_some() || self.unlocking.is_some();
        // A node that reaches no leader is unlikely to reach the repository.
        if is_busy || !cx.get::<Database>().has_leader() {
            return;
        }
        for (name, state) in &mut self.targets {
            if cx.now() >= state.unlock_at
                && let Some(owner) = state.lock_owner.clone()
            {
                state.unlock_at = cx.now() + UNLOCK_INTERVAL;
                let name = name.clone();
                let task = cx.start_task(TIMEOUT, async move |task| {
                    Box::pin(create::remove_lock(task, name, owner)).await
                });
                self.unlocking = Some(task);
                return;
            }
        }
    }

    /// `earlier` is the job that the backup goes on with.
    fn start_backup(
        &mut self,
        cx: &mut KernelContext,
        name: String,
        user: Option<String>,
        earlier: Option<BackupJob>,
    ) -> Result<Receiver<Result<String>>> {
        let (target, _) = find_target(cx, &name)?;
        let job = BackupJob {
            target: name.clone(),
            node: cx.config.current().node(),
            is_scheduled: target.is_scheduled_here(cx)
                || earlier.as_ref().is_some_and(|it| it.is_scheduled),
        };
        let work = async move |mut task: TaskContext, progress| {
            let stored = job.store(&mut task, earlier.as_ref()).await;
            if earlier.is_some() {
                stored?;
            }
            run_backup(&mut task, &job, user, &progress).await
        };
        let answer = self.start(cx, format!("the backup to {name}"), work)?;
        if let Some(operation) = &mut self.running {
            operation.is_backup = true;
        }
        Ok(answer)
    }

    /// Goes on with a restore that has a record. `prepare` runs first, and may make that record.
    fn start_restore(
        &mut self,
        cx: &mut KernelContext,
        origin: u8,
        user: String,
        prepare: LocalWork,
    ) -> Result<Receiver<Result<String>>> {
        let work = async move |mut task: TaskContext, progress| {
            let result = match prepare(task.clone()).await {
                Ok(()) => restore::resume(&mut task, origin, &progress).await,
                Err(failure) => Err(failure),
            };
            let kinds = [EventKind::RestoreDone, EventKind::RestoreFailed];
            record_result(&mut task, kinds, "backup", Some(user), &result);
            result
        };
        self.start(cx, "the restore".into(), work)
    }

    /// Whether this node should go on with the work of `node`.
    fn is_heir(&mut self, cx: &KernelContext, node: u8, is_movable: bool) -> bool {
        if node == cx.config.current().node() {
            return true;
        }
        if cx.get::<Cluster>().joined_nodes().contains(&node) {
            return false;
        }
        let since = *self.down_since.entry(node).or_insert(cx.now());
        is_movable && cx.get::<Database>().is_leader() && cx.now() >= since + TAKEOVER_AFTER
    }

    /// Starts a restore or backup that a reboot or a dead node has interrupted.
    fn resume(&mut self, cx: &mut KernelContext) {
        let joined = cx.get::<Cluster>().joined_nodes();
        self.down_since.retain(|node, _| !joined.contains(node));
        // While the switch is away, all nodes seem to be down. The first leader must not take over from one that is not.
        if !cx.get::<Database>().has_leader() {
            self.down_since.clear();
        }

        let is_free = |backups: &Self, cx: &KernelContext| {
            backups.running.is_none() && cx.get::<Database>().has_leader()
        };

        for mut record in RestoreRecord::all(cx) {
            if let Some(error) = &record.error {
                self.warnings.push(format!(
                    "a restore on node {} has stopped: {error}; repeat it there, or run backup cancel",
                    record.origin
                ));
            } else if self.is_heir(cx, record.runner, !record.needs_origin) && is_free(self, cx) {
                let own = cx.config.current().node();
                let origin = record.origin;
                let user = record.user.clone();
                let take_over: LocalWork = Box::new(move |mut task| {
                    Box::pin(async move { record.change(&mut task, &|it| it.runner = own).await })
                });
                // It cannot be refused, because nothing else is running.
                let _ = self.start_restore(cx, origin, user, take_over);
            } else if record.needs_origin && self.down_since.contains_key(&record.runner) {
                let node = record.runner;
                let text =
                    format!("a restore waits for node {node}; start it, or run backup cancel");
                self.warnings.push(text);
            }
        }

        for job in BackupJob::all(cx) {
            let Some(state) = self.targets.get(&job.target) else {
                continue;
            };
            let is_shared = state.target.is_shared();
            if self.is_heir(cx, job.node, is_shared) && is_free(self, cx) {
                let _ = self.start_backup(cx, job.target.clone(), None, Some(job));
            }
        }
    }

    /// Updates the targets' states, and returns one whose backup should start on this node.
    fn check_schedules(&mut self, cx: &mut KernelContext) -> Option<String> {
        let now_secs = unix_secs(cx);
        let jobs = BackupJob::all(cx);
        let own = cx.config.current().node();
        let can_start = self.running.as_ref().is_none_or(Operation::gives_way);
        let mut due = None;
        for (name, state) in &mut self.targets {
            state.is_overdue = false;
            state.is_orphaned = false;
            let Some(interval) = state.target.interval_secs() else {
                continue;
            };
            state.is_orphaned = state.target.is_orphaned(cx);

            let Some(start) = interval_start(cx, name) else {
                // The first backup waits for one interval, so that a half-restored cluster displaces no good one.
                let update = TableUpdate::new(TABLE).require(name, FieldCondition::Absent);
                let update = update.put(name, now_secs.to_string());
                cx.get_mut::<Database>().update_table(update);
                continue;
            };

            if start > state.began_secs {
                // Another node has written a backup since.
                cx.is_unsaved |= state.problem.is_some();
                state.problem = None;
            }

            // A clock that was set back must not suspend the schedule.
            state.is_overdue = now_secs.abs_diff(start) > 2 * interval;
            let is_due = state.due_secs(start).is_some_and(|it| now_secs >= it)
                || start.saturating_sub(now_secs) >= interval;
            let is_relevant = |it: &&BackupJob| state.target.is_shared() || it.node == own;
            let is_running = jobs.iter().filter(is_relevant).any(|it| it.target == *name);
            let is_own = state.target.is_scheduled_here(cx);
            let is_free = due.is_none() && can_start && !is_running;
            if is_due && is_own && is_free && cx.now() >= state.retry_at {
                state.retry_at = cx.now() + RETRY_INTERVAL.min(Duration::from_secs(interval));
                due = Some(name.clone());
            }
        }
        due
    }
}

type LocalWork = Box<dyn FnOnce(TaskContext) -> rayos_backup::Pending>;

/// Writes a backup, and records how that went.
async fn run_backup(
    task: &mut TaskContext,
    job: &BackupJob,
    user: Option<String>,
    progress: &Rc<Progress>,
) -> Result<String> {
    let name = &job.target;
    let mut began_secs = task.with(|cx, _| unix_secs(cx));
    let mut problem = None;
    let mut is_recorded = false;
    let result = match create::create(task, job, progress).await {
        Err(failure) => Err(failure),
        Ok(created) => {
            // Even an incomplete backup ends the interval. Repeating it every few minutes would displace all others.
            began_secs = created.began_secs;
            let update = TableUpdate::new(TABLE).put(name, began_secs.to_string());
            is_recorded = job.is_scheduled && kv::update(task, update).await.is_ok();
            problem = created.warning;
            match created.error {
                Some(error) => Err(format!("{error}\n{}", created.answer).into()),
                None => Ok(created.answer),
            }
        }
    };
    // If this fails, there is one backup more than was asked for.
    let _ = kv::update(task, job.removal()).await;

    let kinds = [EventKind::BackupDone, EventKind::BackupFailed];
    record_result(task, kinds, name, user, &result);
    if let Err(Failure { text, .. }) = &result {
        let summary = text.lines().next().unwrap_or_default();
        problem = Some(format!("failed: {summary}"));
    }
    task.with(|cx, _| {
        cx.is_unsaved = true;
        let now = cx.now();
        if let Some(state) = cx.get_mut::<Backups>().targets.get_mut(name) {
            state.problem = problem;
            state.began_secs = began_secs;
            if is_recorded {
                state.is_overdue = false;
                state.retry_at = Instant::ZERO;
            } else if let Some(interval) = state.target.interval_secs() {
                state.retry_at = now + RETRY_INTERVAL.min(Duration::from_secs(interval));
            }
        }
    });
    result
}

impl Subsystem for Backups {
    fn step(&mut self, cx: &mut KernelContext) {
        self.running.take_if(|it| it.task.is_ready());
        if let Some(node) = cx.get::<ObjectStore>().node() {
            // After a long outage, a backup takes new snapshots. Without the old ones it only has more to read.
            let needs_snapshots =
                |it: &Operation| it.is_backup && it.long_outage(cx.now()).is_none();
            node.state().own.is_backup_running = self.running.as_ref().is_some_and(needs_snapshots);
        }

        if cx.now() < self.check_at {
            return;
        }
        self.check_at = cx.now() + CHECK_INTERVAL;

        self.warnings.clear();
        if let Some(operation) = &self.running
            && let Some(outage) = operation.long_outage(cx.now())
        {
            let text = format!("{} is waiting: {}", operation.title, outage.reason);
            self.warnings.push(text);
        }

        self.resume(cx);
        if let Some(name) = self.check_schedules(cx) {
            // It cannot be refused: the target exists, and whatever is running gives way.
            let _ = self.start_backup(cx, name, None, None);
        }
        self.remove_abandoned_lock(cx);
    }

    fn save(&self, saved: &mut SavedSettings) {
        let failed = self.targets.iter().filter(|(_, it)| it.problem.is_some());
        saved.put_list(SAVED_LIST, failed.map(|(name, it)| (name, it.began_secs)));
        let targets = self.targets.iter();
        let locks = targets.filter_map(|(name, it)| Some((name, it.lock_owner.as_ref()?)));
        saved.put_list(SAVED_LOCKS, locks);
    }

    fn restore(&mut self, _: &mut KernelContext, saved: &SavedSettings) {
        for (name, owner) in saved.list::<(String, String)>(SAVED_LOCKS) {
            if let Some(state) = self.targets.get_mut(&name) {
                state.lock_owner = Some(owner);
            }
        }
        for (name, began_secs) in saved.list::<(String, u64)>(SAVED_LIST) {
            if let Some(state) = self.targets.get_mut(&name) {
                state.problem = Some("failed or was incomplete; see cluster timeline".into());
                state.began_secs = began_secs;
            }
        }
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        let has_work = !self.targets.is_empty() || !self.warnings.is_empty();
        (has_work || RestoreRecord::exists(cx)).then_some(self.check_at)
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        for (name, state) in &self.targets {
            let health = [
                (
                    "backup_has_failed",
                    "Whether this node's last backup failed or left something out.",
                    Value::Gauge(state.problem.is_some().into()),
                ),
                (
                    "backup_is_overdue",
                    "Whether no backup has succeeded for two intervals.",
                    Value::Gauge(state.is_overdue.into()),
                ),
            ];
            emit(&[("target", name.as_str())], visit, &health);
        }
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        for warning in &self.warnings {
            visit("backup status", format_args!("{warning}"));
        }
        for (name, state) in &self.targets {
            let problem = match &state.problem {
                Some(problem) => problem.clone(),
                None if state.is_overdue => "is overdue".into(),
                None if state.is_orphaned => format!(
                    "runs on the leader: node {} is not a member; choose another with backup target add --node",
                    state.target.node
                ),
                None => continue,
            };
            visit(
                "backup status",
                format_args!("the backup to {name} {problem}"),
            );
        }
    }
}
