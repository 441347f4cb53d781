//! `monitor`: alerts, alert rules and receivers.

use super::dispatch::project_of;
use super::receiver_commands::{
    EVERY, FILE, KIND, OPTIONS, add_receiver, heartbeat, remove_receiver, report_receivers,
    send_test,
};
use super::resources::{AlertConfig, OFF, SilenceConfig, boot_rules};
use super::{Lookup, Monitor, look_up_metrics};
use crate::cluster::streams::{self, StreamService};
use crate::cluster::timeline::{self, EventKind, TimelineQuery};
use crate::security::users::Scope;
use crate::subsystem::*;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::fixed::Text;
use rayos_base::quantity::parse_duration;
use rayos_base::report::{Report, Value};
use rayos_base::time::Duration;
use rayos_history::TimeRange;
use rayos_monitoring::alert::rule::AlertRule;
use rayos_monitoring::alert::{AlertReading, RuleOrigin};
use rayos_notify::{ActiveAlert, AlertAnswer, AlertRequest, PROBLEM_PREFIX, report_alerts};

const NAME: Argument = required("NAME", ArgumentKind::Text);
const COUNT: Argument = optional(
    "COUNT",
    ArgumentKind::Number {
        min: 1,
        max: rayos_timeline::QUERY_COUNT_MAX as u64,
    },
)
.named("--count");
const SINCE: Argument = optional("START", ArgumentKind::Text).named("--since");
const UNTIL: Argument = optional("END", ArgumentKind::Text).named("--until");
const TIMEOUT: Duration = Duration::from_secs(30);
/// The number of events shown by default.
const EVENTS_SHOWN: u64 = 20;

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Observe,
    "monitor",
    "show alerts, and change their rules and receivers",
    "A rule is MEASUREMENT < LIMIT, MEASUREMENT > LIMIT or MEASUREMENT absent. LIMIT is a number, a rate such as 10/s, or a share such as 10% of MEASUREMENT. Behind it may stand for TIME, until LIMIT, quiet TIME, info, warning or critical, and critical after TIME. FILE, or - for the input, has the URL of a receiver, and may have lines user = ..., password = ... and token = ...; the URL for mail is smtp://HOST or smtps://HOST.",
    actions! {
        "status" [] "count this node's alerts, and list the receivers", READ_ONLY, read_only(status);
        "alerts" [] "list the pending and firing alerts of all nodes", READ_ONLY, read_only_async(alerts);
        "rules" [] "list the rules", READ_ONLY, read_only(rules);
        "history" [COUNT, SINCE, UNTIL] "list when alerts fired and ended",
            READ_ONLY, read_only_async(history);
        "add" [NAME, any_number_of("RULE", ArgumentKind::Phrase(offer))]
            "add a rule, or change one, such as: disk-slow disk_latency > 20ms for 1m", ADMINISTER, mutating(add);
        "remove" [NAME] "remove a rule", ADMINISTER, mutating(remove);
        "ack" [NAME] "acknowledge the alerts of a rule: they do not become critical", ADMINISTER, mutating(acknowledge);
        "silence" [NAME, required("TIME", ArgumentKind::Text)]
            "tell nobody about a rule for TIME, such as 1h; 0s ends the silence", ADMINISTER, mutating(silence);
        "receiver add" [NAME, KIND, FILE, options_of!(OPTIONS)] "add or replace a receiver of alerts", ADMINISTER_FROM_FILE, mutating(add_receiver);
        "receiver remove" [NAME] "remove a receiver", ADMINISTER, mutating(remove_receiver);
        "test" [optional("RECEIVER", ArgumentKind::Text)] "send a test from this node to one receiver, or to all", ADMINISTER, mutating(send_test);
        "heartbeat" [FILE, EVERY] "request the URL in FILE every minute; off stops it", ADMINISTER_FROM_FILE, mutating(heartbeat);
    },
).with_examples(&["monitor alerts", "monitor add slow disk_latency > 20ms for 1m", "monitor silence slow 1h", "monitor remove slow"])];

/// Offers completions for a partly typed rule.
fn offer(arguments: &[&str], offer: &mut dyn FnMut(&'static str)) {
    let offered: &[&str] = match arguments {
        [] | [_] => &[
            "memory_free_bytes",
            "heap_used_bytes",
            "disk_latency",
            "disk_errors",
            "interface_overruns",
            "raft_leader",
            "limit_refused",
        ],
        [_, _] => &["<", ">", "absent"],
        [.., "<" | ">" | "for" | "until" | "quiet" | "after" | "of"] => &[],
        _ => &["for", "until", "quiet", "info", "warning", "critical"],
    };
    offered.iter().for_each(|word| offer(word));
}

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let monitor = cx.get::<Monitor>();
    let firing = monitor
        .watcher
        .alerts()
        .filter(|(_, it)| it.firing().is_some());
    let firing = firing.count();
    let counters = &monitor.counters;
    report
        .fields("monitor")
        .value("rules", monitor.watcher.rules().len())
        .value("alerts_firing", firing)
        .counters(counters);
    report_receivers(monitor, report);
    Ok(())
}

/// Returns the alerts of all nodes, and the nodes that did not answer.
async fn ask_nodes(task: &mut TaskContext, request: AlertRequest) -> (Vec<ActiveAlert>, Vec<u8>) {
    let nodes = streams::ask_all::<AlertAnswer>(task, StreamService::Alerts, &request).await;
    let mut all = Vec::new();
    for (_, answer) in nodes.answers {
        if let AlertAnswer::Alerts(alerts) = answer {
            all.extend(alerts);
        }
    }
    (all, nodes.unanswered)
}

fn alerts(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let scope = Scope::of(cx, call.subject);
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut task| {
        let (mut alerts, unanswered) = ask_nodes(&mut task, AlertRequest::List).await;
        if scope.is_limited() {
            task.with(|cx, _| alerts.retain(|it| scope.sees(project_of(cx, &it.key).as_deref())));
        }
        task.with_report(|report| report_alerts(report, &alerts));
        task.with_report(|report| streams::report_unanswered(report, &unanswered));
        Ok(())
    }))
}

fn format_reading(reading: Option<AlertReading>) -> Option<Text<24>> {
    reading.map(|reading| Text::format(format_args!("{reading}")))
}

fn rules(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("rules", columns![name rule from silenced_for_ns]);
    for watch in cx.get::<Monitor>().watcher.rules() {
        let now = cx.now();
        let silent_for = watch.silent_until.filter(|until| *until > now);
        let silent_for = silent_for.map_or(Value::Text("no"), |until| until.since(now).into());
        let from = match watch.origin {
            RuleOrigin::Shipped => "shipped",
            RuleOrigin::Settings => "settings",
            RuleOrigin::Added => "shell",
        };
        table.row(cells! {
            watch.rule.name.as_str(), watch.rule.text.as_str(), from, silent_for
        });
    }
    Ok(())
}

fn history(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let count = call.number(COUNT).unwrap_or(EVENTS_SHOWN) as usize;
    let range = TimeRange::parse(call.text(SINCE), call.text(UNTIL), cx.unix_ns())?;
    let scope = Scope::of(cx, call.subject);
    Ok(timeline::show(TimelineQuery {
        kinds: [EventKind::AlertFired, EventKind::AlertResolved].into(),
        projects: scope
            .limited_user()
            .map(|user| user.projects.iter().map(ToString::to_string).collect()),
        ..TimelineQuery::new(range, count)
    }))
}

fn add(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let rule = AlertRule::parse(&call.arguments.join(" "))
        .map_err(|reason| Failure::malformed(format_args!("{reason}")))?;
    let metrics = look_up_metrics(cx, &rule);
    if let Some(reason) = metrics.unit_mismatch(&rule) {
        return Err(Failure::malformed(format_args!("{reason}")));
    }
    let hint = metrics.missing_metric_hint(&rule).unwrap_or_default();
    configure(call, cx, move |config, _| {
        let name = &rule.name;
        let rule = rule.text.to_string();
        config.put(name, &AlertConfig { rule });
        Ok(format!("added {name}\n{hint}"))
    })
}

fn check_known(name: &str, cx: &KernelContext) -> Result<(), Failure> {
    match cx.get::<Monitor>().watcher.find(name) {
        Some(_) => Ok(()),
        None => Err(format_args!("no rule \"{}\"; see monitor rules", excerpt(name)).into()),
    }
}

fn remove(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.text(0).unwrap_or_default());
    configure(call, cx, move |config, cx| {
        check_known(&name, cx)?;
        config.remove::<SilenceConfig>(&name);
        if boot_rules(cx).iter().any(|it| it.0.name == *name) {
            config.put(&name, &AlertConfig { rule: OFF.into() });
        } else {
            config.remove::<AlertConfig>(&name);
        }
        Ok(format!("removed {name}"))
    })
}

fn acknowledge(call: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.text(0).unwrap_or_default());
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut task| {
        let (alerts, unanswered) =
            ask_nodes(&mut task, AlertRequest::Acknowledge(name.clone())).await;
        if !alerts.iter().any(|it| it.is_firing && it.key.rule == name) {
            return Err(format!("{} is not firing", excerpt(&name)).into());
        }
        task.print_line(format_args!("acknowledged {name}"));
        task.print_line(format_args!(
            "temporary: until the alerts end or their node reboots"
        ));
        task.with_report(|report| streams::report_unanswered(report, &unanswered));
        Ok(())
    }))
}

fn silence(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.text(0).unwrap_or_default());
    let word = call.text(1).unwrap_or_default();
    let usage = "use a number with a unit, such as 30m or 1h";
    let time = parse_duration(word).ok_or_else(|| {
        Failure::malformed(format_args!("invalid TIME \"{}\"; {usage}", excerpt(word)))
    })?;
    configure(call, cx, move |config, cx| {
        // A problem has no rule, and may be known only to another node.
        if !name.starts_with(PROBLEM_PREFIX) {
            check_known(&name, cx)?;
        }
        if time == Duration::ZERO {
            config.remove::<SilenceConfig>(&name);
            return Ok(format!("{name} is no longer silenced"));
        }
        let now = cx
            .clock
            .at(cx.now())
            .ok_or("the time is unknown; see date")?;
        let until = (now + time).to_string();
        config.put(&name, &SilenceConfig { until });
        Ok(format!("silenced {name} for {time}"))
    })
}

/// Adds the firing alerts to `status all`, if there are any.
pub(crate) fn add_firing_alerts(cx: &KernelContext, report: &mut Report) {
    let alerts = cx.get::<Monitor>().watcher.alerts();
    let columns = columns![alert subject severity value for_ns];
    for (watch, series, firing) in alerts.filter_map(|(watch, it)| Some((watch, it, it.firing()?)))
    {
        let mut table = report.continue_table("alerts", columns);
        table.row(cells! {
            watch.rule.name.as_str(), series.labels.as_str(), firing.severity.name(),
            format_reading(series.reading).as_deref(), cx.now().since(firing.since)
        });
    }
}
