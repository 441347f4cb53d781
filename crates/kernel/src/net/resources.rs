//! The resources `firewall` and `test-services`.

use super::interface::Interface;
use super::network::Network;
use super::stack::Stack;
use crate::config::values::TestServiceSet;
use crate::net::limits::INTERFACES_MAX;
use crate::subsystem::{Controller, KernelContext};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::fixed::Full;
use rayos_config::{Configuration, Kind, Resource, ResourceError, Schema};
use rayos_firewall::limits::FIREWALL_RULES_MAX;
use rayos_firewall::parser::PortableRule;
use rayos_firewall::{Rule, RuleParseError};
use serde::{Deserialize, Serialize};

/// The index for an interface that does not exist. No packet has it.
const ABSENT_INTERFACE: usize = INTERFACES_MAX;

pub(super) const FIREWALL: Controller = Controller {
    kinds: &[Schema::of::<FirewallResource>()],
    check: |config| parse_rules(config).map(drop),
    apply: |config, cx| Vec::from_iter(apply_rules(config, cx).err()),
};

pub(super) const TEST_SERVICES: Controller = Controller {
    kinds: &[Schema::of::<TestServicesResource>()],
    check: |config| parse_services(config).map(drop),
    apply: |config, cx| Vec::from_iter(apply_services(config, cx).err()),
};

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct FirewallResource {
    /// In the syntax of `firewall add`.
    pub rules: Vec<String>,
}

impl Resource for FirewallResource {
    const KIND: Kind = Kind::singleton("firewall").overridable();
}

#[derive(Serialize, Deserialize)]
pub(super) struct TestServicesResource {
    /// In the syntax of the boot setting `services`.
    pub enabled: String,
}

impl Resource for TestServicesResource {
    const KIND: Kind = Kind::singleton("test-services").per_node();
}

fn parse_rule(text: &str) -> Result<(PortableRule, Option<usize>), RuleParseError> {
    PortableRule::parse(&Vec::from_iter(text.split_whitespace()))
}

fn parse_rules(config: &Configuration) -> Result<Vec<PortableRule>, ResourceError> {
    let parse = |(index, text): (usize, &String)| {
        let error = |why: &dyn core::fmt::Display| {
            Err(config
                .error::<FirewallResource>("", format_args!("{why}"))
                .at("rules")
                .at(index))
        };
        match parse_rule(text) {
            _ if index == FIREWALL_RULES_MAX => error(&format_args!(
                "too many rules (at most {FIREWALL_RULES_MAX}); remove one first"
            )),
            Ok((rule, None)) => Ok(rule),
            Ok(_) => error(&"unexpected \"at\"; put the rule at its place in the list"),
            Err(why) => error(&why),
        }
    };
    config
        .singleton::<FirewallResource>()
        .rules
        .iter()
        .enumerate()
        .map(parse)
        .collect()
}

fn apply_rules(config: &Configuration, cx: &mut KernelContext) -> Result<(), ResourceError> {
    let network = cx.get_mut::<Network>();
    network.stack.rules = parse_rules(config)?;
    network.stack.bind_rules();
    if let Some(fabric) = &mut network.fabric {
        fabric.invalidate_verdicts();
    }
    Ok(())
}

impl Stack {
    /// Adds an interface, and puts the rules that name it in force before its first packet.
    pub(super) fn add_interface(&mut self, interface: Interface) -> Result<usize, Full> {
        let index = self.interfaces.add(interface)?;
        if self.rules.iter().any(|it| it.interface.is_some()) {
            self.bind_rules();
        }
        Ok(index)
    }

    fn bind_rules(&mut self) {
        let index_of = |name: &String| self.interfaces.find(name).unwrap_or(ABSENT_INTERFACE);
        let rules = Vec::from_iter(self.rules.iter().map(|it| Rule {
            interface: it.interface.as_ref().map(index_of).or(it.rule.interface),
            ..it.rule
        }));
        self.firewall.set_rules(&rules);
    }
}

fn parse_services(config: &Configuration) -> Result<Option<TestServiceSet>, ResourceError> {
    let parsed = config
        .get::<TestServicesResource>("")
        .map(|it| TestServiceSet::parse(&it.enabled));
    parsed
        .transpose()
        .map_err(|why| config.error::<TestServicesResource>("", why).at("enabled"))
}

fn apply_services(config: &Configuration, cx: &mut KernelContext) -> Result<(), ResourceError> {
    let wanted = parse_services(config)?.unwrap_or(cx.boot_view().config.services);
    let result = cx.with(|network: &mut Network, cx| {
        let mut tx = network
            .stack
            .tx(cx.now(), &mut cx.machine, &mut cx.handlers);
        network
            .test_host
            .set_enabled(wanted, &mut network.tcp, &mut tx)
    });
    result.map_err(|why| config.error::<TestServicesResource>("", why))
}
