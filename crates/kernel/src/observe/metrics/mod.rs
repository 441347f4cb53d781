//! All measurements of one moment, for people and for Prometheus.
//!
//! They are as many as there are counters, disks, interfaces and so on, which are all bounded.

mod openmetrics;

pub use openmetrics::{Exposition, Format};

use crate::subsystem::Around;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Write;
use core::ops::Range;
use rayos_base::histogram::Histogram;
use rayos_base::measurement::{Labels, Measurement, Value};
use rayos_base::time::Duration;

/// One of them, as it was then.
pub struct Sample {
    pub name: &'static str,
    pub help: &'static str,
    pub value: Kept,
    labels: Range<usize>,
}

/// As `Value`.
pub enum Kept {
    Count(u64),
    Level(u64),
    Spent(Duration),
    Lasts(Duration),
    Times(Box<Histogram>),
}

#[derive(Default)]
pub struct Samples {
    /// By name, so that all of one name stand together.
    pub all: Vec<Sample>,
    /// Of all samples, one behind the other: `disk="disk0",core="1"`.
    labels: String,
}

impl Samples {
    /// Those whose names contain the word.
    pub fn collect(around: &Around, word: &str) -> Self {
        let mut samples = Self::default();
        around.visit_measurements(&mut |measurement| {
            if measurement.name.contains(word) {
                samples.add(measurement);
            }
        });
        samples.all.sort_by_key(|sample| sample.name);
        samples
    }

    fn add(&mut self, measurement: &Measurement<'_>) {
        let first = self.labels.len();
        write_labels(measurement.labels, &mut self.labels);
        self.all.push(Sample {
            name: measurement.name,
            help: measurement.help.trim_start(),
            value: match measurement.value {
                Value::Count(count) => Kept::Count(count),
                Value::Level(level) => Kept::Level(level),
                Value::Spent(time) => Kept::Spent(time),
                Value::Lasts(time) => Kept::Lasts(time),
                Value::Times(times) => Kept::Times(Box::new(times.clone())),
            },
            labels: first..self.labels.len(),
        });
    }

    pub fn labels_of(&self, sample: &Sample) -> &str {
        &self.labels[sample.labels.clone()]
    }
}

fn write_labels(labels: Labels<'_>, out: &mut String) {
    for (index, (name, value)) in labels.iter().enumerate() {
        let comma = if index > 0 { "," } else { "" };
        // A string takes all.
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
