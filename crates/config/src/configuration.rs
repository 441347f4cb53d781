//! A set of resources, as one node sees it.

use crate::{Kind, Resource, ResourceError, ResourceKey, Row, Scope};
use alloc::collections::BTreeMap;
use alloc::rc::Rc;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::any::Any;
use core::cell::RefCell;
use core::cmp::Ordering;
use rayos_base::failure::Failure;
use rayos_base::sorted::SortedMap;
use serde::{Deserialize, Serialize};

pub(crate) type Resources = BTreeMap<ResourceKey, Row>;

/// An upper bound on the bytes that storing a resource adds to its kind, name and value.
const OVERHEAD_BYTES: usize = 16;

/// The resources of a cluster and of all its nodes. Cloning is cheap.
///
/// The typed methods see the resources that apply to one node. They decode on every call, so keep them off hot paths,
/// or use [`Row::cached`] or [`Configuration::cached_index`].
#[derive(Clone, PartialEq, Eq)]
pub struct Configuration {
    node: u8,
    pub(crate) resources: Rc<Resources>,
    indexes: IndexCache,
}

/// The name of a kind, and a value that was built from all rows of that kind.
type CachedIndex = (&'static str, Rc<dyn Any>);

#[derive(Clone, Default)]
struct IndexCache(Rc<RefCell<Vec<CachedIndex>>>);

impl IndexCache {
    /// Returns the cache for a configuration in which the rows of `kind` have changed.
    fn without(&self, kind: &str) -> Self {
        let mut indexes = self.0.borrow().clone();
        indexes.retain(|(name, _)| *name != kind);
        Self(Rc::new(RefCell::new(indexes)))
    }
}

impl PartialEq for IndexCache {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for IndexCache {}

/// The creation, change or removal of a resource.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceChange {
    pub key: ResourceKey,
    pub old: Option<String>,
    pub new: Option<String>,
}

impl Configuration {
    pub fn new(node: u8) -> Self {
        Self {
            node,
            resources: Rc::default(),
            indexes: IndexCache::default(),
        }
    }

    pub const fn node(&self) -> u8 {
        self.node
    }

    /// The same resources, as another node sees them.
    pub fn for_node(&self, node: u8) -> Self {
        Self {
            node,
            ..self.clone()
        }
    }

    pub fn contains<T: Resource>(&self, name: &str) -> bool {
        self.resources.contains_key(&self.key(T::KIND, name))
    }

    pub fn get<T: Resource>(&self, name: &str) -> Option<T> {
        serde_json::from_str(self.raw(&self.key(T::KIND, name))?).ok()
    }

    /// Returns the resource of a singleton kind, or its default.
    pub fn singleton<T: Resource + Default>(&self) -> T {
        self.get("").unwrap_or_default()
    }

    /// Returns the resources of a kind, sorted by name.
    pub fn all<T: Resource>(&self) -> impl Iterator<Item = (&str, T)> {
        self.of_kind(T::KIND)
            .into_iter()
            .filter_map(|(name, json)| Some((name, serde_json::from_str(json).ok()?)))
    }

    /// Creates or replaces a resource. If this node overrides it, the override is replaced.
    pub fn put<T: Resource>(&mut self, name: &str, resource: &T) {
        self.put_of(T::KIND, name, resource);
    }

    /// Like `put`, through one of the [views](Kind::views) of the type's kind.
    pub fn put_of<T: Resource>(&mut self, kind: Kind, name: &str, resource: &T) {
        let mut json = serde_json::to_value(resource).unwrap_or_default();
        invariant!(json.is_object(), "a resource is a struct or a map");
        T::remove_defaults(&mut json);
        self.set_raw(self.key(kind, name), Some(json.to_string()));
    }

    /// Changes a resource. One that does not exist starts as the default, and one that ends as the default is removed.
    pub fn update<T: Resource + Default + PartialEq, R>(
        &mut self,
        name: &str,
        change: impl FnOnce(&mut T) -> R,
    ) -> R {
        let mut resource = self.get(name).unwrap_or_default();
        let result = change(&mut resource);
        self.remove_or_put(name, &resource);
        result
    }

    fn remove_or_put<T: Resource + Default + PartialEq>(&mut self, name: &str, resource: &T) {
        // Removing an override would put the cluster's resource in force.
        let hides_another = self.key(T::KIND, name).node.is_some()
            && self
                .resources
                .contains_key(&ResourceKey::new(None, T::KIND, name));
        if *resource == T::default() && !hides_another {
            self.remove::<T>(name);
        } else {
            self.put(name, resource);
        }
    }

    /// Removes a resource, and returns whether it existed.
    pub fn remove<T: Resource>(&mut self, name: &str) -> bool {
        self.set_raw(self.key(T::KIND, name), None).is_some()
    }

    /// Creates an error about a resource.
    pub fn error<T: Resource>(&self, name: &str, failure: impl Into<Failure>) -> ResourceError {
        ResourceError::new(self.key(T::KIND, name), failure)
    }

    /// The key under which this node finds a resource.
    pub fn key(&self, kind: Kind, name: &str) -> ResourceKey {
        let own = ResourceKey::new(Some(self.node), kind, name);
        match kind.scope {
            Scope::Node => own,
            Scope::Overridable if self.resources.contains_key(&own) => own,
            _ => ResourceKey { node: None, ..own },
        }
    }

    /// Returns the stored form of the resources of a kind that apply to this node, by name.
    pub fn of_kind(&self, kind: Kind) -> SortedMap<&str, &str> {
        let mut found = SortedMap::new();
        found.extend(self.rows(kind).map(|(name, row)| (name, row.json())));
        found
    }

    /// Returns the rows of a kind with their names: first the cluster's, then this node's, which may override them.
    pub fn rows(&self, kind: Kind) -> impl Iterator<Item = (&str, &Row)> {
        let cluster = (kind.scope != Scope::Node).then_some(None);
        let has_own = matches!(kind.scope, Scope::Node | Scope::Overridable);
        let own = has_own.then_some(Some(self.node));

        let sections = cluster.into_iter().chain(own);
        let rows = sections.flat_map(move |node| {
            let start = ResourceKey::new(node, kind, "");
            // No kind sorts between these two, so the range holds exactly one kind.
            let mut end = start.clone();
            end.kind.push('\0');
            self.resources.range(start..end)
        });
        rows.map(|(key, row)| (key.name.as_str(), row))
    }

    /// Returns the result of `build`, which runs again only after a row of `kind` has changed.
    ///
    /// The result must depend only on the rows of that kind. `build` sees the cluster's, without any node's own.
    pub fn cached_index<T: 'static>(&self, kind: Kind, build: impl FnOnce(&Self) -> T) -> Rc<T> {
        for (_, index) in self.indexes.0.borrow().iter() {
            if let Ok(known) = index.clone().downcast() {
                return known;
            }
        }

        let index = Rc::new(build(&self.for_node(0)));
        self.indexes.0.borrow_mut().push((kind.name, index.clone()));
        index
    }

    /// Returns the stored form of all resources, including those of other nodes.
    pub fn iter(&self) -> impl Iterator<Item = (&ResourceKey, &str)> {
        self.resources.iter().map(|(key, row)| (key, row.json()))
    }

    pub fn row(&self, key: &ResourceKey) -> Option<&Row> {
        self.resources.get(key)
    }

    pub fn raw(&self, key: &ResourceKey) -> Option<&str> {
        self.row(key).map(Row::json)
    }

    /// Sets or removes the stored form of a resource, and returns the previous one.
    pub fn set_raw(&mut self, key: ResourceKey, json: Option<String>) -> Option<String> {
        let previous = self.raw(&key).map(String::from);
        // An unchanged row keeps its cache.
        if previous == json {
            return previous;
        }

        self.indexes = self.indexes.without(&key.kind);
        let resources = Rc::make_mut(&mut self.resources);
        match json {
            Some(json) => resources.insert(key, Row::new(json)),
            None => resources.remove(&key),
        };
        previous
    }

    /// Takes over the rows of `other` that are equal to its own, and with them their caches.
    pub(crate) fn share_rows(&mut self, other: &Self) {
        for (key, row) in Rc::make_mut(&mut self.resources) {
            if let Some(known) = other.row(key)
                && known == row
            {
                *row = known.clone();
            }
        }
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&ResourceKey) -> bool) {
        self.indexes = IndexCache::default();
        Rc::make_mut(&mut self.resources).retain(|key, _| keep(key));
    }

    /// Returns the changes that turn this configuration into `target`, sorted by key.
    pub fn changes_to(&self, target: &Self) -> Vec<ResourceChange> {
        let mut old_rows = self.resources.iter().peekable();
        let mut new_rows = target.resources.iter().peekable();
        let mut changes = Vec::new();
        loop {
            // Both are sorted, so a key that only one has comes up before the other's next key.
            let (key, order) = match (old_rows.peek(), new_rows.peek()) {
                (Some(&(old, _)), Some(&(new, _))) => (old.min(new), old.cmp(new)),
                (Some(&(old, _)), None) => (old, Ordering::Less),
                (None, Some(&(new, _))) => (new, Ordering::Greater),
                (None, None) => return changes,
            };
            let old = old_rows.next_if(|_| order.is_le()).map(|(_, row)| row);
            let new = new_rows.next_if(|_| order.is_ge()).map(|(_, row)| row);

            if old != new {
                changes.push(ResourceChange {
                    key: key.clone(),
                    old: old.map(|row| row.json().into()),
                    new: new.map(|row| row.json().into()),
                });
            }
        }
    }

    /// Makes those of the changes whose resource still has its old value.
    pub fn apply_changes(&mut self, changes: &[ResourceChange]) {
        for change in changes {
            if self.raw(&change.key) == change.old.as_deref() {
                self.set_raw(change.key.clone(), change.new.clone());
            }
        }
    }

    pub fn size_bytes(&self) -> usize {
        self.iter().map(|(key, json)| stored_bytes(key, json)).sum()
    }
}

pub(crate) const fn stored_bytes(key: &ResourceKey, json: &str) -> usize {
    OVERHEAD_BYTES + key.kind.len() + key.name.len() + json.len()
}
