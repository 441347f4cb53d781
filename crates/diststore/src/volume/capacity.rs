//! How many snapshots fit, and how many of them are reserved for backups.
//!
//! Each head and each snapshot is an image in the pools of its replicas. Any volume may move to any node, so the node
//! with room for the fewest images sets the cluster's limit. An *ordinary* snapshot is one that no backup has taken.
//!
//! Ordinary snapshots leave room for the volumes that may yet be created, and for their backups. So on all but small
//! machines, their limit does not depend on the volumes, and no new volume takes the room of a backup.

use super::{SnapshotRequest, VolumeClient, VolumeSnapshot};
use crate::error::{ObjectStoreError, ObjectStoreResult};
use crate::{DISTSTORE_SNAPSHOTS_MAX, DISTSTORE_VOLUMES_MAX};
use alloc::string::String;
use core::fmt;
use rayos_base::share::ShareUsage;
use rayos_base::sorted::SortedMap;

/// Begins the names of the snapshots of backups. The names of users have no colon.
pub const BACKUP_SNAPSHOT_PREFIX: &str = "backup:";

/// The most snapshots of one volume. The old and the new records of `SNAPSHOT_VOLUMES_MAX` volumes must fit into one
/// change of the store.
pub(crate) const VOLUME_SNAPSHOTS_MAX: usize = 96;
/// The part of a volume's snapshots that belongs to backups.
const VOLUME_BACKUPS_MAX: usize = 16;
const VOLUME_ORDINARY_MAX: usize = VOLUME_SNAPSHOTS_MAX - VOLUME_BACKUPS_MAX;

/// The reserve lets this many targets of backups run at once. Each then has two snapshots of every volume, and a third
/// of one volume.
const BACKUP_TARGETS: usize = 2;
/// A small machine keeps room for fewer than `DISTSTORE_VOLUMES_MAX` volumes: one for this many images.
const IMAGES_PER_VOLUME: usize = 16;
/// The rows of a pool that hold the chunks of objects, and the probe of a slow disk.
const FIXED_IMAGES: usize = 2;

/// Numbers of ordinary snapshots, by the name of their volume.
pub type SnapshotCounts = SortedMap<String, usize>;

/// The cluster's limits on snapshots.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct SnapshotLimits {
    pub ordinary: usize,
    /// The number that backups can take, whatever the others do.
    pub reserved: usize,
    /// The number of images that the existing volumes leave. Backups may take all that are unused.
    total: usize,
}

/// A limit that some number of ordinary snapshots would exceed.
#[derive(Clone, PartialEq, Debug)]
pub enum SnapshotShortage {
    Cluster {
        needed: usize,
        limits: SnapshotLimits,
    },
    Volume {
        name: String,
        needed: usize,
    },
    Share {
        user: String,
        needed: usize,
        allowed: u64,
    },
}

impl fmt::Display for SnapshotShortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster { needed, limits } => write!(
                f,
                "the cluster needs {needed} snapshots, but has room for {}, besides {} for backups",
                limits.ordinary, limits.reserved
            ),
            Self::Volume { name, needed } => write!(
                f,
                "volume {name} needs {needed} snapshots, but has room for {VOLUME_ORDINARY_MAX}, besides {VOLUME_BACKUPS_MAX} for backups"
            ),
            Self::Share {
                user,
                needed,
                allowed,
            } => write!(
                f,
                "the volumes of user {user} need {needed} snapshots, but their share is {allowed}"
            ),
        }
    }
}

impl SnapshotShortage {
    const fn error(&self) -> ObjectStoreError {
        match self {
            Self::Cluster { .. } | Self::Volume { .. } => ObjectStoreError::TooManySnapshots,
            Self::Share { .. } => ObjectStoreError::VolumeShare,
        }
    }
}

impl VolumeSnapshot {
    pub fn is_backup(&self) -> bool {
        self.name.starts_with(BACKUP_SNAPSHOT_PREFIX)
    }
}

impl VolumeClient<'_> {
    pub fn snapshot_limits(&self) -> SnapshotLimits {
        let images_max = self.node.map().images_max();
        let volume_count = self.list().len();
        let total = images_max.saturating_sub(FIXED_IMAGES + volume_count);

        let planned_volumes = DISTSTORE_VOLUMES_MAX.min(images_max / IMAGES_PER_VOLUME);
        let future_heads = planned_volumes.saturating_sub(volume_count);
        // Each volume needs another image for a while: the clone before a resync, or the successor of an old image.
        let temporary_images = planned_volumes;
        let reserved = BACKUP_TARGETS * (2 * planned_volumes + 1);
        let ordinary = total.saturating_sub(future_heads + temporary_images + reserved);

        SnapshotLimits {
            ordinary: ordinary.min(DISTSTORE_SNAPSHOTS_MAX),
            reserved,
            total,
        }
    }

    pub fn ordinary_snapshot_count(&self) -> usize {
        let records = self.list();
        let snapshots = records.values().flat_map(|it| &it.snapshots);
        snapshots.filter(|it| !it.is_backup()).count()
    }

    /// Counts the ordinary snapshots that `is_counted` selects. It gets the name of the volume, and the snapshot.
    pub fn snapshot_counts(
        &self,
        is_counted: &dyn Fn(&str, &VolumeSnapshot) -> bool,
    ) -> SnapshotCounts {
        let mut counts = SnapshotCounts::new();
        for (volume, record) in self.list().iter() {
            let ordinary = record.snapshots.iter().filter(|it| !it.is_backup());
            let count = ordinary.filter(|it| is_counted(volume, it)).count();
            counts.insert(volume.clone(), count);
        }
        counts
    }

    /// Finds a limit that `after` exceeds, and by more than `before` does. So what is already beyond a limit can still
    /// be replaced or reduced. With `has_quota`, the shares of the volumes' users are limits too.
    pub fn find_shortage(
        &self,
        before: &SnapshotCounts,
        after: &SnapshotCounts,
        has_quota: bool,
    ) -> Option<SnapshotShortage> {
        for (name, &needed) in after {
            let old_count = before.get(name).copied().unwrap_or(0);
            if needed > VOLUME_ORDINARY_MAX.max(old_count) {
                let name = name.clone();
                return Some(SnapshotShortage::Volume { name, needed });
            }
        }

        let limits = self.snapshot_limits();
        let needed: usize = after.values().sum();
        if needed > limits.ordinary.max(before.values().sum()) {
            return Some(SnapshotShortage::Cluster { needed, limits });
        }

        if !has_quota {
            return None;
        }
        let old_counts = self.counts_by_user(before);
        for (user, own) in self.counts_by_user(after) {
            let others = ShareUsage {
                what: "snapshots of distributed volumes",
                capacity: limits.ordinary as u64,
                total: (needed - own) as u64,
                own: 0,
            };
            let has_grown = own > old_counts.get(&user).copied().unwrap_or(0);
            if has_grown && others.plus(own as u64).check().is_err() {
                return Some(SnapshotShortage::Share {
                    user,
                    needed: own,
                    allowed: others.room(),
                });
            }
        }
        None
    }

    fn counts_by_user(&self, counts: &SnapshotCounts) -> SortedMap<String, usize> {
        let mut by_user = SortedMap::new();
        for (volume, record) in self.list().iter() {
            if let Some(user) = &record.user
                && let Some(count) = counts.get(volume)
            {
                *by_user.entry(user.clone()).or_default() += count;
            }
        }
        by_user
    }

    /// Fails unless a new snapshot fits. Returns how many of `request.replaceable` have to go for that.
    pub(super) fn admit_snapshot(&self, request: &SnapshotRequest) -> ObjectStoreResult<usize> {
        if request.name.starts_with(BACKUP_SNAPSHOT_PREFIX) {
            self.check_backup_room(&request.volumes)?;
            return Ok(0);
        }

        let before = self.snapshot_counts(&|_, _| true);
        let mut after = before.clone();
        for volume in &request.volumes {
            *after.entry(volume.clone()).or_default() += 1;
        }

        let mut replaced_count = 0;
        while let Some(shortage) = self.find_shortage(&before, &after, request.has_quota) {
            let Some(set) = request.replaceable.get(replaced_count) else {
                return Err(shortage.error());
            };
            for volume in &set.volumes {
                if let Some(count) = after.get_mut(volume) {
                    *count = count.saturating_sub(1);
                }
            }
            replaced_count += 1;
        }
        Ok(replaced_count)
    }

    fn check_backup_room(&self, volumes: &[String]) -> ObjectStoreResult<()> {
        let mut needed = volumes.len();
        for (name, record) in self.list().iter() {
            let count = record.snapshots.iter().filter(|it| it.is_backup()).count();
            if count >= VOLUME_BACKUPS_MAX && volumes.contains(name) {
                return Err(ObjectStoreError::TooManySnapshots);
            }
            needed += count;
        }

        // Ordinary snapshots can be beyond their limit, if a smaller node has joined.
        let limits = self.snapshot_limits();
        let unused = limits.total.saturating_sub(self.ordinary_snapshot_count());
        if needed > unused.max(limits.reserved) {
            return Err(ObjectStoreError::TooManySnapshots);
        }
        Ok(())
    }
}
