//! Which keys have changed, for those of this node who watch.
//!
//! It is no part of the replicated data.

use super::StoreState;
use super::value::Item;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;

/// Is told of a key and its new value, if it has one, or of all keys (`None`).
type ChangeVisitor<'a> = dyn FnMut(Option<&[u8]>, Option<&Item>) + 'a;

/// What has changed in a database since somebody looked.
#[derive(Default)]
pub struct ChangedKeys {
    /// Keys with their versions before, 0 for none.
    pub keys: BTreeMap<Box<[u8]>, u64>,
    /// All keys were deleted or replaced.
    pub is_cleared: bool,
}

impl StoreState {
    /// Notes what changes in the first database from now on, or does not any more.
    pub fn track_changes(&mut self, is_enabled: bool) {
        let changed = &mut self.databases[0].changed_keys;
        if changed.is_some() != is_enabled {
            *changed = is_enabled.then(ChangedKeys::default);
        }
    }

    /// Tells what has changed since the last call.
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
