//! Pods: containers that share their loopback network, volumes and tenant.
//!
//! A pod is not stored anywhere: it exists as long as some container has the pod's name in its `--pod` option.
//!
//! Limits: `POD_CONTAINERS_MAX`.

use super::commands::Operation;
use super::container::Container;
use super::service::settings::ContainerSettings;
use super::{ContainerTable, Containers, Lookup};
use crate::subsystem::*;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::metric::Usage;
use rayos_base::report::Report;
use rayos_base::sorted::SortedSet;
use rayos_base::tenant::Tenant;
use rayos_reconciler::State;
use rayos_service_spec::mounts::VolumeMount;

limits! {
    /// The maximum number of containers in a pod. It is enough for a VPN client and all the applications behind it.
    POD_CONTAINERS_MAX = 16;
}

const POD: Argument = required("POD", ArgumentKind::Text);

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "containers",
    actions! {
        "pods" [] "list pods", READ_ONLY, read_only(list);
        "pods start" [POD] "start all containers of a pod", ADMINISTER, mutating(|call, cx, _| operate(call, cx, Operation::Start));
        "pods stop" [POD] "stop all containers of a pod", ADMINISTER, mutating(|call, cx, _| operate(call, cx, Operation::Stop));
        "pods delete" [POD] "stop and delete all containers of a pod", ADMINISTER_TO_FILE, mutating(|call, cx, _| operate(call, cx, Operation::StopAndRemove));
    },
)];

impl ContainerSettings {
    /// Whether this container shares ports and volumes with `other`. That is so if both are in the same pod. A
    /// container also shares them with the temporary containers of its `exec` commands and probes.
    pub fn shares_with(&self, other: &Self) -> bool {
        let pod = &self.spec.placement.pod;
        self.owner() == other.owner() || (pod.is_some() && *pod == other.spec.placement.pod)
    }

    /// Returns the reason, if any, why this container cannot share a pod with `other`.
    fn conflict_with(&self, other: &Self) -> Option<String> {
        if self.binding() != other.binding() {
            return Some(
                "cannot have both bound and scheduled services; choose another --pod".into(),
            );
        }

        let tenant = other.spec.security.tenant;
        if self.spec.security.tenant != tenant {
            return Some(if tenant == Tenant::KERNEL {
                "has a tenant of its own; leave out --tenant".into()
            } else {
                format!("belongs to tenant {tenant}; use --tenant {tenant}")
            });
        }

        if let Some(port) = self
            .listening_ports()
            .find(|port| other.listening_ports().any(|it| it == *port))
        {
            return Some(format!("already listens on port {port}"));
        }

        // The containers of a pod inherit each other's mounts, except private ones. So two containers must not mount
        // the same volume at different paths, or different volumes at the same path.
        for theirs in &other.spec.mounts.volumes {
            for own in &self.spec.mounts.volumes {
                let is_same_path = own.path == theirs.path;
                let are_shared = !own.is_private && !theirs.is_private;
                if are_shared && own.has_source_of(theirs) != is_same_path {
                    let VolumeMount { volume, path, .. } = theirs;
                    return Some(format!("already has the volume {volume} at {path}"));
                }
            }
        }
        None
    }
}

impl ContainerTable {
    fn pods(&self) -> SortedSet<&str> {
        self.all
            .iter()
            .filter_map(|it| it.settings.spec.placement.pod.as_deref())
            .collect()
    }

    fn members(&self, pod: &str) -> impl Iterator<Item = &Container> + Clone {
        let own = self.all.iter().filter(|it| it.settings.parent.is_none());
        own.filter(move |it| it.settings.spec.placement.pod.as_deref() == Some(pod))
    }

    /// Checks that a new container fits into its pod.
    pub(super) fn check_pod(&self, settings: &ContainerSettings) -> Result<(), Failure> {
        let (Some(pod), None) = (&settings.spec.placement.pod, &settings.parent) else {
            return Ok(());
        };
        if self.members(pod).count() >= POD_CONTAINERS_MAX {
            return Err(
                format_args!("pod {pod} is full: it has {POD_CONTAINERS_MAX} containers").into(),
            );
        }
        for member in self.members(pod) {
            if let Some(why) = settings.conflict_with(&member.settings) {
                return Err(format_args!("pod {pod} {why}").into());
            }
        }
        Ok(())
    }

    /// The container's own volumes, followed by those of the other containers in its pod.
    pub(super) fn volumes_of(&self, settings: &ContainerSettings) -> Vec<VolumeMount> {
        let mut volumes = settings.spec.mounts.volumes.clone();
        // A container that the cluster's scheduler has placed inherits no volumes from its pod. The pod's other
        // containers may not have arrived on this node yet. Also, the scheduler accounts only for the volumes that the
        // container's own service lists.
        if settings.replica.is_some() {
            return volumes;
        }

        let pod = &settings.spec.placement.pod;
        let members = pod.iter().flat_map(|pod| self.members(pod));
        let others = members.flat_map(|it| &it.settings.spec.mounts.volumes);
        inherit_mounts(&mut volumes, others);
        volumes
    }

    pub(super) fn pod_usage(&self) -> Usage {
        let pods = self.pods();
        let largest = pods.iter().map(|pod| self.members(pod).count()).max();
        // A full pod is normal. `evicting` marks the limit as one that may be reached without a warning.
        usage!(POD_CONTAINERS_MAX, used: largest.unwrap_or(0)).evicting()
    }
}

/// Adds `others`, the mounts of the other containers in a pod, to a container's `own` mounts. A mount is skipped if it
/// is private, or if `own` already has its source or its mount path.
fn inherit_mounts<'a>(own: &mut Vec<VolumeMount>, others: impl Iterator<Item = &'a VolumeMount>) {
    for mount in others.filter(|it| !it.is_private) {
        if !own
            .iter()
            .any(|it| it.has_source_of(mount) || it.path == mount.path)
        {
            own.push(mount.clone());
        }
    }
}

fn list(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let containers = cx.get::<Containers>();
    let mut table = report.table(
        "pods",
        columns![pod tenant ready restarts memory_bytes containers],
    );
    for pod in containers.table.pods() {
        let members = || containers.table.members(pod);
        let names: Vec<&str> = members().map(|it| it.settings.name.as_str()).collect();
        let ready = members().filter(|it| it.state() == State::Running && it.probes.is_ready());
        let tenant = members()
            .map(|it| it.tenant().index())
            .find(|index| *index > 0);
        table.row(cells! {
            pod, tenant,
            format!("{}/{}", ready.count(), names.len()).as_str(),
            members().map(|it| it.lifecycle.restarts()).sum::<u32>(),
            members().map(|it| it.memory_bytes).sum::<usize>(), names.join(" ").as_str()
        });
    }
    Ok(())
}

/// Applies `operation` to the containers of the pod that the command names, skipping those on which it would have no
/// effect.
fn operate(call: &Call, cx: &KernelContext, operation: Operation) -> CommandResult {
    let members = cx
        .get::<Containers>()
        .table
        .members(call.text(0).unwrap_or_default());
    if members.clone().next().is_none() {
        return Err("no pod has that name; see containers pods".into());
    }
    let wanted = members.filter(|it| match operation {
        Operation::Start => !it.is_alive(),
        Operation::Stop => !it.lifecycle.is_idle(),
        _ => true,
    });
    operation.run_on(
        call,
        cx,
        wanted.map(|it| it.settings.name.as_str().into()).collect(),
    )
}
