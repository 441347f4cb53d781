//! The record from which a restore goes on after a power cut or takeover.
//!
//! It is a field of a system table, like the configuration, and has the target's keys until the restore ends or stops.
//!
//! Invariant: what the record counts as restored is durable. Only the node that it names as the runner changes it.

use super::selection::RestoreOptions;
use crate::backup::{BackupTarget, Lookup, object_node};
use crate::cluster::kv::{self, Database, FieldCondition, TableUpdate};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_backup::volumes::staging_volumes;
use rayos_backup::{KeyFile, Result, StreamPosition};
use rayos_base::digest::Digest;
use rayos_planner::state::{decode, encode};
use serde::{Deserialize, Serialize};

const TABLE: &str = "restores";

#[derive(Clone, Serialize, Deserialize)]
pub(in crate::backup) struct RestoreRecord {
    /// The node on which the command was given. Each node has at most one restore.
    pub origin: u8,
    pub runner: u8,
    /// Whether the restore reads or writes the origin's own disk, so that no other node can take it over.
    pub needs_origin: bool,
    pub user: String,
    pub target: BackupTarget,
    pub keys: KeyFile,
    pub options: RestoreOptions,
    /// The backup that `options` selected at the start.
    pub number: u64,
    /// A hash of the selected sections. `section` and `position` mean nothing for others.
    pub fingerprint: Digest,
    /// How many sections are restored.
    pub section: usize,
    /// How far the next one is, if it has been begun.
    pub position: Option<StreamPosition>,
    /// The user's data before `position` in that section.
    pub section_bytes: u64,
    /// Why the restore has stopped until a person repeats or cancels it.
    pub error: Option<String>,
}

fn field(origin: u8) -> String {
    origin.to_string()
}

impl RestoreRecord {
    /// Returns the records in this node's copy of the table.
    pub(in crate::backup) fn all(cx: &KernelContext) -> Vec<Self> {
        let Some((_, Some(table))) = cx.get::<Database>().table(TABLE) else {
            return Vec::new();
        };
        let decoded = table.iter().filter_map(|(_, bytes)| decode::<Self>(bytes));
        decoded.map(|(record, _)| record).collect()
    }

    pub(in crate::backup) fn exists(cx: &KernelContext) -> bool {
        let table = cx.get::<Database>().table(TABLE).and_then(|it| it.1);
        table.is_some_and(|it| it.iter().next().is_some())
    }

    /// Returns the current record of a node's restore.
    pub(in crate::backup) async fn load(
        task: &mut TaskContext,
        origin: u8,
    ) -> Result<Option<Self>> {
        kv::update(task, TableUpdate::default()).await?;
        let records = task.with(|cx, _| Self::all(cx));
        Ok(records.into_iter().find(|it| it.origin == origin))
    }

    /// Stores a new record, in place of any other of its origin.
    pub(in crate::backup) async fn store(&self, task: &mut TaskContext) -> Result {
        let update = TableUpdate::new(TABLE).put(&field(self.origin), encode(self));
        kv::update(task, update).await.map(drop)
    }

    /// Fails if the restore has been taken over or cancelled.
    pub(in crate::backup) async fn change(
        &mut self,
        task: &mut TaskContext,
        edit: &dyn Fn(&mut Self),
    ) -> Result {
        let mut changed = self.clone();
        edit(&mut changed);
        let field = field(self.origin);
        let update = TableUpdate::new(TABLE)
            .require(&field, FieldCondition::Equals(encode(self)))
            .put(&field, encode(&changed));

        // The next attempt finds out whether the update was made, and whose restore this is now.
        let reason = match kv::update(task, update).await {
            Ok(true) => {
                *self = changed;
                return Ok(());
            }
            Ok(false) => "another node has changed the restore".into(),
            Err(failure) => failure.text,
        };
        Err(Failure::unavailable(format_args!("{reason}")))
    }

    /// Ends a node's restore, and deletes the volumes that it has not published.
    pub(in crate::backup) async fn delete(task: &mut TaskContext, origin: u8) -> Result {
        kv::update(task, TableUpdate::new(TABLE).delete(&field(origin))).await?;
        Self::delete_leftovers(task, origin).await
    }

    /// Deletes the unpublished volumes of a node's restore, unless that restore has a record.
    pub(in crate::backup) async fn delete_leftovers(task: &mut TaskContext, origin: u8) -> Result {
        let Some(node) = object_node(task).await? else {
            return Ok(());
        };
        let volumes = staging_volumes(&node, origin);
        if !volumes.is_empty() && Self::load(task, origin).await?.is_none() {
            for volume in volumes {
                volume.delete().await?;
            }
        }
        Ok(())
    }
}
