//! `cap`: shows, grants, delegates and revokes capabilities.

use super::cap_words::{read_capabilities, read_order, read_subject};
use crate::security::Security;
use crate::subsystem::*;
use rayos_base::capability::{
    Asked, Basis, Capability, CapabilitySet, Change, EventKind, GrantError, Grants, Order, Right,
};
use rayos_base::fixed::Text;
use rayos_base::report::Report;
use rayos_base::report::Value;
use rayos_policy::Policy;

const COUNT: Word = Word::Number {
    least: 1,
    most: EVENTS_SHOWN_MAX as u64,
};
const CAPABILITY: Word = Word::Keyword(&Capability::NAMES);
const PORT: Word = Word::Number {
    least: 1,
    most: u16::MAX as u64,
};
const NUMBER: Word = Word::Number {
    least: 1,
    most: u64::MAX,
};

pub const ROWS: Rows = &[command(
    Group::Security,
    "cap",
    "show, grant, delegate and revoke capabilities",
    "SUBJECT is kernel, tenant-NUMBER, serial, screen, display, console, ssh, api or visitor. CAPABILITIES is a comma-separated list, all, or none. TTL is a number with a unit, such as 30s, 10min, 2h or 1d, up to 30 days. CONSTRAINT is ports=80-443 (remote ports), bandwidth=1MiB (bytes per second) or concurrency=4 (operations in flight). A delegation ends when its source ends.",
    actions! {
        "list" [] "list the capabilities of all subjects, and all grants and delegations",
            LOOK, look(list);
        "grant" [
            required("SUBJECT", Word::Text),
            required("CAPABILITIES", Word::Text),
            required("TTL", Word::Text),
            any_number_of("CONSTRAINT", Word::Text),
        ]
            "grant capabilities with a time to live", ADMINISTER, change(grant);
        "delegate" [
            required("NUMBER", NUMBER),
            required("SUBJECT", Word::Text),
            required("CAPABILITIES", Word::Text),
            required("TTL", Word::Text),
            any_number_of("CONSTRAINT", Word::Text),
        ]
            "delegate a part of a grant or delegation on behalf of its holder",
            ADMINISTER, change(delegate);
        "revoke" [required("NUMBER", NUMBER)]
            "revoke a grant or delegation, and everything delegated from it",
            ADMINISTER, change(revoke);
        "standing" [required("SUBJECT", Word::Text), required("CAPABILITIES", Word::Text)]
            "set the capabilities that a subject holds permanently",
            ADMINISTER, change(set_standing);
        "check" [
            required("SUBJECT", Word::Text),
            required("CAPABILITY", CAPABILITY),
            optional("PORT", PORT),
        ]
            "check whether a subject may use a capability now, and why", LOOK, look(check);
        "audit" [optional("COUNT", COUNT)] "show the latest grants, revocations and checks",
            AUDIT, look(audit);
    },
)];

type Name = Text<16>;

/// Events that fit into one report.
pub const EVENTS_SHOWN_MAX: usize = 512;
const EVENTS_SHOWN: usize = 32;

fn list(_: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let now = around.now();
    let grants = around.handlers.grants();
    let rights = || grants.rights();
    report
        .fields("capabilities")
        .count("version", grants.version())
        .count(
            "grants",
            rights().filter(|right| right.source.is_none()).count() as u64,
        )
        .count(
            "delegations",
            rights().filter(|right| right.source.is_some()).count() as u64,
        )
        .count("changes_refused", grants.refused());
    let columns = &["subject", "standing", "for_a_time", "policy"];
    let mut table = report.table("subjects", columns);
    for &subject in grants.subjects() {
        let own = rights().filter(|right| right.to == subject);
        let for_a_time = own.fold(CapabilitySet::NONE, |all, right| all | right.capabilities);
        // For ADMIN the policy is checked for each command, not as a mask.
        let policy = grants.mandatory(subject).intersection(Policy::MASKED);
        table.row(cells! {
            format_args!("{subject}"),
            set_value(grants.standing(subject), &format_args!("{}", grants.standing(subject))),
            set_value(for_a_time, &format_args!("{for_a_time}")),
            policy_value(policy, &format_args!("{policy}"))
        });
    }
    let columns = columns![number from to capabilities constraints running ends_in_ns by version];
    let mut table = report.table("rights", columns);
    for right in rights() {
        table.row(&[
            right.number.into(),
            match right.source {
                Some(ref source) => (*source).into(),
                None => Value::Text("-"),
            },
            format_args!("{}", right.to).into(),
            format_args!("{}", right.capabilities).into(),
            // Its own constraints and those inherited from its source.
            format_args!("{}", right.effective).into(),
            running_value(grants, right),
            right.expires_at.since(now).into(),
            format_args!("{}", right.by).into(),
            right.version.into(),
        ]);
    }
    Ok(())
}

/// `all` for the full set.
fn set_value<'a>(set: CapabilitySet, names: &'a core::fmt::Arguments<'a>) -> Value<'a> {
    match set == CapabilitySet::ALL {
        true => Value::Text("all"),
        false => (*names).into(),
    }
}

/// The device capabilities that the security policy allows.
fn policy_value<'a>(set: CapabilitySet, names: &'a core::fmt::Arguments<'a>) -> Value<'a> {
    match set == Policy::MASKED {
        true => Value::Text("all"),
        false => (*names).into(),
    }
}

/// Operations in flight; a dash unless a constraint limits them.
fn running_value(grants: &Grants, right: &Right) -> Value<'static> {
    match grants.running(right) {
        Some(running) => Value::Count(running.into()),
        None => Value::Text("-"),
    }
}

fn grant(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let order = read_order(call.arguments)?;
    report_order(&order, around, report);
    apply(call, around, &Change::Grant(order))
}

fn delegate(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let source = call.number(0).unwrap_or_default();
    let order = read_order(call.arguments.get(1..).unwrap_or_default())?;
    report_order(&order, around, report);
    apply(call, around, &Change::Delegate { source, order })
}

/// Shows the right that the change will create.
fn report_order(order: &Order, around: &Around, report: &mut Report) {
    report
        .fields("")
        .value("number", around.handlers.grants().next_number())
        .value("to", format_args!("{}", order.to))
        .value("capabilities", format_args!("{}", order.capabilities))
        .value("ends_in_ns", order.time_to_live)
        .value("constraints", format_args!("{}", order.constraints));
}

fn revoke(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let number = call.number(0).unwrap_or_default();
    let grants = around.handlers.grants();
    report
        .fields("")
        .value("revoked", number)
        .count("ended_with_it", grants.heirs(number) as u64);
    apply(call, around, &Change::Revoke { number })
}

fn set_standing(
    call: &Call<'_>,
    around: &mut Around,
    report: &mut Report,
) -> Result<Then, Failure> {
    let subject = read_subject(call.text(0).unwrap_or_default())?;
    let capabilities = read_capabilities(call.text(1).unwrap_or_default())?;
    report
        .fields("")
        .value("subject", format_args!("{subject}"))
        .value(
            "standing",
            set_value(capabilities, &format_args!("{capabilities}")),
        );
    let change = Change::SetStanding {
        subject,
        capabilities,
    };
    apply(call, around, &change)
}

fn apply(call: &Call<'_>, around: &mut Around, change: &Change) -> Result<Then, Failure> {
    let now = around.now();
    let changed = around
        .handlers
        .grants_mut()
        .apply(now, call.subject, change);
    changed.map_err(GrantError::reason)?;
    // The policy must bind a tenant from its first right on.
    around.with(|security: &mut Security, around| security.enforce(&mut around.handlers));
    Ok(Then::Done)
}

fn check(call: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let subject = read_subject(call.text(0).unwrap_or_default())?;
    let Some(capability) = call.text(1).and_then(Capability::parse) else {
        // The catalog lets only names of capabilities through.
        return Ok(());
    };
    let port = call.number(2).and_then(|port| u16::try_from(port).ok());
    let asked = Asked {
        port,
        ..Asked::of(subject, capability)
    };
    let grants = around.handlers.grants();
    let found = grants.explain(around.now(), &asked);
    let mut fields = report.fields("");
    fields
        .value("subject", format_args!("{subject}"))
        .text("capability", capability.name());
    if let Some(port) = port {
        fields.count("port", port.into());
    }
    fields.value("is_allowed", found.is_ok());
    match found {
        Ok(Basis::Standing) => fields.text("why", "standing capability"),
        Ok(Basis::Right(number)) => {
            let source = grants.find(number).and_then(|right| right.source);
            let kind = source.map_or("grant", |_| "delegation");
            fields.value("why", format_args!("{kind} {number}"))
        }
        Err(refusal) => fields.value("why", format_args!("{refusal}")),
    };
    Ok(())
}

fn audit(call: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let wanted = call.number(0).unwrap_or(EVENTS_SHOWN as u64) as usize;
    let grants = around.handlers.grants();
    let kept = grants.events().len();
    report
        .fields("events")
        .count("kept", kept as u64)
        .count("forgotten", grants.events_forgotten());
    let mut table = report.table("totals since boot", &["event", "times"]);
    for kind in EventKind::ALL {
        table.row(&[kind.name().into(), grants.count(kind).into()]);
    }
    let columns = columns![at_ns event subject capabilities right by times];
    let mut table = report.table("latest events", columns);
    for event in grants.events().skip(kept.saturating_sub(wanted)) {
        let by = event.by.map(|by| Name::format(format_args!("{by}")));
        table.row(cells! {
            event.at, event.kind.name(), format_args!("{}", event.subject),
            set_value(event.capabilities, &format_args!("{}", event.capabilities)),
            event.right.map_or(Value::Text("-"), Value::Count), by.as_deref().unwrap_or("-"),
            event.times
        });
    }
    let mut table = report.table("fast checks passed", &["subject", "capability", "times"]);
    for &subject in grants.subjects() {
        for capability in Capability::ALL {
            let times = grants.passes(subject, capability);
            if times > 0 {
                table.row(cells! { format_args!("{subject}"), capability.name(), times });
            }
        }
    }
    Ok(())
}
