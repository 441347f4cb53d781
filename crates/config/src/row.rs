//! The stored form of one resource, with the values that were decoded from it.
//!
//! One change of the configuration reads every service and image many times: for its checks, for its author's shares,
//! and in the controllers. Drafts and later revisions share the rows that did not change, so a row is decoded once.

use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::any::Any;
use core::cell::RefCell;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A resource as JSON with sorted keys. It never changes, and cloning is cheap.
#[derive(Clone)]
pub struct Row(Rc<RowContent>);

struct RowContent {
    json: String,
    /// At most one value of each type.
    cache: RefCell<Vec<Rc<dyn Any>>>,
}

impl Row {
    pub(crate) fn new(json: String) -> Self {
        let cache = RefCell::default();
        Self(Rc::new(RowContent { json, cache }))
    }

    pub fn json(&self) -> &str {
        &self.0.json
    }

    /// Returns the result of `decode`, which runs only until it has succeeded once for this row and type.
    ///
    /// The result must depend only on the JSON and on the resource's key.
    pub fn cached<T: 'static>(&self, decode: impl FnOnce(&str) -> Option<T>) -> Option<Rc<T>> {
        for value in self.0.cache.borrow().iter() {
            if let Ok(known) = value.clone().downcast() {
                return Some(known);
            }
        }

        let value = Rc::new(decode(self.json())?);
        self.0.cache.borrow_mut().push(value.clone());
        Some(value)
    }
}

impl PartialEq for Row {
    fn eq(&self, other: &Self) -> bool {
        Rc::ptr_eq(&self.0, &other.0) || self.json() == other.json()
    }
}

impl Eq for Row {}

impl Serialize for Row {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.json())
    }
}

impl<'de> Deserialize<'de> for Row {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(Self::new)
    }
}
