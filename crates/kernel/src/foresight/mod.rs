//! L6: forecasts resources, sees failures coming, and recovers from them.
//!
//! It is above `workloads` and `mesh` because it acts on both. One sample every `PERIOD` feeds three machines:
//! `predict`, `health`, and `recover`, which decides on the warnings of `health`.
//!
//! Invariant: with the usual settings it only looks and logs.

pub mod health;
pub mod predict;
pub mod recover;

use self::health::Health;
use self::health::inject::Injection;
use self::predict::Predictor;
use self::predict::resources::{CONNECTIONS, CONTAINER_CPU, MEMORY, Totals};
use self::recover::Recovery;
use crate::config::foresight::Reserve;
use crate::mesh::gateway::Mesh;
use crate::net::network::Network;
use crate::subsystem::{Around, Entry, Subsystem};
use crate::workloads::containers::Containers;
use alloc::boxed::Box;
use rayos_base::failure::Failure;
use rayos_base::log::Level;
use rayos_base::measurement::Visit;
use rayos_base::metric::Usage;
use rayos_base::oneshot::Answer;
use rayos_base::time::{Duration, Instant};

/// Between two samples.
pub const PERIOD: Duration = Duration::from_secs(5);

pub const ENTRY: Entry = Entry {
    commands: &[
        predict::commands::ROWS,
        health::commands::ROWS,
        recover::commands::ROWS,
    ],
    limits: &[predict::OWN, health::OWN, recover::OWN],
    ..Entry::of(|around| Box::new(Foresight::new(around)))
};

type Running = Answer<Result<(), Failure>>;

pub struct Foresight {
    pub predictor: Predictor,
    pub health: Health,
    pub recovery: Recovery,
    reserve: Reserve,
    /// `FAR_FUTURE` while it is off.
    due: Instant,
    /// The sample is due, and waits for a tick of its own: with those of `observe` it would exceed the budget.
    is_next: bool,
    senses: health::sense::Senses,
    /// The action that `recovery` has decided on.
    action: Option<Running>,
    injection: Injection,
}

impl Foresight {
    fn new(around: &Around) -> Self {
        let settings = around.boot().config.foresight;
        Self {
            predictor: Predictor::default(),
            health: Health::default(),
            recovery: Recovery::new(settings.automatic),
            reserve: settings.reserve,
            due: match settings.is_on {
                true => around.now().grid_after(PERIOD),
                false => Instant::FAR_FUTURE,
            },
            is_next: false,
            senses: health::sense::Senses::default(),
            action: None,
            injection: Injection::default(),
        }
    }

    /// For commands that need samples.
    fn of(around: &Around) -> Result<&Self, &'static str> {
        match around.boot().config.foresight.is_on {
            true => Ok(around.get()),
            false => Err("foresight is off; boot without foresight=off"),
        }
    }

    #[inline(never)]
    fn sample(&mut self, around: &mut Around) {
        let now = around.now();
        let late = now.since(self.due);
        // No interval is shorter than half a period, so that a late loop does not sample twice at once.
        self.due = (now + Duration::from_nanos(PERIOD.as_nanos() / 2)).grid_after(PERIOD);
        self.injection.step(around);
        let mut totals = Totals::of_machine(around);
        let mut gauges = health::sense::Gauges::default();
        around.visit_events(&mut |measurement| {
            totals.add(measurement);
            gauges.take(measurement);
        });
        self.predictor.sample(now, totals);
        self.keep_reserves(around);
        let readings = self.senses.read(around, &gauges, late);
        self.health
            .sample(now, readings, &mut |watch| match watch.is_warning() {
                true => around.note(Level::Warn, "health", format_args!("{watch}")),
                false => around.note(
                    Level::Info,
                    "health",
                    format_args!("{}: cleared", watch.key),
                ),
            });
        self.recover(around);
    }

    /// Bytes of memory, TCP connections, and percent of a core that are kept free.
    fn reserves(&self) -> [u64; 3] {
        [MEMORY, CONNECTIONS, CONTAINER_CPU]
            .map(|it| self.predictor.growth(it) * self.reserve.percent() / 100)
    }

    fn keep_reserves(&self, around: &mut Around) {
        let [bytes, connections, cpu_percent] = self.reserves();
        let restraint = &mut around.get_mut::<Containers>().restraint;
        (restraint.reserve_bytes, restraint.reserve_cpu_percent) = (bytes, cpu_percent);
        let table = around.get::<Network>().tcp().view().connections;
        let free = table.capacity.saturating_sub(table.used.unwrap_or(0));
        let gateway = &mut around.get_mut::<Mesh>().gateway;
        let room = (free + gateway.idle.len() as u64).saturating_sub(connections);
        gateway.idle.most = (connections > 0).then_some(room as usize);
    }
}

impl Subsystem for Foresight {
    fn step(&mut self, around: &mut Around) {
        if self.action.is_some() {
            self.take_action(around);
        }
        if around.now() >= self.due {
            self.is_next = !self.is_next;
            if !self.is_next {
                self.sample(around);
            }
        }
    }

    fn next_deadline(&self, _: &Around) -> Option<Instant> {
        match &self.action {
            Some(action) if action.has_come() => Some(Instant::ZERO),
            _ => Some(self.due).filter(|due| *due != Instant::FAR_FUTURE),
        }
    }

    fn is_at_rest(&self, _: &Around) -> bool {
        self.action.is_none()
    }

    fn visit_usages(&self, _: &Around, visit: &mut dyn FnMut(&Usage)) {
        self.predictor.visit_usages(visit);
        self.health.visit_usages(visit);
        visit(&self.recovery.usage());
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        for watch in self.health.warnings() {
            visit("health predict", format_args!("{watch}"));
        }
    }

    fn visit_measurements(&self, _: &Around, visit: &mut Visit<'_>) {
        self.predictor.counters.visit(&[], visit);
        self.health.counters.visit(&[], visit);
        self.recovery.counters.visit(&[], visit);
    }
}

/// Appends to a list that keeps its newest `most` items.
fn remember<T>(list: &mut alloc::collections::VecDeque<T>, most: usize, item: T) {
    if list.len() == most {
        list.pop_front();
    }
    list.push_back(item);
}
