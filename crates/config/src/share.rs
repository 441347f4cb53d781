//! Shares: how much of the configuration a user other than an admin may take.
//!
//! A resource is charged to the user who last made it larger. Its owner is recorded in a resource of its own, in the
//! same section, so the record is replicated with the change and needs a quorum only if the change does.

use crate::configuration::stored_bytes;
use crate::{Configuration, ResourceKey, Schema, Visibility};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::share::ShareUsage;
use rayos_base::sorted::SortedMap;
use serde::{Deserialize, Serialize};

/// The kind of the records, whose names are `KIND/NAME`. It has no schema, so it is internal.
const OWNER_KIND: &str = "owner";

#[derive(Serialize, Deserialize)]
struct Owner {
    user: String,
}

/// What a resource takes of a table that all resources of its kind share.
#[derive(Clone, Copy)]
pub struct Claim {
    /// The table's entries, in the plural.
    what: &'static str,
    capacity: usize,
    amount: usize,
}

impl Claim {
    pub const fn new(what: &'static str, capacity: usize, amount: usize) -> Self {
        Self {
            what,
            capacity,
            amount,
        }
    }
}

impl ResourceKey {
    pub fn is_owner_record(&self) -> bool {
        self.kind == OWNER_KIND
    }

    fn owner_record(&self) -> Self {
        Self {
            node: self.node,
            kind: OWNER_KIND.into(),
            name: format!("{}/{}", self.kind, self.name),
        }
    }

    /// The inverse of `owner_record`.
    fn owned_resource(&self) -> Option<Self> {
        if !self.is_owner_record() {
            return None;
        }
        let (kind, name) = self.name.split_once('/')?;
        Some(Self {
            node: self.node,
            kind: kind.into(),
            name: name.into(),
        })
    }
}

impl Configuration {
    /// Charges `user` for the resources that are new or larger than in `old`. Fails if they take more of a table than
    /// the user's share. The caller checks the size, because that also depends on its disk.
    pub fn charge_to(&mut self, user: &str, old: &Self, schemas: &[Schema]) -> Result<(), Failure> {
        let owner = serde_json::json!(Owner { user: user.into() }).to_string();
        let mut tables = SortedMap::new();
        for change in old.changes_to(self) {
            let key = &change.key;
            let (Some(new), Some(schema)) = (&change.new, key.schema(schemas)) else {
                continue;
            };
            let previous = change.old.as_deref().unwrap_or_default();
            let mut has_grown = new.len() > previous.len();
            for claim in (schema.claims)(new) {
                if claim.amount > schema.claimed(previous, claim.what) {
                    has_grown = true;
                    tables.insert((key.node, claim.what), (schema, claim.capacity));
                }
            }
            if has_grown && schema.kind.visibility != Visibility::Internal {
                self.set_raw(key.owner_record(), Some(owner.clone()));
            }
        }
        for ((node, what), (schema, capacity)) in tables {
            let node = node.unwrap_or(self.node());
            let view = self.for_node(node);
            let total = view.claimed(schema, what, None);
            if total > old.for_node(node).claimed(schema, what, None) {
                let own = view.claimed(schema, what, Some(user));
                let usage = ShareUsage {
                    what,
                    capacity: capacity as u64,
                    total: total as u64,
                    own: own as u64,
                };
                usage.check()?;
            }
        }
        Ok(())
    }

    /// What this node's resources of a kind take of a table: those of one user, or all.
    fn claimed(&self, schema: &Schema, what: &str, user: Option<&str>) -> usize {
        let mut sum = 0_usize;
        for (name, json) in self.of_kind(schema.kind) {
            if user.is_none() || self.owner(&self.key(schema.kind, name)).as_deref() == user {
                sum = sum.saturating_add(schema.claimed(json, what));
            }
        }
        sum
    }

    fn owner(&self, key: &ResourceKey) -> Option<String> {
        let owner: Owner = serde_json::from_str(self.raw(&key.owner_record())?).ok()?;
        Some(owner.user)
    }

    /// Removes the owner records of resources that no longer exist.
    pub fn remove_stale_owners(&mut self) {
        let is_stale = |record: &&ResourceKey| {
            let resource = record.owned_resource();
            resource.is_some_and(|key| self.raw(&key).is_none())
        };
        let stale = Vec::from_iter(self.resources.keys().filter(is_stale).cloned());
        for record in stale {
            self.set_raw(record, None);
        }
    }

    /// The part of `size_bytes` that is charged to each user.
    pub fn bytes_by_owner(&self) -> SortedMap<String, usize> {
        let mut sizes = SortedMap::new();
        for (key, json) in self.iter() {
            let resource = key.owned_resource();
            if let Some(user) = self.owner(resource.as_ref().unwrap_or(key)) {
                *sizes.entry(user).or_default() += stored_bytes(key, json);
            }
        }
        sizes
    }
}

impl Schema {
    /// What a stored resource takes of a table. One that cannot be decoded takes nothing.
    fn claimed(&self, json: &str, what: &str) -> usize {
        let claims = (self.claims)(json);
        let claim = claims.iter().find(|it| it.what == what);
        claim.map_or(0, |it| it.amount)
    }
}
