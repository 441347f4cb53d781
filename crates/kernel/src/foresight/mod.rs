//! Resource forecasts, failure prediction, and recovery.
//!
//! This layer is above `workloads` and `mesh` because it acts on both. One sample every `SAMPLE_PERIOD` feeds three state
//! machines: `predict`, `health`, and `recover`, which acts on the warnings of `health`.
//!
//! Invariant: with the default settings, this subsystem only observes and logs.

pub mod health;
mod predict;
pub(crate) mod recover;

use self::predict::history::HistoryReader;
use self::recover::Recovery;
use crate::clients::NetClients;
use crate::cmdline::foresight::ReservePolicy;
use crate::mesh::gateway::Mesh;
use crate::net::network::Network;
use crate::observe::archive::MetricArchiver;
use crate::storage::Storage;
use crate::storage::chunks::Chunks;
use crate::subsystem::{KernelContext, SampleSchedule, Subsystem, SubsystemEntry, uses};
use crate::threats::ThreatMonitor;
use crate::workloads::containers::Containers;
use crate::workloads::vm::Guests;
use alloc::boxed::Box;
use health::commands::FaultInjection;
use rayos_anomaly::SAMPLE_PERIOD;
use rayos_anomaly::health::Health;
use rayos_anomaly::predict::{
    CONNECTIONS_INDEX, CONTAINER_CPU_INDEX, MEMORY_INDEX, Predictor, ResourceTotals,
};
use rayos_base::failure::Failure;
use rayos_base::log::Level;
use rayos_base::measurement::{Measurement, MeasurementVisitor};
use rayos_base::metric::Usage;
use rayos_base::oneshot::Receiver;
use rayos_base::time::{Duration, Instant};

uses!(Foresight: Storage, Chunks, Network, NetClients, Guests, Containers, Mesh, MetricArchiver, ThreatMonitor);

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[
        predict::commands::COMMANDS,
        health::commands::COMMANDS,
        recover::commands::COMMANDS,
    ],
    limits: &[
        rayos_anomaly::predict::LIMITS,
        rayos_anomaly::health::LIMITS,
        recover::LIMITS,
    ],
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
    history: HistoryReader,
    reserve: ReservePolicy,
    /// The sample that the models have not seen yet. They run in a tick of their own.
    sample: Option<Sample>,
    signals: health::signals::SignalReader,
    /// The running recovery action.
    action: Option<RunningTask>,
    injection: FaultInjection,
}

#[derive(Default)]
struct Sample {
    at: Instant,
    late: Duration,
    totals: ResourceTotals,
    gauges: health::signals::SignalGauges,
}

impl Foresight {
    fn new(cx: &KernelContext) -> Self {
        let settings = cx.boot_view().config.foresight;
        Self {
            predictor: Predictor::default(),
            health: Health::default(),
            recovery: Recovery::new(settings.automatic),
            history: HistoryReader::default(),
            reserve: settings.reserve,
            sample: None,
            signals: health::signals::SignalReader::default(),
            action: None,
            injection: FaultInjection::default(),
        }
    }

    /// Returns the subsystem, or an error if it is disabled.
    fn of(cx: &KernelContext) -> Result<&Self, &'static str> {
        if cx.boot_view().config.foresight.is_on {
            Ok(cx.get())
        } else {
            Err("foresight is off; boot without foresight=off")
        }
    }

    #[inline(never)]
    fn update_models(&mut self, cx: &mut KernelContext) {
        let Some(mut sample) = self.sample.take() else {
            return;
        };
        let now = cx.now();
        self.injection.step(cx);
        predict::read_machine(cx, &mut sample.totals);
        self.predictor.sample(sample.at, sample.totals);
        self.history.on_sample(cx);
        self.apply_reserves(cx);
        let readings = self.signals.read(cx, &sample.gauges, sample.late);
        self.health.sample(now, readings, &mut |watch| {
            if watch.is_warning() {
                cx.write_log(Level::Warn, "health", format_args!("{watch}"))
            } else {
                cx.write_log(
                    Level::Info,
                    "health",
                    format_args!("{}: cleared", watch.key),
                )
            }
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
        throttle.reserve_bytes = bytes;
        throttle.reserve_cpu_percent = cpu_percent;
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
        if self.sample.is_some() && cx.maybe_claim_sampling() {
            self.update_models(cx);
        }
    }

    fn sample_schedule(&self, cx: &KernelContext) -> Option<SampleSchedule> {
        let schedule = SampleSchedule::after(cx.now(), SAMPLE_PERIOD);
        cx.boot_view().config.foresight.is_on.then_some(schedule)
    }

    fn begin_sample(&mut self, _: &mut KernelContext, _: Instant) {
        self.sample = Some(Sample::default());
    }

    fn on_measurement(&mut self, measurement: &Measurement<'_>) {
        if let Some(sample) = &mut self.sample {
            sample.totals.add(measurement);
            sample.gauges.record(measurement);
        }
    }

    fn end_sample(&mut self, _: &mut KernelContext, at: Instant, late: Duration) {
        if let Some(sample) = &mut self.sample {
            sample.at = at;
            sample.late = late;
        }
    }

    fn next_deadline(&self, _: &KernelContext) -> Option<Instant> {
        let has_result = self.action.as_ref().is_some_and(Receiver::is_ready);
        (has_result || self.sample.is_some()).then_some(Instant::ZERO)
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
            let advice = self.recovery.advice(&watch.key);
            visit("health predict", format_args!("{watch}{advice}"));
        }
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        self.predictor.counters.visit(&[], visit);
        self.history.visit_measurements(visit);
        self.health.counters.visit(&[], visit);
        self.recovery.counters.visit(&[], visit);
    }
}
