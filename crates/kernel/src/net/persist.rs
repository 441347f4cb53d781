//! Saves and restores firewall rules across reboots.

use super::stack::Stack;
use crate::subsystem::{KernelContext, SavedSettings};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_firewall::parser::parse_rule;

const LIST: &str = "firewall";

impl Stack {
    /// Returns the name under which an interface is saved. Its index is not used, because that may change after a
    /// reboot.
    pub(super) fn saved_name(&self, interface: usize) -> Option<String> {
        Some(self.interfaces.get(interface)?.name.to_string())
    }

    pub(super) fn save_rules(&self, saved: &mut SavedSettings) {
        let rules = self.firewall.rules().iter().map(|it| it.rule);
        saved.put_list(
            LIST,
            rules.map(|rule| {
                (
                    rule.to_string(),
                    rule.interface.and_then(|it| self.saved_name(it)),
                )
            }),
        );
    }

    /// Restores the saved firewall rules. They go before any rules that were added while the disk was being read.
    pub(super) fn restore_rules(&mut self, cx: &mut KernelContext, saved: &SavedSettings) {
        let mut count = 0;
        saved.restore(
            LIST,
            cx,
            |_, (text, interface): (String, Option<String>)| {
                let arguments: Vec<_> = text.split(' ').collect();
                let mut rule = parse_rule(&arguments)
                    .map_err(|error| format!("{text}: {error}"))?
                    .rule;
                if let Some(name) = interface {
                    let found = self.interfaces.find(&name);
                    rule.interface =
                        Some(found.ok_or_else(|| format!("{text}: {name} is missing"))?);
                }
                let firewall = &mut self.firewall;
                if firewall
                    .rules()
                    .iter()
                    .skip(count)
                    .all(|it| it.rule != rule)
                {
                    firewall
                        .add_rule(rule, Some(count + 1))
                        .map_err(|_| format!("{text}: too many rules"))?;
                    count += 1;
                }
                Ok::<_, String>(())
            },
        );
    }
}
