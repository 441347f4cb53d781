//! Rules of zones and VMs, and the policy that results from them.

use crate::handlers::Resource;
use alloc::vec::Vec;
use core::fmt;
use rayos_base::capability::{Capability, CapabilitySet};
use rayos_base::failure::Failure;
use rayos_base::quantity::Quantity;
use rayos_base::unit::Unit;
use rayos_firewall::{Rule, Verdict, parser};

/// Capabilities that a VM has unless a rule denies them.
const DEFAULT_CAPABILITIES: CapabilitySet =
    CapabilitySet::ALL.without(CapabilitySet::of(Capability::Audit).with(Capability::Administer));

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ZoneRule {
    Capability(Capability, bool),
    Quota(Resource, Option<u64>),
    /// Percent of one core.
    Processor(Option<u64>),
    Packets(Rule),
}

impl ZoneRule {
    pub fn parse(line: &str) -> Result<Self, Failure> {
        let limit = |word, unit| match word {
            "none" => Some(None),
            _ => Quantity::parse(word, unit)?.whole().map(Some),
        };
        let rule = match line.split_whitespace().collect::<Vec<_>>()[..] {
            [verb @ ("allow" | "deny"), name] => Capability::parse(name)
                .filter(|it| DEFAULT_CAPABILITIES.contains(*it))
                .map(|it| Self::Capability(it, verb == "allow")),
            ["limit", "cpu", word] => limit(word, Unit::Plain)
                .filter(|it| *it != Some(0))
                .map(Self::Processor),
            ["limit", name, word] => Resource::parse(name)
                .zip(limit(word, Unit::Bytes))
                .map(|(resource, limit)| Self::Quota(resource, limit)),
            ["filter", ref rest @ ..] => {
                let parser::NewRule { rule, number } = parser::parse_rule(rest)?;
                if number.is_some()
                    || rule.tenant.is_some()
                    || rule.interface.is_some()
                    || rule.verdict == Verdict::Reject
                {
                    return Err("a filter cannot use reject, tenant, interface or at".into());
                }
                Some(Self::Packets(rule))
            }
            _ => None,
        };
        rule.ok_or_else(|| Failure::malformed(format_args!("invalid rule; see help scalability")))
    }

    pub const fn is_filter(&self) -> bool {
        matches!(self, Self::Packets(_))
    }

    /// Whether both rules set the same thing, so that only one can apply.
    pub fn overrides(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Capability(one, _), Self::Capability(other, _)) => one == other,
            (Self::Quota(one, _), Self::Quota(other, _)) => one == other,
            (Self::Processor(_), Self::Processor(_)) => true,
            _ => false,
        }
    }
}

impl fmt::Display for ZoneRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, limit) = match self {
            Self::Capability(capability, true) => return write!(f, "allow {}", capability.name()),
            Self::Capability(capability, false) => return write!(f, "deny {}", capability.name()),
            Self::Packets(rule) => return write!(f, "filter {rule}"),
            Self::Quota(resource, limit) => (resource.name(), limit),
            Self::Processor(limit) => ("cpu", limit),
        };
        match limit {
            Some(limit) => write!(f, "limit {name} {limit}"),
            None => write!(f, "limit {name} none"),
        }
    }
}

#[derive(Default)]
pub struct VmPolicy {
    pub capabilities: CapabilitySet,
    /// `None` where the default applies.
    pub quotas: [Option<Option<u64>>; Resource::ALL.len()],
    pub processor_percent: Option<u64>,
    pub packets: Vec<Rule>,
}

impl VmPolicy {
    /// Combines rules, which must not override each other.
    pub fn of<'a>(rules: impl Iterator<Item = &'a ZoneRule>) -> Self {
        let mut policy = Self {
            capabilities: DEFAULT_CAPABILITIES,
            ..Self::default()
        };
        for rule in rules {
            match *rule {
                ZoneRule::Capability(_, true) => {}
                ZoneRule::Capability(denied, false) => {
                    policy.capabilities = policy.capabilities.without(denied.into())
                }
                ZoneRule::Quota(resource, limit) => policy.quotas[resource as usize] = Some(limit),
                ZoneRule::Processor(percent) => policy.processor_percent = percent,
                ZoneRule::Packets(rule) => policy.packets.push(rule),
            }
        }
        policy
    }
}
