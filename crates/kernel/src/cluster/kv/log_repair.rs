//! Replaces a damaged write-ahead log with the leader's data.
//!
//! A node that has lost records may have forgotten a vote or an acknowledged entry. So it drops its whole log, and joins
//! again as a new member, which does not vote until it has caught up.
//!
//! Invariant: the node drops its log by itself only while the others have a majority without it. Their leader then has
//! every committed entry.

use super::{Database, Lookup};
use crate::cluster::Cluster;
use crate::storage::Storage;
use crate::subsystem::KernelContext;
use rayos_base::time::{Duration, Instant};
use rayos_raft::{RaftMessage, RaftMessageBody, Term};
use rayos_transport::ClusterChannel;
use rayos_wal::LogArea;

/// A leader without a majority, or without its data, steps down within two election timeouts, of at most 3 s each.
pub(super) const MAJORITY_PROVEN_AFTER: Duration = Duration::from_secs(7);
const SILENCE_MAX: Duration = Duration::from_secs(1);

/// The heartbeats of one term, which this node has not answered.
#[derive(Clone, Copy)]
pub(super) struct HeardLeader {
    term: Term,
    first_at: Instant,
    last_at: Instant,
}

impl Database {
    /// Whether the log is damaged, and needs no command.
    pub(crate) const fn is_replacing_log(&self) -> bool {
        self.heard_leader.is_some()
    }

    pub(super) fn maybe_replace_log(&mut self, storage: &mut Storage, cx: &mut KernelContext) {
        let logs = storage.system_disk.logs();
        if logs.is_none_or(|it| it.get(&LogArea::STORE).damage().is_none()) {
            self.heard_leader = None;
            return;
        }

        self.listen_for_leader(cx.get_mut());
        let is_proven = |it: HeardLeader| it.last_at.since(it.first_at) >= MAJORITY_PROVEN_AFTER;
        if self.heard_leader.is_some_and(is_proven) {
            // This fails only while the log is still being read. The next heartbeat tries again.
            let _ = storage.system_disk.accept_loss(LogArea::STORE.name);
        }
    }

    fn listen_for_leader(&mut self, cluster: &mut Cluster) {
        let now = self.info.now;
        self.heard_leader
            .take_if(|it| now.since(it.last_at) > SILENCE_MAX);

        while let Some((_, bytes)) = cluster.next_message(ClusterChannel::Raft) {
            let Ok(RaftMessage {
                term,
                body: RaftMessageBody::AppendEntries(_),
                ..
            }) = RaftMessage::parse(bytes)
            else {
                continue;
            };
            let before = self.heard_leader.filter(|it| it.term == term);
            self.heard_leader = Some(HeardLeader {
                term,
                first_at: before.map_or(now, |it| it.first_at),
                last_at: now,
            });
        }
    }
}
