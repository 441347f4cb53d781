//! Replication progress, which the leader sends to members once a second.

use super::writes::LeaderTerm;
use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::time::{Duration, Instant};
use rayos_raft::{RAFT_MEMBERS_MAX, RaftPeerStatus, ReplicationState};

const VERSION: u8 = 1;
/// The age at which a progress report expires. It allows for two lost reports.
const AGE_MAX: Duration = Duration::from_secs(3);
/// How long a peer may be silent and still count as responsive. This is several heartbeat periods.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// The value sent in place of a duration that has not been measured.
const UNKNOWN: u64 = u64::MAX;

/// The latest report received, and the leader that sent it.
pub(super) struct ProgressReport {
    pub leader: LeaderTerm,
    pub at: Instant,
    pub peers: Vec<RaftPeerStatus>,
}

impl ProgressReport {
    /// Whether the report is recent and from the current leader.
    pub(super) fn is_current(&self, now: Instant, leader: Option<LeaderTerm>) -> bool {
        leader == Some(self.leader) && now.since(self.at) < AGE_MAX
    }
}

/// Whether `peer` had recently responded to the leader, as of `at`.
pub(super) fn is_responsive(peer: &RaftPeerStatus, at: Instant) -> bool {
    peer.last_ack
        .is_some_and(|last_seen| at.since(last_seen) <= PEER_TIMEOUT)
}

/// Encodes a report. Instants are sent as ages, because each node has its own clock.
pub(super) fn emit(now: Instant, peers: impl Iterator<Item = RaftPeerStatus>) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut out = WireWriter::new(&mut bytes, VERSION);
    for peer in peers {
        let (kind, done, all) = match peer.state {
            ReplicationState::Probe => (0, 0, 0),
            ReplicationState::Replicate => (1, 0, 0),
            ReplicationState::Snapshot(done, all) => (2, done, all),
        };
        let nanos = |span: Option<Duration>| span.map_or(UNKNOWN, Duration::as_nanos);
        out.put(peer.member).u8(kind).u32(done).u32(all);
        out.u64(peer.matched).u64(peer.next);
        out.u64(peer.bytes_in_flight).u64(nanos(peer.round_trip));
        out.u64(nanos(peer.last_ack.map(|at| now.since(at))));
    }
    bytes
}

pub(super) fn parse(now: Instant, bytes: &[u8]) -> Result<Vec<RaftPeerStatus>, DecodeError> {
    let mut reader = WireReader::new(bytes, VERSION)?;
    let mut peers = Vec::new();
    while !reader.is_empty() {
        if peers.len() == RAFT_MEMBERS_MAX {
            return Err(DecodeError::Malformed);
        }

        let member = reader.get()?;
        let kind = reader.u8()?;
        let done = reader.u32()?;
        let all = reader.u32()?;
        let matched = reader.term_or_index()?;
        let next = reader.term_or_index()?;
        let bytes_in_flight = reader.u64()?;
        let mut span = || {
            let nanos = reader.u64()?;
            Ok((nanos != UNKNOWN).then(|| Duration::from_nanos(nanos)))
        };
        let round_trip = span()?;
        let ago = span()?;

        peers.push(RaftPeerStatus {
            member,
            state: match kind {
                0 => ReplicationState::Probe,
                1 => ReplicationState::Replicate,
                2 => ReplicationState::Snapshot(done, all),
                _ => return Err(DecodeError::Malformed),
            },
            matched,
            next,
            bytes_in_flight,
            round_trip,
            last_ack: ago.map(|ago| before(now, ago)),
            messages_in_flight: 0,
            new_identity: None,
        });
    }
    Ok(peers)
}

fn before(now: Instant, ago: Duration) -> Instant {
    Instant::from_nanos(now.as_nanos().saturating_sub(ago.as_nanos()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_raft::{Member, NodeId};

    #[test]
    fn instants_are_converted_to_the_clock_of_the_receiver() {
        let at = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        let node = NodeId(3);
        let identity = 9;
        let peer = RaftPeerStatus {
            member: Member { node, identity },
            state: ReplicationState::Snapshot(2, 5),
            matched: 7,
            next: 8,
            messages_in_flight: 0,
            bytes_in_flight: 100,
            round_trip: None,
            last_ack: Some(at(4)),
            new_identity: None,
        };
        let bytes = emit(at(5), [peer].into_iter());
        let last_seen = Some(at(99));
        assert_eq!(
            parse(at(100), &bytes),
            Ok([RaftPeerStatus {
                last_ack: last_seen,
                ..peer
            }]
            .into())
        );
        assert_eq!(parse(at(100), &bytes[..9]), Err(DecodeError::Malformed));
        let too_many = core::iter::repeat_n(peer, RAFT_MEMBERS_MAX + 1);
        let bytes = emit(at(5), too_many);
        assert_eq!(parse(at(100), &bytes), Err(DecodeError::Malformed));
    }
}
