//! Formats an event as an Alertmanager webhook payload (version 4).
//!
//! <https://prometheus.io/docs/alerting/latest/configuration/#webhook_config>

use super::series::AlertTransition;
use super::webhook::AlertNotice;
use core::fmt::{self, Display, Write};
use rayos_base::digest::{Hex, sha256};
use rayos_base::fixed::Text;
use rayos_base::json::Quoted;
use rayos_base::time::Instant;
use rayos_base::wall_clock::WallClock;

/// The format's placeholder for an unknown time.
const NO_TIME: &str = "0001-01-01T00:00:00Z";
/// Cluster-wide metrics. Their alerts have the same identity on all nodes, so receivers see a single alert.
const CLUSTER_WIDE: [&str; 6] = [
    "cluster_nodes_gone",
    "raft_leader",
    "raft_members",
    "schedule_replicas_ready",
    "store_keys",
    "store_used_bytes",
];

pub struct AlertPayload<'a> {
    pub notice: &'a AlertNotice,
    pub clock: &'a WallClock,
    /// This node's address.
    pub instance: &'a str,
    /// This node's number in the cluster.
    pub node: Option<u8>,
}

impl AlertPayload<'_> {
    /// Writes the labels that identify the alert throughout its life: all but the severity.
    fn write_identity(&self, out: &mut dyn Write) -> fmt::Result {
        let AlertNotice { event, rule } = self.notice;
        write!(out, "\"alertname\":{}", Quoted(&event.rule))?;
        for label in event.labels.split(',') {
            if let Some((key, value)) = label.split_once('=') {
                write!(out, ",{}:{}", Quoted(key), Quoted(value))?;
            }
        }
        if self.node.is_some() && CLUSTER_WIDE.contains(&rule.measurement.as_str()) {
            return Ok(());
        }
        write!(out, ",\"instance\":{}", Quoted(self.instance))?;
        self.node
            .map_or(Ok(()), |node| write!(out, ",\"node\":\"{node}\""))
    }

    fn time(&self, at: Instant) -> Text<20> {
        let time = self.clock.at(at);
        time.map_or_else(|| Text::truncated(NO_TIME), |time| time.text())
    }
}

impl Display for AlertPayload<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AlertNotice { event, rule } = self.notice;
        let (status, ends_at) = match event.change {
            AlertTransition::Resolved => ("resolved", self.time(event.at)),
            AlertTransition::Fired | AlertTransition::Escalated => {
                ("firing", Text::truncated(NO_TIME))
            }
        };
        let mut identity = Text::<512>::new();
        self.write_identity(&mut identity)?;
        let severity = event.severity.name();
        let labels =
            Text::<560>::format(format_args!("{{{identity},\"severity\":\"{severity}\"}}"));
        let summary = Text::<160>::format(format_args!("{}", event.summary(rule)));
        let annotations = Text::<640>::format(format_args!(
            "{{\"summary\":{},\"description\":{}}}",
            Quoted(&summary),
            Quoted(&rule.text)
        ));
        let (starts_at, instance) = (self.time(event.since), self.instance);
        let digest = sha256(&[identity.as_bytes()]);
        write!(
            f,
            "{{\"version\":\"4\",\"groupKey\":{},\"truncatedAlerts\":0,\"status\":\"{status}\",",
            Quoted(&identity)
        )?;
        write!(
            f,
            "\"receiver\":\"rayos\",\"groupLabels\":{{{identity}}},\"commonLabels\":{labels},"
        )?;
        write!(
            f,
            "\"commonAnnotations\":{annotations},\"externalURL\":\"http://{instance}/\","
        )?;
        write!(
            f,
            "\"alerts\":[{{\"status\":\"{status}\",\"labels\":{labels},\"annotations\":{annotations},"
        )?;
        write!(
            f,
            "\"startsAt\":\"{starts_at}\",\"endsAt\":\"{ends_at}\",\"generatorURL\":\"http://{instance}/api/v1/monitor/rules\",\"fingerprint\":\"{}\"}}]}}",
            Hex(&digest[..8])
        )
    }
}
