//! Admin requests, which any node forwards to the leader.
//!
//! A request is sent once and never retried. After a timeout the operator has to check whether it took effect.

use super::STORE_ADMIN_REQUESTS_MAX;
use super::progress::is_responsive;
use alloc::format;
use alloc::string::{String, ToString};
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::fixed::Vec;
use rayos_base::metric::Usage;
use rayos_base::oneshot::Sender;
use rayos_base::time::{Duration, Instant};
use rayos_raft::{Member, Membership, MembershipChange, NodeId, Raft};

/// The timeout of an admin request. The transport allows one second for delivering the request, and one for the reply.
pub(super) const ADMIN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RaftAdminRequest {
    /// Transfers leadership to the given node, or to the most up-to-date one.
    Transfer(Option<NodeId>),
    Remove(NodeId),
}

pub(super) type AdminResult = Result<(), String>;

struct PendingRequest {
    number: u64,
    request: RaftAdminRequest,
    since: Instant,
    is_sent: bool,
    reply: Sender<AdminResult>,
}

#[derive(Default)]
pub(super) struct AdminQueue {
    waiting: Vec<PendingRequest, STORE_ADMIN_REQUESTS_MAX>,
    last_number: u64,
    refused: u64,
}

/// A change that the live voters cannot commit would stop the store, and could not be taken back.
pub(super) fn check_removal(
    members: &Membership,
    node: NodeId,
    is_live: &dyn Fn(Member) -> bool,
) -> AdminResult {
    let joint = members.with_changes(&[MembershipChange::Remove(node)]);
    if !joint.map_err(|why| why.to_string())?.has_majority(is_live) {
        return Err(format!(
            "too few voters are up for a majority without node {node}; start or remove those that are down, or see cluster rescue"
        ));
    }
    Ok(())
}

impl RaftAdminRequest {
    pub fn execute(self, now: Instant, raft: &mut Raft) -> AdminResult {
        let result = match self {
            Self::Transfer(to) => raft.transfer_leadership(now, to),
            Self::Remove(node) => {
                // The sender has checked this too, but another removal may have come first.
                let own = raft.local_member();
                let is_live = |member: Member| {
                    let mut peers = raft.peers();
                    member == own || peers.any(|it| it.member == member && is_responsive(&it, now))
                };
                if raft.leader_node() == Some(own.node) {
                    check_removal(raft.membership(), node, &is_live)?;
                }
                raft.change_membership(&[MembershipChange::Remove(node)])
                    .map(drop)
            }
        };
        result.map_err(|why| why.to_string())
    }

    pub fn emit<'a, 'b>(self, out: &'b mut WireWriter<'a>) -> &'b mut WireWriter<'a> {
        match self {
            Self::Transfer(to) => out.u8(1).u8(to.map_or(0, |to| to.0)),
            Self::Remove(node) => out.u8(2).u8(node.0),
        }
    }

    pub fn parse(reader: &mut WireReader<'_>) -> Result<Self, DecodeError> {
        let kind = reader.u8()?;
        let node = NodeId(reader.u8()?);
        match kind {
            1 => Ok(Self::Transfer((node.0 > 0).then_some(node))),
            2 => Ok(Self::Remove(node)),
            _ => Err(DecodeError::Malformed),
        }
    }
}

impl AdminQueue {
    pub(super) fn add(
        &mut self,
        now: Instant,
        request: RaftAdminRequest,
        reply: Sender<AdminResult>,
    ) -> Result<(), &'static str> {
        let waiting = PendingRequest {
            number: self.last_number + 1,
            request,
            since: now,
            is_sent: false,
            reply,
        };
        if self.waiting.push(waiting).is_err() {
            self.refused += 1;
            return Err("too many commands are waiting for the leader; try again");
        }
        self.last_number += 1;
        Ok(())
    }

    /// Returns the next unsent request and marks it as sent.
    pub(super) fn next_unsent(&mut self) -> Option<(u64, RaftAdminRequest)> {
        let next = self.waiting.iter_mut().find(|it| !it.is_sent)?;
        next.is_sent = true;
        Some((next.number, next.request))
    }

    pub(super) fn complete(&mut self, number: u64, outcome: AdminResult) {
        let index = self.waiting.iter().position(|it| it.number == number);
        if let Some(waiting) = index.and_then(|index| self.waiting.remove(index)) {
            waiting.reply.send(outcome);
        }
    }

    pub(super) fn expire(&mut self, now: Instant) {
        while let Some(oldest) = self.waiting.first()
            && now >= oldest.since + ADMIN_TIMEOUT
        {
            let text =
                "the leader did not answer, so the outcome is unknown; check with raft nodes";
            self.complete(oldest.number, Err(text.into()));
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let wait = |it: &PendingRequest| {
            if it.is_sent {
                it.since + ADMIN_TIMEOUT
            } else {
                Instant::ZERO
            }
        };
        self.waiting.iter().map(wait).min()
    }

    pub(super) fn usage(&self) -> Usage {
        usage!(STORE_ADMIN_REQUESTS_MAX, used: self.waiting.len(), refused: self.refused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::oneshot::channel;

    #[test]
    fn a_request_is_sent_once_and_answered_once() {
        let at = |millis| Instant::ZERO + Duration::from_millis(millis);
        let mut queue = AdminQueue::default();
        let first = channel();
        let second = channel();
        let remove = RaftAdminRequest::Remove(NodeId(3));
        assert_eq!(queue.add(at(0), remove, first.0), Ok(()));
        assert_eq!(
            queue.add(at(1), RaftAdminRequest::Transfer(None), second.0),
            Ok(())
        );
        assert_eq!(queue.next_unsent(), Some((1, remove)));
        assert_eq!(
            queue.next_unsent(),
            Some((2, RaftAdminRequest::Transfer(None)))
        );
        assert_eq!(queue.next_unsent(), None);
        queue.complete(2, Ok(()));
        assert_eq!(second.1.try_recv(), Some(Ok(Ok(()))));
        queue.complete(2, Ok(()));
        queue.expire(at(1999));
        assert_eq!(first.1.try_recv(), None);
        queue.expire(at(2000));
        assert!(matches!(first.1.try_recv(), Some(Ok(Err(_)))));
        assert_eq!(queue.next_deadline(), None);
    }
}
