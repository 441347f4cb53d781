//! Registers and checks the configuration resources that containers use.
//!
//! The kinds of resources here are images, secrets, volumes and their initial files, the default registry, and the
//! versions of projects that snapshots keep.

use crate::subsystem::Controller;
use crate::workloads::containers::KeptVersions;
use crate::workloads::containers::Rehearsal;
use crate::workloads::containers::images::pull::DefaultRegistry;
use crate::workloads::containers::images::{self, ImageResource};
use crate::workloads::containers::secrets::{self, Secret};
use crate::workloads::containers::volumes::catalog::VolumeResource;
use crate::workloads::containers::volumes::initial_files::InitialFiles;
use rayos_base::sorted::SortedSet;
use rayos_config::{Configuration, Kind, ResourceError, Schema};

pub(crate) const CONTROLLER: Controller = Controller {
    check,
    ..Controller::passive(&[
        Schema::of::<ImageResource>(),
        Schema::of::<Secret>(),
        Schema::of::<VolumeResource>(),
        Schema::of::<InitialFiles>(),
        Schema::of::<DefaultRegistry>(),
        Schema::of::<KeptVersions>(),
        Schema::of::<Rehearsal>(),
    ])
};

fn check(config: &Configuration) -> Result<(), ResourceError> {
    images::check(config)?;
    VolumeResource::check(config)?;
    secrets::check(config)?;
    DefaultRegistry::check(config)
}

/// Returns one view of the configuration for each node that has resources of its own. A view has the cluster-wide
/// resources and that node's own. The view for node number 0 has only the cluster-wide resources, which is what all
/// other nodes see.
pub(crate) fn node_views(config: &Configuration) -> impl Iterator<Item = Configuration> {
    let nodes = SortedSet::from_iter(config.iter().map(|(key, _)| key.node.unwrap_or(0)));
    nodes.into_iter().map(|node| config.for_node(node))
}

/// Removes the cluster-wide resource with this kind and name, and also each node's own resource with that kind and
/// name. Such per-node copies can be left over from an upgrade.
pub(crate) fn remove_everywhere(config: &mut Configuration, kind: Kind, name: &str) {
    config.retain(|key| key.kind != kind.name || key.name != name);
}
