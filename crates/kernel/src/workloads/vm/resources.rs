//! Configuration resources for virtual machines and zones, with their rules.
//!
//! The configuration does not say whether a VM is on; the node saves that separately. So applying a configuration file,
//! or rolling the configuration back, never starts or kills a VM. The VMs that the cluster scheduler manages do not
//! appear as `vm` resources.

use super::settings::{OPTIONS, VmSettings};
use super::zones::{ZONES_MAX, parse_rules};
use super::{GUESTS_MAX, Guests, Lookup};
use crate::subsystem::{Controller, Failure, KernelContext};
use crate::workloads::demand::{Demand, is_uncharged};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::Hasher;
use rayos_base::sort::IndirectSort;
use rayos_base::sorted::SortedMap;
use rayos_base::time::Instant;
use rayos_config::{Configuration, Kind, OptionMap, Resource, ResourceError, ResourceKey, Schema};
use rayos_service_spec::VmSpec;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ZoneConfig {
    parent: Option<String>,
    rules: Vec<String>,
}

impl Resource for ZoneConfig {
    const KIND: Kind = Kind::named("zone").overridable();
}

impl ZoneConfig {
    pub(super) fn new(parent: &str) -> Self {
        Self {
            parent: (!parent.is_empty()).then(|| parent.into()),
            rules: Vec::new(),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct VmConfig {
    /// The options of `vm create`.
    #[serde(flatten)]
    options: OptionMap,
    #[serde(default)]
    rules: Vec<String>,
}

impl Resource for VmConfig {
    const KIND: Kind = Kind::named("vm").per_node();
}

/// The names of the VMs that `config` defines for its own node.
pub(crate) fn machines_of(config: &Configuration) -> impl Iterator<Item = &str> {
    config.of_kind(VmConfig::KIND).into_keys()
}

impl VmConfig {
    pub(super) fn new(spec: &VmSpec, rules: Vec<String>) -> Self {
        let options = OptionMap::from_assignments(&spec.spelling);
        Self { options, rules }
    }

    fn parse(&self, name: &str, node: u8) -> Result<VmSettings, Failure> {
        let mut settings = VmSettings::parse(name, &self.options.to_words(&[OPTIONS])?)?;
        if settings.spec.mac.is_none() {
            // If the configuration gives no MAC address, derive one from the node's number and the VM's name, so that
            // the VM gets the same one after every boot.
            let mut hasher = Hasher::default();
            hasher.update(&[&[node], name.as_bytes()].concat());
            let [a, b, c, d, ..] = hasher.finish();
            settings.spec.assign_mac([a, b, c, d]);
        }
        Ok(settings)
    }
}

/// Changes the rules of a zone or machine. Returns `None` if neither has that name.
pub(super) fn edit_rules<R>(
    config: &mut Configuration,
    name: &str,
    edit: impl FnOnce(&mut Vec<String>) -> R,
) -> Option<R> {
    if let Some(mut zone) = config.get::<ZoneConfig>(name) {
        let result = edit(&mut zone.rules);
        config.put(name, &zone);
        return Some(result);
    }
    let mut vm: VmConfig = config.get(name)?;
    let result = edit(&mut vm.rules);
    config.put(name, &vm);
    Some(result)
}

pub(super) const CONTROLLER: Controller = Controller {
    kinds: &[Schema::of::<ZoneConfig>(), Schema::of::<VmConfig>()],
    // Validate a configuration by applying it to a new, empty `Guests`. The node's real VMs are not affected.
    check: |config| {
        let errors = Box::<Guests>::default().apply(Instant::ZERO, config);
        match errors.into_iter().next() {
            Some(error) => Err(error),
            None => Ok(()),
        }
    },
    apply: |config, cx| cx.with(|guests: &mut Guests, cx| guests.apply(cx.now(), config)),
};

/// A zone or a machine that the configuration asks for.
struct Definition<'a> {
    name: &'a str,
    parent: String,
    rules: Vec<String>,
    /// `None` for a zone.
    machine: Option<VmSettings>,
}

/// Returns the zones and VMs in `config`, with parents before their children. Takes at most `ZONES_MAX + 1` zones and
/// `GUESTS_MAX + 1` VMs. If `config` exceeds a limit, the one extra entry fails when it is applied, which reports the
/// error.
fn definitions<'a>(
    config: &'a Configuration,
    errors: &mut Vec<ResourceError>,
) -> Vec<Definition<'a>> {
    let zones = config.all::<ZoneConfig>().take(ZONES_MAX + 1);
    let mut all = Vec::from_iter(zones.map(|(name, zone)| Definition {
        name,
        parent: zone.parent.unwrap_or_default(),
        rules: zone.rules,
        machine: None,
    }));
    for (name, vm) in config.all::<VmConfig>().take(GUESTS_MAX + 1) {
        match vm.parse(name, config.node()) {
            Ok(settings) => all.push(Definition {
                name,
                parent: settings.spec.parent.clone(),
                rules: vm.rules,
                machine: Some(settings),
            }),
            Err(failure) => errors.push(config.error::<VmConfig>(name, failure)),
        }
    }
    let parents = SortedMap::from_iter(all.iter().map(|it| (it.name, it.parent.clone())));
    all.sort_indirect_by_key(|it| {
        let ancestors = core::iter::successors(Some(&it.parent), |name| parents.get(name.as_str()));
        // Sort by the number of ancestors. An invalid configuration may contain a cycle of parents, so stop counting
        // after as many steps as there are entries.
        ancestors.take(parents.len()).count()
    });
    all
}

impl Guests {
    /// Returns what each VM that `config` defines for this node needs from the node, such as memory.
    pub(in crate::workloads) fn demands(
        &self,
        cx: &KernelContext,
        config: &Configuration,
    ) -> SortedMap<ResourceKey, Demand> {
        let mut demands = SortedMap::new();
        for (name, vm) in config.all::<VmConfig>() {
            let Ok(mut settings) = vm.parse(name, config.node()) else {
                continue;
            };
            let key = config.key(VmConfig::KIND, name);
            let is_off = self.get(name).is_ok_and(|it| it.check_off().is_ok());
            let current = cx.config.current();
            if is_off && config.raw(&key) == current.raw(&key) && is_uncharged(current, &key) {
                settings.spec.memory_bytes = 0;
            }
            demands.insert(key, Demand::of_machine(settings.spec.memory_bytes));
        }
        demands
    }

    fn apply(&mut self, now: Instant, config: &Configuration) -> Vec<ResourceError> {
        // First remove the zones and VMs that are no longer in `config`, so that the new ones fit within the limits. A
        // parent cannot be removed while it still has children. So remove again at the end, when the children have got
        // their new parents.
        self.remove_unwanted(config);
        let mut errors = Vec::new();
        for definition in definitions(config, &mut errors) {
            if let Err(error) = self.apply_definition(now, config, &definition) {
                errors.push(error);
            }
        }
        errors.extend(self.remove_unwanted(config));
        errors
    }

    fn apply_definition(
        &mut self,
        now: Instant,
        config: &Configuration,
        new: &Definition<'_>,
    ) -> Result<(), ResourceError> {
        let kind = match new.machine {
            Some(_) => VmConfig::KIND,
            None => ZoneConfig::KIND,
        };
        let error = |failure| ResourceError::new(config.key(kind, new.name), failure);
        let rules = parse_rules(&new.rules)
            .map_err(|(index, failure)| error(failure).at("rules").at(index))?;
        let defined = self.define(now, new);
        // `define` fails if the configuration changes the options of a running VM. Apply the new rules to that VM
        // anyway, because rules can change while a VM runs.
        let is_own = self.get(new.name).is_ok_and(|it| !it.settings.is_scheduled);
        if defined.is_ok() || (is_own && new.machine.is_some()) {
            self.set_rules(now, new.name, rules).map_err(error)?;
        }
        defined.map_err(error)
    }

    fn define(&mut self, now: Instant, new: &Definition<'_>) -> Result<(), Failure> {
        let Some(settings) = &new.machine else {
            return self.put_zone(now, new.name, &new.parent);
        };
        let Ok(guest) = self.get(new.name) else {
            return self.add(now, settings.clone());
        };
        self.check_unscheduled(new.name)?;
        if guest.settings != *settings {
            guest.check_off()?;
            self.check_settings(settings)?;
            self.find(new.name)?.settings = settings.clone();
            self.queue_rule_change(now, new.name);
        }
        Ok(())
    }

    /// Removes the zones and VMs that are not in `config`. Returns an error for each one that cannot be removed.
    fn remove_unwanted(&mut self, config: &Configuration) -> Vec<ResourceError> {
        let own = self.all.iter().filter(|it| !it.settings.is_scheduled);
        let mut keys = Vec::from_iter(own.map(|it| config.key(VmConfig::KIND, &it.settings.name)));
        keys.extend(
            self.zones
                .all
                .iter()
                .map(|it| config.key(ZoneConfig::KIND, &it.name)),
        );
        keys.retain(|key| config.raw(key).is_none());
        keys.sort_indirect_by_key(|key| self.ancestry(&key.name).count());
        let mut errors = Vec::new();
        for key in keys.into_iter().rev() {
            match self.check_removable(&key.name) {
                Ok(()) => self.remove(&key.name),
                Err(failure) => errors.push(ResourceError::new(key, failure)),
            }
        }
        errors
    }
}
