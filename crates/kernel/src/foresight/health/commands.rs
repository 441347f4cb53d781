//! `health`: signals, predicted failures, and trouble on purpose.

use super::inject::FILE_LIMIT;
use super::signals::{CATEGORIES, Signal};
use super::trend::ONE;
use super::watch::{Severity, Watch};
use crate::foresight::Foresight;
use crate::subsystem::*;
use rayos_base::report::{Report, Value};

const TROUBLE: Argument = required("TROUBLE", Word::Keyword(&["memory", "files"]));
const SECONDS: Argument = required(
    "SECONDS",
    Word::Number {
        least: 10,
        most: 86_400,
    },
);
const ABSENT: &str = "not present";

pub const ROWS: Rows = &[command(
    Group::Observe,
    "health",
    "predict failures of the node",
    "The confidence is a model's estimate that a signal fails within three minutes; a warning begins at 75%. Injecting \
     needs the setting debug=1.",
    actions! {
        "status" [] "show the worst severity in each category", LOOK, look(status);
        "signals" [] "show how close each signal is to its limit", LOOK, look(signals);
        "predict" [] "list the failures that are expected, and why", LOOK, look(predict);
        "history" [] "list the latest warnings", LOOK, look(history);
        "inject" [TROUBLE, SECONDS] "use up the free memory or file space in that time",
            ADMINISTER_TO_FILE, change(inject);
        "inject stop" [] "release the injected memory and files", ADMINISTER_TO_FILE, change(stop);
    },
)];

fn status(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let health = &Foresight::of(around)?.health;
    let mut table = report.table("categories", columns![category state signals]);
    for category in CATEGORIES {
        let own = health
            .watches
            .iter()
            .filter(|it| it.key.signal.category() == category);
        let state = match own.clone().map(Watch::severity).max() {
            None if health.watches.is_empty() => Value::Unknown,
            None => ABSENT.into(),
            Some(worst) => worst.map_or("ok", Severity::name).into(),
        };
        table.row(cells! { category, state, own.count() });
    }
    Ok(())
}

const fn share(parts: i64) -> Value<'static> {
    Value::Ratio {
        of: parts as u64,
        to: ONE as u64,
    }
}

fn signals(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let health = &Foresight::of(around)?.health;
    let mut table = report.table("signals", columns![signal subject state level_ratio]);
    for &signal in Signal::ALL {
        let own = health.watches.iter().filter(|it| it.key.signal == signal);
        for it in own.clone() {
            let state = it.severity().map_or("ok", Severity::name);
            table.row(
                cells! { signal.name(), it.key.subject.as_str(), state, share(it.trend.newest()) },
            );
        }
        if own.count() == 0 {
            let state = (!health.watches.is_empty()).then_some(ABSENT);
            table.row(cells! { signal.name(), "", state, Value::Unknown });
        }
    }
    Ok(())
}

fn predict(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let health = &Foresight::of(around)?.health;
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
            it.time_left(), format_args!("{}", it.because())
        });
    }
    Ok(())
}

fn history(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let health = &Foresight::of(around)?.health;
    let mut table = report.table(
        "warnings",
        columns![at_ns signal subject worst state lasted_ns],
    );
    for it in &health.history {
        table.row(cells! {
            it.began, it.key.signal.name(), it.key.subject.as_str(), it.worst.name(),
            it.ended.map_or("active", |_| "cleared"), it.ended.unwrap_or(around.now()).since(it.began)
        });
    }
    Ok(())
}

fn inject(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    Foresight::of(around)?;
    if !around.boot().config.is_debug {
        return Err("injecting is disabled; boot with debug=1 to enable it".into());
    }
    let seconds = call.number(1).unwrap_or_default();
    let rate = around.with(|foresight: &mut Foresight, around| match call.text(0) {
        Some("memory") => foresight.injection.fill_memory(around, seconds),
        _ => foresight.injection.fill_files(around, seconds),
    })?;
    report.fields("injection").count("taken_bytes_per_s", rate);
    Ok(Then::Done)
}

fn stop(_: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let injection = core::mem::take(&mut around.get_mut::<Foresight>().injection);
    Ok(Then::wait(FILE_LIMIT, async move |mut cx| {
        injection.undo(&mut cx).await?;
        cx.say(format_args!("stopped"));
        Ok(())
    }))
}
