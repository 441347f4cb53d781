//! Carries out what recovery has decided.

use super::{ATTEMPTS_MAX, Decision, Outcome, actions};
use crate::config::foresight::Strategy;
use crate::foresight::Foresight;
use crate::foresight::health::Health;
use crate::foresight::health::signals::Signal;
use crate::foresight::health::watch::Watch;
use crate::subsystem::Around;
use crate::workloads::containers::Containers;
use crate::workloads::name::Name;
use rayos_base::failure::Failure;
use rayos_base::log::Level;

impl Foresight {
    pub(in crate::foresight) fn recover(&mut self, around: &mut Around) {
        let (now, health) = (around.now(), &self.health);
        let decision = self.recovery.step(now, health, &mut |strategy, watch| {
            let target = target(strategy, watch, health, around)?;
            let mut programs = around.get::<Containers>().programs();
            if strategy == Strategy::RestartContainer {
                programs.find(|it| *it.name == target && it.has_restart_policy)?;
            }
            actions::check(strategy, &target, around)
                .is_ok()
                .then_some(target)
        });
        match decision {
            Some(Decision::Act(strategy, target)) => self.start_action(around, strategy, target),
            Some(Decision::GiveUp(key)) => {
                let text = format_args!(
                    "{key}: {ATTEMPTS_MAX} attempts have not helped; see recover history"
                );
                around.note(Level::Error, "recover", text);
            }
            Some(Decision::LiftRestraints)
                if around.get_mut::<Containers>().lift_restraints(now) =>
            {
                around.note(
                    Level::Info,
                    "recover",
                    format_args!("containers are no longer restrained"),
                );
            }
            Some(Decision::LiftRestraints) | None => {}
        }
    }

    /// As a task of its own, so that Ctrl-C cannot end it half-way.
    pub(super) fn start_action(&mut self, around: &mut Around, strategy: Strategy, target: Name) {
        let space = if target.is_empty() { "" } else { " " };
        around.note(
            Level::Warn,
            "recover",
            format_args!("running {}{space}{target}", strategy.name()),
        );
        self.action = Some(around.start_task(actions::LIMIT, async move |mut cx| {
            actions::run(&mut cx, strategy, &target).await
        }));
    }

    pub(in crate::foresight) fn take_action(&mut self, around: &Around) {
        let Some(result) = self.action.as_ref().and_then(|it| it.take()) else {
            return;
        };
        self.action = None;
        let result = result
            .map_err(Failure::from)
            .flatten()
            .map_err(|it| it.text);
        if let Some(attempt) = self.recovery.finish(around.now(), result)
            && let Outcome::Failed(why) = &attempt.outcome
        {
            around.note(
                Level::Warn,
                "recover",
                format_args!("{} failed: {why}", attempt.strategy.name()),
            );
        }
    }
}

/// Whom a strategy is used on for a warning; `None` if nobody is to blame.
fn target(strategy: Strategy, watch: &Watch, health: &Health, around: &Around) -> Option<Name> {
    match (strategy, watch.key.signal) {
        (Strategy::RestartContainer | Strategy::ShedLoad, Signal::Memory) => {
            let grown = |it: &Watch| i128::from(it.trend.rise()) * i128::from(it.limit);
            let containers = health
                .watches
                .iter()
                .filter(|it| it.key.signal == Signal::ContainerMemory);
            let fastest = containers.max_by_key(|it| grown(it))?;
            // A leak in the kernel is not a container's fault.
            (grown(fastest) > grown(watch).max(0) / 2).then(|| fastest.key.subject.clone())
        }
        (Strategy::ShedLoad, _) => {
            let computing = around
                .get::<Containers>()
                .programs()
                .filter(|it| it.is_computing);
            Some(computing.max_by_key(|it| it.busy)?.name.clone())
        }
        _ if actions::takes_target(strategy) => Some(watch.key.subject.clone()),
        _ => Some(Name::new()),
    }
}
