//! Decides what is done about warnings, and checks whether it has helped.
//!
//! Limits: one action at a time, `ATTEMPTS_MAX` for a trouble, and the last `RECOVERIES_MAX` of them.
//! Invariant: only enabled strategies are decided on.

mod actions;
pub mod commands;
mod table;
#[cfg(test)]
mod tests;
mod turn;

use self::table::{cool_down, remedies};
use super::health::Health;
use super::health::trend::ONE;
use super::health::watch::{Key, Severity, Watch};
use super::remember;
use crate::config::foresight::{Strategy, StrategySet};
use crate::workloads::name::Name;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};

limits! {
    /// Attempts to recover from one trouble, before it is left to a person.
    ATTEMPTS_MAX = 3;
    /// Attempts to recover that are remembered.
    RECOVERIES_MAX = 64;
}

/// An action has not helped if its signal is no better after the first of these, or still warns after the second.
const PATIENCE: [Duration; 2] = [Duration::from_secs(30), Duration::from_secs(150)];
/// A warning that comes back sooner is the same trouble; restraints stay for so long after it.
const CALM: Duration = Duration::from_secs(300);

counters! {
    /// What became of attempts to recover.
    pub struct Counters: "recover" {
        /// Strategies that were run.
        attempts,
        /// Strategies that did not have their effect.
        failed,
        /// Warnings that ended after a strategy.
        cleared,
        /// Troubles that were left to a person.
        given_up,
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    Running,
    /// Its effect was verified.
    Done,
    Failed(String),
    /// The warning has ended afterwards.
    Cleared,
    NoHelp,
}

pub struct Attempt {
    pub at: Instant,
    pub strategy: Strategy,
    pub target: Name,
    /// `None` for a command.
    pub cause: Option<Key>,
    /// From the decision until the effect was verified.
    pub took: Option<Duration>,
    pub outcome: Outcome,
}

pub struct Trouble {
    pub key: Key,
    pub attempts: usize,
    pub is_given_up: bool,
    /// The place in its remedies that is tried next.
    next: usize,
    /// When the last action began, and the level then, until it is judged.
    trial: Option<(Instant, i64)>,
    /// When it last warned, or was near its limit.
    seen_at: Instant,
    has_restrained: bool,
}

#[derive(PartialEq, Eq, Debug)]
pub enum Decision {
    Act(Strategy, Name),
    GiveUp(Key),
    LiftRestraints,
}

/// The target of a strategy for a warning, if its precondition holds.
pub type Aim<'a> = dyn FnMut(Strategy, &Watch) -> Option<Name> + 'a;

pub struct Recovery {
    pub automatic: StrategySet,
    pub troubles: Vec<Trouble>,
    pub history: VecDeque<Attempt>,
    pub counters: Counters,
    /// It has throttled, shed or degraded by itself.
    has_restrained: bool,
    /// Its first step.
    started: Option<Instant>,
}

impl Recovery {
    pub fn new(automatic: StrategySet) -> Self {
        Self {
            automatic,
            troubles: Vec::new(),
            history: VecDeque::new(),
            counters: Counters::default(),
            has_restrained: false,
            started: None,
        }
    }

    /// After each sample of `health`. `finish` must follow an `Act`.
    pub fn step(&mut self, now: Instant, health: &Health, aim: &mut Aim<'_>) -> Option<Decision> {
        self.started.get_or_insert(now);
        if self.is_busy() {
            return None;
        }
        self.follow(now, health);
        if self.has_restrained && !self.troubles.iter().any(|it| it.has_restrained) {
            self.has_restrained = false;
            return Some(Decision::LiftRestraints);
        }
        (0..self.troubles.len()).find_map(|index| {
            let trouble = &self.troubles[index];
            let watch = health.watch(&trouble.key)?;
            let is_due = watch.is_warning() && trouble.trial.is_none();
            is_due.then(|| self.decide(now, index, watch, aim))?
        })
    }

    /// Notes new troubles, judges trials, and forgets what is over.
    fn follow(&mut self, now: Instant, health: &Health) {
        for watch in health.warnings() {
            if !self.troubles.iter().any(|it| it.key == watch.key) {
                self.troubles.push(Trouble {
                    key: watch.key.clone(),
                    attempts: 0,
                    is_given_up: false,
                    next: 0,
                    trial: None,
                    seen_at: now,
                    has_restrained: false,
                });
            }
        }
        for trouble in &mut self.troubles {
            let watch = health.watch(&trouble.key);
            let level = watch.map_or(0, |it| it.trend.newest());
            let is_warning = watch.is_some_and(Watch::is_warning);
            // A restraint that only keeps the level from rising has to stay.
            if is_warning || trouble.has_restrained && level > ONE / 2 {
                trouble.seen_at = now;
            }
            let Some((at, before)) = trouble.trial else {
                continue;
            };
            let patience = PATIENCE[usize::from(level <= before && level < ONE)];
            if is_warning && now < at + patience {
                continue;
            }
            trouble.trial = None;
            let is_its = |it: &&mut Attempt| it.at == at && it.outcome == Outcome::Done;
            if let Some(attempt) = self.history.iter_mut().find(is_its) {
                attempt.outcome = if is_warning {
                    Outcome::NoHelp
                } else {
                    Outcome::Cleared
                };
                self.counters.cleared += u64::from(!is_warning);
            }
        }
        self.troubles.retain(|it| now < it.seen_at + CALM);
    }

    fn decide(
        &mut self,
        now: Instant,
        index: usize,
        watch: &Watch,
        aim: &mut Aim<'_>,
    ) -> Option<Decision> {
        let (trouble, all) = (&self.troubles[index], remedies(watch.key.signal));
        let is_emergency = watch.severity() == Some(Severity::Emergency);
        let places = (trouble.next..all.len()).chain(0..trouble.next);
        let possible = places.filter(|place| self.automatic.has(all[*place]));
        let possible = possible.filter_map(|place| Some((place, aim(all[place], watch)?)));
        let (last, usual): (Vec<_>, Vec<_>) =
            possible.partition(|(place, _)| all[*place].ends_the_node());
        // An emergency does not wait for the cool-down of another strategy.
        let usual = usual
            .into_iter()
            .filter(|_| trouble.attempts < ATTEMPTS_MAX);
        let mut choices = usual.chain(last.into_iter().filter(|_| is_emergency));
        let is_ready = |(place, target): &(usize, Name)| self.is_cool(now, all[*place], target);
        let choice = choices.find(is_ready);
        let trouble = &mut self.troubles[index];
        let Some((place, target)) = choice else {
            let is_over = trouble.attempts >= ATTEMPTS_MAX && !trouble.is_given_up;
            trouble.is_given_up |= is_over;
            self.counters.given_up += u64::from(is_over);
            return is_over.then(|| Decision::GiveUp(watch.key.clone()));
        };
        let strategy = all[place];
        (trouble.attempts, trouble.next) = (trouble.attempts + 1, place + 1);
        trouble.trial = Some((now, watch.trend.newest()));
        if matches!(
            strategy,
            Strategy::Throttle | Strategy::ShedLoad | Strategy::Degrade
        ) {
            (trouble.has_restrained, self.has_restrained) = (true, true);
        }
        self.begin(now, strategy, target.clone(), Some(watch.key.clone()));
        Some(Decision::Act(strategy, target))
    }

    fn is_cool(&self, now: Instant, strategy: Strategy, target: &Name) -> bool {
        let mut newest_first = self.history.iter().rev();
        let last = newest_first.find(|it| it.strategy == strategy && it.target == *target);
        let since = last
            .map(|it| it.at)
            .or(self.started.filter(|_| strategy.ends_the_node()));
        since.is_none_or(|since| now >= since + cool_down(strategy))
    }

    fn is_busy(&self) -> bool {
        self.history
            .back()
            .is_some_and(|it| it.outcome == Outcome::Running)
    }

    fn begin(&mut self, at: Instant, strategy: Strategy, target: Name, cause: Option<Key>) {
        self.counters.attempts += 1;
        let attempt = Attempt {
            at,
            strategy,
            target,
            cause,
            took: None,
            outcome: Outcome::Running,
        };
        remember(&mut self.history, RECOVERIES_MAX, attempt);
    }

    /// The running action has had its effect, or has not.
    pub fn finish(&mut self, now: Instant, result: Result<(), String>) -> Option<&Attempt> {
        let attempt = self.history.back_mut()?;
        self.counters.failed += u64::from(result.is_err());
        attempt.took = Some(now.since(attempt.at));
        attempt.outcome = result.map_or_else(Outcome::Failed, |()| Outcome::Done);
        Some(attempt)
    }

    pub fn usage(&self) -> Usage {
        usage!(RECOVERIES_MAX, used: self.history.len()).ring()
    }
}
