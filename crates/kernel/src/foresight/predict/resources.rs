//! The resources that are forecast, and the measurements that they come from.

use super::RESOURCES_MAX;
use crate::net::network::Network;
use crate::subsystem::KernelContext;
use rayos_base::measurement::{Measurement, Value};
use rayos_base::time::Duration;

#[derive(Clone, Copy)]
enum Form {
    Level,
    PerSecond,
    /// Time spent, in percent of one core.
    Percent,
    /// Mean duration, in microseconds.
    Latency,
}

pub struct Resource {
    /// The resource name, with its unit as a suffix.
    pub name: &'static str,
    /// Name of the measurements to sum; empty if the value comes from `Totals::of_machine`.
    measurement: &'static str,
    form: Form,
    /// A change of this size is never an anomaly.
    pub noise: u64,
}

pub const MEMORY: usize = 0;
pub const CONNECTIONS: usize = 1;
const JOBS: usize = 2;
pub const CONTAINER_CPU: usize = 9;
const KIB: u64 = 1 << 10;

macro_rules! resources {
    ($( $name:ident $measurement:literal $form:ident $noise:expr; )+) => {
        [$( Resource { name: stringify!($name), measurement: $measurement, form: Form::$form, noise: $noise }, )+]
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

pub const NAMES: [&str; RESOURCES_MAX] = names!(RESOURCES);

impl Resource {
    const fn name(&self) -> &'static str {
        self.name
    }
}

/// For each resource that the node has: its level or its total since boot, and the number of timed operations.
#[derive(Default)]
pub struct Totals(pub(super) [Option<(u64, u64)>; RESOURCES_MAX]);

impl Totals {
    pub fn of_machine(cx: &KernelContext) -> Self {
        let mut totals = Self::default();
        let free = cx.machine.heap_free_bytes();
        totals.0[MEMORY] = Some((cx.memory().total_bytes.saturating_sub(free), 0));
        let connections = cx.get::<Network>().tcp().view().connections;
        totals.0[CONNECTIONS] = connections.used.map(|used| (used, 0));
        totals.0[JOBS] = Some((cx.jobs.pending() as u64, 0));
        totals
    }

    pub fn add(&mut self, measurement: &Measurement<'_>) {
        let is_source = |it: &Resource| it.measurement == measurement.name;
        let Some(index) = RESOURCES.iter().position(is_source) else {
            return;
        };
        let (amount, count) = match measurement.value {
            Value::Counter(amount) | Value::Gauge(amount) => (amount, 0),
            Value::TimeCounter(span) | Value::TimeGauge(span) => (span.as_micros(), 0),
            Value::Distribution(times) => (times.sum().as_micros(), times.count()),
        };
        let total = self.0[index].get_or_insert_default();
        *total = (total.0.saturating_add(amount), total.1 + count);
    }

    /// The sample of a resource; `None` if either snapshot lacks it, or nothing was timed.
    pub fn since(&self, before: &Self, index: usize, span: Duration) -> Option<u64> {
        let (now, before) = (self.0[index]?, before.0[index]?);
        let delta = now.0.saturating_sub(before.0);
        match RESOURCES[index].form {
            Form::Level => Some(now.0),
            Form::PerSecond => delta.saturating_mul(1000).checked_div(span.as_millis()),
            Form::Percent => delta.saturating_mul(100).checked_div(span.as_micros()),
            Form::Latency => delta.checked_div(now.1.saturating_sub(before.1)),
        }
    }

    /// The substitute for a missing sample, which keeps seasons aligned.
    pub fn filler(index: usize, last: u64) -> u64 {
        match RESOURCES[index].form {
            Form::Latency => last,
            _ => 0,
        }
    }
}
