//! Nodes tell each other of their overlays, of the hosts in them, and of keys.
//!
//! Each of two nodes sends a random share over the cluster's encrypted transport, and both
//! shares make the keys of an overlay between them.
//! Invariant: a node that has lost its counters has a new share, so no nonce is used twice with
//! a key, and nothing from before can be replayed.

use super::Cluster;
use crate::net::fabric::LANES;
use crate::net::fabric::tunnel::{OverlayHost, SEAL_BYTES, Seal};
use crate::net::network::Network;
use crate::subsystem::{Around, Entry, Subsystem};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::RefCell;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::digest::sha256;
use rayos_base::time::{Duration, Instant};
use rayos_peer::cipher::{self, Key, TAG_BYTES};
use rayos_peer::window::Window;
use rayos_peer::{Channel, PeerState};
use serde::{Deserialize, Serialize};

pub const ENTRY: Entry = Entry::of(|_| Box::<Overlays>::default());

const ANNOUNCE_EVERY: Duration = Duration::from_secs(1);
const GONE_AFTER: Duration = Duration::from_secs(10);
/// A frame's number has its lane in the highest byte, since lanes overtake each other.
const LANE_SHIFT: u32 = 56;

#[derive(Serialize, Deserialize)]
pub struct Announcement {
    vni: u32,
    is_sealed: bool,
    /// `None` until the sender has heard the receiver.
    share: Option<Key>,
    hosts: Vec<OverlayHost>,
}

/// Another node in one overlay.
struct Pairing {
    own_share: Key,
    its_share: Option<Key>,
    address: Ipv4Addr,
    heard_at: Instant,
    /// They outlive a network that is deleted and created again.
    keys: Rc<RefCell<PairKeys>>,
}

#[derive(Default)]
struct PairKeys {
    sending: Key,
    receiving: Key,
    sent: [u64; LANES],
    received: [Window; LANES],
}

impl Seal for Rc<RefCell<PairKeys>> {
    fn seal(&mut self, lane: u8, bytes: &mut [u8]) {
        let mut keys = self.borrow_mut();
        keys.sent[usize::from(lane)] += 1;
        let number = u64::from(lane) << LANE_SHIFT | keys.sent[usize::from(lane)];
        let (frame, seal) = bytes.split_at_mut(bytes.len() - SEAL_BYTES);
        seal[..TAG_BYTES].copy_from_slice(&cipher::seal(&keys.sending, number, &[], frame));
        seal[TAG_BYTES..].copy_from_slice(&number.to_be_bytes());
    }

    fn open(&mut self, bytes: &mut [u8]) -> Option<()> {
        let keys = &mut *self.borrow_mut();
        let (sealed, number) = bytes.split_last_chunk_mut()?;
        let number = u64::from_be_bytes(*number);
        let window = keys.received.get_mut((number >> LANE_SHIFT) as usize);
        let window = window.filter(|it| it.has(number) == Some(false))?;
        cipher::open(&keys.receiving, number, &[], sealed).map(|_| window.add(number))
    }
}

#[derive(Default)]
pub struct Overlays {
    /// By VNI and node.
    pairings: BTreeMap<(u32, u8), Pairing>,
    /// `None` while this node has no overlay.
    announce_at: Option<Instant>,
}

impl Overlays {
    fn on_announcement(&mut self, around: &mut Around, node: u8, said: Announcement) -> Option<()> {
        let IpAddr::V4(address) = around
            .get::<Cluster>()
            .peers()
            .find(|it| it.node == node)?
            .address
            .address
        else {
            return None;
        };
        let (network, _) = around
            .get::<Network>()
            .fabric()?
            .tunnels()
            .find(|(_, it)| (it.vni, it.is_sealed) == (said.vni, said.is_sealed))?;
        let now = around.now();
        let pairing = self.pairings.entry((said.vni, node)).or_insert_with(|| {
            self.announce_at = Some(now);
            Pairing {
                own_share: around.seed(),
                its_share: None,
                address,
                heard_at: now,
                keys: Rc::default(),
            }
        });
        (pairing.address, pairing.heard_at) = (address, now);
        let share = said.share?;
        if pairing.its_share.replace(share) != Some(share) {
            let secret = around.get::<Cluster>().authority_secret()?;
            let key = |from: &Key, to: &Key| sha256(&[b"rayos overlay", &secret, from, to]);
            let mut keys = pairing.keys.borrow_mut();
            (keys.sending, keys.receiving) = (
                key(&pairing.own_share, &share),
                key(&share, &pairing.own_share),
            );
            keys.received = Default::default();
        }
        let peer = around.get_mut::<Network>().fabric_mut()?.on_announced(
            now,
            network,
            (node, address),
            said.hosts,
        )?;
        if said.is_sealed {
            peer.seal = Some(Box::new(pairing.keys.clone()));
        }
        Some(())
    }

    fn announce(&mut self, cluster: &mut Cluster, around: &mut Around) -> Option<()> {
        let now = around.now();
        let fabric = around.get_mut::<Network>().fabric_mut()?;
        self.pairings.retain(|_, it| now < it.heard_at + GONE_AFTER);
        fabric.remove_peers(|vni, peer| {
            peer.node.is_some_and(|node| {
                self.pairings
                    .get(&(vni, node))
                    .is_none_or(|it| it.address != peer.address)
            })
        });
        let nodes: Vec<u8> = cluster
            .peers()
            .filter(|it| it.state == PeerState::Joined)
            .map(|it| it.node)
            .collect();
        for (network, tunnel) in fabric.tunnels() {
            for &node in &nodes {
                let share = self
                    .pairings
                    .get(&(tunnel.vni, node))
                    .map(|it| it.own_share);
                let hosts = share.map(|_| fabric.hosts_of(network)).unwrap_or_default();
                let said = Announcement {
                    vni: tunnel.vni,
                    is_sealed: tunnel.is_sealed,
                    share,
                    hosts,
                };
                // One that finds no room is repeated in a second.
                let _ = cluster.send(node, Channel::Overlays, &postcard::to_allocvec(&said).ok()?);
            }
        }
        Some(())
    }
}

impl Subsystem for Overlays {
    fn step(&mut self, around: &mut Around) {
        while let Some((node, message)) = around.get_mut::<Cluster>().take(Channel::Overlays) {
            if let Ok(said) = postcard::from_bytes(message) {
                self.on_announcement(around, node, said);
            }
        }
        if around
            .get::<Network>()
            .fabric()
            .is_none_or(|it| it.tunnels().next().is_none())
        {
            self.announce_at = None;
        } else if self.announce_at.is_none_or(|at| at <= around.now()) {
            self.announce_at = Some(around.now() + ANNOUNCE_EVERY);
            around.with(|cluster, around| self.announce(cluster, around));
        }
    }

    fn next_deadline(&self, _: &Around) -> Option<Instant> {
        self.announce_at
    }

    fn is_at_rest(&self, _: &Around) -> bool {
        self.announce_at.is_none()
    }
}
