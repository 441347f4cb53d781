//! Backups: targets, their schedule, and the operation that is running.
//!
//! An operation is a background task, because it may outlast the session that started it; a restore may even end that
//! session. Limits: one operation at a time on a node.

mod backend;
mod commands;
pub(crate) mod coverage;
mod operations;
mod selection;
mod volumes;

use crate::clients::NetClients;
use crate::cluster::Cluster;
use crate::cluster::kv::{Database, FieldCondition, TableUpdate};
use crate::cluster::objects::ObjectStore;
use crate::cluster::timeline::{self, EventKind, TimelineEvent};
use crate::storage::Storage;
use crate::subsystem::*;
use crate::workloads::containers::Containers;
use crate::workloads::vm::Guests;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_backup::volumes::{BackupSnapshot, delete_snapshots};
use rayos_backup::{KeyFile, Result};
use rayos_base::log::Level;
use rayos_base::measurement::{MeasurementVisitor, Value, emit};
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::quantity::parse_duration;
use rayos_base::sorted::SortedMap;
use rayos_base::span::OpenSpan;
use rayos_base::time::{Duration, Instant};
use rayos_config::{Configuration, Kind, Resource, ResourceError, Schema};
use serde::{Deserialize, Serialize};

uses!(Backups: Storage, NetClients, Containers, Guests, Cluster, Database, ObjectStore);

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS],
    controllers: &[Controller {
        kinds: &[Schema::of::<BackupTarget>(), Schema::of::<KeyFile>()],
        check,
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
const UNLOCK_INTERVAL: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(600);
/// Large backups take days on a slow link. Each request has its own timeout.
const TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);

#[derive(Clone, Serialize, Deserialize)]
#[serde(default)]
struct BackupTarget {
    location: String,
    region: String,
    /// An interval, or `never`.
    every: String,
    keep: usize,
    /// The node that runs the schedule while it is up.
    node: u8,
}

impl Resource for BackupTarget {
    const KIND: Kind = Kind::named("backup");
}

impl Default for BackupTarget {
    fn default() -> Self {
        Self {
            location: String::new(),
            region: "us-east-1".into(),
            every: "never".into(),
            keep: 30,
            node: 1,
        }
    }
}

impl BackupTarget {
    fn interval_secs(&self) -> Option<u64> {
        Some(parse_duration(&self.every)?.as_millis() / 1000)
    }

    /// Whether this node runs the schedule. The leader stands in for a node that is down.
    fn is_scheduled_here(&self, cx: &KernelContext) -> bool {
        let is_up = cx.get::<Cluster>().joined_nodes().contains(&self.node);
        self.node == cx.config.current().node() || (!is_up && cx.get::<Database>().is_leader())
    }

    /// Whether all nodes write to one repository. A directory is on each node's own disk.
    fn is_shared(&self) -> bool {
        let location = backend::Location::parse(&self.location);
        matches!(location, Ok(backend::Location::Bucket(_)))
    }

    /// Whether a person must choose another node. For a shared repository, the leader succeeds one that was removed.
    fn is_orphaned(&self, cx: &KernelContext) -> bool {
        let was_member = cx.get::<Cluster>().keyring().nodes.contains_key(&self.node);
        let has_successor = was_member && self.is_shared();
        is_outside_cluster(cx, self.node) && !has_successor
    }

    /// Names the snapshots of one repository, whose lock guards them.
    fn snapshot_series(&self, name: &str, node: u8) -> String {
        if self.is_shared() {
            name.into()
        } else {
            format!("{name}:{node}")
        }
    }
}

/// Whether the target of a snapshot is gone, or its repository has fallen out of use, like the directory of a stand-in.
fn is_abandoned(config: &Configuration, now_secs: u64, snapshot: &BackupSnapshot<'_>) -> bool {
    let name = snapshot.series.split(':').next().unwrap_or_default();
    let Some(target) = config.get::<BackupTarget>(name) else {
        return true;
    };
    let age_secs = now_secs.saturating_sub(snapshot.created_secs);
    let may_be_read = age_secs <= TIMEOUT.as_millis() / 1000;
    !may_be_read && target.snapshot_series(name, target.node) != snapshot.series
}

fn is_target(config: &Configuration, directory: &str) -> bool {
    config.all::<BackupTarget>().any(|(_, it)| {
        it.location
            .trim_matches('/')
            .eq_ignore_ascii_case(directory)
    })
}

fn check(config: &Configuration) -> core::result::Result<(), ResourceError> {
    let is_name = |name| crate::workloads::name::parse(name).is_some();
    let targets = Vec::from_iter(config.all::<BackupTarget>());
    for (name, target) in &targets {
        let is_interval = target.every == "never" || target.interval_secs() >= Some(60);
        let (field, problem) = match backend::Location::parse(&target.location) {
            Err(problem) => ("location", problem),
            _ if !is_name(name) => ("name", "use up to 32 letters, digits, - and _"),
            _ if !is_name(&target.region) => ("region", "expected a name such as us-east-1"),
            _ if !is_interval => ("every", "expected never, or at least 1m"),
            _ if !(1..=1000).contains(&target.keep) => ("keep", "expected 1 to 1000"),
            _ if !(1..=254).contains(&target.node) => ("node", "expected 1 to 254"),
            _ => continue,
        };
        let text = format!("invalid {field}; {problem}");
        return Err(config.error::<BackupTarget>(name, text).at(field));
    }
    Ok(())
}

fn apply(config: &Configuration, cx: &mut KernelContext) -> Vec<ResourceError> {
    let mut old = core::mem::take(&mut cx.get_mut::<Backups>().targets);
    for (name, target) in config.all() {
        let mut state = old.remove(name).unwrap_or_default();
        state.target = target;
        cx.get_mut::<Backups>().targets.insert(name.into(), state);
    }
    for name in old.keys() {
        let update = TableUpdate::new(TABLE).delete(name);
        cx.get_mut::<Database>().update_table(update);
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

#[derive(Default)]
pub struct Backups {
    targets: SortedMap<String, TargetState>,
    /// What the operation is, and its task.
    running: Option<(String, Receiver<Result>)>,
    /// The task that removes an abandoned lock. It gives way to any operation, because its repository may be down.
    unlocking: Option<Receiver<Result>>,
    /// The span of the running operation.
    span: Option<OpenSpan>,
    /// The progress of the running operation.
    transferred_bytes: u64,
    /// The answer of the last operation.
    last: String,
    check_at: Instant,
    /// A random number, drawn by the first backup of a local volume.
    boot_id: Option<u64>,
}

fn unix_secs(cx: &KernelContext) -> u64 {
    cx.clock.at(cx.now()).map_or(0, |it| it.as_secs())
}

fn is_outside_cluster(cx: &KernelContext, node: u8) -> bool {
    let database = cx.get::<Database>();
    let is_member = database.member_roles().any(|(member, _)| member == node);
    database.has_leader() && !is_member && node != cx.config.current().node()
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

    /// Starts an operation. It continues if the receiver of its answer is dropped.
    fn start(
        &mut self,
        cx: &mut KernelContext,
        title: String,
        work: impl AsyncFnOnce(TaskContext) -> Result<String> + 'static,
    ) -> Result<Receiver<Result<String>>> {
        if let Some((other, _)) = self.running.as_ref().filter(|it| !it.1.is_ready()) {
            return Err(format!("{other} is running; wait, or see backup cancel").into());
        }

        self.unlocking = None;
        let (reply, answer) = channel();
        self.last = format!("{title} did not finish");
        self.transferred_bytes = 0;
        self.begin_span(cx, &title);

        let failed = format!("{title} failed");
        let task = cx.start_task(TIMEOUT, async move |mut task| {
            let result = Box::pin(work(task.clone())).await;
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

        self.running = Some((title, task));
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
                    Box::pin(operations::remove_lock(task, name, owner)).await
                });
                self.unlocking = Some(task);
                return;
            }
        }
    }

    fn start_backup(
        &mut self,
        cx: &mut KernelContext,
        name: String,
        user: Option<String>,
    ) -> Result<Receiver<Result<String>>> {
        let (target, keys) = find_target(cx, &name)?;
        let began_secs = unix_secs(cx);
        let update = TableUpdate::new(TABLE).put(&name, began_secs.to_string());
        let is_scheduler = target.is_scheduled_here(cx);

        self.start(
            cx,
            format!("the backup to {name}"),
            async move |mut task| {
                let mut skipped = Vec::new();
                let result =
                    operations::create(&mut task, &name, &target, keys, &mut skipped).await;
                let kinds = [EventKind::BackupDone, EventKind::BackupFailed];
                record_result(&mut task, kinds, &name, user, &result);

                let problem = match &result {
                    Err(failure) => Some(format!("failed: {}", failure.text)),
                    Ok(_) => skipped.first().map(|it| format!("left out volume {it}")),
                };
                let is_recorded = result.is_ok()
                    && is_scheduler
                    && crate::cluster::kv::update(&mut task, update).await.is_ok();

                task.with(|cx, _| {
                    cx.is_unsaved = true;
                    if let Some(state) = cx.get_mut::<Self>().targets.get_mut(&name) {
                        state.problem = problem;
                        state.began_secs = began_secs;
                        if is_recorded {
                            state.is_overdue = false;
                            state.retry_at = Instant::ZERO;
                        }
                    }
                });
                result
            },
        )
    }
}

impl Subsystem for Backups {
    fn step(&mut self, cx: &mut KernelContext) {
        self.running.take_if(|it| it.1.is_ready());
        if let Some(node) = cx.get::<ObjectStore>().node() {
            node.state().own.is_backup_running = self.running.is_some();
        }

        if cx.now() < self.check_at {
            return;
        }
        self.check_at = cx.now() + CHECK_INTERVAL;

        let now_secs = unix_secs(cx);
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
            let age = now_secs.abs_diff(start);
            state.is_overdue = age > 2 * interval;
            let is_own = state.target.is_scheduled_here(cx);
            let is_free = due.is_none() && self.running.is_none();
            if age >= interval && is_own && is_free && cx.now() >= state.retry_at {
                state.retry_at = cx.now() + RETRY_INTERVAL.min(Duration::from_secs(interval));
                due = Some(name.clone());
            }
        }

        if let Some(name) = due {
            // It cannot be refused: the target exists, and nothing else is running.
            let _ = self.start_backup(cx, name, None);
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

    fn next_deadline(&self, _: &KernelContext) -> Option<Instant> {
        (!self.targets.is_empty()).then_some(self.check_at)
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
