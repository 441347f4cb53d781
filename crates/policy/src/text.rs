//! The policy as lines in the syntax of the commands that add them.

use crate::parser::{NewRule, parse_rule};
use crate::{
    CapabilityBits, Label, Labels, Name, NewContext, ObjectName, Owner, PermissionMode, Policy,
    PolicyChange, PolicyError, PolicySyntaxError, PolicyTable, SensitivityLevel, Transitions,
    builtin, excerpt, is_valid_context_name,
};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::capability::{Capability, CapabilitySet};
use rayos_base::failure::Failure;

/// The lines of each table, in the order of `PolicyTable::ALL`. The built-in contexts are left out.
pub type PolicyText = [Vec<String>; PolicyTable::ALL.len()];

#[derive(Debug)]
pub struct PolicyLineError {
    pub table: PolicyTable,
    pub index: usize,
    pub failure: Failure,
}

impl Policy {
    pub fn to_text(&self) -> PolicyText {
        let name = |id| self.context(id).map_or("", |it| &it.name);
        let contexts = self.contexts().skip(builtin::CONTEXTS).map(|(_, context)| {
            let held = String::from_iter(
                context
                    .capabilities
                    .to_set()
                    .iter()
                    .flat_map(|it| [" ", it.name()]),
            );
            format!(
                "{} {} {} {}{held}",
                context.name, context.level, context.owner.uid, context.owner.gid
            )
        });
        let labels = self.labels().iter();
        let labels =
            labels.map(|(name, it)| format!("{name} {} {} {}", it.level, it.owner, it.mode));
        let transitions = self.transitions().iter();
        let transitions =
            transitions.map(|it| format!("{} {} {}", name(it.from), it.object, name(it.to)));
        let rules = self.rules.iter().map(|it| it.rule.to_string());
        [
            rules.collect(),
            contexts.collect(),
            labels.collect(),
            transitions.collect(),
        ]
    }

    /// Builds a policy, unless a line is invalid or the serial console would be locked out.
    pub fn from_text(text: &PolicyText) -> Result<Self, PolicyLineError> {
        let mut policy = Self::builtin();
        policy.rules.clear();
        policy.labels = Labels::new();
        policy.transitions = Transitions::default();
        for (table, lines) in PolicyTable::ALL.into_iter().zip(text) {
            for (index, line) in lines.iter().enumerate() {
                let change = policy.parse_addition(table, &Vec::from_iter(line.split_whitespace()));
                let result = change
                    .map_err(Failure::from)
                    .and_then(|it| Ok(policy.change(it)?));
                result.map_err(|failure| PolicyLineError {
                    table,
                    index,
                    failure,
                })?;
            }
        }
        policy.rebuild();
        policy.on_change();
        if policy.can_be_administered() {
            Ok(policy)
        } else {
            Err(PolicyLineError {
                table: PolicyTable::Rules,
                index: 0,
                failure: PolicyError::LocksOut.into(),
            })
        }
    }

    /// Parses a new entry of a table. A label keeps its owner and mode unless they are given.
    pub fn parse_addition(
        &self,
        table: PolicyTable,
        words: &[&str],
    ) -> Result<PolicyChange, PolicySyntaxError> {
        use PolicySyntaxError::*;
        let level = || field(words, 1, SensitivityLevel::parse, InvalidLevel);
        let object = |index| field(words, index, ObjectName::parse, NotAnObject);
        let id = |index| field(words, index, crate::context::parse_id, InvalidUid);
        let name = |word: &str| is_valid_context_name(word).then(|| Name::truncated(word));
        let context = |index| field(words, index, name, NotAContextName);

        Ok(match (table, words.len()) {
            (PolicyTable::Rules, _) => {
                let NewRule { rule, number } = parse_rule(words)?;
                PolicyChange::AddRule { rule, number }
            }
            (PolicyTable::Contexts, count) => {
                let mut held = CapabilitySet::NONE;
                for index in 4..count {
                    held = held.with(field(words, index, Capability::parse, Unexpected)?);
                }
                PolicyChange::CreateContext(NewContext {
                    name: context(0)?,
                    level: level()?,
                    owner: Owner {
                        uid: id(2)?,
                        gid: id(3)?,
                    },
                    capabilities: CapabilityBits::from_set(held),
                })
            }
            (PolicyTable::Labels, count @ ..=4) => {
                let object = object(0)?;
                let mut label = Label {
                    level: level()?,
                    ..self.label_of(&object.as_object())
                };
                if count > 2 {
                    label.owner = field(words, 2, Owner::parse, NotAnOwner)?;
                }
                if count > 3 {
                    label.mode = field(words, 3, PermissionMode::parse, NotAMode)?;
                }
                PolicyChange::SetLabel { object, label }
            }
            (PolicyTable::Transitions, ..=3) => PolicyChange::AddTransition {
                from: context(0)?,
                object: object(1)?,
                to: context(2)?,
            },
            (_, count) => return Err(Unexpected(excerpt(words[count - 1]))),
        })
    }
}

fn field<T>(
    words: &[&str],
    index: usize,
    parse: fn(&str) -> Option<T>,
    error: fn(crate::Excerpt) -> PolicySyntaxError,
) -> Result<T, PolicySyntaxError> {
    let word = words.get(index).unwrap_or(&"");
    parse(word).ok_or_else(|| error(excerpt(word)))
}
