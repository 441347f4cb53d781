//! Measurements: the values that monitoring collects, with help texts.
//!
//! A subsystem emits them in `Subsystem::visit_measurements`. Structs defined with `counters!` get a method that does
//! this.

use crate::histogram::Histogram;
use crate::time::Duration;

/// The value of a measurement.
#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    /// A monotonic count of events or bytes since boot.
    Counter(u64),
    /// A value that can go up and down.
    Gauge(u64),
    /// A monotonic total of time spent since boot.
    TimeCounter(Duration),
    /// A duration that can go up and down.
    TimeGauge(Duration),
    /// A distribution of durations.
    Distribution(&'a Histogram),
}

impl From<bool> for Value<'_> {
    fn from(flag: bool) -> Self {
        Self::Gauge(flag.into())
    }
}

/// Labels that distinguish measurements of the same name, such as `("disk", "0")`.
pub type Labels<'a> = &'a [(&'static str, &'a str)];

#[derive(Clone, Copy, Debug)]
pub struct Measurement<'a> {
    /// The name, with the group first and the unit last, such as `tcp_received_bytes`.
    pub name: &'static str,
    pub help: &'static str,
    pub value: Value<'a>,
    pub labels: Labels<'a>,
}

/// A callback that receives each measurement.
pub type MeasurementVisitor<'v> = dyn FnMut(&Measurement<'_>) + 'v;

/// Emits measurements that share `labels`, each given as name, help text and value.
pub fn emit(
    labels: Labels<'_>,
    visit: &mut MeasurementVisitor<'_>,
    measurements: &[(&'static str, &'static str, Value<'_>)],
) {
    for (name, help, value) in measurements {
        visit(&Measurement {
            name,
            help,
            value: *value,
            labels,
        });
    }
}

/// Emits one counter for each value of `label`.
pub fn emit_counters<'a>(
    (name, help): (&'static str, &'static str),
    label: &'static str,
    counts: impl IntoIterator<Item = (&'a str, u64)>,
    visit: &mut MeasurementVisitor<'_>,
) {
    for (of, count) in counts {
        emit(
            &[(label, of)],
            visit,
            &[(name, help, Value::Counter(count))],
        );
    }
}

/// Implemented by the structs that `counters!` defines.
pub trait Counters {
    /// Calls `visit` with the name and value of each field.
    fn visit_fields(&self, visit: &mut dyn FnMut(&'static str, Value<'_>));
}

/// A type that can be used as a field in `counters!`.
pub trait CounterField {
    fn value(&self) -> Value<'_>;
}

impl CounterField for u64 {
    fn value(&self) -> Value<'_> {
        Value::Counter(*self)
    }
}

/// A `usize` field is a gauge: a current level or a high-water mark.
impl CounterField for usize {
    fn value(&self) -> Value<'_> {
        Value::Gauge(*self as u64)
    }
}

impl CounterField for Duration {
    fn value(&self) -> Value<'_> {
        Value::TimeCounter(*self)
    }
}

impl CounterField for Histogram {
    fn value(&self) -> Value<'_> {
        Value::Distribution(self)
    }
}

/// Defines a struct of counters with help texts, and a method that emits them.
///
/// `counters! { /// Frames. pub struct FrameCounters: "frames" { /// Sent. sent, } }` defines the field `sent` and the
/// measurement `frames_sent`. A field without a type is a `u64` counter.
#[macro_export]
macro_rules! counters {
    ($( $(#[$about:meta])* $visible:vis struct $name:ident: $group:literal {
        $( $(#[doc = $help:literal])+ $field:ident $(: $type:ty)?, )+
    } )+) => { $(
        $(#[$about])*
        #[derive(Clone, PartialEq, Eq, Debug, Default)]
        $visible struct $name {
            $( $(#[doc = $help])+ pub $field: counters!(@ $($type)?), )+
        }

        impl $name {
            pub fn visit(
                &self,
                labels: $crate::measurement::Labels<'_>,
                visit: &mut $crate::measurement::MeasurementVisitor<'_>,
            ) {
                $crate::measurement::emit(labels, visit, &[$( (
                    concat!($group, "_", stringify!($field)),
                    concat!($($help),+),
                    $crate::measurement::CounterField::value(&self.$field),
                ), )+]);
            }
        }

        impl $crate::measurement::Counters for $name {
            fn visit_fields(
                &self,
                visit: &mut dyn FnMut(&'static str, $crate::measurement::Value<'_>),
            ) {
                $( visit(
                    stringify!($field),
                    $crate::measurement::CounterField::value(&self.$field),
                ); )+
            }
        }
    )+ };
    (@) => { u64 };
    (@ $type:ty) => { $type };
}
