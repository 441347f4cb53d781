//! What the latest backups contain, so that any node knows without a key.
//!
//! Limits: one record for each target and node.

use super::{BackupTarget, Lookup};
use crate::cluster::kv::{Database, TableUpdate};
use crate::subsystem::KernelContext;
use crate::workloads::containers::storage_names;
use crate::workloads::schedule::inventory;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;
use rayos_backup::{Manifest, SectionKind};
use rayos_base::sort::IndirectSort;
use rayos_planner::state::{NodeNumber, decode, encode};
use serde::{Deserialize, Serialize};

const TABLE: &str = "backup-contents";

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct BackupRecord {
    pub target: String,
    location: String,
    pub node: NodeNumber,
    pub number: u64,
    pub unix_secs: u64,
    pub projects: Vec<String>,
    /// The storage names of containers' volumes.
    pub local_volumes: Vec<String>,
    pub distributed_volumes: Vec<String>,
}

impl BackupRecord {
    fn field(&self) -> String {
        format!("{} {}", self.target, self.node)
    }

    /// Whether its target still leads to it.
    fn is_reachable(&self, cx: &KernelContext) -> bool {
        let target = cx.config.current().get::<BackupTarget>(&self.target);
        target.is_some_and(|it| it.location == self.location)
    }
}

fn records(cx: &KernelContext) -> Vec<BackupRecord> {
    let Some((_, Some(table))) = cx.get::<Database>().table(TABLE) else {
        return Vec::new();
    };
    let decoded = table
        .iter()
        .filter_map(|(_, bytes)| decode::<BackupRecord>(bytes));
    decoded.map(|(record, _)| record).collect()
}

/// The newest comes first.
pub(crate) fn latest_backups(cx: &KernelContext) -> Vec<BackupRecord> {
    let mut all = records(cx);
    all.retain(|it| it.is_reachable(cx));
    all.sort_indirect_by_key(|it| Reverse(it.unix_secs));
    all
}

/// Records a new backup, and forgets those of former targets. If the store refuses that, the older record stays.
pub(super) fn record(
    cx: &mut KernelContext,
    name: &str,
    target: &BackupTarget,
    number: u64,
    manifest: &Manifest,
) {
    let mut new = BackupRecord {
        target: name.into(),
        location: target.location.clone(),
        node: manifest.node,
        number,
        unix_secs: manifest.unix_secs,
        ..BackupRecord::default()
    };

    for project in inventory::settings(cx).filter_map(|it| it.project()) {
        if new.projects.iter().all(|it| it != project.as_str()) {
            new.projects.push(project.as_str().into());
        }
    }

    let prefixes = storage_names("");
    for section in &manifest.sections {
        let (list, volume) = match &section.kind {
            SectionKind::LocalVolume(it) => (&mut new.local_volumes, &it.name),
            SectionKind::DistributedVolume(it) => (&mut new.distributed_volumes, &it.name),
            _ => continue,
        };
        // A volume that was left out has the state of an earlier backup, which may be months old.
        let is_current = section.unix_secs == manifest.unix_secs;
        if is_current && prefixes.iter().any(|it| volume.starts_with(it)) {
            list.push(volume.clone());
        }
    }

    let mut update = TableUpdate::new(TABLE).put(&new.field(), encode(&new));
    for old in records(cx) {
        if !old.is_reachable(cx) && old.field() != new.field() {
            update = update.delete(&old.field());
        }
    }
    cx.get_mut::<Database>().update_table(update);
}
