//! Derives events from the members of the cluster, as one node sees them.

use crate::{EventKind, TimelineEvent};
use alloc::format;
use alloc::vec::Vec;

#[derive(Default)]
pub struct MemberView {
    pub node: u8,
    pub members: Vec<u8>,
    /// The other nodes that answer.
    pub reachable: Vec<u8>,
    /// Set while this node is the leader.
    pub leader_term: Option<u64>,
}

#[derive(Default)]
pub struct MemberObserver {
    last: MemberView,
    lost: Vec<u8>,
}

impl MemberObserver {
    pub fn observe(&mut self, view: MemberView) -> Vec<TimelineEvent> {
        let old = core::mem::replace(&mut self.last, view);
        let new = &self.last;
        let own = new.node;
        let mut events = Vec::new();
        let mut add = |kind, node, text| events.push(TimelineEvent::of_node(kind, node, text));

        self.lost.retain(|it| new.members.contains(it));
        for &node in &new.members {
            let is_reachable = new.reachable.contains(&node);
            if !is_reachable && old.reachable.contains(&node) {
                self.lost.push(node);
                add(
                    EventKind::NodeLost,
                    node,
                    format!("node {node} stopped answering"),
                );
            } else if is_reachable && self.lost.contains(&node) {
                self.lost.retain(|it| *it != node);
                add(
                    EventKind::NodeBack,
                    node,
                    format!("node {node} answers again"),
                );
            }
        }

        if let Some(term) = new.leader_term
            && new.leader_term != old.leader_term
            && new.members.len() > 1
        {
            add(
                EventKind::LeaderChanged,
                own,
                format!("node {own} was elected leader for term {term}"),
            );
        }

        // A follower also sees old changes while it catches up.
        if old.leader_term.is_some() {
            for &node in new.members.iter().filter(|it| !old.members.contains(it)) {
                add(
                    EventKind::NodeJoined,
                    node,
                    format!("node {node} joined the cluster"),
                );
            }
            for &node in old.members.iter().filter(|it| !new.members.contains(it)) {
                add(
                    EventKind::NodeRemoved,
                    node,
                    format!("node {node} was removed from the cluster"),
                );
            }
        }

        events
    }
}
