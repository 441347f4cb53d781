//! The resources of images, volumes, secrets and the default registry.

use crate::subsystem::Controller;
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
    ])
};

fn check(config: &Configuration) -> Result<(), ResourceError> {
    images::check(config)?;
    VolumeResource::check(config)?;
    secrets::check(config)?;
    DefaultRegistry::check(config)
}

/// Returns the configuration as each node sees it. Node 0 stands for the nodes that have no resources of their own.
pub(crate) fn node_views(config: &Configuration) -> impl Iterator<Item = Configuration> {
    let nodes = SortedSet::from_iter(config.iter().map(|(key, _)| key.node.unwrap_or(0)));
    nodes.into_iter().map(|node| config.for_node(node))
}

/// Removes a resource together with its per-node versions, which an upgrade can leave behind.
pub(crate) fn remove_everywhere(config: &mut Configuration, kind: Kind, name: &str) {
    config.retain(|key| key.kind != kind.name || key.name != name);
}
