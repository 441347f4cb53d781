//! `recover`: lists, runs and enables recovery strategies.

use super::{AttemptOutcome, actions, cool_down, describe_effect, remedies};
use crate::cmdline::foresight::RecoveryStrategy::{Degrade, Drain, ShedLoad, Throttle};
use crate::cmdline::foresight::{RecoveryStrategy, StrategySet};
use crate::foresight::{Foresight, Lookup};
use crate::subsystem::*;
use crate::workloads::containers::Containers;
use crate::workloads::name::Name;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::fixed::Text;
use rayos_base::report::{Report, Value};

const STRATEGY: Argument = required("STRATEGY", ArgumentKind::Keyword(&RecoveryStrategy::NAMES));

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Observe,
    "recover",
    "act on health warnings",
    "No strategy runs by itself until it is enabled. STRATEGIES is off, or names separated by commas; safe stands for \
     defragment, flush-caches, throttle and degrade. A TARGET is a container, a disk, a card, web or ssh.",
    actions! {
        "status" [] "show active warnings and recovery actions", READ_ONLY, read_only(status);
        "strategies" [] "list the strategies, and whether this machine can run them", READ_ONLY, read_only(strategies);
        "history" [] "list the latest attempts and their outcomes", READ_ONLY, read_only(history);
        "run" [STRATEGY, optional("TARGET", ArgumentKind::Text)] "run a strategy now, and verify its effect",
            ADMINISTER_TO_FILE, mutating(run);
        "auto" [required("STRATEGIES", ArgumentKind::Text)] "choose the strategies that run by themselves",
            ADMINISTER_TO_FILE, mutating(auto);
        "undo" [] "lift the limits that recovery has put on containers", ADMINISTER, mutating(undo);
    },
).with_examples(&["recover strategies", "recover auto safe"])];

fn listed(strategies: impl Iterator<Item = RecoveryStrategy>) -> String {
    let names: Vec<_> = strategies.map(RecoveryStrategy::name).collect();
    if names.is_empty() {
        "none".into()
    } else {
        names.join(",")
    }
}

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let foresight = cx.get::<Foresight>();
    let containers = cx.get::<Containers>();
    let recovery = &foresight.recovery;
    let health = &foresight.health;
    let automatic = listed(recovery.automatic.iter());
    report
        .fields("recovery")
        .text("automatic", &automatic)
        .counters(&recovery.counters)
        .value(
            "cpu_share_ratio",
            Value::Ratio {
                of: 1,
                to: 1 << containers.throttle.halvings,
            },
        )
        .value("degraded", containers.throttle.is_closed)
        .value("containers_shed", containers.table.shed_count());

    let mut table = report.table(
        "incidents",
        columns![signal subject state attempts strategies],
    );
    for it in &recovery.incidents {
        let state = if !health.warnings().any(|watch| watch.key == it.key) {
            "cleared"
        } else if it.is_escalated {
            "gave up"
        } else {
            "active"
        };
        let remedies = listed(remedies(it.key.signal).iter().copied());
        table.row(cells! { it.key.signal.name(), it.key.subject.as_str(), state, it.attempts, remedies.as_str() });
    }
    Ok(())
}

fn strategies(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let automatic = cx.get::<Foresight>().recovery.automatic;
    let mut table = report.table(
        "strategies",
        columns![strategy automatic available cool_down_ns effect],
    );
    for it in RecoveryStrategy::ALL {
        let is_available = actions::check_supported(it, cx).is_ok();
        table.row(
            cells! { it.name(), automatic.contains(it), is_available, cool_down(it), describe_effect(it) },
        );
    }
    Ok(())
}

fn history(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table(
        "attempts",
        columns![at_ns strategy target cause took_ns outcome],
    );
    for it in &cx.get::<Foresight>().recovery.history {
        let origin = if it.is_for_threat {
            "threat"
        } else {
            "command"
        };
        let cause = it.cause.as_ref().map_or(origin.into(), ToString::to_string);
        let outcome = match &it.outcome {
            AttemptOutcome::Running => "running".into(),
            AttemptOutcome::Done => "done".into(),
            AttemptOutcome::Cleared => "warning cleared".into(),
            AttemptOutcome::Ineffective => "did not help".into(),
            AttemptOutcome::Failed(reason) => alloc::format!("failed: {reason}"),
        };
        table.row(cells! { it.at, it.strategy.name(), it.target.as_str(), cause.as_str(), it.took, outcome.as_str() });
    }
    Ok(())
}

fn run(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let strategy = call
        .text(0)
        .and_then(RecoveryStrategy::parse)
        .ok_or("unknown strategy")?;
    let target: Name = Text::truncated(call.text(1).unwrap_or_default());
    if strategy.stops_node() {
        return Err("use the commands reboot and poweroff".into());
    }
    if !target.is_empty() && !actions::takes_target(strategy) {
        return Err(Failure::malformed(format_args!(
            "{} takes no target",
            strategy.name()
        )));
    }
    actions::check_preconditions(strategy, &target, kernel)?;

    let began = kernel.now();
    let subjects = actions::target_names(strategy, &target, kernel);
    let effect = if matches!(strategy, Degrade | Drain) {
        "set"
    } else {
        "verified"
    };

    kernel.with(|foresight: &mut Foresight, kernel| {
        if foresight.recovery.is_busy() {
            return Err("another strategy is running; see recover history");
        }
        foresight
            .recovery
            .begin(began, strategy, target.clone(), None);
        foresight.start_action(kernel, strategy, target);
        Ok(())
    })?;

    Ok(CommandOutcome::wait(
        actions::ACTION_TIMEOUT,
        async move |mut cx| {
            let ended = |kernel: &KernelContext| {
                let mut all = kernel.get::<Foresight>().recovery.history.iter().rev();
                let attempt = all.find(|it| it.at == began)?;
                Some((attempt.took?, attempt.outcome.clone()))
            };

            loop {
                cx.wait_until(|kernel| ended(kernel).is_some()).await;
                match cx.with(|kernel, _| ended(kernel)) {
                    None => {}
                    Some((_, AttemptOutcome::Failed(reason))) => return Err(reason.into()),
                    Some((took, _)) => {
                        cx.with_report(|report| {
                            let mut fields = report.fields("action");
                            if !subjects.is_empty() {
                                fields.text("target", &subjects);
                            }
                            fields.text("effect", effect).value("took_ns", took);
                            if matches!(strategy, Throttle | Degrade | ShedLoad) {
                                fields.text("temporary", "until recover undo or a reboot");
                            }
                        });
                        return Ok(());
                    }
                }
            }
        },
    ))
}

settings! {
    pub(crate) struct RecoverConfig: "recover" {
        auto: String => StrategySet::parse,
    }
    apply: apply_strategies
}

fn apply_strategies(cx: &mut KernelContext, set: Option<StrategySet>) {
    let boot = cx.boot_view().config.foresight.automatic;
    cx.get_mut::<Foresight>().recovery.automatic = set.unwrap_or(boot);
}

fn auto(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    Foresight::of(cx)?;
    let word = String::from(call.text(0).unwrap_or_default());
    let set = StrategySet::parse(&word)
        .map_err(|reason| Failure::malformed(format_args!("STRATEGIES {reason}")))?;
    let answer = format!("automatic strategies: {}", listed(set.iter()));
    change_setting(call, cx, answer, move |it: &mut RecoverConfig| {
        it.auto = Some(word)
    })
}

fn undo(_: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    if !cx.get_mut::<Containers>().lift_throttle() {
        return Err("nothing is throttled, degraded or shed".into());
    }
    report
        .text("")
        .line("lifted the recovery limits on containers");
    Ok(CommandOutcome::Done)
}
