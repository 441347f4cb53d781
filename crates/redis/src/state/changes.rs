//! Tracks changed keys for this node's watchers.
//!
//! This state is not replicated.

use super::StoreState;
use super::value::Item;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;

/// Called with a changed key and its new value, if any. A key of `None` means all keys.
type ChangeVisitor<'a> = dyn FnMut(Option<&[u8]>, Option<&Item>) + 'a;

/// The changes to a database since the last `drain_changes`.
#[derive(Default)]
pub(crate) struct ChangedKeys {
    /// Each key's previous version; 0 if it was absent.
    pub keys: BTreeMap<Box<[u8]>, u64>,
    /// All keys were deleted or replaced.
    pub is_cleared: bool,
}

impl StoreState {
    /// Turns change tracking for database 0 on or off.
    pub fn track_changes(&mut self, is_enabled: bool) {
        let changed = &mut self.databases[0].changed_keys;
        if changed.is_some() != is_enabled {
            *changed = is_enabled.then(ChangedKeys::default);
        }
    }

    /// Reports the changes since the last call.
    pub fn drain_changes(&mut self, visit: &mut ChangeVisitor<'_>) {
        let keys = &mut self.databases[0];
        let Some(changed) = keys.changed_keys.as_mut().map(core::mem::take) else {
            return;
        };
        if changed.is_cleared {
            visit(None, None);
        }
        for (key, version) in &changed.keys {
            let item = keys.items().get(key);
            if item.map_or(0, |item| item.version) != *version {
                visit(Some(key), item);
            }
        }
    }
}
