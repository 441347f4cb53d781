//! Reads the values and limits of the health signals.

use crate::foresight::Lookup;
use crate::net::network::Network;
use crate::storage::Storage;
use crate::subsystem::KernelContext;
use crate::workloads::containers::Containers;
use crate::workloads::name::Name;
use crate::workloads::vm::Guests;
use alloc::vec::Vec;
use rayos_anomaly::health::leak::StartDetector;
use rayos_anomaly::health::signals::Signal;
use rayos_anomaly::health::watch::{SignalKey, SignalReading};
use rayos_base::fixed::Text;
use rayos_base::limits::DISKS_MAX;
use rayos_base::measurement::{Measurement, Value};
use rayos_base::time::Duration;
use rayos_block::limits::IO_REQUESTS_MAX;
use rayos_drivers::devices::entry::DeviceStatus;

pub const LATENCY_LIMIT: Duration = Duration::from_secs(1);
/// The failure rate at which a signal reaches its limit, in failures per thousand transfers or segments.
pub const FAILED_PER_MILLE_LIMIT: u64 = 250;
/// The width of the monitored temperature range, in degrees. The range ends at the processor's throttling temperature.
pub const HEAT_RANGE: u8 = 60;
const LATE_LIMIT: Duration = Duration::from_secs(30);
const MINUTE_SAMPLES: u64 = 12;
const DAY_SAMPLES: u64 = 24 * 60 * MINUTE_SAMPLES;

/// Values copied from the metrics, for the signals that cannot be read directly from their subsystem.
#[derive(Default)]
pub struct SignalGauges {
    store_used: Option<u64>,
    store_limit: Option<u64>,
    files_free: Option<u64>,
    files_total: Option<u64>,
    missed_deadlines: Option<u64>,
    audit_is_broken: Option<u64>,
}

impl SignalGauges {
    pub fn record(&mut self, measurement: &Measurement<'_>) {
        let gauge = match measurement.name {
            "store_used_bytes" => &mut self.store_used,
            "store_limit_bytes" => &mut self.store_limit,
            "files_free_bytes" => &mut self.files_free,
            "files_total_bytes" => &mut self.files_total,
            "rt_misses" => &mut self.missed_deadlines,
            "audit_is_broken" => &mut self.audit_is_broken,
            _ => return,
        };
        if let Value::Counter(value) | Value::Gauge(value) = measurement.value {
            *gauge = Some(value);
        }
    }
}

#[derive(Default)]
pub struct SignalReader {
    /// The largest amount of spare memory seen so far. Memory use is measured relative to it.
    spare_peak: u64,
    starts: StartDetector,
    corrected_errors: u64,
}

#[derive(Default)]
struct Readings(Vec<(SignalKey, SignalReading)>);

impl Readings {
    fn add(&mut self, signal: Signal, subject: &str, measure: impl Into<Option<SignalReading>>) {
        if let Some(measure) = measure.into() {
            let subject = Text::truncated(subject);
            self.0.push((SignalKey { signal, subject }, measure));
        }
    }
}

impl SignalReader {
    pub fn read(
        &mut self,
        cx: &mut KernelContext,
        gauges: &SignalGauges,
        late: Duration,
    ) -> Vec<(SignalKey, SignalReading)> {
        let mut readings = Readings::default();
        readings.add(Signal::Memory, "", self.read_memory(cx));
        self.read_processor(cx, &mut readings);

        let files = gauges.files_free.zip(gauges.files_total);
        readings.add(
            Signal::FileSpace,
            "",
            files.map(|(free, total)| level(total.saturating_sub(free), total)),
        );
        let store = gauges.store_used.zip(gauges.store_limit);
        readings.add(
            Signal::StoreQuota,
            "",
            store.map(|(used, limit)| level(used, limit)),
        );
        readings.add(
            Signal::Audit,
            "",
            gauges.audit_is_broken.map(|it| level(it, 1)),
        );

        let missed = gauges.missed_deadlines;
        readings.add(
            Signal::MissedDeadlines,
            "",
            missed.map(|it| events(it, 10, MINUTE_SAMPLES)),
        );
        readings.add(
            Signal::SlowTicks,
            "",
            events(cx.tick.stalls, 120, MINUTE_SAMPLES),
        );
        readings.add(
            Signal::LateSamples,
            "",
            level(late.as_millis(), LATE_LIMIT.as_millis()),
        );

        read_disks(cx, &mut readings);
        read_network(cx, &mut readings);
        read_devices(cx, &mut readings);

        for it in cx.get::<Containers>().table.programs() {
            // A container without a limit fails when the node's memory does. Its trend shows whether it is to blame.
            let reading = SignalReading::Run {
                used: it.memory_bytes,
                limit: it.limit_bytes.unwrap_or(self.spare_peak),
                started: it.started,
                is_elastic: it.has_elastic_memory,
            };
            readings.add(Signal::ContainerMemory, it.name, reading);
        }
        readings.0
    }

    fn read_memory(&mut self, cx: &KernelContext) -> SignalReading {
        let guests = cx.get::<Guests>();
        let spare = cx.spare_heap_bytes() as u64;
        self.spare_peak = self.spare_peak.max(spare);
        let limit = self.spare_peak;
        // Linux containers give their caches back when anything else grows.
        let used = (limit - spare).saturating_sub(guests.reclaimable_bytes() as u64);

        let containers = cx.get::<Containers>();
        if containers.is_receiving_sandbox() {
            self.starts.on_arrival(cx.now());
        }
        let workloads = guests.running_count() + containers.table.programs().count();
        match self.starts.update(cx.now(), workloads) {
            Some(started) => SignalReading::Run {
                used,
                limit,
                started,
                is_elastic: false,
            },
            None => level(used, limit),
        }
    }

    fn read_processor(&mut self, cx: &mut KernelContext, readings: &mut Readings) {
        let sensors = cx.machine.take_sensors();
        if let Some(errors) = sensors.corrected_errors {
            self.corrected_errors += errors;
            readings.add(
                Signal::CorrectedErrors,
                "",
                events(self.corrected_errors, 8, DAY_SAMPLES),
            );
        }
        let heat = |margin| level(HEAT_RANGE.saturating_sub(margin).into(), HEAT_RANGE.into());
        readings.add(Signal::Heat, "", sensors.thermal_margin.map(heat));
    }
}

fn read_disks(cx: &KernelContext, readings: &mut Readings) {
    let queues = &cx.get::<Storage>().queues;
    for (index, queue) in (0..DISKS_MAX).filter_map(|index| Some((index, queues.queue(index)?))) {
        let name = Name::format(format_args!("disk{index}"));
        let counts = queue.counts();
        let latencies = [
            &counts.read_latency,
            &counts.write_latency,
            &counts.flush_latency,
        ];
        let latency = SignalReading::Mean {
            sum: latencies.iter().map(|it| it.sum().as_micros()).sum(),
            count: counts.done,
            count_min: 5,
            limit: LATENCY_LIMIT.as_micros(),
        };
        readings.add(Signal::DiskLatency, &name, latency);

        let failed = counts.retried + counts.errors;
        let completions = counts.done + failed;
        readings.add(Signal::DiskErrors, &name, failures(failed, completions));

        let used = queue.usage().used.unwrap_or(0);
        readings.add(
            Signal::DiskQueue,
            &name,
            level(used, IO_REQUESTS_MAX as u64),
        );
        let is_waiting = used > 0 && queue.view().in_flight > 0;
        readings.add(
            Signal::DiskStall,
            &name,
            SignalReading::Progress {
                is_waiting,
                completions,
            },
        );
    }
}

fn read_network(cx: &KernelContext, readings: &mut Readings) {
    let network = cx.get::<Network>();
    let tcp = network.tcp().view();
    let retransmitted = tcp.counters.segments_retransmitted;
    let sent = tcp.counters.segments_sent;
    readings.add(Signal::Retransmits, "", failures(retransmitted, sent));
    let table = tcp.connections;
    readings.add(
        Signal::Connections,
        "",
        table.used.map(|used| level(used, table.capacity)),
    );
    let cards = network.stack().interfaces().map(|(_, it)| it);
    for card in cards.filter(|it| it.is_primary && it.name.starts_with("eth")) {
        let is_up = card.is_up;
        let Some(changed) = card.changed_at else {
            continue;
        };
        readings.add(
            Signal::Link,
            &card.name,
            SignalReading::Link { is_up, changed },
        );
    }
}

fn read_devices(cx: &KernelContext, readings: &mut Readings) {
    let view = cx.devices();
    for (name, health) in view.disk_health() {
        if let Some(percent) = health.wear_percent {
            readings.add(Signal::DiskWear, name, level(percent.into(), 100));
        }
        let is_failing = health.failure.is_some();
        readings.add(Signal::DiskFailing, name, level(is_failing.into(), 1));
    }

    for device in view
        .devices
        .iter()
        .filter(|it| it.state != DeviceStatus::Gone)
    {
        if device.is_virtual_display() {
            readings.add(
                Signal::Display,
                &Name::format(format_args!("{}", device.address)),
                level((device.state == DeviceStatus::Failed).into(), 1),
            );
        }
    }
}

const fn level(used: u64, limit: u64) -> SignalReading {
    SignalReading::Level { used, limit }
}

const fn events(count: u64, limit: u64, samples: u64) -> SignalReading {
    SignalReading::Events {
        count,
        limit,
        samples,
    }
}

const fn failures(failed: u64, count: u64) -> SignalReading {
    SignalReading::Mean {
        sum: failed * 1000,
        count,
        count_min: 20,
        limit: FAILED_PER_MILLE_LIMIT,
    }
}
