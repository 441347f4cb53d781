//! Settings that subsystems get back after a reboot: a list for each name.

use super::Around;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::Display;
use rayos_base::log::Level;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A list whose items change their form needs a new name; new variants at the end of an enum do not.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saved(pub BTreeMap<String, Vec<u8>>);

impl Saved {
    pub fn put<T: Serialize>(&mut self, name: &str, items: impl Iterator<Item = T>) {
        let items: Vec<_> = items.collect();
        match postcard::to_allocvec(&items) {
            Ok(bytes) if !items.is_empty() => self.0.insert(name.into(), bytes),
            _ => self.0.remove(name),
        };
    }

    /// Gives each item of a list to `add`; the log says what was not restored.
    pub fn restore<T: DeserializeOwned, E: Display>(
        &self,
        name: &str,
        around: &mut Around,
        mut add: impl FnMut(&mut Around, T) -> Result<(), E>,
    ) {
        let warn = |around: &Around, why: &dyn Display| {
            around.note(
                Level::Warn,
                "settings",
                format_args!("{name}: not restored: {why}"),
            );
        };
        let items = self
            .0
            .get(name)
            .map(|it| postcard::from_bytes::<Vec<T>>(it));
        let Ok(items) = items.transpose() else {
            return warn(around, &"saved by another version of RayOS");
        };
        for item in items.into_iter().flatten() {
            if let Err(why) = add(around, item) {
                warn(around, &why);
            }
        }
    }
}
