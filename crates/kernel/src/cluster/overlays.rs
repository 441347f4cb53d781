//! Exchanges overlay networks, their hosts and their keys between nodes.
//!
//! Both nodes of a pair send a random share over the cluster's encrypted transport; their keys for the overlay are
//! derived from the two shares.
//! Invariant: a node that has lost its counters has a new share, so no nonce is reused with a key, and old frames
//! cannot be replayed.

use super::Cluster;
use crate::net::network::Network;
use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry, uses};
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::RefCell;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::digest::sha256;
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_fabric::containers::TunnelPeer;
use rayos_fabric::queues::PORT_QUEUES;
use rayos_fabric::tunnel::{CIPHER_TRAILER_BYTES, OverlayHost, TunnelCipher};
use rayos_transport::ClusterChannel;
use rayos_transport::cipher::{self, Key, TAG_BYTES};
use rayos_transport::session::ReplayWindow;
use serde::{Deserialize, Serialize};

uses!(Overlays: Network, Cluster);

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    ..SubsystemEntry::with_constructor(|_| Box::<Overlays>::default())
};

/// Identifies the container network in announcements. A VXLAN VNI has 24 bits, so no overlay can have this one.
const CONTAINER_VNI: u32 = 1 << 24;
const ANNOUNCE_PERIOD: Duration = Duration::from_secs(1);
const PEER_TIMEOUT: Duration = Duration::from_secs(10);
/// An exchange of shares takes two announcements.
const KEYLESS_ANNOUNCEMENTS_MAX: u8 = 10;
/// The bit position of the lane number within a frame's sequence number. Each lane has its own counter, because frames
/// of different lanes can be reordered.
const LANE_SHIFT: u32 = 56;

#[derive(Serialize, Deserialize)]
pub struct OverlayAnnouncement {
    vni: u32,
    is_sealed: bool,
    /// The sender's key share, or `None` until the sender has received an announcement from the receiver.
    share: Option<Key>,
    hosts: Vec<OverlayHost>,
}

impl OverlayAnnouncement {
    fn send(&self, cluster: &mut Cluster, node: u8) {
        if let Ok(message) = postcard::to_vec(self) {
            // If the queue is full, the next announcement follows in a second.
            let _ = cluster.send(node, ClusterChannel::Overlays, &message);
        }
    }
}

/// This node's pairing with one other node in one overlay.
struct Pairing {
    own_share: Key,
    /// The peer's share, and the cluster's secret with which the keys were derived.
    peer_share: Option<(Key, Key)>,
    address: Ipv4Addr,
    last_seen: Instant,
    /// The pair's keys, which are kept even if the network is deleted and recreated.
    keys: Rc<RefCell<PairKeys>>,
}

#[derive(Default)]
struct PairKeys {
    sending: Key,
    receiving: Key,
    sent: [u64; PORT_QUEUES],
    received: [ReplayWindow; PORT_QUEUES],
}

struct PairCipher {
    keys: Rc<RefCell<PairKeys>>,
}

impl TunnelCipher for PairCipher {
    fn seal(&mut self, lane: u8, bytes: &mut [u8]) {
        let mut keys = self.keys.borrow_mut();
        keys.sent[usize::from(lane)] += 1;
        let number = u64::from(lane) << LANE_SHIFT | keys.sent[usize::from(lane)];
        let (frame, seal) = bytes.split_at_mut(bytes.len() - CIPHER_TRAILER_BYTES);
        seal[..TAG_BYTES].copy_from_slice(&cipher::seal(&keys.sending, number, &[], frame));
        seal[TAG_BYTES..].copy_from_slice(&number.to_be_bytes());
    }

    fn open(&mut self, bytes: &mut [u8]) -> Option<()> {
        let keys = &mut *self.keys.borrow_mut();
        let (sealed, number) = bytes.split_last_chunk_mut()?;
        let number = u64::from_be_bytes(*number);
        let window = keys.received.get_mut((number >> LANE_SHIFT) as usize);
        let window = window.filter(|it| it.contains(number) == Some(false))?;
        cipher::open(&keys.receiving, number, &[], sealed)?;
        window.insert(number);
        Some(())
    }
}

#[derive(Default)]
pub struct Overlays {
    /// The pairings, keyed by VNI and node.
    pairings: SortedMap<(u32, u8), Pairing>,
    /// When to send the next announcement, or `None` while this node has no overlay.
    announce_at: Option<Instant>,
    /// The joined nodes to which the container network has no tunnel, and for how many announcements.
    keyless: SortedMap<u8, u8>,
}

impl Overlays {
    fn track_keyless(&mut self, nodes: &[u8]) {
        self.keyless.retain(|node, _| nodes.contains(node));
        for &node in nodes {
            let count = self.keyless.entry(node).or_default();
            *count = count.saturating_add(1);
        }
    }

    fn on_announcement(
        &mut self,
        cx: &mut KernelContext,
        node: u8,
        announcement: OverlayAnnouncement,
    ) -> Option<()> {
        let sender = cx.get::<Cluster>().peers().find(|it| it.node == node)?;
        let IpAddr::V4(address) = sender.address.address else {
            return None;
        };
        let network = if announcement.vni == CONTAINER_VNI {
            None
        } else {
            let (network, _) = cx.get::<Network>().fabric()?.tunnels().find(|(_, it)| {
                (it.vni, it.is_encrypted) == (announcement.vni, announcement.is_sealed)
            })?;
            Some(network)
        };

        let now = cx.now();
        let pairing = self
            .pairings
            .entry((announcement.vni, node))
            .or_insert_with(|| {
                self.announce_at = Some(now);
                Pairing {
                    own_share: cx.random_bytes(),
                    peer_share: None,
                    address,
                    last_seen: now,
                    keys: Rc::default(),
                }
            });
        pairing.address = address;
        pairing.last_seen = now;

        let share = announcement.share?;
        let secret = cx.get::<Cluster>().shared_secret()?;
        if pairing.peer_share != Some((share, secret)) {
            pairing.peer_share = Some((share, secret));
            let key = |from: &Key, to: &Key| sha256(&[b"rayos overlay", &secret, from, to]);
            let mut keys = pairing.keys.borrow_mut();
            keys.sending = key(&pairing.own_share, &share);
            keys.receiving = key(&share, &pairing.own_share);
            keys.received = Default::default();
        }

        let keys = pairing.keys.clone();
        let cipher = Box::new(PairCipher { keys });
        let Some(network) = network else {
            let mut router = cx.get::<Network>().container_router.borrow_mut();
            router.peers.insert(node, TunnelPeer { address, cipher });
            // A new share proves no restart: it also follows a partition, which connections outlast.
            router.set_boot_id(node, sender.boot_id?);
            return Some(());
        };

        let peer = cx.get_mut::<Network>().fabric_mut()?.on_hosts_announced(
            now,
            network,
            (node, address),
            announcement.hosts,
        )?;
        if announcement.is_sealed {
            peer.cipher = Some(cipher);
        }
        Some(())
    }

    fn announce(&mut self, cluster: &mut Cluster, cx: &mut KernelContext) -> Option<()> {
        let now = cx.now();
        self.pairings
            .retain(|_, it| now < it.last_seen + PEER_TIMEOUT);
        let nodes = cluster.joined_nodes();

        let mut router = cx.get::<Network>().container_router.borrow_mut();
        router
            .peers
            .retain(|node, _| self.pairings.contains_key(&(CONTAINER_VNI, *node)));
        if router.needs_tunnel() {
            let mut keyless = nodes.clone();
            keyless.retain(|node| !router.peers.contains_key(node));
            self.track_keyless(&keyless);
            for &node in &nodes {
                let announcement = OverlayAnnouncement {
                    vni: CONTAINER_VNI,
                    is_sealed: true,
                    share: self
                        .pairings
                        .get(&(CONTAINER_VNI, node))
                        .map(|it| it.own_share),
                    hosts: Vec::new(),
                };
                announcement.send(cluster, node);
            }
        }
        drop(router);

        let fabric = cx.get_mut::<Network>().fabric_mut()?;
        fabric.remove_peers(|vni, peer| {
            peer.node.is_some_and(|node| {
                self.pairings
                    .get(&(vni, node))
                    .is_none_or(|it| it.address != peer.address)
            })
        });

        for (network, tunnel) in fabric.tunnels() {
            for &node in &nodes {
                let share = self
                    .pairings
                    .get(&(tunnel.vni, node))
                    .map(|it| it.own_share);
                let hosts = if share.is_some() {
                    fabric.local_overlay_hosts(network)
                } else {
                    Vec::new()
                };
                let announcement = OverlayAnnouncement {
                    vni: tunnel.vni,
                    is_sealed: tunnel.is_encrypted,
                    share,
                    hosts,
                };
                announcement.send(cluster, node);
            }
        }
        Some(())
    }
}

impl Subsystem for Overlays {
    fn step(&mut self, cx: &mut KernelContext) {
        while let Some((node, message)) = cx
            .get_mut::<Cluster>()
            .next_message(ClusterChannel::Overlays)
        {
            if let Ok(announcement) = postcard::from_bytes(message) {
                self.on_announcement(cx, node, announcement);
            }
        }
        let network = cx.get::<Network>();
        let has_overlay = network
            .fabric()
            .is_some_and(|it| it.tunnels().next().is_some());
        let has_replicas = network.container_router.borrow().needs_tunnel();
        if !has_replicas {
            self.keyless.clear();
        }
        if !has_overlay && !has_replicas {
            self.announce_at = None;
        } else if self.announce_at.is_none_or(|at| at <= cx.now()) {
            self.announce_at = Some(cx.now() + ANNOUNCE_PERIOD);
            cx.with(|cluster, cx| self.announce(cluster, cx));
        }
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        for (node, count) in &self.keyless {
            if *count > KEYLESS_ANNOUNCEMENTS_MAX {
                visit(
                    "cluster peers",
                    format_args!("the tunnel for Linux containers to node {node} has no keys"),
                );
            }
        }
    }

    fn next_deadline(&self, _: &KernelContext) -> Option<Instant> {
        self.announce_at
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        self.announce_at.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;

    #[test]
    fn only_a_tunnel_that_stays_without_keys_is_a_warning() {
        let mut overlays = Overlays::default();
        for _ in 0..=KEYLESS_ANNOUNCEMENTS_MAX {
            overlays.track_keyless(&[2, 3]);
        }
        overlays.track_keyless(&[3, 4]);
        let mut warnings = Vec::new();
        overlays.visit_warnings(&mut |_, text| warnings.push(format!("{text}")));
        assert_eq!(
            warnings,
            ["the tunnel for Linux containers to node 3 has no keys"]
        );
    }
}
