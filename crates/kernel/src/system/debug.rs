//! `debug`: makes the kernel fail on purpose, if `debug=1` allows it.

use crate::subsystem::*;
use alloc::boxed::Box;
use core::future::poll_fn;
use core::task::Poll;
use rayos_base::job::JobOptions;
use rayos_base::machine::DebugAction;
use rayos_base::report::Report;
use rayos_base::time::Duration;

pub(crate) const COMMANDS: CommandTable = &[Command {
    has_default: false,
    ..command(
        Group::Machine,
        "debug",
        "make the kernel fail on purpose",
        "This needs debug=1 on the command line.",
        actions! {
            "panic" [] "panic", ADMINISTER,
                mutating(|_, cx, report| inject_failure(DebugAction::Panic, cx, report));
            "fault" [] "read unmapped memory", ADMINISTER,
                mutating(|_, cx, report| inject_failure(DebugAction::Fault, cx, report));
            "overflow" [] "overflow a stack", ADMINISTER,
                mutating(|_, cx, report| inject_failure(DebugAction::Overflow, cx, report));
            "hang" [] "stop the control loop, which triggers the watchdog",
                ADMINISTER,
                mutating(|_, cx, report| inject_failure(DebugAction::Hang, cx, report));
            "freeze" [] "stop all cores, which triggers the chipset's watchdog",
                ADMINISTER,
                mutating(|_, cx, report| inject_failure(DebugAction::Freeze, cx, report));
            "job" [] "panic in a job on another core, which ends only that job",
                ADMINISTER, mutating(job);
            "busy" [] "keep the control loop from sleeping until a job has run",
                ADMINISTER, mutating(busy);
        },
    )
    .with_examples(&["debug audit change 1"])
}];

/// Only detects a job that never runs, so it is far above the delays of a busy emulator.
const JOB_TIMEOUT: Duration = Duration::from_secs(50);

fn inject_failure(
    action: DebugAction,
    cx: &mut KernelContext,
    report: &mut Report,
) -> CommandResult {
    cx.check_debug()?;
    report.text("").line("failing on purpose");
    Ok(CommandOutcome::AfterOutput(Box::new(move |cx| {
        cx.machine.debug(action);
    })))
}

fn job(_: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    kernel.check_debug()?;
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

fn busy(_: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    kernel.check_debug()?;
    let job = kernel.start_job(JobOptions::normal(Duration::ZERO), || ())?;
    Ok(CommandOutcome::wait(JOB_TIMEOUT, async move |mut cx| {
        let spin = poll_fn(|task| {
            task.waker().wake_by_ref();
            job.try_recv().map_or(Poll::Pending, Poll::Ready)
        });
        spin.await?;
        cx.print_line(format_args!("the job has run"));
        Ok(())
    }))
}
