//! `reboot`, `poweroff`: the answer goes out first.

use crate::cluster::kv::Database;
use crate::subsystem::*;
use crate::workloads::schedule;
use alloc::boxed::Box;
use rayos_base::machine::PowerAction;
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_block::overwrite;

const DRAIN: &str = "drain";
const DRAIN_WITHIN: Duration = Duration::from_secs(300);
const HOW: Argument = optional("HOW", Word::Keyword(&[DRAIN, overwrite::FORCE]));
const NOTE: &str = "Add drain to move scheduled containers to other nodes first. Add force to do without that, or if the cluster would lose its majority.";

pub const ROWS: Rows = &[
    command(
        Group::Machine,
        "reboot",
        "reboot the machine",
        NOTE,
        &[only(&[HOW], ADMINISTER, change(reboot))],
    ),
    command(
        Group::Machine,
        "poweroff",
        "power off the machine",
        NOTE,
        &[only(&[HOW], ADMINISTER, change(power_off))],
    ),
];

fn reboot(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    switch((PowerAction::Reboot, "rebooting"), call, around, report)
}

fn power_off(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    switch(
        (PowerAction::PowerOff, "powering off"),
        call,
        around,
        report,
    )
}

fn switch(
    (action, doing): (PowerAction, &'static str),
    call: &Call<'_>,
    around: &Around,
    report: &mut Report,
) -> Result<Then, Failure> {
    let check_majority = |around: &Around| around.get::<Database>().check_absence(around.now());
    if call.text(0) != Some(overwrite::FORCE) {
        check_majority(around)?;
    }
    match (call.text(0), schedule::movable_count(around)) {
        (None, 1..) => Err(
            "this node runs scheduled containers; add drain to migrate or replace them first, or force".into(),
        ),
        (Some(DRAIN), _) if schedule::has_replicas_here(around) => Ok(Then::Wait(Task::new(
            DRAIN_WITHIN,
            Purpose::Power(action),
            async move |mut cx| {
                schedule::drain_this_node(&mut cx).await?;
                cx.with(|around, _| check_majority(around))?;
                cx.say(format_args!("{doing}"));
                Ok(())
            },
        ))),
        _ => {
            report.text("").line(doing);
            Ok(Then::Last(Box::new(move |around| {
                around.want_power(action)
            })))
        }
    }
}
