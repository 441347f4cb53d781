//! The disk space that containers take on their nodes.

use super::{ContainerFrame, ContainerRequest, call_briefly};
use crate::subsystem::{KernelContext, TaskContext};
use crate::workloads::containers::linux::rootfs::own_bytes;
use crate::workloads::schedule::inventory::{self, ContainerView};
use crate::workloads::schedule::node;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::sorted::SortedMap;
use rayos_planner::state::NodeNumber;

/// The disk space that each container takes beyond its image. The sizes are cached by node, so that each node is asked
/// only once.
#[derive(Default)]
pub(crate) struct RootSizes(SortedMap<NodeNumber, Vec<(String, u64)>>);

impl RootSizes {
    /// Returns the container's size in bytes, or `None` if the container's node does not answer.
    pub(crate) async fn get(&mut self, cx: &mut TaskContext, view: &ContainerView) -> Option<u64> {
        let Some(node) = view.node else {
            return Some(0);
        };
        if !self.0.contains_key(&node) {
            let sizes = match call_briefly(cx, node, ContainerRequest::RootSizes).await {
                Some(ContainerFrame::RootSizes(sizes)) => sizes,
                _ => Vec::new(),
            };
            self.0.insert(node, sizes);
        }
        let (_, bytes) = self.0.get(&node)?.iter().find(|(id, _)| *id == view.id)?;
        Some(*bytes)
    }
}

pub(crate) fn local_sizes(cx: &KernelContext) -> Vec<(String, u64)> {
    let mut sizes = Vec::new();
    for view in inventory::containers(cx).filter(|it| it.node == Some(node(cx))) {
        let bytes = own_bytes(cx, &view.id, &view.replica, &view.settings.digest);
        sizes.push((view.id.clone(), bytes));
    }
    sizes
}
