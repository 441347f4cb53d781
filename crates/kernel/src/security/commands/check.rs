//! `security check`: whether the policy allows an access, and why.

use crate::security::Security;
use crate::subsystem::*;
use rayos_base::fixed::Text;
use rayos_base::report::Report;
use rayos_base::report::Value;
use rayos_base::subject::Subject;
use rayos_policy::{
    Context, ContextId, Explanation, Mode, Object, ObjectName, Policy, Reason, Verb, WordError,
    shown,
};

const VERB: Word = Word::Keyword(&Verb::NAMES);

/// Shows the result of every stage, not only of the one that decides.
const WHY: Word = Word::Keyword(&["--why"]);

pub const ROWS: Rows = &[more(
    "security",
    actions! {
        "check" [
            required("SUBJECT", Word::Text),
            required("VERB", VERB),
            required("OBJECT", Word::Text),
            optional("WHY", WHY),
        ]
            "check an access, as in check tenant-1 read device:disk --why", LOOK, look(check);
    },
)];

fn check(call: &Call<'_>, around: &Around, report: &mut Report) -> Result<(), Failure> {
    let policy = &around.get::<Security>().policy;
    let id = read_subject(policy, call.text(0).unwrap_or_default())?;
    let object = read_object(call.text(2).unwrap_or_default())?;
    let object = object.as_object();
    let Some(verb) = call.text(1).and_then(Verb::parse) else {
        // The catalog has checked the name.
        return Ok(());
    };
    let explanation = policy.explain(id, verb, &object);
    let (Some(explanation), Some(context)) = (explanation, &policy.resolve(id)) else {
        return Ok(());
    };
    let access = CheckedAccess {
        policy,
        context,
        verb,
        object,
        explanation,
    };
    access.report_decision(report);
    if call.text(3).is_some() {
        access.report_stages(report);
    }
    Ok(())
}

/// A word that is none of the policy's language.
pub fn malformed(error: WordError) -> Failure {
    Failure::malformed(format_args!("{error}"))
}

/// The context that a subject is in now, or a context by its name.
fn read_subject(policy: &Policy, word: &str) -> Result<ContextId, Failure> {
    let subject = Subject::parse(word).map(|subject| policy.context_of(subject));
    let id = subject.or_else(|| policy.find_context(word));
    id.ok_or_else(|| malformed(WordError::Nobody(shown(word))))
}

pub fn read_object(word: &str) -> Result<ObjectName, Failure> {
    let object = ObjectName::parse(word);
    object.ok_or_else(|| malformed(WordError::NotAnObject(shown(word))))
}

struct CheckedAccess<'a> {
    policy: &'a Policy,
    context: &'a Context,
    verb: Verb,
    object: Object<'a>,
    explanation: Explanation,
}

/// The reason of a stage; a rule is the longest.
type Because = Text<192>;

impl CheckedAccess<'_> {
    fn report_decision(&self, report: &mut Report) {
        let decision = self.explanation.decision;
        let mut fields = report.fields("");
        fields
            .text("effect", decision.effect.name())
            .text("context", &self.context.name)
            .text("stage", decision.stage().name());
        match decision.reason {
            Reason::Rule(place) => {
                fields.value("decided_by", format_args!("rule {}", place + 1));
                if let Some(entry) = self.policy.rules().get(place) {
                    fields.value("rule", format_args!("{}", entry.rule));
                }
            }
            Reason::Capability(capability) => {
                fields.value(
                    "decided_by",
                    format_args!("capability {}", capability.name()),
                );
            }
            reason => {
                fields.text("decided_by", reason.name());
            }
        }
    }

    /// All stages in order, including those after the deciding one.
    fn report_stages(&self, report: &mut Report) {
        let Explanation {
            levels,
            rule,
            is_mode_open,
            holds,
            ..
        } = self.explanation;
        let effect = rule.and_then(|place| self.policy.rules().get(place));
        let is_allowed = effect.is_some_and(|entry| entry.rule.effect.allows());
        let mut table = report.table("why", &["stage", "says", "because"]);
        let mut row = |stage: &'static str, passes: bool, because: Because| {
            let says = if passes { "passes" } else { "denies" };
            table.row(&[stage.into(), says.into(), Value::Text(&because)]);
        };
        row("levels", levels.is_ok(), self.because_of_levels());
        row("rules", is_allowed, self.because_of_rules());
        row("mode", is_mode_open, self.because_of_mode());
        row("capability", holds, self.because_of_capability());
    }

    fn because_of_levels(&self) -> Because {
        let label = self.explanation.label;
        let (own, level) = (self.context.level, label.level);
        let trusted = if self.context.is_trusted {
            "trusted "
        } else {
            ""
        };
        let whose = match self.explanation.has_own_label {
            true => "own label",
            false => "class default",
        };
        let rule = match self.explanation.levels {
            Err(Reason::Isolated) => "only its owner and trusted contexts have access",
            Err(Reason::ReadUp) => "no read up",
            Err(_) => "no write down",
            Ok(()) => "allowed",
        };
        Text::format(format_args!(
            "{trusted}{own} context, {level} object ({whose}): {rule}"
        ))
    }

    fn because_of_rules(&self) -> Because {
        let place = self.explanation.rule;
        match place.and_then(|place| Some((place, self.policy.rules().get(place)?))) {
            Some((place, entry)) => {
                Text::format(format_args!("rule {}: {}", place + 1, entry.rule))
            }
            None => Text::cut_from("no rule matches: denied by default"),
        }
    }

    fn because_of_mode(&self) -> Because {
        let Explanation { label, party, .. } = self.explanation;
        let (mode, owner) = (label.mode, label.owner);
        let (letter, party) = (Mode::letter(self.verb), party.name());
        Text::format(format_args!(
            "{mode} {owner}: {} needs {letter} for {party}",
            self.verb
        ))
    }

    fn because_of_capability(&self) -> Because {
        let name = &self.context.name;
        match self.explanation.needs {
            None => Text::format(format_args!(
                "{} on a {} needs no capability",
                self.verb, self.object.class
            )),
            Some(needed) => {
                let may = if self.explanation.holds {
                    "may"
                } else {
                    "may not"
                };
                Text::format(format_args!("{name} {may} hold {}", needed.name()))
            }
        }
    }
}
