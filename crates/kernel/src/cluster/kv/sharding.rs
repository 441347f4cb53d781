//! Connects the shards to clients and to the network, once they are needed.

use super::message::KvMessage;
use super::running::ReplyContext;
use super::shards::{
    RecoveredReplicas, ShardAdminRequest, ShardError, ShardOutcome, ShardTick, Shards, ShardsConfig,
};
use super::{NodeInfo, Replica};
use crate::cluster::Cluster;
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::oneshot::Sender;
use rayos_base::sorted::SortedMap;
use rayos_raft::SnapshotFiles;
use rayos_redis::session::BatchFailure;
use rayos_transport::{
    CLUSTER_PEER_MESSAGES_MAX, ClusterChannel, ClusterSendError, FRAGMENT_BYTES,
};

pub(super) struct Sharding {
    setup: ShardsConfig,
    pub files: SnapshotFiles,
    pub shards: Option<Box<Shards>>,
    /// Pending admin requests; at most one per shell session.
    admin_replies: SortedMap<u64, Sender<Result<(), ShardError>>>,
}

impl Sharding {
    pub(super) fn new(setup: ShardsConfig, recovered: RecoveredReplicas) -> Self {
        let files = recovered.files.clone();
        let shards = (!recovered.is_empty()).then(|| Box::new(Shards::new(setup, recovered)));
        Self {
            setup,
            files,
            shards,
            admin_replies: SortedMap::new(),
        }
    }

    pub(super) fn get_or_start(&mut self) -> &mut Shards {
        self.shards.get_or_insert_with(|| {
            let mut recovered = RecoveredReplicas::default();
            recovered.files = self.files.clone();
            Box::new(Shards::new(self.setup, recovered))
        })
    }

    pub(super) fn submit_admin(
        &mut self,
        request: ShardAdminRequest,
        reply: Sender<Result<(), ShardError>>,
    ) {
        let number = self.get_or_start().submit_admin(request);
        self.admin_replies.insert(number, reply);
    }

    pub(super) fn step(
        &mut self,
        info: &NodeInfo,
        tick: ShardTick,
        first: &mut Replica,
        cx: &mut ReplyContext<'_>,
    ) {
        if self.shards.is_none() && first.responses.is_empty() && first.state.directory().is_none()
        {
            return;
        }

        let now = info.now;
        self.get_or_start().address = info.address;
        self.get_or_start().step(tick, first, cx.clients);

        let node = info.session_context(&first.state);
        while let Some(outcome) = self.get_or_start().next_outcome() {
            match outcome {
                ShardOutcome::Request(client, Ok(served)) => {
                    cx.server.complete(now, client, cx.spans, |session| {
                        session.on_routed_reply(served, &node, cx.clients)
                    })
                }
                ShardOutcome::Request(client, Err(BatchFailure::NoLeader))
                    if cx.clients.loading.is_some() =>
                {
                    cx.server.fail(now, client, cx.spans, BatchFailure::Loading)
                }
                ShardOutcome::Request(client, Err(failure)) => {
                    cx.server.fail(now, client, cx.spans, failure)
                }
                ShardOutcome::Admin(number, result) => {
                    if let Some(reply) = self.admin_replies.remove(&number) {
                        reply.send(result);
                    }
                }
            }
        }

        cx.server.deliver_events(cx.clients);
    }

    pub(super) fn send(&mut self, cluster: &mut Cluster) {
        let (Some(shards), Some(transport)) = (&mut self.shards, cluster.transport_mut()) else {
            return;
        };
        let mut bytes = Vec::new();
        shards.send_bundles(&mut |node, bundle| {
            // The transport has few buffers for long messages, and a dead node must not hold all of them.
            let has_buffer =
                bundle.len() + 2 <= FRAGMENT_BYTES || transport.fragmented_backlog(node) < 3;
            if !has_buffer || transport.backlog(node) >= CLUSTER_PEER_MESSAGES_MAX / 2 {
                return false;
            }
            KvMessage::Shards(bundle).emit(&mut bytes);
            let sent = transport.send(node, ClusterChannel::Store, &bytes);
            sent != Err(ClusterSendError::Full)
        });
    }
}
