//! The store's part of a rescue: this node becomes every shard's only voter.
//!
//! Invariant: each step can be repeated, from any point at which the power was cut.

use super::running::RunningStore;
use super::{Database, Lookup, TableUpdate, update};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use alloc::vec::Vec;
use rayos_base::crc32c;
use rayos_base::log::Level;
use rayos_base::sort::IndirectSort;
use rayos_base::time::{Duration, Instant};
use rayos_raft::{LogPosition, RaftRole};
use rayos_redis::sharding::{
    BLOCK_COUNT, FIRST_SHARD, ShardDirectory, ShardId, ShardOperation, ShardReplica, ShardResponse,
    SlotTransfer,
};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// What this node has of the store.
pub(crate) struct SurvivingStore {
    pub last_entry: LogPosition,
    /// `None` if the log has not been applied, because there has been no leader since the boot.
    pub missing_shard_count: Option<usize>,
    /// Changes with the disk and with its log, so that a confirmation is good for one outage of one node.
    pub confirmation_code: u32,
}

impl Database {
    /// Fails if the store needs no rescue, or this node cannot carry one out.
    pub(crate) fn survivor(&self) -> Result<SurvivingStore, Failure> {
        let running = self.running()?;
        let raft = &running.replica.raft;
        let status = raft.status();
        if raft.is_log_empty() {
            return Err("this node has no data of a cluster; see raft status".into());
        }
        if self.has_leader() || raft.membership().has_majority(|it| it == status.me) {
            return Err("the cluster has a quorum and needs no rescue; see cluster nodes".into());
        }
        if status.role == RaftRole::Removed {
            return Err(
                "this node was removed from a cluster that still runs; see raft status".into(),
            );
        }
        if !self.is_running() {
            return Err(
                "this node's copy of the store is loading or damaged; see raft status".into(),
            );
        }
        let has_seen_leader = raft.elections().iter().next().is_some();
        let numbers = [status.me.identity, status.last.term, status.last.index];
        Ok(SurvivingStore {
            last_entry: status.last,
            missing_shard_count: has_seen_leader.then(|| running.missing_shard_count()),
            confirmation_code: crc32c::extend(0, &numbers.map(u64::to_le_bytes).concat()),
        })
    }
}

impl RunningStore {
    fn missing_shard_count(&self) -> usize {
        let directory = self.replica.state.directory();
        let all = directory.map_or(1, |it| it.shards.len());
        let present = self.replicas().filter(|(_, it)| !it.raft.is_log_empty());
        all.saturating_sub(present.count())
    }
}

fn running(cx: &mut KernelContext) -> Result<&mut RunningStore, Failure> {
    cx.get_mut::<Database>().running_mut()
}

/// Makes this node the only voter of all shards. Those that it lacks start empty.
pub(crate) async fn rescue_store(task: &mut TaskContext) -> Result<(), Failure> {
    force(task, |store, now| store.replica.raft.force_sole_voter(now)).await?;
    update(task, TableUpdate::default()).await?;
    let Some(mut directory) = task.with(|cx, _| place_shards_here(cx))? else {
        return Ok(());
    };
    publish(task, &mut directory).await?;
    let version = directory.version;
    force(task, |store, now| {
        store
            .sharding
            .get_or_start()
            .force_sole_voters(now, version)
    })
    .await?;
    assign_blocks(task, directory).await
}

async fn force(
    task: &mut TaskContext,
    attempt: impl Fn(&mut RunningStore, Instant) -> bool,
) -> Result<(), Failure> {
    let deadline = task.with(|cx, _| cx.now() + START_TIMEOUT);
    let forced = task.retry(POLL_INTERVAL, deadline, |cx| {
        let now = cx.now();
        if !attempt(running(cx)?, now) {
            return Err(Failure::from("the store's replicas have not started"));
        }
        Ok(())
    });
    forced.await
}

/// Returns the directory with all shards on this node only, or `None` if the store is not split.
fn place_shards_here(cx: &mut KernelContext) -> Result<Option<ShardDirectory>, Failure> {
    let store = running(cx)?;
    let me = store.replica.raft.local_member();
    let directory = store.replica.state.directory().filter(|it| it.is_split());
    let Some(mut directory) = directory.cloned() else {
        return Ok(None);
    };

    let mut lost = Vec::new();
    for (shard, placement) in directory.shards.iter_mut().skip(1) {
        let mut replica = ShardReplica {
            id: directory.last_replica_id + 1,
            node: me.node.0,
            disk: me.identity,
            is_leaving: false,
        };
        if let Some(own) = store.sharding.get_or_start().own_replica(placement) {
            replica.id = own.id;
        } else {
            directory.last_replica_id = replica.id;
            lost.push(*shard);
        }
        placement.replicas = [replica].into();
        placement.leader = replica.node;
    }

    // The goal stays, so the planner begins the transfer anew.
    directory.transfer = None;
    for shard in lost {
        let text = format_args!("shard {shard} of the store is lost, and starts empty");
        cx.write_log(Level::Warn, "rescue", text);
    }
    Ok(Some(directory))
}

/// Gives each block of slots exactly one owner.
///
/// Each shard has its own log, so this node's replicas may have seen different parts of a transfer. A block goes to the
/// shard that has claimed it last, because that one has its keys, and otherwise to its owner in the directory.
async fn assign_blocks(
    task: &mut TaskContext,
    mut directory: ShardDirectory,
) -> Result<(), Failure> {
    let shards = Vec::from_iter(directory.shards.keys().copied());
    let mut claims = Vec::new();
    for &shard in &shards {
        // The answer proves that the replica has applied its whole log.
        call(task, shard, ShardOperation::Hello).await?;
        let claim = task.with(|cx, _| {
            cx.get_mut::<Database>()
                .replica_mut(shard)?
                .state
                .ownership()
        });
        let (epoch, blocks) = claim.ok_or("the store has stopped")?;
        claims.push((epoch, shard, blocks));
    }

    claims.sort_indirect_by_key(|&(epoch, ..)| epoch);
    let mut owners = directory.owners.clone();
    for (epoch, shard, blocks) in claims {
        for block in blocks.iter() {
            owners[block] = shard;
        }
        // Transfers are numbered by the directory's version, and a shard ignores those up to its epoch.
        while directory.version <= epoch {
            publish(task, &mut directory).await?;
        }
    }

    for shard in shards {
        let foreign = SlotTransfer {
            number: directory.version,
            from: shard,
            to: shard,
            blocks: (0..BLOCK_COUNT).filter(|it| owners[*it] != shard).collect(),
        };
        let own = SlotTransfer {
            number: foreign.number + 1,
            blocks: (0..BLOCK_COUNT).filter(|it| owners[*it] == shard).collect(),
            ..foreign
        };
        call(task, shard, ShardOperation::Freeze(foreign)).await?;
        call(task, shard, ShardOperation::Release(foreign)).await?;
        call(task, shard, ShardOperation::Adopt(own)).await?;
        directory.shards.entry(shard).or_default().epoch = own.number;
    }

    directory.owners = owners;
    publish(task, &mut directory).await
}

async fn publish(task: &mut TaskContext, directory: &mut ShardDirectory) -> Result<(), Failure> {
    directory.version += 1;
    call(
        task,
        FIRST_SHARD,
        ShardOperation::Publish(directory.clone()),
    )
    .await
}

async fn call(
    task: &mut TaskContext,
    shard: ShardId,
    operation: ShardOperation,
) -> Result<(), Failure> {
    let response = task.request(|cx, reply| {
        let shards = running(cx)?.sharding.get_or_start();
        shards.query(shard, operation, reply);
        Ok::<_, Failure>(())
    });
    match response.await? {
        Ok(ShardResponse::Done | ShardResponse::Welcome { .. }) => Ok(()),
        _ => Err(Failure::new(format_args!("shard {shard} is not ready"))),
    }
}
