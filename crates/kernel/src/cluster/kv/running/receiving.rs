//! What other nodes have sent about the data.

use super::{Running, introduce, propose};
use crate::cluster::Cluster;
use crate::cluster::kv::Facts;
use crate::cluster::kv::message::{Label, Message};
use crate::cluster::kv::overview::{self, Overview};
use crate::cluster::kv::writes::Lead;
use crate::cluster::traces::Traces;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::span::{Context, Spans};
use rayos_base::time::Instant;
use rayos_peer::Channel;
use rayos_raft::{NodeId, Raft, ReadState};

impl Running {
    /// Takes what other nodes have sent.
    pub fn receive(&mut self, facts: &mut Facts, cluster: &mut Cluster, spans: &mut Spans) {
        self.update_clock(facts);
        let (now, raft) = (facts.now, &mut self.replica.raft);
        if let Some(transport) = cluster.transport() {
            raft.measure(|node| transport.round_trip(node.0));
            if let Some(shards) = &mut self.sharding.shards {
                shards.measure(now, &|node| transport.round_trip(node.0));
            }
        }
        while let Some((from, message)) = cluster.take(Channel::Raft) {
            // What is not understood is counted there.
            let _ = raft.receive(now, NodeId(from), message);
        }
        if self.is_serving(now) {
            self.system
                .flush(now, &mut self.replica.raft, cluster, |raft, entry| {
                    propose(raft, entry, facts, &mut self.prng).is_some()
                });
        }
        let mut reply = Vec::new();
        while let Some((from, message)) = cluster.take(Channel::Store) {
            let node = NodeId(from);
            let is_serving = self.is_serving(now);
            let (raft, prng) = (&mut self.replica.raft, &mut self.prng);
            match Message::parse(message) {
                Ok(Message::ClockRequest(sent)) => {
                    Message::ClockReply(sent, self.clock.reading()).emit(&mut reply);
                    // Polls are repeated.
                    let _ = cluster.send(from, Channel::Store, &reply);
                }
                Ok(Message::ClockReply(sent, reading)) => {
                    self.clock.on_reply(now, node, sent, reading);
                    self.update_clock(facts);
                }
                Ok(Message::Write(entry))
                    if self.system.maybe_accept(entry, self.clock.is_usable(now)) => {}
                // Whoever sent it sends it again when it does not come back as an entry.
                Ok(Message::Write(_)) if !is_serving => {}
                Ok(Message::Write(entry)) => {
                    let entry = entry.to_vec();
                    let cause = cause_of(from, &entry, cluster);
                    let at = propose(raft, entry, facts, prng);
                    if let (Some(at), Some(cause)) = (at, cause) {
                        let of = (at, Some(node));
                        self.tracks
                            .on_proposed(now, of, cause, raft, (spans, cluster));
                    }
                }
                Ok(Message::Read { number }) => {
                    if let Ok(ticket) = raft.read(now) {
                        self.guests.insert(node, (ticket, number));
                    }
                }
                Ok(Message::ReadFrom { number, index }) => self.reads.on_answer(number, index),
                Ok(Message::Introduction(it)) => {
                    self.founding.on_introduction(now, node, it);
                    // Who is empty has to know that there is a cluster.
                    if it.is_empty && !raft.is_empty() {
                        introduce(self.founding.introduction(raft), from, cluster);
                    } else if !it.is_empty {
                        tell_members(now, raft, from, cluster);
                    }
                }
                Ok(Message::Order { number, order }) => {
                    let refusal = order.carry_out(now, raft).err();
                    let refusal = refusal.map_or_else(String::new, |why| why.to_string());
                    let refusal = refusal.as_bytes();
                    Message::Outcome { number, refusal }.emit(&mut reply);
                    // Who waits for it is told that none came.
                    let _ = cluster.send(from, Channel::Store, &reply);
                }
                Ok(Message::Outcome { number, refusal }) => {
                    let refusal = String::from_utf8_lossy(refusal).into_owned();
                    let is_done = refusal.is_empty();
                    let outcome = is_done.then_some(()).ok_or(refusal);
                    self.orders.end(number, outcome);
                }
                Ok(Message::Shards(bundle)) => self.sharding.started().receive(now, from, bundle),
                Ok(Message::Overview(peers)) => {
                    let term = raft.term();
                    match overview::parse(now, peers) {
                        Ok(peers) => {
                            let (lead, at) = (Lead { node, term }, now);
                            self.overview = Some(Overview { lead, at, peers });
                        }
                        Err(_) => self.unreadable += 1,
                    }
                }
                Err(_) => self.unreadable += 1,
            }
        }
        while let Some(entry) = cluster.traces().and_then(Traces::next_entry) {
            self.tracks.on_coming(now, entry);
        }
        let raft = &self.replica.raft;
        let applied = raft.applied();
        self.guests.retain(|node, (ticket, number)| {
            let state = raft.read_state(*ticket);
            if state == ReadState::Ready {
                let (number, index) = (*number, applied);
                Message::ReadFrom { number, index }.emit(&mut reply);
                let _ = cluster.send(node.0, Channel::Store, &reply);
            }
            state == ReadState::Waiting
        });
    }
}

/// Tells a member what the leader knows, if this node is that.
fn tell_members(now: Instant, raft: &Raft, node: u8, cluster: &mut Cluster) {
    if raft.peers().next().is_some() {
        let mut bytes = Vec::new();
        Message::Overview(&overview::emit(now, raft.peers())).emit(&mut bytes);
        // It is repeated.
        let _ = cluster.send(node, Channel::Store, &bytes);
    }
}

/// The trace to which the sender says that its write belongs.
fn cause_of(from: u8, entry: &[u8], cluster: &mut Cluster) -> Option<Context> {
    let traces = cluster.traces().filter(|traces| traces.has_writes())?;
    let (label, _) = Label::split(entry).ok()?;
    traces.context_of(from, label.number)
}
