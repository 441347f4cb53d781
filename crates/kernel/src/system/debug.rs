//! `debug`: makes the kernel fail on purpose, if `debug=1` allows it.

use crate::subsystem::*;
use alloc::boxed::Box;
use rayos_base::job::JobOptions;
use rayos_base::machine::DebugAction;
use rayos_base::report::Report;
use rayos_base::time::Duration;

pub const ROWS: CommandTable = &[Command {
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

const JOB_TIMEOUT: Duration = Duration::from_secs(10);
const OFF: &str = "debug commands are disabled; boot with debug=1 to enable them";

fn panic(
    _: &Call<'_>,
    cx: &mut KernelContext,
    report: &mut Report,
) -> Result<CommandOutcome, Failure> {
    inject_failure(DebugAction::Panic, cx, report)
}

fn fault(
    _: &Call<'_>,
    cx: &mut KernelContext,
    report: &mut Report,
) -> Result<CommandOutcome, Failure> {
    inject_failure(DebugAction::Fault, cx, report)
}

fn overflow(
    _: &Call<'_>,
    cx: &mut KernelContext,
    report: &mut Report,
) -> Result<CommandOutcome, Failure> {
    inject_failure(DebugAction::Overflow, cx, report)
}

fn hang(
    _: &Call<'_>,
    cx: &mut KernelContext,
    report: &mut Report,
) -> Result<CommandOutcome, Failure> {
    inject_failure(DebugAction::Hang, cx, report)
}

fn inject_failure(
    action: DebugAction,
    cx: &mut KernelContext,
    report: &mut Report,
) -> Result<CommandOutcome, Failure> {
    if !cx.boot().config.is_debug {
        return Err(Failure::new(format_args!("{OFF}")));
    }
    report.text("").line("failing on purpose");
    Ok(CommandOutcome::AfterOutput(Box::new(move |cx| {
        cx.machine.debug(action);
    })))
}

fn job(
    _: &Call<'_>,
    kernel: &mut KernelContext,
    _: &mut Report,
) -> Result<CommandOutcome, Failure> {
    if !kernel.boot().config.is_debug {
        return Err(Failure::new(format_args!("{OFF}")));
    }
    let job =
        kernel.start_job::<()>(JobOptions::normal(Duration::ZERO), || panic!("on purpose"))?;
    Ok(CommandOutcome::wait(JOB_TIMEOUT, async |mut cx| {
        match job.await {
            Ok(()) => cx.print_line(format_args!("the job has not failed")),
            Err(_) => cx.print_line(format_args!("the job has failed, and nothing else")),
        }
        Ok(())
    }))
}
