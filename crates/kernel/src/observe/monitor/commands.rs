//! `monitor`: alerts, the rules that they come from, and who is told.

use super::Monitor;
use super::fit::Known;
use super::reading::Reading;
use super::series::Phase;
use super::watcher::{Origin, Watch};
use crate::config::alert_rule::Rule;
use crate::subsystem::*;
use rayos_base::fixed::Text;
use rayos_base::limits::LINE_MAX;
use rayos_base::quantity::parse_span;
use rayos_base::report::Report;
use rayos_base::time::Duration;
use rayos_http::Url;

const NAME: Argument = required("NAME", Word::Text);
/// Events that an answer shows unless more are asked for.
const EVENTS_SHOWN: u64 = 20;

pub const ROWS: Rows = &[command(
    Group::Observe,
    "monitor",
    "show alerts and change the rules that they come from",
    "A rule is MEASUREMENT < LIMIT, MEASUREMENT > LIMIT or MEASUREMENT absent. LIMIT is a number, a rate such as 10/s, or a share such as 10% of MEASUREMENT. Behind it may stand for TIME, until LIMIT, quiet TIME, info, warning or critical, and critical after TIME.",
    &[
        action(
            "status",
            "count rules, alerts and deliveries to the webhook",
            &[],
            LOOK,
            look(status),
        ),
        action(
            "alerts",
            "list pending and firing alerts",
            &[],
            LOOK,
            look(alerts),
        ),
        action("rules", "list the rules", &[], LOOK, look(rules)),
        action(
            "history",
            "list what has happened to alerts, newest first",
            &[optional(
                "COUNT",
                Word::Number {
                    least: 1,
                    most: super::ALERT_EVENTS_MAX as u64,
                },
            )],
            LOOK,
            look(history),
        ),
        action(
            "add",
            "add a rule, or change one, such as: disk-slow disk_latency > 20ms for 1m",
            &[NAME, any_number_of("RULE", Word::Phrase(offer))],
            ADMINISTER,
            change(add),
        ),
        action(
            "remove",
            "remove a rule",
            &[NAME],
            ADMINISTER,
            change(remove),
        ),
        action(
            "ack",
            "acknowledge the alerts of a rule: they do not become critical",
            &[NAME],
            ADMINISTER,
            change(acknowledge),
        ),
        action(
            "silence",
            "tell nobody about a rule for TIME, such as 1h; 0s ends the silence",
            &[NAME, required("TIME", Word::Text)],
            ADMINISTER,
            change(silence),
        ),
        action(
            "webhook",
            "post alerts to URL; off stops it",
            &[required("URL", Word::Text)],
            ADMINISTER,
            change(webhook),
        ),
    ],
)];

/// Words that may follow a name and the beginning of a rule.
fn offer(words: &[&str], offer: &mut dyn FnMut(&'static str)) {
    let offered: &[&str] = match words {
        [] | [_] => &[
            "memory_free_bytes",
            "heap_used_bytes",
            "disk_latency",
            "disk_errors",
            "interface_dropped_for_room",
            "raft_leader",
            "limit_refused",
        ],
        [_, _] => &["<", ">", "absent"],
        [.., "<" | ">" | "for" | "until" | "quiet" | "after" | "of"] => &[],
        _ => &["for", "until", "quiet", "info", "warning", "critical"],
    };
    offered.iter().for_each(|word| offer(word));
}

fn status(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let monitor = around.get::<Monitor>();
    let firing = monitor
        .watcher
        .alerts()
        .filter(|(_, it)| it.firing().is_some());
    let (firing, counters) = (firing.count(), &monitor.outlets.counters);
    report
        .fields("monitor")
        .value("rules", monitor.watcher.watches().len())
        .value("alerts_firing", firing)
        .count("fired", counters.fired)
        .count("escalated", counters.escalated)
        .count("resolved", counters.resolved);
    let webhook = &monitor.outlets.webhook;
    let mut fields = report.fields("webhook");
    match &monitor.outlets.url {
        Some(url) => fields.value("url", format_args!("{url}")),
        None => fields.text("url", "none"),
    };
    fields
        .value("waiting", webhook.waiting())
        .count("delivered", webhook.counters.delivered)
        .count("retried", webhook.counters.retried)
        .count("refused", webhook.counters.refused);
    if !webhook.courier.problem.is_empty() {
        fields.text("problem", &webhook.courier.problem);
    }
    Ok(())
}

fn alerts(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let columns = &[
        "alert",
        "about",
        "state",
        "severity",
        "value",
        "rule",
        "for_ns",
        "acknowledged",
    ];
    let mut table = report.table("alerts", columns);
    for (watch, series) in around.get::<Monitor>().watcher.alerts() {
        let rule = &watch.rule;
        let (state, since, severity, is_acknowledged) = match &series.phase {
            Phase::Calm => continue,
            Phase::Pending { since } => ("pending", since, rule.severity, false),
            Phase::Firing(it) => ("firing", &it.since, it.severity, it.is_acknowledged),
        };
        table.row(&[
            rule.name.as_str().into(),
            series.labels.as_str().into(),
            state.into(),
            severity.name().into(),
            shown_reading(series.reading).as_deref().into(),
            rule.text.as_str().into(),
            around.now().since(*since).into(),
            is_acknowledged.into(),
        ]);
    }
    Ok(())
}

fn shown_reading(reading: Option<Reading>) -> Option<Text<24>> {
    reading.map(|reading| Text::format(format_args!("{reading}")))
}

fn rules(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("rules", &["name", "rule", "from", "silent_for_ns"]);
    for Watch {
        rule,
        origin,
        silent_until,
        ..
    } in around.get::<Monitor>().watcher.watches()
    {
        let now = around.now();
        let silent_for = silent_until.filter(|until| *until > now);
        let silent_for = silent_for.map_or("no".into(), |until| until.since(now).into());
        let from = match origin {
            Origin::Shipped => "shipped",
            Origin::Settings => "settings",
            Origin::Added => "shell",
        };
        table.row(&[
            rule.name.as_str().into(),
            rule.text.as_str().into(),
            from.into(),
            silent_for,
        ]);
    }
    Ok(())
}

fn history(call: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let count = call.number(0).unwrap_or(EVENTS_SHOWN) as usize;
    let mut table = report.table(
        "history",
        &[
            "time", "at_ns", "alert", "about", "state", "severity", "value",
        ],
    );
    let events = around.get::<Monitor>().outlets.history.iter().rev();
    for event in events.take(count) {
        let time = around.clock.at(event.at).map(|time| time.text());
        table.row(&[
            time.as_deref().into(),
            event.at.into(),
            event.rule.as_str().into(),
            event.labels.as_str().into(),
            event.change.name().into(),
            event.severity.name().into(),
            shown_reading(event.reading).as_deref().into(),
        ]);
    }
    Ok(())
}

fn add(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let mut line = Text::<LINE_MAX>::new();
    for word in call.arguments {
        line.push_cut(word);
        line.push_cut(" ");
    }
    let rule = Rule::parse(&line).map_err(|reason| Failure::malformed(format_args!("{reason}")))?;
    let known = Known::look_up(around, &rule);
    if let Some(reason) = known.misfit(&rule) {
        return Err(Failure::malformed(format_args!("{reason}")));
    }
    let unknown = known.hint(&rule);
    let name = rule.name.clone();
    let added = around.with(|monitor: &mut Monitor, around| {
        monitor.memory.is_changed = true;
        monitor.add(around, rule, Origin::Added)
    });
    added.map_err(|_| "too many rules; see monitor rules and monitor remove")?;
    let mut lines = report.text("");
    lines.line(format_args!("added {name}"));
    if let Some(hint) = unknown {
        lines.line(hint.as_str());
    }
    Ok(Then::Done)
}

/// The name of a rule that there is.
fn named<'c>(call: &Call<'c>, around: &Around) -> Result<&'c str, Failure> {
    let name = call.text(0).unwrap_or_default();
    let is_known = around.get::<Monitor>().watcher.find(name).is_some();
    let unknown = format_args!("no rule \"{}\"; see monitor rules", shown(name));
    is_known
        .then_some(name)
        .ok_or_else(|| Failure::new(unknown))
}

fn remove(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let name = named(call, around)?;
    around.with(|monitor: &mut Monitor, around| {
        monitor.memory.is_changed = true;
        monitor.remove(around, name)
    });
    report.text("").line(format_args!("removed {name}"));
    Ok(Then::Done)
}

fn acknowledge(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let name = named(call, around)?;
    match around.get_mut::<Monitor>().watcher.acknowledge(name) {
        0 => Err(Failure::new(format_args!("{name} does not fire"))),
        count => {
            report
                .text("")
                .line(format_args!("acknowledged {name} (alerts: {count})"));
            Ok(Then::Done)
        }
    }
}

fn silence(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let (name, word) = (named(call, around)?, call.text(1).unwrap_or_default());
    let usage = "use a number with a unit, such as 30m or 1h";
    let time = parse_span(word).ok_or_else(|| {
        Failure::malformed(format_args!("invalid TIME \"{}\"; {usage}", shown(word)))
    })?;
    let until = around.now() + time;
    around.get_mut::<Monitor>().watcher.silence(name, until);
    let mut lines = report.text("");
    match time {
        Duration::ZERO => lines.line(format_args!("{name} is not silenced any more")),
        _ => lines.line(format_args!("silenced {name} for {time}")),
    };
    Ok(Then::Done)
}

fn webhook(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let word = call.text(0).unwrap_or_default();
    let refuse = |reason| Failure::malformed(format_args!("\"{}\": {reason}", shown(word)));
    let url = match word {
        "off" => None,
        _ => Some(Url::parse(word).map_err(refuse)?),
    };
    let line = match &url {
        Some(url) => Text::<160>::format(format_args!("alerts are posted to {url}")),
        None => Text::cut_from("alerts are not posted any more"),
    };
    let monitor = around.get_mut::<Monitor>();
    monitor.set_webhook(url);
    monitor.memory.is_changed = true;
    report.text("").line(line.as_str());
    Ok(Then::Done)
}

/// What fires, for `status`; nothing where all is well.
pub fn add_firing(around: &Around, report: &mut Report) {
    let alerts = around.get::<Monitor>().watcher.alerts();
    let mut firing = alerts
        .filter_map(|(watch, it)| Some((watch, it, it.firing()?)))
        .peekable();
    if firing.peek().is_none() {
        return;
    }
    let mut table = report.table("alerts", &["alert", "about", "severity", "value", "for_ns"]);
    for (watch, series, firing) in firing {
        table.row(&[
            watch.rule.name.as_str().into(),
            series.labels.as_str().into(),
            firing.severity.name().into(),
            shown_reading(series.reading).as_deref().into(),
            around.now().since(firing.since).into(),
        ]);
    }
}
