//! `project show`: a project's services, addresses, volumes and backups.

use super::tables::{ClusterRows, Row, TIMEOUT, VOLUMES};
use crate::backup::coverage::{BackupRecord, latest_backups};
use crate::net::Network;
use crate::security::users::Scope;
use crate::storage::Storage;
use crate::subsystem::*;
use crate::system::Lookup;
use crate::workloads::containers::{ProjectCatalog, routes_to, storage_names};
use crate::workloads::name::Name;
use crate::workloads::schedule::inventory::{self, ContainerKind, ContainerView};
use crate::workloads::schedule::overview::ClusterOverview;
use crate::workloads::schedule::report_jobs;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::{IpAddr, SocketAddr};
use rayos_base::report::{Report, Value};
use rayos_base::sort::IndirectSort;
use rayos_base::sorted::SortedMap;
use rayos_base::wall_time::WallTime;
use rayos_planner::run::RunState;
use rayos_proxy::gateway::MESH_PORT;
use rayos_service_spec::project::ProjectName;
use rayos_volumes::{BLOCK_BYTES, VolumeOwner};

const PROJECT: Argument = required("PROJECT", ArgumentKind::Text);
const NO_PROJECT: &str = "no such project; see project list";

/// This needs no capability, so it must not show options, environments or output.
pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "project",
    actions! {
        "show" [PROJECT] "show a project's services, addresses, volumes and last backup",
            READ_ONLY, read_only_async(show);
    },
)];

fn show(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let word = call.text(PROJECT).unwrap_or_default();
    let name = ProjectName::parse(word).ok_or(NO_PROJECT)?;
    Scope::of(cx, call.subject).check_project(Some(name.to_string().as_str()))?;
    inventory::refresh(cx);
    let project = ProjectView::new(cx, &name).ok_or(NO_PROJECT)?;
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        let mut pools = ClusterRows::default();
        if cx.with(|cx, _| project.may_have_local_volumes(cx)) {
            pools = ClusterRows::gather(&mut cx, &[VOLUMES]).await;
        }
        cx.with(|cx, report| project.report(cx, &pools, report));
        Ok(())
    }))
}

/// The volumes in the pools of all nodes, by name. Several nodes can have a volume of one name.
type LocalVolumes<'a> = SortedMap<&'a str, Vec<&'a Row>>;

struct ProjectView {
    name: String,
    /// Ordered by service.
    containers: Vec<ContainerView>,
    mounted: Vec<Name>,
    /// Volumes that may exist although nothing mounts them.
    unmounted: Vec<Name>,
}

#[derive(Default)]
struct ProjectVolume {
    name: String,
    /// `None` if it does not exist yet, or its node does not answer.
    storage_name: Option<String>,
    /// The node whose pool has it, unless it is distributed.
    node: Option<u64>,
    size_bytes: Option<u64>,
    used_bytes: Option<u64>,
}

impl ProjectVolume {
    fn is_in(&self, backup: &BackupRecord) -> bool {
        let saved = match self.node {
            None => &backup.distributed_volumes,
            Some(node) if node == u64::from(backup.node) => &backup.local_volumes,
            Some(_) => return false,
        };
        self.storage_name
            .as_ref()
            .is_some_and(|it| saved.contains(it))
    }
}

impl ProjectView {
    fn new(cx: &KernelContext, name: &ProjectName) -> Option<Self> {
        let own = inventory::containers(cx).filter(|it| it.settings.project() == Some(name));
        let mut containers = Vec::from_iter(own.cloned());
        if inventory::settings(cx).all(|it| it.project() != Some(name)) {
            return None;
        }
        containers.sort_indirect_by_key(|it| (it.service.clone(), it.number));

        let mut mounted = Vec::new();
        let mut unmounted = Vec::new();
        for volume in ProjectCatalog::current(cx).contents(name).volumes {
            if volume.is_mounted {
                mounted.push(volume.key);
            } else {
                unmounted.push(volume.key);
            }
        }
        Some(Self {
            name: name.to_string(),
            containers,
            mounted,
            unmounted,
        })
    }

    fn may_have_local_volumes(&self, cx: &KernelContext) -> bool {
        let is_bound = self
            .containers
            .iter()
            .any(|it| it.kind == ContainerKind::Bound);
        let no_pools = LocalVolumes::new();
        is_bound
            || self
                .mounted
                .iter()
                .any(|it| find_volumes(cx, &no_pools, it).is_empty())
    }

    fn services(&self) -> impl Iterator<Item = &[ContainerView]> {
        self.containers
            .chunk_by(|first, second| first.service == second.service)
    }

    fn volumes(&self, cx: &KernelContext, pools: &ClusterRows) -> Vec<ProjectVolume> {
        let mut local = LocalVolumes::new();
        for row in pools.of(VOLUMES) {
            if row.text("owner") == VolumeOwner::Users.name() {
                local.entry(row.text("name")).or_default().push(row);
            }
        }

        let mut volumes = Vec::new();
        for name in self.mounted.iter().chain(&self.unmounted) {
            let found = find_volumes(cx, &local, name);
            if found.is_empty() && self.mounted.contains(name) {
                volumes.push(ProjectVolume {
                    name: name.to_string(),
                    ..ProjectVolume::default()
                });
            }
            volumes.extend(found);
        }
        volumes
    }

    fn report(&self, cx: &KernelContext, pools: &ClusterRows, report: &mut Report) {
        let cluster = ClusterOverview::new(cx);
        let volumes = self.volumes(cx, pools);
        let backups = latest_backups(cx);
        let complete = backups.iter().find(|backup| {
            backup.projects.contains(&self.name) && volumes.iter().all(|it| it.is_in(backup))
        });

        let mut fields = report.fields("project");
        fields
            .text("name", &self.name)
            .text("last_backup", &backup_time(complete));
        if let Some(backup) = complete {
            fields
                .text("backup_target", &backup.target)
                .count("backup_id", backup.number)
                .value("backup_node", backup.node);
        }
        pools.report_gaps(report);

        self.add_services(&cluster, report);
        report_jobs(cx, &self.name, report);
        self.add_addresses(cx, &cluster, report);

        let columns = columns![volume storage_name node size_bytes used_bytes last_backup];
        let mut table = report.table("volumes", columns);
        for volume in &volumes {
            let is_found = volume.storage_name.is_some();
            let node = match volume.node {
                None if is_found => Value::Text("distributed"),
                node => node.into(),
            };
            let time = backup_time(backups.iter().find(|it| volume.is_in(it)));
            table.row(cells! {
                volume.name.as_str(), volume.storage_name.as_deref(), node, volume.size_bytes, volume.used_bytes,
                is_found.then_some(time.as_str())
            });
        }
    }

    fn add_services(&self, cluster: &ClusterOverview, report: &mut Report) {
        let columns = columns![service state ready replicas nodes restarts exit_code exited image];
        let mut table = report.table("services", columns);
        for containers in self.services() {
            let first = &containers[0];
            let scheduled = cluster.services.iter().find(|it| it.name == first.service);
            let running = containers
                .iter()
                .filter(|it| it.status.state == RunState::Running);
            let state = scheduled.map_or(first.status.state.name(), |it| it.state.name());
            let ready = scheduled.map_or(running.count(), |it| it.ready);
            let replicas = containers.iter().filter(|it| it.is_enabled).count();

            let nodes = containers
                .iter()
                .filter_map(|it| Some(it.node?.to_string()));
            let nodes = Vec::from_iter(nodes).join(",");

            let statuses = containers.iter().map(|it| &it.status);
            let restarts: u64 = statuses.clone().map(|it| u64::from(it.restarts)).sum();
            let last = statuses
                .filter(|it| it.exit_code.is_some())
                .max_by_key(|it| it.finished_unix_ns);
            let exit_code = last.and_then(|it| it.exit_code);
            let exit_code = exit_code.map_or(Value::Text(""), |it| Value::Signed(it.into()));
            let exited = last.and_then(|it| it.finished_unix_ns);
            let exited = exited.map_or(String::new(), |it| WallTime::from_nanos(it).to_string());

            table.row(cells! {
                first.service.as_str(), state, ready, replicas, nodes.as_str(), restarts, exit_code,
                exited.as_str(), first.settings.image.as_str()
            });
        }
    }

    fn add_addresses(&self, cx: &KernelContext, cluster: &ClusterOverview, report: &mut Report) {
        let mut table = report.table("addresses", columns![service protocol address]);
        for containers in self.services() {
            let view = &containers[0];
            let settings = &view.settings;
            let hosts = entry_addresses(cx, cluster, view);
            let mut add = |protocol: &str, address: String| {
                table.row(cells! { view.service.as_str(), protocol, address.as_str() });
            };

            let in_mesh = settings.compose_service(&view.labels);
            for route in routes_to(
                cx.config.current(),
                in_mesh.as_deref().unwrap_or(&view.service),
            ) {
                if !route.host.is_empty() {
                    add("http", format!("{}{}", route.host, route.path));
                    continue;
                }
                for &host in &hosts {
                    add(
                        "http",
                        format!("{}{}", SocketAddr::new(host, MESH_PORT), route.path),
                    );
                }
            }

            for &host in &hosts {
                for port in settings.spec.network.tcp_ports() {
                    add("tcp", SocketAddr::new(host, port.node).to_string());
                }
                for port in settings.spec.network.udp_ports().filter(|_| host.is_ipv4()) {
                    add("udp", SocketAddr::new(host, port.node).to_string());
                }
            }
        }
    }
}

/// Where a container's published ports are open. The cluster's address is preferred, because it outlives any node.
fn entry_addresses(
    cx: &KernelContext,
    cluster: &ClusterOverview,
    view: &ContainerView,
) -> Vec<IpAddr> {
    let is_bound = view.kind == ContainerKind::Bound;
    let floating = &cx.get::<Network>().stack().cluster;
    if !is_bound && let Some(address) = floating.application_address() {
        return Vec::from([address.into()]);
    } else if !is_bound && !floating.configured().is_empty() {
        return floating.configured().to_vec();
    }
    let up = cluster.nodes.iter().filter(|it| it.is_up);
    let nodes = up.filter(|it| !is_bound || view.node == Some(it.number));
    nodes.filter_map(|it| it.address).collect()
}

fn find_volumes(cx: &KernelContext, local: &LocalVolumes<'_>, name: &str) -> Vec<ProjectVolume> {
    let distributed = &cx.get::<Storage>().volumes.distributed.volumes;
    let mut found = Vec::new();
    for stored in storage_names(name) {
        let mut add = |node: Option<u64>, size_bytes: u64, used_bytes: u64| {
            found.push(ProjectVolume {
                name: name.into(),
                storage_name: Some(stored.clone()),
                node,
                size_bytes: Some(size_bytes),
                used_bytes: Some(used_bytes),
            });
        };
        for volume in distributed
            .iter()
            .flatten()
            .filter(|it| it.name.as_str() == stored)
        {
            add(None, volume.blocks * BLOCK_BYTES as u64, volume.used_bytes);
        }
        for row in local.get(stored.as_str()).into_iter().flatten() {
            add(
                Some(row.count("node")),
                row.count("size_bytes"),
                row.count("used_bytes"),
            );
        }
    }
    found
}

fn backup_time(backup: Option<&BackupRecord>) -> String {
    backup.map_or("none".into(), |it| {
        WallTime::from_secs(it.unix_secs).to_string()
    })
}
