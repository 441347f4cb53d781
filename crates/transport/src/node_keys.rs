//! Authenticates peers by their static keys, and revokes their sessions.
//!
//! Two nodes that know each other's key need no cluster key. A node that was off during a rotation may not know the
//! nodes that have joined since. They introduce themselves under the retired key, which that node still trusts.
//!
//! Invariant: a session ends when the key that authenticated it is replaced or revoked.

use crate::datagram::{ClusterDatagram, DatagramBody, PeerAuth, PeerRejection, is_authentic};
use crate::noise::{KeyPair, NoisePattern, StaticKeys};
use crate::{ClusterKeyring, ClusterTransport, Key};
use alloc::vec::Vec;
use core::cell::OnceCell;
use rayos_base::sorted::SortedMap;
use rayos_socket::packet::Endpoint;

#[derive(Default)]
pub(crate) struct NodeKeys {
    /// `None` without a disk.
    own: Option<KeyPair>,
    peers: SortedMap<u8, PeerKey>,
    retired: Vec<Key>,
    has_removal_notice: bool,
}

#[derive(Default)]
struct PeerKey {
    public: Key,
    is_revoked: bool,
    /// Whether only a holder of the cluster key vouches for this key.
    is_introduced: bool,
    /// Computed on first use, so that a large keyring does not stall one tick.
    shared: OnceCell<StaticKeys>,
}

impl ClusterTransport {
    pub const fn cluster_key(&self) -> &Key {
        &self.config.key
    }

    pub fn public_key(&self) -> Option<Key> {
        self.keys.own.map(|it| it.public)
    }

    /// Returns whether a peer has reported, since the last call, that this node's key is revoked.
    pub fn take_removal_notice(&mut self) -> bool {
        core::mem::take(&mut self.keys.has_removal_notice)
    }

    /// Puts a keyring in force. `given` is the cluster key with which this node has booted or joined.
    pub fn set_keys(&mut self, given: Key, secret: Option<Key>, keyring: &ClusterKeyring) {
        let mut previous = core::mem::take(&mut self.keys.peers);
        if self.keys.own.map(|it| it.secret) != secret {
            self.keys.own = secret.map(KeyPair::new);
            previous.clear();
        }

        // A joining node replays keyrings that are older than the key that it was given.
        let registered = keyring
            .nodes
            .get(&self.config.node)
            .and_then(|it| it.public_key);
        let is_current = registered.is_some() && registered == self.public_key()
            || keyring.retired.contains(&given);
        let key = keyring.cluster_key.filter(|_| is_current).unwrap_or(given);
        let is_rotated = core::mem::replace(&mut self.config.key, key) != key;
        if is_rotated {
            self.announced = 0;
            self.announce_at = self.now;
        }

        self.keys.retired.clone_from(&keyring.retired);
        self.fencing.superseded_keys = keyring.superseded_keys().to_vec();

        let others = keyring
            .nodes
            .iter()
            .filter(|it| is_current && *it.0 != self.config.node);
        self.keys.peers.extend(others.filter_map(|(node, it)| {
            Some((
                *node,
                PeerKey {
                    public: it.public_key?,
                    is_revoked: it.is_revoked,
                    ..PeerKey::default()
                },
            ))
        }));

        let mut unchanged = Vec::new();
        for (node, old) in previous {
            match self.keys.peers.get_mut(&node) {
                Some(new) if (new.public, new.is_revoked) == (old.public, old.is_revoked) => {
                    new.shared = old.shared
                }
                _ if old.is_introduced && !is_rotated => drop(self.keys.peers.insert(node, old)),
                _ => continue,
            }
            unchanged.push(node);
        }

        for peer in self.peers.iter_mut() {
            if is_rotated {
                peer.revoke(PeerAuth::ClusterKey);
            }
            if !unchanged.contains(&peer.node) {
                peer.revoke(PeerAuth::NodeKey);
            }
        }
        self.request_upgrades();
    }

    /// Asks for new sessions in place of those that only the cluster key has authenticated.
    pub(crate) fn request_upgrades(&mut self) {
        for index in 0..self.peers.len() {
            let peer = &self.peers[index];
            if peer.auth() == Some(PeerAuth::ClusterKey) {
                self.announce_to(PeerAuth::NodeKey, peer.address, peer.node);
            }
        }
    }

    fn static_keys(&self, node: u8) -> Option<StaticKeys> {
        let own = self.keys.own?;
        let peer = self.keys.peers.get(&node)?;
        Some(
            *peer
                .shared
                .get_or_init(|| StaticKeys::new(own, peer.public)),
        )
    }

    fn is_revoked(&self, node: u8) -> bool {
        self.keys.peers.get(&node).is_some_and(|it| it.is_revoked)
    }

    /// Returns the keys for a handshake with `node`, unless they are unknown or revoked.
    pub(crate) fn pattern(&self, auth: PeerAuth, node: u8) -> Option<NoisePattern> {
        match auth {
            PeerAuth::ClusterKey => Some(NoisePattern::Psk(self.config.key)),
            PeerAuth::NodeKey if self.is_revoked(node) => None,
            PeerAuth::NodeKey => self.static_keys(node).map(NoisePattern::Static),
        }
    }

    /// Checks a datagram that claims a node key. Returns whether it may take part in a handshake.
    pub(crate) fn check_node_key(
        &mut self,
        at: Endpoint,
        datagram: &[u8],
        repr: &ClusterDatagram<'_>,
    ) -> bool {
        if !self
            .static_keys(repr.from)
            .is_some_and(|it| is_authentic(datagram, &it.mac_key()))
        {
            // Not logged, because nodes learn of a new key at different times.
            self.counters.late += 1;
            return false;
        }
        match (repr.body, self.is_revoked(repr.from)) {
            (DatagramBody::Reject(PeerRejection::Removed), false) => {
                self.keys.has_removal_notice = true
            }
            (DatagramBody::Announce(_), true) => self.send_removal_notice(at, repr.from),
            (
                DatagramBody::Announce(_)
                | DatagramBody::Offer(_)
                | DatagramBody::Hello(..)
                | DatagramBody::Welcome(..),
                false,
            ) => return true,
            _ => self.counters.late += 1,
        }
        false
    }

    fn send_removal_notice(&mut self, at: Endpoint, node: u8) {
        if let Some(keys) = self.static_keys(node) {
            self.queue_control(
                PeerAuth::NodeKey,
                keys.mac_key(),
                at,
                node,
                DatagramBody::Reject(PeerRejection::Removed),
            );
        }
    }

    /// Handles a datagram that the cluster key does not authenticate. Either side may have missed a rotation.
    pub(crate) fn on_other_key(
        &mut self,
        at: Endpoint,
        datagram: &[u8],
        repr: &ClusterDatagram<'_>,
    ) {
        let node = repr.from;
        self.counters.other_key += 1;
        // A fenced node does not answer, because its successor may have the same address.
        if self.is_fenced() || self.maybe_fence(at, datagram, repr) {
            return;
        }

        if let (DatagramBody::Announce(sender), Some(own)) = (repr.body, self.public_key())
            && self.keys.peers.contains_key(&node)
        {
            if self
                .peer(node)
                .is_some_and(|it| it.is_joined_as(sender.boot_id))
            {
                return;
            }
            if let Some(&retired) = self
                .keys
                .retired
                .iter()
                .find(|it| is_authentic(datagram, it))
            {
                self.send_control_with_key(retired, at, node, DatagramBody::Introduce(own));
            }
            if self.is_revoked(node) {
                self.send_removal_notice(at, node)
            } else {
                self.announce_to(PeerAuth::NodeKey, at, node)
            }
        }

        self.reject_peer(self.now, at, node, PeerRejection::KeyMismatch);
    }

    pub(crate) fn on_introduction(&mut self, node: u8, public: Key) {
        if self
            .keys
            .peers
            .get(&node)
            .is_some_and(|it| it.public == public)
            || self.peer(node).is_some_and(|it| it.has_joined)
            || self.handshakes.take(self.now, 1).is_err()
        {
            return;
        }
        self.keys.peers.insert(
            node,
            PeerKey {
                public,
                is_introduced: true,
                ..PeerKey::default()
            },
        );
        if let Some(peer) = self.peers.iter_mut().find(|it| it.node == node) {
            peer.revoke(PeerAuth::NodeKey);
        }
    }
}
