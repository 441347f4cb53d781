//! The `cluster` command: status of this node and its peers.

use super::echo::{ECHO_BYTES_MIN, ECHO_TIMEOUT};
use super::{Cluster, Lookup};
use crate::subsystem::*;
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_transport::{CLUSTER_MESSAGE_BYTES_MAX, CLUSTER_PORT};

const NODE: ArgumentKind = ArgumentKind::Number { min: 1, max: 254 };

const SIZE: Argument = optional(
    "BYTES",
    ArgumentKind::Number {
        min: ECHO_BYTES_MIN as u64,
        max: CLUSTER_MESSAGE_BYTES_MAX as u64,
    },
)
.named("--size");

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "cluster",
    actions! {
        "status" [] "show this node and what it ignored", READ_ONLY, read_only(status);
        "peers" [] "show the other nodes with their round trips and messages", READ_ONLY, read_only(peers);
        "ping" [required("NODE", NODE), SIZE] "send a message to a node and measure the round trip",
            NET, mutating(ping);
    },
)];

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let cluster = cx.get::<Cluster>();
    let mut fields = report.fields("cluster");
    let Some(transport) = cluster.transport() else {
        let advice = if cluster.admission_code().is_some() {
            "none; run cluster create, or see cluster code"
        } else if cluster.is_on_standby() {
            "1, alone; add a node with cluster admit"
        } else {
            "none; boot with node=NUMBER cluster-key=SECRET, or see cluster join"
        };
        fields.text("node", advice);
        return Ok(());
    };

    let counters = transport.counters();
    fields
        .value("node", transport.node())
        .value("port", u32::from(CLUSTER_PORT))
        .value("peers_joined", cluster.joined_nodes().len())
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

const COLUMNS: &[&str] = columns![
    node address state round_trip_ns sent sent_bytes received received_bytes resent expired refused
];

fn peers(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("peers", COLUMNS);
    for peer in cx.get::<Cluster>().peers() {
        let counters = &peer.counters;
        table.row(cells! {
            peer.node, format_args!("{}", peer.address.address), peer.state.name(), peer.round_trip,
            counters.sent, counters.sent_bytes, counters.received, counters.received_bytes,
            peer.resent, peer.expired, counters.refused
        });
    }
    Ok(())
}

fn ping(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let node = call.number(0).unwrap_or_default() as u8;
    let bytes = call.number(SIZE).unwrap_or(64) as usize;
    let limit = ECHO_TIMEOUT.saturating_add(Duration::from_secs(1));
    Ok(CommandOutcome::wait(limit, async move |mut cx| {
        let answer = cx.request(|kernel, reply| {
            let now = kernel.now();
            kernel.get_mut::<Cluster>().ping(now, node, bytes, reply)
        });
        let Some(round_trip) = answer.await? else {
            return Err(format_args!("node {node} did not answer").into());
        };
        cx.with_report(|report| {
            let mut fields = report.fields("ping");
            fields.value("node", node).value("sent_bytes", bytes);
            fields.value("round_trip_ns", round_trip);
        });
        Ok(())
    }))
}
