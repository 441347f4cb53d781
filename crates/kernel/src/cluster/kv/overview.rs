//! What the leader knows of the members, as it tells them once a second.

use super::writes::Lead;
use alloc::vec::Vec;
use rayos_base::codec::{Reader, Unreadable, Writer};
use rayos_base::time::{Duration, Instant};
use rayos_raft::{FlowView, PeerView, RAFT_MEMBERS_MAX};

const VERSION: u8 = 1;
/// Two of them may be lost.
const FRESH: Duration = Duration::from_secs(3);
/// Several signs of life.
const SILENT: Duration = Duration::from_secs(1);
/// In the place of a time that nobody has measured.
const UNKNOWN: u64 = u64::MAX;

/// What this node was told last, and by whom.
pub struct Overview {
    pub lead: Lead,
    pub at: Instant,
    pub peers: Vec<PeerView>,
}

impl Overview {
    /// Does it still say how things are?
    pub fn holds(&self, now: Instant, lead: Option<Lead>) -> bool {
        lead == Some(self.lead) && now.since(self.at) < FRESH
    }
}

/// Did it answer the leader lately, as things were known then?
pub fn answers(peer: &PeerView, at: Instant) -> bool {
    peer.heard.is_some_and(|heard| at.since(heard) <= SILENT)
}

/// Moments are told as the time that has passed since, because each node has its own clock.
pub fn emit(now: Instant, peers: impl Iterator<Item = PeerView>) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut out = Writer::new(&mut bytes, VERSION);
    for peer in peers {
        let (kind, done, all) = match peer.flow {
            FlowView::Probe => (0, 0, 0),
            FlowView::Stream => (1, 0, 0),
            FlowView::Snapshot(done, all) => (2, done, all),
        };
        let nanos = |span: Option<Duration>| span.map_or(UNKNOWN, Duration::as_nanos);
        out.put(peer.member).u8(kind).u32(done).u32(all);
        out.u64(peer.matched).u64(peer.next);
        out.u64(peer.bytes_in_flight).u64(nanos(peer.round_trip));
        out.u64(nanos(peer.heard.map(|at| now.since(at))));
    }
    bytes
}

pub fn parse(now: Instant, bytes: &[u8]) -> Result<Vec<PeerView>, Unreadable> {
    let (mut reader, mut peers) = (Reader::new(bytes, VERSION)?, Vec::new());
    while !reader.is_empty() {
        if peers.len() == RAFT_MEMBERS_MAX {
            return Err(Unreadable::Malformed);
        }
        let member = reader.get()?;
        let (kind, done, all) = (reader.u8()?, reader.u32()?, reader.u32()?);
        let (matched, next) = (reader.number()?, reader.number()?);
        let bytes_in_flight = reader.u64()?;
        let mut span = || {
            let nanos = reader.u64()?;
            Ok((nanos != UNKNOWN).then(|| Duration::from_nanos(nanos)))
        };
        let (round_trip, ago) = (span()?, span()?);
        peers.push(PeerView {
            member,
            flow: match kind {
                0 => FlowView::Probe,
                1 => FlowView::Stream,
                2 => FlowView::Snapshot(done, all),
                _ => return Err(Unreadable::Malformed),
            },
            matched,
            next,
            bytes_in_flight,
            round_trip,
            heard: ago.map(|ago| before(now, ago)),
            messages_in_flight: 0,
            stranger: None,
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
    fn a_member_reads_with_its_own_clock_what_the_leader_knows() {
        let at = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        let (node, identity) = (NodeId(3), 9);
        let peer = PeerView {
            member: Member { node, identity },
            flow: FlowView::Snapshot(2, 5),
            matched: 7,
            next: 8,
            messages_in_flight: 0,
            bytes_in_flight: 100,
            round_trip: None,
            heard: Some(at(4)),
            stranger: None,
        };
        let bytes = emit(at(5), [peer].into_iter());
        let heard = Some(at(99));
        assert_eq!(
            parse(at(100), &bytes),
            Ok([PeerView { heard, ..peer }].into())
        );
        assert_eq!(parse(at(100), &bytes[..9]), Err(Unreadable::Malformed));
        let crowd = core::iter::repeat_n(peer, RAFT_MEMBERS_MAX + 1);
        let bytes = emit(at(5), crowd);
        assert_eq!(parse(at(100), &bytes), Err(Unreadable::Malformed));
    }
}
