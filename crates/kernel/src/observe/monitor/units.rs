//! Checks that a rule's threshold matches the unit of its metric.

use super::reading::RawSample;
use crate::config::alert_rule::{AlertCondition, AlertRule, ThresholdScale};
use crate::subsystem::KernelContext;
use rayos_base::closest::closest;
use rayos_base::fixed::Text;
use rayos_base::measurement::Measurement;
use rayos_base::unit::Unit;

pub type RuleDiagnostic = Text<200>;

/// The current state of the metrics that a rule refers to.
#[derive(Default)]
pub struct RuleMetrics {
    measured: Option<RawSample>,
    /// The denominator, if the rule tests a ratio.
    total: Option<RawSample>,
    /// A similar name to suggest for an unknown metric.
    suggestion: Option<&'static str>,
}

impl RuleMetrics {
    pub fn look_up(cx: &KernelContext, rule: &AlertRule) -> Self {
        let mut metrics = Self::default();
        cx.visit_measurements(&mut |it| metrics.record(it, rule));
        metrics
    }

    fn record(&mut self, it: &Measurement<'_>, rule: &AlertRule) {
        let measured = rule.measurement.as_str();
        if it.name == measured {
            self.measured = Some(RawSample::of(it));
        }
        if matches!(&rule.condition, AlertCondition::Beyond(bound)
            if matches!(&bound.scale, ThresholdScale::FractionOf(total) if total.as_str() == it.name))
        {
            self.total = Some(RawSample::of(it));
        }
        self.suggestion = self
            .suggestion
            .or(closest(measured, [it.name]).map(|_| it.name));
    }

    /// A hint for the user if the metric does not currently exist.
    pub fn hint(&self, rule: &AlertRule) -> Option<RuleDiagnostic> {
        let (measured, mut hint) = (&rule.measurement, RuleDiagnostic::new());
        if self.measured.is_none() {
            hint = Text::format(format_args!("there is no measurement {measured} now"));
            if let Some(suggestion) = self.suggestion {
                hint.push_truncated("; did you mean ");
                hint.push_truncated(suggestion);
                hint.push_truncated("?");
            }
        }
        (!hint.is_empty()).then_some(hint)
    }

    /// An error message if the threshold's unit does not match the metric.
    pub fn unit_mismatch(&self, rule: &AlertRule) -> Option<RuleDiagnostic> {
        let (AlertCondition::Beyond(bound), Some(sample)) = (&rule.condition, self.measured) else {
            return None;
        };
        let (name, unit) = (&rule.measurement, sample.unit());
        if let ThresholdScale::FractionOf(total) = &bound.scale {
            let other = self.total.map(|total| total.unit());
            let other = other.filter(|other| *other != unit)?;
            let (unit, other) = (describe(unit), describe(other));
            return Some(Text::format(format_args!(
                "{name} {unit}, and {total} {other}: one is no share of the other"
            )));
        }
        // The rate of a histogram is its number of events per second.
        let unit = match bound.scale {
            ThresholdScale::PerSecond if sample.is_histogram() => Unit::Plain,
            _ => unit,
        };
        let is_zero = bound.limit.numerator == 0;
        let fits = match (unit, bound.unit) {
            (unit, given) if unit == given => true,
            // The unit may be omitted for bytes, but not for times.
            (Unit::Bytes, Unit::Plain) => true,
            (_, Unit::Plain) => is_zero,
            _ => false,
        };
        let example = match unit {
            Unit::Bytes => "64MiB",
            Unit::Duration(_) => "20ms",
            _ => "5",
        };
        let per_second = if bound.scale == ThresholdScale::PerSecond {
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
        Unit::Duration(_) => "is a time",
        _ => "is a number without a unit",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::measurement::Value;
    use rayos_base::time::Duration;

    fn unit_mismatch(rule: &str) -> Option<RuleDiagnostic> {
        let rule = AlertRule::parse(&std::format!("a {rule}")).unwrap();
        let mut metrics = RuleMetrics::default();
        let second = Duration::from_secs(1);
        for (name, value) in [
            ("uptime", Value::TimeGauge(second)),
            ("cpu_busy", Value::TimeCounter(second)),
            ("disk_latency", Value::Distribution(&Default::default())),
            ("free_bytes", Value::Gauge(1)),
            ("keys", Value::Gauge(1)),
        ] {
            let measurement = Measurement {
                name,
                help: "",
                value,
                labels: &[],
            };
            metrics.record(&measurement, &rule);
        }
        metrics.unit_mismatch(&rule)
    }

    #[test]
    fn accepts_matching_units() {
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
            assert_eq!(unit_mismatch(rule), None, "{rule}");
        }
    }

    #[test]
    fn explains_a_unit_mismatch() {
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
            assert_eq!(unit_mismatch(rule).as_deref(), Some(expected), "{rule}");
        }
    }
}
