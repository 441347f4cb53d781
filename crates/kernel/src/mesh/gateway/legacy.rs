//! Imports the store's table `mesh`, which kernels without resources use.
//!
//! The table stays as it is, for the nodes that have not been updated yet.

use crate::cluster::kv::{Database, SystemResult, TableUpdate};
use crate::subsystem::{ConfigDisk, KernelContext};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::oneshot::Receiver;
use rayos_base::options::OptionSpec;
use rayos_config::{Configuration, Kind, OptionMap, Resource};
use rayos_proxy::gateway::registry::{INSTANCE_OPTIONS, ROUTE_OPTIONS};
use rayos_proxy::resources::{MESH_OPTIONS, MeshDiversion, MeshResource, MeshRouteResource};
use serde::{Deserialize, Serialize};

const TABLE: &str = "mesh";

/// Records the import, so that services that are removed later do not come back.
#[derive(Serialize, Deserialize)]
pub(super) struct MeshImported {}

impl Resource for MeshImported {
    const KIND: Kind = Kind::singleton("mesh-imported").internal();
}

#[derive(Default)]
pub(super) struct TableImport {
    /// Completes when this node's tables are up to date.
    barrier: Option<Receiver<SystemResult>>,
    is_done: bool,
}

impl TableImport {
    pub(super) fn step(&mut self, cx: &mut KernelContext) {
        if self.is_done {
            return;
        }
        let answer = self
            .barrier
            .take_if(|it| it.is_ready())
            .and_then(|it| it.try_recv());
        let store = cx.get::<Database>();
        let table = store.table(TABLE).and_then(|it| it.1);
        let Some(table) = table.filter(|_| self.is_idle() && cx.config.disk == ConfigDisk::Loaded)
        else {
            return;
        };
        if cx.config.current().contains::<MeshImported>("") {
            self.is_done = true;
        } else if matches!(answer, Some(Ok(Ok(_)))) {
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            let fields =
                Vec::from_iter(table.iter().map(|(name, value)| (text(name), text(value))));
            cx.import_config(|config| {
                fields
                    .iter()
                    .for_each(|it| import_field(config, &it.0, &it.1));
                config.put("", &MeshImported {});
            });
        } else if store.has_leader() {
            self.barrier = Some(
                cx.get_mut::<Database>()
                    .update_table(TableUpdate::new(TABLE)),
            );
        }
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.barrier.is_none()
    }
}

fn import_field(config: &mut Configuration, field: &str, value: &str) {
    let words = Vec::from_iter(value.split_whitespace());
    match (&Vec::from_iter(field.split(' '))[..], &words[..]) {
        (["service", name], _) => config.update(name, |it: &mut MeshResource| {
            it.options = options(&words, MESH_OPTIONS);
        }),
        (&["instance", name, address], _) => config.update(name, |it: &mut MeshResource| {
            it.instances
                .insert(address.into(), options(&words, &[INSTANCE_OPTIONS]));
        }),
        (["route", name], _) => {
            config.put(name, &MeshRouteResource(options(&words, &[ROUTE_OPTIONS])))
        }
        ([kind @ ("canary" | "mirror"), name], &[to, percent]) => {
            let to = to.into();
            let diversion = percent
                .parse()
                .ok()
                .map(|percent| MeshDiversion { to, percent });
            config.update(name, |it: &mut MeshResource| {
                *it.diversion_mut(kind) = diversion
            });
        }
        _ => {}
    }
}

/// Returns the options up to the first invalid one, which are those that older kernels apply.
fn options<T: Default>(words: &[&str], choices: &[&[OptionSpec<T>]]) -> OptionMap {
    let parse = |count| OptionMap::from_words(&words[..count], choices, &mut T::default()).ok();
    (0..=words.len()).rev().find_map(parse).unwrap_or_default()
}
