//! Zones: a tree of rules, and a queue that propagates changes to VMs.
//!
//! Each zone or VM may have a parent, and inherits the rules of its ancestors. A *rule* allows or denies a capability,
//! sets a quota, or filters packets. All rules that apply to a VM form its *policy* (`VmPolicy`).
//!
//! One change can affect every VM, and applying a policy needs the VM's lock, which a vCPU may hold. So changes are
//! queued, and delivered to a few VMs in each tick. Each running VM records how many changes it has seen.
//!
//! Invariants: a zone and a VM never have the same name. A parent cannot be removed while it has children, and parents
//! form no cycles. If several rules set the same thing for a VM, the VM's own rule wins, and then that of its nearest
//! ancestor.

mod commands;

pub(super) use commands::COMMANDS;

use super::Guests;
use super::running::RunningVm;
use super::settings::parse_name;
use crate::handlers::Resource;
use crate::subsystem::KernelContext;
use alloc::collections::VecDeque;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use rayos_base::capability::{Capability, CapabilitySet};
use rayos_base::failure::{Failure, excerpt};
use rayos_base::log::Level;
use rayos_base::metric::Usage;
use rayos_base::quantity::Quantity;
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_base::unit::Unit;
use rayos_firewall::{Rule, Verdict, parser};

/// Capabilities that a VM has unless a rule denies them.
const DEFAULT_CAPABILITIES: CapabilitySet =
    CapabilitySet::ALL.without(CapabilitySet::of(Capability::Audit).with(Capability::Administer));

limits! {
    /// The maximum number of zones of virtual machines.
    ZONES_MAX = 16;
    /// The maximum number of capability and quota rules across all zones and VMs.
    ZONE_RULES_MAX = 256;
    /// The maximum number of packet filter rules across all zones and VMs.
    ZONE_FILTERS_MAX = 2048;
    /// The maximum number of rule changes queued for paused VMs. A VM that misses one reloads all rules.
    ZONE_BROADCASTS_MAX = 512;
}

pub(super) const NAME_TAKEN: &str = "a zone or virtual machine with that name already exists";
const TOO_MANY_RULES: &str = "too many rules; remove one";
/// The maximum number of VMs that receive rule changes in one tick.
const DELIVERIES_MAX: usize = 8;

pub(super) struct Zone {
    pub name: String,
    /// Empty for a top-level zone.
    parent: String,
}

#[derive(Default)]
pub(super) struct Zones {
    pub all: Vec<Zone>,
    pub rules: SortedMap<String, Vec<ZoneRule>>,
    /// Recent rule changes, oldest first. Each entry holds the name of the zone or VM that changed, and the time of the
    /// change.
    queue: VecDeque<(String, Instant)>,
    /// The number of changes since boot.
    pub changes: u64,
    /// Time that the latest change took to reach all VMs.
    delivery_time: Option<Duration>,
    zones_refused: u64,
    /// How many changes were refused for exceeding `ZONE_RULES_MAX` (index 0) and `ZONE_FILTERS_MAX` (index 1).
    rules_refused: [u64; 2],
}

/// Records how many of the queued rule changes a running VM has received, and how many it has missed.
#[derive(Default)]
pub(super) struct ZoneSubscription {
    pub seen: u64,
    missed: u64,
}

impl Zones {
    fn count(&self, is_filter: bool) -> usize {
        self.rules
            .values()
            .flatten()
            .filter(|it| it.is_filter() == is_filter)
            .count()
    }

    fn own_rules(&self, of: &str) -> &[ZoneRule] {
        self.rules.get(of).map_or(&[], Vec::as_slice)
    }

    /// Checks that the limits on rules still hold if `rules` replace the current rules of the zone or VM `of`.
    fn check_room(&mut self, of: &str, rules: &[ZoneRule]) -> Result<(), &'static str> {
        for (is_filter, max) in [(false, ZONE_RULES_MAX), (true, ZONE_FILTERS_MAX)] {
            let count =
                |all: &[ZoneRule]| all.iter().filter(|it| it.is_filter() == is_filter).count();
            let of_others = self.count(is_filter) - count(self.own_rules(of));
            if of_others + count(rules) > max {
                self.rules_refused[usize::from(is_filter)] += 1;
                return Err(TOO_MANY_RULES);
            }
        }
        Ok(())
    }

    pub(super) fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&usage!(ZONES_MAX, used: self.all.len(), refused: self.zones_refused));
        visit(&usage!(ZONE_RULES_MAX, used: self.count(false), refused: self.rules_refused[0]));
        visit(&usage!(ZONE_FILTERS_MAX, used: self.count(true), refused: self.rules_refused[1]));
        visit(&usage!(ZONE_BROADCASTS_MAX, used: self.queue.len()).evicting());
    }

    fn has_changes_for(&self, running: &RunningVm) -> bool {
        running.subscription.seen < self.changes && !running.is_suspended()
    }
}

fn unknown(name: &str) -> Failure {
    let name = excerpt(name);
    format_args!("there is no zone or machine \"{name}\"; see scalability zones").into()
}

impl Guests {
    /// Returns the parent of a zone or VM, or `None` if no zone or VM has that name.
    pub(super) fn parent_of(&self, name: &str) -> Option<&str> {
        if let Some(zone) = self.zones.all.iter().find(|zone| zone.name == name) {
            return Some(&zone.parent);
        }
        let guest = self.get(name).ok()?;
        Some(&guest.settings.spec.parent)
    }

    /// Returns `name`, followed by the names of its ancestors, nearest first.
    pub(super) fn ancestry<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        core::iter::successors(Some(name), |name| {
            self.parent_of(name).filter(|it| !it.is_empty())
        })
    }

    pub(super) fn zone_of<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.ancestry(name).find(|it| self.get(it).is_err())
    }

    /// Returns the rules that apply to the zone or VM `name`: first its own rules, then those of its ancestors. A rule
    /// is left out if an earlier one sets the same thing. Each item holds the name of the zone or VM that defines the
    /// rule, the rule's number there (from 1), and the rule.
    pub(super) fn rules_of<'a>(
        &'a self,
        name: &'a str,
    ) -> impl Iterator<Item = (&'a str, usize, &'a ZoneRule)> {
        let mut nearer: Vec<&ZoneRule> = Vec::new();
        let all = self.ancestry(name).flat_map(|of| {
            (1..)
                .zip(self.zones.own_rules(of))
                .map(move |(number, rule)| (of, number, rule))
        });
        all.filter(move |&(_, _, rule)| {
            let applies = !nearer.iter().any(|it| it.overrides(rule));
            if applies && !rule.is_filter() {
                nearer.push(rule);
            }
            applies
        })
    }

    pub(super) fn policy_of(&self, name: &str) -> VmPolicy {
        VmPolicy::from_rules(self.rules_of(name).map(|(_, _, rule)| rule))
    }

    fn check_known(&self, name: &str) -> Result<(), Failure> {
        match self.parent_of(name) {
            Some(_) => Ok(()),
            None => Err(unknown(name)),
        }
    }

    pub(super) fn check_unused(&self, name: &str) -> Result<(), &'static str> {
        match self.parent_of(name) {
            Some(_) => Err(NAME_TAKEN),
            None => Ok(()),
        }
    }

    pub(super) fn check_parent(&self, name: &str, parent: &str) -> Result<(), Failure> {
        if parent.is_empty() {
            return Ok(());
        }
        // Refuse a parent VM that is stopping or has migrated, because it may be about to be removed from this node.
        if let Ok(guest) = self.get(parent)
            && (guest.is_stopping() || guest.has_migrated())
        {
            return Err("the parent is stopping; try again".into());
        }
        if self.ancestry(parent).any(|it| it == name) {
            return Err("a zone or machine cannot be its own ancestor".into());
        }
        self.check_known(parent)
    }

    pub(super) fn check_childless(&self, name: &str) -> Result<(), Failure> {
        let zones = self.zones.all.iter().map(|it| (&*it.name, &it.parent));
        let machines = self
            .all
            .iter()
            .map(|it| (&*it.settings.name, &it.settings.spec.parent));
        match zones.chain(machines).find(|(_, parent)| *parent == name) {
            Some((child, _)) => Err(Failure::new(format_args!(
                "{name} is the parent of {child}; delete that first"
            ))),
            None => Ok(()),
        }
    }

    fn check_new_zone(&mut self, name: &str) -> Result<(), Failure> {
        self.check_unused(&parse_name(name)?)?;
        if self.zones.all.len() == ZONES_MAX {
            self.zones.zones_refused += 1;
            return Err(format_args!("too many zones (at most {ZONES_MAX}); delete one").into());
        }
        Ok(())
    }

    /// Creates a zone, or changes its parent.
    pub(super) fn put_zone(
        &mut self,
        now: Instant,
        name: &str,
        parent: &str,
    ) -> Result<(), Failure> {
        self.check_zone_parent(name, parent)?;
        match self.zones.all.iter_mut().find(|it| it.name == name) {
            Some(zone) if zone.parent == parent => {}
            Some(zone) => {
                zone.parent = parent.into();
                self.queue_rule_change(now, name);
            }
            None => {
                self.check_new_zone(name)?;
                self.zones.all.push(Zone {
                    name: name.into(),
                    parent: parent.into(),
                });
            }
        }
        Ok(())
    }

    fn check_zone_parent(&self, name: &str, parent: &str) -> Result<(), Failure> {
        match self.get(parent) {
            Ok(_) => Err("the parent of a zone must be a zone".into()),
            Err(_) => self.check_parent(name, parent),
        }
    }

    /// Replaces the rules of a zone or VM.
    pub(super) fn set_rules(
        &mut self,
        now: Instant,
        of: &str,
        rules: Vec<ZoneRule>,
    ) -> Result<(), Failure> {
        if self.zones.own_rules(of) != rules {
            self.zones.check_room(of, &rules)?;
            self.zones.rules.insert(of.into(), rules);
            self.queue_rule_change(now, of);
        }
        Ok(())
    }

    pub(super) fn queue_rule_change(&mut self, now: Instant, of: &str) {
        let zones = &mut self.zones;
        if zones.queue.len() == ZONE_BROADCASTS_MAX {
            zones.queue.pop_front();
        }
        zones.queue.push_back((of.into(), now));
        zones.changes += 1;
        zones.delivery_time = None;
    }

    pub(super) fn is_broadcast_due(&self) -> bool {
        self.running()
            .filter(|it| self.zones.has_changes_for(it))
            .any(|it| !it.machine.is_busy())
    }

    /// Delivers the queued rule changes to at most `DELIVERIES_MAX` running VMs, starting with the VMs that have seen
    /// the fewest changes.
    pub(super) fn deliver_rule_changes(&mut self, cx: &mut KernelContext) {
        for _ in 0..DELIVERIES_MAX {
            let behind = self.all.iter().enumerate().filter_map(|(index, guest)| {
                let running = guest
                    .running()
                    .filter(|it| self.zones.has_changes_for(it) && !it.machine.is_busy())?;
                Some((running.subscription.seen, index))
            });
            let Some((seen, index)) = behind.min() else {
                return;
            };
            self.deliver(cx, index, seen);
            if self.zones.delivery_time.is_none()
                && !self.running().any(|it| self.zones.has_changes_for(it))
            {
                self.zones.delivery_time =
                    self.zones.queue.back().map(|(_, at)| cx.now().since(*at));
            }
        }
    }

    fn deliver(&mut self, cx: &mut KernelContext, index: usize, seen: u64) {
        let name = self.all[index].settings.name.clone();
        let unseen = self.zones.changes - seen;
        let missed = unseen.saturating_sub(self.zones.queue.len() as u64);
        let has_changed = |of| {
            self.zones
                .queue
                .iter()
                .rev()
                .take(unseen as usize)
                .any(|(owner, _)| *owner == of)
        };
        let is_affected = missed > 0 || self.ancestry(&name).any(has_changed);
        let policy = is_affected.then(|| self.policy_of(&name));

        let Ok(running) = self.all[index].running_mut() else {
            return;
        };
        let is_delivered = match policy {
            Some(policy) => running.try_apply_policy(cx, policy),
            None => true,
        };

        if is_delivered {
            running.subscription.seen = self.zones.changes;
            running.subscription.missed += missed;
            if missed > 0 {
                let first = seen + 1;
                let last = seen + missed;
                cx.write_log(
                    Level::Warn,
                    "vm",
                    format_args!(
                        "{name} missed changes {first} to {last}; it has reloaded all rules"
                    ),
                );
            }
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ZoneRule {
    Capability(Capability, bool),
    Quota(Resource, Option<u64>),
    /// The CPU limit, in percent of one core.
    Processor(Option<u64>),
    Packets(Rule),
}

/// Parses the rules of one zone or VM. An error includes the index of its line.
pub(super) fn parse_rules(lines: &[String]) -> Result<Vec<ZoneRule>, (usize, Failure)> {
    let mut rules = Vec::new();
    for (index, line) in lines.iter().enumerate() {
        if index == ZONE_RULES_MAX + ZONE_FILTERS_MAX {
            return Err((index, TOO_MANY_RULES.into()));
        }
        let rule = ZoneRule::parse(line).map_err(|it| (index, it))?;
        rule.add_to(&mut rules);
    }
    Ok(rules)
}

impl ZoneRule {
    /// Adds this rule to `rules`. If a rule in `rules` already sets the same capability or limit, this rule replaces
    /// it.
    fn add_to(self, rules: &mut Vec<Self>) {
        if !self.is_filter()
            && let Some(older) = rules.iter_mut().find(|it| self.overrides(it))
        {
            *older = self;
        } else {
            rules.push(self);
        }
    }

    pub(super) fn parse(line: &str) -> Result<Self, Failure> {
        let limit = |word, unit| match word {
            "none" => Some(None),
            _ => Quantity::parse(word, unit)?.integer_part().map(Some),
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

    pub(super) const fn is_filter(&self) -> bool {
        matches!(self, Self::Packets(_))
    }

    /// Whether both rules set the same capability or the same limit, so that only one of them can apply. Packet filter
    /// rules never override each other.
    pub(super) fn overrides(&self, other: &Self) -> bool {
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
pub(super) struct VmPolicy {
    pub capabilities: CapabilitySet,
    /// The quota for each resource.
    pub quotas: [VmQuota; Resource::ALL.len()],
    pub processor_percent: Option<u64>,
    pub packets: Vec<Rule>,
}

/// A VM's quota for one resource, such as disk writes per second.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum VmQuota {
    /// No rule sets this quota, so the node's default applies.
    #[default]
    Default,
    /// A rule sets the quota to this value. `None` means unlimited.
    Set(Option<u64>),
}

impl VmPolicy {
    /// Builds a policy from `rules`. No two of the rules may set the same capability or limit.
    pub(super) fn from_rules<'a>(rules: impl Iterator<Item = &'a ZoneRule>) -> Self {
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
                ZoneRule::Quota(resource, limit) => {
                    policy.quotas[resource as usize] = VmQuota::Set(limit)
                }
                ZoneRule::Processor(percent) => policy.processor_percent = percent,
                ZoneRule::Packets(rule) => policy.packets.push(rule),
            }
        }
        policy
    }
}
