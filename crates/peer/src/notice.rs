//! Peer events for the kernel log.

use crate::CLUSTER_PEERS_MAX;
use crate::datagram::{PeerRejection, VERSION};
use core::fmt;
use rayos_base::fixed::{Queue, Ring};
use rayos_base::log::Level;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;

/// Minimum interval before the same rejection of the same node is logged again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);
/// Rejections logged per interval; bounded because anyone can cause them.
const REJECTIONS_MAX: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PeerNotice {
    pub node: u8,
    pub address: Endpoint,
    pub event: PeerEvent,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PeerEvent {
    Joined,
    Gone,
    /// The nodes cannot communicate, for this reason.
    Rejected(PeerRejection),
}

/// Events waiting to be logged, and recently logged rejections.
#[derive(Default)]
pub(crate) struct PeerNotices {
    pending: Queue<PeerNotice, { 2 * CLUSTER_PEERS_MAX }>,
    logged: Ring<(Instant, u8, PeerRejection), REJECTIONS_MAX>,
}

impl PeerNotices {
    pub(crate) fn add(&mut self, now: Instant, notice: PeerNotice) {
        if let PeerEvent::Rejected(reason) = notice.event {
            let recent = || {
                self.logged
                    .iter()
                    .filter(|(at, ..)| now.since(*at) < REPEAT_INTERVAL)
            };
            let is_known =
                recent().any(|(_, node, known)| (*node, *known) == (notice.node, reason));
            if is_known || recent().count() == REJECTIONS_MAX {
                return;
            }
            self.logged.push((now, notice.node, reason));
        }
        // The queue is drained in every tick; on overflow, `cluster peers` still shows the state.
        let _ = self.pending.push(notice);
    }

    pub(crate) fn take(&mut self) -> Option<PeerNotice> {
        self.pending.pop()
    }
}

impl PeerNotice {
    pub const fn level(&self) -> Level {
        match self.event {
            PeerEvent::Joined => Level::Info,
            PeerEvent::Gone | PeerEvent::Rejected(_) => Level::Warn,
        }
    }
}

impl fmt::Display for PeerNotice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (node, address) = (self.node, self.address.address);
        match self.event {
            PeerEvent::Joined => write!(f, "node {node} at {address} has joined"),
            PeerEvent::Gone => write!(f, "node {node} at {address} does not answer any more"),
            PeerEvent::Rejected(PeerRejection::KeyMismatch) => {
                write!(f, "node {node} at {address} has another cluster-key")
            }
            PeerEvent::Rejected(PeerRejection::VersionMismatch) => write!(
                f,
                "node {node} at {address} does not speak version {VERSION} of the cluster protocol"
            ),
            PeerEvent::Rejected(PeerRejection::DuplicateNodeId) => {
                write!(f, "two machines are node {node}, one of them at {address}")
            }
            PeerEvent::Rejected(PeerRejection::BadToken) => write!(
                f,
                "the machine at {address} may not join: its token is wrong, used or expired"
            ),
        }
    }
}
