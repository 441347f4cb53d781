//! Subsystem settings that persist across reboots, as named lists.

use super::KernelContext;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Display;
use rayos_base::log::Level;
use rayos_base::sorted::SortedMap;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Serialised lists of settings, keyed by name.
///
/// A list needs a new name if the format of its items changes. Appending a variant to an enum does not count as a
/// change.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedSettings(pub SortedMap<String, Vec<u8>>);

impl SavedSettings {
    pub fn put_list<T: Serialize>(&mut self, name: &str, items: impl Iterator<Item = T>) {
        let items: Vec<_> = items.collect();
        match postcard::to_vec(&items) {
            Ok(bytes) if !items.is_empty() => self.0.insert(name.into(), bytes),
            _ => self.0.remove(name),
        };
    }

    /// Returns the items of a list, or nothing if it is absent or has another format.
    pub fn list<T: DeserializeOwned>(&self, name: &str) -> Vec<T> {
        self.0
            .get(name)
            .and_then(|it| postcard::from_bytes(it).ok())
            .unwrap_or_default()
    }

    /// Passes each item of a list to `add`, and logs any that cannot be restored.
    pub fn restore<T: DeserializeOwned, E: Display>(
        &self,
        name: &str,
        cx: &mut KernelContext,
        mut add: impl FnMut(&mut KernelContext, T) -> Result<(), E>,
    ) {
        let warn = |cx: &KernelContext, reason: &dyn Display| {
            cx.write_log(
                Level::Warn,
                "settings",
                format_args!("{name}: not restored: {reason}"),
            );
        };
        let items = self
            .0
            .get(name)
            .map(|it| postcard::from_bytes::<Vec<T>>(it));
        let Ok(items) = items.transpose() else {
            return warn(cx, &"saved by another version of RayOS");
        };
        for item in items.into_iter().flatten() {
            if let Err(reason) = add(cx, item) {
                warn(cx, &reason);
            }
        }
    }
}
