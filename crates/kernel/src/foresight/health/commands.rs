//! `health`: signals, predicted failures, and fault injection.

use super::inject::FILE_TIMEOUT;
use super::signals::{CATEGORIES, Signal};
use super::trend::ONE;
use super::watch::{Severity, SignalTracker};
use crate::foresight::Foresight;
use crate::subsystem::*;
use rayos_base::report::{Report, Value};

const FAULT: Argument = required("TROUBLE", ArgumentKind::Keyword(&["memory", "files"]));
const SECONDS: Argument = required(
    "SECONDS",
    ArgumentKind::Number {
        min: 10,
        max: 86_400,
    },
);
const ABSENT: &str = "not present";

pub const ROWS: CommandTable = &[command(
    Group::Observe,
    "health",
    "predict failures of the node",
    "The confidence is a model's estimate that a signal fails within three minutes; a warning begins at 75%. Injecting \
     needs the setting debug=1.",
    actions! {
        "status" [] "show the worst severity in each category", READ_ONLY, read_only(status);
        "signals" [] "show how close each signal is to its limit", READ_ONLY, read_only(signals);
        "predict" [] "list the failures that are expected, and why", READ_ONLY, read_only(predict);
        "history" [] "list the latest warnings", READ_ONLY, read_only(history);
        "inject" [FAULT, SECONDS] "use up the free memory or file space in that time",
            ADMINISTER_TO_FILE, change(inject);
        "inject stop" [] "release the injected memory and files", ADMINISTER_TO_FILE, change(stop);
    },
)];

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let health = &Foresight::of(cx)?.health;
    let mut table = report.table("categories", columns![category state signals]);
    for category in CATEGORIES {
        let watches = health
            .watches
            .iter()
            .filter(|it| it.key.signal.category() == category);
        let state = match watches.clone().map(SignalTracker::severity).max() {
            None if health.watches.is_empty() => Value::Unknown,
            None => ABSENT.into(),
            Some(worst) => worst.map_or("ok", Severity::name).into(),
        };
        table.row(cells! { category, state, watches.count() });
    }
    Ok(())
}

const fn share(parts: i64) -> Value<'static> {
    Value::Ratio {
        of: parts as u64,
        to: ONE as u64,
    }
}

fn signals(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let health = &Foresight::of(cx)?.health;
    let mut table = report.table("signals", columns![signal subject state level_ratio]);
    for &signal in Signal::ALL {
        let watches = health.watches.iter().filter(|it| it.key.signal == signal);
        for it in watches.clone() {
            let state = it.severity().map_or("ok", Severity::name);
            table.row(
                cells! { signal.name(), it.key.subject.as_str(), state, share(it.trend.newest()) },
            );
        }
        if watches.count() == 0 {
            let state = (!health.watches.is_empty()).then_some(ABSENT);
            table.row(cells! { signal.name(), "", state, Value::Unknown });
        }
    }
    Ok(())
}

fn predict(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let health = &Foresight::of(cx)?.health;
    let columns = columns![signal subject failure severity confidence_ratio left_ns because];
    let mut table = report.table("predictions", columns);
    for (it, severity) in health
        .watches
        .iter()
        .filter_map(|it| Some((it, it.severity()?)))
    {
        let signal = it.key.signal;
        table.row(cells! {
            signal.name(), it.key.subject.as_str(), signal.kind(), severity.name(), share(it.confidence),
            it.time_left(), format_args!("{}", it.explanation())
        });
    }
    Ok(())
}

fn history(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let health = &Foresight::of(cx)?.health;
    let mut table = report.table(
        "warnings",
        columns![at_ns signal subject worst state lasted_ns],
    );
    for it in &health.history {
        table.row(cells! {
            it.began, it.key.signal.name(), it.key.subject.as_str(), it.worst.name(),
            it.ended.map_or("active", |_| "cleared"), it.ended.unwrap_or(cx.now()).since(it.began)
        });
    }
    Ok(())
}

fn inject(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    Foresight::of(cx)?;
    if !cx.boot().config.is_debug {
        return Err("injecting is disabled; boot with debug=1 to enable it".into());
    }
    let seconds = call.number(1).unwrap_or_default();
    let rate = cx.with(|foresight: &mut Foresight, cx| match call.text(0) {
        Some("memory") => foresight.injection.fill_memory(cx, seconds),
        _ => foresight.injection.fill_files(cx, seconds),
    })?;
    report.fields("injection").count("taken_bytes_per_s", rate);
    Ok(CommandOutcome::Done)
}

fn stop(_: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let injection = core::mem::take(&mut kernel.get_mut::<Foresight>().injection);
    Ok(CommandOutcome::wait(FILE_TIMEOUT, async move |mut cx| {
        injection.undo(&mut cx).await?;
        cx.print_line(format_args!("stopped"));
        Ok(())
    }))
}
