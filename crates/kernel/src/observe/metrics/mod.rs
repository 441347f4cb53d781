//! A snapshot of all metrics, for the shell and for Prometheus.
//!
//! The snapshot's size is bounded, because there is a limited number of counters, disks, interfaces and so on.

mod openmetrics;

pub use openmetrics::{Exposition, ExpositionFormat};

use crate::subsystem::KernelContext;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Write;
use core::ops::Range;
use rayos_base::histogram::Histogram;
use rayos_base::measurement::{Labels, Measurement, Value};
use rayos_base::time::Duration;

/// One measurement in a snapshot.
pub struct MetricSample {
    pub name: &'static str,
    pub help: &'static str,
    pub value: SampleValue,
    labels: Range<usize>,
}

/// An owned copy of a measurement's value.
pub enum SampleValue {
    Counter(u64),
    Gauge(u64),
    TimeCounter(Duration),
    TimeGauge(Duration),
    Histogram(Box<Histogram>),
}

#[derive(Default)]
pub struct MetricsSnapshot {
    /// Sorted by name, so that samples of one metric are adjacent.
    pub all: Vec<MetricSample>,
    /// The concatenated labels of all samples, in the form `disk="disk0",core="1"`.
    labels: String,
}

impl MetricsSnapshot {
    /// Collects the measurements whose names contain `pattern`.
    pub fn collect(cx: &KernelContext, pattern: &str) -> Self {
        let mut samples = Self::default();
        cx.visit_measurements(&mut |measurement| {
            if measurement.name.contains(pattern) {
                samples.add(measurement);
            }
        });
        samples.all.sort_by_key(|sample| sample.name);
        samples
    }

    fn add(&mut self, measurement: &Measurement<'_>) {
        let first = self.labels.len();
        write_labels(measurement.labels, &mut self.labels);
        self.all.push(MetricSample {
            name: measurement.name,
            help: measurement.help.trim_start(),
            value: match measurement.value {
                Value::Counter(count) => SampleValue::Counter(count),
                Value::Gauge(level) => SampleValue::Gauge(level),
                Value::TimeCounter(time) => SampleValue::TimeCounter(time),
                Value::TimeGauge(time) => SampleValue::TimeGauge(time),
                Value::Distribution(times) => SampleValue::Histogram(Box::new(times.clone())),
            },
            labels: first..self.labels.len(),
        });
    }

    pub fn labels_of(&self, sample: &MetricSample) -> &str {
        &self.labels[sample.labels.clone()]
    }
}

fn write_labels(labels: Labels<'_>, out: &mut String) {
    for (index, (name, value)) in labels.iter().enumerate() {
        let comma = if index > 0 { "," } else { "" };
        // Writing to a string cannot fail.
        let _ = write!(out, "{comma}{name}=\"");
        for character in value.chars() {
            match character {
                '\\' | '"' => out.extend(['\\', character]),
                '\n' => out.push_str("\\n"),
                _ => out.push(character),
            }
        }
        out.push('"');
    }
}
