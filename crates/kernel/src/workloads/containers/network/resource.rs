//! A network of containers, as the configuration has it.

use crate::workloads::name::{self, DockerName, NAME_BYTES_MAX};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::digest::{Hex, sha256};
use rayos_base::failure::Failure;
use rayos_base::sorted::SortedMap;
use rayos_config::{Claim, Kind, Resource};
use rayos_docker::containers::PROJECT_LABEL;
use rayos_planner::SCHEDULED_SERVICES_MAX;
use rayos_service_spec::project::ProjectName;
use serde::{Deserialize, Serialize};

pub(crate) const NETWORKS_MAX: usize = SCHEDULED_SERVICES_MAX;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ContainerNetworkResource {
    /// Docker's name, such as `shop_default`.
    pub name: DockerName,
    pub project: Option<String>,
    pub internal: bool,
    /// Whether its driver is macvlan or ipvlan. Its containers then get addresses on the LAN.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub lan: bool,
    /// Whether a user with limits has chosen the network's name. See `NetworkView::admits` for the effect.
    pub confined: bool,
    /// When the network was created, in seconds since 1970.
    pub created: Option<u64>,
    pub labels: SortedMap<String, String>,
    /// The network's address ranges (IPAM) and driver options, as JSON in the format of the Docker API.
    pub details: String,
}

impl Resource for ContainerNetworkResource {
    const KIND: Kind = Kind::named("container-network");

    fn claims(&self) -> Vec<Claim> {
        [Claim::new("networks of containers", NETWORKS_MAX, 1)].into()
    }
}

impl ContainerNetworkResource {
    /// Returns the network's key, which services give to `--join`. For example, the network `shop_default` of the
    /// project `shop` has the key `shop-default`.
    pub(crate) fn key(&self) -> Result<String, Failure> {
        let text = self.name.as_str();
        let digest = Hex(&sha256(&[text.as_bytes()])[..8]).to_string();
        let Some(owner) = &self.project else {
            let is_plain = name::parse(text).is_some() && !text.contains('-');
            return Ok(if is_plain { text.into() } else { digest });
        };
        let project = ProjectName::parse(owner).ok_or("invalid project name")?;
        let spelling = self.labels.get(PROJECT_LABEL).unwrap_or(owner);
        let short = text.strip_prefix(&format!("{spelling}_"));
        let key = project.qualify_within(short.unwrap_or(text), NAME_BYTES_MAX);
        let key = key.or_else(|_| project.qualify_within(&digest, NAME_BYTES_MAX))?;
        Ok(key.to_string())
    }
}
