//! Handles store messages from other nodes.

use super::{RunningStore, announce, propose};
use crate::cluster::Cluster;
use crate::cluster::kv::NodeInfo;
use crate::cluster::kv::message::{KvMessage, ProposalId};
use crate::cluster::kv::progress::{self, ProgressReport};
use crate::cluster::kv::write_spans::ProposedWrite;
use crate::cluster::kv::writes::LeaderTerm;
use crate::cluster::traces::ClusterTraces;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::span::{SpanRecorder, TraceContext};
use rayos_base::time::Instant;
use rayos_peer::ClusterChannel;
use rayos_raft::{NodeId, Raft, ReadState};

impl RunningStore {
    /// Processes all received Raft and store messages.
    pub fn receive(
        &mut self,
        info: &mut NodeInfo,
        cluster: &mut Cluster,
        spans: &mut SpanRecorder,
    ) {
        self.update_clock(info);
        let (now, raft) = (info.now, &mut self.replica.raft);
        if let Some(transport) = cluster.transport() {
            raft.update_timeout(|node| transport.round_trip(node.0));
            if let Some(shards) = &mut self.sharding.shards {
                shards.update_round_trips(now, &|node| transport.round_trip(node.0));
            }
        }
        while let Some((from, message)) = cluster.take(ClusterChannel::Raft) {
            // Raft counts the messages that it cannot decode.
            let _ = raft.receive(now, NodeId(from), message);
        }
        if self.is_serving(now) {
            self.system
                .flush(now, &mut self.replica.raft, cluster, |raft, entry| {
                    propose(raft, entry, info, &mut self.prng).is_some()
                });
        }
        let mut reply = Vec::new();
        while let Some((from, message)) = cluster.take(ClusterChannel::Store) {
            let node = NodeId(from);
            let is_serving = self.is_serving(now);
            let (raft, prng) = (&mut self.replica.raft, &mut self.prng);
            match KvMessage::parse(message) {
                Ok(KvMessage::ClockRequest(sent)) => {
                    KvMessage::ClockReply(sent, self.clock.reading()).emit(&mut reply);
                    // A lost reply is harmless, because clock polls are periodic.
                    let _ = cluster.send(from, ClusterChannel::Store, &reply);
                }
                Ok(KvMessage::ClockReply(sent, reading)) => {
                    self.clock.on_reply(now, node, sent, reading);
                    self.update_clock(info);
                }
                Ok(KvMessage::Write(entry))
                    if self.system.maybe_accept(entry, self.clock.is_usable(now)) => {}
                // The sender resends a write that does not appear in the log.
                Ok(KvMessage::Write(_)) if !is_serving => {}
                Ok(KvMessage::Write(entry)) => {
                    let mut entry = Arc::<[u8]>::from(entry);
                    let cause = cause_of(from, &entry, cluster);
                    let at = propose(raft, &mut entry, info, prng);
                    if let (Some(at), Some(cause)) = (at, cause) {
                        let from = Some(node);
                        let write = ProposedWrite { at, from, cause };
                        self.write_spans
                            .on_proposed(now, write, raft, spans, cluster);
                    }
                }
                Ok(KvMessage::ReadIndex { number }) => {
                    if let Ok(ticket) = raft.read(now) {
                        self.follower_reads.insert(node, (ticket, number));
                    }
                }
                Ok(KvMessage::ReadIndexReply { number, index }) => {
                    self.reads.on_read_index(number, index)
                }
                Ok(KvMessage::Announcement(it)) => {
                    self.bootstrap.on_announcement(now, node, it);
                    // An empty node has to know that a cluster exists.
                    if it.is_empty && !raft.is_empty() {
                        announce(self.bootstrap.announcement(raft), from, cluster);
                    } else if !it.is_empty {
                        send_progress(now, raft, from, cluster);
                    }
                }
                Ok(KvMessage::Admin { number, request }) => {
                    let error = request.execute(now, raft).err();
                    let error = error.map_or_else(String::new, |why| why.to_string());
                    let error = error.as_bytes();
                    KvMessage::AdminReply { number, error }.emit(&mut reply);
                    // If the reply is lost, the request times out.
                    let _ = cluster.send(from, ClusterChannel::Store, &reply);
                }
                Ok(KvMessage::AdminReply { number, error }) => {
                    let error = String::from_utf8_lossy(error).into_owned();
                    let is_done = error.is_empty();
                    let outcome = is_done.then_some(()).ok_or(error);
                    self.admin.complete(number, outcome);
                }
                Ok(KvMessage::Shards(bundle)) => {
                    self.sharding.get_or_start().receive(now, from, bundle)
                }
                Ok(KvMessage::Progress(peers)) => {
                    let term = raft.term();
                    match progress::parse(now, peers) {
                        Ok(peers) => {
                            let (leader, at) = (LeaderTerm { node, term }, now);
                            self.progress = Some(ProgressReport { leader, at, peers });
                        }
                        Err(_) => self.decode_errors += 1,
                    }
                }
                Err(_) => self.decode_errors += 1,
            }
        }
        while let Some(entry) = cluster.traces().and_then(ClusterTraces::next_entry) {
            self.write_spans.on_announced(now, entry);
        }
        let raft = &self.replica.raft;
        let applied = raft.applied();
        self.follower_reads.retain(|node, (ticket, number)| {
            let state = raft.read_state(*ticket);
            if state == ReadState::Ready {
                let (number, index) = (*number, applied);
                KvMessage::ReadIndexReply { number, index }.emit(&mut reply);
                let _ = cluster.send(node.0, ClusterChannel::Store, &reply);
            }
            state == ReadState::Waiting
        });
    }
}

/// Sends a progress report to `node`, if this node is the leader.
fn send_progress(now: Instant, raft: &Raft, node: u8, cluster: &mut Cluster) {
    if raft.peers().next().is_some() {
        let mut bytes = Vec::new();
        KvMessage::Progress(&progress::emit(now, raft.peers())).emit(&mut bytes);
        // A lost report is harmless, because reports are periodic.
        let _ = cluster.send(node, ClusterChannel::Store, &bytes);
    }
}

/// The trace context that the sender attached to a forwarded write.
fn cause_of(from: u8, entry: &[u8], cluster: &mut Cluster) -> Option<TraceContext> {
    let traces = cluster.traces().filter(|traces| traces.has_writes())?;
    let (proposal, _) = ProposalId::split(entry).ok()?;
    traces.context_of(from, proposal.number)
}
