//! Executes recovery decisions.

use super::{ATTEMPTS_MAX, Decision, Outcome, actions};
use crate::config::foresight::RecoveryStrategy;
use crate::foresight::Foresight;
use crate::foresight::health::Health;
use crate::foresight::health::signals::Signal;
use crate::foresight::health::watch::SignalTracker;
use crate::subsystem::KernelContext;
use crate::workloads::containers::Containers;
use crate::workloads::name::Name;
use rayos_base::failure::Failure;
use rayos_base::log::Level;

impl Foresight {
    pub(in crate::foresight) fn recover(&mut self, cx: &mut KernelContext) {
        let (now, health) = (cx.now(), &self.health);
        let decision = self.recovery.step(now, health, &mut |strategy, watch| {
            let target = target(strategy, watch, health, cx)?;
            let mut programs = cx.get::<Containers>().table.programs();
            if strategy == RecoveryStrategy::RestartContainer {
                programs.find(|it| *it.name == target && it.has_restart_policy)?;
            }
            actions::check(strategy, &target, cx)
                .is_ok()
                .then_some(target)
        });
        match decision {
            Some(Decision::Act(strategy, target)) => self.start_action(cx, strategy, target),
            Some(Decision::Escalate(key)) => {
                let text = format_args!(
                    "{key}: {ATTEMPTS_MAX} attempts have not helped; see recover history"
                );
                cx.write_log(Level::Error, "recover", text);
            }
            Some(Decision::LiftRestrictions) if cx.get_mut::<Containers>().lift_throttle(now) => {
                cx.write_log(
                    Level::Info,
                    "recover",
                    format_args!("containers are no longer restrained"),
                );
            }
            Some(Decision::LiftRestrictions) | None => {}
        }
    }

    /// Runs the action in its own task, so that Ctrl-C cannot interrupt it.
    pub(super) fn start_action(
        &mut self,
        kernel: &mut KernelContext,
        strategy: RecoveryStrategy,
        target: Name,
    ) {
        let space = if target.is_empty() { "" } else { " " };
        kernel.write_log(
            Level::Warn,
            "recover",
            format_args!("running {}{space}{target}", strategy.name()),
        );
        self.action = Some(
            kernel.start_task(actions::ACTION_TIMEOUT, async move |mut cx| {
                actions::run(&mut cx, strategy, &target).await
            }),
        );
    }

    pub(in crate::foresight) fn poll_action(&mut self, cx: &KernelContext) {
        let Some(result) = self.action.as_ref().and_then(|it| it.try_recv()) else {
            return;
        };
        self.action = None;
        let result = result
            .map_err(Failure::from)
            .flatten()
            .map_err(|it| it.text);
        if let Some(attempt) = self.recovery.finish(cx.now(), result)
            && let Outcome::Failed(reason) = &attempt.outcome
        {
            cx.write_log(
                Level::Warn,
                "recover",
                format_args!("{} failed: {reason}", attempt.strategy.name()),
            );
        }
    }
}

/// Chooses the target of a strategy for a warning; `None` if there is no culprit.
fn target(
    strategy: RecoveryStrategy,
    watch: &SignalTracker,
    health: &Health,
    cx: &KernelContext,
) -> Option<Name> {
    match (strategy, watch.key.signal) {
        (RecoveryStrategy::RestartContainer | RecoveryStrategy::ShedLoad, Signal::Memory) => {
            let growth = |it: &SignalTracker| i128::from(it.trend.rise()) * i128::from(it.limit);
            let containers = health
                .watches
                .iter()
                .filter(|it| it.key.signal == Signal::ContainerMemory);
            let fastest = containers.max_by_key(|it| growth(it))?;
            // Blame a container only if it accounts for most of the growth; otherwise the leak may be in the kernel.
            (growth(fastest) > growth(watch).max(0) / 2).then(|| fastest.key.subject.clone())
        }
        (RecoveryStrategy::ShedLoad, _) => {
            let computing = cx
                .get::<Containers>()
                .table
                .programs()
                .filter(|it| it.is_computing);
            Some(computing.max_by_key(|it| it.busy)?.name.clone())
        }
        _ if actions::takes_target(strategy) => Some(watch.key.subject.clone()),
        _ => Some(Name::new()),
    }
}
