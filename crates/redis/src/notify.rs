//! Keyspace notifications.

use crate::state::WriteContext;

/// A class of events in `notify-keyspace-events`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EventClass {
    Generic,
    String,
    List,
    Set,
    Hash,
    Sorted,
    Stream,
}

impl WriteContext<'_> {
    /// Publishes `event` for `key`, if its class is enabled.
    pub(crate) fn notify(&mut self, _class: EventClass, _event: &str, _key: &[u8]) {}
}
