//! Words a group of alerts for each kind of receiver.

use crate::alert::{AlertChange, AlertKey};
use crate::receiver::{AlertReceiver, ReceiverKind};
use crate::smtp::Mail;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use base64ct::{Base64, Encoding};
use core::net::IpAddr;
use rayos_base::digest::{Hex, sha256};
use rayos_base::time::Instant;
use rayos_base::wall_time::WallTime;
use rayos_http::{Fetch, HttpDate, PostBody};
use rayos_monitoring::alert::rule::Severity;
use serde_json::{Map, Value, json};

/// Discord refuses more than 2,000 characters, and ntfy turns more than 4,096 into an attachment.
const CHAT_BYTES_MAX: usize = 1800;
/// Go's zero time, which Alertmanager gives as the end of a firing alert.
const NO_TIME: &str = "0001-01-01T00:00:00Z";

pub struct Notification {
    pub changes: Vec<AlertChange>,
    /// The node that sends it, and its address.
    pub node: u8,
    pub address: IpAddr,
    pub time: WallTime,
    pub random_id: [u8; 16],
}

impl AlertChange {
    pub fn test(node: u8, since_unix_secs: u64) -> Self {
        Self {
            key: AlertKey {
                rule: "test".into(),
                labels: String::new(),
                node: Some(node),
            },
            severity: Severity::Info,
            is_firing: true,
            since_unix_secs,
            summary: "this receiver works".into(),
        }
    }
}

impl Notification {
    /// The message for a receiver of mail (RFC 5322).
    pub fn mail(&self, receiver: &AlertReceiver) -> Mail {
        let from = receiver.sender_address();
        let domain = from.rsplit('@').next().unwrap_or_default();
        let lines = [
            format!("Date: {}", HttpDate(self.time)).replace("GMT", "+0000"),
            format!("Message-ID: <{}@{domain}>", Hex(&self.random_id)),
            format!("From: RayOS <{from}>"),
            format!("To: {}", receiver.config.to.join(",\n ")),
            format!("Subject: {}", self.title()),
            "Auto-Submitted: auto-generated".into(),
            String::new(),
            self.text(usize::MAX),
        ];
        Mail {
            client: self.address,
            has_implicit_tls: receiver.url.is_https,
            user: receiver.secrets.user.clone(),
            password: receiver.secrets.password.clone(),
            from: from.into(),
            to: receiver.config.to.clone(),
            message: lines.join("\n"),
        }
    }

    /// The request for any other receiver.
    pub fn request(&self, now: Instant, receiver: &AlertReceiver) -> Fetch {
        let fetch = Fetch::new(now, receiver.url.clone()).with_headers(self.headers(receiver));
        let Some(body) = self.body(receiver) else {
            return fetch;
        };
        let content_type = match receiver.kind {
            ReceiverKind::Ntfy => "text/plain",
            _ => "application/json",
        };
        fetch.with_body(PostBody {
            content_type,
            body: body.into_bytes().into(),
        })
    }

    pub(crate) fn headers(&self, receiver: &AlertReceiver) -> String {
        let secrets = &receiver.secrets;
        let mut headers = String::new();
        if !secrets.token.is_empty() {
            headers += &format!("Authorization: Bearer {}\r\n", secrets.token);
        } else if !secrets.user.is_empty() {
            let login = format!("{}:{}", secrets.user, secrets.password);
            headers += &format!(
                "Authorization: Basic {}\r\n",
                Base64::encode_string(login.as_bytes())
            );
        }
        if receiver.kind == ReceiverKind::Ntfy {
            let priority = match self.worst_firing().map(|it| it.severity) {
                Some(Severity::Critical) => "urgent",
                Some(Severity::Warning) => "high",
                _ => "default",
            };
            headers += &format!("Title: {}\r\nPriority: {priority}\r\n", self.title());
        }
        headers
    }

    pub(crate) fn body(&self, receiver: &AlertReceiver) -> Option<String> {
        let text = self.text(CHAT_BYTES_MAX);
        let json = match receiver.kind {
            ReceiverKind::Mail | ReceiverKind::Heartbeat => return None,
            ReceiverKind::Ntfy => return Some(text),
            // Users choose labels, which must not become mentions.
            ReceiverKind::Slack => {
                let text = text
                    .replace('&', "&amp;")
                    .replace('<', "&lt;")
                    .replace('>', "&gt;");
                json!({ "text": text })
            }
            ReceiverKind::Discord => {
                json!({ "content": text, "allowed_mentions": { "parse": [] } })
            }
            ReceiverKind::Webhook => self.alertmanager_json(&receiver.name),
        };
        Some(json.to_string())
    }

    fn worst_firing(&self) -> Option<&AlertChange> {
        self.changes
            .iter()
            .filter(|it| it.is_firing)
            .max_by_key(|it| it.severity)
    }

    fn title(&self) -> String {
        let mut title = String::from("[RayOS]");
        if let Some(change) = self.worst_firing().or(self.changes.first()) {
            title += &format!(" {}: {}", change.state(), change.key);
        }
        if self.changes.len() > 1 {
            title += &format!(" and {} more", self.changes.len() - 1);
        }
        printable(&title)
    }

    fn text(&self, bytes_max: usize) -> String {
        let mut text = String::new();
        for (index, change) in self.changes.iter().enumerate() {
            let since = WallTime::from_secs(change.since_unix_secs);
            let line = printable(&format!("{change} (began {since})"));
            if text.len() + line.len() > bytes_max {
                text += &format!(
                    "and {} more; see monitor history\n",
                    self.changes.len() - index
                );
                break;
            }
            text += &line;
            text.push('\n');
        }
        format!(
            "{text}\nSent by node {}: {}",
            self.node,
            self.dashboard_url()
        )
    }

    fn dashboard_url(&self) -> String {
        match self.address {
            IpAddr::V4(address) => format!("https://{address}/"),
            IpAddr::V6(address) => format!("https://[{address}]/"),
        }
    }

    /// See <https://prometheus.io/docs/alerting/latest/configuration/#webhook_config>.
    fn alertmanager_json(&self, receiver: &str) -> Value {
        let status = |is_firing: bool| if is_firing { "firing" } else { "resolved" };
        let mut common = self.changes.first().map(labels).unwrap_or_default();

        let mut alerts = Vec::new();
        for change in &self.changes {
            let labels = labels(change);
            common.retain(|name, value| labels.get(name) == Some(&*value));
            let digest = sha256(&[change.key.to_string().as_bytes()]);
            let ends_at = if change.is_firing {
                NO_TIME.to_string()
            } else {
                self.time.to_string()
            };
            alerts.push(json!({
                "status": status(change.is_firing),
                "labels": labels,
                "annotations": { "summary": change.to_string() },
                "startsAt": WallTime::from_secs(change.since_unix_secs).to_string(),
                "endsAt": ends_at,
                "generatorURL": self.dashboard_url(),
                "fingerprint": Hex(&digest[..8]).to_string(),
            }));
        }

        json!({
            "version": "4",
            "groupKey": "{}:{}",
            "truncatedAlerts": 0,
            "status": status(self.worst_firing().is_some()),
            "receiver": receiver,
            "groupLabels": {},
            "commonLabels": common,
            "commonAnnotations": { "summary": self.title() },
            "externalURL": self.dashboard_url(),
            "alerts": alerts,
        })
    }
}

fn labels(change: &AlertChange) -> Map<String, Value> {
    let mut labels = Map::new();
    for (name, value) in change.key.label_pairs() {
        labels.insert(name.into(), value.into());
    }
    labels.insert("alertname".into(), change.key.rule.as_str().into());
    labels.insert("severity".into(), change.severity.name().into());
    if let Some(node) = change.key.node {
        labels.insert("instance".into(), format!("node {node}").into());
    }
    labels
}

/// Makes text safe for a header and for 7-bit mail.
fn printable(text: &str) -> String {
    text.replace(|it: char| it != ' ' && !it.is_ascii_graphic(), "?")
}
