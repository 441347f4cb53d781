//! Keeps the cluster's address on one healthy node.
//!
//! Clients reach the cluster at one floating IP address, which must move when its node fails, but must never be on two
//! nodes at once. A node *claims* the address by a conditional write to the replicated store, and becomes its *holder*.
//! The holder has the address lease, and renews it by reading the store. The leader deletes the claim of a holder that
//! has gone silent. A node that has lost the address or has handed it over is called the *predecessor* until its
//! connections have ended. Connections to the published ports of Linux containers do not end at the node, but are flows
//! of its container router, which the predecessor gives to the new holder.
//!
//! `rayos_planner::address` has the rules of the lease, and `rayos_ip::cluster_address` answers at the address.

mod commands;

use super::Lookup;
use crate::cluster::Cluster;
use crate::cluster::kv::{Database, FieldCondition, SystemResult, TableUpdate};
use crate::cluster::streams::local_node;
use crate::net::Network;
use crate::subsystem::{ConfigDisk, KernelContext};
use alloc::vec::Vec;
pub(crate) use commands::{AddressResource, COMMANDS, CONTROLLER};
use core::net::IpAddr;
use rayos_base::log::Level;
use rayos_base::oneshot::Receiver;
use rayos_base::pause::PauseCursor;
use rayos_base::sorted::SortedSet;
use rayos_base::time::{Duration, Instant};
use rayos_planner::address::{
    AddressClaim, AddressRecord, RENEW_INTERVAL, REVOKE_AFTER, TAKEOVER_DELAY,
};
use rayos_planner::state::{self, NodeNumber};
use rayos_socket::address::Prefix;
use rayos_tcp::TcpState;

const TABLE: &str = "cluster-address";
const RECORD: &str = "record";
/// The field of `TABLE` that has the node number and MAC address of the last node that has claimed the address.
const CLAIMANT: &str = "claimant";
/// The field of `TABLE` that has the same for the predecessor. The field exists while the predecessor still has
/// connections.
const PREDECESSOR: &str = "predecessor";

const ROUND: Duration = Duration::from_millis(50);
/// How often the predecessor checks whether it still has connections. It also waits this long before the first check,
/// so that pending TCP handshakes can complete.
const LINGER_INTERVAL: Duration = Duration::from_secs(1);
/// How long a former holder keeps its flows after the new holder has received them. The new holder may have to wait
/// for the end of the old lease, and then announces the address four times within a second.
const FLOW_LINGER: Duration = Duration::from_millis(TAKEOVER_DELAY.as_millis() + 1000);
/// How long after the return of its own link the leader leaves a silent holder its claim. If the switch was off, the
/// holder needs this time to find the leader, and it has the state of all open connections.
const LINK_GRACE: Duration = Duration::from_secs(4);
/// How long a shutdown waits for the handover, and for the connections to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Where the container router's flows are that this node has opened at the address.
#[derive(Clone, Copy, Default)]
enum FlowLocation {
    #[default]
    Elsewhere,
    Here,
    /// The new holder has been sent a copy. This node serves late packets until the given time.
    Copied(Instant),
}

#[derive(Default)]
pub(crate) struct AddressAgent {
    /// When `round` is to run next. `None` while the cluster has no address.
    pub due: Option<Instant>,
    claim: Option<AddressClaim>,
    /// The one request to the store that is in flight. It was sent at `sent_at`.
    request: Option<Receiver<SystemResult>>,
    sent_at: Instant,
    retry_at: Instant,
    linger_until: Instant,
    flows: FlowLocation,
    /// Only on the leader: the ID of another node's claim to the address, and when that node was last heard from.
    watched: Option<(u64, Instant)>,
    /// The last time at which this node had no link to the other nodes.
    unlinked_at: Option<Instant>,
    pause_cursor: PauseCursor,
    /// When the shutdown stops waiting for the handover of the address. `None` until this node shuts down.
    stop_deadline: Option<Instant>,
    pub delays_shutdown: bool,
    is_held: bool,
    is_vacant: bool,
    link_error: Option<&'static str>,
    /// The cluster's IPv4 address and this node's subnet, while the address is outside of the subnet.
    stranded: Option<(IpAddr, Prefix)>,
}

impl AddressAgent {
    pub(crate) fn round(&mut self, drained: &SortedSet<NodeNumber>, cx: &mut KernelContext) {
        let now = cx.now();
        self.due = Some(now + ROUND);
        self.poll_request(cx);
        self.watch_holder(cx);

        let stack = cx.get::<Network>().stack();
        let interface = stack.cluster_interface(stack.cluster.configured());
        self.link_error = interface.err();
        self.stranded = stack.stranded_cluster_address();
        self.is_vacant = holder(cx).is_none();

        // Without a link to the other nodes, a release would arrive only once the link is back, and be out of date.
        let is_linked = stack.peer_network().is_some();
        let is_alone = cx.get::<Database>().member_roles().count() <= 1;
        if !is_linked {
            self.unlinked_at = Some(now);
        }

        if self.request.is_none()
            && (is_linked || is_alone)
            && now >= self.retry_at
            && is_store_available(cx)
            && let Some(update) = self.next_request(interface.ok(), drained, cx)
        {
            self.sent_at = now;
            self.request = Some(cx.get_mut::<Database>().update_table(update));
        }

        self.update_network(interface.ok(), cx);
        self.hand_over_flows(cx);
        self.update_shutdown(cx);
    }

    fn poll_request(&mut self, cx: &KernelContext) {
        let Some(reply) = self.request.as_ref().and_then(|it| it.try_recv()) else {
            return;
        };
        self.request = None;
        self.claim
            .take_if(|it| record(cx) != Some(it.record(local_node(cx))));
        if !matches!(reply, Ok(Ok(_))) {
            self.retry_at = cx.now() + RENEW_INTERVAL;
        } else if let Some(claim) = &mut self.claim {
            claim.on_confirmed(cx.now(), self.sent_at);
        }
    }

    /// Tracks when the holder of the address was last heard from, so that a silent holder's claim can be deleted. Only
    /// the leader does this. Otherwise two nodes that cannot hear each other would keep taking the address from each
    /// other.
    fn watch_holder(&mut self, cx: &KernelContext) {
        let now = cx.now();
        let pause = cx.pauses.pause_since(now, &mut self.pause_cursor);
        let database = cx.get::<Database>();
        let before = self.watched.take();
        if let Some(AddressRecord::Claimed { node: holder, id }) = record(cx)
            && holder != local_node(cx)
            && database.is_leader()
        {
            let mut heard_at = match before {
                Some((known, at)) if known == id => at,
                _ => now,
            };
            if let Some(pause) = pause {
                pause.exclude_from_wait(&mut heard_at);
            }
            let read_at = database.last_read_by(holder).unwrap_or(Instant::ZERO);
            self.watched = Some((id, heard_at.max(read_at)));
        }
    }

    fn next_request(
        &mut self,
        interface: Option<usize>,
        drained: &SortedSet<NodeNumber>,
        cx: &mut KernelContext,
    ) -> Option<TableUpdate> {
        let now = cx.now();
        let own = local_node(cx);
        let is_eligible = interface.is_some() && self.is_willing(drained, cx);

        if !is_eligible && let Some(claim) = self.claim.take() {
            self.linger_until = now + LINGER_INTERVAL;
            return Some(release(claim, interface, cx));
        }

        if self.claim.is_some() {
            // An empty update is a linearisable read, which renews the lease.
            return (now >= self.sent_at + RENEW_INTERVAL).then(|| TableUpdate::new(TABLE));
        }

        let holder = holder(cx);
        let is_link_new = self.unlinked_at.is_some_and(|at| now < at + LINK_GRACE);
        let is_silent =
            !is_link_new && self.watched.is_some_and(|(_, at)| now >= at + REVOKE_AFTER);
        // This node has no current claim. If the store still names it as the holder, the record is left over from an
        // earlier boot or from a request that has timed out, so delete the record.
        if is_silent || holder == Some(own) {
            return Some(if_unchanged(RECORD, cx).delete(RECORD));
        }

        if let Some(interface) = interface.filter(|_| is_eligible && holder.is_none()) {
            let id = u64::from_le_bytes(cx.random_bytes());
            let claim = self.claim.insert(AddressClaim::new(id, record(cx)));
            return Some(acquire(claim, interface, cx));
        }

        if is_predecessor(cx) && now >= self.linger_until {
            self.linger_until = now + LINGER_INTERVAL;
            if connection_count(cx) == 0 {
                return Some(if_unchanged(PREDECESSOR, cx).delete(PREDECESSOR));
            }
        }
        None
    }

    fn is_willing(&self, drained: &SortedSet<NodeNumber>, cx: &KernelContext) -> bool {
        // A node that is drained for maintenance gives up the address, but only if some other node is not drained.
        // Otherwise no node would hold the address, and the admin would be locked out.
        let mut members = cx.get::<Database>().member_roles();
        let is_relieved = drained.contains(&local_node(cx))
            && members.any(|(member, _)| !drained.contains(&member));
        !is_relieved && self.stop_deadline.is_none() && cx.config.disk == ConfigDisk::Loaded
    }

    fn update_network(&mut self, interface: Option<usize>, cx: &mut KernelContext) {
        let predecessor = reachable_predecessor(cx);
        let now = cx.now();
        let expiry = self.claim.as_ref().and_then(|it| it.held_until(now));
        let lease = interface.zip(expiry);

        cx.with(|network: &mut Network, cx| {
            let mut tx = network.tx(now, &mut cx.machine, &mut cx.handlers);
            match lease {
                Some((index, expiry)) => tx.hold_cluster_addresses(index, expiry, predecessor),
                None => tx.stack.release_cluster_addresses(),
            }
        });

        if self.is_held != lease.is_some() {
            self.is_held = lease.is_some();
            let verb = if self.is_held {
                "holds"
            } else {
                "no longer holds"
            };
            let text = format_args!("this node {verb} the cluster's address");
            cx.write_log(Level::Info, "cluster", text);
        }
    }

    fn hand_over_flows(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        match self.flows {
            _ if self.is_held => self.flows = FlowLocation::Here,
            FlowLocation::Here => {
                if let Some(next) = holder(cx).filter(|it| *it != local_node(cx)) {
                    cx.with(|network: &mut Network, cx| network.hand_over_cluster_flows(cx, next));
                    self.flows = FlowLocation::Copied(now + FLOW_LINGER);
                }
            }
            FlowLocation::Copied(until) => {
                let network = cx.get::<Network>();
                let mut router = network.container_router.borrow_mut();
                if router.resend_at().is_some() {
                    self.flows = FlowLocation::Copied(now + FLOW_LINGER);
                } else if now >= until {
                    router.forget_cluster_flows(network.stack());
                    self.flows = FlowLocation::Elsewhere;
                }
            }
            FlowLocation::Elsewhere => {}
        }
    }

    pub(super) fn begin_shutdown(&mut self, cx: &KernelContext) {
        if self.due.is_some() && cx.get::<Database>().member_roles().count() > 1 {
            self.stop_deadline = Some(cx.now() + STOP_TIMEOUT);
            self.update_shutdown(cx);
        }
    }

    fn update_shutdown(&mut self, cx: &KernelContext) {
        self.delays_shutdown = self.stop_deadline.is_some_and(|end| cx.now() < end)
            && is_store_available(cx)
            && (self.claim.is_some() || holder(cx) == Some(local_node(cx)) || is_predecessor(cx));
    }

    pub(super) fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        let see = "cluster address";
        if self.is_vacant {
            visit(see, format_args!("no node holds the cluster's address"));
        }
        if let Some((address, subnet)) = self.stranded {
            visit(
                see,
                format_args!(
                    "the cluster's address is outside of this node's subnet {subnet}; to move it to an unused \
                     ADDRESS there, run: cluster address remove {address}; cluster address add ADDRESS"
                ),
            );
        } else if let Some(why) = self.link_error {
            visit(
                see,
                format_args!("cannot hold the cluster's address: {why}"),
            );
        }
    }
}

fn release(claim: AddressClaim, interface: Option<usize>, cx: &KernelContext) -> TableUpdate {
    let own = local_node(cx);
    let is_own = FieldCondition::Equals(state::encode(&claim.record(own)));
    let update = TableUpdate::new(TABLE).require(RECORD, is_own);
    let Some(released) = claim.release(cx.now()) else {
        return update.delete(RECORD);
    };
    let update = update.put(RECORD, state::encode(&released));
    let Some(interface) = interface else {
        return update;
    };
    update.put(PREDECESSOR, encode_own_identity(interface, cx))
}

/// Claims the address. The last holder may only have stalled, so it becomes the predecessor, unless a third node still
/// has connections.
fn acquire(claim: &AddressClaim, interface: usize, cx: &KernelContext) -> TableUpdate {
    let identity = encode_own_identity(interface, cx);
    let update = if_unchanged(RECORD, cx).put(RECORD, state::encode(&claim.record(local_node(cx))));
    let update = match field(CLAIMANT, cx) {
        Some(last) if last != identity && reachable_predecessor(cx).is_none() => {
            update.put(PREDECESSOR, last)
        }
        _ => update,
    };
    update.put(CLAIMANT, identity)
}

fn encode_own_identity(interface: usize, cx: &KernelContext) -> Vec<u8> {
    let mac = cx.get::<Network>().stack().interfaces[interface].mac.0;
    state::encode(&(local_node(cx), mac))
}

fn is_store_available(cx: &KernelContext) -> bool {
    let database = cx.get::<Database>();
    database.is_running() && database.has_leader()
}

fn field<'a>(name: &str, cx: &'a KernelContext) -> Option<&'a [u8]> {
    let (_, table) = cx.get::<Database>().table(TABLE)?;
    Some(table?.get(name.as_bytes())?)
}

/// Begins an update that takes effect only if the field still has the value that this node sees.
fn if_unchanged(name: &str, cx: &KernelContext) -> TableUpdate {
    let condition = match field(name, cx) {
        Some(value) => FieldCondition::Equals(value.into()),
        None => FieldCondition::Absent,
    };
    TableUpdate::new(TABLE).require(name, condition)
}

fn record(cx: &KernelContext) -> Option<AddressRecord> {
    state::decode(field(RECORD, cx)?).map(|(record, _)| record)
}

/// Returns the node that has claimed the address. Returns `None` while the store has no leader, because no lease can be
/// renewed then.
fn holder(cx: &KernelContext) -> Option<NodeNumber> {
    match record(cx)? {
        AddressRecord::Claimed { node, .. } if is_store_available(cx) => Some(node),
        _ => None,
    }
}

fn predecessor(cx: &KernelContext) -> Option<(NodeNumber, [u8; 6])> {
    state::decode(field(PREDECESSOR, cx)?).map(|(predecessor, _)| predecessor)
}

/// Returns the MAC address of the predecessor, if that is another node that this node hears from.
fn reachable_predecessor(cx: &KernelContext) -> Option<[u8; 6]> {
    let (former, mac) = predecessor(cx)?;
    let is_reachable = cx.get::<Cluster>().joined_nodes().contains(&former);
    is_reachable.then_some(mac)
}

fn is_predecessor(cx: &KernelContext) -> bool {
    predecessor(cx).is_some_and(|(former, _)| former == local_node(cx))
}

/// The number of this node's connections at the cluster's address, including the flows of Linux containers.
fn connection_count(cx: &KernelContext) -> usize {
    let network = cx.get::<Network>();
    let addresses = network.stack().cluster.configured();
    let connections = network.tcp().connections();
    let own = connections
        .filter(|(_, it)| it.state != TcpState::Closed && addresses.contains(&it.local.address));
    let router = network.container_router.borrow();
    own.count() + router.cluster_flow_count(network.stack())
}
