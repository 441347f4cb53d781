//! Reads the machines and zones that kernels without resources have saved.

use super::resources::{VmConfig, ZoneConfig, edit_rules};
use crate::subsystem::SavedSettings;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_config::Configuration;
use serde::Deserialize;

const LIST: &str = "machines";

#[derive(Deserialize)]
enum SavedItem {
    /// A name and a parent.
    Zone(String, String),
    /// A name, the options, and whether the machine is on.
    Machine(String, Vec<String>, bool),
    /// An owner and its rules.
    Rules(String, Vec<String>),
}

pub(super) fn import(saved: &SavedSettings, config: &mut Configuration) {
    for item in saved.list(LIST) {
        match item {
            SavedItem::Zone(name, parent) => config.put(&name, &ZoneConfig::new(&parent)),
            SavedItem::Machine(name, words, _) => {
                if let Ok(vm) = VmConfig::new(&words, Vec::new()) {
                    config.put(&name, &vm);
                }
            }
            // The rules of the scheduler's machines were saved, but never restored.
            SavedItem::Rules(of, lines) => _ = edit_rules(config, &of, |rules| *rules = lines),
        }
    }
}

pub(super) fn machines_on(saved: &SavedSettings) -> Vec<String> {
    Vec::from_iter(saved.list(LIST).into_iter().filter_map(|it| match it {
        SavedItem::Machine(name, _, true) => Some(name),
        _ => None,
    }))
}
