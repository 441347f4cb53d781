//! `cluster`: this node and the others.

use super::Cluster;
use super::echo::{ECHO_BYTES_LEAST, ECHO_PATIENCE};
use crate::subsystem::*;
use rayos_base::report::{Report, Value};
use rayos_base::time::Duration;
use rayos_peer::{CLUSTER_MESSAGE_BYTES_MAX, CLUSTER_PORT, PeerState};

const NODE: Word = Word::Number {
    least: 1,
    most: 254,
};

const BYTES: Word = Word::Number {
    least: ECHO_BYTES_LEAST as u64,
    most: CLUSTER_MESSAGE_BYTES_MAX as u64,
};

pub const ROWS: Rows = &[command(
    Group::Cluster,
    "cluster",
    "show the nodes of the cluster and the messages between them",
    "",
    &[
        action(
            "status",
            "show this node and what it ignored",
            &[],
            LOOK,
            look(status),
        ),
        action(
            "peers",
            "show the other nodes with their round trips and messages",
            &[],
            LOOK,
            look(peers),
        ),
        action(
            "ping",
            "send a message to a node and measure the round trip",
            &[required("NODE", NODE), optional("BYTES", BYTES)],
            NET,
            change(ping),
        ),
    ],
)];

fn status(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let cluster = around.get::<Cluster>();
    let mut fields = report.fields("cluster");
    let Some(transport) = cluster.transport() else {
        let advice = "none; boot with node=NUMBER cluster-key=SECRET, or see raft join";
        fields.text("node", advice);
        return Ok(());
    };
    let joined = cluster
        .peers()
        .filter(|peer| peer.state == PeerState::Joined);
    let counters = transport.counters();
    fields
        .value("node", transport.node())
        .value("port", u32::from(CLUSTER_PORT))
        .value("peers_joined", joined.count())
        .value("peers_known", cluster.peers().count())
        .count("handshakes", counters.handshakes)
        .count("handshakes_refused", counters.handshakes_refused)
        .count("admitted_with_token", counters.admitted)
        .count("tokens_refused", counters.tokens_refused);
    report
        .fields("ignored datagrams")
        .count("other_key", counters.other_key)
        .count("other_version", counters.other_version)
        .count("foreign", counters.foreign)
        .count("late", counters.late)
        .count("replayed", counters.replayed)
        .count("damaged", counters.damaged)
        .count("unknown", counters.unknown);
    Ok(())
}

const COLUMNS: &[&str] = &[
    "node",
    "address",
    "state",
    "round_trip_ns",
    "sent",
    "sent_bytes",
    "received",
    "received_bytes",
    "resent",
    "expired",
    "refused",
];

fn peers(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("peers", COLUMNS);
    for peer in around.get::<Cluster>().peers() {
        let counters = &peer.counters;
        table.row(&[
            peer.node.into(),
            Value::Format(format_args!("{}", peer.address.address)),
            peer.state.name().into(),
            peer.round_trip.map_or(Value::Unknown, Value::from),
            counters.sent.into(),
            counters.sent_bytes.into(),
            counters.received.into(),
            counters.received_bytes.into(),
            peer.resent.into(),
            peer.expired.into(),
            counters.refused.into(),
        ]);
    }
    Ok(())
}

fn ping(call: &Call<'_>, _: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let node = call.number(0).unwrap_or_default() as u8;
    let bytes = call.number(1).unwrap_or(64) as usize;
    let limit = ECHO_PATIENCE.plus(Duration::from_secs(1));
    Ok(Then::wait(limit, async move |mut cx| {
        let answer = cx.ask(|around, reply| {
            let now = around.now();
            around.get_mut::<Cluster>().ping(now, (node, bytes), reply)
        });
        let Some(round_trip) = answer.await? else {
            return Err(Failure::new(format_args!("node {node} did not answer")));
        };
        cx.show(|report| {
            let mut fields = report.fields("ping");
            fields.value("node", node).value("sent_bytes", bytes);
            fields.value("round_trip_ns", round_trip);
        });
        Ok(())
    }))
}
