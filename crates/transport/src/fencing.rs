//! Tells the nodes from before a rescue that their cluster is superseded.
//!
//! Their keys are revoked, so they cannot change the new cluster. But they might form a quorum of their own, and serve
//! its clients. The new cluster therefore answers their announcements with a notice that fences them.
//!
//! Invariant: a notice needs the receiver's cluster key, and counts only in the boot that it answers. It fences that
//! key for good, so only a node that gets another one, by joining or by a rescue, is free again.

use crate::datagram::{ClusterDatagram, Cookie, DatagramBody, is_authentic};
use crate::{CLUSTER_PORT, ClusterTransport, Key};
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_base::token_bucket::TokenBucket;
use rayos_socket::packet::Endpoint;

/// Outlasts two lost announcements.
const SIGHTING_TTL: Duration = Duration::from_secs(35);
/// For each superseded node.
const NOTICES_PER_S: u64 = 4;

#[derive(Default)]
pub(crate) struct Fencing {
    pub superseded_keys: Vec<Key>,
    fenced_key: Option<Key>,
    nodes: SortedMap<u8, SupersededNode>,
}

struct SupersededNode {
    address: IpAddr,
    boot_id: u64,
    last_seen: Instant,
    limiter: TokenBucket,
}

impl ClusterTransport {
    /// Whether a rescue has superseded the cluster whose key this node has.
    pub fn is_fenced(&self) -> bool {
        self.fencing.fenced_key == Some(self.config.key)
    }

    /// The cluster key for which a notice has arrived. The caller keeps it across reboots.
    pub const fn fenced_key(&self) -> Option<Key> {
        self.fencing.fenced_key
    }

    pub const fn set_fenced_key(&mut self, key: Option<Key>) {
        self.fencing.fenced_key = key;
    }

    /// The machines that have recently announced themselves with a key from before a rescue.
    pub fn superseded_nodes(&self) -> Vec<(u8, IpAddr)> {
        let mut found = Vec::new();
        for (&node, seen) in &self.fencing.nodes {
            let has_joined = self
                .peer(node)
                .is_some_and(|it| it.is_joined_as(seen.boot_id));
            if !has_joined && self.now < seen.last_seen + SIGHTING_TTL {
                found.push((node, seen.address));
            }
        }
        found
    }

    /// Answers an announcement under a key from before a rescue. Returns whether the datagram was one.
    pub(crate) fn maybe_fence(
        &mut self,
        at: Endpoint,
        datagram: &[u8],
        repr: &ClusterDatagram<'_>,
    ) -> bool {
        let DatagramBody::Announce(sender) = repr.body else {
            return false;
        };
        let mut keys = self.fencing.superseded_keys.iter();
        let Some(&key) = keys.find(|it| is_authentic(datagram, it)) else {
            return false;
        };

        let mut limiter = match self.fencing.nodes.get(&repr.from) {
            Some(seen) => seen.limiter.clone(),
            None => TokenBucket::new(NOTICES_PER_S, NOTICES_PER_S),
        };
        let is_allowed = limiter.take(self.now, 1).is_ok();
        let seen = SupersededNode {
            address: at.address,
            boot_id: sender.boot_id,
            last_seen: self.now,
            limiter,
        };
        self.fencing.nodes.insert(repr.from, seen);

        if is_allowed {
            // Only a broadcast is sure to reach a machine whose successor has the same address.
            let port = CLUSTER_PORT;
            let broadcast = self.lan.map(|it| Endpoint::new(it.broadcast, port));
            for to in broadcast.into_iter().chain([at]) {
                self.send_control_with_key(key, to, repr.from, DatagramBody::Superseded(sender));
            }
        }
        true
    }

    pub(crate) fn on_superseded(&mut self, datagram: &[u8], echo: Cookie) {
        if echo.boot_id == self.boot_id && is_authentic(datagram, &self.config.key) {
            self.fencing.fenced_key = Some(self.config.key);
        } else {
            self.counters.late += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::TransportConfig;

    fn transport(node: u8) -> ClusterTransport {
        ClusterTransport::new(TransportConfig {
            node,
            key: [node; 32],
            peers: Default::default(),
            seed: [node; 32],
            memory_bytes: 1 << 28,
        })
    }

    fn deliver(from: &mut ClusterTransport, to: &mut ClusterTransport) {
        let at = Endpoint {
            address: IpAddr::from([10, 0, 0, from.node()]),
            port: CLUSTER_PORT,
        };
        from.transmit(Instant::ZERO, &mut |_, datagram| {
            to.receive(Instant::ZERO, at, datagram);
            true
        });
    }

    #[test]
    fn rejecting_strangers_does_not_hold_back_a_notice() {
        let mut new = transport(1);
        let mut old = transport(2);
        new.fencing.superseded_keys.push(*old.cluster_key());
        while new.reject_limiter.take(Instant::ZERO, 1).is_ok() {}
        let lan = crate::LanAddresses {
            own: IpAddr::from([10, 0, 0, 1]),
            broadcast: IpAddr::from([10, 0, 0, 255]),
        };
        old.step(Instant::ZERO, Some(lan));
        deliver(&mut old, &mut new);
        deliver(&mut new, &mut old);
        assert!(old.is_fenced());
    }
}
