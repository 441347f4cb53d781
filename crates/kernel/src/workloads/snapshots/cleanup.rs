//! Deletes scheduled and backup snapshots when a pool is almost full.
//!
//! While a volume has a snapshot, overwriting a file takes new space, and deleting a file frees none. So a service
//! cannot make room in a full pool by itself.
//!
//! Cleanup may delete only the snapshots that a schedule has taken, and those of backups while no backup is running. It
//! never deletes a snapshot that a user has taken by hand, but warns if such a snapshot takes up space in a full pool.

use super::Lookup;
use super::target::{SCHEDULE_PREFIX, object_node};
use crate::cluster::kv::Database;
use crate::subsystem::KernelContext;
use crate::workloads::containers::volume_groups;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::log::Level;
use rayos_base::oneshot::Receiver;
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_diststore::node::ObjectNode;
use rayos_diststore::volume::BACKUP_SNAPSHOT_PREFIX as BACKUP_PREFIX;
use rayos_diststore::volume::{SNAPSHOT_VOLUMES_MAX, VolumeRecord, VolumeSnapshot};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The pause after each search for a snapshot to delete. It gives the nodes that stored a deleted snapshot time to
/// begin freeing its space, before cleanup decides whether to delete another.
const PAUSE: Duration = Duration::from_secs(8);
/// How long `status` warns of a deletion. This is long enough for the warning to reach the receivers of alerts.
const DELETION_WARNING_TIME: Duration = Duration::from_secs(600);
/// Cleanup begins when less than 1/`FREE_DIVISOR` of a pool is free. Users who stay within their quotas never fill a
/// pool that far. File systems refuse new data only when less than 1/12 is free (see `room_for_files`), so cleanup
/// begins before writes fail.
pub(crate) const FREE_DIVISOR: u64 = 10;
/// A snapshot is deleted only if that frees at least 1/`HELD_DIVISOR` of the pool.
const HELD_DIVISOR: u64 = 1000;

struct FullPool {
    node: u8,
    size_bytes: u64,
    missing_bytes: u64,
}

fn full_pool(node: &ObjectNode, number: u8) -> Option<FullPool> {
    // Deleting a snapshot would free nothing in a read-only pool.
    let disk = node
        .heartbeat_of(number)?
        .disk
        .filter(|it| it.is_writable)?;
    Some(FullPool {
        node: number,
        size_bytes: disk.pool_bytes,
        missing_bytes: (disk.pool_bytes / FREE_DIVISOR).checked_sub(disk.free_bytes)?,
    })
}

enum CleanupOutcome {
    /// A snapshot was deleted. The field is the line for the log.
    Deleted(String),
    /// A snapshot takes up space in a full pool, but was not deleted. The field is the warning that `status` shows.
    Blocked(String),
}

/// One search, or *pass*, for a snapshot to delete. Only the cluster's leader deletes. In one pass it deletes at most
/// one snapshot, plus the snapshots of other volumes that were taken at the same instant. On the other nodes, a pass
/// only looks for a snapshot that cleanup may not delete, in order to warn about it.
struct CleanupPass {
    node: ObjectNode,
    is_leader: bool,
    pools: Vec<FullPool>,
    /// Maps each volume's name to the project, pod or service that the volume belongs to. A backup snapshots all
    /// volumes of one such group at the same instant.
    groups: SortedMap<String, String>,
    /// The IDs of the volumes for which measuring a snapshot has failed in this pass. Their other snapshots are
    /// skipped, because each further attempt would wait for a timeout.
    unreachable: Vec<u64>,
}

impl CleanupPass {
    async fn run(mut self) -> Option<CleanupOutcome> {
        let records = self.node.volumes().list();
        let mut snapshots = Vec::new();
        for (volume, record) in records.iter() {
            for snapshot in &record.snapshots {
                snapshots.push((snapshot.image, (volume, record, snapshot)));
            }
        }
        let oldest_first = SortedMap::from_iter(snapshots);

        let mut warning = None;
        for &(volume, record, snapshot) in oldest_first.values() {
            let name = &snapshot.name;
            let is_worth_measuring = if self.may_delete(name) {
                self.is_leader
            } else {
                warning.is_none()
            };
            if !is_worth_measuring {
                continue;
            }
            let Some(number) = self.node_relieved_by(record, snapshot).await else {
                continue;
            };

            let problem = format!("the pool of node {number} is almost full");
            // Call `may_delete` again. A backup may have begun while the snapshot was being measured, and that backup
            // may need the snapshot.
            if self.is_leader && self.may_delete(name) {
                let volumes = self.taken_with(volume, name);
                let line = format!(
                    "{problem}; deleted snapshot {name} of {}",
                    volumes.join(", ")
                );
                let client = self.node.volumes();
                // If the deletion fails, the next pass tries again.
                client.delete_snapshots(volumes, name.clone()).await.ok()?;
                return Some(CleanupOutcome::Deleted(line));
            }

            let remedy = if name.starts_with(BACKUP_PREFIX) {
                "wait for the running backup, or cancel it".into()
            } else {
                format!("run storage delete {volume}@{name}")
            };
            warning = Some(format!("{problem}, and a snapshot holds space; {remedy}"));
        }
        warning.map(CleanupOutcome::Blocked)
    }

    fn may_delete(&self, name: &str) -> bool {
        if !name.starts_with(BACKUP_PREFIX) {
            return name.starts_with(SCHEDULE_PREFIX);
        }
        let map = self.node.map();
        let mut heartbeats = map
            .nodes
            .keys()
            .filter_map(|it| self.node.heartbeat_of(*it));
        !heartbeats.any(|it| it.is_backup_running)
    }

    /// Returns a node whose pool is almost full, if deleting `snapshot` would free enough space there. A snapshot takes
    /// space for the blocks that the volume has since overwritten or discarded.
    async fn node_relieved_by(
        &mut self,
        record: &VolumeRecord,
        snapshot: &VolumeSnapshot,
    ) -> Option<u8> {
        if self.unreachable.contains(&record.id) {
            return None;
        }
        let pool = self
            .pools
            .iter()
            .find(|it| record.has_replica_on(it.node))?;
        let enough_bytes = pool.size_bytes / HELD_DIVISOR;

        let mut bases = Vec::from([record.head]);
        if self.may_delete(&snapshot.name) {
            // `snapshot` is compared with each of `bases`, because blocks that it shares with one of them would not be
            // freed. The first base is the volume's current data. Add the nearest older and the nearest newer snapshot
            // among those that cleanup may not delete.
            let kept = record
                .snapshots
                .iter()
                .filter(|it| !self.may_delete(&it.name));
            let images = Vec::from_iter(kept.map(|it| it.image));
            bases.extend(images.iter().rfind(|it| **it < snapshot.image));
            bases.extend(images.iter().find(|it| **it > snapshot.image));
        }

        let client = self.node.volumes();
        for base in bases {
            let measured =
                client.unshared_bytes(record.id, snapshot.image, Some(base), enough_bytes);
            let Ok(bytes) = measured.await else {
                self.unreachable.push(record.id);
                return None;
            };
            if bytes < enough_bytes {
                return None;
            }
        }
        Some(pool.node)
    }

    /// Returns `volume` and the other volumes whose snapshot `name` was taken at the same instant. These snapshots are
    /// only useful together, so they are deleted together.
    fn taken_with(&self, volume: &str, name: &str) -> Vec<String> {
        let is_of_project = name.contains('/');
        let group = self
            .groups
            .get(volume)
            .filter(|_| name.starts_with(BACKUP_PREFIX));
        let mut volumes = Vec::new();
        for (other, record) in self.node.volumes().list().iter() {
            let is_in_group = group.is_some() && self.groups.get(other) == group;
            let is_member = other == volume || is_of_project || is_in_group;
            if is_member && record.snapshot(name).is_ok() {
                volumes.push(other.clone());
            }
        }
        // One snapshot operation covers at most this many volumes, so a larger group was not taken at one instant.
        volumes.truncate(SNAPSHOT_VOLUMES_MAX);
        volumes
    }
}

#[derive(Default)]
pub(super) struct SnapshotCleanup {
    pub warning: Option<String>,
    /// The log's line about the latest deletion, and when `status` stops showing it.
    pub deletion: Option<(String, Instant)>,
    running: Option<Receiver<Option<CleanupOutcome>>>,
    /// The total number of bytes that the almost full pools had to free at the last check, to reach 1/`FREE_DIVISOR` of
    /// free space. While this number is falling, space is still being freed, so no further snapshot is deleted.
    missing_bytes: u64,
    check_at: Instant,
}

impl SnapshotCleanup {
    pub(super) fn step(&mut self, cx: &KernelContext) {
        if cx.now() < self.check_at {
            return;
        }
        self.check_at = cx.now() + CHECK_INTERVAL;
        self.deletion.take_if(|(_, until)| cx.now() >= *until);
        if let Some(finished) = self.running.take_if(|it| it.is_ready()) {
            self.check_at = cx.now() + PAUSE;
            self.warning = None;
            match finished.try_recv() {
                Some(Ok(Some(CleanupOutcome::Deleted(line)))) => {
                    cx.write_log(Level::Warn, "storage", format_args!("{line}"));
                    self.deletion = Some((line, cx.now() + DELETION_WARNING_TIME));
                }
                Some(Ok(Some(CleanupOutcome::Blocked(warning)))) => self.warning = Some(warning),
                _ => {}
            }
        } else if self.running.is_none()
            && let Ok(node) = object_node(cx)
        {
            self.check_pools(cx, node);
        }
    }

    fn check_pools(&mut self, cx: &KernelContext, node: &ObjectNode) {
        let map = node.map();
        let pools = Vec::from_iter(map.nodes.keys().filter_map(|it| full_pool(node, *it)));
        let missing_bytes = pools
            .iter()
            .map(|it| it.missing_bytes)
            .fold(0, u64::saturating_add);
        let is_freeing = missing_bytes < self.missing_bytes;
        self.missing_bytes = missing_bytes;
        if pools.is_empty() {
            self.warning = None;
        } else if !is_freeing {
            let pass = CleanupPass {
                node: node.clone(),
                is_leader: cx.get::<Database>().is_leader(),
                pools,
                groups: volume_groups(cx),
                unreachable: Vec::new(),
            };
            self.running = Some(node.spawn(async move |_| pass.run().await));
        }
    }

    pub(super) fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        object_node(cx).is_ok().then_some(self.check_at)
    }
}
