//! Keeps the last minutes of the key metrics for live views.

use crate::subsystem::{KernelContext, SampleSchedule, Subsystem, SubsystemEntry};
use alloc::boxed::Box;
use rayos_base::measurement::Measurement;
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_monitoring::history::{LIMITS, ROW_PERIOD};

pub(crate) use rayos_monitoring::history::MetricHistory;

pub(crate) const ENTRY: SubsystemEntry = SubsystemEntry {
    limits: &[LIMITS],
    ..SubsystemEntry::with_constructor(|_| Box::<MetricHistory>::default())
};

impl Subsystem for MetricHistory {
    fn sample_schedule(&self, _: &KernelContext) -> Option<SampleSchedule> {
        Some(SampleSchedule::while_observing(ROW_PERIOD))
    }

    fn on_measurement(&mut self, measurement: &Measurement<'_>) {
        self.record(measurement);
    }

    fn end_sample(&mut self, _: &mut KernelContext, at: Instant, _late: Duration) {
        self.end_row(at);
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }

    fn visit_usages(&self, _: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        MetricHistory::visit_usages(self, visit);
    }
}
