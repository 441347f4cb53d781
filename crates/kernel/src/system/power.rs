//! `reboot` and `poweroff`; both send their response first.

use super::Lookup;
use crate::cluster::kv::Database;
use crate::subsystem::*;
use crate::workloads::nodes;
use alloc::boxed::Box;
use rayos_base::machine::PowerAction;
use rayos_base::report::Report;
use rayos_base::time::Duration;

/// A drain copies the memory and the files of each Linux container.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const DRAIN: Argument = flag("--drain");
const FORCE: Argument = flag("--force");
const CLUSTER: Argument = flag("--cluster");
const FLAGS: &[Argument] = &[DRAIN, FORCE];
const POWER_OFF_FLAGS: &[Argument] = &[DRAIN, FORCE, CLUSTER];
const NOTE: &str = "Add --drain to move scheduled containers to other nodes first. Add --force to do without that, or if the cluster would lose its majority.";

pub(crate) const COMMANDS: CommandTable = &[
    command(
        Group::Machine,
        "reboot",
        "reboot the machine",
        NOTE,
        &[sole_action(FLAGS, ADMINISTER, mutating(reboot))],
    )
    .with_examples(&["reboot --drain"]),
    command(
        Group::Machine,
        "poweroff",
        "power off the machine",
        "Add --drain to move scheduled containers to other nodes first. Add --force to do without that, or if the cluster would lose its majority. With --cluster, all nodes stop their workloads in order and power off; the workloads return when the nodes do.",
        &[sole_action(POWER_OFF_FLAGS, ADMINISTER, mutating(power_off))],
    )
    .with_examples(&["poweroff --cluster"]),
];

fn reboot(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    switch(PowerAction::Reboot, "rebooting", call, cx, report)
}

fn power_off(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    if !call.has(CLUSTER) {
        return switch(PowerAction::PowerOff, "powering off", call, cx, report);
    }
    if call.has(DRAIN) || call.has(FORCE) {
        return Err("--cluster cannot be combined with --drain or --force".into());
    }
    nodes::power_off_cluster(cx)
}

fn switch(
    action: PowerAction,
    message: &'static str,
    call: &Call,
    kernel: &KernelContext,
    report: &mut Report,
) -> CommandResult {
    let check_majority =
        |kernel: &KernelContext| kernel.get::<Database>().check_safe_to_stop(kernel.now());
    let is_forced = call.has(FORCE);
    if !is_forced {
        check_majority(kernel)?;
    }

    match (call.text(DRAIN), nodes::movable_replicas(kernel).count()) {
        (None, 1..) if !is_forced => Err(
            "this node runs scheduled containers; add --drain to migrate or replace them first, or --force".into(),
        ),
        (Some(_), _) if nodes::has_replicas_here(kernel) => Ok(CommandOutcome::Wait(Task::new(
            DRAIN_TIMEOUT,
            TaskPurpose::Power(action),
            async move |mut cx| {
                nodes::drain_this_node(&mut cx).await?;
                if !is_forced {
                    cx.with(|kernel, _| check_majority(kernel))?;
                }
                cx.print_line(format_args!("{message}"));
                Ok(())
            },
        ))),
        _ => {
            report.text("").line(message);
            Ok(CommandOutcome::AfterOutput(Box::new(move |kernel| {
                kernel.request_power_action(action)
            })))
        }
    }
}
