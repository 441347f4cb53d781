//! Moves flows to another node, with a container or the cluster's address.
//!
//! A flow between two nodes has a *half* in the table of each: an entry that joins one of the node's own sides to the
//! tunnel. To move an end, its node sends its half to the new node, and the node with the other half *redirects* that
//! half to the new node's tunnel. A flow within one node is first split into two halves. A node's tunnel to itself is a
//! function call, so halves that meet on one node need not be merged.
//!
//! Nodes learn of a move at different times, and a packet that met no flow would be answered with a reset. So the
//! destination of a migration holds packets until it has the container and its flows, the source relays late packets,
//! and a flow accepts its packets from the tunnel of any node.
//!
//! Limits: `HELD_BYTES_MAX`. A message is given up after `SENDS_MAX` tries, and its flow is then reset.

use super::{ContainerRouter, Side, SideTuple, opens_flow, passes_firewall};
use crate::headers::ETHERNET_BYTES;
use crate::router::FlowState;
use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;
use core::iter::once;
use core::net::{Ipv4Addr, SocketAddrV4};
use rayos_base::sorted::SortedSet;
use rayos_base::time::{Duration, Instant};
use rayos_ip::forwarding::{NatTuple, RoutedPacket};
use rayos_ip::rx::Rx;
use rayos_ip::stack::Stack;
use rayos_ip::tx::Tx;
use rayos_socket::packet::protocol::TCP;
use rayos_tcp::segment::SendError;
use serde::{Deserialize, Serialize};

/// The first byte of a `Datagram` in the tunnel. No IP packet begins with it, so no container or client can send one.
pub(super) const DATAGRAM_MARK: u8 = 0;
/// A batch of this many messages fits an Ethernet frame.
const BATCH_MESSAGES_MAX: usize = 24;
const RESEND_INTERVAL: Duration = Duration::from_millis(20);
const SENDS_MAX: u32 = 200;
/// How often a `Redirect` may be passed on. It goes to a container's destination and back to the source if it overtakes
/// the flow, and then follows the flow.
const REDIRECT_HOPS: u8 = 4;
const HELD_BYTES_MAX: usize = 256 << 10;

/// What has become of the open TCP connections of the containers that have left.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HandOverCounts {
    pub moved: usize,
    pub reset: usize,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct SavedTuple(Side, u8, SocketAddrV4, SocketAddrV4);

impl From<SideTuple> for SavedTuple {
    fn from(end: SideTuple) -> Self {
        let NatTuple { protocol, from, to } = end.tuple;
        Self(end.interface, protocol, from, to)
    }
}

impl From<SavedTuple> for SideTuple {
    fn from(SavedTuple(side, protocol, from, to): SavedTuple) -> Self {
        Self::new(side, NatTuple { protocol, from, to })
    }
}

/// A message that arrives twice has no further effect.
#[derive(Clone, Copy, Serialize, Deserialize)]
enum Message {
    /// A half for the receiver's table.
    Half {
        ingress: SavedTuple,
        egress: SavedTuple,
        state: FlowState,
    },
    /// The client of the half with this ingress is now behind the tunnel to `node`.
    Redirect {
        ingress: SavedTuple,
        node: u8,
        hops: u8,
    },
    /// The replica at `address` is now on `node`. That node gets this message after all of the replica's halves.
    Moved { address: Ipv4Addr, node: u8 },
}

#[derive(Serialize, Deserialize)]
enum Datagram {
    Batch(u32, Vec<Message>),
    Acknowledgement(u32),
}

/// The messages for one node. One batch is in flight at a time, so that they arrive in order.
#[derive(Default)]
pub(super) struct Outbox {
    messages: VecDeque<Message>,
    /// The number of the batch in flight, and how many of the first messages it has.
    batch: Option<(u32, usize)>,
    send_count: u32,
    send_at: Instant,
}

/// The IP packets to and from arriving containers, with the sides on which they came in.
#[derive(Default)]
pub(super) struct HeldPackets {
    packets: Vec<(Side, Vec<u8>)>,
    bytes: usize,
}

impl HeldPackets {
    pub(super) fn push(&mut self, side: Side, packet: RoutedPacket<'_>) {
        if self.bytes < HELD_BYTES_MAX {
            let (mut frame, _) = packet.to_frame(true);
            self.bytes += frame.len();
            self.packets.push((side, frame.split_off(ETHERNET_BYTES)));
        }
    }
}

impl ContainerRouter {
    /// Gives the flows of the containers on this card to `node`, and tells all nodes that the containers are there now.
    /// Call this once the containers can no longer run on this node, and before their endpoints are dropped.
    pub fn hand_over_card(&mut self, rx: &mut Rx<'_>, card: [u8; 6], node: u8) -> HandOverCounts {
        let mut leaving = self.endpoints.clone();
        leaving.retain(|it| it.borrow().card == Some(card));
        let addresses = Vec::from_iter(leaving.iter().map(|it| it.borrow().address));
        let is_leaving =
            |side, address: &Ipv4Addr| side == Side::Container && addresses.contains(address);

        let mut counts = HandOverCounts::default();
        for (ingress, egress) in self.flows() {
            let is_client = is_leaving(ingress.interface, ingress.tuple.from.ip());
            let is_server = is_leaving(egress.interface, egress.tuple.to.ip());
            let flow = &self.connections.entries[&ingress];
            let open_count = usize::from(flow.is_established());
            let half = match (is_client, is_server) {
                (false, false) => continue,
                _ if flow.is_finished => None,
                (true, true) => Some(ingress),
                (true, false) => self.client_half(ingress, egress),
                (false, true) => self.server_half(ingress, egress),
            };

            if let Some(half) = half {
                self.post_half(rx, node, half);
                self.connections.close(half);
                counts.moved += open_count;
            } else {
                self.abort(rx, ingress);
                counts.reset += open_count;
            }
        }

        let mut nodes = SortedSet::from([self.routes.own_node, node]);
        nodes.extend(self.peers.keys().copied());
        for endpoint in leaving {
            let mut endpoint = endpoint.borrow_mut();
            let address = endpoint.address;
            endpoint.card = None;
            endpoint.requests.clear();
            for (port, inner) in core::mem::take(&mut endpoint.ports) {
                let server = SocketAddrV4::new(address, inner);
                self.former_ports.insert(port, server);
            }
            for &other in &nodes {
                self.post(rx, other, Message::Moved { address, node });
            }
        }

        self.step(rx);
        counts
    }

    /// Copies the flows at the cluster's address to its new holder. This node goes on serving them until
    /// `forget_cluster_flows`, because the clients and the servers' nodes take a moment to turn to the new holder.
    pub fn hand_over_cluster_flows(&mut self, rx: &mut Rx<'_>, holder: u8) {
        for (ingress, egress) in self.flows() {
            if is_at_cluster_address(rx.tx.stack, ingress)
                && !self.connections.entries[&ingress].is_finished
                && let Some(half) = self.client_half(ingress, egress)
            {
                self.post_half(rx, holder, half);
            }
        }
        self.send_batches(&mut rx.tx);
    }

    /// The number of unfinished flows at the cluster's address.
    pub fn cluster_flow_count(&self, stack: &Stack) -> usize {
        let flows = self.connections.entries.iter();
        flows
            .filter(|(ingress, it)| !it.is_finished && is_at_cluster_address(stack, **ingress))
            .count()
    }

    /// Drops the flows at the cluster's address without resetting them.
    pub fn forget_cluster_flows(&mut self, stack: &Stack) {
        self.connections
            .close_if(|it, _| is_at_cluster_address(stack, *it));
    }

    /// Resets the connections to the outside that this node relays for containers that have left it. After a shutdown
    /// the containers would wait for them in vain.
    pub const fn stop_relaying(&mut self) {
        self.is_relaying = false;
        self.are_routes_changed = true;
    }

    /// When a message is to be sent again; `None` if all have been acknowledged.
    pub fn resend_at(&self) -> Option<Instant> {
        self.outboxes.values().map(|it| it.send_at).min()
    }

    fn flows(&self) -> Vec<(SideTuple, SideTuple)> {
        let flows = self.connections.entries.iter();
        flows.map(|(ingress, it)| (*ingress, it.egress)).collect()
    }

    /// Returns the ingress of the half with the flow's client, or `None` if the flow cannot leave this node.
    fn client_half(&mut self, ingress: SideTuple, egress: SideTuple) -> Option<SideTuple> {
        match egress.interface {
            Side::Node(_) => return Some(ingress),
            Side::Container => self.split(ingress, tunnel_tuple(ingress, egress))?,
            // The server knows the client by this node's address, so this node relays the connection from now on.
            Side::Interface(_) if ingress.tuple.protocol == TCP => {
                self.split(ingress, ingress.tuple)?
            }
            // The node's own services know a client by a credential that ends when the container leaves.
            Side::Interface(_) | Side::Stack => return None,
        };
        Some(ingress)
    }

    /// Returns the ingress of the half with the flow's server.
    fn server_half(&mut self, ingress: SideTuple, egress: SideTuple) -> Option<SideTuple> {
        match ingress.interface {
            Side::Node(_) => Some(ingress),
            _ => self.split(ingress, tunnel_tuple(ingress, egress)),
        }
    }

    /// Leads a flow through this node's own tunnel, in which it has `tuple`. Returns the ingress of the second half.
    fn split(&mut self, ingress: SideTuple, tuple: NatTuple) -> Option<SideTuple> {
        let middle = SideTuple::new(Side::Node(self.routes.own_node), tuple);
        self.connections.split(ingress, middle)?;
        Some(middle)
    }

    fn post_half(&mut self, rx: &mut Rx<'_>, node: u8, ingress: SideTuple) {
        if let Some(flow) = self.connections.entries.get(&ingress) {
            let message = Message::Half {
                ingress: ingress.into(),
                egress: flow.egress.into(),
                state: flow.save(),
            };
            self.post(rx, node, message);
        }
    }

    fn post(&mut self, rx: &mut Rx<'_>, node: u8, message: Message) {
        if node == self.routes.own_node {
            self.on_message(rx, node, message);
        } else {
            let outbox = self.outboxes.entry(node).or_default();
            outbox.messages.push_back(message);
        }
    }

    pub(super) fn send_batches(&mut self, tx: &mut Tx<'_>) {
        self.outboxes
            .retain(|_, it| !it.messages.is_empty() && it.send_count < SENDS_MAX);

        let mut due = Vec::new();
        for (node, outbox) in &mut self.outboxes {
            if tx.now < outbox.send_at {
                continue;
            }
            let (number, count) = *outbox.batch.get_or_insert_with(|| {
                self.last_batch = self.last_batch.wrapping_add(1);
                (
                    self.last_batch,
                    outbox.messages.len().min(BATCH_MESSAGES_MAX),
                )
            });
            outbox.send_count += 1;
            outbox.send_at = tx.now + RESEND_INTERVAL;
            let messages = outbox.messages.range(..count).copied().collect();
            due.push((*node, Datagram::Batch(number, messages)));
        }

        for (node, datagram) in due {
            self.send_datagram(tx, node, &datagram);
        }
    }

    /// If the datagram is lost, the batch is sent again.
    fn send_datagram(&mut self, tx: &mut Tx<'_>, node: u8, datagram: &Datagram) {
        if let Some(tunnel) = self.tunnel_path(tx, node)
            && let Ok(bytes) = postcard::serialize_with_flavor(datagram, vec![DATAGRAM_MARK])
        {
            let _ = self.send_sealed(tx, &tunnel, bytes, 0);
        }
    }

    pub(super) fn on_datagram(&mut self, rx: &mut Rx<'_>, node: u8, bytes: &[u8]) {
        match postcard::from_bytes(bytes) {
            Ok(Datagram::Batch(number, messages)) => {
                for message in messages {
                    self.on_message(rx, node, message);
                }
                self.send_datagram(&mut rx.tx, node, &Datagram::Acknowledgement(number));
            }
            Ok(Datagram::Acknowledgement(number)) => {
                if let Some(outbox) = self.outboxes.get_mut(&node)
                    && let Some((_, count)) = outbox.batch.take_if(|(sent, _)| *sent == number)
                {
                    outbox.messages.drain(..count);
                    outbox.send_count = 0;
                    outbox.send_at = Instant::ZERO;
                }
            }
            Err(_) => {}
        }
        self.send_batches(&mut rx.tx);
    }

    fn on_message(&mut self, rx: &mut Rx<'_>, sender: u8, message: Message) {
        match message {
            Message::Half {
                ingress,
                egress,
                state,
            } => {
                self.adopt(rx, sender, ingress.into(), egress.into(), state);
            }
            Message::Redirect {
                ingress,
                node,
                hops,
            } => self.redirect(rx, ingress.into(), node, hops),
            // Without the plan's agreement, a late message could lead to a node that the replica has left again.
            Message::Moved { address, node } => {
                if self.routes.migrations.get(&address) == Some(&node) {
                    self.routes.replicas.insert(address, node);
                    self.are_routes_changed = true;
                }
            }
        }
    }

    /// Adds a half from the node `sender` to the table.
    fn adopt(
        &mut self,
        rx: &mut Rx<'_>,
        sender: u8,
        mut ingress: SideTuple,
        egress: SideTuple,
        state: FlowState,
    ) -> Option<()> {
        let now = rx.tx.now;
        let server_node = match (ingress.interface, egress.interface) {
            (Side::Container | Side::Node(_), Side::Container)
            | (Side::Container, Side::Node(_)) => {
                return self.connections.restore(now, ingress, egress, state);
            }
            (Side::Interface(_), Side::Node(node)) => node,
            _ => return None,
        };

        // The half is that of a client at the cluster's address.
        let stack = &rx.tx.stack;
        let interface = stack.cluster_interface(stack.cluster.configured()).ok()?;
        ingress.interface = Side::Interface(interface as u8);
        if !passes_firewall(&mut rx.tx, ingress, egress) {
            return None;
        }
        // This node still has the half if it has handed the address over a moment ago.
        let known = self.connections.peek(ingress);
        if known.is_none_or(|it| it.tuple != egress.tuple) {
            self.connections.restore(now, ingress, egress, state)?;
        }

        // Only now may the server's node send here. The server may have moved since the half was saved.
        self.are_routes_changed |=
            self.routes.replicas.get(egress.tuple.to.ip()) != Some(&server_node);
        let message = Message::Redirect {
            ingress: SideTuple::new(Side::Node(sender), egress.tuple).into(),
            node: self.routes.own_node,
            hops: REDIRECT_HOPS,
        };
        self.post(rx, server_node, message);
        Some(())
    }

    fn redirect(&mut self, rx: &mut Rx<'_>, ingress: SideTuple, node: u8, hops: u8) {
        // Any other half could then lead from this node's own tunnel back into it, and a packet would circle for ever.
        if !matches!(ingress.interface, Side::Node(_)) {
            return;
        }

        let redirected = SideTuple::new(Side::Node(node), ingress.tuple);
        if let Some(flow) = self.connections.entries.get(&ingress) {
            let egress = flow.egress;
            self.connections.reroute(ingress, redirected, egress);
        } else if let Some(next) = self.tunnel_to(*ingress.tuple.to.ip())
            && next != self.routes.own_node
            && let Some(hops) = hops.checked_sub(1)
        {
            // A drain moves the address and the containers at the same time, so the half may have left this node.
            let message = Message::Redirect {
                ingress: ingress.into(),
                node,
                hops,
            };
            self.post(rx, next, message);
        }
    }

    /// Whether the replica migrates to this node, which still lacks its flows or its endpoint.
    pub(super) fn is_arriving(&self, address: Ipv4Addr) -> bool {
        let own = Some(&self.routes.own_node);
        self.routes.migrations.get(&address) == own
            && (self.routes.replicas.get(&address) != own || self.endpoint(address).is_none())
    }

    /// Redirects the halves whose other end is a replica that has moved.
    pub(super) fn follow_replicas(&mut self) {
        let follow =
            |end: SideTuple, address| match (end.interface, self.routes.replicas.get(&address)) {
                (Side::Node(_), Some(node)) => SideTuple::new(Side::Node(*node), end.tuple),
                _ => end,
            };
        let mut moved = Vec::new();
        for (&old, flow) in &self.connections.entries {
            let ingress = follow(old, *old.tuple.from.ip());
            let egress = follow(flow.egress, *flow.egress.tuple.to.ip());
            if ingress != old || egress != flow.egress {
                moved.push((old, ingress, egress));
            }
        }

        for (old, ingress, egress) in moved {
            self.connections.reroute(old, ingress, egress);
        }
    }

    /// Offers the held packets again. Those whose containers are still arriving are held again.
    pub(super) fn release_held_packets(&mut self, rx: &mut Rx<'_>) {
        for (side, bytes) in core::mem::take(&mut self.held).packets {
            let _ = match (side, RoutedPacket::parse(&bytes)) {
                (Side::Node(node), Some(packet)) => self.on_node_packet(rx, node, packet),
                (_, Some(packet)) => self.on_container_packet(rx, packet),
                (_, None) => Ok(()),
            };
        }
    }

    /// Forwards a packet from a tunnel that has no flow for it, if an end of its flow is moving.
    pub(super) fn follow_moving_flow(
        &mut self,
        rx: &mut Rx<'_>,
        mut packet: RoutedPacket<'_>,
    ) -> Option<Result<(), SendError>> {
        let next = self.tunnel_to(*packet.tuple.to.ip());
        // The next node would open the flow towards this one. The client tries again when its node knows the way.
        if opens_flow(packet) {
            return next.map(|_| Ok(()));
        }

        let nodes = self.peers.keys().chain(once(&self.routes.own_node));
        let mut ends = nodes.map(|it| SideTuple::new(Side::Node(*it), packet.tuple));
        if let Some(end) = ends.find(|it| self.connections.peek(*it).is_some()) {
            return self.follow_flow(rx, end.interface, packet);
        }

        // Two nodes that disagree about the replica's node must not pass the packet back and forth for ever.
        let egress = SideTuple::new(Side::Node(next?), packet.tuple);
        let Some(hop_limit) = packet.hop_limit.checked_sub(1) else {
            return Some(Ok(()));
        };
        packet.hop_limit = hop_limit;
        Some(self.send(rx, egress, packet))
    }
}

/// Returns the tuple that a flow to a container on this node gets in a tunnel.
///
/// Nodes find a container by its own address, so the tunnel must not have its fixed address as the source.
fn tunnel_tuple(ingress: SideTuple, egress: SideTuple) -> NatTuple {
    let mut tuple = egress.tuple;
    if ingress.interface == Side::Container {
        tuple.from.set_ip(*ingress.tuple.from.ip());
    }
    tuple
}

fn is_at_cluster_address(stack: &Stack, ingress: SideTuple) -> bool {
    let address = (*ingress.tuple.to.ip()).into();
    matches!(ingress.interface, Side::Interface(_)) && stack.cluster.configured().contains(&address)
}
