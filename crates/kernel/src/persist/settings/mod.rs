//! Keeps the configuration and the node's state on disk and in the cluster.
//!
//! The store has the authoritative configuration. Each node also saves a copy, which it puts in force at boot before
//! any port opens, and which needs no quorum.

mod commands;
mod confirmation;
mod replication;
mod snapshots;

use crate::cluster::kv::Database;
use crate::cluster::{Cluster, is_enrollable};
use crate::storage::Storage;
use crate::subsystem::*;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use confirmation::ConfirmationTimer;
use rayos_base::log::Level;
use rayos_base::measurement::MeasurementVisitor;
use rayos_base::metric::Usage;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};
use rayos_base::verdict::Verdict;
use rayos_config::CONFIG_BYTES_MAX;
use replication::Replication;
use snapshots::SnapshotLog;

uses!(SettingsStore: Storage, Cluster, Database);

pub(crate) const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS],
    controllers: &[confirmation::CONTROLLER],
    routes: &[CommandRoute {
        path: "/config.toml",
        line: "config export | text",
        content_type: "application/toml",
    }],
    limits: &[rayos_config::LIMITS],
    logs: &[snapshots::LOG],
    ..SubsystemEntry::with_constructor(|_| Box::<SettingsStore>::default())
};

/// The saved list that holds the configuration, after the 8 bytes of `SettingsStore::identity`.
const CONFIG_LIST: &str = "configuration";
const ENROLLMENT_LIST: &str = "enrollment";
/// How long the boot waits for a disk. After that, consoles work and remote clients can only repair the disk.
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval at which resources that are not in force are tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum interval between snapshots for changes of the node's state, which nobody waits for.
const WRITE_EVERY: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(crate) struct SettingsStore {
    log: SnapshotLog,
    replication: Replication,
    confirmation: ConfirmationTimer,
    /// A random number that distinguishes a log that was reopened from that of another disk.
    identity: Option<[u8; 8]>,
    /// Whether the open log has been read, even if its contents were unusable.
    is_read: bool,
    /// Whether the boot no longer waits for the disk.
    has_settled: bool,
    was_unreadable: bool,
    load_deadline: Option<Instant>,
    applied_generation: u64,
    /// The generation in the newest snapshot, and that of the last attempt to take one.
    written_generation: u64,
    collected_generation: u64,
    not_before: Instant,
    retry_at: Option<Instant>,
    warning: Option<String>,
}

impl SettingsStore {
    fn follow_disk(&mut self, cx: &mut KernelContext) {
        let is_open = self.log.step(cx);
        // Wait for devices, because resources refer to them.
        if !cx.machine.are_devices_started() || is_open && self.is_read {
            return;
        }
        self.is_read = is_open;
        let now = cx.now();
        let storage = cx.get::<Storage>();
        let is_preparing = storage.is_preparing();
        // Copying the boot image can outlast the timeout, which therefore starts after it.
        let is_formatting = is_preparing && storage.is_formatting();
        self.load_deadline = self
            .load_deadline
            .or(Some(now + LOAD_TIMEOUT))
            .filter(|_| is_preparing && !is_formatting && !is_open);
        let disk = match self.load_deadline {
            _ if is_open => self.load(cx),
            _ if is_formatting => ConfigDisk::Loading,
            Some(deadline) if now < deadline => ConfigDisk::Loading,
            None if !storage.has_system_disk() => ConfigDisk::Absent,
            _ => ConfigDisk::Unreadable,
        };
        self.was_unreadable |= disk == ConfigDisk::Unreadable;
        self.has_settled |= disk != ConfigDisk::Loading;
        if core::mem::replace(&mut cx.config.disk, disk) != disk {
            self.apply(cx, false);
        }
    }

    fn load(&mut self, cx: &mut KernelContext) -> ConfigDisk {
        match self
            .log
            .saved
            .0
            .get(CONFIG_LIST)
            .and_then(|it| it.split_first_chunk())
        {
            // What is in memory is at least as new.
            Some((identity, _)) if self.identity == Some(*identity) => {}
            Some((identity, bytes)) => {
                self.load_enrollment(cx);
                let Some(saved) = cx.config.replica.decode(bytes) else {
                    return ConfigDisk::Unreadable;
                };
                self.identity = Some(*identity);
                replication::rebase(cx, saved);
            }
            None => {
                self.load_enrollment(cx);
                self.identity = Some(cx.random_bytes());
            }
        }
        self.replication.reread();
        cx.config.generation += 1;
        cx.config.disk = ConfigDisk::Loaded;
        self.apply(cx, false);
        cx.for_each_subsystem(|it, cx| it.restore(cx, &self.log.saved));
        ConfigDisk::Loaded
    }

    /// This precedes the configuration, because the node's number selects its resources.
    fn load_enrollment(&self, cx: &mut KernelContext) {
        let saved = self.log.saved.list::<Enrollment>(ENROLLMENT_LIST).pop();
        cx.config.is_enrollable = is_enrollable(cx.get::<Storage>(), cx);
        let enrollment = saved.filter(|_| cx.config.is_enrollable);
        cx.config.set_enrollment(enrollment);
    }

    fn apply(&mut self, cx: &mut KernelContext, retries: bool) {
        self.applied_generation = cx.config.generation;
        cx.apply_config(retries);
        self.confirmation.follow(cx);
        let error = cx.config.errors().next();
        self.retry_at = error.and(
            self.retry_at
                .filter(|_| !retries)
                .or(Some(cx.now() + RETRY_INTERVAL)),
        );
        let warning = match error {
            _ if self.is_restricted(cx) => {
                Some("the configuration cannot be read from the disk".into())
            }
            error => error.map(|it| format!("{} is not in force: {}", it.key, it.failure.text)),
        };
        if let Some(text) = warning.as_ref().filter(|_| warning != self.warning) {
            cx.write_log(Level::Warn, "config", format_args!("{text}"));
        }
        self.warning = warning;
    }

    /// Whether a disk may hold restrictions that this node has not seen.
    fn is_restricted(&self, cx: &KernelContext) -> bool {
        self.identity.is_none() && self.was_unreadable && cx.config.disk != ConfigDisk::Absent
    }

    fn save_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        let due = if cx.config.generation == self.collected_generation {
            cx.is_unsaved.then_some(self.not_before)
        } else {
            Some(Instant::ZERO)
        };
        // One snapshot at a time, so that the log never evicts the last durable one.
        due.filter(|_| cx.config.disk == ConfigDisk::Loaded && self.log.is_durable(cx))
    }

    fn maybe_save(&mut self, cx: &mut KernelContext) {
        if cx.config.disk == ConfigDisk::Loaded && self.log.is_durable(cx) {
            cx.config.durable_generation = self.written_generation;
        }
        if self.save_deadline(cx).is_none_or(|due| due > cx.now()) {
            return;
        }
        cx.is_unsaved = false;
        self.not_before = cx.now() + WRITE_EVERY;
        self.collected_generation = cx.config.generation;
        let mut saved = self.log.saved.clone();
        cx.subsystems().for_each(|it| it.save(&mut saved));
        if let Some(enrollment) = cx.config.enrollment {
            saved.put_list(ENROLLMENT_LIST, [enrollment].iter());
        }
        saved
            .0
            .insert(CONFIG_LIST.into(), self.identity.unwrap_or_default().into());
        cx.config.capacity_bytes = SnapshotLog::free_bytes(cx, &saved);
        saved
            .0
            .entry(CONFIG_LIST.into())
            .or_default()
            .extend(cx.config.replica.encode());
        if self.log.write(cx, saved) {
            self.written_generation = self.collected_generation;
            // An unchanged snapshot is durable at once.
            self.maybe_save(cx);
        }
    }
}

impl Subsystem for SettingsStore {
    fn step(&mut self, cx: &mut KernelContext) {
        self.follow_disk(cx);
        if !self.has_settled {
            return;
        }
        self.confirmation.step(cx);
        self.replication.step(cx);
        let retries = self.retry_at.is_some_and(|at| at <= cx.now());
        if retries || self.applied_generation != cx.config.generation {
            self.apply(cx, retries);
        }
        self.maybe_save(cx);
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        let deadlines = [
            self.load_deadline
                .filter(|_| cx.config.disk == ConfigDisk::Loading),
            (self.applied_generation != cx.config.generation).then_some(Instant::ZERO),
            self.save_deadline(cx),
            self.retry_at,
            self.confirmation.deadline(),
            self.replication.next_deadline(cx),
        ];
        deadlines
            .into_iter()
            .take(if self.has_settled { usize::MAX } else { 1 })
            .flatten()
            .min()
    }

    fn is_idle(&self, cx: &KernelContext) -> bool {
        self.replication.is_idle() && cx.get::<Cluster>().is_idle(cx)
    }

    fn accepts_commands(&self) -> bool {
        self.has_settled
    }

    fn authorize(
        &mut self,
        cx: &mut KernelContext,
        request: &CommandRequest<'_>,
    ) -> Result<(), Failure> {
        let is_repair = matches!(
            (request.command.name, request.action.name),
            ("status", _) | ("storage", "status" | "logs" | "unlock" | "accept-loss")
        );
        if !self.is_restricted(cx) || is_repair || matches!(request.subject, Subject::Console(_)) {
            return Ok(());
        }
        let text = format_args!(
            "permission denied: the configuration cannot be read from the disk; see storage status"
        );
        Err(Failure::with_verdict(Verdict::Forbidden, text))
    }

    fn quiesce(&mut self) {
        self.not_before = Instant::ZERO;
    }

    fn is_quiesced(&self, cx: &KernelContext) -> bool {
        cx.config.disk != ConfigDisk::Loaded
            || self.log.is_durable(cx) && self.save_deadline(cx).is_none()
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        let too_large = self.log.is_too_large.then_some(snapshots::TOO_LARGE);
        let unconfirmed = self
            .confirmation
            .deadline()
            .map(|_| "a change will be rolled back unless it is confirmed");
        for text in [self.warning.as_deref(), too_large, unconfirmed]
            .into_iter()
            .flatten()
        {
            visit("config status", format_args!("{text}"));
        }
    }

    fn visit_usages(&self, cx: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        visit(&usage!(CONFIG_BYTES_MAX, used: cx.config.current().size_bytes()));
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        self.log.counters.visit(&[], visit);
    }
}
