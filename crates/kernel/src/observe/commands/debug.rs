//! `debug`: makes the kernel fail on purpose, if `debug=1` allows it.

use crate::subsystem::*;
use alloc::boxed::Box;
use rayos_base::job::Order;
use rayos_base::machine::DebugAction;
use rayos_base::report::Report;
use rayos_base::time::Duration;

pub const ROWS: Rows = &[Command {
    has_default: false,
    ..command(
        Group::Machine,
        "debug",
        "make the kernel fail on purpose",
        "This needs debug=1 on the command line.",
        actions! {
            "panic" [] "panic", ADMINISTER, change(panic);
            "fault" [] "read unmapped memory", ADMINISTER, change(fault);
            "overflow" [] "overflow a stack", ADMINISTER, change(overflow);
            "hang" [] "stop the control loop, which triggers the watchdog",
                ADMINISTER, change(hang);
            "job" [] "panic in a job on another core, which ends only that job",
                ADMINISTER, change(job);
        },
    )
}];

const JOB_LIMIT: Duration = Duration::from_secs(10);
const OFF: &str = "debug commands are disabled; boot with debug=1 to enable them";

fn panic(_: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    break_by(DebugAction::Panic, around, report)
}

fn fault(_: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    break_by(DebugAction::Fault, around, report)
}

fn overflow(_: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    break_by(DebugAction::Overflow, around, report)
}

fn hang(_: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    break_by(DebugAction::Hang, around, report)
}

fn break_by(
    action: DebugAction,
    around: &mut Around,
    report: &mut Report,
) -> Result<Then, Failure> {
    if !around.boot().config.is_debug {
        return Err(Failure::new(format_args!("{OFF}")));
    }
    report.text("").line("failing on purpose");
    Ok(Then::Last(Box::new(move |around| {
        around.machine.debug(action);
    })))
}

fn job(_: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    if !around.boot().config.is_debug {
        return Err(Failure::new(format_args!("{OFF}")));
    }
    let job = around.start_job::<()>(Order::usual(Duration::ZERO), || panic!("on purpose"))?;
    Ok(Then::wait(JOB_LIMIT, async |mut cx| {
        match job.await {
            Ok(()) => cx.say(format_args!("the job has not failed")),
            Err(_) => cx.say(format_args!("the job has failed, and nothing else")),
        }
        Ok(())
    }))
}
