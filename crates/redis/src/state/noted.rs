//! Which keys have changed, for those of this node who watch.
//!
//! It is no part of the replicated data.

use super::State;
use super::value::Item;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;

/// Is told of a key and its new value, if it has one, or of all keys (`None`).
type Tell<'a> = dyn FnMut(Option<&[u8]>, Option<&Item>) + 'a;

/// What has changed in a database since somebody looked.
#[derive(Default)]
pub struct Noted {
    /// Keys with their versions before, 0 for none.
    pub keys: BTreeMap<Box<[u8]>, u64>,
    /// All keys were deleted or replaced.
    pub is_cleared: bool,
}

impl State {
    /// Notes what changes in the first database from now on, or does not any more.
    pub fn note_changes(&mut self, is_wanted: bool) {
        let noted = &mut self.databases[0].noted;
        if noted.is_some() != is_wanted {
            *noted = is_wanted.then(Noted::default);
        }
    }

    /// Tells what has changed since the last call.
    pub fn tell_changes(&mut self, tell: &mut Tell<'_>) {
        let keys = &mut self.databases[0];
        let Some(noted) = keys.noted.as_mut().map(core::mem::take) else {
            return;
        };
        if noted.is_cleared {
            tell(None, None);
        }
        for (key, version) in &noted.keys {
            let item = keys.items().get(key);
            if item.map_or(0, |item| item.version) != *version {
                tell(Some(key), item);
            }
        }
    }
}
