//! Waits for the nodes that are late after an outage of the whole cluster.
//!
//! `rayos_planner::outage` decides which nodes are awaited. The scheduler, distributed storage and the store's shards
//! all follow that one decision.

use super::{Lookup, node};
use crate::cluster::Cluster;
use crate::cluster::kv::Database;
use crate::cluster::objects::ObjectStore;
use crate::net::network::Network;
use crate::subsystem::KernelContext;
use core::fmt::Arguments;
use core::net::IpAddr;
use rayos_base::sorted::SortedSet;
use rayos_planner::lease::NodeLeases;
use rayos_planner::outage::{AWAIT_TIMEOUT, Contact, OutageWatch};
use rayos_planner::state::{NodeNumber, ScheduleState};
use rayos_raft::MemberRole;

#[derive(Default)]
pub(super) struct OutageAgent {
    watch: OutageWatch,
    /// This node's address for its peers in the last step.
    address: Option<IpAddr>,
}

impl OutageAgent {
    /// Tells storage which nodes it must wait for, and returns those that the planner must wait for.
    pub(super) fn step(
        &mut self,
        leases: &NodeLeases,
        cx: &KernelContext,
    ) -> SortedSet<NodeNumber> {
        let now = cx.now();
        let contact = self.contact(cx);
        self.watch.step(now, &contact, leases);

        for node in self.watch.silent_nodes() {
            cx.get::<Database>().await_node(now, node);
            if let Some(storage) = cx.get::<ObjectStore>().node() {
                storage.await_node(now, node);
            }
        }
        self.watch.unreported_nodes().collect()
    }

    fn contact(&mut self, cx: &KernelContext) -> Contact {
        // A lost link takes the address away at once. That reveals an outage that is too short for peers to seem silent.
        let network = cx.get::<Network>().stack().peer_network();
        let address = network.map(|it| it.address);
        let is_link_steady = address.is_some() && address == self.address;
        self.address = address;

        let mut contact = Contact::default();
        if is_link_steady && let Some(transport) = cx.get::<Cluster>().transport() {
            let suspected = transport.suspected_nodes(cx.now());
            let joined = transport.joined_nodes().into_iter();
            contact.reachable = joined.filter(|it| !suspected.contains(it)).collect();
        }

        let own = node(cx);
        let mut voters = 0;
        let mut voters_up = 0;
        for (node, role) in cx.get::<Database>().member_roles() {
            if node != own {
                contact.peers.insert(node);
            }
            if role == MemberRole::Voter {
                voters += 1;
                if node == own || contact.reachable.contains(&node) {
                    voters_up += 1;
                }
            }
        }
        contact.has_majority = 2 * voters_up > voters;
        contact
    }
}

pub(super) fn visit_warnings(state: &ScheduleState, visit: &mut dyn FnMut(&str, Arguments<'_>)) {
    for &node in state.awaited.iter().filter(|it| state.is_late(**it)) {
        if state.plan.replicas_on(node).next().is_some() {
            let text = format_args!(
                "node {node} is not back after an outage; its containers wait up to {AWAIT_TIMEOUT}, or until cluster drain {node}"
            );
            visit("schedule containers", text);
        }
    }
}
