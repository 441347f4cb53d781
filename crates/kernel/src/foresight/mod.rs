//! Resource forecasts, failure prediction, and recovery.
//!
//! This layer is above `workloads` and `mesh` because it acts on both. One sample every `SAMPLE_PERIOD` feeds three state
//! machines: `predict`, `health`, and `recover`, which acts on the warnings of `health`.
//!
//! Invariant: with the default settings, this subsystem only observes and logs.

pub mod health;
pub mod predict;
pub(crate) mod recover;

use self::health::Health;
use self::predict::Predictor;
use self::recover::Recovery;
use crate::config::foresight::ReservePolicy;
use crate::mesh::gateway::Mesh;
use crate::net::network::Network;
use crate::subsystem::{KernelContext, Subsystem, SubsystemEntry};
use crate::workloads::containers::Containers;
use alloc::boxed::Box;
use health::commands::FaultInjection;
use predict::{CONNECTIONS_INDEX, CONTAINER_CPU_INDEX, MEMORY_INDEX, ResourceTotals};
use rayos_base::failure::Failure;
use rayos_base::log::Level;
use rayos_base::measurement::MeasurementVisitor;
use rayos_base::metric::Usage;
use rayos_base::oneshot::Receiver;
use rayos_base::time::{Duration, Instant};

/// The sampling interval.
pub const SAMPLE_PERIOD: Duration = Duration::from_secs(5);

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    uses: &["Storage", "Network", "NetClients", "Containers", "Mesh"],
    commands: &[
        predict::commands::COMMANDS,
        health::commands::COMMANDS,
        recover::commands::COMMANDS,
    ],
    limits: &[predict::LIMITS, health::LIMITS, recover::LIMITS],
    controllers: &[
        predict::commands::PredictConfig::CONTROLLER,
        recover::commands::RecoverConfig::CONTROLLER,
    ],
    ..SubsystemEntry::with_constructor(|cx| Box::new(Foresight::new(cx)))
};

type RunningTask = Receiver<Result<(), Failure>>;

pub struct Foresight {
    pub predictor: Predictor,
    pub health: Health,
    pub recovery: Recovery,
    reserve: ReservePolicy,
    /// Time of the next sample; `FAR_FUTURE` while disabled.
    due: Instant,
    sampler: health::signals::SignalSampler,
    /// The running recovery action.
    action: Option<RunningTask>,
    injection: FaultInjection,
}

impl Foresight {
    fn new(cx: &KernelContext) -> Self {
        let settings = cx.boot_view().config.foresight;
        Self {
            predictor: Predictor::default(),
            health: Health::default(),
            recovery: Recovery::new(settings.automatic),
            reserve: settings.reserve,
            due: match settings.is_on {
                true => cx.now().next_multiple(SAMPLE_PERIOD),
                false => Instant::FAR_FUTURE,
            },
            sampler: health::signals::SignalSampler::default(),
            action: None,
            injection: FaultInjection::default(),
        }
    }

    /// Returns the subsystem, or an error if it is disabled.
    fn of(cx: &KernelContext) -> Result<&Self, &'static str> {
        match cx.boot_view().config.foresight.is_on {
            true => Ok(cx.get()),
            false => Err("foresight is off; boot without foresight=off"),
        }
    }

    #[inline(never)]
    fn sample(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        let late = now.since(self.due);
        // Wait at least half a period, so that a late tick does not cause two samples in quick succession.
        self.due =
            (now + Duration::from_nanos(SAMPLE_PERIOD.as_nanos() / 2)).next_multiple(SAMPLE_PERIOD);
        self.injection.step(cx);
        let mut totals = ResourceTotals::of_machine(cx);
        let mut gauges = health::signals::SignalGauges::default();
        cx.visit_without_limits(&mut |measurement| {
            totals.add(measurement);
            gauges.record(measurement);
        });
        self.predictor.sample(now, totals);
        self.apply_reserves(cx);
        let readings = self.sampler.read(cx, &gauges, late);
        self.health
            .sample(now, readings, &mut |watch| match watch.is_warning() {
                true => cx.write_log(Level::Warn, "health", format_args!("{watch}")),
                false => cx.write_log(
                    Level::Info,
                    "health",
                    format_args!("{}: cleared", watch.key),
                ),
            });
        self.recover(cx);
    }

    /// Returns the reserves that are kept free: memory in bytes, TCP connections, and CPU in percent of a core.
    fn reserves(&self) -> [u64; 3] {
        [MEMORY_INDEX, CONNECTIONS_INDEX, CONTAINER_CPU_INDEX]
            .map(|it| self.predictor.forecast_growth(it) * self.reserve.percent() / 100)
    }

    fn apply_reserves(&self, cx: &mut KernelContext) {
        let [bytes, connections, cpu_percent] = self.reserves();
        let throttle = &mut cx.get_mut::<Containers>().throttle;
        (throttle.reserve_bytes, throttle.reserve_cpu_percent) = (bytes, cpu_percent);
        let table = cx.get::<Network>().tcp().view().connections;
        let free = table.capacity.saturating_sub(table.used.unwrap_or(0));
        let gateway = &mut cx.get_mut::<Mesh>().gateway;
        let idle_max = (free + gateway.idle.len() as u64).saturating_sub(connections);
        gateway.idle.limit = (connections > 0).then_some(idle_max as usize);
    }
}

impl Subsystem for Foresight {
    fn step(&mut self, cx: &mut KernelContext) {
        if self.action.is_some() {
            self.poll_action(cx);
        }
        if cx.now() >= self.due && cx.maybe_claim_sampling() {
            self.sample(cx);
        }
    }

    fn next_deadline(&self, _: &KernelContext) -> Option<Instant> {
        match &self.action {
            Some(action) if action.is_ready() => Some(Instant::ZERO),
            _ => Some(self.due).filter(|due| *due != Instant::FAR_FUTURE),
        }
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        self.action.is_none()
    }

    fn visit_usages(&self, _: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        self.predictor.visit_usages(visit);
        self.health.visit_usages(visit);
        visit(&self.recovery.usage());
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        for watch in self.health.warnings() {
            visit("health predict", format_args!("{watch}"));
        }
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        self.predictor.counters.visit(&[], visit);
        self.health.counters.visit(&[], visit);
        self.recovery.counters.visit(&[], visit);
    }
}

/// Appends `item` to `list`, dropping the oldest item if the list already holds `capacity` items.
fn push_bounded<T>(list: &mut alloc::collections::VecDeque<T>, capacity: usize, item: T) {
    if list.len() == capacity {
        list.pop_front();
    }
    list.push_back(item);
}
