//! Alerts as nodes exchange them.

use alloc::format;
use alloc::string::String;
use core::fmt;
use rayos_base::report::{Report, Value};
use rayos_base::sorted::SortedMap;
use rayos_base::time::Duration;
use rayos_monitoring::alert::rule::Severity;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct AlertKey {
    pub rule: String,
    /// Such as `disk=disk0`, separated by commas.
    pub labels: String,
    /// `None` if all nodes see the alert alike.
    pub node: Option<u8>,
}

impl AlertKey {
    pub fn label_pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.labels.split(',').filter_map(|it| it.split_once('='))
    }
}

impl fmt::Display for AlertKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.rule)?;
        if !self.labels.is_empty() {
            write!(f, " {}", self.labels)?;
        }
        match self.node {
            Some(node) => write!(f, " on node {node}"),
            None => Ok(()),
        }
    }
}

/// The labels of an alert about a receiver's failure. All other receivers get that alert. The receiver itself does not:
/// if it refuses a part of each message, every such alert would cause the next one.
pub fn receiver_label(name: &str) -> String {
    format!("receiver={name}")
}

/// An alert that is pending or firing.
#[derive(Clone, Serialize, Deserialize)]
pub struct ActiveAlert {
    pub key: AlertKey,
    pub severity: Severity,
    pub is_firing: bool,
    /// Whether receivers are not to learn of it now.
    pub is_muted: bool,
    pub is_acknowledged: bool,
    pub for_ns: u64,
    pub since_unix_secs: u64,
    pub value: Option<String>,
    pub condition: String,
    pub summary: String,
}

/// What a receiver has yet to learn: an alert has fired, become critical or ended.
#[derive(Clone)]
pub struct AlertChange {
    pub key: AlertKey,
    pub severity: Severity,
    pub is_firing: bool,
    pub since_unix_secs: u64,
    pub summary: String,
}

impl AlertChange {
    pub(crate) const fn state(&self) -> &'static str {
        if self.is_firing {
            self.severity.name()
        } else {
            "resolved"
        }
    }
}

impl fmt::Display for AlertChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.state(), self.key)?;
        if !self.summary.is_empty() {
            write!(f, ": {}", self.summary)?;
        }
        Ok(())
    }
}

/// Adds the table `alerts`. Of an alert that several nodes see, it has the one that has fired longest.
pub fn report_alerts(report: &mut Report, alerts: &[ActiveAlert]) {
    let mut distinct = SortedMap::new();
    for alert in alerts {
        let shown = distinct.entry(&alert.key).or_insert(alert);
        if (alert.is_firing, alert.for_ns) > (shown.is_firing, shown.for_ns) {
            *shown = alert;
        }
    }
    let columns =
        columns![alert subject state severity node value rule for_ns acknowledged summary];
    let mut table = report.table("alerts", columns);
    for alert in distinct.into_values() {
        let key = &alert.key;
        let state = if alert.is_firing { "firing" } else { "pending" };
        let node = key.node.map_or(Value::Text("all"), Value::from);
        table.row(cells! {
            key.rule.as_str(), key.labels.as_str(), state, alert.severity.name(), node, alert.value.as_deref(),
            alert.condition.as_str(), Duration::from_nanos(alert.for_ns), alert.is_acknowledged, alert.summary.as_str()
        });
    }
}
