//! Finds what needs the operator's attention, for `status` and for alerts.

use crate::clients::NetClients;
use crate::cluster::Cluster;
use crate::cluster::kv::Database;
use crate::cluster::notary::Notary;
use crate::cluster::objects::ObjectStore;
use crate::net::network::Network;
use crate::observe::rejections::LimitName;
use crate::observe::{Lookup, Observer};
use crate::storage::Storage;
use crate::subsystem::KernelContext;
use crate::workloads::containers::Containers;
use crate::workloads::schedule::overview::{ClusterOverview, ServiceState, WorkloadKind};
use crate::workloads::vm::Guests;
use crate::workloads::vm::sandbox::damage_message;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;
use rayos_base::sort::IndirectSort;
use rayos_base::time::{Duration, Instant};
use rayos_diststore::node::StorageHealth;
use rayos_drivers::devices::entry::DeviceStatus;
use rayos_monitoring::alert::rule::Severity::{self, Critical, Info, Warning};
use rayos_partition::{DiskContents, DiskState};
use rayos_raft::MemberRole;
use rayos_wal::LogArea;

/// How long a full table or log buffer counts as a problem after it last refused something.
const REJECTION_AGE_MAX: Duration = Duration::from_secs(300);

/// Receives a name and a text about it.
pub(super) type Visitor<'a> = dyn FnMut(&str, core::fmt::Arguments<'_>) + 'a;

pub(super) struct Problem {
    /// `Info` is advice, and leaves the verdict at "ok". Any other problem becomes an alert if it lasts.
    pub severity: Severity,
    pub text: String,
    /// The command to type next. It never destroys data.
    pub next: String,
    /// Identifies the problem's alert, if the first clause of `text` changes while the problem lasts, or if users can
    /// cause so many problems with the same `next` that this one would have to wait.
    pub subject: Option<&'static str>,
    pub cover: Option<Cover>,
}

/// The alert of a rule that tells of a problem or of its cause. While that alert is active, the problem is not sent.
pub(super) struct Cover {
    pub rule: &'static str,
    /// Empty if any alert of the rule covers the problem.
    pub labels: String,
}

impl Cover {
    const fn any_of(rule: &'static str) -> Self {
        Self {
            rule,
            labels: String::new(),
        }
    }
}

impl Problem {
    pub(super) fn new(severity: Severity, text: impl Into<String>, next: &str) -> Self {
        Self {
            severity,
            text: text.into(),
            next: next.into(),
            subject: None,
            cover: None,
        }
    }
}

/// Returns all problems except the alerts of rules, worst first. Among equals, causes come before their likely effects.
///
/// The monitor calls this while it runs, so it must not look the monitor up.
pub(super) fn find(cx: &KernelContext, cluster: &ClusterOverview) -> Vec<Problem> {
    let mut found = Problems(Vec::new());
    found.check_disks(cx);
    found.check_disk_health(cx);
    found.check_pool(cx);
    found.check_date(cx);
    found.check_fencing(cx);
    found.check_peer_versions(cx);
    found.check_nodes(cx, cluster);
    found.check_slow_disks(cx);
    found.check_replicated_data(cx, cluster);
    found.check_container_network(cx);
    found.check_file_systems(cx);
    found.check_workloads(cluster);
    found.check_outdated_linux(cx);
    found.check_log_flood(cx);
    found.check_machine(cx);
    if let Some(note) = cx.get::<Notary>().end_note(cx) {
        // It cannot be repaired, and a warning that never ends would hide others.
        found.add(Info, note, "bft status");
    }
    visit_warnings(cx, &mut |see, text| {
        found.add(Warning, format!("{text}"), see)
    });

    // Nearly everything fails on a node that is cut off, and the node would report all that on its return.
    if missing_quorum(cx, cluster).is_some() {
        for problem in &mut found.0 {
            problem.cover = Some(Cover::any_of("leader-lost"));
        }
    }
    found.0.sort_indirect_by_key(|it| Reverse(it.severity));
    found.0
}

/// Returns how many voters are up and how many there are, if too few are up to elect a leader.
fn missing_quorum(cx: &KernelContext, cluster: &ClusterOverview) -> Option<(usize, usize)> {
    let voters = cluster
        .nodes
        .iter()
        .filter(|it| it.role == Some(MemberRole::Voter));
    let all = voters.clone().count();
    let up = voters.filter(|it| it.is_up).count();
    let is_missing = all > 0 && up <= all / 2 && !cx.get::<Database>().has_leader();
    is_missing.then_some((up, all))
}

pub(super) fn visit_warnings(cx: &KernelContext, visit: &mut Visitor<'_>) {
    cx.subsystems().for_each(|it| it.visit_warnings(visit));
    cx.visit_share_warnings(visit);
}

pub(super) fn visit_storage_faults(cx: &KernelContext, visit: &mut Visitor<'_>) {
    let storage = cx.get::<Storage>();
    crate::storage::commands::logs::visit_problems(storage, &mut |what, reason| {
        // The store reports the repair of its log.
        if what != LogArea::STORE.name || !cx.get::<Database>().is_replacing_log() {
            visit(what, reason);
        }
    });
    storage
        .volumes
        .visit_problems(&mut |what, reason| visit(what, format_args!("{reason}")));
}

pub(super) fn visit_store_faults(cx: &KernelContext, visit: &mut Visitor<'_>) {
    for (shard, error) in cx.get::<Database>().stopped_replicas() {
        let reason = format_args!("shard {shard} has stopped: {error}");
        visit("replicated data", reason);
    }
    if let Some(problem) = cx.get::<Notary>().unavailable_reason() {
        visit("ledger", format_args!("{problem}"));
    }
    if let Some(load) = cx.get::<Database>().load() {
        visit("replicated data", format_args!("the store is {load}"));
    } else if let Some(problem) = cx.get::<Database>().unavailable_reason() {
        visit("replicated data", format_args!("{problem}"));
    }
}

pub(super) fn visit_device_faults(cx: &KernelContext, visit: &mut Visitor<'_>) {
    let devices = cx.devices();
    for device in devices.devices.iter().filter(|device| device.needs_driver) {
        let what = format!("{} {}", device.description, device.address);
        visit(&what, format_args!("{}", device.reason));
    }
    for unit in devices
        .units
        .iter()
        .filter(|unit| unit.state == DeviceStatus::Failed)
    {
        let what = format!(
            "{} {} port {}",
            unit.description, unit.controller, unit.port
        );
        visit(&what, format_args!("{}", unit.reason));
    }
}

/// How long `status` warns of the crash that ended the previous boot. Only a reboot would end the warning otherwise.
const CRASH_WARNING_LIFETIME: Duration = Duration::from_secs(7 * 86_400);

struct Problems(Vec<Problem>);

impl Problems {
    fn add(&mut self, severity: Severity, text: impl Into<String>, next: &str) {
        self.0.push(Problem::new(severity, text, next));
    }

    fn check_disks(&mut self, cx: &KernelContext) {
        let storage = cx.get::<Storage>();
        let is_diskless = storage.system_disk.layout().is_none();
        let severity = if is_diskless { Critical } else { Warning };
        let mut format_command = None;
        for disk in &cx.snapshot.disks {
            let name = disk.info.name;
            let fault = match storage.layouts.state(disk.index) {
                DiskState::Known(DiskContents::Locked { .. }) => "is locked; see storage unlock",
                DiskState::Known(DiskContents::OtherVersion { error, .. }) => {
                    &format!("has {error}")
                }
                DiskState::Known(DiskContents::Damaged(_)) => "has a damaged partition table",
                DiskState::Known(DiskContents::Unreadable(_)) => "cannot be read",
                DiskState::Known(DiskContents::Blank) => {
                    format_command.get_or_insert(format!("storage format {name}"));
                    continue;
                }
                _ => continue,
            };
            self.add(severity, format!("{name} {fault}"), "storage status");
        }

        if storage.has_lost_system_disk() {
            let text = "the system disk is gone, with this node's data";
            self.add(Critical, text, "disk list");
        } else if cx.node_number().is_none()
            && let Some(disk) = storage.install_target()
        {
            self.add(
                Info,
                "RayOS is not installed",
                &format!("install disk{disk}"),
            );
        } else if is_diskless {
            let next = format_command.as_deref().unwrap_or("storage status");
            self.add(Info, "data and workloads need a formatted disk", next);
        }
    }

    fn check_disk_health(&mut self, cx: &KernelContext) {
        let next = "device stats";
        for (name, health) in cx.devices().disk_health() {
            if let Some(failure) = health.failure {
                let text = format!("{name} is failing: {}; replace it", failure.reason());
                self.add(Critical, text, next);
            }
            if health.has_temperature_warning {
                let is_cold = health.temperature_celsius == Some(0);
                let fault = if is_cold {
                    "too cold"
                } else {
                    "too hot; improve its cooling"
                };
                self.add(Warning, format!("{name} is {fault}"), next);
            }
        }
    }

    fn check_pool(&mut self, cx: &KernelContext) {
        let storage = cx.get::<Storage>();
        let next = "storage status";
        visit_storage_faults(cx, &mut |what, reason| {
            self.add(Critical, format!("{what}: {reason}"), next);
        });
        if let Some(error) = storage.files.mount_error() {
            self.add(Warning, format!("files cannot be used: {error}"), next);
        }
        if let Some(damage) = storage.files.damage() {
            self.add(Warning, format!("files are lost: {damage}"), "df");
        }
        let pool = storage.volumes.view();
        if let Some(failure) = pool.failure {
            self.add(Critical, format!("{failure}"), next);
        } else if pool.is_degraded {
            self.add(
                Warning,
                "a disk of the pool is missing or out of date",
                next,
            );
        }
        if storage
            .pool_space()
            .is_some_and(|(used, total)| used > total / 10 * 9)
        {
            let text = "the pool is almost full";
            self.0.push(Problem {
                subject: Some(text),
                ..Problem::new(Warning, text, "storage volumes")
            });
        }
    }

    fn check_date(&mut self, cx: &KernelContext) {
        let fault = match cx.get::<NetClients>().time.date(cx.now()) {
            None => "the date is unknown",
            Some(date) if date.is_wrong => "the date is before this kernel was built",
            Some(_) => return,
        };
        let text = format!("{fault}; connect a time server, or run date set");
        self.add(Warning, text, "help date");
    }

    fn check_container_network(&mut self, cx: &KernelContext) {
        let network = cx.get::<Network>();
        let router = network.container_router.borrow();
        let dns = &cx.boot_view().config.dns;
        if let Some((role, address)) = router.find_overlap(network.stack(), dns) {
            let text = format!(
                "this node's {role} {address} is in 10.78.0.0/15, where a container may hide it"
            );
            self.add(Warning, text, "net interfaces");
        }
    }

    fn check_fencing(&mut self, cx: &KernelContext) {
        let Some(transport) = cx.get::<Cluster>().transport() else {
            return;
        };
        let advice = if cx.config.enrollment.is_some() {
            "it needs install, a reboot and cluster admit"
        } else {
            "it needs a newly formatted disk and a token from cluster add"
        };
        if transport.is_fenced() {
            let text = format!("this node is from before a rescue and is locked out; {advice}");
            self.add(Critical, text, "help cluster");
        }
        for (node, address) in transport.superseded_nodes() {
            let text = format!(
                "node {node} at {address} is from before the rescue and is locked out; {advice}"
            );
            self.add(Warning, text, "help cluster");
        }
    }

    fn check_peer_versions(&mut self, cx: &KernelContext) {
        let cluster = cx.get::<Cluster>();
        let Some(transport) = cluster.transport() else {
            return;
        };
        for node in transport.nodes_of_other_versions(cx.now()) {
            if !cluster.joined_nodes().contains(&node) {
                let text = format!("node {node} speaks another version of the cluster protocol");
                self.add(Warning, text, "cluster peers");
            }
        }
    }
    fn check_nodes(&mut self, cx: &KernelContext, cluster: &ClusterOverview) {
        let next = "cluster nodes";
        let database = cx.get::<Database>();
        if let Some((up, all)) = missing_quorum(cx, cluster)
            && !cx.get::<Cluster>().is_fenced()
        {
            let text = format!(
                "no quorum: {up} of {all} voters up; start the others, or see cluster rescue if they are gone"
            );
            self.add(Critical, text, next);
        }

        for node in cluster.nodes.iter().filter(|it| !it.is_up) {
            let number = node.number;
            let mut text = format!("node {number} is down");
            // Only a leader can change the membership.
            if node.role.is_some() && database.has_leader() {
                if cx.config.enrollment.is_some() {
                    text += "; start it, or remove it and admit a blank node";
                } else {
                    text += &format!(
                        "; start it, or a new machine with node={number}; see help cluster"
                    );
                }
            }
            self.0.push(Problem {
                cover: Some(Cover::any_of("node-lost")),
                ..Problem::new(Warning, text, next)
            });
        }

        for node in cluster.nodes.iter().filter(|it| it.is_up && it.is_drained) {
            let number = node.number;
            self.add(
                Info,
                format!("node {number} is drained"),
                &format!("cluster undrain {number}"),
            );
        }

        if cx.get::<Cluster>().admission_code().is_some() {
            let text = "this node is blank; admit it on another node, or run cluster create";
            self.add(Info, text, "cluster code");
        } else if cx.config.enrollment.is_some() && database.is_member() == Some(false) {
            self.add(
                Warning,
                "no leader has added this node yet",
                "cluster peers",
            );
        }

        let config = &cx.boot_view().config.cluster;
        if config.node.is_none() || database.is_member() != Some(false) {
            return;
        }
        if cx.get::<Cluster>().transport().is_none() {
            self.add(
                Info,
                "not in a cluster; to join one, run cluster add on a member",
                "help cluster",
            );
        } else if let Some(count) = config.bootstrap_nodes {
            self.add(
                Info,
                format!("waiting for {count} founders with formatted disks"),
                next,
            );
        } else {
            self.add(
                Info,
                "no cluster yet; create it on one node only",
                "cluster create",
            );
        }
    }

    fn check_slow_disks(&mut self, cx: &KernelContext) {
        let Some(node) = cx.get::<ObjectStore>().node() else {
            return;
        };
        for (number, count) in &node.volumes().slow_nodes() {
            let text =
                format!("node {number} has a slow disk, and is left out of {count} of the volumes");
            self.add(Warning, text, "diststore volumes");
        }
    }

    fn check_replicated_data(&mut self, cx: &KernelContext, cluster: &ClusterOverview) {
        visit_store_faults(cx, &mut |what, reason| {
            self.add(Critical, format!("{what}: {reason}"), "status all");
        });
        let has_disk = cx.get::<Storage>().system_disk.layout().is_some();
        let database = cx.get::<Database>();
        if has_disk && database.load().is_none() && database.check_running().is_err() {
            self.add(Warning, "the store has not started", "raft status");
        }
        if let Some(health) = cx.get::<ObjectStore>().node().map(|it| it.health()) {
            let severity = match health {
                StorageHealth::Healthy => return,
                StorageHealth::Syncing => Info,
                StorageHealth::Degraded if cluster.nodes.len() == 1 => {
                    let text = "distributed storage has one copy until more nodes join";
                    return self.add(Info, text, "help cluster");
                }
                StorageHealth::Degraded => Warning,
                StorageHealth::Damaged | StorageHealth::Unavailable => Critical,
            };
            let text = format!("distributed storage is {}", health.name());
            self.0.push(Problem {
                subject: Some("the health of distributed storage"),
                cover: (health == StorageHealth::Degraded).then(|| Cover::any_of("node-lost")),
                ..Problem::new(severity, text, "diststore status")
            });
        }
    }

    fn check_file_systems(&mut self, cx: &KernelContext) {
        for volume in Guests::damaged_volumes(cx) {
            let next = format!("storage check {volume}");
            self.add(Critical, damage_message(&volume), &next);
        }
    }

    fn check_workloads(&mut self, cluster: &ClusterOverview) {
        for service in &cluster.services {
            let name = &service.name;
            let ready = service.ready;
            let wanted = service.wanted;
            let severity = match service.state {
                ServiceState::Running | ServiceState::Stopped | ServiceState::Completed => continue,
                _ if service.has_crashed => Warning,
                _ if service.is_blocked && ready == 0 => Critical,
                _ if service.is_blocked => Warning,
                ServiceState::RolledBack => Warning,
                _ => Info,
            };
            let state = service.state.name();
            let mut text = format!("service {name} is {state}: {ready} of {wanted} replicas ready");
            if let Some(bytes) = service.missing_bytes {
                let mib = bytes >> 20;
                text += &format!("; it needs {mib} MiB of memory, and no node has room");
            }
            if service.has_crashed {
                text += "; it has exited with an error, so start it again, or remove it";
            }
            self.0.push(Problem {
                cover: Some(Cover {
                    rule: "service-down",
                    labels: format!("service={name}"),
                }),
                ..Problem::new(severity, text, &format!("schedule show {name}"))
            });
        }

        // A failed replica has been reported with its service.
        for it in cluster
            .workloads
            .iter()
            .filter(|it| it.has_failed && it.service.is_none())
        {
            let next = match it.kind {
                WorkloadKind::Container => "containers list",
                WorkloadKind::Vm => "vm list",
            };
            self.add(
                Warning,
                format!("{} {} has failed", it.kind.name(), it.name),
                next,
            );
        }
    }

    /// This is only advice, because every update leaves all Linux containers in this state.
    fn check_outdated_linux(&mut self, cx: &KernelContext) {
        let names = Containers::with_outdated_linux(cx);
        if !names.is_empty() {
            let names = names.join(", ");
            let text = format!("stop and start these to give them this node's Linux: {names}");
            self.add(Info, text, "containers");
        }
    }

    fn check_log_flood(&mut self, cx: &KernelContext) {
        if let Some((service, at)) = Containers::last_log_flood(cx)
            && cx.now().since(at) < REJECTION_AGE_MAX
        {
            let text = format!("{service} logs faster than can be stored; lines were dropped");
            self.add(Warning, text, &format!("schedule logs {service}"));
        }
    }

    fn check_machine(&mut self, cx: &KernelContext) {
        let boot = cx.boot_view();
        let next = "status all";
        let is_recent = cx.now().since(Instant::ZERO) < CRASH_WARNING_LIFETIME;
        if is_recent && let Some(panic) = &boot.last_panic {
            self.add(
                Warning,
                format!("the previous boot panicked: {}", panic.reason),
                next,
            );
        }
        if is_recent && boot.was_reset_by_watchdog {
            let text = "the previous boot hung, and the watchdog reset the machine";
            self.add(Warning, text, "log previous");
        }

        for (what, reason) in boot.faults() {
            self.add(Warning, format!("{what}: {reason}"), next);
        }
        for it in &boot.config.problems {
            self.add(
                Warning,
                format!("boot setting {}: {}", it.word, it.reason),
                next,
            );
        }

        visit_device_faults(cx, &mut |what, reason| {
            self.add(Warning, format!("{what}: {reason}"), "device list");
        });
        cx.devices().visit_degraded(&mut |text, next| {
            self.add(Warning, format!("{text}"), next);
        });

        for it in cx.get::<Observer>().rejections.iter() {
            if !it.usage.is_ring && cx.now().since(it.last_at) < REJECTION_AGE_MAX {
                let name = LimitName(it.usage.name);
                let capacity = it.usage.capacity;
                self.add(
                    Warning,
                    format!("{name}: limit of {capacity} reached"),
                    it.detail_command(),
                );
            }
        }
    }
}
