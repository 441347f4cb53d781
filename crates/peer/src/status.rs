//! Status of the transport's peers.

use crate::peer::{PeerCounters, TransportPeer};
use crate::{ClusterTransport, TransportCounters};
use rayos_base::time::Duration;
use rayos_socket::packet::Endpoint;

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum PeerState {
        /// A session is established, and the peer responds.
        Joined => "joined",
        /// The peer has stopped responding.
        Gone => "gone",
        /// The peer is discovered, but has no session yet.
        Handshaking => "greeting",
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterPeerStatus {
    pub node: u8,
    pub address: Endpoint,
    pub state: PeerState,
    /// `None` until measured.
    pub round_trip: Option<Duration>,
    pub counters: PeerCounters,
    /// Datagrams that were sent more than once.
    pub resent: u64,
    /// Messages that expired unacknowledged.
    pub expired: u64,
}

impl PeerState {
    const fn of(peer: &TransportPeer) -> Self {
        match peer.has_joined {
            true => Self::Joined,
            false if peer.session.is_some() => Self::Gone,
            false => Self::Handshaking,
        }
    }
}

impl ClusterTransport {
    /// This node's ID.
    pub const fn node(&self) -> u8 {
        self.config.node
    }

    pub const fn counters(&self) -> &TransportCounters {
        &self.counters
    }

    /// The smoothed round-trip time; `None` for an unreachable node.
    pub fn round_trip(&self, node: u8) -> Option<Duration> {
        let peer = self.peers.iter().find(|peer| peer.node == node)?;
        let round_trip = peer.send_queue.round_trip.smoothed();
        round_trip.filter(|_| peer.has_joined)
    }

    pub fn peers(&self) -> impl Iterator<Item = ClusterPeerStatus> {
        self.peers.iter().map(|peer| ClusterPeerStatus {
            node: peer.node,
            address: peer.address,
            state: PeerState::of(peer),
            round_trip: peer.send_queue.round_trip.smoothed(),
            counters: peer.counters,
            resent: peer.send_queue.resent,
            expired: peer.send_queue.expired,
        })
    }
}
