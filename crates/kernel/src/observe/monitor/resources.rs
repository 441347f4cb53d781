//! Alert rules, silences and receivers as resources.

use super::{Lookup, Monitor, log_event, shipped};
use crate::subsystem::{Controller, KernelContext, parse_time};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::wall_time::WallTime;
use rayos_config::{Claim, Configuration, Kind, Resource, ResourceError, Schema};
use rayos_monitoring::alert::rule::AlertRule;
use rayos_monitoring::alert::{ALERT_RULES_MAX, RuleOrigin};
use rayos_notify::{ReceiverConfig, ReceiverSecrets, check_receivers, load_receivers};
use serde::{Deserialize, Serialize};

const TOO_MANY: &str = "too many rules; see monitor rules and monitor remove";
/// In place of a rule, this removes the shipped rule or boot setting of the same name.
pub(super) const OFF: &str = "off";

#[derive(Serialize, Deserialize)]
pub(super) struct AlertConfig {
    pub rule: String,
}

impl Resource for AlertConfig {
    const KIND: Kind = Kind::named("alert").overridable();

    fn claims(&self) -> Vec<Claim> {
        let capacity = ALERT_RULES_MAX - shipped::rules().count();
        [Claim::new(
            "alert rules",
            capacity,
            usize::from(self.rule != OFF),
        )]
        .into()
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct SilenceConfig {
    /// A time such as `2026-01-31T23:59:59Z`.
    pub until: String,
}

impl Resource for SilenceConfig {
    const KIND: Kind = Kind::named("silence");
}

impl SilenceConfig {
    pub(super) fn end(&self) -> Option<WallTime> {
        parse_time(&self.until)
    }
}

pub(super) const CONTROLLER: Controller = Controller {
    kinds: &[Schema::of::<AlertConfig>(), Schema::of::<SilenceConfig>()],
    check,
    apply: |config, cx| cx.with(|monitor: &mut Monitor, cx| monitor.apply(config, cx)),
};

pub(super) const RECEIVER_CONTROLLER: Controller = Controller {
    kinds: &[
        Schema::of::<ReceiverConfig>(),
        Schema::of::<ReceiverSecrets>(),
    ],
    check: check_receivers,
    apply: |config, cx| {
        let mut errors = Vec::new();
        let receivers = load_receivers(config, &mut errors);
        cx.get_mut::<Monitor>().set_receivers(receivers);
        errors
    },
};

type Rules = Vec<(AlertRule, RuleOrigin)>;

fn shipped_rules() -> Rules {
    Vec::from_iter(shipped::rules().map(|it| (it, RuleOrigin::Shipped)))
}

/// Returns the rules that hold without any resource.
pub(super) fn boot_rules(cx: &KernelContext) -> Rules {
    let mut rules = shipped_rules();
    let lines = &cx.boot_view().config.alerts;
    for rule in lines.iter().filter_map(|it| AlertRule::parse(it).ok()) {
        rules.retain(|it| it.0.name != rule.name);
        rules.push((rule, RuleOrigin::Settings));
    }
    rules
}

/// Changes `rules` as the resources say, and returns the errors of those that it skips.
fn overlay(config: &Configuration, rules: &mut Rules) -> Vec<ResourceError> {
    rules.retain(|it| !config.contains::<AlertConfig>(&it.0.name));
    let mut errors = Vec::new();
    for (name, alert) in config.all::<AlertConfig>().filter(|it| it.1.rule != OFF) {
        let mut fail = |reason| errors.push(config.error::<AlertConfig>(name, reason).at("rule"));
        match AlertRule::parse(&format!("{name} {}", alert.rule)) {
            Ok(rule) if rule.name != *name => fail("the name of a rule is one word"),
            Ok(_) if rules.len() >= ALERT_RULES_MAX => fail(TOO_MANY),
            Ok(rule) => rules.push((rule, RuleOrigin::Added)),
            Err(reason) => fail(reason),
        }
    }
    errors
}

fn check(config: &Configuration) -> Result<(), ResourceError> {
    if let Some((name, _)) = config
        .all::<SilenceConfig>()
        .find(|it| it.1.end().is_none())
    {
        let usage = "expected a time such as \"2026-01-31T23:59:59Z\"";
        return Err(config.error::<SilenceConfig>(name, usage).at("until"));
    }
    let errors = overlay(config, &mut shipped_rules());
    errors.into_iter().next().map_or(Ok(()), Err)
}

impl Monitor {
    pub(super) fn apply(
        &mut self,
        config: &Configuration,
        cx: &KernelContext,
    ) -> Vec<ResourceError> {
        // The rules must not change in the middle of an evaluation.
        self.finish_evaluation(cx);
        let mut rules = boot_rules(cx);
        let errors = overlay(config, &mut rules);
        let active = self.watcher.rules().iter();
        let active = Vec::from_iter(active.map(|it| (it.rule.clone(), it.origin)));
        let mut notify = |event: &_, rule: &_| log_event(cx, &mut self.counters, event, rule);
        for (rule, _) in active.iter().filter(|it| !rules.contains(it)) {
            self.watcher.remove(&rule.name, &mut notify);
        }
        for (rule, origin) in rules.into_iter().filter(|it| !active.contains(it)) {
            let added = self.watcher.add(rule, origin, &mut notify);
            invariant!(added.is_ok(), "the default rules do not fit");
            self.is_checked = false;
        }
        let silences = config.all::<SilenceConfig>();
        self.silences = silences
            .filter_map(|(name, it)| Some((name.into(), it.end()?)))
            .collect();
        self.update_silences(cx);
        errors
    }
}
