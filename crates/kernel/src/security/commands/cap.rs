//! `cap`: shows, grants, delegates and revokes capabilities.

use crate::security::parse::{ParseResult, invalid, parse_capabilities, parse_subject};
use crate::security::resources::{StandingCapabilities, is_temporary};
use crate::security::{Lookup, Security};
use crate::subsystem::*;
use alloc::format;
use alloc::string::{String, ToString};
use core::num::NonZeroU64;
use rayos_base::capability::{
    AccessBasis, Capability, CapabilityEventKind, CapabilityRequest, CapabilitySet, Constraints,
    GrantChange, GrantError, GrantRequest, PortRange,
};
use rayos_base::fixed::Text;
use rayos_base::options::{self, OptionSpec};
use rayos_base::quantity::{parse_duration, parse_size};
use rayos_base::report::{Report, Value};
use rayos_base::subject::Subject;
use rayos_base::time::Duration;
use rayos_policy::Policy;

const COUNT: Argument = optional(
    "COUNT",
    ArgumentKind::Number {
        min: 1,
        max: EVENTS_SHOWN_MAX as u64,
    },
)
.named("--count");
const CAPABILITY: Argument = required("CAPABILITY", ArgumentKind::Keyword(&Capability::NAMES));
const PORT: Argument = optional(
    "PORT",
    ArgumentKind::Number {
        min: 1,
        max: u16::MAX as u64,
    },
)
.named("--port");
const NUMBER: Argument = required(
    "NUMBER",
    ArgumentKind::Number {
        min: 1,
        max: u64::MAX,
    },
);
const SUBJECT: Argument = required("SUBJECT", ArgumentKind::Text);
const CAPABILITIES: Argument = required("CAPABILITIES", ArgumentKind::Text);
const TTL: Argument = required("TTL", ArgumentKind::Text);

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Security,
    "cap",
    "show, grant, delegate and revoke capabilities",
    "SUBJECT is kernel, tenant-NUMBER, user-NAME, serial, screen, display, console, ssh, api or visitor. CAPABILITIES is a comma-separated list, all, or none. TTL is a number with a unit, such as 30s, 10min, 2h or 1d, up to 30 days. A delegation ends when its source ends.",
    actions! {
        "list" [] "list the capabilities of all subjects, and all grants and delegations",
            READ_ONLY, read_only(list);
        "grant" [SUBJECT, CAPABILITIES, TTL, options_of!(CONSTRAINTS)]
            "grant capabilities with a time to live", ADMINISTER, mutating(grant);
        "delegate" [NUMBER, SUBJECT, CAPABILITIES, TTL, options_of!(CONSTRAINTS)]
            "delegate a part of a grant or delegation on behalf of its holder",
            ADMINISTER, mutating(delegate);
        "revoke" [NUMBER]
            "revoke a grant or delegation, and everything delegated from it",
            ADMINISTER, mutating(revoke);
        "standing" [SUBJECT, CAPABILITIES]
            "set the capabilities that a subject holds permanently",
            ADMINISTER, mutating(set_standing);
        "check" [SUBJECT, CAPABILITY, PORT]
            "check whether a subject may use a capability now, and why", READ_ONLY, read_only(check);
        "audit" [COUNT] "show the latest grants, revocations and checks",
            AUDIT, read_only(audit);
    },
).with_examples(&["cap grant tenant-1 NET 1h --ports 80-443", "cap check tenant-1 NET --port 443"])];

type Name = Text<24>;

/// Maximum number of events in one report.
pub(crate) const EVENTS_SHOWN_MAX: usize = 512;
const EVENTS_SHOWN: usize = 32;

fn list(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let now = cx.now();
    let grants = cx.handlers.grants();
    let rights = || grants.rights();
    let delegations = rights().filter(|right| right.source.is_some()).count();
    report
        .fields("capabilities")
        .count("version", grants.version())
        .count("grants", (rights().count() - delegations) as u64)
        .count("delegations", delegations as u64)
        .count("changes_refused", grants.refused_count());

    let columns = columns![subject standing temporary policy];
    let mut table = report.table("subjects", columns);
    for &subject in grants.subjects() {
        let own = rights().filter(|right| right.to == subject);
        let temporary = own.fold(CapabilitySet::NONE, |all, right| all | right.capabilities);
        // ADMIN is not part of the mask, because the policy is checked for each command that needs it.
        let policy = grants.policy_limit(subject).intersection(Policy::MASKED);
        table.row(cells! {
            format_args!("{subject}"),
            &*set_text(grants.standing_capabilities(subject), CapabilitySet::ALL),
            &*set_text(temporary, CapabilitySet::ALL),
            &*set_text(policy, Policy::MASKED)
        });
    }

    let columns =
        columns![number from to capabilities constraints running expires_in_ns by version];
    let mut table = report.table("rights", columns);
    for right in rights() {
        table.row(&[
            right.number.into(),
            right.source.map_or(Value::Text("-"), Value::from),
            format_args!("{}", right.to).into(),
            format_args!("{}", right.capabilities).into(),
            // The right's own constraints, plus those inherited from its source.
            format_args!("{}", right.effective).into(),
            grants
                .in_flight(right)
                .map_or(Value::Text("-"), Value::from),
            right.expires_at.since(now).into(),
            format_args!("{}", right.by).into(),
            right.version.into(),
        ]);
    }
    Ok(())
}

/// Formats a capability set. A set that equals `full` is shown as `all`.
fn set_text(set: CapabilitySet, full: CapabilitySet) -> String {
    if set == full {
        "all".into()
    } else {
        set.to_string()
    }
}

fn grant(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let mut request = parse_grant(call)?;
    request.to = resolve(request.to, cx)?;
    report_request(&request, cx, report);
    apply(call, cx, &GrantChange::Grant(request))
}

fn delegate(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let source = call.number(NUMBER).unwrap_or_default();
    let mut request = parse_grant(call)?;
    request.to = resolve(request.to, cx)?;
    report_request(&request, cx, report);
    apply(call, cx, &GrantChange::Delegate { source, request })
}

fn resolve(subject: Subject, cx: &KernelContext) -> Result<Subject, &'static str> {
    let users = &cx.get::<Security>().users;
    users.resolve(subject).ok_or("no such user; see user list")
}

/// Shows the right that the change will create.
fn report_request(request: &GrantRequest, cx: &KernelContext, report: &mut Report) {
    report
        .fields("")
        .value("number", cx.handlers.grants().next_right_number())
        .value("to", format_args!("{}", request.to))
        .value("capabilities", format_args!("{}", request.capabilities))
        .value("expires_in_ns", request.time_to_live)
        .value("constraints", format_args!("{}", request.constraints))
        .text("temporary", "on this node, and not beyond a reboot");
}

fn revoke(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let number = call.number(NUMBER).unwrap_or_default();
    let grants = cx.handlers.grants();
    report
        .fields("")
        .value("revoked", number)
        .count("also_revoked", grants.descendant_count(number) as u64);
    apply(call, cx, &GrantChange::Revoke { number })
}

fn set_standing(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let subject = parse_subject(call.text(SUBJECT).unwrap_or_default())?;
    let capabilities = parse_capabilities(call.text(CAPABILITIES).unwrap_or_default())?;
    let standing = set_text(capabilities, CapabilitySet::ALL);
    let name = subject.to_string();
    let answer = format!("{subject} holds {standing}");
    if !is_temporary(subject) {
        let resource = StandingCapabilities { standing };
        return configure(call, cx, move |config, cx| {
            resolve(subject, cx)?;
            config.put(&name, &resource);
            if capabilities == StandingCapabilities::default_for(config, subject) {
                config.remove::<StandingCapabilities>(&name);
            }
            Ok(answer.clone())
        });
    }
    report
        .text("")
        .line(answer.as_str())
        .line("temporary: until the tenant's workload is removed, or the node reboots");
    let change = GrantChange::SetStanding {
        subject,
        capabilities,
    };
    apply(call, cx, &change)
}

fn apply(call: &Call, cx: &mut KernelContext, change: &GrantChange) -> CommandResult {
    let now = cx.now();
    let changed = cx.handlers.grants_mut().apply(now, call.subject, change);
    changed.map_err(GrantError::reason)?;
    // The policy must apply to a tenant as soon as it gets its first right.
    cx.with(|security: &mut Security, cx| security.sync_capability_masks(&mut cx.handlers));
    Ok(CommandOutcome::Done)
}

fn check(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let subject = resolve(parse_subject(call.text(SUBJECT).unwrap_or_default())?, cx)?;
    let capability = call.text(CAPABILITY).and_then(Capability::parse);
    let capability = invariant!(some capability, "the catalog has checked it");
    let port = call.number(PORT).and_then(|port| u16::try_from(port).ok());
    let request = CapabilityRequest {
        port,
        ..CapabilityRequest::of(subject, capability)
    };
    let grants = cx.handlers.grants();
    let found = grants.access_basis(cx.now(), &request);
    let mut fields = report.fields("");
    fields
        .value("subject", format_args!("{subject}"))
        .text("capability", capability.name());
    if let Some(port) = port {
        fields.count("port", port.into());
    }
    fields.value("allowed", found.is_ok());
    match found {
        Ok(AccessBasis::Standing) => fields.text("why", "standing capability"),
        Ok(AccessBasis::Right(number)) => {
            let source = grants.find(number).and_then(|right| right.source);
            let kind = source.map_or("grant", |_| "delegation");
            fields.value("why", format_args!("{kind} {number}"))
        }
        Err(denial) => fields.value("why", format_args!("{denial}")),
    };
    Ok(())
}

fn audit(call: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let wanted = call.number(COUNT).unwrap_or(EVENTS_SHOWN as u64) as usize;
    let grants = cx.handlers.grants();
    let retained = grants.events().len();
    report
        .fields("events")
        .count("kept", retained as u64)
        .count("dropped", grants.events_dropped());

    let mut table = report.table("totals since boot", columns![event count]);
    for kind in CapabilityEventKind::ALL {
        table.row(cells! { kind.name(), grants.event_count(kind) });
    }

    let columns = columns![at_ns event subject capabilities right by count];
    let mut table = report.table("latest events", columns);
    for event in grants.events().skip(retained.saturating_sub(wanted)) {
        let by = event.by.map(|by| Name::format(format_args!("{by}")));
        table.row(cells! {
            event.at, event.kind.name(), format_args!("{}", event.subject),
            &*set_text(event.capabilities, CapabilitySet::ALL),
            event.right.map_or(Value::Text("-"), Value::Count), by.as_deref().unwrap_or("-"),
            event.count
        });
    }

    let mut table = report.table("fast checks passed", columns![subject capability count]);
    for &subject in grants.subjects() {
        for capability in Capability::ALL {
            let times = grants.fast_pass_count(subject, capability);
            if times > 0 {
                table.row(cells! { format_args!("{subject}"), capability.name(), times });
            }
        }
    }
    Ok(())
}

fn parse_grant(call: &Call) -> ParseResult<GrantRequest> {
    let word = |argument: Argument| call.text(argument).unwrap_or_default();
    Ok(GrantRequest {
        to: parse_subject(word(SUBJECT))?,
        capabilities: parse_capabilities(word(CAPABILITIES))?,
        time_to_live: parse_ttl(word(TTL))?,
        constraints: parse_constraints(call.rest())?,
    })
}

fn parse_ttl(word: &str) -> ParseResult<Duration> {
    let usage = "use a number with a unit, such as 30s, 10min or 2h";
    parse_duration(word).ok_or_else(|| invalid("time to live", word, usage))
}

const CONSTRAINTS: &[OptionSpec<Constraints>] = choices! { it, word;
    "--ports FIRST-LAST" as "ports=" "only to these remote ports",
        "PORT or FIRST-LAST" => it.ports = Some(parse_ports(word)?);
    "--bandwidth SIZE" as "bandwidth=" "at most these bytes per second",
        "bytes per second above 0, such as 1MiB" =>
        it.bandwidth_bytes_per_s = Some(NonZeroU64::new(parse_size(word)?)?);
    "--concurrency COUNT" as "concurrency=" "at most this many operations in flight",
        "a number above 0" => it.concurrency = Some(word.parse().ok()?);
};

fn parse_constraints(arguments: &[&str]) -> ParseResult<Constraints> {
    let mut constraints = Constraints::NONE;
    options::parse_options(arguments, &[CONSTRAINTS], &mut constraints)?;
    for (index, word) in arguments.iter().enumerate() {
        let (name, _) = options::split_option(word);
        if arguments[..index].iter().any(|it| it.starts_with(name)) {
            return Err(invalid(
                "constraint",
                word,
                "each kind can be given only once",
            ));
        }
    }
    Ok(constraints)
}

fn parse_ports(word: &str) -> Option<PortRange> {
    let (low, high) = word.split_once('-').unwrap_or((word, word));
    PortRange::new(low.parse().ok()?, high.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::string::ToString;

    #[test]
    fn valid_arguments_are_parsed() {
        let command = &COMMANDS[0];
        let action = command.actions.iter().find(|it| it.name == "delegate");
        let request = parse_grant(&Call {
            command,
            action: action.unwrap(),
            arguments: &["7", "tenant-3", "net,disk_r", "1.5h", "ports=80-443"],
            subject: Subject::KERNEL,
        });
        let request = request.ok().unwrap();
        assert_eq!(request.to.to_string(), "tenant-3");
        assert_eq!(request.capabilities.to_string(), "NET|DISK_R");
        assert_eq!(request.time_to_live, Duration::from_secs(5_400));
        assert_eq!(request.constraints.to_string(), "ports=80-443");
        let all = ["concurrency=4", "ports=22", "bandwidth=1KiB"];
        let constraints = parse_constraints(&all).ok().unwrap();
        let text = "ports=22 bandwidth=1024 concurrency=4";
        assert_eq!(constraints.to_string(), text);
        for (word, seconds) in [("30s", 30), ("10m", 600), ("10min", 600), ("2d", 172_800)] {
            let time = parse_ttl(word).ok();
            assert_eq!(time, Some(Duration::from_secs(seconds)), "{word}");
        }
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        for word in [
            "",
            "5",
            "s",
            "-3s",
            "5x",
            "99999999999d",
            "1e3s",
            "\u{e9}m",
            "m",
        ] {
            assert!(parse_ttl(word).is_err(), "{word}");
        }
        for word in ["ports", "ports=", "ports=0", "ports=9-8", "ports=1-65536"] {
            assert!(parse_constraints(&[word]).is_err(), "{word}");
        }
        for word in [
            "bandwidth=0",
            "concurrency=0",
            "concurrency=-1",
            "speed=3",
            "",
        ] {
            assert!(parse_constraints(&[word]).is_err(), "{word}");
        }
        let twice = parse_constraints(&["ports=1", "ports=2"]).err().unwrap();
        assert!(twice.text.contains("only once"));
        assert!(parse_capabilities("NET,").is_err() && parse_subject("bob").is_err());
    }
}
