//! One node's copy of the configuration, and its form in a replicated table.
//!
//! The configuration in force is the committed one plus the node's pending revisions. A revision is pending if it took
//! effect without the cluster: it is about this node only, the node has no cluster yet, or the cluster was unreachable.
//!
//! Invariants: a proposal is conditional on the revision that it follows, so revisions are totally ordered; a pending
//! revision never overwrites a cluster resource that has changed in the meantime.

use crate::compression::{compress, decompress};
use crate::configuration::Resources;
use crate::{Configuration, ResourceChange, ResourceKey, Schema, Visibility, history};
use alloc::format;
use alloc::rc::Rc;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;
use serde::{Deserialize, Serialize};

/// Pending revisions are merged beyond this size.
const PENDING_BYTES: usize = 16 * 1024;

/// Who made a revision, when and how.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct RevisionInfo {
    /// A random number by which a node recognises its pending revision in the history.
    pub id: u64,
    pub node: u8,
    pub unix_secs: Option<u64>,
    pub author: String,
    /// The command, without its arguments, which may be confidential.
    pub command: String,
}

/// An entry of the history.
#[derive(Clone, Serialize, Deserialize)]
pub struct Revision {
    pub info: RevisionInfo,
    /// The changed resources with their previous values. Only values of public resources are kept.
    pub undo: Vec<(ResourceKey, Option<String>)>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct PendingRevision {
    pub info: RevisionInfo,
    pub changes: Vec<ResourceChange>,
    /// Whether one conflict with the cluster discards all changes, rather than only the conflicting one.
    pub is_atomic: bool,
}

/// An atomic write to the replicated table.
pub struct ConfigProposal {
    /// The value that [`Self::REVISION_FIELD`] must have; `None` if it must be absent.
    pub expected: Option<String>,
    /// The fields to write, or to delete if the value is `None`.
    pub writes: Vec<(String, Option<Vec<u8>>)>,
}

impl ConfigProposal {
    pub const REVISION_FIELD: &str = "revision";
}

#[derive(Clone)]
pub struct ConfigReplica {
    schemas: Rc<[Schema]>,
    revision: u64,
    committed: Configuration,
    history: Rc<SortedMap<u64, Revision>>,
    pending: Vec<PendingRevision>,
    current: Configuration,
}

impl ConfigReplica {
    pub fn new(node: u8, schemas: Rc<[Schema]>) -> Self {
        let empty = Configuration::new(node);
        Self {
            schemas,
            revision: 0,
            committed: empty.clone(),
            history: Rc::default(),
            pending: Vec::new(),
            current: empty,
        }
    }

    pub const fn schemas(&self) -> &Rc<[Schema]> {
        &self.schemas
    }

    /// The configuration that is in force on this node.
    pub const fn current(&self) -> &Configuration {
        &self.current
    }

    /// The number of the last committed revision that this node knows.
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    pub fn pending(&self) -> &[PendingRevision] {
        &self.pending
    }

    /// Returns the known revisions, oldest first. Pending ones have the numbers that they would get now.
    pub fn history(&self) -> Vec<(u64, Revision)> {
        let committed = self
            .history
            .iter()
            .map(|(number, it)| (*number, it.clone()));
        let pending = self
            .pending
            .iter()
            .map(|it| self.record(&it.info, &it.changes));
        committed
            .chain((self.revision + 1..).zip(pending))
            .collect()
    }

    /// Returns the configuration with its public resources as they were after a revision, if the history reaches that far.
    /// The changes of the revisions that [`Self::missing_after`] counts are not undone.
    pub fn at_revision(&self, number: u64) -> Option<Configuration> {
        let history = self.history();
        let latest = self.revision + self.pending.len() as u64;
        let earliest = history.first().map_or(latest, |it| it.0.saturating_sub(1));
        if !(earliest..=latest).contains(&number) {
            return None;
        }
        let mut config = self.current.clone();
        for (_, revision) in history.into_iter().rev().take_while(|it| it.0 > number) {
            for (key, old) in revision.undo {
                if key.visibility(&self.schemas) == Visibility::Public {
                    config.set_raw(key, old);
                }
            }
        }
        Some(config)
    }

    /// The number of later revisions that the history has dropped.
    pub fn missing_after(&self, number: u64) -> u64 {
        let kept = self.history.keys().filter(|it| **it > number).count();
        self.revision
            .saturating_sub(number)
            .saturating_sub(kept as u64)
    }

    /// Puts a revision in force on this node, ahead of the cluster.
    pub fn push_pending(&mut self, revision: PendingRevision) {
        for change in &revision.changes {
            self.current.set_raw(change.key.clone(), change.new.clone());
        }
        self.pending.push(revision);
        // The first one may be on its way to the cluster.
        while encoded_bytes(&self.pending) > PENDING_BYTES
            && let Some(index) = self.pending[1..]
                .windows(2)
                .position(|pair| pair.iter().all(|it| !it.is_atomic))
        {
            let older = self.pending.remove(index + 1);
            self.pending[index + 1].absorb(older);
        }
    }

    /// Gives this node another number. Its own resources move with it, as far as they are pending.
    pub fn renumber(&mut self, node: u8) {
        let old = Some(self.current.node());
        self.committed = self.committed.for_node(node);
        self.current = self.committed.clone();
        for mut revision in core::mem::take(&mut self.pending) {
            revision.info.node = node;
            for change in revision.changes.iter_mut().filter(|it| it.key.node == old) {
                change.key.node = Some(node);
            }
            self.push_pending(revision);
        }
    }

    /// Returns the write that commits `changes` as the next revision. To make room in a full store, it can drop the history.
    pub fn propose(
        &self,
        info: &RevisionInfo,
        changes: &[ResourceChange],
        keeps_history: bool,
    ) -> ConfigProposal {
        let number = self.revision + 1;
        let record = self.record(info, changes);

        let mut writes =
            Vec::from_iter(changes.iter().map(|ResourceChange { key, new, .. }| {
                let field = format!("{}/{}/{}", key.node.unwrap_or(0), key.kind, key.name);
                (field, new.clone().map(String::into_bytes))
            }));
        writes.push((
            ConfigProposal::REVISION_FIELD.into(),
            Some(number.to_string().into()),
        ));
        writes.push((format!("history/{number}"), postcard::to_vec(&record).ok()));

        let dropped = if keeps_history {
            history::evict(&self.history, &record)
        } else {
            self.history.keys().copied().collect()
        };
        writes.extend(dropped.iter().map(|it| (format!("history/{it}"), None)));

        ConfigProposal {
            expected: (self.revision > 0).then(|| self.revision.to_string()),
            writes,
        }
    }

    fn record(&self, info: &RevisionInfo, changes: &[ResourceChange]) -> Revision {
        let is_public = |key: &ResourceKey| key.visibility(&self.schemas) == Visibility::Public;
        let undo = changes.iter().map(|it| {
            (
                it.key.clone(),
                it.old.clone().filter(|_| is_public(&it.key)),
            )
        });
        Revision {
            info: info.clone(),
            undo: undo.collect(),
        }
    }

    /// Returns the replica that the replicated table with these fields describes.
    pub fn read_table<'a>(&self, fields: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Self {
        let mut table = Self::new(self.current.node(), self.schemas.clone());
        for (field, value) in fields {
            // Fields that a newer kernel has added are skipped.
            table.read_field(field, value);
        }
        table.committed.share_rows(&self.current);
        table.current = table.committed.clone();
        table
    }

    fn read_field(&mut self, field: &[u8], value: &[u8]) -> Option<()> {
        let text = str::from_utf8(value).ok();
        match Vec::from_iter(str::from_utf8(field).ok()?.splitn(3, '/'))[..] {
            [ConfigProposal::REVISION_FIELD] => self.revision = text?.parse().ok()?,
            ["history", number] => drop(
                Rc::make_mut(&mut self.history)
                    .insert(number.parse().ok()?, postcard::from_bytes(value).ok()?),
            ),
            [node, kind, name] => {
                let node = Some(node.parse().ok()?).filter(|it| *it != 0);
                self.committed.set_raw(
                    ResourceKey {
                        node,
                        kind: kind.into(),
                        name: name.into(),
                    },
                    Some(text?.into()),
                );
            }
            _ => {}
        }
        Some(())
    }

    /// Moves the pending revisions on top of `base`. Returns the resources whose pending change lost a conflict.
    pub fn rebase(&mut self, base: Self) -> Vec<ResourceKey> {
        let node = Some(self.current.node());
        let mut conflicts = Vec::new();
        for mut revision in core::mem::replace(self, base).pending {
            let is_stale = |it: &ResourceChange| self.current.raw(&it.key) != it.old.as_deref();
            if self
                .history
                .values()
                .any(|it| it.info.id == revision.info.id)
                || revision.is_atomic && revision.changes.iter().any(is_stale)
            {
                continue;
            }
            revision.changes.retain_mut(|change| {
                if is_stale(change)
                    && change.key.node != node
                    && self.current.raw(&change.key) != change.new.as_deref()
                {
                    conflicts.push(change.key.clone());
                    return false;
                }
                change.old = self.current.raw(&change.key).map(String::from);
                change.old != change.new
            });
            if !revision.changes.is_empty() {
                self.push_pending(revision);
            }
        }
        conflicts
    }

    /// Makes the whole configuration a pending revision on top of `table`, which has lost revisions.
    pub fn republish(&mut self, table: Self, info: RevisionInfo) {
        let changes = table.current.changes_to(&self.current);
        *self = table;
        if !changes.is_empty() {
            self.push_pending(PendingRevision {
                info,
                changes,
                is_atomic: false,
            });
        }
    }

    /// Encodes what a node keeps on its disk, which is everything but the history.
    pub fn encode(&self) -> Vec<u8> {
        compress(&(self.revision, &*self.committed.resources, &self.pending))
    }

    /// Returns the replica that [`Self::encode`] has saved.
    pub fn decode(&self, bytes: &[u8]) -> Option<Self> {
        let (revision, resources, pending): (_, Resources, Vec<_>) = decompress(bytes)?;
        let mut saved = Self {
            revision,
            ..Self::new(self.current.node(), self.schemas.clone())
        };
        saved.committed.resources = Rc::new(resources);
        saved.current = saved.committed.clone();
        pending.into_iter().for_each(|it| saved.push_pending(it));
        Some(saved)
    }
}

impl PendingRevision {
    /// Merges the preceding revision into this one.
    fn absorb(&mut self, older: Self) {
        for earlier in older.changes {
            match self.changes.iter_mut().find(|it| it.key == earlier.key) {
                Some(later) => later.old = earlier.old,
                None => self.changes.push(earlier),
            }
        }
        self.changes.retain(|it| it.old != it.new);
        self.info.command = "several commands".into();
        if self.info.author != older.info.author {
            self.info.author = "several users".into();
        }
    }
}

pub(crate) fn encoded_bytes(value: &impl Serialize) -> usize {
    postcard::serialized_size(value).unwrap_or_default()
}
