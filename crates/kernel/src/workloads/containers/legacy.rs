//! Imports the images, secrets and containers of kernels without resources.
//!
//! They logged a text snapshot in parts; the newest complete snapshot wins. The log is never written again.

use super::Containers;
use super::images::{ImageResource, digest_of};
use super::resource::{ContainerResource, SavedRun};
use super::secrets::Secret;
use super::settings::ContainerSettings;
use crate::storage::Storage;
use crate::subsystem::{ConfigDisk, KernelContext};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::parse_hex;
use rayos_config::{Base64Bytes, Configuration};
use rayos_wal::LogArea;

pub(super) const LOG: LogArea = LogArea::small("containers", 26, 4);

#[derive(Default)]
pub(super) struct LegacyLog {
    /// The snapshot being replayed, and the number of parts read.
    reading: (Vec<u8>, u8),
    replayed: Option<String>,
    /// Saved together with the imported resources, so that removed ones do not come back.
    pub is_imported: bool,
}

impl LegacyLog {
    /// Replays a log record. Its first two bytes are the part number and the part count.
    fn replay(&mut self, record: &[u8]) {
        let [number, count, part @ ..] = record else {
            return;
        };
        if *number == 0 {
            self.reading = Default::default();
        }
        let (text, parts) = &mut self.reading;
        if number == parts {
            text.extend_from_slice(part);
            *parts += 1;
            if parts == count {
                self.replayed = String::from_utf8(core::mem::take(text)).ok();
            }
        }
    }
}

impl Containers {
    pub(super) fn import_legacy_log(&mut self, cx: &mut KernelContext) {
        let (now, legacy) = (cx.now(), &mut self.legacy);
        let log = cx
            .get_mut::<Storage>()
            .step_log(&LOG, now, &mut |_, record| legacy.replay(record));
        if log.is_some_and(|it| it.is_open())
            && cx.config.disk == ConfigDisk::Loaded
            && let Some(text) = legacy.replayed.take()
            && !core::mem::replace(&mut legacy.is_imported, true)
        {
            let mut runs = Vec::new();
            cx.import_config(|config| {
                runs.extend(text.split('\0').filter_map(|it| import_entry(it, config)))
            });
            // The controller reports any errors when it runs.
            self.follow(now, cx.config.current());
            self.table.restore_runs(&runs);
        }
    }
}

/// Adds an entry to `config`. For a container, it returns the state.
fn import_entry(entry: &str, config: &mut Configuration) -> Option<SavedRun> {
    match Vec::from_iter(entry.split('\n'))[..] {
        // The scheduler kept its programs under such names.
        ["image", name, ..] if name.starts_with("scheduled:") => {}
        ["image", name, digest, _] => config.put(
            name,
            &ImageResource {
                sha256: digest.into(),
                ..ImageResource::default()
            },
        ),
        [kind @ ("secret" | "sealed"), name, digits] => {
            let mut value = alloc::vec![0; digits.len() / 2];
            if digits.is_empty() || parse_hex(digits, &mut value).is_some() {
                config.put(
                    name,
                    &Secret {
                        value: Base64Bytes(value),
                        is_sealed: kind == "sealed",
                    },
                );
            }
        }
        [
            "container",
            state,
            exit_reason,
            image,
            digest,
            ref options @ ..,
        ] => {
            let mut settings = ContainerSettings::parse(image, options).ok()?;
            settings.digest = digest_of(digest)?;
            let resource =
                ContainerResource::new(&settings, matches!(state, "created" | "stopped"));
            config.put(&settings.name, &resource.ok()?);
            return Some([settings.name.as_str(), state, exit_reason].map(String::from));
        }
        _ => {}
    }
    None
}
