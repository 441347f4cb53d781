//! Which Linux containers must run in one sandbox.

use crate::workloads::containers::service::settings::ContainerSettings;
use crate::workloads::containers::service::settings_of;
use crate::workloads::name::Name;
use alloc::vec::Vec;
use rayos_config::Configuration;
use rayos_planner::state::Binding;

/// Returns the name of the container's group. Two services are in one group if they share a pod or a volume, directly
/// or through other services. A group is named after its alphabetically first service, so the name can change when a
/// service joins or leaves the group.
///
/// A container without a pod or a volume is a group by itself, which has the container's name.
pub(super) fn sandbox_group(config: &Configuration, settings: &ContainerSettings) -> Name {
    if settings.spec.placement.pod.is_none() && settings.spec.mounts.volumes.is_empty() {
        return settings.name.clone();
    }
    let mut others = Vec::from_iter(settings_of(config, Binding::Cluster));
    others.extend(settings_of(config, Binding::Node));
    let mut first = settings.service().clone();
    let mut pending = Vec::from([settings.clone()]);
    while let Some(member) = pending.pop() {
        if member.service().as_str() < first.as_str() {
            first = member.service().clone();
        }
        let mounts = &member.spec.mounts;
        pending.extend(others.extract_if(.., |other| {
            member.shares_with(other) || mounts.common_volume(&other.spec.mounts).is_some()
        }));
    }
    first
}
