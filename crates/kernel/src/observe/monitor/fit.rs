//! Whether a rule compares things that can be compared.

use super::reading::Taken;
use crate::config::alert_rule::{Condition, Rule, Scale};
use crate::subsystem::Around;
use rayos_base::closest::closest;
use rayos_base::fixed::Text;
use rayos_base::measurement::Measurement;
use rayos_base::unit::Unit;

pub type Sentence = Text<200>;

/// What is known now of the measurements that a rule names.
#[derive(Default)]
pub struct Known {
    measured: Option<Taken>,
    /// That of which the rule wants a share.
    whole: Option<Taken>,
    /// A name much like the one that is not known.
    meant: Option<&'static str>,
}

impl Known {
    pub fn look_up(around: &Around, rule: &Rule) -> Self {
        let mut known = Self::default();
        around.visit_measurements(&mut |it| known.take(it, rule));
        known
    }

    fn take(&mut self, it: &Measurement<'_>, rule: &Rule) {
        let measured = rule.measured.as_str();
        if it.name == measured {
            self.measured = Some(Taken::of(it));
        }
        if matches!(&rule.condition, Condition::Beyond(bound)
            if matches!(&bound.scale, Scale::Of(whole) if whole.as_str() == it.name))
        {
            self.whole = Some(Taken::of(it));
        }
        self.meant = self.meant.or(closest(measured, [it.name]).map(|_| it.name));
    }

    /// Something to say of a measurement that nobody makes now.
    pub fn hint(&self, rule: &Rule) -> Option<Sentence> {
        let (measured, mut hint) = (&rule.measured, Sentence::new());
        if self.measured.is_none() {
            hint = Text::format(format_args!("there is no measurement {measured} now"));
            if let Some(meant) = self.meant {
                hint.push_cut("; did you mean ");
                hint.push_cut(meant);
                hint.push_cut("?");
            }
        }
        (!hint.is_empty()).then_some(hint)
    }

    /// Why the limit cannot be one of the measurement.
    pub fn misfit(&self, rule: &Rule) -> Option<Sentence> {
        let (Condition::Beyond(bound), Some(taken)) = (&rule.condition, self.measured) else {
            return None;
        };
        let (name, unit) = (&rule.measured, taken.unit());
        if let Scale::Of(whole) = &bound.scale {
            let other = self.whole.map(|whole| whole.unit());
            let other = other.filter(|other| *other != unit)?;
            let (unit, other) = (describe(unit), describe(other));
            return Some(Text::format(format_args!(
                "{name} {unit}, and {whole} {other}: one is no share of the other"
            )));
        }
        // Things that are timed are counted when their rate is asked for.
        let unit = match bound.scale {
            Scale::PerSecond if taken.is_timed() => Unit::Plain,
            _ => unit,
        };
        let is_nothing = bound.limit.numerator == 0;
        let fits = match (unit, bound.unit) {
            (unit, given) if unit == given => true,
            // Bytes go without saying, nanoseconds do not.
            (Unit::Bytes, Unit::Plain) => true,
            (_, Unit::Plain) => is_nothing,
            _ => false,
        };
        let example = match unit {
            Unit::Bytes => "64MiB",
            Unit::Span(_) => "20ms",
            _ => "5",
        };
        let per_second = if bound.scale == Scale::PerSecond {
            "/s"
        } else {
            ""
        };
        (!fits).then(|| {
            let unit = describe(unit);
            Text::format(format_args!(
                "{name} {unit}; use a limit such as {example}{per_second}"
            ))
        })
    }
}

const fn describe(unit: Unit) -> &'static str {
    match unit {
        Unit::Bytes => "is measured in bytes",
        Unit::Span(_) => "is a time",
        _ => "is a number without a unit",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::measurement::Value;
    use rayos_base::time::Duration;

    fn misfit(rule: &str) -> Option<Sentence> {
        let rule = Rule::parse(&std::format!("a {rule}")).unwrap();
        let mut known = Known::default();
        let second = Duration::from_secs(1);
        for (name, value) in [
            ("uptime", Value::Lasts(second)),
            ("cpu_busy", Value::Spent(second)),
            ("disk_latency", Value::Times(&Default::default())),
            ("free_bytes", Value::Level(1)),
            ("keys", Value::Level(1)),
        ] {
            let measurement = Measurement {
                name,
                help: "",
                value,
                labels: &[],
            };
            known.take(&measurement, &rule);
        }
        known.misfit(&rule)
    }

    #[test]
    fn what_can_be_compared_is_taken() {
        for rule in [
            "uptime > 5s",
            "uptime > 0",
            "cpu_busy > 90% of uptime",
            "disk_latency > 20ms",
            "disk_latency > 10/s",
            "free_bytes < 64MiB",
            "free_bytes < 64",
            "free_bytes > 1MiB/s",
            "keys > 5",
            "keys absent",
            "unheard_of > 5MiB",
        ] {
            assert_eq!(misfit(rule), None, "{rule}");
        }
    }

    #[test]
    fn a_unit_that_cannot_be_right_is_named() {
        for (rule, expected) in [
            (
                "uptime > 5MiB",
                "uptime is a time; use a limit such as 20ms",
            ),
            ("uptime > 5", "uptime is a time; use a limit such as 20ms"),
            (
                "free_bytes < 5s",
                "free_bytes is measured in bytes; use a limit such as 64MiB",
            ),
            (
                "free_bytes > 5ms/s",
                "free_bytes is measured in bytes; use a limit such as 64MiB/s",
            ),
            (
                "keys > 5k",
                "keys is a number without a unit; use a limit such as 5",
            ),
            (
                "disk_latency > 5ms/s",
                "disk_latency is a number without a unit; use a limit such as 5/s",
            ),
            (
                "cpu_busy > 5% of free_bytes",
                "cpu_busy is a time, and free_bytes is measured in bytes: one is no share of the other",
            ),
        ] {
            assert_eq!(misfit(rule).as_deref(), Some(expected), "{rule}");
        }
    }
}
