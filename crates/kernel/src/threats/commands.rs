//! `threat`: shows suspected attacks and manages responses.

use super::actions::ThreatRequest;
use super::{Lookup, ThreatMonitor};
use crate::net::network::Network;
use crate::subsystem::*;
use crate::workloads::name;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_anomaly::threat::{DetectionMethod, THREAT_CATEGORIES, ThreatResponse};
use rayos_base::evidence::{Suspect, ThreatMode};
use rayos_base::report::Report;
use rayos_base::subject::Subject;
use rayos_socket::address::network_of;

/// The most scans and floods that can be accepted for good.
const EXEMPTIONS_MAX: usize = 64;

const TARGET: Argument = required("TARGET", ArgumentKind::Text);
const RESPONSE: Argument = required("RESPONSE", ArgumentKind::Keyword(&ThreatResponse::NAMES));
const NUMBER: Argument = required(
    "NUMBER",
    ArgumentKind::Number {
        min: 1,
        max: u32::MAX as u64,
    },
);

pub(super) const COMMANDS: CommandTable = &[command(
    Group::Security,
    "threat",
    "detect attacks and respond to them",
    "TARGET is an IP address, container:NAME, vm:NAME or node. An address can be throttled, disconnected or blocked; a \
     container throttled; a container or a virtual machine quarantined (paused) or killed; the node locked down or shut \
     down. Responses to an address end after 10 minutes. The kernel acts by itself only in the mode respond.",
    actions! {
        "status" [] "show what is watched, and the responses in force", AUDIT, read_only(status);
        "events" [] "list the latest threats and responses", AUDIT, read_only(events);
        "baselines" [] "show what is usual for the node and each workload", AUDIT, read_only(baselines);
        "respond" [RESPONSE, TARGET] "apply a response", ADMINISTER, mutating(respond);
        "undo" [NUMBER] "undo a response", ADMINISTER, mutating(undo);
        "accept" [TARGET] "accept a target's reported scans and floods for good, and reset its counts and baselines", ADMINISTER, mutating(accept);
        "mode" [required("MODE", ArgumentKind::Keyword(&ThreatMode::NAMES))]
            "choose what is done about threats", ADMINISTER, mutating(mode);
    },
).with_examples(&["threat mode respond", "threat events"])];

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let threats = cx.get::<ThreatMonitor>();
    report
        .fields("threats")
        .text("mode", ThreatMode::NAMES[threats.mode as usize])
        .counters(&threats.counters)
        .count(
            "packets_blocked",
            cx.get::<Network>().firewall().guard.dropped,
        )
        .value("slowest_response_ns", threats.slowest);

    let mut table = report.table("categories", columns![category detected indicators]);
    for (category, signs) in THREAT_CATEGORIES {
        let detected = signs.iter().map(|it| threats.by_sign[*it as usize]);
        let names = signs
            .iter()
            .map(|it| it.name())
            .collect::<Vec<_>>()
            .join(" ");
        table.row(cells! { category, detected.sum::<u64>(), names.as_str() });
    }

    let mut table = report.table("active responses", columns![number response target ends]);
    for action in &threats.actions {
        let response = match (action.response, &action.suspect) {
            (ThreatResponse::Throttle, Suspect::Address(_)) => {
                format!("throttle to {}/s", action.rate)
            }
            (ThreatResponse::Throttle, _) => format!("throttle to {}%", action.rate),
            (response, _) => response.name().into(),
        };
        let ends = action.until.map_or("when undone".into(), |until| {
            format!("in {} s", until.since(cx.now()).as_millis().div_ceil(1000))
        });
        table.row(cells! {
            action.number, response.as_str(), format_args!("{}", action.suspect), ends.as_str()
        });
    }

    for exemption in &threats.exemptions {
        let mut table = report.continue_table("accepted", columns![activity]);
        table.row(cells! { exemption.as_str() });
    }
    Ok(())
}

fn events(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![number at_ns indicator target evidence response took_ns suppressed];
    let mut table = report.table("events", columns);
    for event in cx.get::<ThreatMonitor>().events() {
        let evidence = event
            .sign
            .map(|it| format!("{} {}", event.amount, it.unit()));
        let withheld = event.sign.zip(event.withheld);
        let withheld =
            withheld.map(|(sign, reason)| format!("{}: {reason}", sign.response().name()));
        table.row(cells! {
            event.number,
            event.at,
            event.sign.map_or("by hand", |it| it.name()),
            format_args!("{}", event.suspect),
            evidence.as_deref().unwrap_or_default(),
            event.response.name(),
            event.latency,
            withheld.as_deref().unwrap_or_default()
        });
    }
    Ok(())
}

fn baselines(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table(
        "baselines",
        columns![target indicator now baseline limit unit state],
    );
    for watch in &cx.get::<ThreatMonitor>().watches {
        if let DetectionMethod::Baseline(allowance) = watch.sign.detection_method() {
            let [level, usual, limit] = watch.baseline.levels(allowance);
            let state = if watch.baseline.is_learning(allowance) {
                "learning"
            } else if level > limit {
                "above"
            } else {
                "normal"
            };
            table.row(cells! {
                format_args!("{}", watch.suspect), watch.sign.name(), level, usual, limit,
                watch.sign.unit(), state
            });
        }
    }
    Ok(())
}

fn target(call: &Call, index: usize) -> Result<Suspect, Failure> {
    let word = call.text(index).unwrap_or_default();
    let suspect = match word.split_once(':') {
        Some(("container", name)) => name::parse(name).map(Suspect::Container),
        Some(("vm", name)) => name::parse(name).map(Suspect::Machine),
        _ if word == "node" => Some(Suspect::Node),
        _ => word
            .parse()
            .ok()
            .map(|it: core::net::IpAddr| Suspect::Address(network_of(it.to_canonical()))),
    };
    let suspect = suspect.or_else(|| Subject::parse(word).map(Suspect::Subject));
    suspect.ok_or_else(|| {
        Failure::malformed(format_args!(
            "invalid TARGET \"{}\"; expected an IP address, container:NAME, vm:NAME or node",
            excerpt(word)
        ))
    })
}

fn respond(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let request = ThreatRequest {
        at: cx.now(),
        by: call.subject,
        finding: None,
        suspect: target(call, 1)?,
        response: call
            .text(0)
            .and_then(ThreatResponse::parse)
            .ok_or_else(|| call.missing_argument(0))?,
    };
    cx.with(|threats: &mut ThreatMonitor, cx| {
        threats.apply(cx, &request)?;
        let number = threats.next_number();
        let response = request.response;
        let suspect = &request.suspect;
        let hint = threats
            .find_action(response, suspect)
            .map(|_| format!(" (temporary); to end it: threat undo {number}"));
        let text = format_args!("{} {suspect}{}", response.name(), hint.unwrap_or_default());
        report.text("").line(text);
        threats.record(cx, request, None);
        Ok(CommandOutcome::Done)
    })
}

fn undo(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let number = call.number(0).unwrap_or_default();
    let error =
        cx.with(|threats: &mut ThreatMonitor, cx| threats.undo(cx, call.subject, number))?;
    let mut text = report.text("");
    match error {
        None => text.line("undone"),
        Some(reason) => text.line(format_args!(
            "no longer in force, but not restored: {reason}"
        )),
    };
    Ok(CommandOutcome::Done)
}

fn accept(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let suspect = target(call, 0)?;
    let threats = cx.get_mut::<ThreatMonitor>();
    threats.accept_as_normal(&suspect);

    // Counts and baselines end with the boot. Scans and floods have neither, so accepting them is a setting.
    let events = threats.events().filter(|it| it.suspect == suspect);
    let exemptions = Vec::from_iter(events.filter_map(|it| it.exemption.clone()));
    let answer = format!("accepted {suspect}");
    if exemptions.is_empty() {
        report.text("").line(answer.as_str());
        return Ok(CommandOutcome::Done);
    }
    change_setting(call, cx, answer, move |it: &mut ThreatConfig| {
        let accepted = it.accepted.get_or_insert_default();
        accepted.extend(exemptions);
        accepted.sort_unstable();
        accepted.dedup();
    })
}

settings! {
    pub(super) struct ThreatConfig: "threat" {
        mode: String => ThreatMode::parse,
        accepted: Vec<String> => parse_exemptions,
    }
    apply: apply_settings
}

fn parse_exemptions(entries: &[String]) -> Result<Vec<String>, Failure> {
    if entries.len() > EXEMPTIONS_MAX {
        return Err(format!(
            "too many accepted scans and floods (at most {EXEMPTIONS_MAX}); remove some from [threat] with config apply"
        )
        .into());
    }
    Ok(entries.into())
}

fn apply_settings(
    cx: &mut KernelContext,
    mode: Option<ThreatMode>,
    exemptions: Option<Vec<String>>,
) {
    let mode = mode.unwrap_or(cx.boot_view().config.threat);
    let threats = cx.get_mut::<ThreatMonitor>();
    threats.mode = mode;
    threats.exemptions = exemptions.unwrap_or_default();
}

fn mode(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let word = String::from(call.text(0).unwrap_or_default());
    let answer = format!("mode {word}");
    change_setting(call, cx, answer, move |it: &mut ThreatConfig| {
        it.mode = Some(word)
    })
}
