//! Tracks how far this node has loaded its log, and then its snapshots.
//!
//! Requests wait for a short load, as they do for an election. After a longer time they get `LOADING` at once.

use super::NodeInfo;
use super::replica::Replica;
use super::running::{ReplyContext, RunningStore};
use super::server::ServeContext;
use super::writes::TIMEOUT;
use core::fmt;
use rayos_base::failure::Failure;
use rayos_base::time::Instant;
use rayos_raft::Index;
use rayos_redis::clients::LoadProgress;
use rayos_redis::state::StoreState;
use rayos_socket::stream::Streams;

/// What the store is loading.
#[derive(Clone, Copy)]
pub(crate) enum StoreLoad {
    /// The log's length is not known until it has been read.
    Log {
        read_bytes: u64,
    },
    Snapshots(LoadProgress),
}

impl StoreLoad {
    /// The error of a command that needs the data.
    pub(crate) fn to_failure(self) -> Failure {
        Failure::unavailable(format_args!("LOADING the store is {self}"))
    }
}

impl fmt::Display for StoreLoad {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Log { read_bytes } => {
                write!(f, "loading its log: {} KiB so far", read_bytes >> 10)
            }
            Self::Snapshots(progress) => {
                let mebibytes = progress.total_bytes.div_ceil(1 << 20);
                let percent = progress.percent();
                write!(f, "loading its data: {percent} % of {mebibytes} MiB")
            }
        }
    }
}

/// Serves clients before there is a store. As in Redis, they stay connected, and their commands get `LOADING`.
pub(super) fn serve_during_replay(
    info: &NodeInfo,
    cx: ReplyContext<'_>,
    streams: &mut dyn Streams,
) {
    cx.clients.loading = Some(LoadProgress {
        refuses_commands: true,
        ..LoadProgress::default()
    });
    let denied = info.denial_for(cx.clients);
    cx.server.poll_events(info.now, denied, streams, cx.clients);
    let empty = StoreState::default();
    let mut node = info.session_context(&empty);
    node.now_ms = info.wall_ms.unwrap_or(0);
    let mut serving = ServeContext {
        node: &node,
        clients: cx.clients,
        queues: None,
        spans: cx.spans,
    };
    cx.server.step(streams, &mut serving);
}

/// The load of the first shard, without which no request can be served.
#[derive(Clone, Copy)]
pub(super) struct FirstShardLoad {
    since: Instant,
    total_bytes: u64,
    /// The last entry that was committed while the snapshot was read. Applying the entries up to it is part of the load.
    through: Index,
}

impl Replica {
    /// The size of the snapshot file that is being loaded, unless that has failed.
    fn loading_file_bytes(&self) -> Option<u64> {
        let snapshot = self.raft.unapplied_snapshot()?;
        let is_loading = !snapshot.is_inline() && !snapshot.is_damaged() && self.error.is_none();
        is_loading.then_some(snapshot.bytes)
    }
}

impl RunningStore {
    /// Returns the progress of the replicas that this node's clients have to wait for.
    pub(super) fn update_loading(&mut self, now: Instant) -> Option<LoadProgress> {
        let first = &self.replica;
        if let Some(total_bytes) = first.loading_file_bytes() {
            self.first_load = Some(FirstShardLoad {
                since: self.first_load.map_or(now, |it| it.since),
                total_bytes,
                through: first.raft.status().commit,
            });
        } else if let Some(load) = self.first_load
            && (!first.is_serving() || first.raft.applied_index() >= load.through)
        {
            self.first_load = None;
        }

        let mut progress = self.first_load.map(|it| LoadProgress {
            loaded_bytes: match first.loading_file_bytes() {
                Some(_) => first.loaded_snapshot_bytes().unwrap_or(0),
                None => it.total_bytes,
            },
            total_bytes: it.total_bytes,
            refuses_commands: now.since(it.since) >= TIMEOUT,
        });

        // The requests for another shard go to its leader.
        let others = self.sharding.shards.iter().flat_map(|it| it.replicas());
        for (_, replica) in others.filter(|(_, it)| it.is_leader()) {
            if let Some(bytes) = replica.loading_file_bytes() {
                let sum = progress.get_or_insert_default();
                sum.loaded_bytes += replica.loaded_snapshot_bytes().unwrap_or(0);
                sum.total_bytes += bytes;
            }
        }
        progress
    }
}
