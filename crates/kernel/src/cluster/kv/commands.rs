//! The `raft` command: leadership, replication progress and membership.

use super::admin::{ADMIN_TIMEOUT, RaftAdminRequest};
use super::progress::is_responsive;
use super::{Database, Lookup};
use crate::subsystem::*;
use rayos_base::report::{Report, Value};
use rayos_base::time::Duration;
use rayos_raft::{NodeId, RaftRole, ReplicationState};
use rayos_redis::sharding::{FIRST_SHARD, ShardId};

const NODE: ArgumentKind = ArgumentKind::Number { min: 1, max: 254 };
const ENTRY: ArgumentKind = ArgumentKind::Number {
    min: 1,
    max: u64::MAX,
};
const SHARD: Argument = optional(
    "SHARD",
    ArgumentKind::Number {
        min: 0,
        max: ShardId::MAX as u64,
    },
)
.named("--shard");

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Cluster,
    "raft",
    "show and change how the nodes agree on the replicated data",
    "",
    actions! {
        "status" [] "show this node's part", READ_ONLY, read_only(status);
        "nodes" [] "show the members, and what each of them has", READ_ONLY, read_only(nodes);
        "elections" [] "show the latest elections, why they began and how long they took",
            READ_ONLY, read_only(elections);
        "snapshots" [] "show the latest snapshot of the data, and the nodes that are being sent one",
            READ_ONLY, read_only(snapshots);
        "clocks" [] "show how far each voter's wall clock is from the store's clock", READ_ONLY, read_only(clocks);
        "create" [] "start a new cluster on this node, whose disk must be empty", ADMINISTER, mutating(bootstrap);
        "transfer" [optional("NODE", NODE)] "hand leadership to another node", ADMINISTER, mutating(transfer);
        "skip" [required("ENTRY", ENTRY), SHARD]
            "discard, on all nodes, an entry that has crashed this leader twice", ADMINISTER, mutating(skip);
    },
).with_examples(&["raft nodes", "raft elections"])];

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let running = match cx.get::<Database>().running() {
        Ok(running) => running,
        Err(reason) => {
            report.text("").line(format_args!("{}", reason.text));
            return Ok(());
        }
    };

    let replica = &running.replica;
    let view = replica.raft.status();
    let mut fields = report.fields("raft");
    fields.value("node", view.me.node.0);
    match view.leader {
        Some(leader) => fields.value("leader", leader.0),
        None if replica.raft.is_log_empty() => fields.text(
            "leader",
            "none; this node has no cluster yet, see cluster create",
        ),
        None if view.role == RaftRole::Removed => fields.text(
            "leader",
            "none; this node was removed from the cluster; to join again, it needs a newly formatted disk",
        ),
        None => fields.text("leader", "none"),
    };

    fields
        .text("role", view.role.name())
        .value("term", view.term)
        .value("last_entry", view.last.index)
        .value("stored", view.stored)
        .value("committed", view.commit)
        .value("executed", view.applied)
        .value("log_bytes", view.bytes);
    if let Some(error) = &replica.error {
        fields.value("problem", Value::Format(format_args!("{error}")));
    }
    if let Some(load) = cx.get::<Database>().load() {
        fields.value("state", Value::Format(format_args!("{load}")));
    }

    let mut fields = report.fields("snapshot");
    if let Some(snapshot) = view.snapshot {
        fields.value("last_index", snapshot.at.index);
        fields.value("size_bytes", snapshot.bytes);
    }
    if let Some((done, all)) = view.snapshot_progress {
        fields.value("parts_done", done).value("parts", all);
    }
    if let Some(bytes) = replica.written_snapshot_bytes() {
        fields.value("writing_bytes", bytes);
    }
    if let Some(bytes) = replica.loaded_snapshot_bytes() {
        fields.value("loaded_bytes", bytes);
    }
    fields.value("data_bytes", replica.state.data_bytes());
    fields.value("data_limit_bytes", running.bootstrap.quota());

    let counters = view.counters;
    report
        .fields("refused messages")
        .count("unreadable", counters.unreadable + running.decode_errors)
        .count("misdirected", counters.misdirected)
        .count("violations", counters.violations)
        .count("full", counters.full)
        .count("replies_dropped", counters.replies_dropped);
    Ok(())
}

const COLUMNS: &[&str] = columns![node membership state match_index next_index in_flight_bytes round_trip_ns last_seen_ns];

fn nodes(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("members", COLUMNS);
    let Ok(running) = cx.get::<Database>().running() else {
        return Ok(());
    };

    let raft = &running.replica.raft;
    let leader = raft.leader_node();
    let (at, peers) = running.peer_progress(cx.now());
    for entry in raft.membership().member_configs() {
        let node = entry.member.node;
        let peer = peers.iter().find(|peer| peer.member == entry.member);
        let mut row = |state: Value<'_>| {
            table.row(cells! {
                node.0, entry.role.name(), state, peer.map(|peer| peer.matched),
                peer.map(|peer| peer.next), peer.map(|peer| peer.bytes_in_flight),
                peer.and_then(|peer| peer.round_trip),
                peer.and_then(|peer| peer.last_ack).map(|last_seen| at.since(last_seen))
            });
        };

        match peer.map(|peer| peer.state) {
            _ if leader == Some(node) => row("leads".into()),
            Some(_) if peer.is_some_and(|peer| !is_responsive(peer, at)) => {
                row("not answering".into())
            }
            None => row(Value::Unknown),
            Some(ReplicationState::Probe) => row("not answering".into()),
            Some(ReplicationState::Replicate) => row("follows".into()),
            Some(ReplicationState::Snapshot(done, all)) => {
                row(Value::Format(format_args!(
                    "gets a snapshot: {done} of {all}"
                )));
            }
        }
    }

    if peers.is_empty() && raft.membership().member_configs().len() > 1 {
        let reason = "no leader has told yet what the members have";
        report.text("").line(reason);
    }
    Ok(())
}

fn elections(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("elections", columns![term leader ago_ns took_ns reason]);
    let Ok(running) = cx.get::<Database>().running() else {
        return Ok(());
    };
    for election in running.replica.raft.elections().iter() {
        table.row(cells! {
            election.term, election.leader.0, cx.now().since(election.started_at),
            election.duration, election.reason.name()
        });
    }
    Ok(())
}

fn snapshots(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut fields = report.fields("latest");
    let Ok(running) = cx.get::<Database>().running() else {
        return Ok(());
    };
    let now = cx.now();
    let view = running.replica.raft.status();
    if let Some(snapshot) = view.snapshot {
        let (at, took) = snapshot.finished.unzip();
        let ago = at.map(|at| now.since(at));
        fields
            .value("last_index", snapshot.at.index)
            .value("size_bytes", snapshot.bytes)
            .value("ago_ns", ago)
            .value("took_ns", took);
    }
    if let Some((done, all)) = view.snapshot_progress {
        fields
            .value("next_parts_done", done)
            .value("next_parts", all);
    }
    let mut table = report.table("sending", columns![node parts_sent parts]);
    let (_, peers) = running.peer_progress(now);
    for peer in peers {
        if let ReplicationState::Snapshot(done, all) = peer.state {
            table.row(cells! { peer.member.node.0, done, all });
        }
    }
    Ok(())
}

fn clocks(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("clocks", columns![node skew_ns direction]);
    let Ok(running) = cx.get::<Database>().running() else {
        return Ok(());
    };
    for voter in running.replica.raft.membership().voters() {
        let skew_ms = running.clock.skew_ms(voter.node);
        let direction = skew_ms.map(|skew| match skew {
            ..0 => "behind",
            0 => "none",
            1.. => "ahead",
        });
        let skew = skew_ms.map(|skew| Duration::from_millis(skew.unsigned_abs()));
        table.row(cells! { voter.node.0, skew, direction });
    }
    Ok(())
}

fn bootstrap(_: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let running = cx.get_mut::<Database>().running_mut()?;
    let raft = &mut running.replica.raft;
    raft.bootstrap(&[raft.local_member()])?;
    let next = if cx.node_number().is_some() {
        "nodes with empty disks join automatically"
    } else {
        "add blank nodes with cluster admit"
    };
    report
        .text("")
        .line(format_args!("started a cluster; {next}"));
    Ok(CommandOutcome::Done)
}

/// How long to wait for a leadership transfer. By then, even a leader on a slow network has given up.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(7);
const COMMAND_TIMEOUT: Duration = ADMIN_TIMEOUT.saturating_add(Duration::from_secs(1));

fn transfer(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let to = call.number(0).map(|node| NodeId(node as u8));
    let term = kernel.get::<Database>().running()?.replica.raft.term();
    let successor = move |kernel: &KernelContext| {
        let raft = &kernel.get::<Database>().running().ok()?.replica.raft;
        if raft.term() <= term {
            return None;
        }
        raft.leader_node()
    };
    Ok(CommandOutcome::wait(
        COMMAND_TIMEOUT,
        async move |mut cx| {
            submit_admin(&mut cx, RaftAdminRequest::Transfer(to)).await?;
            let until = cx.with(|kernel, _| kernel.now() + TRANSFER_TIMEOUT);
            cx.wait_until(|kernel| kernel.now() >= until || successor(kernel).is_some())
                .await;
            let leader = cx.with(|kernel, _| successor(kernel));
            let leader = leader.ok_or("no other node has taken over; see raft nodes")?;
            if to.is_some_and(|it| it != leader) {
                return Err(
                    format_args!("node {leader} won the election instead; try again").into(),
                );
            }
            cx.print_line(format_args!("node {leader} is now the leader"));
            Ok(())
        },
    ))
}

/// Asks the leader to take a node out of the membership. The caller has moved the node's data away.
pub(crate) async fn remove_member(cx: &mut TaskContext, node: u8) -> Result<(), Failure> {
    submit_admin(cx, RaftAdminRequest::Remove(NodeId(node))).await
}

fn skip(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let index = call.number(0).unwrap_or_default();
    let running = cx.get_mut::<Database>().running_mut()?;
    let replica = match call
        .number(SHARD)
        .map_or(FIRST_SHARD, |shard| shard as ShardId)
    {
        FIRST_SHARD => Some(&mut running.replica),
        shard => running
            .sharding
            .shards
            .as_mut()
            .and_then(|it| it.replica_mut(shard)),
    };
    let replica = replica.ok_or("this node has no replica of that shard; see shard list")?;
    replica.propose_skip(index)?;
    report.text("").line(format_args!(
        "proposed to skip entry {index}; see status all"
    ));
    Ok(CommandOutcome::Done)
}

/// Sends `request` to the leader and waits until it is accepted.
async fn submit_admin(cx: &mut TaskContext, request: RaftAdminRequest) -> Result<(), Failure> {
    let outcome = cx.request(|kernel, reply| {
        let now = kernel.now();
        let running = kernel.get_mut::<Database>().running_mut()?;
        Ok::<_, Failure>(running.admin.add(now, request, reply)?)
    });
    Ok(outcome.await??)
}
