//! What the webhook's receiver gets is what Alertmanager would have sent.

use crate::config::alert_rule::{Rule, Severity};
use crate::observe::monitor::payload::Payload;
use crate::observe::monitor::series::Change;
use crate::observe::monitor::watcher::Event;
use crate::observe::monitor::webhook::Notice;
use rayos_base::fixed::Text;
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_clock::{TimeSource, WallClock};
use rayos_base::wall_time::WallTime;
use std::string::{String, ToString};

pub fn notice(number: u64, change: Change) -> Notice {
    let rule = Rule::parse("disk-slow disk_latency > 20ms for 1m").unwrap();
    Notice {
        event: Event {
            number,
            at: Instant::ZERO + Duration::from_secs(90),
            since: Instant::ZERO + Duration::from_secs(60),
            rule: rule.name.clone(),
            labels: Text::cut_from("disk=a\"b"),
            severity: Severity::Warning,
            change,
            reading: None,
            is_silent: false,
        },
        rule,
    }
}

fn payload(change: Change, clock: &WallClock) -> String {
    let payload = Payload {
        notice: &notice(1, change),
        clock,
        instance: "10.0.0.2",
        node: Some(3),
    };
    payload.to_string()
}

#[test]
fn a_notice_reads_like_one_of_alertmanager() {
    let mut clock = WallClock::default();
    clock.set(Instant::ZERO, WallTime::EARLIEST, TimeSource::Rtc);
    let firing = payload(Change::Fired, &clock);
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
    let resolved = payload(Change::Resolved, &clock);
    assert!(resolved.contains(r#""endsAt":"2025-01-01T00:01:30Z""#));
    // Both are of the same alert.
    let fingerprint = |text: &str| text[text.find("\"fingerprint\"").unwrap()..].to_string();
    assert_eq!(fingerprint(&firing), fingerprint(&resolved));
}

#[test]
fn nodes_that_see_the_same_say_it_in_the_same_name() {
    let mut notice = notice(1, Change::Fired);
    notice.rule = Rule::parse("node-lost cluster_nodes_gone > 0").unwrap();
    let identity = |instance, node| {
        let clock = &WallClock::default();
        let payload = Payload {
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
fn a_time_that_nobody_knows_is_not_made_up() {
    let text = payload(Change::Resolved, &WallClock::default());
    assert_eq!(text.matches("0001-01-01T00:00:00Z").count(), 2, "{text}");
}
