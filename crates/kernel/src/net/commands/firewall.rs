//! `firewall`: packet rules and tracked flows.

use crate::net::Lookup;
use crate::net::network::Network;
use crate::net::resources::FirewallResource;
use crate::subsystem::*;
use alloc::format;
use rayos_base::closest::closest_match;
use rayos_base::report::{Report, Value};
use rayos_firewall::limits::FIREWALL_RULES_MAX;
use rayos_firewall::parser::{PortableRule, RemoteFilter, RuleSyntax, complete, parse_packet};
use rayos_firewall::{Firewall, Flow, FlowState, RuleParseError, VerdictReason, protocol_name};
use rayos_ip::interface::LOOPBACK;

const PACKET: ArgumentKind =
    ArgumentKind::Phrase(|arguments, offer| complete(RuleSyntax::Packet, arguments, offer));
const RULE: ArgumentKind =
    ArgumentKind::Phrase(|arguments, offer| complete(RuleSyntax::Rule, arguments, offer));
const NUMBER: ArgumentKind = ArgumentKind::Number {
    min: 1,
    max: FIREWALL_RULES_MAX as u64,
};

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Network,
    "firewall",
    "show and change which packets come in and go out",
    "A rule is an action (allow, deny or reject) and conditions in any order: in or out, a protocol, from and to with an address, a network or any, port FIRST-LAST for the destination's port, source-port for the sender's, tenant NUMBER, interface NAME or NUMBER. The first rule that matches a packet decides. at NUMBER inserts the rule at that place of the list.",
    actions! {
        "status" [] "show how many packets were allowed and denied, the flows and the open ports",
            READ_ONLY, read_only(status);
        "list" [] "list the rules in order", READ_ONLY, read_only(list);
        "add" [any_number_of("RULE", RULE)] "add a rule, such as: deny in tcp port 23",
            ADMINISTER, mutating(add);
        "remove" [required("NUMBER", NUMBER)] "remove a rule", ADMINISTER, mutating(remove);
        "hits" [] "show how many packets each rule and each default decided", READ_ONLY, read_only(hits);
        "test" [any_number_of("PACKET", PACKET)]
            "show what would happen to a packet, such as: in tcp from 1.2.3.4 to 10.0.2.15 port 23",
            READ_ONLY, read_only(test);
        "flows" [optional("ADDRESS", ArgumentKind::Text)]
            "list the flows that are followed, or those with one address or network",
            READ_ONLY, read_only(flows);
        "flows delete" [required("ADDRESS", ArgumentKind::Text)]
            "end the flows with ADDRESS, a network or ADDRESS:PORT; net close ends TCP connections",
            ADMINISTER, mutating(forget);
    },
).with_examples(&["firewall add deny in tcp port 23", "firewall list", "firewall remove 1"])];

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let firewall = cx.get::<Network>().firewall();
    let counts = firewall.counts();
    let paths = firewall.lookup_counts();
    let (of, to) = firewall.fast_path_hits();
    let (denied_hosts, verdicts) = firewall.fast_path_occupancy();
    report
        .fields("firewall")
        .count("rules", firewall.rules().len() as u64)
        .text("by_default", "allow out, deny in except open ports")
        .count("checks", counts.total())
        .count("allowed", counts.allowed)
        .count("denied", counts.denied)
        .count("rejected", counts.rejected)
        .count("rejects_suppressed", counts.rejects_suppressed);

    report
        .fields("fast path")
        .value("fast_path_hit_ratio", Value::Ratio { of, to })
        .count("searches", paths.search)
        .count("table_hits", paths.table)
        .count("table_entries", verdicts as u64)
        .count("deny_list_hits", paths.deny_list)
        .count("deny_list_hosts", denied_hosts as u64);

    report_flows(firewall, report);
    let mut offers = report.table("open ports", columns![tenant protocol port]);
    for offer in firewall.listening_ports() {
        let protocol = protocol_value(offer.protocol);
        offers.row(cells! { offer.tenant.index(), protocol, u64::from(offer.port) });
    }
    Ok(())
}

fn report_flows(firewall: &Firewall, report: &mut Report) {
    let flows = firewall.flows();
    let counts = firewall.flows().counts();
    report
        .fields("flows")
        .value("tracked", flows.flow_count())
        .value("capacity", flows.capacity())
        .counters(&counts);
    let mut stages = report.table("flows by stage", columns![stage flows timeout_ns]);
    for stage in FlowState::ALL {
        stages.row(cells! { stage.name(), flows.count_in_state(stage), stage.idle_timeout() });
    }
}

/// The maximum number of flows listed. Those that have been idle longest come first.
const FLOWS_SHOWN: usize = 100;
/// Maximum remote addresses listed with their flow counts.
const REMOTES_SHOWN: usize = 10;

fn flows(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let wanted = call.text(0).map(parse_remote).transpose()?;
    let now = cx.now();
    let firewall = cx.get::<Network>().firewall();
    let is_wanted = |flow: &Flow| wanted.is_none_or(|own| own.contains(&flow.key.remote));
    if wanted.is_none() {
        report_flows(firewall, report);
        let mut table = report.table("most flows", columns![address flows]);
        for (address, count) in firewall.flows().flows_per_remote().take(REMOTES_SHOWN) {
            table.row(cells! { format_args!("{address}"), count });
        }
    }
    let columns = columns![protocol direction local remote stage idle_ns packets bytes tenant];
    let mut table = report.table("longest idle flows", columns);
    let flows = firewall.flows().iter().map(|(_, flow)| flow);
    for flow in flows.filter(|flow| is_wanted(flow)).take(FLOWS_SHOWN) {
        table.row(cells! {
            protocol_value(flow.key.protocol), flow.origin.name(),
            format_args!("{}", flow.key.local), format_args!("{}", flow.key.remote),
            flow.state().name(), now.since(flow.last_at), flow.packets, flow.bytes,
            flow.key.tenant.index()
        });
    }
    Ok(())
}

fn forget(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let remote = parse_remote(call.text(0).unwrap_or_default())?;
    let flows = cx.get::<Network>().firewall().flows().iter();
    let count = flows.filter(|(_, flow)| remote.contains(&flow.key.remote));
    report.fields("").value("deleted_flows", count.count());
    cx.get_mut::<Network>().firewall_mut().remove_flows(&remote);
    Ok(CommandOutcome::Done)
}

fn parse_remote(word: &str) -> Result<RemoteFilter, Failure> {
    RemoteFilter::parse(word).map_err(|error| Failure::malformed(format_args!("{error}")))
}

fn list(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![number action direction protocol from to tenant interface packets];
    let mut table = report.table("rules", columns);
    let stack = cx.get::<Network>().stack();
    let rules = stack.firewall.rules().iter().zip(&stack.rules);
    for (index, (entry, portable)) in rules.enumerate() {
        let rule = &portable.rule;
        let interface_name = portable.interface.as_deref().map(Value::from);
        let interface_number = rule.interface.map(Value::from);
        table.row(cells! {
            index + 1, rule.verdict.name(),
            any_or(rule.direction.map(|direction| direction.name().into())),
            any_or(rule.protocol.map(protocol_value)), format_args!("{}", rule.display_source()),
            format_args!("{}", rule.display_destination()),
            any_or(rule.tenant.map(|tenant| tenant.index().into())),
            any_or(interface_name.or(interface_number)), entry.hits.packets
        });
    }
    Ok(())
}

fn hits(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let firewall = cx.get::<Network>().firewall();
    let columns = columns![number rule packets bytes last_at_ns];
    let mut table = report.table("rules", columns);
    let rules = &cx.get::<Network>().stack().rules;
    for (index, (entry, rule)) in firewall.rules().iter().zip(rules).enumerate() {
        table.row(cells! {
            index + 1, rule.to_text().as_str(), entry.hits.packets, entry.hits.bytes,
            never_or(entry.hits.last.map(Value::from))
        });
    }
    let columns = columns![decided_by packets bytes last_at_ns];
    let mut table = report.table("all checks", columns);
    for (name, hits) in VerdictReason::NAMES
        .iter()
        .zip(&firewall.counts().by_reason)
    {
        table.row(cells! {
            *name, hits.packets, hits.bytes, never_or(hits.last.map(Value::from))
        });
    }
    Ok(())
}

fn add(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let arguments = call.arguments;
    let (mut rule, number) = PortableRule::parse(arguments)
        .map_err(|error| explain(error, RuleSyntax::Rule, arguments))?;
    let interfaces = &cx.get::<Network>().stack().interfaces;
    if let Some((_, it)) = interfaces
        .iter()
        .find(|(index, _)| Some(*index) == rule.rule.interface)
    {
        rule.interface = Some(it.name.as_str().into());
    }
    let name = rule.interface.as_ref();
    let is_missing = name.is_some_and(|it| interfaces.find(it).is_none());
    let note = if is_missing {
        "\nthis node has no such interface yet; see net interfaces"
    } else {
        ""
    };
    configure(call, cx, move |config, _| {
        config.update("", |FirewallResource { rules }| {
            let number = number.unwrap_or(usize::MAX).min(rules.len() + 1);
            rules.insert(number - 1, rule.to_text());
            Ok(format!("added as rule {number}: {}{note}", rule.to_text()))
        })
    })
}

fn remove(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    let number = call.number(0).unwrap_or_default() as usize;
    configure(call, cx, move |config, _| {
        config.update("", |FirewallResource { rules }| {
            if (1..=rules.len()).contains(&number) {
                Ok(format!(
                    "removed rule {number}: {}",
                    rules.remove(number - 1)
                ))
            } else {
                Err(no_such_rule(number, rules.len()))
            }
        })
    })
}

fn no_such_rule(number: usize, count: usize) -> Failure {
    match count {
        0 => Failure::new(format_args!(
            "no rule {number}: there are no rules; see firewall add"
        )),
        _ => Failure::new(format_args!("no rule {number}: the last one is {count}")),
    }
}

fn test(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let arguments = call.arguments;
    let mut facts =
        parse_packet(arguments).map_err(|error| explain(error, RuleSyntax::Packet, arguments))?;
    let now = cx.now();
    let firewall = cx.get::<Network>().firewall();
    if !arguments.contains(&"interface") {
        // Default to an external interface, the common case.
        facts.interface = LOOPBACK + 1;
    }
    let decision = firewall.dry_run(now, &facts);
    let mut fields = report.fields("");
    fields.text("verdict", decision.verdict.name());
    match decision.reason {
        VerdictReason::Rule(index) => {
            fields.value("decided_by", format_args!("rule {}", index + 1));
            if let Some(entry) = firewall.rules().get(index) {
                fields.value("rule", format_args!("{}", entry.rule));
            }
        }
        reason => {
            fields.value("decided_by", format_args!("default: {}", reason.name()));
        }
    }
    fields.value("interface", facts.interface);
    Ok(())
}

/// Describes a parse error, with a suggestion if a keyword is similar.
fn explain(error: RuleParseError, form: RuleSyntax, arguments: &[&str]) -> Failure {
    let wrong = error.unknown_word();
    let suggestion = wrong.and_then(|wrong| {
        let index = arguments.iter().position(|word| *word == wrong)?;
        let mut keywords = alloc::vec::Vec::new();
        complete(form, &arguments[..index], &mut |word| keywords.push(word));
        closest_match(wrong, keywords.iter().copied())
    });
    match (wrong, suggestion) {
        (Some(word), Some(suggestion)) => Failure::malformed(format_args!(
            "unexpected \"{word}\"; did you mean \"{suggestion}\"?"
        )),
        _ => Failure::malformed(format_args!("{error}")),
    }
}

fn any_or(value: Option<Value<'_>>) -> Value<'_> {
    value.unwrap_or(Value::Text("any"))
}

fn never_or(value: Option<Value<'_>>) -> Value<'_> {
    value.unwrap_or(Value::Text("never"))
}

fn protocol_value(number: u8) -> Value<'static> {
    protocol_name(number).map_or(number.into(), Value::from)
}
