//! On which nodes the cluster may run a service's replicas.

use crate::name::Name;
use crate::text::{self, text_form};
use serde::{Deserialize, Serialize};

/// Where a service's replicas may run. A service that always runs on the node where it was created, instead of being
/// placed by the scheduler, can only set `pod`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Placement {
    /// The containers of a pod run on one node, and share their network and their volumes.
    #[serde(with = "text::optional")]
    pub pod: Option<Name>,
    /// The services of a group are placed by one policy. By default, each service is a group of its own.
    #[serde(with = "text::optional")]
    pub group: Option<Name>,
    #[serde(rename = "placement", with = "text::one")]
    pub policy: GroupPolicy,
    /// The only node that the replicas may run on.
    pub node: Option<u8>,
    /// Replicas of a higher priority displace those of a lower one.
    pub priority: u8,
    /// How many GPUs a replica needs.
    pub gpus: u64,
    /// Whether a replica must end before its replacement starts.
    #[serde(rename = "exclusive")]
    pub is_exclusive: bool,
}

named_enum! {
    /// How the replicas of a group relate to each other.
    #[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
    pub enum GroupPolicy {
        /// Replicas run on as many nodes as possible.
        #[default]
        Spread => "spread",
        /// Replicas run on as few nodes as possible.
        Cluster => "cluster",
        /// Different services of the group never share a node.
        Partition => "partition",
        /// No two replicas of the group share a node.
        AntiAffinity => "anti-affinity",
    }
}

text_form!(GroupPolicy, "spread, cluster, partition or anti-affinity");
