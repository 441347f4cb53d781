//! Background work: following the directory, reporting and cleaning up.

use super::{
    ELECTION_TIMEOUT, LOG_BYTES_MIN, NodeReport, Replica, ShardGroup, ShardHub, ShardMessage,
    ShardReport, ShardTick, Shards, align_to_heartbeat,
};
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::vec::Vec;
use rayos_base::sorted::SortedSet;
use rayos_base::time::{Duration, Instant};
use rayos_raft::{
    Member, MemberRole, MembershipChange, NodeId, Raft, RaftConfig, RaftRecovery, RaftStartup,
};
use rayos_redis::entry;
use rayos_redis::sharding::{
    FIRST_SHARD, ShardId, ShardOperation, ShardPlacement, ShardReplica, ShardResponse, ShardWork,
};
use rayos_redis::state::StoreState;

const REPORT_PERIOD: Duration = Duration::from_millis(300);
/// The time after which the coordinator of an unfinished transaction is presumed dead. A coordinator that was only slow
/// retries the transaction.
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(1);

fn member_of(replica: &ShardReplica) -> Member {
    Member {
        node: NodeId(replica.node),
        identity: replica.id.into(),
    }
}

impl Shards {
    /// Starts and deletes this node's replicas to match the directory.
    pub(super) fn follow_directory(&mut self, tick: ShardTick, first: &Replica) {
        let Some(directory) = first
            .state
            .directory()
            .filter(|it| it.version != self.directory_version)
        else {
            return;
        };
        if directory.version != self.hub().directory.version {
            let mut hub = self.handle.hub_mut();
            hub.directory = Rc::new(directory.clone());
            hub.changed = tick.now;
        }

        if self
            .hub()
            .registration
            .is_none_or(|(_, version)| directory.version < version)
        {
            return;
        }
        self.directory_version = directory.version;

        let me = self.config.me;
        let own = |shard: &ShardId| {
            let mut replicas = directory.shards.get(shard)?.replicas.iter();
            replicas
                .find(|it| (it.node, it.disk) == (me.node.0, me.identity))
                .map(|it| it.id)
        };
        self.groups
            .retain(|shard, group| *shard == FIRST_SHARD || own(shard) == Some(group.replica_id));
        self.corrupt.retain(|replica_id| {
            directory
                .shards
                .keys()
                .any(|it| own(it) == Some(*replica_id))
        });

        let mut recovered = self.recovered.take().unwrap_or_default();
        for (shard, placement) in &directory.shards {
            if let Some(replica_id) = own(shard)
                && !self.groups.contains_key(shard)
                && !self.corrupt.contains(&replica_id)
            {
                let recovery = recovered.replicas.remove(&replica_id);
                match self.start(tick, replica_id, placement, recovery) {
                    Some(group) => {
                        self.groups.insert(*shard, group);
                    }
                    None => self.corrupt.push(replica_id),
                }
            }
        }

        let share = self.config.settings.log_bytes_max / (self.groups.len() - 1).max(1);
        for replica in self
            .groups
            .values_mut()
            .filter_map(|it| it.replica.as_mut())
        {
            replica.raft.set_log_bytes_max(share.max(LOG_BYTES_MIN));
        }
    }

    fn start(
        &mut self,
        tick: ShardTick,
        replica_id: u32,
        placement: &ShardPlacement,
        recovery: Option<RaftRecovery>,
    ) -> Option<ShardGroup> {
        let needed_from = recovery
            .as_ref()
            .map_or(tick.durable.last_lsn(), RaftRecovery::oldest_needed_lsn);
        let start = RaftStartup {
            node: self.config.me.node,
            new_identity: replica_id.into(),
            seed: self.prng.next_u64(),
            settings: RaftConfig {
                election_timeout: ELECTION_TIMEOUT,
                ..self.config.settings
            },
        };
        let recovery = recovery.unwrap_or_else(|| RaftRecovery::new(self.files.clone()));
        let mut raft = Raft::new(recovery, start, tick.now, tick.durable).ok()?;
        let initial_members: Vec<_> = placement.initial_replicas.iter().map(member_of).collect();
        if initial_members.contains(&raft.local_member()) {
            // Fails harmlessly if the group is already bootstrapped.
            let _ = raft.bootstrap(&initial_members);
        }
        let mut replica = Box::new(Replica::new(raft, self.config.crash_guard));
        replica.state = StoreState::new_shard();
        Some(ShardGroup::new(replica_id, Some(replica), needed_from))
    }

    pub(super) fn maintain(&mut self, tick: ShardTick, first: &Replica, must_report: bool) {
        let now = tick.now;
        self.maintenance_at = align_to_heartbeat(now + Duration::from_millis(1));
        self.outbox.expire(now);

        let mut hub = self.handle.hub_mut();
        hub.counters.dropped = self.outbox.dropped;
        hub.recheck_calls();
        hub.abort_abandoned(None);
        let members = first.raft.membership().member_configs().iter();
        hub.members = members
            .filter(|it| it.role != MemberRole::Absent)
            .map(|it| it.member)
            .collect();

        if !first.is_leader() || self.is_planner_paused {
            hub.planner_since = None;
        } else if hub.planner_since.is_none() {
            hub.planner_since = Some(now);
        }

        for (shard, group) in &mut self.groups {
            group.bytes = group.replica.as_deref().unwrap_or(first).state.data_bytes();
            if let Some(replica) = group.replica.as_mut().filter(|it| it.is_leader()) {
                let others = replica
                    .raft
                    .peers()
                    .filter_map(|it| hub.node_report(it.member.node.0));
                group.quota = others
                    .map(|it| group.bytes.saturating_add(it.free_bytes))
                    .min()
                    .unwrap_or(u64::MAX);
                hub.reconcile(
                    *shard,
                    &mut replica.raft,
                    first.raft.leader_node().is_none(),
                );
            }
        }
        drop(hub);

        if must_report || now >= self.reported + REPORT_PERIOD {
            self.report(now, first);
        }
        self.clean_up(tick, first);

        if !self.tasks.contains(self.control_task) && first.state.directory().is_some() {
            let handle = self.handle.clone();
            self.control_task = self.spawn(async move {
                if handle.view().registration.is_some() {
                    handle.run_planner().await;
                } else if let Ok(ShardResponse::Welcome { boot, version }) =
                    handle.call(FIRST_SHARD, &ShardOperation::Hello).await
                {
                    handle.hub_mut().registration = Some((boot, version));
                }
            });
        }
    }

    fn report(&mut self, now: Instant, first: &Replica) {
        let millis = now.since(self.reported).as_millis();
        self.reported = now;
        let mut led = Vec::new();
        let mut stopped = Vec::new();
        for (&shard, group) in &mut self.groups {
            let replica = group.replica.as_deref().unwrap_or(first);
            let raft = &replica.raft;
            let count = raft.applied_index() + group.calls.reads_served;
            // Compute the request rate as a moving average over about a second. Entries applied as a follower are
            // excluded.
            let new = group.last_count.map_or(0, |before| count - before);
            group.rate = (group.rate + new) * 1000 / (1000 + millis);
            group.last_count = replica.is_leader().then_some(count);

            if replica.error.is_some() {
                stopped.push(shard);
            }
            if replica.is_leader() {
                let is_stable =
                    raft.has_stable_membership() && raft.membership().contains(raft.local_member());
                let voters = if is_stable {
                    raft.membership().voters().map(|it| it.identity).collect()
                } else {
                    Vec::new()
                };
                led.push(ShardReport {
                    shard,
                    term: raft.term(),
                    keys: replica.state.key_count() as u64,
                    bytes: group.bytes,
                    rate: group.rate,
                    voters,
                });
            }
        }

        let mut hub = self.handle.hub_mut();
        let report = NodeReport {
            address: self.address,
            version: hub.directory.version,
            free_bytes: self
                .config
                .quota
                .saturating_sub(self.groups.values().map(|it| it.bytes).sum()),
            // The replicas' logs may together use three times the first shard's log budget. That memory is free because
            // a split store cannot restore a backup.
            replicas_max: 3 * self.config.settings.log_bytes_min / LOG_BYTES_MIN,
            led,
            stopped,
        };

        // A removed node may still lead shards, and has to find out that its directory is stale.
        let known = hub.reports.keys().copied();
        let reporting = known.filter(|node| hub.node_report(*node).is_some());
        let mut nodes: SortedSet<_> = hub.nodes().chain(reporting).collect();
        nodes.remove(&self.config.me.node.0);
        for node in nodes {
            self.outbox.send(node, ShardMessage::Report(report.clone()));
        }
        hub.on_report(self.config.me.node.0, report);
    }

    /// On a leader, resolves abandoned transactions, deletes expired keys, and replicates settings and reads.
    fn clean_up(&mut self, tick: ShardTick, first: &Replica) {
        let now = tick.now;
        let before = core::mem::take(&mut self.unfinished);
        for (&shard, group) in &self.groups {
            let replica = group.replica.as_deref().unwrap_or(first);
            if !replica.is_leader() {
                continue;
            }
            let Some(transactions) = replica.state.transactions() else {
                continue;
            };

            let mut is_due = |id| {
                let since = before.get(&(shard, id)).copied().unwrap_or(now);
                let is_due = now >= since + COORDINATOR_TIMEOUT;
                self.unfinished
                    .insert((shard, id), if is_due { now } else { since });
                is_due
            };

            for (id, (primary, _)) in &transactions.prepared {
                if is_due(*id) {
                    let task = self.handle.clone().resolve_prepared(shard, *id, *primary);
                    self.tasks.spawn(Box::pin(task));
                }
            }
            for (id, others) in &transactions.committed {
                if is_due(*id) {
                    let task = self
                        .handle
                        .clone()
                        .finish_commit(shard, *id, others.clone());
                    self.tasks.spawn(Box::pin(task));
                }
            }

            if shard == FIRST_SHARD {
                continue;
            }
            let state = &replica.state;
            let is_expiry_due = state.next_expiry().is_some_and(|at| at <= tick.now_ms);
            let entries = [
                is_expiry_due.then(entry::expiry_entry),
                state.config_entry(&first.state),
                state.take_touch_entry(),
            ];
            for entry in entries.iter().flatten() {
                let handle = self.handle.clone();
                let work = ShardWork::from_entry(entry);
                self.tasks.spawn(Box::pin(async move {
                    drop(handle.call(shard, &ShardOperation::Run(work)).await)
                }));
            }
        }
    }
}

impl ShardHub {
    /// Moves a shard that this node leads one step towards the members and leader listed in the directory. If Raft
    /// rejects the step, it is retried later.
    fn reconcile(&self, shard: ShardId, raft: &mut Raft, is_isolated: bool) {
        let directory = &self.directory;
        let members = raft.membership().member_configs();

        // Another node has a newer directory, so a step by this one might undo a later change.
        if self
            .reports
            .values()
            .any(|(_, report)| report.version > directory.version)
        {
            if is_isolated {
                let _ = raft.transfer_leadership(self.now, None);
            }
            return;
        }

        let knows_all = members
            .iter()
            .all(|it| it.member.identity <= directory.last_replica_id.into());
        if !knows_all {
            return;
        }
        let Some(placement) = directory.shards.get(&shard) else {
            return;
        };

        let wanted = || placement.staying_replicas().map(member_of);
        let added = wanted()
            .find(|it| !raft.membership().contains(*it))
            .map(MembershipChange::Add);
        let promoted = wanted()
            .find(|it| !raft.membership().is_voter(*it))
            .map(|it| MembershipChange::Promote(it.node));
        let removed = members
            .iter()
            .find(|it| wanted().all(|other| other != it.member))
            .map(|it| MembershipChange::Remove(it.member.node));

        let is_ready = raft.peers().any(|peer| {
            let is_responsive = peer
                .last_ack
                .is_some_and(|at| self.now < at + ELECTION_TIMEOUT);
            peer.member.node.0 == placement.leader
                && is_responsive
                && peer.matched + 64 >= raft.applied_index()
        });

        if let Some(change) = added.or(promoted).or(removed) {
            let _ = raft.change_membership(&[change]);
        } else if is_ready
            && self
                .node_report(placement.leader)
                .is_some_and(|it| it.version == directory.version && !it.stopped.contains(&shard))
        {
            let _ = raft.transfer_leadership(self.now, Some(NodeId(placement.leader)));
        }
    }
}
