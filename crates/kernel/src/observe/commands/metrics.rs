//! `observe`: shows and exports metrics.

use crate::net::network::Network;
use crate::observe::metrics::{Exposition, ExpositionFormat, MetricsSnapshot, SampleValue};
use crate::observe::{Lookup, archive};
use crate::subsystem::*;
use alloc::boxed::Box;
use rayos_base::report::{Report, Value};
use rayos_base::tenant::Tenant;
use rayos_base::time::Instant;
use rayos_ip::interface::LOOPBACK;

const OPEN_METRICS: &str = "openmetrics";
const PROMETHEUS: &str = "prometheus";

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
        "export" [FORMAT]
            "write all measurements in a format that monitoring systems read", READ_ONLY, read_only(export);
        "dashboard" [] "show the addresses of the dashboard", READ_ONLY, read_only(dashboard);
    },
).with_examples(&["observe metrics memory", "observe history --since 8h", "observe dashboard"])];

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
