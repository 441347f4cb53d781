//! A snapshot of all metrics, for the shell and for Prometheus.
//!
//! The snapshot's size is bounded, because there is a limited number of counters, disks, interfaces and so on.
//!
//! Lines are formatted as they are sent, so a response takes no more memory than its samples.

use crate::subsystem::KernelContext;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::{self, Write};
use core::ops::Range;
use rayos_base::histogram::Histogram;
use rayos_base::measurement::{Labels, Measurement, Value};
use rayos_base::report::LazyLines;
use rayos_base::sort::IndirectSort;
use rayos_base::time::Duration;

/// The exponents of the histogram bucket bounds, which are powers of two from about 1 us to 9 s. Longer times fall into
/// the `+Inf` bucket.
const POWERS: core::ops::Range<u32> = 10..34;

/// One measurement in a snapshot.
pub(crate) struct MetricSample {
    pub name: &'static str,
    pub help: &'static str,
    pub value: SampleValue,
    labels: Range<usize>,
}

/// An owned copy of a measurement's value.
pub(crate) enum SampleValue {
    Counter(u64),
    Gauge(u64),
    TimeCounter(Duration),
    TimeGauge(Duration),
    Histogram(Box<Histogram>),
}

#[derive(Default)]
pub(crate) struct MetricsSnapshot {
    /// The samples, sorted by name so that those of one metric are adjacent.
    pub all: Vec<MetricSample>,
    /// The concatenated labels of all samples, in the form `disk="disk0",core="1"`.
    labels: String,
}

impl MetricsSnapshot {
    /// Collects the measurements whose names contain `pattern`.
    pub(crate) fn collect(cx: &KernelContext, pattern: &str) -> Self {
        let mut samples = Self::default();
        cx.visit_measurements(&mut |measurement| {
            if measurement.name.contains(pattern) {
                samples.add(measurement);
            }
        });
        samples.all.sort_indirect_by_key(|sample| sample.name);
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

    pub(crate) fn labels_of(&self, sample: &MetricSample) -> &str {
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

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ExpositionFormat {
    OpenMetrics,
    /// The text format 0.0.4 of Prometheus.
    Prometheus,
}

pub(crate) struct Exposition {
    pub samples: MetricsSnapshot,
    pub format: ExpositionFormat,
}

/// Formats a duration in seconds without rounding.
struct Seconds(Duration);

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nanos = self.0.as_nanos();
        write!(f, "{}.{:09}", nanos / 1_000_000_000, nanos % 1_000_000_000)
    }
}

impl SampleValue {
    /// Returns the metric's type, and its unit unless the name already includes it.
    const fn kind(&self) -> (&'static str, &'static str) {
        match self {
            Self::Counter(_) => ("counter", ""),
            Self::Gauge(_) => ("gauge", ""),
            Self::TimeCounter(_) => ("counter", "_seconds"),
            Self::TimeGauge(_) => ("gauge", "_seconds"),
            Self::Histogram(_) => ("histogram", "_seconds"),
        }
    }
}

impl LazyLines for Exposition {
    /// Returns the number of lines: one for each sample, plus the EOF marker.
    fn count(&self) -> usize {
        self.samples.all.len() + usize::from(self.format == ExpositionFormat::OpenMetrics)
    }

    fn write(&self, index: usize, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let samples = &self.samples.all;
        let Some(sample) = samples.get(index) else {
            return f.write_str("# EOF");
        };
        let before = index.checked_sub(1).and_then(|before| samples.get(before));
        if before.is_none_or(|before| before.name != sample.name) {
            self.write_metadata(sample, f)?;
        }
        let (kind, unit) = sample.value.kind();
        let name = sample.name;
        let labels = self.samples.labels_of(sample);
        if let SampleValue::Histogram(times) = &sample.value {
            return write_histogram(name, labels, times, f);
        }
        let total = if kind == "counter" { "_total" } else { "" };
        write!(f, "rayos_{name}{unit}{total}")?;
        if !labels.is_empty() {
            write!(f, "{{{labels}}}")?;
        }
        match &sample.value {
            SampleValue::Counter(number) | SampleValue::Gauge(number) => write!(f, " {number}"),
            SampleValue::TimeCounter(time) | SampleValue::TimeGauge(time) => {
                write!(f, " {}", Seconds(*time))
            }
            SampleValue::Histogram(_) => Ok(()),
        }
    }
}

impl Exposition {
    /// Writes the metadata that precedes the first sample of a metric.
    fn write_metadata(&self, sample: &MetricSample, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, unit) = sample.value.kind();
        let name = sample.name;
        let is_openmetrics = self.format == ExpositionFormat::OpenMetrics;
        let total = match kind {
            "counter" if !is_openmetrics => "_total",
            _ => "",
        };
        let name = format_args!("rayos_{name}{unit}{total}");
        writeln!(f, "# TYPE {name} {kind}")?;
        if is_openmetrics && !unit.is_empty() {
            writeln!(f, "# UNIT {name} seconds")?;
        } else if is_openmetrics && sample.name.ends_with("_bytes") {
            writeln!(f, "# UNIT {name} bytes")?;
        }
        writeln!(f, "# HELP {name} {}", sample.help)
    }
}

fn write_histogram(
    name: &str,
    labels: &str,
    times: &Histogram,
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    let name = format_args!("rayos_{name}_seconds");
    let (comma, open, close) = match labels {
        "" => ("", "", ""),
        _ => (",", "{", "}"),
    };
    for power in POWERS {
        let count = times.count_below_pow2(power);
        let bound = Duration::from_nanos(1 << power);
        let bound = Seconds(bound);
        writeln!(f, "{name}_bucket{{{labels}{comma}le=\"{bound}\"}} {count}")?;
    }
    let count = times.count();
    let sum = Seconds(times.sum());
    writeln!(f, "{name}_bucket{{{labels}{comma}le=\"+Inf\"}} {count}")?;
    writeln!(f, "{name}_count{open}{labels}{close} {count}")?;
    write!(f, "{name}_sum{open}{labels}{close} {sum}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::measurement::{Labels, Value};
    use rayos_base::report::Line;
    use std::format;
    use std::string::String;

    fn write(format: ExpositionFormat) -> String {
        let mut samples = MetricsSnapshot::default();
        let mut add = |name, value: Value<'_>, labels: Labels<'_>| {
            let measured = [(name, " Meaning.", value)];
            rayos_base::measurement::emit(labels, &mut |it| samples.add(it), &measured);
        };
        let busy = Value::TimeCounter(Duration::from_millis(1500));
        add("cpu_busy", busy, &[("core", "0")]);
        add("cpu_busy", busy, &[("core", "1")]);
        add("sent_bytes", Value::Counter(7), &[("name", "a\"b")]);
        let mut times = Histogram::default();
        for micros in [3, 3, 900] {
            times.add(Duration::from_micros(micros));
        }
        add("latency", Value::Distribution(&times), &[]);
        let lines = &Exposition { samples, format };
        let mut text = String::new();
        for index in 0..lines.count() {
            text += &format!("{}\n", Line { lines, index });
        }
        text
    }

    #[test]
    fn metadata_is_written_once_and_counters_have_units() {
        let text = write(ExpositionFormat::OpenMetrics);
        let expected = "# TYPE rayos_cpu_busy_seconds counter
# UNIT rayos_cpu_busy_seconds seconds
# HELP rayos_cpu_busy_seconds Meaning.
rayos_cpu_busy_seconds_total{core=\"0\"} 1.500000000
rayos_cpu_busy_seconds_total{core=\"1\"} 1.500000000
# TYPE rayos_sent_bytes counter
# UNIT rayos_sent_bytes bytes
# HELP rayos_sent_bytes Meaning.
rayos_sent_bytes_total{name=\"a\\\"b\"} 7
";
        assert!(text.starts_with(expected), "{text}");
        assert!(text.ends_with("\n# EOF\n"), "{text}");
        let text = write(ExpositionFormat::Prometheus);
        assert!(text.contains("# TYPE rayos_sent_bytes_total counter\n"));
        assert!(!text.contains("UNIT") && !text.contains("EOF"), "{text}");
    }

    #[test]
    fn histogram_buckets_are_cumulative() {
        let text = write(ExpositionFormat::Prometheus);
        for line in [
            "rayos_latency_seconds_bucket{le=\"0.000002048\"} 0",
            "rayos_latency_seconds_bucket{le=\"0.000004096\"} 2",
            "rayos_latency_seconds_bucket{le=\"0.001048576\"} 3",
            "rayos_latency_seconds_bucket{le=\"+Inf\"} 3",
            "rayos_latency_seconds_count 3",
            "rayos_latency_seconds_sum 0.000906000",
        ] {
            assert!(text.contains(&format!("{line}\n")), "{line}: {text}");
        }
    }
}
