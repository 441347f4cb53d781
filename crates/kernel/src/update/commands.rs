//! `update` and `cluster update`: install a signed update.

use super::rolling::{self, ROUND};
use super::slot::{NO_AREA, Slots, find_area};
use super::{Lookup, TASK_TIMEOUT, Updates};
use crate::cluster::objects::ObjectStore;
use crate::encryption::sealing;
use crate::storage::commands::files::stream_chunks;
use crate::subsystem::*;
use crate::workloads::schedule::overview::node_without_spare_room;
use alloc::format;
use alloc::string::String;
use rayos_base::digest::Hex;
use rayos_base::report::Report;
use rayos_boot::{BootState, TrialState, UpdatePackage};
use rayos_planner::state::NodeNumber;
use rayos_planner::update::{ClusterUpdate, NodeProgress, TurnStage, UpdateDecision};

const FILE: Argument = required("FILE", ArgumentKind::Text);
const FORCE: Argument = flag("--force");
pub(super) const IN_PROGRESS: &str = "the cluster is being updated; see update status";

pub(super) const COMMANDS: CommandTable = &[
    command(
        Group::Machine,
        "update",
        "update the kernel of an installed node",
        "FILE is a release's rayos.update, or is made by cargo xtask update. It gets here by net fetch or scp. The next boot tries the new kernel once; if it does not get ready, the old one returns. cluster update does this on all nodes, one at a time.",
        actions! {
            "status" [] "show which kernel boots, and what became of the last update", READ_ONLY, read_only_async(status);
            "install" [FILE] "check an update, and write it to this node's free slot", ADMINISTER_FROM_FILE, mutating(install);
            "cancel" [] "roll back the cluster's running update, or forget its last one", ADMINISTER, mutating(cancel);
        },
    )
    .with_examples(&["update status"]),
    extend_command(
        "cluster",
        actions! {
            "update" [FILE, FORCE] "update and reboot all nodes, one at a time; all go back if one fails",
                ADMINISTER_FROM_FILE, mutating(update_cluster);
        },
    ),
];

fn status(_: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    Ok(CommandOutcome::wait(TASK_TIMEOUT, async |mut cx| {
        cx.with(|kernel, report| show_cluster(kernel, report));
        let Some(area) = find_area(&mut cx).await else {
            cx.print_line(format_args!("{NO_AREA}"));
            return Ok(());
        };

        let BootState {
            trial, good, new, ..
        } = area.read_boot_state(&mut cx).await?;
        let good = good.package;
        let new = new.package;

        cx.with_report(|report| {
            let mut table = report.table("kernels", columns![name state digest]);
            let code = |it: &UpdatePackage| format!("{}", Hex(&it.code[..8]));
            match good.bytes {
                0 => table.row(cells!["as installed", "confirmed", ""]),
                _ => table.row(cells![good.name(), "confirmed", &*code(&good)]),
            };
            let state = match trial {
                TrialState::None => return,
                TrialState::Staged => "staged",
                TrialState::Pending => "boots next",
                TrialState::Started => "on trial",
                TrialState::Failed => "rolled back",
            };
            table.row(cells![new.name(), state, &*code(&new)]);
        });
        Ok(())
    }))
}

fn show_cluster(cx: &KernelContext, report: &mut Report) {
    let Some(update) = &cx.get::<Updates>().rolling.update else {
        return;
    };
    let state = match (update.is_aborted(), update.is_finished) {
        (false, false) => "updating",
        (false, true) => "complete",
        (true, false) => "rolling back",
        (true, true) => "stopped",
    };
    let mut fields = report.fields("cluster");
    fields
        .text("update", update.name.as_str())
        .text("state", state);
    if let Some(UpdateDecision::Abort { reason }) = &update.decision {
        fields.text("reason", reason.as_str());
    }
    if update.is_finished {
        return;
    }
    let mut table = report.table("nodes", columns![node state detail]);
    for node in rolling::members(cx) {
        let detail = if rolling::is_up(node, cx) {
            rolling::obstacle_of(node, cx)
        } else {
            "it is down"
        };
        table.row(cells![node, node_state(update, node), detail]);
    }
}

fn node_state(update: &ClusterUpdate, node: NodeNumber) -> &'static str {
    match (update.stage_of(node), update.progress(node)) {
        (Some(TurnStage::Draining), _) => "draining",
        (Some(TurnStage::Rebooting), _) => "rebooting",
        (Some(TurnStage::Verifying), _) => "verifying",
        (None, None) => "fetching",
        (None, Some(NodeProgress::Staged)) => "staged",
        (None, Some(NodeProgress::Verified)) => "verified",
        (None, Some(NodeProgress::Done)) => "done",
    }
}

async fn stage_file(cx: &mut TaskContext, path: &str) -> Result<Slots, Failure> {
    if cx.with(|kernel, _| kernel.get::<Updates>().rolling.active().is_some()) {
        return Err(IN_PROGRESS.into());
    }
    let mut slots = Slots::open(cx).await?;
    let staged = slots.stage(cx, async |cx, writer| {
        stream_chunks(cx, path, async |cx, chunk| writer.write(cx, chunk).await).await
    });
    staged.await?;
    Ok(slots)
}

fn install(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let path = String::from(call.text(FILE).unwrap_or_default());
    Ok(CommandOutcome::wait(TASK_TIMEOUT, async move |mut cx| {
        let mut slots = stage_file(&mut cx, &path).await?;
        slots.activate(&mut cx).await?;
        let name = slots.state.new.package.name();
        cx.print_line(format_args!("installed {name}; reboot to try it"));
        Ok(())
    }))
}

fn check_members(cx: &KernelContext, is_forced: bool) -> Result<(), Failure> {
    let members = rolling::members(cx);
    if let Some(node) = members.iter().find(|it| !rolling::is_up(**it, cx)) {
        return Err(format!("node {node} is down; start it or remove it first").into());
    }
    let replicas = cx.get::<ObjectStore>().node().map(|it| it.map().replicas);
    if members.len() > 1 && replicas.is_some_and(|it| it < 3) && !is_forced {
        return Err("with fewer than 3 replicas, distributed storage stops during each reboot; add --force to do it anyway".into());
    }
    if members.len() == 2 && !is_forced {
        return Err(
            "with two nodes, the store stops during each reboot; add --force to do it anyway"
                .into(),
        );
    }
    Ok(())
}

fn update_cluster(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let path = String::from(call.text(FILE).unwrap_or_default());
    let is_forced = call.has(FORCE);
    Ok(CommandOutcome::wait(TASK_TIMEOUT, async move |mut cx| {
        let last = rolling::read(&mut cx).await?;
        cx.with(|kernel, _| check_members(kernel, is_forced))?;
        sealing::check_unattended_boot(&mut cx)?;

        let mut slots = stage_file(&mut cx, &path).await?;
        let package = slots.state.new.package;
        if cx.with(|kernel, _| rolling::is_installed(&package.id(), kernel)) {
            slots.discard(&mut cx).await?;
        }

        let update = ClusterUpdate {
            id: package.id(),
            name: package.name().into(),
            origin: cx.with(|kernel, _| rolling::own_node(kernel)),
            is_forced,
            ..ClusterUpdate::default()
        };
        if !rolling::swap(&mut cx, last.as_ref(), Some(&update)).await? {
            return Err(IN_PROGRESS.into());
        }
        drop(slots);

        await_copies(&mut cx).await?;
        if let Some(node) = cx.with(|kernel, _| node_without_spare_room(kernel)) {
            cx.print_line(format_args!(
                "the containers of node {node} do not all fit on other nodes; those that stay are down during its reboot"
            ));
        }
        let name = update.name;
        cx.print_line(format_args!(
            "all nodes have {name}, and reboot one at a time; see update status"
        ));
        Ok(())
    }))
}

/// Waits until the update no longer depends on this node.
async fn await_copies(cx: &mut TaskContext) -> Result<(), Failure> {
    let deadline = cx.with(|kernel, _| kernel.now() + TASK_TIMEOUT);
    while let Some(update) = rolling::read(cx).await? {
        if let Some(UpdateDecision::Abort { reason }) = update.decision {
            return Err(reason.into());
        }
        let members = cx.with(|kernel, _| rolling::members(kernel));
        let Some(node) = members
            .into_iter()
            .find(|it| update.progress(*it).is_none())
        else {
            break;
        };
        if cx.with(|kernel, _| kernel.now() >= deadline || !rolling::is_up(node, kernel)) {
            return Err(format!("node {node} does not have the file yet, and the update waits for it; see update status").into());
        }
        cx.sleep(ROUND).await;
    }
    Ok(())
}

fn cancel(_: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    Ok(CommandOutcome::wait(TASK_TIMEOUT, async |mut cx| {
        loop {
            let update = rolling::read(&mut cx).await?;
            let update = update.ok_or("the cluster is not being updated")?;
            let (new, verb) = match update.decision {
                _ if update.is_finished => (None, "forgot"),
                None => (Some(update.aborted("it was cancelled".into())), "cancelled"),
                Some(UpdateDecision::Abort { .. }) => {
                    return Err("the update is already being rolled back".into());
                }
                Some(UpdateDecision::Commit) => {
                    return Err(
                        "all nodes have passed; to go back, update to the older version".into(),
                    );
                }
            };
            if rolling::swap(&mut cx, Some(&update), new.as_ref()).await? {
                cx.print_line(format_args!("{verb} the update to {}", update.name));
                return Ok(());
            }
        }
    }))
}
