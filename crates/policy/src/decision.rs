//! The decision on an access: effect, deciding stage, and reason.

use crate::context::ContextId;
use crate::label::{Label, Party};
use crate::rule::Effect;
use rayos_base::capability::Capability;

named_enum! {
    /// In the order of evaluation; the first stage that denies decides.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum PolicyStage {
        Levels => "levels",
        Rules => "rules",
        /// The object's mode, and the capabilities that the context may hold.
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
    /// The object is isolated and has another owner.
    Isolated,
    /// Decided by the rule at this index; no later stage denied.
    Rule(usize),
    /// No rule matches.
    Default,
    /// The object's mode denies it.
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
    /// The index of the matching rule, whether or not a later stage decided.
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
