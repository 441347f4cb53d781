//! Tests of the dispatcher, of messages and of SMTP.

use crate::smtp::{SmtpEvent, SmtpSession};
use crate::*;
use rayos_base::time::{Duration, Instant};
use rayos_base::wall_time::WallTime;
use rayos_monitoring::alert::rule::Severity;

const NAME: &str = "ops";
const SMTP: &str = "smtp://mail.test\nuser = u\npassword = p w";

#[derive(Default)]
struct Node {
    dispatcher: Dispatcher,
    alerts: Vec<ActiveAlert>,
    is_down: bool,
    is_blocked: bool,
    is_leaderless: bool,
    is_loading_store: bool,
}

/// Nodes 0 to 2, whose rounds coincide.
#[derive(Default)]
struct Cluster {
    now: Instant,
    nodes: [Node; 3],
}

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self::default();
        (0..3).for_each(|node| cluster.boot(node));
        cluster.run(20);
        cluster
    }

    fn boot(&mut self, node: usize) {
        let node = &mut self.nodes[node];
        let saved = core::mem::take(node).dispatcher.save(4096);
        node.dispatcher.reset_receiver(NAME);
        node.dispatcher.restore(&saved.unwrap_or_default());
    }

    /// Returns the messages that arrive.
    fn run(&mut self, rounds: usize) -> Vec<String> {
        let mut messages = Vec::new();
        let up = Vec::from_iter((0..3u8).filter(|it| !self.nodes[usize::from(*it)].is_down));
        for _ in 0..rounds {
            let now = self.now + Duration::from_secs(5);
            self.now = now;

            let mut states = Vec::new();
            for &number in &up {
                let node = &mut self.nodes[usize::from(number)];
                let live = Vec::from_iter(up.iter().copied().filter(|it| *it != number));
                let roster = Roster {
                    node: number,
                    live,
                    members: vec![0, 1, 2],
                    is_leaderless: node.is_leaderless,
                    is_loading_store: node.is_loading_store,
                };

                node.dispatcher
                    .begin_round(now, roster, node.alerts.clone());
                if let Some(changes) = node.dispatcher.poll(now, NAME, Severity::Warning) {
                    let result = if node.is_blocked {
                        Err(DeliveryError::temporary("blocked"))
                    } else {
                        messages.push(
                            Vec::from_iter(changes.iter().map(|it| it.to_string())).join(", "),
                        );
                        Ok(())
                    };
                    node.dispatcher.on_result(now, NAME, &result);
                }
                states.push(node.dispatcher.state());
            }

            for node in self.nodes.iter_mut().filter(|it| !it.is_down) {
                states
                    .iter()
                    .for_each(|it| node.dispatcher.merge(now, it.clone()));
            }
        }
        messages
    }
}

fn alert(rule: &str, node: u8) -> ActiveAlert {
    ActiveAlert {
        key: AlertKey {
            rule: rule.into(),
            labels: String::new(),
            node: Some(node),
        },
        severity: Severity::Warning,
        is_firing: true,
        is_muted: false,
        is_acknowledged: false,
        for_ns: 0,
        since_unix_secs: 0,
        value: None,
        condition: String::new(),
        summary: String::new(),
    }
}

#[test]
fn alerts_are_grouped_filtered_and_escalated() {
    let mut cluster = Cluster::new();
    cluster.nodes[1].alerts = vec![alert("a", 1), alert("minor", 1), alert("muted", 1)];
    cluster.nodes[1].alerts[1].severity = Severity::Info;
    cluster.nodes[1].alerts[2].is_muted = true;
    cluster.run(2);
    cluster.nodes[2].alerts = vec![alert("b", 2)];
    assert_eq!(
        cluster.run(30),
        ["warning: a on node 1, warning: b on node 2"]
    );
    cluster.nodes[2].alerts[0].severity = Severity::Critical;
    assert_eq!(cluster.run(30), ["critical: b on node 2"]);
}

#[test]
fn a_receiver_is_not_told_of_its_own_failure_which_ends_when_another_node_gets_through() {
    let mut cluster = Cluster::new();
    cluster.nodes[0].is_blocked = true;
    cluster.nodes[0].alerts = vec![alert("a", 0), alert("failure", 0)];
    cluster.nodes[0].alerts[1].key.labels = receiver_label(NAME);
    assert_eq!(cluster.run(60), ["warning: a on node 0"]);
    assert_eq!(cluster.nodes[0].dispatcher.problem(NAME), None);
}

#[test]
fn death_and_reboot_neither_resolve_nor_repeat_an_alert() {
    let mut cluster = Cluster::new();
    cluster.nodes[0].alerts = vec![alert("a", 0)];
    assert_eq!(cluster.run(30).len(), 1);
    cluster.nodes[0].is_down = true;
    assert!(cluster.run(30).is_empty());
    (0..3).for_each(|node| cluster.boot(node));
    assert!(cluster.run(10).is_empty());
    for is_firing in [false, true] {
        cluster.nodes[0].alerts = vec![ActiveAlert {
            is_firing,
            ..alert("a", 0)
        }];
        assert!(cluster.run(30).is_empty());
    }
    cluster.nodes[1].is_down = true;
    cluster.nodes[0].alerts.clear();
    assert_eq!(cluster.run(30), ["resolved: a on node 0"]);
    cluster.boot(1);
    assert!(cluster.run(30).is_empty());
    assert!(!cluster.nodes[1].dispatcher.needs_exchange());
}

#[test]
fn an_alert_of_the_cluster_stays_open_while_the_stores_load() {
    let mut cluster = Cluster::new();
    cluster.nodes[0].alerts = vec![alert("job-failed", 0)];
    cluster.nodes[0].alerts[0].key.node = None;
    assert_eq!(cluster.run(30).len(), 1);
    (0..3).for_each(|node| cluster.boot(node));
    cluster.nodes[0].is_leaderless = true;
    cluster.nodes[1].is_loading_store = true;
    cluster.nodes[2].is_loading_store = true;
    assert!(cluster.run(60).is_empty());
    cluster.nodes[0].is_leaderless = false;
    cluster.nodes[1].is_loading_store = false;
    assert_eq!(cluster.run(30), ["resolved: job-failed"]);
}

#[test]
fn one_message_follows_an_outage_whichever_nodes_get_through() {
    for rounds in 0..40 {
        for first_working in 0..3 {
            let mut cluster = Cluster::new();
            cluster.nodes[0].alerts = vec![alert("a", 0)];
            cluster.nodes.iter_mut().for_each(|it| it.is_blocked = true);
            cluster.run(rounds);
            cluster.nodes[first_working..]
                .iter_mut()
                .for_each(|it| it.is_blocked = false);
            assert_eq!(cluster.run(70).len(), 1, "{rounds} {first_working}");
        }
    }
}

#[test]
fn an_alert_that_ends_unsent_is_told_once_even_after_a_power_cut() {
    let mut cluster = Cluster::new();
    for rounds in [1, 30] {
        cluster.nodes.iter_mut().for_each(|it| it.is_blocked = true);
        cluster.nodes[1].alerts = vec![alert("a", 1), alert("muted", 1), alert("cut-off", 1)];
        cluster.nodes[1].alerts[1].is_muted = true;
        cluster.nodes[1].alerts[2].key.node = None;
        cluster.nodes[1].is_leaderless = true;
        cluster.run(rounds);
        (0..3).for_each(|node| cluster.boot(node));
        assert_eq!(
            cluster.run(40),
            ["resolved: a on node 1: it ended before it could be sent"]
        );
        assert!(!cluster.nodes[1].dispatcher.needs_exchange());
    }
}

#[test]
fn a_flood_of_one_rule_hides_no_other() {
    let mut cluster = Cluster::new();
    for number in 0..ALERT_NOTIFICATIONS_MAX {
        let mut alert = alert("a", 0);
        alert.key.labels = format!("n={number}");
        cluster.nodes[0].alerts.push(alert);
    }
    assert_eq!(cluster.run(10).len(), 1);
    cluster.nodes[0].alerts.push(alert("b", 0));
    assert_eq!(cluster.run(10), ["warning: b on node 0"]);
    assert!(cluster.nodes[0].dispatcher.save(200).unwrap().len() <= 200);
}

fn receiver(kind: &str, to: &[&str], file: &str) -> Result<AlertReceiver, &'static str> {
    let config = ReceiverConfig {
        kind: kind.into(),
        to: to.iter().map(|it| it.to_string()).collect(),
        ..ReceiverConfig::default()
    };
    AlertReceiver::new(NAME, config, ReceiverSecrets::parse(file.as_bytes())?)
}

fn notification(count: usize) -> Notification {
    let mut change = AlertChange::test(1, 0);
    change.key.labels = "a=\r\nBcc: <!here>".into();
    change.severity = Severity::Critical;
    Notification {
        changes: vec![change; count],
        node: 1,
        address: [10, 0, 0, 1].into(),
        time: WallTime::EARLIEST_PLAUSIBLE,
        random_id: [0; 16],
    }
}

#[test]
fn settings_inject_nothing_and_expose_no_secret() {
    assert!(receiver("mail", &["a@b>\r\nDATA"], SMTP).is_err());
    assert!(receiver("ntfy", &[], "https://a/b\ntoken = a\rb").is_err());
    assert!(receiver("ntfy", &[], "http://a/b\ntoken = a").is_err());
    for (url, port) in [("smtp://a", 587), ("smtps://a", 465), ("smtp://a:25", 25)] {
        assert_eq!(receiver("mail", &["a@b"], url).unwrap().url.port, port);
    }
    let slack = receiver("slack", &[], "https://a/secret?b=c").unwrap();
    let error = DeliveryError::of_reply(404, false, b"no /secret\n");
    assert_eq!(slack.explain(&error), "the server answered 404 no (hidden)");
}

#[test]
fn each_kind_gets_its_format() {
    let of_kind = |kind| receiver(kind, &[], "https://a/b\ntoken = t").unwrap();
    assert_eq!(
        notification(1).headers(&of_kind("ntfy")),
        "Authorization: Bearer t\r\nTitle: [RayOS] critical: test a=??Bcc: <!here> on node 1\r\nPriority: urgent\r\n"
    );
    let slack = notification(1).body(&of_kind("slack")).unwrap();
    assert!(slack.starts_with(r#"{"text":"critical: test a=??Bcc: &lt;!here&gt;"#));
    let discord = notification(100).body(&of_kind("discord")).unwrap();
    let discord: serde_json::Value = serde_json::from_str(&discord).unwrap();
    let content = discord["content"].as_str().unwrap();
    assert!(content.len() <= 2000 && content.contains("more; see"));
    let mail = notification(1).mail(&receiver("mail", &["a@b"], SMTP).unwrap());
    assert!(
        mail.message
            .starts_with("Date: Wed, 01 Jan 2025 00:00:00 +0000\nMessage-ID: <")
    );
    assert!(!mail.message.contains("\nBcc"));
}

/// Returns the client's side of a dialogue. `|` separates what the server sends.
fn converse(replies: &str) -> Result<String, DeliveryError> {
    let mut mail = notification(1).mail(&receiver("mail", &["a@b", "c@d"], SMTP).unwrap());
    mail.message = "x\n.\ny".into();
    let mut session = SmtpSession::new(mail);
    let mut sent = Vec::new();
    for reply in replies.split('|') {
        if session.receive(format!("{reply}\r\n").as_bytes())? == Some(SmtpEvent::StartTls) {
            sent.extend_from_slice(b"(TLS) ");
        }
        sent.append(&mut session.output);
    }
    Ok(String::from_utf8(sent).unwrap().replace("\r\n", "|"))
}

#[test]
fn mail_is_submitted_after_starttls_and_a_login() {
    for (server, client) in [
        ("LOGIN PLAIN", "PLAIN AHUAcCB3"),
        ("LOGIN|334 a|334 b", "LOGIN|dQ==|cCB3"),
    ] {
        let replies = format!(
            "220|250-a|250-AUTH PLAIN|250 starttls|220|250-a|250 AUTH {server}|235|250|250|251|354|250"
        );
        let expected = format!(
            "EHLO [10.0.0.1]|STARTTLS|(TLS) EHLO [10.0.0.1]|AUTH {client}|\
             MAIL FROM:<a@b>|RCPT TO:<a@b>|RCPT TO:<c@d>|DATA|x|..|y|.|QUIT|"
        );
        assert_eq!(converse(&replies), Ok(expected));
    }
}

#[test]
fn a_hostile_or_busy_server_gets_no_password() {
    for (replies, reason, is_retried_soon) in [
        ("220|250-a|250 AUTH PLAIN", "does not offer STARTTLS", false),
        ("220|250-a|250 STARTTLS|454 later", "answered 454", true),
        (
            "220|250-a|250 STARTTLS|220\r\n250-a",
            "not valid SMTP",
            true,
        ),
        ("554 never", "answered 554", false),
        (
            "220-a|".repeat(5000).trim_end_matches('|'),
            "not valid SMTP",
            true,
        ),
    ] {
        let error = converse(replies).unwrap_err();
        assert!(error.reason.contains(reason), "{error:?}");
        assert_eq!(error.retry_after == Duration::ZERO, is_retried_soon);
    }
}

#[test]
fn a_refused_recipient_neither_stops_nor_repeats_the_mail_for_the_others() {
    let login = "220|250-a|250 STARTTLS|220|250-a|250 AUTH PLAIN|235|250";
    for answers in ["550|250", "250|450"] {
        let sent = converse(&format!("{login}|{answers}|354|250")).unwrap();
        assert!(sent.ends_with("<c@d>|DATA|x|..|y|.|QUIT|"), "{sent}");
    }
    let mut error = converse(&format!("{login}|550|550")).unwrap_err();
    assert!(!error.is_partial);

    error.is_partial = true;
    let now = Instant::ZERO;
    let mut dispatcher = Dispatcher::default();
    dispatcher.reset_receiver(NAME);
    dispatcher.begin_round(now, Roster::default(), vec![alert("a", 0)]);
    assert!((0..5).any(|_| dispatcher.poll(now, NAME, Severity::Info).is_some()));
    dispatcher.on_result(now, NAME, &Err(error));
    assert!(dispatcher.due_changes(NAME, Severity::Info).is_empty());
    assert!(dispatcher.problem(NAME).is_some());
}
