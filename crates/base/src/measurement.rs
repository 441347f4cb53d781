//! Measurements: every number that monitoring collects, with its meaning.
//!
//! A subsystem hands them out in `Subsystem::visit_measurements`. A struct of counters that
//! the macro `counters!` has made does so by itself.

use crate::histogram::Histogram;
use crate::time::Duration;

/// What was measured.
#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    /// Events since boot, or bytes; it only grows.
    Counter(u64),
    /// What rises and falls.
    Gauge(u64),
    /// Time since boot that something took in all; it only grows.
    TimeCounter(Duration),
    /// A time that may become shorter again.
    TimeGauge(Duration),
    /// How long each of many things took.
    Distribution(&'a Histogram),
}

impl From<bool> for Value<'_> {
    fn from(flag: bool) -> Self {
        Self::Gauge(flag.into())
    }
}

/// What tells equal measurements apart, such as `("disk", "0")`.
pub type Labels<'a> = &'a [(&'static str, &'a str)];

#[derive(Clone, Copy, Debug)]
pub struct Measurement<'a> {
    /// Such as `tcp_received_bytes`: its group first, its unit last.
    pub name: &'static str,
    pub help: &'static str,
    pub value: Value<'a>,
    pub labels: Labels<'a>,
}

/// Takes measurements one by one.
pub type Visit<'v> = dyn FnMut(&Measurement<'_>) + 'v;

/// Hands out measurements of one thing: their names, what they mean, and their values.
pub fn emit(
    labels: Labels<'_>,
    visit: &mut Visit<'_>,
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

/// Hands out counts of one name that differ in a label.
pub fn emit_counters<'a>(
    (name, help): (&'static str, &'static str),
    label: &'static str,
    counts: impl IntoIterator<Item = (&'a str, u64)>,
    visit: &mut Visit<'_>,
) {
    for (of, count) in counts {
        emit(
            &[(label, of)],
            visit,
            &[(name, help, Value::Counter(count))],
        );
    }
}

/// What `counters!` makes.
pub trait Counters {
    /// Calls `visit` with the name of each field.
    fn visit_fields(&self, visit: &mut dyn FnMut(&'static str, Value<'_>));
}

/// A field of a struct of counters.
pub trait Counted {
    fn value(&self) -> Value<'_>;
}

impl Counted for u64 {
    fn value(&self) -> Value<'_> {
        Value::Counter(*self)
    }
}

/// What rises and falls, or the most that there was.
impl Counted for usize {
    fn value(&self) -> Value<'_> {
        Value::Gauge(*self as u64)
    }
}

impl Counted for Duration {
    fn value(&self) -> Value<'_> {
        Value::TimeCounter(*self)
    }
}

impl Counted for Histogram {
    fn value(&self) -> Value<'_> {
        Value::Distribution(self)
    }
}

/// Defines a struct of counters, each with its meaning, and how they are handed out.
///
/// `counters! { /// Frames. pub struct FrameCounters: "frames" { /// Sent. sent, } }` makes the
/// field `sent` and the measurement `frames_sent`. A field without a type is a count.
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
                visit: &mut $crate::measurement::Visit<'_>,
            ) {
                $crate::measurement::emit(labels, visit, &[$( (
                    concat!($group, "_", stringify!($field)),
                    concat!($($help),+),
                    $crate::measurement::Counted::value(&self.$field),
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
                    $crate::measurement::Counted::value(&self.$field),
                ); )+
            }
        }
    )+ };
    (@) => { u64 };
    (@ $type:ty) => { $type };
}
