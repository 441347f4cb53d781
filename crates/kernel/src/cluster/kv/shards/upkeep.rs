//! What a node does unasked: follow the directory, report, and clean up.

use super::group::{ELECTION_TIMEOUT, Group, LOG_BYTES_MIN, on_beat};
use super::{Hub, Message, Moment, NodeReport, Replica, ShardReport, Shards};
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::pin::Pin;
use rayos_base::time::{Duration, Instant};
use rayos_raft::{Change, Member, NodeId, Part, Raft, Recovery, Settings, Start};
use rayos_redis::entry;
use rayos_redis::sharding::{Answer, Blob, FIRST, Operation, Placement, Seat, ShardId, Work};
use rayos_redis::state::State;

const REPORT_PERIOD: Duration = Duration::from_millis(300);
/// A coordinator that takes longer is presumed dead. If it is not, its transaction begins again.
const COORDINATOR_PATIENCE: Duration = Duration::from_secs(1);

fn member_of(seat: &Seat) -> Member {
    Member {
        node: NodeId(seat.node),
        identity: seat.number.into(),
    }
}

impl Shards {
    /// Starts and deletes replicas.
    pub(super) fn follow_directory(&mut self, moment: Moment, first: &Replica) {
        let Some(directory) = first
            .state
            .directory()
            .filter(|it| it.version != self.seated)
        else {
            return;
        };
        if directory.version != self.view().directory.version {
            let mut hub = self.link.hub();
            (hub.directory, hub.changed) = (Rc::new(directory.clone()), moment.now);
        }
        if self
            .view()
            .welcome
            .is_none_or(|(_, version)| directory.version < version)
        {
            return;
        }
        self.seated = directory.version;
        let me = self.setup.me;
        let own = |shard: &ShardId| {
            let mut seats = directory.shards.get(shard)?.seats.iter();
            seats
                .find(|it| (it.node, it.disk) == (me.node.0, me.identity))
                .map(|it| it.number)
        };
        self.groups
            .retain(|shard, group| *shard == FIRST || own(shard) == Some(group.seat));
        self.unreadable
            .retain(|seat| directory.shards.keys().any(|it| own(it) == Some(*seat)));
        let mut recovered = self.recovered.take().unwrap_or_default();
        for (shard, placement) in &directory.shards {
            if let Some(seat) = own(shard)
                .filter(|it| !self.groups.contains_key(shard) && !self.unreadable.contains(it))
            {
                let group = self.start(moment, seat, placement, recovered.seats.remove(&seat));
                match group {
                    Some(group) => drop(self.groups.insert(*shard, group)),
                    None => self.unreadable.push(seat),
                }
            }
        }
        let share = self.setup.settings.log_bytes_max / (self.groups.len() - 1).max(1);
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
        moment: Moment,
        seat: u32,
        placement: &Placement,
        recovery: Option<Recovery>,
    ) -> Option<Group> {
        let needed_from = recovery
            .as_ref()
            .map_or(moment.durable.through(), Recovery::needed_from);
        let start = Start {
            node: self.setup.me.node,
            new_identity: seat.into(),
            seed: self.prng.next_u64(),
            settings: Settings {
                election_timeout: ELECTION_TIMEOUT,
                ..self.setup.settings
            },
        };
        let mut raft = Raft::new(
            recovery.unwrap_or_default(),
            start,
            moment.now,
            moment.durable,
        )
        .ok()?;
        let founders: Vec<_> = placement.founders.iter().map(member_of).collect();
        if founders.contains(&raft.me()) {
            // Refused if it has done so before.
            let _ = raft.found(&founders);
        }
        let mut replica = Box::new(Replica::new(raft, self.setup.crash_guard));
        replica.state = State::of_shard();
        Some(Group::new(seat, Some(replica), needed_from))
    }

    pub(super) fn tend(&mut self, moment: Moment, first: &Replica, has_news: bool) {
        let now = moment.now;
        self.tend_at = on_beat(now + Duration::from_millis(1));
        self.post.expire(now);
        let mut hub = self.link.hub();
        hub.counters.dropped = self.post.dropped;
        hub.review_calls();
        hub.abandon(None);
        let seats = first.raft.members().seats().iter();
        hub.members = seats
            .filter(|it| it.now != Part::Absent)
            .map(|it| it.member)
            .collect();
        hub.plans_since = hub.plans_since.or(Some(now)).filter(|_| first.is_leader());
        for (shard, group) in &mut self.groups {
            group.bytes = group.replica.as_deref().unwrap_or(first).state.bytes();
            if let Some(replica) = group.replica.as_mut().filter(|it| it.is_leader()) {
                let others = replica
                    .raft
                    .peers()
                    .filter_map(|it| hub.report(it.member.node.0));
                group.quota = others
                    .map(|it| group.bytes.saturating_add(it.room))
                    .min()
                    .unwrap_or(u64::MAX);
                hub.arrange(
                    *shard,
                    &mut replica.raft,
                    first.raft.leader_node().is_none(),
                );
            }
        }
        drop(hub);
        if has_news || now >= self.reported + REPORT_PERIOD {
            self.report(now, first);
        }
        self.clean_up(moment, first);
        if !self.tasks.contains_key(&self.duty) && first.state.directory().is_some() {
            let link = self.link.clone();
            self.duty = self.spawn(async move {
                if link.view().welcome.is_some() {
                    link.plan().await;
                } else if let Ok(Answer::Welcome { boot, version }) =
                    link.call(FIRST, &Operation::Hello).await
                {
                    link.hub().welcome = Some((boot, version));
                }
            });
        }
    }

    fn report(&mut self, now: Instant, first: &Replica) {
        let millis = now
            .since(core::mem::replace(&mut self.reported, now))
            .as_millis();
        let (mut led, mut stopped) = (Vec::new(), Vec::new());
        for (&shard, group) in &mut self.groups {
            let replica = group.replica.as_deref().unwrap_or(first);
            let raft = &replica.raft;
            let count = raft.applied() + group.service.reads_answered;
            // A moving average over about a second, without what a follower has caught up on.
            let new = group.counted.map_or(0, |before| count - before);
            group.rate = (group.rate + new) * 1000 / (1000 + millis);
            group.counted = replica.is_leader().then_some(count);
            stopped.extend(replica.error.map(|_| shard));
            if replica.is_leader() {
                let is_settled = raft.has_settled_members() && raft.members().has(raft.me());
                let voters = raft.members().voters().filter(|_| is_settled);
                led.push(ShardReport {
                    shard,
                    term: raft.term(),
                    keys: replica.state.keys() as u64,
                    bytes: group.bytes,
                    rate: group.rate,
                    voters: voters.map(|it| it.identity).collect(),
                });
            }
        }
        let mut hub = self.link.hub();
        let report = NodeReport {
            address: self.address,
            version: hub.directory.version,
            room: self
                .setup
                .quota
                .saturating_sub(self.groups.values().map(|it| it.bytes).sum()),
            // They may take three times the first shard's log. A split store restores no backup, and so has the room.
            replicas_max: 3 * self.setup.settings.log_bytes_max / LOG_BYTES_MIN,
            led,
            stopped,
        };
        // A node that was removed may still lead shards, and has to learn that its directory is old.
        let is_told = |node: &u8| {
            hub.report(*node).is_some() || hub.members.iter().any(|it| it.node.0 == *node)
        };
        let mut nodes: Vec<_> = hub
            .members
            .iter()
            .map(|it| it.node.0)
            .chain(hub.reports.keys().copied())
            .collect();
        nodes.sort_unstable();
        nodes.dedup();
        for node in nodes
            .into_iter()
            .filter(is_told)
            .filter(|it| *it != self.setup.me.node.0)
        {
            self.post.send(node, Message::Report(report.clone()));
        }
        hub.on_report(self.setup.me.node.0, report);
    }

    /// A leader deletes expired keys, and ends transactions that their coordinator has left.
    fn clean_up(&mut self, moment: Moment, first: &Replica) {
        let (now, before) = (moment.now, core::mem::take(&mut self.unfinished));
        let mut tasks: Vec<Pin<Box<dyn Future<Output = ()>>>> = Vec::new();
        for (&shard, group) in &self.groups {
            let replica = group.replica.as_deref().unwrap_or(first);
            let Some(transactions) = replica.state.transactions().filter(|_| replica.is_leader())
            else {
                continue;
            };
            let mut is_due = |id| {
                let since = before.get(&(shard, id)).copied().unwrap_or(now);
                let is_due = now >= since + COORDINATOR_PATIENCE;
                self.unfinished
                    .insert((shard, id), if is_due { now } else { since });
                is_due
            };
            for (id, (primary, _)) in transactions.prepared.iter().filter(|it| is_due(*it.0)) {
                tasks.push(Box::pin(self.link.clone().recover(shard, *id, *primary)));
            }
            for (id, others) in transactions.committed.iter().filter(|it| is_due(*it.0)) {
                tasks.push(Box::pin(self.link.clone().complete(
                    shard,
                    *id,
                    others.clone(),
                )));
            }
            if shard != FIRST
                && replica
                    .state
                    .next_expiry()
                    .is_some_and(|at| at <= moment.now_ms)
            {
                let (link, work) = (
                    self.link.clone(),
                    Work {
                        entry: Blob(entry::expire()),
                        ..Work::default()
                    },
                );
                tasks.push(Box::pin(async move {
                    drop(link.call(shard, &Operation::Run(work)).await)
                }));
            }
        }
        for task in tasks {
            self.spawn(task);
        }
    }
}

impl Hub {
    /// A leader takes one step towards the members and the leader that the directory names. Raft refuses what is too
    /// early, and the step is tried again.
    fn arrange(&self, shard: ShardId, raft: &mut Raft, is_cut_off: bool) {
        let (directory, members) = (&self.directory, raft.members().seats());
        if self
            .reports
            .values()
            .any(|it| it.1.version > directory.version)
        {
            if is_cut_off {
                let _ = raft.hand_over(self.now, None);
            }
            return;
        }
        let knows_all = members
            .iter()
            .all(|it| it.member.identity <= directory.newest_seat.into());
        let Some(placement) = directory.shards.get(&shard).filter(|_| knows_all) else {
            return;
        };
        let wanted = || placement.staying().map(member_of);
        let added = wanted()
            .find(|it| !raft.members().has(*it))
            .map(Change::Add);
        let promoted = wanted()
            .find(|it| !raft.members().is_voter(*it))
            .map(|it| Change::Promote(it.node));
        let removed = members
            .iter()
            .find(|it| wanted().all(|other| other != it.member));
        let is_ready = raft.peers().any(|peer| {
            let is_lively = peer
                .heard
                .is_some_and(|at| self.now < at + ELECTION_TIMEOUT);
            peer.member.node.0 == placement.leader
                && is_lively
                && peer.matched + 64 >= raft.applied()
        });
        if let Some(change) = added
            .or(promoted)
            .or(removed.map(|it| Change::Remove(it.member.node)))
        {
            let _ = raft.change(&[change]);
        } else if is_ready
            && self
                .report(placement.leader)
                .is_some_and(|it| it.version == directory.version && !it.stopped.contains(&shard))
        {
            let _ = raft.hand_over(self.now, Some(NodeId(placement.leader)));
        }
    }
}
