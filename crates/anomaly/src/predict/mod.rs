//! Forecasts of the node's resources, a minute and two hours ahead.
//!
//! Limits: `RESOURCES_MAX` resources and `ANOMALIES_MAX` anomalies. Each resource keeps `FORECAST_SAMPLES` samples on
//! each of two time scales. Memory is allocated as the samples arrive.

pub mod forecaster;
pub mod trend;

use self::forecaster::{Anomaly, Forecaster, SeriesLengths};
use super::{SAMPLE_PERIOD, push_bounded};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use rayos_base::measurement::{Measurement, Value};
use rayos_base::metric::Usage;
use rayos_base::time::{Duration, Instant};
use rayos_monitoring::archive::{Chart, Metric, MetricQuery};

limits! {
    /// Resources that are forecast.
    RESOURCES_MAX = 32;
    /// Samples kept per resource and time scale. They span 21 minutes or 5 days, depending on the scale.
    FORECAST_SAMPLES = 256;
    /// Anomalies retained in the history.
    ANOMALIES_MAX = 64;
}

pub struct TimeScale {
    pub name: &'static str,
    /// Number of periods averaged into one sample.
    periods: u64,
    pub lengths: SeriesLengths,
}

/// The two time scales. The short one detects patterns that repeat every 1 or 5 minutes, and the long one detects daily
/// patterns.
pub const TIME_SCALES: [TimeScale; 2] = [
    TimeScale::new("1m", 1, 12, 60),
    TimeScale::new("2h", 360, 4, 48),
];
const LONG_SCALE: usize = 1;

impl TimeScale {
    const fn new(name: &'static str, periods: u64, horizon: usize, season: usize) -> Self {
        let retained = FORECAST_SAMPLES;
        Self {
            name,
            periods,
            lengths: SeriesLengths {
                horizon,
                season,
                retained,
            },
        }
    }

    pub const fn sample_interval(&self) -> Duration {
        Duration::from_nanos(self.periods * SAMPLE_PERIOD.as_nanos())
    }
}

counters! {
    /// Forecasting counters.
    pub struct Counters: "predict" {
        /// Times that the resources were sampled for forecasting.
        samples,
        /// Samples that were far from their forecast.
        anomalies,
    }
}

/// The time series of one resource at one time scale.
struct Series {
    forecaster: Forecaster,
    /// Sum over the periods since the last sample.
    sum: u64,
    periods: u64,
}

pub struct AnomalyRecord {
    pub at: Instant,
    pub resource: usize,
    pub scale: usize,
    pub value: u64,
    pub anomaly: Anomaly,
}

#[derive(Default)]
pub struct Predictor {
    /// The series of each resource, allocated when its first sample arrives.
    series: [Option<Box<[Series; TIME_SCALES.len()]>>; RESOURCES_MAX],
    before: Option<(Instant, ResourceTotals)>,
    pub anomalies: VecDeque<AnomalyRecord>,
    pub counters: Counters,
}

impl Predictor {
    pub fn sample(&mut self, now: Instant, totals: ResourceTotals) {
        if let Some((then, before)) = self.before.take() {
            self.counters.samples += 1;
            for index in 0..RESOURCES_MAX {
                let last = self
                    .forecaster(index, 0)
                    .and_then(Forecaster::latest_sample);
                let value = totals.sample_since(&before, index, now.since(then));
                if let Some(value) =
                    value.or(last.map(|last| ResourceTotals::gap_value(index, last)))
                {
                    self.push(now, index, value);
                }
            }
        }
        self.before = Some((now, totals));
    }

    /// Returns the query for `restore`, unless the long forecasts have all their samples.
    pub fn missing_history(&self, now_ns: u64) -> Option<MetricQuery> {
        let step = TIME_SCALES[LONG_SCALE].sample_interval();
        let is_short = self.long_sample_count(MEMORY_INDEX) < FORECAST_SAMPLES;
        is_short.then(|| MetricQuery::last_steps(FORECAST_SAMPLES, step, now_ns))
    }

    /// Rebuilds each long forecast for which the kept metrics reach further back than its samples.
    pub fn restore(&mut self, chart: &Chart, now_ns: u64) {
        for (index, resource) in RESOURCES.iter().enumerate() {
            let metric = Metric::parse(resource.measurement);
            let mut forecaster = Forecaster::new(TIME_SCALES[LONG_SCALE].lengths);
            for point in 0..chart.point_count {
                let sample = if index == MEMORY_INDEX {
                    kept_memory_bytes(chart, point)
                } else {
                    metric.and_then(|it| resource.form.convert(it, chart.mean(it, point)?))
                };
                if let Some(sample) = sample {
                    forecaster.push(sample, resource.noise);
                } else {
                    forecaster.skip();
                }
            }
            if forecaster.sample_count() <= self.long_sample_count(index) {
                continue;
            }
            // The next sample ends with the archive's step. The last one stands for the part that has passed.
            let periods = now_ns % chart.step_ns / SAMPLE_PERIOD.as_nanos();
            let sum = periods * forecaster.latest_sample().unwrap_or(0);
            let all = self.series[index].get_or_insert_with(empty_series);
            all[LONG_SCALE] = Series {
                forecaster,
                sum,
                periods,
            };
        }
    }

    fn long_sample_count(&self, resource: usize) -> usize {
        self.forecaster(resource, LONG_SCALE)
            .map_or(0, Forecaster::sample_count)
    }

    fn push(&mut self, at: Instant, resource: usize, value: u64) {
        let all = self.series[resource].get_or_insert_with(empty_series);
        for (scale, series) in all.iter_mut().enumerate() {
            series.sum = series.sum.saturating_add(value);
            series.periods += 1;
            if series.periods < TIME_SCALES[scale].periods {
                continue;
            }
            let value = core::mem::take(&mut series.sum) / core::mem::take(&mut series.periods);
            if let Some(anomaly) = series.forecaster.push(value, RESOURCES[resource].noise) {
                self.counters.anomalies += 1;
                let record = AnomalyRecord {
                    at,
                    resource,
                    scale,
                    value,
                    anomaly,
                };
                push_bounded(&mut self.anomalies, ANOMALIES_MAX, record);
            }
        }
    }

    pub fn forecaster(&self, resource: usize, scale: usize) -> Option<&Forecaster> {
        Some(&self.series[resource].as_ref()?[scale].forecaster)
    }

    /// Returns how much a resource may grow: the highest upper bound of its forecasts minus the latest sample. Returns
    /// 0 if there is no prediction interval yet.
    pub fn forecast_growth(&self, resource: usize) -> u64 {
        let top = |scale| Some(self.forecaster(resource, scale)?.forecast()?.interval?.1);
        let highest = (0..TIME_SCALES.len()).filter_map(top).max();
        let newest = self
            .forecaster(resource, 0)
            .and_then(Forecaster::latest_sample);
        newest.map_or(0, |it| highest.unwrap_or(0).saturating_sub(it))
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        let samples = self.series.iter().flatten();
        let samples = samples.map(|it| it[0].forecaster.sample_count()).max();
        visit(&usage!(FORECAST_SAMPLES, used: samples.unwrap_or(0)).evicting());
        visit(&usage!(ANOMALIES_MAX, used: self.anomalies.len()).evicting());
    }
}

fn empty_series() -> Box<[Series; TIME_SCALES.len()]> {
    Box::new(TIME_SCALES.map(|scale| Series {
        forecaster: Forecaster::new(scale.lengths),
        sum: 0,
        periods: 0,
    }))
}

/// Memory counts as used if the heap cannot get it.
fn kept_memory_bytes(chart: &Chart, point: usize) -> Option<u64> {
    let mean = |metric| chart.mean(metric, point);
    let free = mean(Metric::HeapTotal)?.saturating_sub(mean(Metric::HeapUsed)?);
    Some(mean(Metric::MemoryTotal)?.saturating_sub(free))
}

#[derive(Clone, Copy)]
enum SampleKind {
    Level,
    PerSecond,
    /// Time spent, in percent of one core.
    Percent,
    /// Mean duration, in microseconds.
    Latency,
}

impl SampleKind {
    /// Makes a sample of a number in the archive.
    const fn convert(self, metric: Metric, stored: u64) -> Option<u64> {
        let scale = metric.unit().scale();
        match self {
            Self::Level | Self::PerSecond => Some(stored / scale),
            Self::Percent => Some(stored.saturating_mul(100) / scale),
            // The archive has percentiles, not means.
            Self::Latency => None,
        }
    }
}

pub struct Resource {
    /// The resource name, with its unit as a suffix.
    pub name: &'static str,
    /// The name of the measurements whose sum is the resource's value. It is empty if the value is read directly from
    /// the machine.
    measurement: &'static str,
    form: SampleKind,
    /// The noise floor: a change of up to this size is never reported as an anomaly.
    pub noise: u64,
}

pub const MEMORY_INDEX: usize = 0;
pub const CONNECTIONS_INDEX: usize = 1;
const JOBS: usize = 2;
pub const CONTAINER_CPU_INDEX: usize = 9;
const KIB: u64 = 1 << 10;

macro_rules! resources {
    ($( $name:ident $measurement:literal $form:ident $noise:expr; )+) => {
        [$( Resource { name: stringify!($name), measurement: $measurement, form: SampleKind::$form, noise: $noise }, )+]
    };
}

pub const RESOURCES: [Resource; RESOURCES_MAX] = resources! {
    memory_used_bytes "" Level 256 * KIB;
    tcp_connections "" Level 4;
    jobs "" Level 2;
    cpu_percent "cpu_busy" Percent 3;
    cpu_interrupts_per_s "cpu_interrupts" PerSecond 100;
    cpu_switches_per_s "cpu_switches" PerSecond 100;
    ticks_per_s "ticks" PerSecond 100;
    heap_used_bytes "heap_used_bytes" Level 256 * KIB;
    container_memory_bytes "container_memory_bytes" Level 256 * KIB;
    container_cpu_percent "container_busy" Percent 3;
    container_network_bytes_per_s "container_network_bytes" PerSecond 16 * KIB;
    container_requests_per_s "containers_requests_answered" PerSecond 5;
    vm_cpu_percent "vm_busy" Percent 3;
    vm_exits_per_s "vm_exits" PerSecond 200;
    disk_reads_per_s "disk_reads" PerSecond 10;
    disk_writes_per_s "disk_writes" PerSecond 10;
    disk_read_bytes_per_s "disk_read_bytes" PerSecond 64 * KIB;
    disk_written_bytes_per_s "disk_written_bytes" PerSecond 64 * KIB;
    disk_latency_us "disk_latency" Latency 2000;
    files_free_bytes "files_free_bytes" Level 256 * KIB;
    net_received_bytes_per_s "interface_received_bytes" PerSecond 16 * KIB;
    net_sent_bytes_per_s "interface_sent_bytes" PerSecond 16 * KIB;
    net_received_frames_per_s "interface_received_frames" PerSecond 20;
    net_sent_frames_per_s "interface_sent_frames" PerSecond 20;
    tcp_accepted_per_s "tcp_connections_accepted" PerSecond 5;
    tcp_retransmits_per_s "tcp_segments_retransmitted" PerSecond 2;
    http_requests_per_s "http_requests" PerSecond 5;
    store_commands_per_s "store_commands" PerSecond 10;
    store_keys "store_keys" Level 10;
    store_used_bytes "store_used_bytes" Level 16 * KIB;
    store_latency_us "store_latency" Latency 2000;
    log_records_per_s "log_records" PerSecond 1;
};

pub const RESOURCE_NAMES: [&str; RESOURCES_MAX] = names!(RESOURCES);

impl Resource {
    const fn name(&self) -> &'static str {
        self.name
    }
}

/// A snapshot of the node's resources. Each entry holds a current level or a total since boot, and the number of
/// operations that were timed.
#[derive(Default)]
pub struct ResourceTotals([Option<(u64, u64)>; RESOURCES_MAX]);

impl ResourceTotals {
    /// Sets the resources that are not read from measurements.
    pub fn set_machine(&mut self, memory_used_bytes: u64, connections: Option<u64>, jobs: u64) {
        self.0[MEMORY_INDEX] = Some((memory_used_bytes, 0));
        self.0[CONNECTIONS_INDEX] = connections.map(|used| (used, 0));
        self.0[JOBS] = Some((jobs, 0));
    }

    pub fn add(&mut self, measurement: &Measurement<'_>) {
        let is_source = |it: &Resource| it.measurement == measurement.name;
        let Some(index) = RESOURCES.iter().position(is_source) else {
            return;
        };
        // The archive leaves it out too.
        if measurement.labels.contains(&("interface", "lo")) {
            return;
        }
        let (amount, count) = match measurement.value {
            Value::Counter(amount) | Value::Gauge(amount) => (amount, 0),
            Value::TimeCounter(span) | Value::TimeGauge(span) => (span.as_micros(), 0),
            Value::Distribution(times) => (times.sum().as_micros(), times.count()),
        };
        let total = self.0[index].get_or_insert_default();
        *total = (total.0.saturating_add(amount), total.1 + count);
    }

    /// Computes a resource's sample from this snapshot and the earlier snapshot `before`. Returns `None` if either
    /// lacks the resource, or if it is a latency and no operation was timed.
    pub fn sample_since(&self, before: &Self, index: usize, span: Duration) -> Option<u64> {
        let now = self.0[index]?;
        let before = before.0[index]?;
        let delta = now.0.saturating_sub(before.0);
        match RESOURCES[index].form {
            SampleKind::Level => Some(now.0),
            SampleKind::PerSecond => delta.saturating_mul(1000).checked_div(span.as_millis()),
            SampleKind::Percent => delta.saturating_mul(100).checked_div(span.as_micros()),
            SampleKind::Latency => delta.checked_div(now.1.saturating_sub(before.1)),
        }
    }

    /// Returns the value that replaces a missing sample. Skipping the sample would shift the seasonal pattern.
    pub fn gap_value(index: usize, last: u64) -> u64 {
        match RESOURCES[index].form {
            SampleKind::Latency => last,
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests;
