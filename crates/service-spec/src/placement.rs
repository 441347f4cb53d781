//! On which nodes the cluster may run a service's replicas.

use crate::name::Name;
use crate::text::{self, text_form};
use serde::{Deserialize, Serialize};

/// Where a service's replicas may run. Some services are not placed by the scheduler, and always run on the node where
/// they were created. Such a service can set only `pod`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Placement {
    /// The pod that the service is in. A pod is a group of containers that run on one node, and share their network
    /// namespace and their volumes.
    #[serde(with = "text::optional")]
    pub pod: Option<Name>,
    /// The service's placement group. `policy` applies to the replicas of all services in the group together. By
    /// default, each service is a group of its own.
    #[serde(with = "text::optional")]
    pub group: Option<Name>,
    #[serde(rename = "placement", with = "text::one")]
    pub policy: GroupPolicy,
    /// The only node that the replicas may run on.
    pub node: Option<u8>,
    /// If no node has room for a replica, the scheduler may evict replicas with a lower priority to make room.
    pub priority: u8,
    /// How many GPUs a replica needs.
    pub gpus: u64,
    /// Whether a replica must end before its replacement starts.
    #[serde(rename = "exclusive")]
    pub is_exclusive: bool,
}

named_enum! {
    /// How the scheduler distributes the replicas of a placement group (one or more services) over the nodes.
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
