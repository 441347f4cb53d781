//! All containers of the cluster, on any node.
//!
//! Docker's clients expect a list of containers. The cluster instead stores services, the leader's assignment of their
//! replicas to nodes, and each node's report of its replicas' statuses. From these, each node derives its inventory: a
//! cache with one `ContainerView` for each container. The scheduler refreshes the inventory each time it runs, and
//! records the differences as events.
//!
//! The inventory can lag behind changes that other nodes have made. `list` and `find` first catch up with the cluster.

use super::events::EventLog;
use super::runs::bound_runs;
pub(crate) use super::view::{ContainerKind, ContainerView};
use super::{Lookup, Scheduler};
use crate::cluster::Cluster;
use crate::cluster::kv::Database;
use crate::storage::commands::files::is_storage_ready;
use crate::subsystem::{ConfigChange, Failure, KernelContext, TaskContext};
use crate::workloads::containers::service::ServiceResource;
use crate::workloads::containers::service::record::{key_of, service_name};
use crate::workloads::containers::{ContainerSettings, Containers};
use crate::workloads::name::DockerName;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::Ipv4Addr;
use rayos_base::digest::{Digest, sha256};
use rayos_base::sorted::SortedMap;
use rayos_config::{Configuration, Resource};
use rayos_monitoring::logs::{LogRetention, LogSelector};
pub(crate) use rayos_planner::run::RunStatus;
use rayos_planner::state::{Binding, NodeNumber, ScheduleState};
use rayos_service_spec::project::ProjectName;
use rayos_timeline::{ContainerIdentity, lasting_name};

#[derive(Default)]
pub(crate) struct Inventory {
    /// The containers of each service. The key is a hash of the service's entry in the configuration, so that an entry
    /// is parsed only when it changes.
    services: SortedMap<Digest, Vec<ContainerView>>,
    /// The settings of the cron jobs. They are not in `services`, because Docker's clients do not see their containers.
    pub jobs: Vec<ContainerSettings>,
    /// The generation of the configuration that `services` was read from.
    generation: Option<u64>,
    /// The statuses of the containers that are bound to this node, rather than placed by the leader, by name.
    pub bound: SortedMap<String, RunStatus>,
    /// The other nodes that are up.
    pub peers: Vec<NodeNumber>,
    pub is_stale: bool,
    pub events: EventLog,
    version: u64,
}

impl Inventory {
    pub(crate) fn containers(&self) -> impl Iterator<Item = &ContainerView> + Clone {
        self.services.values().flatten()
    }

    /// Updates the containers from the configuration and the scheduler's state, and records the differences as events.
    pub(super) fn refresh(&mut self, state: &ScheduleState, cx: &mut KernelContext) {
        let bound = bound_runs(cx);
        let peers = cx.get::<Cluster>().joined_nodes();
        let is_reconfigured = self.generation != Some(cx.config.generation);
        if !self.is_stale && !is_reconfigured && bound == self.bound && peers == self.peers {
            return;
        }
        self.is_stale = false;
        self.bound = bound;
        self.peers = peers;

        let config = cx.config.current();
        let known = self.containers().map(|it| (it.id.clone(), it.clone()));
        let mut before = SortedMap::from_iter(known);
        if is_reconfigured {
            self.generation = Some(cx.config.generation);
            self.read(config);
            self.events.on_reconfigured(cx);
        }

        for view in self.services.values_mut().flatten() {
            let old = before.remove(&view.id);
            if let Some(old) = &old {
                view.replica_id = old.replica_id;
                view.status = old.status.clone();
            }
            view.update(state, config.node(), &self.bound, &self.peers);
            self.events.on_container(old.as_ref(), view, cx);
        }

        for old in before.into_values() {
            let mut last = old.clone();
            if old.kind == ContainerKind::Retained {
                last.update(state, config.node(), &self.bound, &self.peers);
            }
            self.events.on_removed(&old, last, cx);
        }

        if is_reconfigured {
            let retentions = self.log_retentions(config.node());
            Containers::configure_logs(cx, retentions);
        }

        self.version += 1;
        // Run the control loop once more. Tasks that wait for a new `version` may already have been polled in this
        // tick.
        cx.request_tick();
    }

    fn log_retentions(&self, node: NodeNumber) -> Vec<(String, LogRetention)> {
        let services = self.services.values().filter_map(|views| views.first());
        let own = services.filter(|it| it.kind != ContainerKind::Bound || it.node == Some(node));
        let jobs = self
            .jobs
            .iter()
            .map(|it| (it.log_stream(Binding::Cluster), it.log_retention()));
        own.map(|it| {
            (
                it.settings.log_stream(it.binding()),
                it.settings.log_retention(),
            )
        })
        .chain(jobs)
        .collect()
    }

    fn read(&mut self, config: &Configuration) {
        let mut before = core::mem::take(&mut self.services);
        let resources = config.iter();
        for (key, json) in resources.filter(|(key, _)| key.kind == ServiceResource::KIND.name) {
            let node = key.node.unwrap_or(0);
            let hash = sha256(&[&[node], key.name.as_bytes(), json.as_bytes()]);
            let binding = match key.node {
                Some(_) => Binding::Node,
                None => Binding::Cluster,
            };
            let parse = || ContainerView::of_service(&config.for_node(node), binding, &key.name);
            if let Some(views) = before.remove(&hash).or_else(parse) {
                self.services.insert(hash, views);
            }
        }
    }
}

/// Returns a counter that grows whenever a container or the events may have changed. It is cheap enough to be read in
/// `poll_each_tick`.
pub(crate) fn version(cx: &KernelContext) -> u64 {
    cx.get::<Scheduler>().inventory.version
}

/// Returns the generation of the configuration that the containers were read from.
pub(crate) fn generation(cx: &KernelContext) -> Option<u64> {
    cx.get::<Scheduler>().inventory.generation
}

/// The containers as this node has last seen them, in no order.
pub(crate) fn containers(cx: &KernelContext) -> impl Iterator<Item = &ContainerView> + Clone {
    cx.get::<Scheduler>().inventory.containers()
}

pub(crate) fn jobs(cx: &KernelContext) -> &[ContainerSettings] {
    &cx.get::<Scheduler>().inventory.jobs
}

/// The settings of all containers and jobs.
pub(crate) fn settings(cx: &KernelContext) -> impl Iterator<Item = &ContainerSettings> {
    containers(cx).map(|it| &*it.settings).chain(jobs(cx))
}

pub(crate) fn get<'a>(cx: &'a KernelContext, id: &str) -> Option<&'a ContainerView> {
    containers(cx).find(|it| it.id == id)
}

/// Whether the container's service has another replica that should be running. A replica is stopped by scaling its
/// service down, which in that case might stop the other replica instead.
pub(crate) fn has_sibling(cx: &KernelContext, view: &ContainerView) -> bool {
    let is_replica = |it: &ContainerView| matches!(it.kind, ContainerKind::Replica(_));
    let mut replicas = containers(cx).filter(|it| is_replica(it) && it.service == view.service);
    is_replica(view) && replicas.any(|it| it.id != view.id && it.is_enabled)
}

/// Returns the selector for a container's log. For the only replica of a service, the log includes the output of the
/// replicas that it has replaced.
pub(crate) fn log_selector(cx: &KernelContext, view: &ContainerView) -> LogSelector {
    let mut source = view.settings.log_selector(view.binding());
    if view.kind == ContainerKind::Retained {
        source.container = Some(key_of(&view.id));
    } else if has_sibling(cx, view) || matches!(view.kind, ContainerKind::Replica(1..)) {
        source.replica = Some(view.replica_id.unwrap_or(0).into());
    }
    source
}

pub(crate) fn is_on_failed_node(cx: &KernelContext, view: &ContainerView) -> bool {
    let gone = &cx.get::<Scheduler>().state.gone;
    view.node
        .is_some_and(|it| it != cx.config.current().node() && gone.contains(&it))
}

/// Waits until the inventory includes the changes that other nodes have made. If the cluster has no quorum, the
/// inventory keeps what this node already knows.
pub(crate) async fn catch_up(cx: &mut TaskContext) {
    if cx.with(|kernel, _| kernel.get::<Database>().has_leader()) {
        let _ = ConfigChange::catch_up(cx).await;
    }
    cx.with(|kernel, _| refresh(kernel));
}

/// Like `catch_up`, but fails without a quorum. Call this before deciding what a change has to do, because outdated
/// state may show nothing to do, or lack what the change must keep.
pub(crate) async fn catch_up_for_change(cx: &mut TaskContext) -> Result<(), Failure> {
    cx.wait_until(is_storage_ready).await;
    if cx.with(|kernel, _| kernel.config.is_shared) {
        cx.with(|kernel, _| kernel.get::<Database>().check_running())?;
        ConfigChange::catch_up(cx).await?;
        cx.with(|kernel, _| refresh(kernel));
    }
    Ok(())
}

/// Updates the inventory with what this node has learned since the scheduler's last round.
pub(crate) fn refresh(cx: &mut KernelContext) {
    cx.with(Scheduler::round);
}

pub(crate) async fn list(cx: &mut TaskContext) -> Vec<ContainerView> {
    catch_up(cx).await;
    cx.with(|kernel, _| containers(kernel).cloned().collect())
}

/// Catches up with the cluster, and then finds a container as `lookup` does.
pub(crate) async fn find(
    cx: &mut TaskContext,
    reference: &str,
    is_visible: &dyn Fn(&ContainerView) -> bool,
) -> Option<ContainerView> {
    catch_up(cx).await;
    cx.with(|kernel, _| lookup(kernel, reference, is_visible).cloned())
}

/// Finds a container by its ID, its name, or an unambiguous prefix of its ID. Only the containers for which
/// `is_visible` is true are considered.
pub(crate) fn lookup<'a>(
    cx: &'a KernelContext,
    reference: &str,
    is_visible: &dyn Fn(&ContainerView) -> bool,
) -> Option<&'a ContainerView> {
    let name = reference.trim_prefix('/');
    let tests: [&dyn Fn(&ContainerView) -> bool; 4] = [
        &|it| it.id == reference,
        &|it| it.name.as_str() == name && it.kind == ContainerKind::Retained,
        &|it| it.name.as_str() == name,
        &|it| !reference.is_empty() && it.id.starts_with(reference),
    ];
    for test in tests {
        let mut found = containers(cx).filter(|it| is_visible(it) && test(it));
        if let Some(first) = found.next() {
            return found.next().is_none().then_some(first);
        }
    }
    None
}

/// Identifies a container of Docker Compose for the cluster's timeline of events. `name` is the container's name
/// without any temporary prefix.
///
/// While Compose replaces a container, the old and the new one both exist, and their names differ only by such a
/// prefix. Each is then the other's *twin*. The result has the name under which the events appear, and the time at
/// which the twin was created, if there is a twin.
pub(super) fn identify_container(
    cx: &KernelContext,
    service: &str,
    project: Option<&str>,
    name: &str,
) -> ContainerIdentity {
    let twin = containers(cx).find(|it| {
        it.kind == ContainerKind::Retained
            && it.service.as_str() != service
            && it.project.as_deref() == project
            && lasting_name(it.name.as_str()) == name
    });

    let project = project.and_then(ProjectName::parse);
    let subject = service_name(project.as_ref(), &DockerName::new(name));
    ContainerIdentity {
        subject: subject.as_ref().map_or(service, |it| it.as_str()).into(),
        twin_created_unix_ns: twin.map(|it| it.created_unix_ns),
    }
}

/// Returns the IPv4 address that a running container has on the LAN.
pub(crate) fn lan_address(cx: &KernelContext, settings: &ContainerSettings) -> Option<Ipv4Addr> {
    let mac = settings.lan_mac()?;
    let state = &cx.get::<Scheduler>().state;
    let mut reports = state
        .reports
        .iter()
        .filter(|(node, _)| !state.is_lost(**node));
    reports.find_map(|(_, report)| report.lan_addresses.get(&mac.0).copied())
}
