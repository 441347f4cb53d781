//! Trace spans for forwarding, replicating and applying writes.
//!
//! This module only observes. It follows Raft's log indexes, so a disk write that covers many entries appears in the
//! trace of each.
//! Limits: `STORE_WRITE_SPANS_MAX` entries, for `TIMEOUT` each.

use super::STORE_WRITE_SPANS_MAX;
use crate::cluster::Cluster;
use crate::cluster::traces::TraceMessage;
use crate::cluster::traces::TracedEntry;
use alloc::vec::Vec;
use rayos_base::metric::Usage;
use rayos_base::span::{OpenSpan, SpanKind, SpanRecorder, TraceContext};
use rayos_base::time::{Duration, Instant};
use rayos_raft::{LogPosition, NodeId, Raft, RaftStatus};

/// How long an entry is traced at most, so that an unresponsive member cannot keep a trace open.
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct WriteSpans {
    /// Spans of writes forwarded to the leader, by proposal number.
    forwards: Vec<(u64, OpenSpan)>,
    entries: Vec<EntrySpans>,
    refused: u64,
}

pub(super) struct ProposedWrite {
    pub at: LogPosition,
    /// The follower that forwarded the write.
    pub from: Option<NodeId>,
    pub cause: TraceContext,
}

/// The open spans of one entry.
struct EntrySpans {
    at: LogPosition,
    /// Parent of the entry's spans.
    cause: TraceContext,
    /// The span kind: `Server` if the entry came from another node, and `Internal` otherwise.
    kind: SpanKind,
    /// The waiting client is connected to this node.
    has_local_client: bool,
    since: Instant,
    is_appended: bool,
    /// The span that ends when the entry is durable on this node.
    persist: Option<OpenSpan>,
    /// The span that ends when this node has applied the entry for its client.
    apply: Option<OpenSpan>,
    /// The leader's span, which ends at the commit. Each `replicate` span ends when its member has the entry.
    propose: Option<OpenSpan>,
    replicate: Vec<(NodeId, OpenSpan)>,
}

impl WriteSpans {
    /// Opens a span for a write that is about to be forwarded. Returns the context to send to the leader.
    pub(super) fn on_forward(
        &mut self,
        now: Instant,
        number: u64,
        leader: NodeId,
        cause: TraceContext,
        spans: &mut SpanRecorder,
    ) -> Option<TraceContext> {
        if let Some((_, forward)) = self.forwards.iter().find(|(write, _)| *write == number) {
            spans.add_event(now, forward, "sent again");
            return Some(forward.context());
        }
        if self.forwards.len() == STORE_WRITE_SPANS_MAX {
            return None;
        }
        let forward = spans.begin(now, "forward", SpanKind::Client, cause);
        spans.set_attribute(&forward, "node", u64::from(leader.0));
        self.forwards.push((number, forward));
        Some(forward.context())
    }

    /// Opens the leader's spans for a local or forwarded write.
    pub(super) fn on_proposed(
        &mut self,
        now: Instant,
        ProposedWrite { at, from, cause }: ProposedWrite,
        raft: &Raft,
        spans: &mut SpanRecorder,
        cluster: &mut Cluster,
    ) {
        if self.entries.len() == STORE_WRITE_SPANS_MAX {
            self.refused += 1;
            return;
        }

        let kind = match from {
            Some(_) => SpanKind::Server,
            None => SpanKind::Internal,
        };
        let propose = spans.begin(now, "propose", kind, cause);
        spans.set_attribute(&propose, "index", at.index);

        let peers = raft.peers().map(|peer| peer.member.node);
        let replicate = peers.map(|node| {
            let replicate = spans.begin(now, "replicate", SpanKind::Client, propose.context());
            spans.set_attribute(&replicate, "node", u64::from(node.0));
            let entry = TracedEntry {
                at,
                context: replicate.context(),
                receiver_has_client: from == Some(node),
            };
            cluster.send_trace(node.0, &TraceMessage::Entry(entry));
            (node, replicate)
        });

        self.entries.push(EntrySpans {
            at,
            cause: propose.context(),
            kind: SpanKind::Internal,
            has_local_client: from.is_none(),
            since: now,
            is_appended: false,
            persist: None,
            apply: None,
            replicate: replicate.collect(),
            propose: Some(propose),
        });
    }

    /// Starts tracing an entry that the leader has announced.
    pub(super) fn on_announced(&mut self, now: Instant, entry: TracedEntry) {
        if self.entries.len() == STORE_WRITE_SPANS_MAX {
            self.refused += 1;
            return;
        }
        self.entries.push(EntrySpans {
            at: entry.at,
            cause: entry.context,
            kind: SpanKind::Server,
            has_local_client: entry.receiver_has_client,
            since: now,
            is_appended: false,
            persist: None,
            apply: None,
            propose: None,
            replicate: Vec::new(),
        });
    }

    /// Ends finished spans. `is_pending` returns whether a write's client is still waiting.
    pub(super) fn step(
        &mut self,
        now: Instant,
        raft: &Raft,
        is_pending: impl Fn(u64) -> bool,
        spans: &mut SpanRecorder,
    ) {
        for (_, forward) in self
            .forwards
            .extract_if(.., |(write, _)| !is_pending(*write))
        {
            spans.end(now, forward);
        }
        if !self.entries.is_empty() {
            let progress = raft.status();
            self.entries
                .retain_mut(|entry| !entry.step(now, &progress, raft, spans));
        }
    }

    pub(super) fn usage(&self) -> Usage {
        usage!(STORE_WRITE_SPANS_MAX, used: self.entries.len(), refused: self.refused)
    }
}

impl EntrySpans {
    /// Ends the spans whose work has finished. Returns `true` if no span is still open.
    fn step(
        &mut self,
        now: Instant,
        log: &RaftStatus,
        raft: &Raft,
        spans: &mut SpanRecorder,
    ) -> bool {
        let index = self.at.index;
        let is_replaced =
            log.applied < index && index <= log.last.index && !raft.has_entry(self.at);
        if is_replaced || now >= self.since + TIMEOUT {
            self.abort(now, is_replaced, spans);
            return true;
        }

        if !self.is_appended && log.last.index >= index {
            self.is_appended = true;
            let mut begin = |name| spans.begin(now, name, self.kind, self.cause);
            self.persist = Some(begin("persist"));
            self.apply = if self.has_local_client {
                Some(begin("apply"))
            } else {
                None
            };
        }

        for (span, reached) in [
            (&mut self.persist, log.stored),
            (&mut self.apply, log.applied),
            (&mut self.propose, log.commit),
        ] {
            if reached < index {
                continue;
            }
            if let Some(open) = span.take() {
                spans.end(now, open);
            }
        }

        if !self.replicate.is_empty() {
            for peer in raft.peers().filter(|peer| peer.matched >= index) {
                let is_done = |(node, _): &mut (NodeId, _)| *node == peer.member.node;
                for (_, open) in self.replicate.extract_if(.., is_done) {
                    spans.end(now, open);
                }
            }
        }

        let local = [self.persist, self.apply, self.propose];
        self.is_appended && local.iter().all(Option::is_none) && self.replicate.is_empty()
    }

    fn abort(&mut self, now: Instant, is_replaced: bool, spans: &mut SpanRecorder) {
        let reason = if is_replaced {
            "another leader has replaced the entry"
        } else {
            "not done within 5 s"
        };
        let local = [self.persist.take(), self.apply.take(), self.propose.take()];
        let others = self.replicate.drain(..).map(|(_, open)| open);
        for open in local.into_iter().flatten().chain(others) {
            spans.fail(now, open, format_args!("{reason}"));
        }
    }
}
