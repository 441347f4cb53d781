//! Alerts as sentences, for `monitor alerts` and `status`.

use super::{Lookup, Monitor, shipped};
use crate::subsystem::KernelContext;
use alloc::format;
use alloc::string::String;
use rayos_monitoring::alert::AlertSeries;
use rayos_monitoring::alert::rule::{AlertRule, Severity};

pub(crate) struct AlertSummary {
    pub text: String,
    /// The command that shows more.
    pub see: &'static str,
}

pub(crate) struct FiringAlertView<'a> {
    pub name: &'a str,
    pub severity: Severity,
    pub summary: AlertSummary,
}

impl AlertSummary {
    pub(super) fn new(rule: &AlertRule, series: &AlertSeries) -> Self {
        let measurement = &rule.measurement;
        let (mut text, see) = match (shipped::explain(rule), series.reading) {
            (Some((text, see)), _) => (text.into(), see),
            (None, Some(value)) => (
                format!("{measurement} has reached {value}"),
                "monitor rules",
            ),
            (None, None) => (format!("{measurement} is not measured"), "monitor rules"),
        };
        if !series.labels.is_empty() {
            text += &format!(" ({})", series.labels);
        }
        Self { text, see }
    }
}

pub(crate) fn firing_alerts(cx: &KernelContext) -> impl Iterator<Item = FiringAlertView<'_>> {
    let alerts = cx.get::<Monitor>().watcher.alerts();
    alerts.filter_map(|(watch, series)| {
        Some(FiringAlertView {
            name: &watch.rule.name,
            severity: series.firing()?.severity,
            summary: AlertSummary::new(&watch.rule, series),
        })
    })
}
