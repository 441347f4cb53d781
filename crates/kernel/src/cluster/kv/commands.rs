//! `raft`: who leads, who has what, and who belongs to it.

use super::Database;
use super::orders::{Order, PATIENCE};
use super::overview::answers;
use crate::subsystem::*;
use rayos_base::report::{Report, Value};
use rayos_base::time::Duration;
use rayos_raft::{FlowView, NodeId, Part, Reason, RoleView};
use rayos_redis::sharding::{FIRST, ShardId};

const NODE: Word = Word::Number {
    least: 1,
    most: 254,
};
const ENTRY: Word = Word::Number {
    least: 1,
    most: u64::MAX,
};
const SHARD: Word = Word::Number {
    least: 0,
    most: ShardId::MAX as u64,
};

pub const ROWS: Rows = &[command(
    Group::Cluster,
    "raft",
    "show and change how the nodes agree on the replicated data",
    "",
    &[
        action("status", "show this node's part", &[], LOOK, look(status)),
        action(
            "nodes",
            "show the members, and what each of them has",
            &[],
            LOOK,
            look(nodes),
        ),
        action(
            "elections",
            "show the latest elections, why they began and how long they took",
            &[],
            LOOK,
            look(elections),
        ),
        action(
            "snapshots",
            "show the latest snapshot of the data, and the nodes that are being sent one",
            &[],
            LOOK,
            look(snapshots),
        ),
        action(
            "clocks",
            "show how far each voter's wall clock is from the store's clock",
            &[],
            LOOK,
            look(clocks),
        ),
        action(
            "found",
            "start a new cluster on this node, whose disk must be empty",
            &[],
            ADMINISTER,
            change(found),
        ),
        action(
            "transfer",
            "hand leadership to another node",
            &[optional("NODE", NODE)],
            ADMINISTER,
            change(transfer),
        ),
        action(
            "remove",
            "remove a node from the cluster; it comes back with an empty disk",
            &[required("NODE", NODE)],
            ADMINISTER,
            change(remove),
        ),
        action(
            "skip",
            "discard, on all nodes, an entry that has crashed this leader twice",
            &[required("ENTRY", ENTRY), optional("SHARD", SHARD)],
            ADMINISTER,
            change(skip),
        ),
    ],
)];

fn status(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let running = match around.get::<Database>().running() {
        Ok(running) => running,
        Err(reason) => {
            report.text("").line(format_args!("{}", reason.text));
            return Ok(());
        }
    };
    let replica = &running.replica;
    let view = replica.raft.view();
    let mut fields = report.fields("raft");
    fields.value("node", view.me.node.0);
    match view.leader {
        Some(leader) => fields.value("leader", leader.0),
        None if replica.raft.is_empty() => fields.text(
            "leader",
            "none; this node has no cluster yet, see raft found",
        ),
        None if view.role == RoleView::Removed => fields.text(
            "leader",
            "none; this node was removed from the cluster; to join again, it needs a newly formatted disk",
        ),
        None => fields.text("leader", "none"),
    };
    fields
        .text("role", role(view.role))
        .value("term", view.term)
        .value("last_entry", view.last.index)
        .value("stored", view.stored)
        .value("committed", view.commit)
        .value("executed", view.applied)
        .value("log_bytes", view.bytes);
    if let Some(error) = &replica.error {
        fields.value("problem", Value::Format(format_args!("{error}")));
    }
    let mut fields = report.fields("snapshot");
    if let Some(snapshot) = view.snapshot {
        fields.value("through", snapshot.at.index);
        fields.value("size_bytes", snapshot.bytes);
    }
    if let Some((done, all)) = view.snapshot_under_way {
        fields.value("parts_done", done).value("parts", all);
    }
    fields.value("data_bytes", replica.state.bytes());
    fields.value("data_limit_bytes", running.founding.quota());
    let counters = view.counters;
    report
        .fields("refused messages")
        .count("unreadable", counters.unreadable + running.unreadable)
        .count("misdirected", counters.misdirected)
        .count("violations", counters.violations)
        .count("full", counters.full)
        .count("replies_dropped", counters.replies_dropped);
    Ok(())
}

const fn role(role: RoleView) -> &'static str {
    match role {
        RoleView::Removed => "removed",
        RoleView::Learner => "learner",
        RoleView::Follower => "follower",
        RoleView::Candidate => "candidate",
        RoleView::Leader => "leader",
    }
}

const COLUMNS: &[&str] = &[
    "node",
    "part",
    "state",
    "has",
    "next",
    "in_flight_bytes",
    "round_trip_ns",
    "heard_ns",
];

fn nodes(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("members", COLUMNS);
    let Ok(running) = around.get::<Database>().running() else {
        return Ok(());
    };
    let raft = &running.replica.raft;
    let (leader, (at, peers)) = (raft.leader_node(), running.peers(around.now()));
    for seat in raft.members().seats() {
        let node = seat.member.node;
        let peer = peers.iter().find(|peer| peer.member == seat.member);
        let number = |number: Option<u64>| number.map_or(Value::Unknown, Value::from);
        let mut row = |state: Value<'_>| {
            table.row(&[
                node.0.into(),
                part(seat.now).into(),
                state,
                number(peer.map(|peer| peer.matched)),
                number(peer.map(|peer| peer.next)),
                number(peer.map(|peer| peer.bytes_in_flight)),
                peer.and_then(|peer| peer.round_trip)
                    .map_or(Value::Unknown, Value::from),
                peer.and_then(|peer| peer.heard)
                    .map_or(Value::Unknown, |heard| at.since(heard).into()),
            ]);
        };
        match peer.map(|peer| peer.flow) {
            _ if leader == Some(node) => row("leads".into()),
            Some(_) if peer.is_some_and(|peer| !answers(peer, at)) => row("not answering".into()),
            None => row(Value::Unknown),
            Some(FlowView::Probe) => row("not answering".into()),
            Some(FlowView::Stream) => row("follows".into()),
            Some(FlowView::Snapshot(done, all)) => {
                row(Value::Format(format_args!(
                    "gets a snapshot: {done} of {all}"
                )));
            }
        }
    }
    if peers.is_empty() && raft.members().seats().len() > 1 {
        let reason = "no leader has told yet what the members have";
        report.text("").line(reason);
    }
    Ok(())
}

const fn part(part: Part) -> &'static str {
    match part {
        Part::Absent => "leaves",
        Part::Learner => "learner",
        Part::Voter => "voter",
    }
}

fn elections(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table(
        "elections",
        &["term", "leader", "ago_ns", "took_ns", "reason"],
    );
    let Ok(running) = around.get::<Database>().running() else {
        return Ok(());
    };
    for election in running.replica.raft.elections().iter() {
        table.row(&[
            election.term.into(),
            election.leader.0.into(),
            around.now().since(election.began).into(),
            election.took.into(),
            reason(election.reason).into(),
        ]);
    }
    Ok(())
}

const fn reason(reason: Reason) -> &'static str {
    match reason {
        Reason::Silence => "no leader was heard",
        Reason::Asked => "another node asked for a vote",
        Reason::Handover => "the leader gave the lead away",
        Reason::NoMajority => "no majority answered the leader",
        Reason::Removed => "the leader was removed",
        Reason::Surprise => "a later leader was heard",
    }
}

fn snapshots(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let mut fields = report.fields("latest");
    let Ok(running) = around.get::<Database>().running() else {
        return Ok(());
    };
    let (now, view) = (around.now(), running.replica.raft.view());
    if let Some(snapshot) = view.snapshot {
        let (at, took) = snapshot.finished.unzip();
        let ago = at.map(|at| now.since(at));
        fields
            .value("through", snapshot.at.index)
            .value("size_bytes", snapshot.bytes)
            .value("ago_ns", ago.map_or(Value::Unknown, Value::from))
            .value("took_ns", took.map_or(Value::Unknown, Value::from));
    }
    if let Some((done, all)) = view.snapshot_under_way {
        fields
            .value("next_parts_done", done)
            .value("next_parts", all);
    }
    let mut table = report.table("sending", &["node", "parts_sent", "parts"]);
    let (_, peers) = running.peers(now);
    for peer in peers {
        if let FlowView::Snapshot(done, all) = peer.flow {
            table.row(&[peer.member.node.0.into(), done.into(), all.into()]);
        }
    }
    Ok(())
}

fn clocks(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("clocks", &["node", "skew_ns", "direction"]);
    let Ok(running) = around.get::<Database>().running() else {
        return Ok(());
    };
    for voter in running.replica.raft.members().voters() {
        let skew_ms = running.clock.skew_ms(voter.node);
        let direction = skew_ms.map(|skew| match skew {
            ..0 => "behind",
            0 => "none",
            1.. => "ahead",
        });
        let skew = skew_ms.map(|skew| Duration::from_millis(skew.unsigned_abs()));
        table.row(&[voter.node.0.into(), skew.into(), direction.into()]);
    }
    Ok(())
}

fn found(_: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let raft = &mut around.get_mut::<Database>().running_mut()?.replica.raft;
    raft.found(&[raft.me()])?;
    report
        .text("")
        .line("started a cluster; nodes with empty disks join automatically");
    Ok(Then::Done)
}

/// On a slow network, a leader gives up after that.
const HANDOVER_MAX: Duration = Duration::from_secs(7);
const ORDER_MAX: Duration = PATIENCE.plus(Duration::from_secs(1));

fn transfer(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let to = call.number(0).map(|node| NodeId(node as u8));
    let term = around.get::<Database>().running()?.replica.raft.term();
    let successor = move |around: &Around| {
        let raft = &around.get::<Database>().running().ok()?.replica.raft;
        raft.leader_node().filter(|_| raft.term() > term)
    };
    Ok(Then::wait(ORDER_MAX, async move |mut cx| {
        carry_out(&mut cx, Order::Transfer(to)).await?;
        let until = cx.with(|around, _| around.now() + HANDOVER_MAX);
        cx.until(|around| around.now() >= until || successor(around).is_some())
            .await;
        let leader = cx.with(|around, _| successor(around));
        let leader = leader.ok_or("no other node has taken over; see raft nodes")?;
        cx.say(format_args!("node {leader} leads now"));
        Ok(())
    }))
}

fn remove(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let node = NodeId(call.number(0).unwrap_or_default() as u8);
    Ok(Then::wait(ORDER_MAX, async move |mut cx| {
        carry_out(&mut cx, Order::Remove(node)).await?;
        cx.say(format_args!("the node is being removed; see raft nodes"));
        Ok(())
    }))
}

fn skip(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let index = call.number(0).unwrap_or_default();
    let running = around.get_mut::<Database>().running_mut()?;
    let replica = match call.number(1).map_or(FIRST, |shard| shard as ShardId) {
        FIRST => Some(&mut running.replica),
        shard => running
            .sharding
            .shards
            .as_mut()
            .and_then(|it| it.replica_mut(shard)),
    };
    let replica = replica.ok_or("this node has no replica of that shard; see shard list")?;
    replica.propose_skip(index)?;
    report
        .text("")
        .line(format_args!("proposed to skip entry {index}; see status"));
    Ok(Then::Done)
}

/// Has the leader begin with it.
async fn carry_out(cx: &mut Cx, order: Order) -> Result<(), Failure> {
    let outcome = cx.ask(|around, reply| {
        let now = around.now();
        around.get_mut::<Database>().order(now, order, reply)
    });
    Ok(outcome.await??)
}
