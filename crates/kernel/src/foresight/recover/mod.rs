//! Chooses recovery actions for warnings, and checks their effect.
//!
//! Limits: one action at a time, `ATTEMPTS_MAX` per incident, and a history of `RECOVERIES_MAX`.
//! Invariant: only enabled strategies are chosen.

mod actions;
pub(crate) mod commands;
mod threats;

use super::Lookup;
use crate::cmdline::foresight::RecoveryStrategy::*;
use crate::cmdline::foresight::{RecoveryStrategy, StrategySet};
use crate::foresight::Foresight;
use crate::subsystem::KernelContext;
use crate::workloads::containers::Containers;
use crate::workloads::name::Name;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_anomaly::health::Health;
use rayos_anomaly::health::signals::Signal;
use rayos_anomaly::health::watch::{FIXED_ONE, Severity, SignalKey, SignalTracker};
use rayos_base::failure::Failure;
use rayos_base::log::Level;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};

limits! {
    /// Recovery attempts per incident before it is escalated to an operator.
    ATTEMPTS_MAX = 3;
    /// Recovery attempts retained in the history.
    RECOVERIES_MAX = 64;
}

/// How long to wait after an action before judging its effect. The action counts as ineffective if the warning is still
/// active by then.
///
/// The first timeout applies if the signal has become worse or is at its limit. The second applies otherwise.
const EFFECT_TIMEOUTS: [Duration; 2] = [Duration::from_secs(30), Duration::from_secs(150)];
/// How long an incident stays open, and its restrictions stay in force, after its last warning.
const QUIET_PERIOD: Duration = Duration::from_secs(300);

counters! {
    /// Recovery counters.
    pub struct Counters: "recover" {
        /// Recovery actions started.
        attempts,
        /// Recovery actions that failed or had no observable effect.
        failed,
        /// Warnings that cleared after a recovery action.
        cleared,
        /// Incidents escalated to an operator.
        escalated,
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AttemptOutcome {
    Running,
    /// The action's effect was verified.
    Done,
    Failed(String),
    /// The warning cleared after the action.
    Cleared,
    Ineffective,
}

pub struct RecoveryAttempt {
    pub at: Instant,
    pub strategy: RecoveryStrategy,
    pub target: Name,
    /// The signal whose warning caused the attempt, or `None` if a command or a threat started it.
    pub cause: Option<SignalKey>,
    pub is_for_threat: bool,
    /// The time from the decision until the action's effect was verified.
    pub took: Option<Duration>,
    pub outcome: AttemptOutcome,
}

pub struct RecoveryIncident {
    pub key: SignalKey,
    pub attempts: usize,
    pub is_escalated: bool,
    /// Index of the next remedy to try.
    next: usize,
    /// The start time of the last action, and the signal's level at that time. It is cleared once the action's effect
    /// has been judged.
    evaluation: Option<(Instant, i64)>,
    /// When the signal last warned, or was near its limit.
    seen_at: Instant,
    /// What `status` appends to the warning.
    advice: String,
    has_restricted: bool,
}

#[derive(PartialEq, Eq, Debug)]
pub enum RecoveryDecision {
    Act(RecoveryStrategy, Name),
    Escalate(SignalKey),
    LiftRestrictions,
}

/// Returns a strategy's target for a warning, or `None` if the strategy's precondition does not hold.
pub(crate) type TargetSelector<'a> =
    dyn FnMut(RecoveryStrategy, &SignalTracker) -> Option<Name> + 'a;

#[derive(Default)]
pub struct Recovery {
    pub automatic: StrategySet,
    pub incidents: Vec<RecoveryIncident>,
    pub history: VecDeque<RecoveryAttempt>,
    pub counters: Counters,
    /// Whether an automatic action has throttled, shed or degraded containers.
    has_restricted: bool,
    /// Time of the first step.
    started: Option<Instant>,
}

impl Recovery {
    pub fn new(automatic: StrategySet) -> Self {
        Self {
            automatic,
            ..Self::default()
        }
    }

    /// Decides what to do after each sample of `health`. If the decision is `Act`, the caller must later call `finish`.
    pub fn step(
        &mut self,
        now: Instant,
        health: &Health,
        select_target: &mut TargetSelector<'_>,
    ) -> Option<RecoveryDecision> {
        self.started.get_or_insert(now);
        if self.is_busy() {
            return None;
        }
        self.update_incidents(now, health);
        if self.has_restricted && !self.incidents.iter().any(|it| it.has_restricted) {
            self.has_restricted = false;
            return Some(RecoveryDecision::LiftRestrictions);
        }
        (0..self.incidents.len()).find_map(|index| {
            let incident = &self.incidents[index];
            let watch = health.tracker(&incident.key)?;
            let is_due = watch.is_warning() && incident.evaluation.is_none();
            is_due.then(|| self.decide(now, index, watch, select_target))?
        })
    }

    /// Opens new incidents, evaluates actions, and drops expired incidents.
    fn update_incidents(&mut self, now: Instant, health: &Health) {
        for watch in health.warnings() {
            if !self.incidents.iter().any(|it| it.key == watch.key) {
                self.incidents.push(RecoveryIncident {
                    key: watch.key.clone(),
                    attempts: 0,
                    is_escalated: false,
                    next: 0,
                    evaluation: None,
                    seen_at: now,
                    advice: String::new(),
                    has_restricted: false,
                });
            }
        }

        for incident in &mut self.incidents {
            let watch = health.tracker(&incident.key);
            let level = watch.map_or(0, |it| it.trend.latest_level());
            let is_warning = watch.is_some_and(SignalTracker::is_warning);
            // Keep the incident open while the level is high. Closing it would lift its restrictions, and the level
            // might then rise again.
            if is_warning || incident.has_restricted && level > FIXED_ONE / 2 {
                incident.seen_at = now;
            }

            let Some((at, before)) = incident.evaluation else {
                continue;
            };
            let timeout = EFFECT_TIMEOUTS[usize::from(level <= before && level < FIXED_ONE)];
            if is_warning && now < at + timeout {
                continue;
            }

            incident.evaluation = None;
            let is_match =
                |it: &&mut RecoveryAttempt| it.at == at && it.outcome == AttemptOutcome::Done;
            if let Some(attempt) = self.history.iter_mut().find(is_match) {
                attempt.outcome = if is_warning {
                    AttemptOutcome::Ineffective
                } else {
                    AttemptOutcome::Cleared
                };
                self.counters.cleared += u64::from(!is_warning);
            }
        }

        self.incidents.retain(|it| now < it.seen_at + QUIET_PERIOD);
    }

    fn decide(
        &mut self,
        now: Instant,
        index: usize,
        watch: &SignalTracker,
        select_target: &mut TargetSelector<'_>,
    ) -> Option<RecoveryDecision> {
        let incident = &self.incidents[index];
        let all = remedies(watch.key.signal);
        let is_emergency = watch.severity() == Some(Severity::Emergency);
        let positions = (incident.next..all.len()).chain(0..incident.next);
        let possible = positions.filter(|position| self.automatic.contains(all[*position]));
        let possible =
            possible.filter_map(|position| Some((position, select_target(all[position], watch)?)));
        let (last_resorts, usual): (Vec<_>, Vec<_>) =
            possible.partition(|(position, _)| all[*position].stops_node());

        // In an emergency, use a last resort rather than wait for another strategy to cool down.
        let usual = usual
            .into_iter()
            .filter(|_| incident.attempts < ATTEMPTS_MAX);
        let mut choices = usual.chain(last_resorts.into_iter().filter(|_| is_emergency));
        let is_ready =
            |(position, target): &(usize, Name)| self.has_cooled_down(now, all[*position], target);
        let choice = choices.find(is_ready);

        let incident = &mut self.incidents[index];
        let Some((position, target)) = choice else {
            let should_escalate = incident.attempts >= ATTEMPTS_MAX && !incident.is_escalated;
            incident.is_escalated |= should_escalate;
            self.counters.escalated += u64::from(should_escalate);
            return should_escalate.then(|| RecoveryDecision::Escalate(watch.key.clone()));
        };

        let strategy = all[position];
        incident.attempts += 1;
        incident.next = position + 1;
        incident.evaluation = Some((now, watch.trend.latest_level()));
        if matches!(
            strategy,
            RecoveryStrategy::Throttle | RecoveryStrategy::ShedLoad | RecoveryStrategy::Degrade
        ) {
            incident.has_restricted = true;
            self.has_restricted = true;
        }

        self.begin(now, strategy, target.clone(), Some(watch.key.clone()));
        Some(RecoveryDecision::Act(strategy, target))
    }

    fn has_cooled_down(&self, now: Instant, strategy: RecoveryStrategy, target: &Name) -> bool {
        let mut newest_first = self.history.iter().rev();
        let last = newest_first.find(|it| it.strategy == strategy && it.target == *target);
        let since = last
            .map(|it| it.at)
            .or(self.started.filter(|_| strategy.stops_node()));
        since.is_none_or(|since| now >= since + cool_down(strategy))
    }

    fn is_busy(&self) -> bool {
        self.history
            .back()
            .is_some_and(|it| it.outcome == AttemptOutcome::Running)
    }

    fn begin(
        &mut self,
        at: Instant,
        strategy: RecoveryStrategy,
        target: Name,
        cause: Option<SignalKey>,
    ) {
        self.counters.attempts += 1;
        let attempt = RecoveryAttempt {
            at,
            strategy,
            target,
            cause,
            is_for_threat: false,
            took: None,
            outcome: AttemptOutcome::Running,
        };
        if self.history.len() == RECOVERIES_MAX {
            self.history.pop_front();
        }
        self.history.push_back(attempt);
    }

    /// Records the result of the running action.
    pub fn finish(&mut self, now: Instant, result: Result<(), String>) -> Option<&RecoveryAttempt> {
        let attempt = self.history.back_mut()?;
        self.counters.failed += u64::from(result.is_err());
        attempt.took = Some(now.since(attempt.at));
        attempt.outcome = result.map_or_else(AttemptOutcome::Failed, |()| AttemptOutcome::Done);
        Some(attempt)
    }

    /// Returns the clauses that `status` appends to the warning about `key`.
    pub fn advice(&self, key: &SignalKey) -> &str {
        let incident = self.incidents.iter().find(|it| it.key == *key);
        incident.map_or("", |it| it.advice.as_str())
    }

    pub fn usage(&self) -> Usage {
        usage!(RECOVERIES_MAX, used: self.history.len()).evicting()
    }
}

/// The strategies to try for a signal. A reboot or shutdown comes last, and is used only in an emergency that the
/// others have not resolved.
pub(crate) const fn remedies(signal: Signal) -> &'static [RecoveryStrategy] {
    match signal {
        Signal::ContainerMemory => &[RestartContainer],
        Signal::Memory => &[
            RestartContainer,
            ShedLoad,
            Drain,
            Degrade,
            FlushCaches,
            Defragment,
            Reboot,
        ],
        Signal::SlowTicks | Signal::MissedDeadlines => &[Throttle, ShedLoad, Degrade],
        Signal::Heat => &[Throttle, Drain, ShedLoad, Shutdown],
        Signal::FileSpace => &[CleanStorage],
        Signal::DiskLatency | Signal::DiskStall => &[RestartSubsystem],
        Signal::DiskErrors => &[RestartSubsystem, Drain],
        Signal::Retransmits | Signal::Link => &[ResetNetwork],
        Signal::Connections => &[FlushCaches, Degrade],
        Signal::Display => &[ResetDisplay],
        Signal::CorrectedErrors | Signal::DiskWear | Signal::DiskFailing => &[Drain, Degrade],
        Signal::StoreQuota | Signal::DiskQueue | Signal::Audit | Signal::LateSamples => &[],
    }
}

/// Returns the minimum time between two uses of a strategy on the same target. A reboot or shutdown also waits this
/// long after the node has started.
pub(crate) const fn cool_down(strategy: RecoveryStrategy) -> Duration {
    Duration::from_secs(match strategy {
        Throttle | Degrade | ShedLoad | Shutdown => 30,
        FlushCaches | ResetDisplay | RestartContainer | CleanStorage => 60,
        ResetNetwork | RestartSubsystem => 120,
        Defragment | Reboot => 600,
        Drain => 3600,
    })
}

pub(crate) const fn describe_effect(strategy: RecoveryStrategy) -> &'static str {
    match strategy {
        Defragment => "shrinks the heap and moves pages together",
        FlushCaches => "clears the DNS cache and closes the mesh's idle connections",
        Throttle => "halves the CPU share of all containers",
        Degrade => "starts no new containers",
        ShedLoad => "pauses a container",
        ResetNetwork => "resets network cards",
        ResetDisplay => "resets the virtual display",
        RestartSubsystem => "restarts a disk's driver, web or ssh",
        CleanStorage => "deletes images that no container uses",
        RestartContainer => "restarts a container",
        Drain => "moves the scheduled containers to other nodes",
        Reboot => "reboots the node",
        Shutdown => "powers the node off",
    }
}

impl Foresight {
    pub(in crate::foresight) fn recover(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        let health = &self.health;
        let decision = self.recovery.step(now, health, &mut |strategy, watch| {
            usable_target(strategy, watch, health, cx)
        });
        let automatic = self.recovery.automatic;
        for incident in &mut self.recovery.incidents {
            let watch = health.tracker(&incident.key).filter(|it| it.is_warning());
            incident.advice =
                watch.map_or_else(String::new, |it| advise(automatic, it, health, cx));
        }

        match decision.or_else(|| self.respond_to_threat(cx)) {
            Some(RecoveryDecision::Act(strategy, target)) => {
                self.start_action(cx, strategy, target)
            }
            Some(RecoveryDecision::Escalate(key)) => {
                let text = format_args!(
                    "{key}: {ATTEMPTS_MAX} attempts have not helped; see recover history"
                );
                cx.write_log(Level::Error, "recover", text);
            }
            Some(RecoveryDecision::LiftRestrictions)
                if cx.get_mut::<Containers>().lift_throttle() =>
            {
                cx.write_log(
                    Level::Info,
                    "recover",
                    format_args!("lifted the recovery limits on containers"),
                );
            }
            Some(RecoveryDecision::LiftRestrictions) | None => {}
        }
    }

    /// Runs the action in its own task, so that Ctrl-C cannot interrupt it.
    fn start_action(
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
            && let AttemptOutcome::Failed(reason) = &attempt.outcome
        {
            cx.write_log(
                Level::Warn,
                "recover",
                format_args!("{} failed: {reason}", attempt.strategy.name()),
            );
        }
    }
}

/// Returns the target of a strategy that may run by itself now, apart from its cool-down and from being enabled.
fn usable_target(
    strategy: RecoveryStrategy,
    watch: &SignalTracker,
    health: &Health,
    cx: &KernelContext,
) -> Option<Name> {
    let target = target(strategy, watch, health, cx)?;
    let table = &cx.get::<Containers>().table;
    if strategy == RestartContainer && !table.may_restart_preventively(cx.now(), &target) {
        return None;
    }
    actions::check_preconditions(strategy, &target, cx).ok()?;
    Some(target)
}

/// Names the container that is to blame for a warning, and the command that lets recovery restart it or drain the node.
fn advise(
    automatic: StrategySet,
    watch: &SignalTracker,
    health: &Health,
    cx: &KernelContext,
) -> String {
    let mut advice = String::new();
    if watch.key.signal == Signal::Memory
        && let Some(name) = leaking_container(watch, health)
    {
        advice = format!("; container {name} grows most");
    }

    for &strategy in remedies(watch.key.signal) {
        let is_advisable =
            matches!(strategy, RestartContainer | Drain) && !automatic.contains(strategy);
        if is_advisable && usable_target(strategy, watch, health, cx).is_some() {
            // The command replaces the list, so it must repeat the strategies that are enabled.
            advice += "; to let the node act, run recover auto ";
            for enabled in automatic.iter() {
                advice.extend([enabled.name(), ","]);
            }
            advice += strategy.name();
            break;
        }
    }
    advice
}

/// Returns the container that accounts for most of the growth of the node's memory. Without one, the kernel may leak.
fn leaking_container(memory: &SignalTracker, health: &Health) -> Option<Name> {
    let growth = |it: &SignalTracker| it.growth(memory.is_slow_leak());
    let containers = health
        .watches
        .iter()
        .filter(|it| it.key.signal == Signal::ContainerMemory);
    let fastest = containers.max_by_key(|it| growth(it))?;
    let is_to_blame = growth(memory) > 0 && growth(fastest) > growth(memory) / 2;
    is_to_blame.then(|| fastest.key.subject.clone())
}

/// Whether the containers together account for most of the growth of the node's memory.
fn do_containers_leak(memory: &SignalTracker, health: &Health) -> bool {
    let growth = |it: &SignalTracker| it.growth(memory.is_slow_leak()).max(0);
    let containers = health
        .watches
        .iter()
        .filter(|it| it.key.signal == Signal::ContainerMemory);
    containers.map(growth).sum::<i128>() > growth(memory) / 2
}

/// Chooses what a strategy should act on to clear a warning. Returns `None` if the cause cannot be identified.
fn target(
    strategy: RecoveryStrategy,
    watch: &SignalTracker,
    health: &Health,
    cx: &KernelContext,
) -> Option<Name> {
    match (strategy, watch.key.signal) {
        (RecoveryStrategy::RestartContainer | RecoveryStrategy::ShedLoad, Signal::Memory) => {
            leaking_container(watch, health)
        }
        // A leak would move with its containers, also if it is spread over so many that none of them is to blame.
        (RecoveryStrategy::Drain, Signal::Memory) => {
            (!do_containers_leak(watch, health)).then(Name::new)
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

#[cfg(test)]
mod tests;
