//! A cluster's configuration: typed resources, revisions, and the file format.
//!
//! A [`Configuration`] is a set of [`Resource`]s. Each node has a [`ConfigReplica`], which holds what the cluster has
//! committed and the node's own changes that are not published yet. [`export`] and [`ConfigFile`] convert to and from
//! TOML.
//!
//! # Example
//!
//! ```
//! use rayos_config::{Configuration, Kind, Resource, Schema, export};
//!
//! #[derive(serde::Serialize, serde::Deserialize)]
//! struct Balancer {
//!     port: u16,
//! }
//!
//! impl Resource for Balancer {
//!     const KIND: Kind = Kind::named("lb");
//! }
//!
//! let mut config = Configuration::new(1);
//! config.put("web", &Balancer { port: 80 });
//! assert_eq!(export(&config, &[Schema::of::<Balancer>()]), "version = 1\n\n[lb.web]\nport = 80\n");
//! ```
#![cfg_attr(target_os = "none", no_std)]
#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

extern crate alloc;
#[macro_use]
extern crate rayos_base;

mod compression;
mod configuration;
mod fields;
mod history;
mod parse;
mod print;
mod replica;
mod resource;
mod row;
mod share;
#[cfg(test)]
mod tests;

pub use compression::{compress, decompress};
pub use configuration::{Configuration, ResourceChange};
pub use fields::{Base64Bytes, OptionMap};
pub use parse::ConfigFile;
pub use print::{diff, export};
pub use replica::{ConfigProposal, ConfigReplica, PendingRevision, Revision, RevisionInfo};
pub use resource::{Kind, Resource, ResourceError, ResourceKey, Schema, Scope, Visibility};
pub use row::Row;
pub use share::{Claim, Claims};

limits! {
    /// The size of all resources. A change of all of them, with its undo record, must fit in one write to the store.
    CONFIG_BYTES_MAX = 448 * 1024;
    /// The revisions in `config history`. Fewer are kept if they are large.
    CONFIG_REVISIONS_MAX = 100;
}

/// The value of `version` in a file.
const FILE_VERSION: &str = "1";
