//! The record from which a backup starts again after a power cut or takeover.

use super::Lookup;
use crate::cluster::kv::{self, Database, FieldCondition, TableUpdate};
use crate::subsystem::{KernelContext, TaskContext};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_backup::Result;

const TABLE: &str = "backup-jobs";

/// A backup that has begun and not ended.
pub(super) struct BackupJob {
    pub target: String,
    pub node: u8,
    /// Whether it counts as the schedule's backup.
    pub is_scheduled: bool,
}

impl BackupJob {
    /// Returns the jobs in this node's copy of the table.
    pub(super) fn all(cx: &KernelContext) -> Vec<Self> {
        let Some((_, Some(table))) = cx.get::<Database>().table(TABLE) else {
            return Vec::new();
        };
        let mut jobs = Vec::new();
        for (field, value) in table.iter() {
            let field = String::from_utf8_lossy(field);
            if let Some((target, node)) = field.split_once(' ')
                && let Ok(node) = node.parse()
            {
                jobs.push(Self {
                    target: target.into(),
                    node,
                    is_scheduled: **value == [1],
                });
            }
        }
        jobs
    }

    /// Returns the node that has taken over this job while its own node was cut off.
    pub(super) fn successor(&self, cx: &KernelContext) -> Option<u8> {
        let mut jobs = Self::all(cx);
        jobs.retain(|it| it.target == self.target);
        let is_recorded = jobs.iter().any(|it| it.node == self.node);
        jobs.first().map(|it| it.node).filter(|_| !is_recorded)
    }

    fn field(&self) -> String {
        format!("{} {}", self.target, self.node)
    }

    pub(super) fn removal(&self) -> TableUpdate {
        TableUpdate::new(TABLE).delete(&self.field())
    }

    /// Records the job. It goes on from `earlier` only if that has not ended meanwhile.
    pub(super) async fn store(&self, task: &mut TaskContext, earlier: Option<&Self>) -> Result {
        let mut update = TableUpdate::new(TABLE);
        if let Some(earlier) = earlier {
            update = update.require(&earlier.field(), FieldCondition::Present);
        }
        if let Some(earlier) = earlier.filter(|it| it.node != self.node) {
            update = update.delete(&earlier.field());
        }
        let update = update.put(&self.field(), [u8::from(self.is_scheduled)]);
        if !kv::update(task, update).await? {
            return Err("it has already ended".into());
        }
        Ok(())
    }
}
