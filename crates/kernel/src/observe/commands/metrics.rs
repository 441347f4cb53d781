//! `observe`: all that is measured.

use crate::observe::metrics::{Exposition, Format, Kept, Samples};
use crate::subsystem::*;
use alloc::boxed::Box;
use rayos_base::report::{Report, Value};
use rayos_base::time::Instant;

const OPEN_METRICS: &str = "openmetrics";
const PROMETHEUS: &str = "prometheus";

pub const ROWS: Rows = &[command(
    Group::Observe,
    "observe",
    "show what is measured, for people and for Prometheus",
    "GET /metrics shows the same as observe export.",
    actions! {
        "status" [] "show how many measurements there are, and what collecting them costs",
            LOOK, look(status);
        "metrics" [optional("WORD", Word::Text)]
            "list measurements, or those whose names contain WORD", LOOK, look(metrics);
        "export" [optional("FORMAT", Word::Keyword(&[OPEN_METRICS, PROMETHEUS]))]
            "write all measurements in a format that monitoring systems read", LOOK, look(export);
    },
)];

/// `/metrics`, for whoever understands both.
pub const OPEN_ROUTE: Route = Route {
    path: "/metrics",
    line: "observe export openmetrics | text",
    content_type: "application/openmetrics-text; version=1.0.0; charset=utf-8",
};

pub const PLAIN_ROUTE: Route = Route {
    line: "observe export prometheus | text",
    content_type: "text/plain; version=0.0.4; charset=utf-8",
    ..OPEN_ROUTE
};

fn status(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    around.visit_measurements(&mut |_| {});
    let collecting = around.collecting();
    let uptime = around.now().since(Instant::ZERO);
    report
        .fields("measurements")
        .count("measurements", collecting.measurements)
        .count("collected", collecting.times)
        .value("last_took_ns", collecting.last)
        .value("longest_ns", collecting.longest)
        .value("spent_ns", collecting.spent)
        .value(
            "spent_ratio",
            Value::Ratio {
                of: collecting.spent.as_nanos(),
                to: uptime.as_nanos(),
            },
        );
    Ok(())
}

fn metrics(call: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let samples = Samples::collect(around, call.text(0).unwrap_or_default());
    for sample in &samples.all {
        if let Kept::Count(value) | Kept::Level(value) = sample.value {
            let mut table = report.table_again("counts and levels", columns![name labels value]);
            table.row(cells! { sample.name, samples.labels_of(sample), value });
        }
    }
    for sample in &samples.all {
        if let Kept::Spent(value) | Kept::Lasts(value) = sample.value {
            let mut table = report.table_again("times", columns![name labels value_ns]);
            table.row(cells! { sample.name, samples.labels_of(sample), value });
        }
    }
    for sample in &samples.all {
        if let Kept::Times(times) = &sample.value {
            let columns = columns![name labels count p50_ns p99_ns longest_ns];
            let (p50, p99) = (times.per_mille(500), times.per_mille(990));
            report.table_again("latencies", columns).row(cells! {
                sample.name, samples.labels_of(sample), times.count(), p50, p99, times.longest()
            });
        }
    }
    Ok(())
}

fn export(call: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    report.text_later(Box::new(Exposition {
        samples: Samples::collect(around, ""),
        format: match call.text(0) {
            Some(PROMETHEUS) => Format::Plain,
            _ => Format::OpenMetrics,
        },
    }));
    Ok(())
}
