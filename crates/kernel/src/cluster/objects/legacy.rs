//! Imports the access keys that older kernels kept in the catalog.
//!
//! The records stay, because those kernels use them until they are upgraded.

use super::commands::catalog_of;
use crate::cluster::kv::{self, TableUpdate};
use crate::security::accounts::S3KeysImported;
use crate::security::users::S3Key;
use crate::subsystem::{CONFIGURE_TIMEOUT, ConfigChange, Failure, KernelContext};
use alloc::string::String;
use rayos_base::log::Level;
use rayos_base::oneshot::Receiver;
use rayos_config::Configuration;
use rayos_objects::CATALOG_TABLE;
use rayos_objects::catalog::{decode, records_with_prefix};

#[derive(Default)]
pub(super) struct KeyImport {
    task: Option<Receiver<Result<(), Failure>>>,
    has_failed: bool,
    is_done: bool,
}

impl KeyImport {
    /// Returns whether S3 can start. It waits for the first attempt, because clients do not retry a refused key.
    pub(super) fn step(&mut self, cx: &mut KernelContext) -> bool {
        if self.is_done || cx.config.current().contains::<S3KeysImported>("") {
            return true;
        }
        let task = self.task.get_or_insert_with(|| {
            cx.start_task(CONFIGURE_TIMEOUT, async |mut task| {
                // A catalog that is out of date may hold revoked keys.
                kv::update(&mut task, TableUpdate::new(CATALOG_TABLE)).await?;
                Ok(ConfigChange::by_kernel("import")
                    .commit(&mut task, &mut import_keys)
                    .await?)
            })
        });
        if let Some(result) = task.try_recv() {
            (self.task, self.is_done) = (None, matches!(result, Ok(Ok(()))));
            if let (Ok(Err(why)), false) = (result, self.has_failed) {
                let text = format_args!("cannot look for S3 keys to import yet: {}", why.text);
                cx.write_log(Level::Warn, "diststore", text);
            }
            self.has_failed = !self.is_done;
        }
        self.is_done || self.has_failed
    }
}

pub(super) fn import_keys(
    config: &mut Configuration,
    cx: &KernelContext,
) -> Result<String, Failure> {
    if !config.contains::<S3KeysImported>("") {
        for (name, record) in records_with_prefix(catalog_of(cx)?, "k/") {
            let secret = decode(record)?.0;
            config.put(name, &S3Key { secret, user: None });
            config.put("", &S3KeysImported {});
        }
    }
    Ok(String::new())
}
