//! Imports the rules and the webhook that older kernels kept in a log.

use super::commands::WebhookConfig;
use super::resources::{AlertConfig, OFF};
use crate::storage::Storage;
use crate::subsystem::{ConfigDisk, KernelContext};
use alloc::string::String;
use rayos_config::Configuration;
use rayos_wal::LogArea;

pub(super) const LOG: LogArea = LogArea::small("alerts", 25, 1);
/// The saved list that holds `is_imported`. It is written together with the imported resources.
pub(super) const IMPORTED_LIST: &str = "alerts imported";

#[derive(Default)]
pub(super) struct LegacyAlerts {
    /// The newest record, which holds all changes, one per line.
    record: Option<String>,
    pub is_imported: bool,
}

impl LegacyAlerts {
    pub(super) fn step(&mut self, cx: &mut KernelContext) {
        let (now, storage) = (cx.now(), cx.get_mut::<Storage>());
        let log = storage.step_log(&LOG, now, &mut |_, record| {
            self.record = core::str::from_utf8(record).ok().map(String::from);
        });
        if log.is_some_and(|it| it.is_open())
            && cx.config.disk == ConfigDisk::Loaded
            && let Some(record) = self.record.take()
            && !core::mem::replace(&mut self.is_imported, true)
        {
            cx.import_config(|config| record.lines().for_each(|line| import(line, config)));
            cx.is_unsaved = true;
        }
    }
}

fn import(line: &str, config: &mut Configuration) {
    match line.split_once(' ') {
        Some(("webhook", url)) => {
            config.update("", |it: &mut WebhookConfig| it.url = Some(url.into()))
        }
        Some(("add" | "remove", rest)) => {
            let (name, rule) = rest.split_once(' ').unwrap_or((rest, OFF));
            config.put(name, &AlertConfig { rule: rule.into() });
        }
        _ => {}
    }
}
