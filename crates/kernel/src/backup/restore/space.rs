//! Keeps a restore from taking the space that running projects need.

use crate::backup::{Lookup, volumes};
use crate::storage::Storage;
use crate::subsystem::TaskContext;
use crate::workloads::snapshots::FREE_DIVISOR;
use alloc::format;
use rayos_backup::{LocalVolume, Result};
use rayos_base::report::ByteSize;
use rayos_base::sorted::SortedMap;
use rayos_diststore::node::ObjectNode;
use rayos_diststore::volume::VolumeRecord;
use rayos_volumes::BLOCK_BYTES;

/// A pool's maps take less than 1/`OVERHEAD_DIVISOR` of the data.
const OVERHEAD_DIVISOR: u64 = 128;

struct PoolSpace {
    free_bytes: u64,
    /// What a restore must leave free.
    reserve_bytes: u64,
}

/// What a restore is still to write to each node's pool.
pub(super) struct SpaceNeeds<'a> {
    own: u8,
    storage: Option<&'a ObjectNode>,
    bytes_by_node: SortedMap<u8, u64>,
}

impl<'a> SpaceNeeds<'a> {
    pub(super) fn new(task: &mut TaskContext, storage: Option<&'a ObjectNode>) -> Self {
        Self {
            own: task.with(|cx, _| cx.config.current().node()),
            storage,
            bytes_by_node: SortedMap::new(),
        }
    }

    fn add(&mut self, node: u8, bytes: u64) {
        let needed = self.bytes_by_node.entry(node).or_default();
        *needed = needed.saturating_add(bytes);
    }

    pub(super) fn add_distributed(&mut self, record: &VolumeRecord, bytes: u64) {
        let Some(storage) = self.storage else {
            return;
        };
        for &node in storage.map().nodes.keys() {
            if record.has_replica_on(node) {
                self.add(node, bytes);
            }
        }
    }

    /// A local volume of the same name is deleted first.
    pub(super) fn add_local(&mut self, task: &mut TaskContext, volume: &LocalVolume, bytes: u64) {
        let freed_bytes = volumes::data_bytes(task, &volume.name).unwrap_or(0);
        self.add(self.own, bytes.saturating_sub(freed_bytes));
    }

    pub(super) fn add_objects(&mut self, bytes: u64) {
        let Some(map) = self.storage.map(ObjectNode::map) else {
            return;
        };
        let node_count = map.nodes.len().max(1) as u64;
        let copy_count = node_count.min(map.replicas as u64);
        for &node in map.nodes.keys() {
            self.add(node, (bytes / node_count).saturating_mul(copy_count));
        }
    }

    /// Every node copies every layer.
    pub(super) fn add_layer(&mut self, bytes: u64) {
        self.add(self.own, bytes);
        let Some(map) = self.storage.map(ObjectNode::map) else {
            return;
        };
        let own = self.own;
        for &node in map.nodes.keys().filter(|it| **it != own) {
            self.add(node, bytes);
        }
    }

    /// Fails if a pool would get so full that snapshots are deleted. Writers get `ENOSPC` soon after that.
    pub(super) fn check(&self, task: &mut TaskContext) -> Result {
        for (&node, &bytes) in self.bytes_by_node.iter().filter(|(_, it)| **it > 0) {
            let Some(pool) = self.pool_of(task, node) else {
                continue;
            };
            let room = pool.free_bytes.saturating_sub(pool.reserve_bytes);
            let needed = bytes.saturating_add(bytes / OVERHEAD_DIVISOR);
            if needed > room {
                let [needed, room] = [needed, room].map(ByteSize);
                return Err(format!(
                    "the restore needs {needed} more on node {node}, which can spare {room}; \
                    delete volumes or snapshots, or restore less with --project or --volume"
                )
                .into());
            }
        }
        Ok(())
    }

    /// Whether a pool that the restore writes to has less than half of its reserve left.
    pub(super) fn has_full_pool(&self, task: &mut TaskContext) -> bool {
        let nodes = self.bytes_by_node.keys();
        let mut pools = nodes.filter_map(|&node| self.pool_of(task, node));
        pools.any(|it| it.free_bytes < it.reserve_bytes / 2)
    }

    /// Returns `None` for a node that is down.
    fn pool_of(&self, task: &mut TaskContext, node: u8) -> Option<PoolSpace> {
        let (free_bytes, pool_bytes) = if node == self.own {
            task.with(|cx, _| {
                let volumes = &cx.get::<Storage>().volumes;
                let free_bytes = volumes.writable_blocks() * BLOCK_BYTES as u64;
                (free_bytes, volumes.view().size_bytes)
            })
        } else {
            let disk = self.storage?.heartbeat_of(node)?.disk?;
            (disk.free_bytes, disk.pool_bytes)
        };
        Some(PoolSpace {
            free_bytes,
            reserve_bytes: pool_bytes / FREE_DIVISOR,
        })
    }
}
