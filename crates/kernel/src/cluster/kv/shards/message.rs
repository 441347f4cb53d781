//! Messages about shards, and their bundling by destination node.

use super::ProposalId;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::net::SocketAddr;
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_redis::sharding::{Blob, ShardId, ShardResponse};
use serde::{Deserialize, Serialize};

/// Maximum size of a bundle, and of one part of a long operation or response.
pub(super) const PART_BYTES: usize = 60 * 1024;
/// How long a long response is retained for the caller to fetch its next part.
const RESPONSE_TTL: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ShardMessage {
    Raft(ShardId, Blob),
    /// An operation for the leader, prefixed with its `ProposalId`.
    Call {
        shard: ShardId,
        is_read: bool,
        entry: Blob,
    },
    Response(ResponsePart),
    /// Requests the next part of the response to call number `of`.
    More {
        shard: ShardId,
        proposal: Blob,
        of: u64,
        offset: usize,
    },
    Report(NodeReport),
}

/// Part of a response of `total` bytes; `total` is 0 if the response was discarded.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ResponsePart {
    pub shard: ShardId,
    pub origin: u64,
    pub number: u64,
    pub total: usize,
    pub bytes: Blob,
}

/// Status that every node sends to all others a few times per second.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeReport {
    pub address: Option<SocketAddr>,
    /// Version of the node's directory.
    pub version: u64,
    /// Unused part of the node's data quota.
    pub free_bytes: u64,
    /// Number of replicas that the node's log and memory can hold.
    pub replicas_max: usize,
    pub led: Vec<ShardReport>,
    /// The shards that this node must not lead, because its replica has stopped applying entries.
    pub stopped: Vec<ShardId>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShardReport {
    pub shard: ShardId,
    pub term: u64,
    pub keys: u64,
    pub bytes: u64,
    /// Requests per second.
    pub rate: u64,
    /// Replica IDs of the voters; empty during a membership change.
    pub voters: Vec<u64>,
}

impl ShardMessage {
    pub fn to_bytes(&self) -> Vec<u8> {
        postcard::serialize_with_flavor(self, Vec::with_capacity(128)).unwrap_or_default()
    }

    /// Reads the first message of a bundle.
    pub fn decode_next(bundle: &mut &[u8]) -> Option<Self> {
        let (message, rest) = postcard::take_from_bytes(bundle).ok()?;
        *bundle = rest;
        Some(message)
    }
}

#[derive(Default)]
pub(super) struct ShardOutbox {
    node: u8,
    bytes_max: usize,
    /// Messages from this node to itself.
    pub loopback: VecDeque<ShardMessage>,
    bundles: SortedMap<u8, VecDeque<Vec<u8>>>,
    /// Responses that are fetched in parts, with the time of the last fetch.
    long_responses: VecDeque<LongResponse>,
    pub dropped: u64,
}

struct LongResponse {
    proposal: ProposalId,
    fetched_at: Instant,
    bytes: Vec<u8>,
}

impl ShardOutbox {
    pub(super) fn new(node: u8, bytes_max: usize) -> Self {
        Self {
            node,
            bytes_max,
            ..Self::default()
        }
    }

    pub(super) fn send(&mut self, to: u8, message: ShardMessage) {
        if to == self.node {
            return self.loopback.push_back(message);
        }
        let bundles_max = (self.bytes_max / PART_BYTES / self.bundles.len().max(1)).max(2);
        let bytes = message.to_bytes();
        let bundles = self.bundles.entry(to).or_default();
        if let Some(last) = bundles
            .back_mut()
            .filter(|it| it.len() + bytes.len() <= PART_BYTES)
        {
            last.extend_from_slice(&bytes);
        } else if bundles.len() < bundles_max {
            bundles.push_back(bytes);
        } else {
            self.dropped += 1;
        }
    }

    pub(super) fn flush(&mut self, send: &mut dyn FnMut(u8, &[u8]) -> bool) {
        for (node, bundles) in &mut self.bundles {
            while bundles.front().is_some_and(|bundle| send(*node, bundle)) {
                bundles.pop_front();
            }
        }
    }

    pub(super) fn respond(
        &mut self,
        now: Instant,
        to: (ShardId, ProposalId),
        response: &ShardResponse,
        is_read: bool,
    ) {
        let (_, proposal) = to;
        let bytes = postcard::to_vec(response).unwrap_or_default();
        if bytes.len() <= PART_BYTES {
            return self.send_part(to, bytes.len(), bytes);
        }

        while self
            .long_responses
            .iter()
            .map(|it| it.bytes.len())
            .sum::<usize>()
            > self.bytes_max
        {
            if is_read {
                return self.respond(now, to, &ShardResponse::Busy, true);
            }
            self.long_responses.pop_front();
            self.dropped += 1;
        }

        // If a read is repeated, keep the first response, so that parts of two responses are never mixed.
        if self.index_of(&proposal, proposal.number).is_none() {
            self.long_responses.push_back(LongResponse {
                proposal,
                fetched_at: now,
                bytes,
            });
        }
        self.send_next_part(now, to, proposal.number, 0);
    }

    fn index_of(&self, proposal: &ProposalId, number: u64) -> Option<usize> {
        self.long_responses
            .iter()
            .position(|it| it.proposal.origin == proposal.origin && it.proposal.number == number)
    }

    pub(super) fn send_next_part(
        &mut self,
        now: Instant,
        to: (ShardId, ProposalId),
        of: u64,
        offset: usize,
    ) {
        let (_, proposal) = to;
        let index = self.index_of(&proposal, of);
        let Some(mut response) = index.and_then(|index| self.long_responses.remove(index)) else {
            return self.send_part(to, 0, Vec::new());
        };
        let rest = response.bytes.get(offset..).unwrap_or_default();
        let part = &rest[..rest.len().min(PART_BYTES)];
        self.send_part(to, response.bytes.len(), part.into());
        if rest.len() > PART_BYTES {
            response.fetched_at = now;
            self.long_responses.push_back(response);
        }
    }

    fn send_part(
        &mut self,
        (shard, proposal): (ShardId, ProposalId),
        total: usize,
        bytes: Vec<u8>,
    ) {
        let part = ResponsePart {
            shard,
            origin: proposal.origin.identity,
            number: proposal.number,
            total,
            bytes: Blob(bytes),
        };
        self.send(proposal.origin.node.0, ShardMessage::Response(part));
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.long_responses
            .retain(|it| now < it.fetched_at + RESPONSE_TTL);
    }
}
