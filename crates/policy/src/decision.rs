//! The decision on an access: effect, deciding stage, and reason.

use crate::context::{ContextId, SecurityContext, SensitivityLevel};
use crate::object::{Label, Object, ObjectClass, Party, Verb};
use crate::rule::Effect;
use rayos_base::capability::Capability;

named_enum! {
    /// The stages of a check, in order of evaluation. The first stage that denies the access decides.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum PolicyStage {
        Levels => "levels",
        Rules => "rules",
        /// Checks the object's permission mode and the capabilities that the context may hold.
        Discretionary => "discretionary",
    }
}

impl PolicyStage {
    pub const fn index(self) -> usize {
        self as usize
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DecisionReason {
    /// Reading from an object at a higher level.
    ReadUp,
    /// Writing to an object at a lower level.
    WriteDown,
    /// The object is isolated, and the subject is not its owner.
    Isolated,
    /// The rule at this index decided, and no later stage denied the access.
    Rule(usize),
    /// No rule matches.
    Default,
    /// The object's mode denies the access.
    Mode(Party),
    /// The context may not hold the required capability.
    Capability(Capability),
}

impl DecisionReason {
    pub(crate) const fn stage(self) -> PolicyStage {
        match self {
            Self::ReadUp | Self::WriteDown | Self::Isolated => PolicyStage::Levels,
            Self::Rule(_) | Self::Default => PolicyStage::Rules,
            Self::Mode(_) | Self::Capability(_) => PolicyStage::Discretionary,
        }
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::ReadUp => "no read up",
            Self::WriteDown => "no write down",
            Self::Isolated => "isolated",
            Self::Rule(_) => "rule",
            Self::Default => "default",
            Self::Mode(_) => "mode",
            Self::Capability(_) => "capability",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Decision {
    pub effect: Effect,
    pub reason: DecisionReason,
    /// The index of the matching rule. It is set even if a later stage denied the access.
    pub rule: Option<usize>,
}

impl Decision {
    pub(crate) const fn deny(reason: DecisionReason, rule: Option<usize>) -> Self {
        Self {
            effect: Effect::Deny,
            reason,
            rule,
        }
    }

    pub const fn is_allowed(&self) -> bool {
        self.effect.allows()
    }

    pub const fn stage(&self) -> PolicyStage {
        self.reason.stage()
    }
}

/// The result of every stage, including those after the deciding one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Explanation {
    pub context: ContextId,
    pub label: Label,
    /// Whether the object has its own label rather than the default of its class.
    pub has_own_label: bool,
    pub levels: Result<(), DecisionReason>,
    /// The index of the first matching rule.
    pub rule: Option<usize>,
    /// Whether the subject counts as owner, group or others.
    pub party: Party,
    pub mode_allows: bool,
    pub needs: Option<Capability>,
    pub may_hold: bool,
    pub decision: Decision,
}

/// The mandatory level check. It forbids reading up, writing down and accessing another owner's isolated object.
pub(crate) fn check_levels(
    context: &SecurityContext,
    verb: Verb,
    label: &Label,
) -> Result<(), DecisionReason> {
    if label.level == SensitivityLevel::Isolated {
        let has_access = context.is_trusted || context.owner.uid == label.owner.uid;
        return if has_access {
            Ok(())
        } else {
            Err(DecisionReason::Isolated)
        };
    }
    if verb.is_read_access() {
        return if context.level >= label.level {
            Ok(())
        } else {
            Err(DecisionReason::ReadUp)
        };
    }
    if context.is_trusted || context.level <= label.level {
        Ok(())
    } else {
        Err(DecisionReason::WriteDown)
    }
}

/// The discretionary check. It tests the object's mode and the capabilities that the context may hold.
pub(crate) fn check_discretionary(
    context: &SecurityContext,
    verb: Verb,
    object: &Object<'_>,
    label: &Label,
) -> Result<(), DecisionReason> {
    let party = party(context, label);
    if !label.mode.allows(party, verb) {
        return Err(DecisionReason::Mode(party));
    }
    match required_capability(verb, object) {
        Some(capability) if !context.capabilities.to_set().contains(capability) => {
            Err(DecisionReason::Capability(capability))
        }
        _ => Ok(()),
    }
}

pub(crate) const fn party(context: &SecurityContext, label: &Label) -> Party {
    label.owner.party_of(context.owner)
}

/// The capability that the access requires, if any.
pub(crate) fn required_capability(verb: Verb, object: &Object<'_>) -> Option<Capability> {
    let changes = !verb.is_read_access();
    match object.class {
        _ if verb == Verb::Administer => Some(Capability::Administer),
        ObjectClass::Command if changes => Some(Capability::Administer),
        ObjectClass::Network => Some(Capability::Net),
        ObjectClass::Device => match (object.name, changes) {
            ("network", _) => Some(Capability::Net),
            ("disk", false) => Some(Capability::DiskRead),
            ("disk", true) => Some(Capability::DiskWrite),
            ("gpu", _) => Some(Capability::Gpu),
            ("input", _) => Some(Capability::Input),
            ("console", false) => Some(Capability::ConsoleRead),
            ("console", true) => Some(Capability::ConsoleWrite),
            _ => None,
        },
        ObjectClass::Volume if changes => Some(Capability::DiskWrite),
        ObjectClass::Volume => Some(Capability::DiskRead),
        ObjectClass::Log if verb.is_read_access() => Some(Capability::Audit),
        ObjectClass::Command | ObjectClass::File | ObjectClass::Key | ObjectClass::Log => None,
    }
}

/// Returns the accesses that a device capability covers. The capability is usable only if the policy allows them all.
pub(crate) const fn accesses_of(capability: Capability) -> (&'static [Verb], Object<'static>) {
    match capability {
        Capability::Net => (&[Verb::Read, Verb::Write], Object::device("network")),
        Capability::DiskRead => (&[Verb::Read], Object::device("disk")),
        Capability::DiskWrite => (&[Verb::Write], Object::device("disk")),
        Capability::Gpu => (&[Verb::Write], Object::device("gpu")),
        Capability::Input => (&[Verb::Read], Object::device("input")),
        Capability::ConsoleRead => (&[Verb::Read], Object::device("console")),
        Capability::ConsoleWrite => (&[Verb::Write], Object::device("console")),
        Capability::Audit => (&[Verb::Read], Object::new(ObjectClass::Log, "audit")),
        Capability::Administer => (&[Verb::Administer], Object::command("security")),
    }
}
