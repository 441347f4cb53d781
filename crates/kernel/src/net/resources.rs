//! The resources `firewall` and `test-services`.

use super::Lookup;
use super::network::Network;
use crate::cmdline::values::TestServiceSet;
use crate::subsystem::{Controller, KernelContext};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_config::{Configuration, Kind, Resource, ResourceError, Schema};
use rayos_firewall::RuleParseError;
use rayos_firewall::limits::FIREWALL_RULES_MAX;
use rayos_firewall::parser::PortableRule;
use serde::{Deserialize, Serialize};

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
        if index == FIREWALL_RULES_MAX {
            return error(&format_args!(
                "too many rules (at most {FIREWALL_RULES_MAX}); remove one first"
            ));
        }
        match parse_rule(text) {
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
    if let Some(netio) = &mut network.netio {
        netio.invalidate_verdicts();
    }
    Ok(())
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
            .tx(cx.now(), &mut cx.machine, &mut *cx.handlers);
        network
            .test_host
            .set_enabled(wanted, &mut network.tcp, &mut tx)
    });
    result.map_err(|why| config.error::<TestServicesResource>("", why))
}
