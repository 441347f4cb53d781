//! Takes snapshots of distributed volumes at intervals, and deletes old ones.
//!
//! The cluster's leader takes the snapshots, and puts the time into each snapshot's name. These names are the only
//! record of which snapshots a schedule has taken, and every node can read them. So a new leader needs no state from
//! the previous leader, and every node can warn if a snapshot is late.

use super::Lookup;
use super::cleanup::SnapshotCleanup;
use super::demand::{self, KeepCounts, SCHEDULES_HAVE_QUOTA};
use super::target::{SCHEDULE_PREFIX, TargetResolver, is_valid_target, object_node, project_of};
use super::versions::{VersionCollector, keep_version, version_id};
use crate::cluster::kv::Database;
use crate::storage::commands::volumes::VOLUME;
use crate::subsystem::*;
use crate::workloads::containers::{KeptVersions, ProjectVersion};
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::log::Level;
use rayos_base::oneshot::Receiver;
use rayos_base::quantity::parse_duration;
use rayos_base::report::Report;
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_time::WallTime;
use rayos_config::{Claim, Configuration, Kind, Resource, ResourceError, Schema};
use rayos_diststore::DISTSTORE_VOLUMES_MAX;
use rayos_diststore::error::ObjectStoreResult;
use rayos_diststore::node::ObjectNode;
use rayos_diststore::volume::{SnapshotRequest, SnapshotSet};
use serde::{Deserialize, Serialize};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const INTERVAL_SECS_MIN: u64 = 10;
/// How long a snapshot may be late before the node warns. It allows for a leader election and another attempt.
const OVERDUE_AFTER: Duration = Duration::from_secs(15);
/// The timeout for taking one snapshot and deleting the old ones.
const TAKE_TIMEOUT: Duration = Duration::from_secs(600);
/// The most snapshots that a schedule may keep. A volume can have only 80 besides those of backups, so this leaves
/// room for another schedule, or for snapshots that users take by hand.
const KEEP_MAX: u64 = 48;

const EVERY: Argument = required("TIME", ArgumentKind::Text).named("--every");
const KEEP: Argument = required(
    "COUNT",
    ArgumentKind::Number {
        min: 1,
        max: KEEP_MAX,
    },
)
.named("--keep");

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "storage",
    actions! {
        "schedules" [] "list the schedules of snapshots", READ_ONLY, read_only(list);
        "schedules add" [VOLUME, EVERY, KEEP]
            "take snapshots of a distributed volume or project:NAME at an interval", DISK_WRITE, mutating(add);
        "schedules remove" [VOLUME] "remove a schedule; its snapshots stay", DISK_WRITE, mutating(remove);
    },
)];

pub(super) const CONTROLLER: Controller = Controller {
    kinds: &[Schema::of::<SnapshotSchedule>()],
    check,
    apply,
};

/// The configuration of a schedule. The resource's name is the volume or `project:NAME` to take snapshots of.
#[derive(Default, Serialize, Deserialize)]
struct SnapshotSchedule {
    every: String,
    keep: u64,
}

impl Resource for SnapshotSchedule {
    const KIND: Kind = Kind::named("snapshots");

    fn claims(&self) -> Vec<Claim> {
        [Claim::new("snapshot schedules", DISTSTORE_VOLUMES_MAX, 1)].into()
    }
}

impl SnapshotSchedule {
    /// Returns the interval in seconds.
    fn validate(&self, target: &str) -> Result<u64, String> {
        if !is_valid_target(target) {
            return Err("invalid name; expected a volume or project:NAME".into());
        }
        if !(1..=KEEP_MAX).contains(&self.keep) {
            return Err(format!("invalid keep; expected 1 to {KEEP_MAX}"));
        }
        let secs = parse_duration(&self.every).map_or(0, |it| it.as_millis() / 1000);
        if secs < INTERVAL_SECS_MIN {
            return Err(format!(
                "invalid interval; expected at least {INTERVAL_SECS_MIN}s"
            ));
        }
        Ok(secs)
    }
}

fn check(config: &Configuration) -> Result<(), ResourceError> {
    for (target, schedule) in config.all::<SnapshotSchedule>() {
        let result = schedule.validate(target);
        result.map_err(|text| config.error::<SnapshotSchedule>(target, text))?;
    }
    Ok(())
}

fn keep_counts(config: &Configuration) -> KeepCounts {
    let mut counts = KeepCounts::new();
    for (target, schedule) in config.all::<SnapshotSchedule>() {
        counts.insert(target.into(), schedule.keep.min(KEEP_MAX) as usize);
    }
    counts
}

fn apply(config: &Configuration, cx: &mut KernelContext) -> Vec<ResourceError> {
    let schedules = &mut cx.get_mut::<Snapshots>().schedules;
    let mut old = core::mem::take(schedules);
    for (target, schedule) in config.all() {
        let mut runner = old.remove(target).unwrap_or_default();
        runner.schedule = schedule;
        schedules.insert(target.into(), runner);
    }
    Vec::new()
}

/// The snapshots of one schedule. They are named `auto:TIME` for a single volume, and `auto:PROJECT/TIME` for a
/// project. Sorting the names sorts the snapshots by time.
struct SnapshotSeries {
    volumes: Vec<String>,
    project: Option<String>,
    prefix: String,
    keep: usize,
}

impl SnapshotSeries {
    fn name_at(&self, unix_secs: u64) -> String {
        format!("{}{}", self.prefix, WallTime::from_secs(unix_secs))
    }

    fn includes(&self, name: &str) -> bool {
        let time = name.strip_prefix(self.prefix.as_str());
        time.is_some_and(|it| !it.contains('/'))
    }

    /// Returns the snapshots that the schedule has, oldest first. A project's snapshot spans several volumes. It counts
    /// as one and is deleted from all of those volumes, so that no incomplete snapshot is left.
    fn sets(&self, node: &ObjectNode) -> Vec<SnapshotSet> {
        let mut oldest_first = SortedMap::new();
        let mut sets = SortedMap::<String, Vec<String>>::new();
        for (volume, record) in node.volumes().list().iter() {
            // For a project, search all volumes: the prefix names the project, so this also finds the snapshots of
            // volumes that have left the project.
            if self.project.is_none() && !self.volumes.contains(volume) {
                continue;
            }
            for snapshot in record.snapshots.iter().filter(|it| self.includes(&it.name)) {
                let set = sets.entry(snapshot.name.clone()).or_default();
                if set.is_empty() {
                    oldest_first.insert(snapshot.image, snapshot.name.clone());
                }
                set.push(volume.clone());
            }
        }

        let mut ordered = Vec::new();
        for name in oldest_first.into_values() {
            let volumes = sets.remove(&name).unwrap_or_default();
            ordered.push(SnapshotSet { name, volumes });
        }
        ordered
    }

    /// Deletes the oldest snapshots until only `keep` are left.
    async fn prune(&self, node: &ObjectNode) -> ObjectStoreResult<()> {
        let sets = self.sets(node);
        let surplus_count = sets.len().saturating_sub(self.keep);
        for SnapshotSet { name, volumes } in sets.into_iter().take(surplus_count) {
            node.volumes().delete_snapshots(volumes, name).await?;
        }
        Ok(())
    }

    async fn take(
        &self,
        node: &ObjectNode,
        unix_secs: u64,
        label: Option<u64>,
    ) -> ObjectStoreResult<()> {
        // Delete old snapshots before taking the new one, too. If the user has lowered `keep` because space is short,
        // this call makes room for the new snapshot.
        self.prune(node).await?;

        let request = SnapshotRequest {
            volumes: self.volumes.clone(),
            name: self.name_at(unix_secs),
            label,
            has_quota: SCHEDULES_HAVE_QUOTA,
            // At a limit, a shorter history is better than one that never gets newer.
            replaceable: self.sets(node),
        };
        node.volumes().take_snapshot(request).await
    }

    /// Takes a snapshot, stores the project's `version` for it, and deletes old snapshots.
    async fn advance(
        self,
        mut cx: TaskContext,
        unix_secs: u64,
        version: Option<ProjectVersion>,
    ) -> Result<(), Failure> {
        let node = cx.with(|kernel, _| object_node(kernel).cloned())?;
        let label = version.as_ref().map(ProjectVersion::id);
        let series = Rc::new(self);
        let taker = series.clone();
        let taken = node.spawn(async move |node| taker.take(&node, unix_secs, label).await);
        taken.await??;

        if let Some(project) = &series.project
            && let Some(version) = &version
            && let Err(why) = keep_version(&mut cx, project, version).await
        {
            // Go on, because deleting old snapshots may make room for the next version.
            cx.with(|kernel, _| {
                let text = format_args!("a snapshot of {project} has only the data: {}", why.text);
                kernel.write_log(Level::Warn, "storage", text);
            });
        }

        let pruned = node.spawn(async move |node| series.prune(&node).await);
        Ok(pruned.await??)
    }

    /// Whether the snapshot `name` was taken with a version of the project that the configuration lacks.
    fn lacks_version(&self, cx: &KernelContext, node: &ObjectNode, name: &str) -> bool {
        let Some(project) = &self.project else {
            return false;
        };
        let id = version_id(node, &self.volumes, name);
        id.is_some_and(|it| !KeptVersions::ids(cx.config.current(), project).contains(&it))
    }
}

#[derive(Default)]
struct ScheduleRunner {
    schedule: SnapshotSchedule,
    running: Option<Receiver<Result<(), Failure>>>,
    due_since: Option<Instant>,
    is_overdue: bool,
    is_paused: bool,
    /// Since when the snapshot of the current interval has lacked the project's services and images.
    incomplete_since: Option<Instant>,
    is_incomplete: bool,
    /// Why the snapshot that is due was not taken, if this node knows.
    failure: Option<String>,
}

impl ScheduleRunner {
    fn step(&mut self, cx: &mut KernelContext, resolver: &TargetResolver, target: &str) {
        if let Some(finished) = self.running.take_if(|it| it.is_ready()) {
            match finished.try_recv() {
                Some(Ok(Ok(()))) => self.due_since = None,
                Some(Ok(Err(error))) => self.failure = Some(error.text),
                _ => {}
            }
        }
        let is_current = self
            .catch_up(cx, resolver, target)
            .unwrap_or_else(|failure| {
                self.failure = Some(failure.text);
                false
            });
        let now = cx.now();
        if is_current {
            self.due_since = None;
            self.failure = None;
        } else {
            self.due_since.get_or_insert(now);
        }
        self.is_overdue = self
            .due_since
            .is_some_and(|it| now.since(it) >= OVERDUE_AFTER);
    }

    /// Returns whether the current interval needs no further snapshot. If it needs one and this node is the cluster's
    /// leader, starts to take the snapshot.
    fn catch_up(
        &mut self,
        cx: &mut KernelContext,
        resolver: &TargetResolver,
        target: &str,
    ) -> Result<bool, Failure> {
        let interval_secs = self.schedule.validate(target)?;
        let now = cx.clock.at(cx.now()).ok_or("the clock is not set")?;
        let now_secs = now.as_secs();
        let node = object_node(cx)?;

        // Take no snapshots while the project is down, that is, while no service mounts its volumes. The data does not
        // change then, and each new snapshot would push out an old one. The user may have taken the project down
        // because of a problem, and may need the old snapshots to roll back.
        let found = resolver.resolve(cx, target)?;
        self.is_paused = found.is_down;
        if self.is_paused {
            self.note_completeness(cx.now(), false);
            return Ok(true);
        }

        let series = SnapshotSeries {
            volumes: found.volumes,
            project: project_of(target).map(String::from),
            prefix: match project_of(target) {
                Some(project) => format!("{SCHEDULE_PREFIX}{project}/"),
                None => SCHEDULE_PREFIX.into(),
            },
            keep: self.schedule.keep as usize,
        };
        let start_secs = now_secs - now_secs % interval_secs;
        // Look only for a snapshot whose time is within the current interval. If the clock was set back, there are
        // snapshots with times in the future. Counting those would suspend the schedule until the clock had caught up.
        let current = series.name_at(start_secs)..series.name_at(start_secs + interval_secs);
        for volume in &series.volumes {
            let record = node.volumes().get(volume)?;
            let mut names = record.snapshots.iter().map(|it| &it.name);
            if let Some(name) = names.find(|it| series.includes(it) && current.contains(*it)) {
                self.note_completeness(cx.now(), series.lacks_version(cx, node, name));
                return Ok(true);
            }
        }
        if self.running.is_none() && cx.get::<Database>().is_leader() {
            let version = resolver.version(cx, target);
            self.running = Some(cx.start_task(TAKE_TIMEOUT, async move |cx| {
                series.advance(cx, now_secs, version).await
            }));
        }
        Ok(false)
    }

    /// A version is stored shortly after its snapshot, so a missing one becomes a problem only after `OVERDUE_AFTER`.
    fn note_completeness(&mut self, now: Instant, lacks_version: bool) {
        if lacks_version {
            let since = *self.incomplete_since.get_or_insert(now);
            self.is_incomplete = now >= since + OVERDUE_AFTER;
        } else {
            self.incomplete_since = None;
            self.is_incomplete = false;
        }
    }

    fn problem(&self) -> Option<String> {
        if !self.is_overdue {
            let problem = "without services and images; see log warn on the leader";
            return self.is_incomplete.then(|| problem.into());
        }
        Some(match &self.failure {
            Some(reason) => format!("overdue: {reason}"),
            None => "overdue".into(),
        })
    }
}

#[derive(Default)]
pub(crate) struct Snapshots {
    schedules: SortedMap<String, ScheduleRunner>,
    check_at: Instant,
    /// The warning that the schedules no longer fit.
    shortage: Option<String>,
    cleanup: SnapshotCleanup,
    versions: VersionCollector,
}

impl Subsystem for Snapshots {
    fn step(&mut self, cx: &mut KernelContext) {
        self.cleanup.step(cx);
        self.versions.step(cx);
        if self.schedules.is_empty() {
            self.shortage = None;
            return;
        }
        if cx.now() < self.check_at {
            return;
        }

        self.check_at = cx.now() + CHECK_INTERVAL;
        let resolver = TargetResolver::default();
        for (target, runner) in &mut self.schedules {
            runner.step(cx, &resolver, target);
        }
        let schedules = keep_counts(cx.config.current());
        self.shortage = demand::find_warning(cx, &resolver, &schedules);
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        let check_at = (!self.schedules.is_empty()).then_some(self.check_at);
        let cleanup_at = self.cleanup.next_deadline(cx);
        let versions_at = self.versions.next_deadline(cx);
        [check_at, cleanup_at, versions_at]
            .into_iter()
            .flatten()
            .min()
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        if let Some(warning) = &self.cleanup.warning {
            visit("storage snapshots", format_args!("{warning}"));
        }
        if let Some((line, _)) = &self.cleanup.deletion {
            let text = format_args!("snapshots were deleted to make room: {line}");
            visit("storage snapshots", text);
        }
        if let Some(warning) = &self.shortage {
            visit("storage schedules", format_args!("{warning}"));
        }
        for (target, runner) in &self.schedules {
            if let Some(problem) = runner.problem() {
                let text = format_args!("the snapshot of {target} is {problem}");
                visit("storage schedules", text);
            }
        }
    }
}

fn list(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("schedules", columns![volume every keep state]);
    for (target, runner) in &cx.get::<Snapshots>().schedules {
        let SnapshotSchedule { every, keep } = &runner.schedule;
        let problem = runner.problem();
        let state = if runner.is_paused { "paused" } else { "ok" };
        table.row(
            cells! { target.as_str(), every.as_str(), *keep, problem.as_deref().unwrap_or(state) },
        );
    }
    Ok(())
}

fn add(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let target = String::from(call.text(VOLUME).unwrap_or_default());
    let schedule = SnapshotSchedule {
        every: call.text(EVERY).unwrap_or_default().into(),
        keep: call.number(KEEP).unwrap_or_default(),
    };
    configure(call, cx, move |config, cx| {
        let resolver = TargetResolver::default();
        resolver.resolve(cx, &target)?;

        let old = keep_counts(config);
        config.put(&target, &schedule);
        demand::check_change(cx, &resolver, &old, &keep_counts(config))?;
        Ok(format!("scheduled snapshots of {target}"))
    })
}

fn remove(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let target = String::from(call.text(VOLUME).unwrap_or_default());
    configure(call, cx, move |config, _| {
        if !config.remove::<SnapshotSchedule>(&target) {
            return Err("no such schedule; see storage schedules".into());
        }
        Ok(format!("removed the schedule of {target}"))
    })
}
