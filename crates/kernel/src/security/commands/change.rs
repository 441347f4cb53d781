//! `security rule`, `label`, `context`, `transition`: change the policy.

use super::check::{malformed, read_object};
use crate::security::Security;
use crate::subsystem::*;
use rayos_base::capability::{Capability, CapabilitySet};
use rayos_base::report::Report;
use rayos_policy::limits::POLICY_RULES_MAX;
use rayos_policy::parser::complete_rule;
use rayos_policy::parser::parse_rule;
use rayos_policy::{
    CapabilityBits, Label, Name, NewContext, ObjectName, Owner, PermissionMode, PolicyChange,
    PolicySyntaxError, SensitivityLevel, excerpt, is_valid_context_name,
};

const CAPABILITY: ArgumentKind = ArgumentKind::Keyword(&Capability::NAMES);
const ID: ArgumentKind = ArgumentKind::Number {
    min: 0,
    max: u32::MAX as u64,
};
const RULE: ArgumentKind = ArgumentKind::Phrase(complete_rule);
const LEVEL: ArgumentKind = ArgumentKind::Keyword(&SensitivityLevel::NAMES);
const NUMBER: ArgumentKind = ArgumentKind::Number {
    min: 1,
    max: POLICY_RULES_MAX as u64,
};

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "security",
    actions! {
        "label set" [
            required("OBJECT", ArgumentKind::Text),
            required("LEVEL", LEVEL),
            optional("OWNER", ArgumentKind::Text),
            optional("MODE", ArgumentKind::Text),
        ]
            "set the label of an object; OWNER and MODE stay unless given",
            ADMINISTER, mutating(set_label);
        "label remove" [required("OBJECT", ArgumentKind::Text)]
            "reset the label of an object to the default of its class",
            ADMINISTER, mutating(remove_label);
        "rule add" [any_number_of("RULE", RULE)]
            "add a rule, as in rule add at 1 deny tenant-2 read device:disk",
            ADMINISTER, mutating(add_rule);
        "rule remove" [required("NUMBER", NUMBER)] "remove a rule", ADMINISTER, mutating(remove_rule);
        "rule move" [required("NUMBER", NUMBER), required("TO", NUMBER)]
            "move a rule to another position", ADMINISTER, mutating(move_rule);
        "context create" [
            required("NAME", ArgumentKind::Text),
            required("LEVEL", LEVEL),
            required("UID", ID),
            required("GID", ID),
            any_number_of("CAPABILITY", CAPABILITY),
        ]
            "create a context that may hold the given capabilities",
            ADMINISTER, mutating(create_context);
        "context remove" [required("NAME", ArgumentKind::Text)] "remove a context",
            ADMINISTER, mutating(remove_context);
        "transition add" [
            required("FROM", ArgumentKind::Text),
            required("OBJECT", ArgumentKind::Text),
            required("TO", ArgumentKind::Text),
        ]
            "add a domain transition on exec of an object", ADMINISTER, mutating(add_transition);
        "transition remove" [required("FROM", ArgumentKind::Text), required("OBJECT", ArgumentKind::Text)]
            "remove a domain transition", ADMINISTER, mutating(remove_transition);
    },
)];

fn add_rule(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let request = parse_rule(call.arguments).map_err(malformed)?;
    let end = cx.get::<Security>().policy.rules().len() + 1;
    let number = request.number.map_or(end, |number| number.min(end));
    report
        .fields("")
        .value("added_as", number)
        .value("rule", format_args!("{}", request.rule));
    apply(
        cx,
        PolicyChange::AddRule {
            rule: request.rule,
            number: request.number,
        },
    )
}

fn remove_rule(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let number = rule_number(call, cx)?;
    report_rule("removed", number, number, cx, report);
    apply(cx, PolicyChange::RemoveRule { number })
}

fn move_rule(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let number = rule_number(call, cx)?;
    let to = call.number(1).unwrap_or_default() as usize;
    report_rule("moved_to", to, number, cx, report);
    apply(cx, PolicyChange::MoveRule { number, to })
}

fn apply(cx: &mut KernelContext, change: PolicyChange) -> CommandResult {
    let policy = &mut cx.get_mut::<Security>().policy;
    policy.apply(change)?;
    // Apply the changed policy to device operations at once.
    cx.with(|security: &mut Security, cx| security.sync_capability_masks(&mut cx.handlers));
    Ok(CommandOutcome::Done)
}

fn rule_number(call: &Call, cx: &KernelContext) -> Result<usize, Failure> {
    let number = call.number(0).unwrap_or_default() as usize;
    let count = cx.get::<Security>().policy.rules().len();
    match (1..=count).contains(&number) {
        true => Ok(number),
        false => Err(format_args!("no rule {number}: the last one is {count}").into()),
    }
}

fn report_rule(
    key: &'static str,
    value: usize,
    number: usize,
    cx: &KernelContext,
    report: &mut Report,
) {
    let index = number.checked_sub(1);
    let rules = cx.get::<Security>().policy.rules();
    if let Some(entry) = index.and_then(|index| rules.get(index)) {
        report
            .fields("")
            .value(key, value)
            .value("rule", format_args!("{}", entry.rule));
    }
}

fn set_label(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let object = read_object(call.text(0).unwrap_or_default())?;
    let before = cx.get::<Security>().policy.label_of(&object.as_object());
    let label = Label {
        level: read_level(call, 1),
        owner: match call.text(2) {
            Some(word) => Owner::parse(word)
                .ok_or_else(|| malformed(PolicySyntaxError::NotAnOwner(excerpt(word))))?,
            None => before.owner,
        },
        mode: match call.text(3) {
            Some(word) => PermissionMode::parse(word)
                .ok_or_else(|| malformed(PolicySyntaxError::NotAMode(excerpt(word))))?,
            None => before.mode,
        },
    };
    report_label(&object, &label, report);
    apply(cx, PolicyChange::SetLabel { object, label })
}

fn remove_label(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let object = read_object(call.text(0).unwrap_or_default())?;
    let label = Label::default_for(object.as_object().class);
    report_label(&object, &label, report);
    apply(cx, PolicyChange::RemoveLabel { object })
}

fn report_label(object: &ObjectName, label: &Label, report: &mut Report) {
    report
        .fields("")
        .value("object", format_args!("{object}"))
        .text("level", label.level.name())
        .value("owner", format_args!("{}", label.owner))
        .value("mode", format_args!("{}", label.mode));
}

fn create_context(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let id = |index| call.number(index).unwrap_or_default() as u32;
    let names = call.arguments.iter().skip(4);
    let capabilities = names
        .filter_map(|name| Capability::parse(name))
        .fold(CapabilitySet::NONE, CapabilitySet::with);
    let request = NewContext {
        name: read_context(call, 0)?,
        level: read_level(call, 1),
        owner: Owner {
            uid: id(2),
            gid: id(3),
        },
        capabilities: CapabilityBits::from_set(capabilities),
    };
    report
        .fields("")
        .text("created", &request.name)
        .text("level", request.level.name())
        .value("owner", format_args!("{}", request.owner))
        .value("capabilities", format_args!("{capabilities}"));
    apply(cx, PolicyChange::CreateContext(request))
}

fn remove_context(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let name = read_context(call, 0)?;
    report.fields("").text("removed", &name);
    apply(cx, PolicyChange::RemoveContext { name })
}

fn add_transition(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let (from, to) = (read_context(call, 0)?, read_context(call, 2)?);
    let object = read_object(call.text(1).unwrap_or_default())?;
    report
        .fields("")
        .text("from", &from)
        .value("object", format_args!("{object}"))
        .text("to", &to);
    apply(cx, PolicyChange::AddTransition { from, object, to })
}

fn remove_transition(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let from = read_context(call, 0)?;
    let object = read_object(call.text(1).unwrap_or_default())?;
    report
        .fields("")
        .text("removed_from", &from)
        .value("object", format_args!("{object}"));
    apply(cx, PolicyChange::RemoveTransition { from, object })
}

/// Reads a sensitivity level argument, whose name the command catalog has already validated.
fn read_level(call: &Call, index: usize) -> SensitivityLevel {
    let level = call.text(index).and_then(SensitivityLevel::parse);
    level.unwrap_or(SensitivityLevel::Isolated)
}

fn read_context(call: &Call, index: usize) -> Result<Name, Failure> {
    let word = call.text(index).unwrap_or_default();
    match is_valid_context_name(word) {
        true => Ok(Name::truncated(word)),
        false => Err(malformed(PolicySyntaxError::NotAContextName(excerpt(word)))),
    }
}
