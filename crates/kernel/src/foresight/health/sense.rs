//! Reads the signals that this machine has, each with its limit.

use super::signals::Signal;
use super::watch::{Key, Measure};
use crate::net::network::Network;
use crate::storage::Storage;
use crate::subsystem::Around;
use crate::workloads::containers::Containers;
use crate::workloads::name::Name;
use alloc::vec::Vec;
use rayos_base::fixed::Text;
use rayos_base::limits::{DISKS_MAX, IO_REQUESTS_MAX};
use rayos_base::measurement::{Measurement, Value};
use rayos_base::time::Duration;

pub const LATENCY_LIMIT: Duration = Duration::from_secs(1);
/// Of a thousand transfers or segments, so many fail.
pub const FAILED_PER_MILLE_LIMIT: u64 = 250;
/// The heat is 0 at so many degrees below the temperature at which the processor throttles.
pub const HEAT_RANGE: u8 = 60;
const LATE_LIMIT: Duration = Duration::from_secs(30);
const MINUTE_SAMPLES: u64 = 12;
const DAY_SAMPLES: u64 = 24 * 60 * MINUTE_SAMPLES;

/// What only measurements tell.
#[derive(Default)]
pub struct Gauges {
    store_used: Option<u64>,
    store_limit: Option<u64>,
    files_free: Option<u64>,
    files_total: Option<u64>,
    missed_deadlines: Option<u64>,
    audit_is_broken: Option<u64>,
}

impl Gauges {
    pub fn take(&mut self, measurement: &Measurement<'_>) {
        let gauge = match measurement.name {
            "store_used_bytes" => &mut self.store_used,
            "store_limit_bytes" => &mut self.store_limit,
            "files_free_bytes" => &mut self.files_free,
            "files_total_bytes" => &mut self.files_total,
            "rt_misses" => &mut self.missed_deadlines,
            "audit_is_broken" => &mut self.audit_is_broken,
            _ => return,
        };
        if let Value::Count(value) | Value::Level(value) = measurement.value {
            *gauge = Some(value);
        }
    }
}

#[derive(Default)]
pub struct Senses {
    /// The most memory that was ever spare stands for all of it.
    spare_most: u64,
    corrected_errors: u64,
}

#[derive(Default)]
struct Readings(Vec<(Key, Measure)>);

impl Readings {
    fn add(&mut self, signal: Signal, subject: &str, measure: impl Into<Option<Measure>>) {
        if let Some(measure) = measure.into() {
            let subject = Text::cut_from(subject);
            self.0.push((Key { signal, subject }, measure));
        }
    }
}

impl Senses {
    pub fn read(
        &mut self,
        around: &mut Around,
        gauges: &Gauges,
        late: Duration,
    ) -> Vec<(Key, Measure)> {
        let mut all = Readings::default();
        let spare = around.spare_bytes() as u64;
        self.spare_most = self.spare_most.max(spare);
        all.add(
            Signal::Memory,
            "",
            level(self.spare_most - spare, self.spare_most),
        );
        self.read_processor(around, &mut all);
        let files = gauges.files_free.zip(gauges.files_total);
        all.add(
            Signal::FileSpace,
            "",
            files.map(|(free, total)| level(total.saturating_sub(free), total)),
        );
        let store = gauges.store_used.zip(gauges.store_limit);
        all.add(
            Signal::StoreQuota,
            "",
            store.map(|(used, limit)| level(used, limit)),
        );
        all.add(
            Signal::Audit,
            "",
            gauges.audit_is_broken.map(|it| level(it, 1)),
        );
        let missed = gauges.missed_deadlines;
        all.add(
            Signal::MissedDeadlines,
            "",
            missed.map(|it| events(it, 10, MINUTE_SAMPLES)),
        );
        all.add(
            Signal::SlowTicks,
            "",
            events(around.tick.overruns(), 3000, MINUTE_SAMPLES),
        );
        all.add(
            Signal::LateSamples,
            "",
            level(late.as_millis(), LATE_LIMIT.as_millis()),
        );
        read_disks(around, &mut all);
        read_network(around, &mut all);
        read_devices(around, &mut all);
        for it in around.get::<Containers>().programs() {
            let (used, limit, started) = (it.memory_bytes, it.limit_bytes, it.started);
            all.add(
                Signal::ContainerMemory,
                it.name,
                Measure::Run {
                    used,
                    limit,
                    started,
                },
            );
        }
        all.0
    }

    fn read_processor(&mut self, around: &mut Around, all: &mut Readings) {
        let sensors = around.machine.take_sensors();
        if let Some(errors) = sensors.corrected_errors {
            self.corrected_errors += errors;
            all.add(
                Signal::CorrectedErrors,
                "",
                events(self.corrected_errors, 8, DAY_SAMPLES),
            );
        }
        let heat = |margin| level(HEAT_RANGE.saturating_sub(margin).into(), HEAT_RANGE.into());
        all.add(Signal::Heat, "", sensors.heat_margin.map(heat));
    }
}

fn read_disks(around: &Around, all: &mut Readings) {
    let queues = &around.get::<Storage>().queues;
    for (index, queue) in (0..DISKS_MAX).filter_map(|index| Some((index, queues.queue(index)?))) {
        let (name, counts) = (Name::format(format_args!("disk{index}")), queue.counts());
        let latencies = [
            &counts.read_latency,
            &counts.write_latency,
            &counts.flush_latency,
        ];
        let latency = Measure::Mean {
            sum: latencies.iter().map(|it| it.sum().as_micros()).sum(),
            count: counts.done,
            count_min: 5,
            limit: LATENCY_LIMIT.as_micros(),
        };
        all.add(Signal::DiskLatency, &name, latency);
        let failed = counts.retried + counts.errors;
        let answers = counts.done + failed;
        all.add(Signal::DiskErrors, &name, failures(failed, answers));
        let used = queue.usage().used.unwrap_or(0);
        all.add(
            Signal::DiskQueue,
            &name,
            level(used, IO_REQUESTS_MAX as u64),
        );
        let is_waiting = used > 0 && queue.view().in_flight > 0;
        all.add(
            Signal::DiskStall,
            &name,
            Measure::Progress {
                is_waiting,
                answers,
            },
        );
    }
}

fn read_network(around: &Around, all: &mut Readings) {
    let network = around.get::<Network>();
    let tcp = network.tcp().view();
    let (again, sent) = (
        tcp.counters.segments_retransmitted,
        tcp.counters.segments_sent,
    );
    all.add(Signal::Retransmits, "", failures(again, sent));
    let table = tcp.connections;
    all.add(
        Signal::Connections,
        "",
        table.used.map(|used| level(used, table.capacity)),
    );
    let cards = network.view().interfaces().map(|(_, it)| it);
    for card in cards.filter(|it| it.is_primary && it.name.starts_with("eth")) {
        let (is_up, changed) = (card.is_up, card.changed_at.unwrap_or_default());
        all.add(Signal::Link, &card.name, Measure::Link { is_up, changed });
    }
}

fn read_devices(around: &Around, all: &mut Readings) {
    for device in around
        .devices()
        .devices
        .iter()
        .filter(|it| it.state != "gone")
    {
        let address = || Name::format(format_args!("{}", device.address));
        if let Some(percent) = device.wear_percent {
            all.add(Signal::DiskWear, &address(), level(percent.into(), 100));
        }
        if device.is_virtual_display() {
            all.add(
                Signal::Display,
                &address(),
                level((device.state == "failed").into(), 1),
            );
        }
    }
}

const fn level(used: u64, limit: u64) -> Measure {
    Measure::Level { used, limit }
}

const fn events(count: u64, limit: u64, samples: u64) -> Measure {
    Measure::Events {
        count,
        limit,
        samples,
    }
}

const fn failures(failed: u64, count: u64) -> Measure {
    Measure::Mean {
        sum: failed * 1000,
        count,
        count_min: 20,
        limit: FAILED_PER_MILLE_LIMIT,
    }
}
