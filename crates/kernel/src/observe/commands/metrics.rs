//! `observe`: shows and exports metrics.

use crate::net::network::Network;
use crate::observe::metrics::{Exposition, ExpositionFormat, MetricsSnapshot, SampleValue};
use crate::observe::{Lookup, archive};
use crate::subsystem::*;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::report::{Report, Value};
use rayos_base::sort::IndirectSort;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_ip::interface::LOOPBACK;

const OPEN_METRICS: &str = "openmetrics";
const PROMETHEUS: &str = "prometheus";

/// The time between the two snapshots of `observe rates`.
const RATE_INTERVAL: Duration = Duration::from_secs(1);
const RATES_TIMEOUT: Duration = Duration::from_secs(10);

const FORMAT: Argument =
    optional("FORMAT", ArgumentKind::Keyword(&[OPEN_METRICS, PROMETHEUS])).named("--format");

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Observe,
    "observe",
    "show what is measured, for people and for Prometheus",
    "GET /metrics shows the same as observe export. A filter keeps or drops a sample together with its comments and buckets.",
    actions! {
        "status" [] "show how many measurements there are, and what collecting them costs",
            READ_ONLY, read_only(status);
        "metrics" [optional("WORD", ArgumentKind::Text)]
            "list measurements, or those whose names contain WORD", READ_ONLY, read_only(metrics);
        "rates" [optional("WORD", ArgumentKind::Text)]
            "watch the counters for a second, and list how fast they rise", READ_ONLY, read_only_async(rates);
        "export" [FORMAT]
            "write all measurements in a format that monitoring systems read", READ_ONLY, read_only(export);
        "dashboard" [] "show the addresses of the dashboard", READ_ONLY, read_only(dashboard);
    },
).with_examples(&["observe metrics memory", "observe rates disk", "observe history --since 8h", "observe dashboard"])];

/// The `/metrics` route for clients that accept the OpenMetrics format.
pub(crate) const OPENMETRICS_ROUTE: CommandRoute = CommandRoute {
    path: "/metrics",
    line: "observe export --format openmetrics | text",
    content_type: "application/openmetrics-text; version=1.0.0; charset=utf-8",
};

pub(crate) const PROMETHEUS_ROUTE: CommandRoute = CommandRoute {
    line: "observe export --format prometheus | text",
    content_type: "text/plain; version=0.0.4; charset=utf-8",
    ..OPENMETRICS_ROUTE
};

fn dashboard(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("dashboard", columns![url]);
    let interfaces = cx.get::<Network>().stack().interfaces();
    for (_, interface) in interfaces.filter(|it| it.0 != LOOPBACK && it.1.tenant == Tenant::KERNEL)
    {
        if let Some(own) = interface.ipv4.first() {
            table.row(cells! { format_args!("http://{}/", own.address) });
        }
    }
    Ok(())
}

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    cx.visit_measurements(&mut |_| {});
    let collecting = cx.collection_stats();
    let uptime = cx.now().since(Instant::ZERO);
    report
        .fields("measurements")
        .count("measurements", collecting.measurements)
        .count("collected", collecting.collections)
        .value("last_took_ns", collecting.last)
        .value("max_ns", collecting.longest)
        .value("spent_ns", collecting.spent)
        .value(
            "spent_ratio",
            Value::Ratio {
                of: collecting.spent.as_nanos(),
                to: uptime.as_nanos(),
            },
        );
    archive::report_status(cx, report);
    Ok(())
}

fn metrics(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let samples = MetricsSnapshot::collect(cx, call.text(0).unwrap_or_default());
    for sample in &samples.all {
        if let SampleValue::Counter(value) | SampleValue::Gauge(value) = sample.value {
            let mut table =
                report.continue_table("counters and gauges", columns![name labels value]);
            table.row(cells! { sample.name, samples.labels_of(sample), value });
        }
    }
    for sample in &samples.all {
        if let SampleValue::TimeCounter(value) | SampleValue::TimeGauge(value) = sample.value {
            let mut table = report.continue_table("times", columns![name labels value_ns]);
            table.row(cells! { sample.name, samples.labels_of(sample), value });
        }
    }
    for sample in &samples.all {
        if let SampleValue::Histogram(times) = &sample.value {
            let columns = columns![name labels count p50_ns p99_ns max_ns];
            let p50 = times.quantile_per_mille(500);
            let p99 = times.quantile_per_mille(990);
            report.continue_table("latencies", columns).row(cells! {
                sample.name, samples.labels_of(sample), times.count(), p50, p99, times.longest()
            });
        }
    }
    Ok(())
}

fn rates(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let pattern = String::from(call.text(0).unwrap_or_default());
    Ok(CommandOutcome::wait(RATES_TIMEOUT, async move |mut cx| {
        let start = cx.with(|cx, _| cx.now());
        let before = cx.with(|cx, _| MetricsSnapshot::collect(cx, &pattern));
        cx.sleep(RATE_INTERVAL).await;

        cx.with(|cx, report| {
            let elapsed = cx.now().since(start);
            let after = MetricsSnapshot::collect(cx, &pattern);
            write_rates(&before, &after, elapsed, report);
        });
        Ok(())
    }))
}

/// Lists the counters that are in both snapshots and have risen.
fn write_rates(
    before: &MetricsSnapshot,
    after: &MetricsSnapshot,
    elapsed: Duration,
    report: &mut Report,
) {
    let earlier = sorted_counters(before);
    let mut table = report.table("rates", columns![name labels per_second]);
    for counter in sorted_counters(after) {
        let Ok(index) = earlier.binary_search_by_key(&counter.key(), Counter::key) else {
            continue;
        };
        let increase = counter.count.saturating_sub(earlier[index].count);
        if increase > 0 {
            let rate = Value::Ratio {
                of: increase.saturating_mul(1_000),
                to: elapsed.as_millis(),
            };
            table.row(cells! { counter.name, counter.labels, rate });
        }
    }
}

struct Counter<'a> {
    name: &'a str,
    labels: &'a str,
    count: u64,
}

impl<'a> Counter<'a> {
    const fn key(&self) -> (&'a str, &'a str) {
        (self.name, self.labels)
    }
}

fn sorted_counters(snapshot: &MetricsSnapshot) -> Vec<Counter<'_>> {
    let mut counters = Vec::new();
    for sample in &snapshot.all {
        if let SampleValue::Counter(count) = sample.value {
            counters.push(Counter {
                name: sample.name,
                labels: snapshot.labels_of(sample),
                count,
            });
        }
    }
    counters.sort_indirect_by_key(Counter::key);
    counters
}

fn export(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    report.lazy_text(Box::new(Exposition {
        samples: MetricsSnapshot::collect(cx, ""),
        format: match call.text(FORMAT) {
            Some(PROMETHEUS) => ExpositionFormat::Prometheus,
            _ => ExpositionFormat::OpenMetrics,
        },
    }));
    Ok(())
}
