//! `security`: shows the security policy.

use crate::security::{Lookup, Security};
use crate::subsystem::*;
use rayos_base::digest::Hex;
use rayos_base::fixed::Text;
use rayos_base::report::Report;
use rayos_base::report::Value;
use rayos_base::subject::Subject;
use rayos_policy::{ContextId, Effect, Label, ObjectClass, Policy, PolicyStage, PolicyTable};

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Security,
    "security",
    "show and change the security policy",
    "A check evaluates the levels, the rules, the object's mode and the required capability, in that order; the first stage that denies decides. A rule is an effect (allow, deny or audit), a subject (CONTEXT, PREFIX*, level>=LEVEL, uid=UID or *), comma-separated verbs, and an object (CLASS:NAME, CLASS:PREFIX* or *). The first matching rule applies; what no rule matches is denied. OWNER is UID:GID, and MODE looks like rwxr-x---. A change that would lock out the serial console is refused.",
    actions! {
        "status" [] "show the policy in force, its decisions and its tables", READ_ONLY, read_only(status);
        "policies" [] "list the rules in order, with their hit counts", READ_ONLY, read_only(policies);
        "contexts" [] "list the contexts, their subjects and the capabilities they may hold",
            READ_ONLY, read_only(contexts);
        "label" [] "list the labels of objects and the defaults of their classes",
            READ_ONLY, read_only(labels);
        "transitions" [] "list the domain transitions on exec", READ_ONLY, read_only(transitions);
    },
).with_examples(&["security rule add at 1 deny tenant-2 read device:disk", "security check tenant-2 read device:disk --why"])];

fn status(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let policy = &cx.get::<Security>().policy;
    let counts = policy.counts();
    let decided = |effect: Effect| counts.by_effect[effect as usize];
    report
        .fields("policy")
        .count("version", policy.version())
        .value("sha256", format_args!("{}", Hex(policy.digest())))
        .text("by_default", Effect::Deny.name())
        .count("checks", counts.check_count())
        .count("allowed", decided(Effect::Allow))
        .count("audited", decided(Effect::Audit))
        .count("denied", decided(Effect::Deny))
        .count("lockouts_refused", counts.refused_lock_outs);
    let mut denials = report.table("denials", columns![stage denied]);
    for (stage, denied) in PolicyStage::ALL.iter().zip(counts.denied_by_stage) {
        denials.row(cells! { stage.name(), denied });
    }
    let columns = columns![table used capacity refused];
    let mut tables = report.table("tables", columns);
    for (table, usage) in PolicyTable::ALL.iter().zip(policy.usages()) {
        tables.row(cells! { table.name(), usage.used, usage.capacity, usage.refused });
    }
    Ok(())
}

fn policies(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut table = report.table("rules", columns![number rule hits]);
    for (index, entry) in cx.get::<Security>().policy.rules().iter().enumerate() {
        table.row(cells! { index + 1, format_args!("{}", entry.rule), entry.hits });
    }
    Ok(())
}

fn contexts(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let policy = &cx.get::<Security>().policy;
    let columns = columns![name level uid gid trusted subjects capabilities];
    let mut table = report.table("contexts", columns);
    for (id, context) in policy.contexts() {
        table.row(cells! {
            context.name.as_str(), context.level.name(), u64::from(context.owner.uid),
            u64::from(context.owner.gid), if context.is_trusted { "yes" } else { "no" },
            subjects_in(policy, id).as_str(), format_args!("{}", context.capabilities.to_set())
        });
    }
    Ok(())
}

/// A list of subject names. It is long enough for the names of all consoles.
type Names = Text<64>;

fn subjects_in(policy: &Policy, id: ContextId) -> Names {
    let mut names = Names::new();
    let all = Subject::all().filter(|subject| policy.context_of(*subject) == id);
    for (index, subject) in all.enumerate() {
        let comma = if index > 0 { "," } else { "" };
        names.push_truncated(&Names::format(format_args!("{comma}{subject}")));
    }
    if names.is_empty() {
        names.push_truncated("-");
    }
    names
}

fn labels(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let columns = columns![object level owner mode];
    let mut table = report.table("labels", columns);
    for (object, label) in cx.get::<Security>().policy.labels() {
        let cells = label_cells(label);
        let [level, owner, mode] = cells.each_ref().map(|cell| Value::Text(cell));
        table.row(cells! { format_args!("{object}"), level, owner, mode });
    }
    let columns = columns![class level owner mode];
    let mut table = report.table("class defaults", columns);
    for class in ObjectClass::ALL {
        let cells = label_cells(&Label::default_for(class));
        let [level, owner, mode] = cells.each_ref().map(|cell| Value::Text(cell));
        table.row(cells! { class.name(), level, owner, mode });
    }
    Ok(())
}

fn label_cells(label: &Label) -> [Text<24>; 3] {
    [
        Text::truncated(label.level.name()),
        Text::format(format_args!("{}", label.owner)),
        Text::format(format_args!("{}", label.mode)),
    ]
}

fn transitions(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let policy = &cx.get::<Security>().policy;
    let mut table = report.table("transitions", columns![from object to]);
    for transition in policy.transitions() {
        table.row(cells! {
            name_of(policy, transition.from), format_args!("{}", transition.object),
            name_of(policy, transition.to)
        });
    }
    Ok(())
}

fn name_of(policy: &Policy, id: ContextId) -> Value<'_> {
    let context = policy.context(id);
    context.map_or(Value::Unknown, |context| Value::Text(&context.name))
}
