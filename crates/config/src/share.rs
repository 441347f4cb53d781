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
use rayos_base::subject::{Subject, UserId};
use serde::{Deserialize, Serialize};

/// The kind of the records, whose names are `KIND/NAME`. It has no schema, so it is internal.
const OWNER_KIND: &str = "owner";

#[derive(Serialize, Deserialize)]
struct Owner {
    user: String,
}

/// What a resource takes of a table that it shares with others.
#[derive(Clone, Copy)]
pub struct Claim {
    table: Table,
    capacity: usize,
    amount: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Table {
    /// Its entries, in the plural.
    what: &'static str,
    node: Option<u8>,
}

/// The claims of each resource.
pub type Claims = SortedMap<ResourceKey, Vec<Claim>>;

impl Claim {
    pub const fn new(what: &'static str, capacity: usize, amount: usize) -> Self {
        Self {
            table: Table { what, node: None },
            capacity,
            amount,
        }
    }

    /// Makes this a claim on one node's part of the table, which is shared separately.
    pub const fn on_node(mut self, node: u8) -> Self {
        self.table.node = Some(node);
        self
    }
}

impl Table {
    fn sum<'a>(self, resources: impl IntoIterator<Item = &'a Vec<Claim>>) -> u64 {
        let claims = resources.into_iter().flatten();
        let own = claims.filter(|claim| claim.table == self);
        own.fold(0, |sum, claim| sum.saturating_add(claim.amount as u64))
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
    ///
    /// `machine_claims` returns the claims that depend on machines, and not only on a resource. `is_exempt` selects the
    /// resources for which the user is not charged. They must still leave the admins' reserve free.
    pub fn charge_to(
        &mut self,
        user: &str,
        old: &Self,
        schemas: &[Schema],
        machine_claims: &dyn Fn(&Self) -> Claims,
        is_exempt: &dyn Fn(&Self, &ResourceKey) -> bool,
    ) -> Result<(), Failure> {
        let changes = old.changes_to(self);
        let is_changed = |schema: &&Schema| {
            let mut kinds = changes.iter().map(|change| &change.key.kind);
            kinds.any(|kind| kind == schema.kind.name)
        };
        let claims_of = |config: &Self| {
            let mut claims = machine_claims(config);
            for schema in schemas.iter().filter(is_changed) {
                config.add_claims(schema, &mut claims);
            }
            claims
        };
        let before = claims_of(old);
        let after = claims_of(self);

        let mut capacities = SortedMap::new();
        for change in &changes {
            let key = &change.key;
            let Some(new) = &change.new else { continue };

            let mut has_grown = new.len() > change.old.as_ref().map_or(0, String::len);
            for claim in after.get(key).into_iter().flatten() {
                if claim.table.sum(after.get(key)) > claim.table.sum(before.get(key)) {
                    has_grown = true;
                    capacities.insert(claim.table, claim.capacity);
                }
            }

            if has_grown && key.visibility(schemas) != Visibility::Internal && !is_exempt(self, key)
            {
                self.set_owner(key, user);
            }
        }

        let is_own = |key| self.owner(key).as_deref() == Some(user);
        let own = Vec::from_iter(after.keys().filter(|key| is_own(*key)));
        for (table, capacity) in capacities {
            let usage = ShareUsage {
                what: table.what,
                capacity: capacity as u64,
                total: table.sum(after.values()),
                own: table.sum(own.iter().filter_map(|key| after.get(*key))),
            };
            if usage.total > table.sum(before.values()) {
                usage.check()?;
            }
        }
        Ok(())
    }

    /// Adds the claims of this node's resources of a kind.
    fn add_claims(&self, schema: &Schema, claims: &mut Claims) {
        for name in self.of_kind(schema.kind).into_keys() {
            let key = self.key(schema.kind, name);
            let of_row = self.row(&key).and_then(|row| schema.claims(row));
            let own = claims.entry(key).or_default();
            own.extend(of_row.iter().flat_map(|it| it.iter()));
        }
    }

    /// The user to whom a resource is charged.
    pub fn owner(&self, key: &ResourceKey) -> Option<String> {
        let owner: Owner = serde_json::from_str(self.raw(&key.owner_record())?).ok()?;
        Some(owner.user)
    }

    /// Like `owner`, if that is a named user. The space that the resource takes on disks is charged to them too.
    pub fn owning_user(&self, key: &ResourceKey) -> Option<UserId> {
        Subject::parse(&self.owner(key)?)?.user()
    }

    pub fn set_owner(&mut self, key: &ResourceKey, user: &str) {
        let owner = serde_json::json!(Owner { user: user.into() });
        self.set_raw(key.owner_record(), Some(owner.to_string()));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exempt_resource_stays_out_of_the_reserve() {
        let key = ResourceKey {
            node: None,
            kind: "service".into(),
            name: "web".into(),
        };
        let old = Configuration::new(0);
        let charge = |amount| {
            let claims = |config: &Configuration| {
                let claim = Claim::new("replicas", 8, amount);
                Claims::from_iter(config.raw(&key).map(|_| (key.clone(), [claim].into())))
            };
            let mut draft = old.clone();
            draft.set_raw(key.clone(), Some("{}".into()));
            draft.charge_to("user-al", &old, &[], &claims, &|_, _| true)
        };

        assert!(charge(7).is_ok());
        assert!(charge(8).is_err_and(|it| it.text.contains("reserved for admins")));
    }
}
