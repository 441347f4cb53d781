//! The `shard` command: splits the store and shows where its keys are.

use super::shards::{SHARDS_MAX, ShardAdminRequest, Shards};
use super::{Database, Lookup};
use crate::storage::Storage;
use crate::subsystem::*;
use alloc::format;
use alloc::vec::Vec;
use rayos_base::report::{Report, Value};
use rayos_base::time::Duration;
use rayos_redis::sharding::{FIRST_SHARD, SLOTS_PER_BLOCK, ShardId, slot_of};

const fn number(name: &'static str, min: u64, max: u64) -> Argument {
    required(name, ArgumentKind::Number { min, max })
}

const SHARD: Argument = number("SHARD", 0, ShardId::MAX as u64);
const COUNT: Argument = number("COUNT", 1, SHARDS_MAX as u64);
const INTO: Argument = number("INTO", 0, ShardId::MAX as u64);
const FROM: Argument = number("FROM", 1, 254);
const TO: Argument = number("TO", 1, 254);
/// How long the command waits for a change to complete. After a timeout, the change still continues.
const TIMEOUT: Duration = Duration::from_secs(120);

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Cluster,
    "shard",
    "spread the store over several Raft groups",
    "",
    actions! {
        "list" [] "list the shards with their nodes, size and load", READ_ONLY, read_only(list);
        "nodes" [] "show each node's replicas and free room", READ_ONLY, read_only(nodes);
        "status" [] "show settings, the running transfer and counters", READ_ONLY, read_only(status);
        "find" [required("KEY", ArgumentKind::Text)] "show the slot and the shard of a key", READ_ONLY, read_only(find);
        "resize" [COUNT] "spread the keys evenly over this many shards",
            ADMINISTER, mutating(|call, _, _| submit_admin(ShardAdminRequest::Resize(value(call, COUNT) as usize)));
        "split" [SHARD] "move half of a shard's slots to a new shard",
            ADMINISTER, mutating(|call, _, _| submit_admin(ShardAdminRequest::Split(value(call, SHARD))));
        "merge" [SHARD, INTO] "move all slots of a shard to another one",
            ADMINISTER, mutating(|call, _, _| {
                submit_admin(ShardAdminRequest::Merge { shard: value(call, SHARD), into: value(call, INTO) })
            });
        "move" [SHARD, FROM, TO] "move a replica from one node to another",
            ADMINISTER, mutating(|call, _, _| {
                let shard = value(call, SHARD);
                let from = value(call, FROM) as u8;
                let to = value(call, TO) as u8;
                submit_admin(ShardAdminRequest::Move { shard, from, to })
            });
        "balance" [number("RATE", 0, 100_000_000)]
            "split, merge and move by load, for RATE requests/s per shard; 0 turns it off",
            ADMINISTER, mutating(|call, _, _| {
                submit_admin(ShardAdminRequest::Balance(call.number(0).filter(|rate| *rate > 0)))
            });
        "redirect" [required("STATE", ArgumentKind::Keyword(&["on", "off"]))]
            "answer clients with MOVED instead of forwarding their commands",
            ADMINISTER, mutating(|call, _, _| {
                submit_admin(ShardAdminRequest::Redirect(call.text(0) == Some("on")))
            });
    },
).with_examples(&["shard resize 2", "shard find greeting"])];

fn value(call: &Call, argument: Argument) -> u32 {
    call.number(argument).unwrap_or_default() as u32
}

pub(super) fn shards(cx: &KernelContext) -> Option<&Shards> {
    cx.get::<Database>()
        .running()
        .ok()?
        .sharding
        .shards
        .as_deref()
}

fn report_unsplit(report: &mut Report) -> Result<(), Failure> {
    report
        .text("")
        .line("the store is not split; see shard resize");
    Ok(())
}

fn list(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let Some(hub) = shards(cx).map(Shards::hub) else {
        return report_unsplit(report);
    };

    let mut table = report.table(
        "shards",
        columns![shard slots nodes leader keys data_bytes load],
    );
    for (&shard, placement) in &hub.directory.shards {
        let blocks = hub
            .directory
            .owners
            .iter()
            .filter(|it| **it == shard)
            .count();
        let nodes = placement.replicas.iter().map(|replica| {
            format!(
                "{}{}",
                replica.node,
                if replica.is_leaving { " (leaving)" } else { "" }
            )
        });
        let nodes = nodes.collect::<Vec<_>>().join(", ");

        let status = hub.shard_report(shard);
        table.row(cells! {
            shard, (blocks * SLOTS_PER_BLOCK) as u64, if shard == FIRST_SHARD { "all" } else { &nodes },
            hub.leader(shard).map(u64::from), status.map(|it| it.keys), status.map(|it| it.bytes),
            status.map(|it| it.rate)
        });
    }
    Ok(())
}

fn nodes(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let Some(hub) = shards(cx).map(Shards::hub) else {
        return report_unsplit(report);
    };
    let mut table = report.table("nodes", columns![node replicas limit leaders free_bytes]);
    for node in hub.nodes() {
        let replicas = hub
            .directory
            .shards
            .values()
            .filter(|it| it.has_replica_on(node));
        let reported = hub.node_report(node);
        table.row(cells! {
            node, replicas.count(), reported.map(|it| it.replicas_max.min(SHARDS_MAX) as u64),
            reported.map(|it| it.led.len() as u64), reported.map(|it| it.free_bytes)
        });
    }
    Ok(())
}

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let Some(hub) = shards(cx).map(Shards::hub) else {
        return report_unsplit(report);
    };
    let directory = &hub.directory;
    let moving = directory
        .owners
        .iter()
        .zip(&directory.goal)
        .filter(|(now, goal)| now != goal);
    let mut fields = report.fields("shards");
    fields
        .value(
            "balance",
            directory.split_rate.map_or("off".into(), Value::from),
        )
        .text("redirect", if directory.redirects { "on" } else { "off" })
        .count("slots_to_move", (moving.count() * SLOTS_PER_BLOCK) as u64);
    if let Some(transfer) = directory.transfer {
        fields
            .value("moving_from", transfer.from)
            .value("moving_to", transfer.to);
    }
    report.fields("this node").counters(&hub.counters);
    Ok(())
}

fn find(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let key = call.text(0).unwrap_or_default().as_bytes();
    let shard = shards(cx).map_or(FIRST_SHARD, |it| it.hub().directory.owner_of(key));
    report
        .fields("key")
        .value("slot", slot_of(key) as u64)
        .value("shard", shard);
    Ok(())
}

fn submit_admin(request: ShardAdminRequest) -> CommandResult {
    Ok(CommandOutcome::wait(
        TIMEOUT.saturating_add(Duration::from_secs(1)),
        async move |mut cx| {
            let until = cx.with(|kernel, _| kernel.now() + TIMEOUT);
            cx.wait_until(|kernel| !kernel.get::<Storage>().is_preparing())
                .await;
            let outcome = cx.request(|kernel, reply| {
                kernel
                    .get_mut::<Database>()
                    .running_mut()
                    .map(|it| it.sharding.submit_admin(request, reply))
            });
            outcome.await??;

            let is_setting = matches!(
                request,
                ShardAdminRequest::Balance(_) | ShardAdminRequest::Redirect(_)
            );
            let is_done = |kernel: &KernelContext| {
                is_setting || shards(kernel).is_some_and(|it| it.hub().directory.is_converged())
            };
            // Loop, because each `wait_until` gives up after a few seconds.
            while cx.with(|kernel, _| !is_done(kernel) && kernel.now() < until) {
                cx.wait_until(is_done).await;
            }

            if !cx.with(|kernel, _| is_done(kernel)) {
                return Err(
                    "the change continues in the background; see shard status and shard nodes"
                        .into(),
                );
            }
            cx.print_line(format_args!("done"));
            Ok(())
        },
    ))
}
