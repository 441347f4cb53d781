//! Resource types, and the keys that identify resources.

use crate::{Claim, Row};
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use rayos_base::failure::Failure;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A struct that holds one piece of configuration.
///
/// Its fields are the keys in the file, and are stored by name. A field that is added later needs a default; older
/// kernels ignore it. Do not skip fields when serialising: a key that is not written back counts as a typing mistake.
/// To keep defaults out of the stored form, implement `remove_defaults`.
pub trait Resource: Serialize + DeserializeOwned {
    const KIND: Kind;

    /// The bounded tables in which this resource takes entries. A user other than an admin gets only a share of each.
    fn claims(&self) -> Vec<Claim> {
        Vec::new()
    }

    /// Removes from the resource's JSON the keys that need not be stored, because decoding fills them in again.
    fn remove_defaults(_json: &mut Value) {}
}

/// The nodes to which a resource applies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    Cluster,
    /// All nodes, except those that have a resource of the same name in their own section.
    Overridable,
    Node,
    /// The cluster and each node have their own, and equal names are unrelated. The kind stands for the cluster's
    /// resources, and [`Kind::per_node`] for the node's.
    Separate,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Visibility {
    Public,
    /// Files hold only the resource's name, and the history does not keep its values. Backups include it.
    Secret,
    /// The kernel's own record about this cluster. Files and backups leave it out.
    Internal,
}

/// The properties of a resource type.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Kind {
    pub name: &'static str,
    pub is_named: bool,
    pub scope: Scope,
    pub visibility: Visibility,
}

impl Kind {
    /// A kind whose resources have names, as in `[lb.web]`.
    pub const fn named(name: &'static str) -> Self {
        Self {
            name,
            is_named: true,
            scope: Scope::Cluster,
            visibility: Visibility::Public,
        }
    }

    /// A kind with one resource, whose name is empty, as in `[firewall]`.
    pub const fn singleton(name: &'static str) -> Self {
        Self {
            is_named: false,
            ..Self::named(name)
        }
    }

    pub const fn overridable(self) -> Self {
        Self {
            scope: Scope::Overridable,
            ..self
        }
    }

    pub const fn per_node(self) -> Self {
        Self {
            scope: Scope::Node,
            ..self
        }
    }

    pub const fn separate(self) -> Self {
        Self {
            scope: Scope::Separate,
            ..self
        }
    }

    /// The kinds through which a node sees all resources of this one.
    pub fn views(self) -> impl Iterator<Item = Self> {
        let own = (self.scope == Scope::Separate).then(|| self.per_node());
        [self].into_iter().chain(own)
    }

    pub const fn secret(self) -> Self {
        Self {
            visibility: Visibility::Secret,
            ..self
        }
    }

    pub const fn internal(self) -> Self {
        Self {
            visibility: Visibility::Internal,
            ..self
        }
    }
}

/// A resource type for code that handles all kinds.
#[derive(Clone, Copy)]
pub struct Schema {
    pub kind: Kind,
    /// Decodes a resource and encodes it again, with its defaults filled in.
    pub(crate) normalize: fn(&str) -> serde_json::Result<Value>,
    pub(crate) remove_defaults: fn(&mut Value),
    decode_claims: fn(&str) -> Option<Vec<Claim>>,
}

impl Schema {
    pub const fn of<T: Resource>() -> Self {
        Self {
            kind: T::KIND,
            normalize: |json| serde_json::to_value(&serde_json::from_str::<T>(json)?),
            remove_defaults: T::remove_defaults,
            decode_claims: |json| Some(serde_json::from_str::<T>(json).ok()?.claims()),
        }
    }

    /// Whether this kernel can decode the stored resource.
    pub fn accepts(&self, row: &Row) -> bool {
        self.claims(row).is_some()
    }

    pub(crate) fn claims(&self, row: &Row) -> Option<Rc<Vec<Claim>>> {
        row.cached(self.decode_claims)
    }
}

/// Identifies a resource. It is displayed like the header of its table in the file.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ResourceKey {
    /// `None` if the resource belongs to the cluster.
    pub node: Option<u8>,
    pub kind: String,
    pub name: String,
}

impl ResourceKey {
    pub(crate) fn new(node: Option<u8>, kind: Kind, name: &str) -> Self {
        Self {
            node,
            kind: kind.name.into(),
            name: name.into(),
        }
    }

    pub fn schema<'a>(&self, schemas: &'a [Schema]) -> Option<&'a Schema> {
        schemas.iter().find(|it| it.kind.name == self.kind)
    }

    /// Kinds that only a newer kernel knows count as internal, so that they are neither shown nor removed.
    pub fn visibility(&self, schemas: &[Schema]) -> Visibility {
        self.schema(schemas)
            .map_or(Visibility::Internal, |it| it.kind.visibility)
    }

    pub fn is_overridable(&self, schemas: &[Schema]) -> bool {
        self.schema(schemas)
            .is_some_and(|it| it.kind.scope == Scope::Overridable)
    }
}

impl fmt::Display for ResourceKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(node) = self.node {
            write!(f, "node.{node}.")?;
        }
        match self.name.as_str() {
            "" => f.write_str(&self.kind),
            name => write!(f, "{}.{}", self.kind, crate::print::key(name)),
        }
    }
}

/// Why a resource is invalid, or is not in force on a node.
#[derive(PartialEq, Eq, Debug)]
pub struct ResourceError {
    pub key: ResourceKey,
    /// The place in the resource, such as `.rules.3`. It selects the line that an error in a file names.
    pub(crate) path: String,
    pub failure: Failure,
}

impl ResourceError {
    pub fn new(key: ResourceKey, failure: impl Into<Failure>) -> Self {
        Self {
            key,
            path: String::new(),
            failure: failure.into(),
        }
    }

    /// Narrows the error down to a field or to an index of an array, as in `.at("rules").at(3)`.
    pub fn at(self, segment: impl fmt::Display) -> Self {
        Self {
            path: format!("{}.{segment}", self.path),
            ..self
        }
    }
}

impl From<ResourceError> for Failure {
    fn from(error: ResourceError) -> Self {
        error.failure
    }
}
