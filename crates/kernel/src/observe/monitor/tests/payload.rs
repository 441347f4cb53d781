//! Tests that webhook payloads match Alertmanager's.

use crate::config::alert_rule::{AlertRule, Severity};
use crate::observe::monitor::payload::AlertPayload;
use crate::observe::monitor::series::AlertTransition;
use crate::observe::monitor::watcher::AlertEvent;
use crate::observe::monitor::webhook::AlertNotice;
use rayos_base::fixed::Text;
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_clock::{TimeSource, WallClock};
use rayos_base::wall_time::WallTime;
use std::string::{String, ToString};

pub fn notice(number: u64, change: AlertTransition) -> AlertNotice {
    let rule = AlertRule::parse("disk-slow disk_latency > 20ms for 1m").unwrap();
    AlertNotice {
        event: AlertEvent {
            number,
            at: Instant::ZERO + Duration::from_secs(90),
            since: Instant::ZERO + Duration::from_secs(60),
            rule: rule.name.clone(),
            labels: Text::truncated("disk=a\"b"),
            severity: Severity::Warning,
            change,
            reading: None,
            is_silent: false,
        },
        rule,
    }
}

fn payload(change: AlertTransition, clock: &WallClock) -> String {
    let payload = AlertPayload {
        notice: &notice(1, change),
        clock,
        instance: "10.0.0.2",
        node: Some(3),
    };
    payload.to_string()
}

#[test]
fn a_payload_has_alertmanagers_format() {
    let mut clock = WallClock::default();
    clock.set(Instant::ZERO, WallTime::EARLIEST, TimeSource::Rtc);
    let firing = payload(AlertTransition::Fired, &clock);
    for part in [
        r#"{"version":"4","groupKey":"#,
        r#""truncatedAlerts":0,"status":"firing","receiver":"rayos","#,
        r#""groupLabels":{"alertname":"disk-slow","disk":"a\"b","instance":"10.0.0.2","node":"3"},"#,
        r#""node":"3","severity":"warning"},"commonAnnotations":{"summary":"disk-slow"#,
        r#""description":"disk_latency > 20ms for 1m"},"externalURL":"http://10.0.0.2/","#,
        r#""startsAt":"2025-01-01T00:01:00Z","endsAt":"0001-01-01T00:00:00Z","#,
    ] {
        assert!(firing.contains(part), "{part}\n{firing}");
    }
    let resolved = payload(AlertTransition::Resolved, &clock);
    assert!(resolved.contains(r#""endsAt":"2025-01-01T00:01:30Z""#));
    // Both events belong to the same alert.
    let fingerprint = |text: &str| text[text.find("\"fingerprint\"").unwrap()..].to_string();
    assert_eq!(fingerprint(&firing), fingerprint(&resolved));
}

#[test]
fn a_cluster_wide_alert_has_one_fingerprint_on_all_nodes() {
    let mut notice = notice(1, AlertTransition::Fired);
    notice.rule = AlertRule::parse("node-lost cluster_nodes_gone > 0").unwrap();
    let identity = |instance, node| {
        let clock = &WallClock::default();
        let payload = AlertPayload {
            notice: &notice,
            clock,
            instance,
            node,
        };
        let text = payload.to_string();
        text[text.find("\"fingerprint\"").unwrap()..].to_string()
    };
    assert_eq!(identity("10.0.0.2", Some(2)), identity("10.0.0.3", Some(3)));
    assert_ne!(identity("10.0.0.2", None), identity("10.0.0.3", None));
}

#[test]
fn an_unknown_time_is_the_zero_time() {
    let text = payload(AlertTransition::Resolved, &WallClock::default());
    assert_eq!(text.matches("0001-01-01T00:00:00Z").count(), 2, "{text}");
}
