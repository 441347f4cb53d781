//! `security rule`, `label`, `context`, `transition`: change the policy.

use super::check::{malformed, read_object};
use crate::security::Security;
use crate::subsystem::*;
use rayos_base::capability::{Capability, CapabilitySet};
use rayos_base::limits::POLICY_RULES_MAX;
use rayos_base::report::Report;
use rayos_policy::words::offer_next;
use rayos_policy::words::parse_rule;
use rayos_policy::{
    CapabilityBits, Change, Label, Level, Mode, Name, NewContext, Owner, PolicyError, WordError,
    is_context_name, shown,
};

const CAPABILITY: Word = Word::Keyword(&Capability::NAMES);
const ID: Word = Word::Number {
    least: 0,
    most: u32::MAX as u64,
};
const RULE: Word = Word::Phrase(offer_next);
const LEVEL: Word = Word::Keyword(&Level::NAMES);
const NUMBER: Word = Word::Number {
    least: 1,
    most: POLICY_RULES_MAX as u64,
};

pub const ROWS: Rows = &[more(
    "security",
    actions! {
        "label set" [
            required("OBJECT", Word::Text),
            required("LEVEL", LEVEL),
            optional("OWNER", Word::Text),
            optional("MODE", Word::Text),
        ]
            "set the label of an object; OWNER and MODE stay unless given",
            ADMINISTER, change(set_label);
        "label remove" [required("OBJECT", Word::Text)]
            "reset the label of an object to the default of its class",
            ADMINISTER, change(remove_label);
        "rule add" [any_number_of("RULE", RULE)]
            "add a rule, as in rule add at 1 deny tenant-2 read device:disk",
            ADMINISTER, change(add_rule);
        "rule remove" [required("NUMBER", NUMBER)] "remove a rule", ADMINISTER, change(remove_rule);
        "rule move" [required("NUMBER", NUMBER), required("TO", NUMBER)]
            "move a rule to another position", ADMINISTER, change(move_rule);
        "context create" [
            required("NAME", Word::Text),
            required("LEVEL", LEVEL),
            required("UID", ID),
            required("GID", ID),
            any_number_of("CAPABILITY", CAPABILITY),
        ]
            "create a context that may hold the given capabilities",
            ADMINISTER, change(create_context);
        "context remove" [required("NAME", Word::Text)] "remove a context",
            ADMINISTER, change(remove_context);
        "transition add" [
            required("FROM", Word::Text),
            required("OBJECT", Word::Text),
            required("TO", Word::Text),
        ]
            "add a domain transition on exec of an object", ADMINISTER, change(add_transition);
        "transition remove" [required("FROM", Word::Text), required("OBJECT", Word::Text)]
            "remove a domain transition", ADMINISTER, change(remove_transition);
    },
)];

fn add_rule(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let wish = parse_rule(call.arguments).map_err(malformed)?;
    let end = around.get::<Security>().policy.rules().len() + 1;
    let number = wish.number.map_or(end, |number| number.min(end));
    report
        .fields("")
        .value("added_as", number)
        .value("rule", format_args!("{}", wish.rule));
    apply(
        around,
        Change::AddRule {
            rule: wish.rule,
            number: wish.number,
        },
    )
}

fn remove_rule(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let number = rule_number(call, around)?;
    report_rule("removed", number, number, around, report);
    apply(around, Change::RemoveRule { number })
}

fn move_rule(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let number = rule_number(call, around)?;
    let to = call.number(1).unwrap_or_default() as usize;
    report_rule("moved_to", to, number, around, report);
    apply(around, Change::MoveRule { number, to })
}

fn apply(around: &mut Around, change: Change) -> Result<Then, Failure> {
    let policy = &mut around.get_mut::<Security>().policy;
    policy.apply(change).map_err(PolicyError::reason)?;
    // What may be done is something else from now on.
    around.with(|security: &mut Security, around| security.enforce(&mut around.handlers));
    Ok(Then::Done)
}

fn rule_number(call: &Call<'_>, around: &Around) -> Result<usize, Failure> {
    let number = call.number(0).unwrap_or_default() as usize;
    let count = around.get::<Security>().policy.rules().len();
    match (1..=count).contains(&number) {
        true => Ok(number),
        false => Err(Failure::new(format_args!(
            "no rule {number}: the last one is {count}"
        ))),
    }
}

fn report_rule(
    key: &'static str,
    value: usize,
    number: usize,
    around: &Around,
    report: &mut Report,
) {
    let place = number.checked_sub(1);
    let rules = around.get::<Security>().policy.rules();
    if let Some(entry) = place.and_then(|place| rules.get(place)) {
        report
            .fields("")
            .value(key, value)
            .value("rule", format_args!("{}", entry.rule));
    }
}

fn set_label(call: &Call<'_>, around: &mut Around, report: &mut Report) -> Result<Then, Failure> {
    let object = read_object(call.text(0).unwrap_or_default())?;
    let before = around
        .get::<Security>()
        .policy
        .label_of(&object.as_object());
    let label = Label {
        level: read_level(call, 1),
        owner: match call.text(2) {
            Some(word) => {
                Owner::parse(word).ok_or_else(|| malformed(WordError::NotAnOwner(shown(word))))?
            }
            None => before.owner,
        },
        mode: match call.text(3) {
            Some(word) => {
                Mode::parse(word).ok_or_else(|| malformed(WordError::NotAMode(shown(word))))?
            }
            None => before.mode,
        },
    };
    report
        .fields("")
        .value("object", format_args!("{object}"))
        .text("level", label.level.name())
        .value("owner", format_args!("{}", label.owner))
        .value("mode", format_args!("{}", label.mode));
    apply(around, Change::SetLabel { object, label })
}

fn remove_label(
    call: &Call<'_>,
    around: &mut Around,
    report: &mut Report,
) -> Result<Then, Failure> {
    let object = read_object(call.text(0).unwrap_or_default())?;
    let label = Label::of_class(object.as_object().class);
    report
        .fields("")
        .value("object", format_args!("{object}"))
        .text("level", label.level.name())
        .value("owner", format_args!("{}", label.owner))
        .value("mode", format_args!("{}", label.mode));
    apply(around, Change::RemoveLabel { object })
}

fn create_context(
    call: &Call<'_>,
    around: &mut Around,
    report: &mut Report,
) -> Result<Then, Failure> {
    let id = |index| call.number(index).unwrap_or_default() as u32;
    let names = call.arguments.iter().skip(4);
    let capabilities = names
        .filter_map(|name| Capability::parse(name))
        .fold(CapabilitySet::NONE, CapabilitySet::with);
    let wish = NewContext {
        name: read_context(call, 0)?,
        level: read_level(call, 1),
        owner: Owner {
            uid: id(2),
            gid: id(3),
        },
        capabilities: CapabilityBits::of(capabilities),
    };
    report
        .fields("")
        .text("created", &wish.name)
        .text("level", wish.level.name())
        .value("owner", format_args!("{}", wish.owner))
        .value("capabilities", format_args!("{capabilities}"));
    apply(around, Change::CreateContext(wish))
}

fn remove_context(
    call: &Call<'_>,
    around: &mut Around,
    report: &mut Report,
) -> Result<Then, Failure> {
    let name = read_context(call, 0)?;
    report.fields("").text("removed", &name);
    apply(around, Change::RemoveContext { name })
}

fn add_transition(
    call: &Call<'_>,
    around: &mut Around,
    report: &mut Report,
) -> Result<Then, Failure> {
    let (from, to) = (read_context(call, 0)?, read_context(call, 2)?);
    let object = read_object(call.text(1).unwrap_or_default())?;
    report
        .fields("")
        .text("from", &from)
        .value("object", format_args!("{object}"))
        .text("to", &to);
    apply(around, Change::AddTransition { from, object, to })
}

fn remove_transition(
    call: &Call<'_>,
    around: &mut Around,
    report: &mut Report,
) -> Result<Then, Failure> {
    let from = read_context(call, 0)?;
    let object = read_object(call.text(1).unwrap_or_default())?;
    report
        .fields("")
        .text("removed_from", &from)
        .value("object", format_args!("{object}"));
    apply(around, Change::RemoveTransition { from, object })
}

/// The catalog has checked the name.
fn read_level(call: &Call<'_>, index: usize) -> Level {
    let level = call.text(index).and_then(Level::parse);
    level.unwrap_or(Level::Isolated)
}

fn read_context(call: &Call<'_>, index: usize) -> Result<Name, Failure> {
    let word = call.text(index).unwrap_or_default();
    match is_context_name(word) {
        true => Ok(Name::cut_from(word)),
        false => Err(malformed(WordError::NotAContextName(shown(word)))),
    }
}
