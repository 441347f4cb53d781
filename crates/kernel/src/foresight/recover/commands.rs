//! `recover`: strategies, what they have done, and which are automatic.

use super::table::{cool_down, effect, remedies};
use super::{Outcome, actions};
use crate::config::foresight::{Strategy, StrategySet};
use crate::foresight::Foresight;
use crate::subsystem::*;
use crate::workloads::containers::Containers;
use crate::workloads::name::Name;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::fixed::Text;
use rayos_base::report::{Report, Value};

const STRATEGY: Argument = required("STRATEGY", Word::Keyword(&Strategy::NAMES));

pub const ROWS: Rows = &[command(
    Group::Observe,
    "recover",
    "act on health warnings",
    "No strategy runs by itself until it is enabled. STRATEGIES is off, or names separated by commas; safe stands for \
     defragment, flush-caches, throttle and degrade. A TARGET is a container, a disk, a card, web or ssh.",
    actions! {
        "status" [] "show active warnings and recovery actions", LOOK, look(status);
        "strategies" [] "list the strategies, and whether this machine can run them", LOOK, look(strategies);
        "history" [] "list the latest attempts and their outcomes", LOOK, look(history);
        "run" [STRATEGY, optional("TARGET", Word::Text)] "run a strategy now, and verify its effect",
            ADMINISTER_TO_FILE, change(run);
        "auto" [required("STRATEGIES", Word::Text)] "choose the strategies that run by themselves",
            ADMINISTER_TO_FILE, change(auto);
        "undo" [] "lift the limits that recovery has put on containers", ADMINISTER, change(undo);
    },
)];

fn listed(strategies: impl Iterator<Item = Strategy>) -> String {
    let names: Vec<_> = strategies.map(Strategy::name).collect();
    if names.is_empty() {
        "none".into()
    } else {
        names.join(",")
    }
}

fn status(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let (
        Foresight {
            recovery, health, ..
        },
        containers,
    ) = (around.get(), around.get::<Containers>());
    let automatic = listed(
        Strategy::ALL
            .into_iter()
            .filter(|it| recovery.automatic.has(*it)),
    );
    report
        .fields("recovery")
        .text("automatic", &automatic)
        .counters(&recovery.counters)
        .value(
            "cpu_share_ratio",
            Value::Ratio {
                of: 1,
                to: 1 << containers.restraint.halvings,
            },
        )
        .value("degraded", containers.restraint.is_closed)
        .value("containers_shed", containers.shed_count());
    let mut table = report.table("troubles", columns![signal subject state attempts remedies]);
    for it in &recovery.troubles {
        let state = match health.warnings().any(|watch| watch.key == it.key) {
            false => "cleared",
            true if it.is_given_up => "gave up",
            true => "active",
        };
        let remedies = listed(remedies(it.key.signal).iter().copied());
        table.row(cells! { it.key.signal.name(), it.key.subject.as_str(), state, it.attempts, remedies.as_str() });
    }
    Ok(())
}

fn strategies(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let automatic = around.get::<Foresight>().recovery.automatic;
    let mut table = report.table(
        "strategies",
        columns![strategy automatic available cool_down_ns effect],
    );
    for it in Strategy::ALL {
        let is_available = actions::availability(it, around).is_ok();
        table.row(cells! { it.name(), automatic.has(it), is_available, cool_down(it), effect(it) });
    }
    Ok(())
}

fn history(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table(
        "attempts",
        columns![at_ns strategy target cause took_ns outcome],
    );
    for it in &around.get::<Foresight>().recovery.history {
        let cause = it
            .cause
            .as_ref()
            .map_or("command".into(), ToString::to_string);
        let outcome = match &it.outcome {
            Outcome::Running => "running".into(),
            Outcome::Done => "done".into(),
            Outcome::Cleared => "warning cleared".into(),
            Outcome::NoHelp => "did not help".into(),
            Outcome::Failed(why) => alloc::format!("failed: {why}"),
        };
        table.row(cells! { it.at, it.strategy.name(), it.target.as_str(), cause.as_str(), it.took, outcome.as_str() });
    }
    Ok(())
}

fn run(call: &Call<'_>, around: &mut Around, _: &mut Report) -> Result<Then, Failure> {
    let strategy = call
        .text(0)
        .and_then(Strategy::parse)
        .ok_or("unknown strategy")?;
    let target: Name = Text::cut_from(call.text(1).unwrap_or_default());
    if strategy.ends_the_node() {
        return Err("use the commands reboot and poweroff".into());
    }
    if !target.is_empty() && !actions::takes_target(strategy) {
        return Err(Failure::malformed(format_args!(
            "{} takes no target",
            strategy.name()
        )));
    }
    actions::check(strategy, &target, around)?;
    let began = around.now();
    let subjects = actions::subjects(strategy, &target, around);
    let effect = if strategy == Strategy::Degrade {
        "set"
    } else {
        "verified"
    };
    around.with(|foresight: &mut Foresight, around| {
        if foresight.recovery.is_busy() {
            return Err("another strategy is running; see recover history");
        }
        foresight
            .recovery
            .begin(began, strategy, target.clone(), None);
        foresight.start_action(around, strategy, target);
        Ok(())
    })?;
    Ok(Then::wait(actions::LIMIT, async move |mut cx| {
        let ended = |around: &Around| {
            let mut all = around.get::<Foresight>().recovery.history.iter().rev();
            let own = all.find(|it| it.at == began)?;
            Some((own.took?, own.outcome.clone()))
        };
        loop {
            cx.until(|around| ended(around).is_some()).await;
            match cx.with(|around, _| ended(around)) {
                None => {}
                Some((_, Outcome::Failed(why))) => return Err(why.into()),
                Some((took, _)) => {
                    cx.show(|report| {
                        let mut fields = report.fields("action");
                        if !subjects.is_empty() {
                            fields.text("target", &subjects);
                        }
                        fields.text("effect", effect).value("took_ns", took);
                    });
                    return Ok(());
                }
            }
        }
    }))
}

fn auto(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    Foresight::of(around)?;
    let set = StrategySet::parse(call.text(0).unwrap_or_default())
        .map_err(|why| Failure::malformed(format_args!("STRATEGIES {why}")))?;
    around.get_mut::<Foresight>().recovery.automatic = set;
    let names = listed(Strategy::ALL.into_iter().filter(|it| set.has(*it)));
    report
        .text("")
        .line(format_args!("automatic strategies: {names}"));
    Ok(Then::Done)
}

fn undo(_: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let now = around.now();
    if !around.get_mut::<Containers>().lift_restraints(now) {
        return Err("nothing is throttled, degraded or shed".into());
    }
    report.text("").line("containers are no longer restrained");
    Ok(Then::Done)
}
