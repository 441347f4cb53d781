//! Whether the schedules fit into the limits on snapshots.
//!
//! The *demand* is the number of snapshots that each volume will have once every schedule has all that it keeps. It
//! includes the snapshots that no schedule will delete, but not those of backups, which have a reserve.

use super::target::{SCHEDULE_PREFIX, TargetResolver, object_node, project_of};
use crate::subsystem::{Failure, KernelContext};
use alloc::format;
use alloc::string::String;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_diststore::node::ObjectNode;
use rayos_diststore::volume::{SnapshotCounts, SnapshotShortage};

/// Schedules stay within the shares of their volumes' users, whoever has added them.
pub(super) const SCHEDULES_HAVE_QUOTA: bool = true;

/// The number of snapshots that each schedule keeps, by its target.
pub(super) type KeepCounts = SortedMap<String, usize>;

fn demand(
    cx: &KernelContext,
    node: &ObjectNode,
    resolver: &TargetResolver,
    schedules: &KeepCounts,
) -> SnapshotCounts {
    let mut scheduled = SnapshotCounts::new();
    let mut projects = SortedSet::<&str>::new();
    for (target, keep) in schedules {
        // A schedule without volumes neither takes nor deletes snapshots.
        let Ok(found) = resolver.resolve(cx, target) else {
            continue;
        };
        projects.extend(project_of(target));
        for volume in found.volumes {
            *scheduled.entry(volume).or_default() += *keep;
        }
    }

    let mut counts = node.volumes().snapshot_counts(&|volume, snapshot| {
        let Some(suffix) = snapshot.name.strip_prefix(SCHEDULE_PREFIX) else {
            return true;
        };
        // The snapshots of a removed schedule stay, like manual ones.
        match suffix.split_once('/') {
            Some((project, _)) => !projects.contains(project),
            None => !schedules.contains_key(volume),
        }
    });
    for (volume, count) in scheduled {
        *counts.entry(volume).or_default() += count;
    }
    counts
}

fn describe(shortage: &SnapshotShortage) -> String {
    format!("{shortage}; lower --keep, remove a schedule, or delete manual snapshots")
}

/// Fails if a change of the schedules exceeds a limit, or exceeds it further.
pub(super) fn check_change(
    cx: &KernelContext,
    resolver: &TargetResolver,
    old: &KeepCounts,
    new: &KeepCounts,
) -> Result<(), Failure> {
    let node = object_node(cx)?;
    let before = demand(cx, node, resolver, old);
    let after = demand(cx, node, resolver, new);

    let client = node.volumes();
    match client.find_shortage(&before, &after, SCHEDULES_HAVE_QUOTA) {
        Some(shortage) => Err(format!("the schedule does not fit: {}", describe(&shortage)).into()),
        None => Ok(()),
    }
}

/// Returns the warning for `status`, if the schedules no longer fit.
pub(super) fn find_warning(
    cx: &KernelContext,
    resolver: &TargetResolver,
    schedules: &KeepCounts,
) -> Option<String> {
    let node = object_node(cx).ok()?;
    let needed = demand(cx, node, resolver, schedules);

    let client = node.volumes();
    let shortage = client.find_shortage(&SnapshotCounts::new(), &needed, SCHEDULES_HAVE_QUOTA)?;
    let reason = describe(&shortage);
    Some(format!("the schedules of snapshots do not fit: {reason}"))
}
