//! Tells subscribers about changes to keys (`notify-keyspace-events`).
//!
//! Every replica notifies its own subscribers while it applies an entry. That never affects the entry's result.

use crate::clients::RedisClients;
use crate::state::WriteContext;
use alloc::format;
use alloc::string::String;
use serde::{Deserialize, Serialize};

/// A class of events. Its value is its letter in `notify-keyspace-events`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(crate) enum EventClass {
    Generic = b'g',
    String = b'$',
    List = b'l',
    Set = b's',
    Hash = b'h',
    Sorted = b'z',
    Expired = b'x',
    Evicted = b'e',
    Stream = b't',
    New = b'n',
}

const LETTERS: &str = "g$lshzxetdnKEm";
/// The letter `A` stands for this many of the first `LETTERS`.
const ALL_COUNT: usize = 10;
const KEYSPACE: &str = "__keyspace@";
const KEYEVENT: &str = "__keyevent@";

/// The value of `notify-keyspace-events`: a bit for each of the `LETTERS`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct EventFlags(u16);

impl EventFlags {
    fn bits(letter: u8) -> Option<u16> {
        match letter {
            b'A' => Some((1 << ALL_COUNT) - 1),
            _ => Some(1 << LETTERS.bytes().position(|it| it == letter)?),
        }
    }

    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        text.iter()
            .try_fold(0, |all, it| Some(all | Self::bits(*it)?))
            .map(Self)
    }

    pub(crate) fn letters(self) -> String {
        let letters: String = LETTERS.chars().filter(|it| self.has(*it as u8)).collect();
        letters.replace(&LETTERS[..ALL_COUNT], "A")
    }

    fn has(self, letter: u8) -> bool {
        self.0 != 0 && Self::bits(letter).is_some_and(|bit| self.0 & bit != 0)
    }

    pub(crate) fn publish(
        self,
        clients: &mut RedisClients,
        class: EventClass,
        event: &str,
        database: u8,
        key: &[u8],
    ) {
        if !self.has(class as u8) {
            return;
        }
        if self.has(b'K') {
            let channel = [format!("{KEYSPACE}{database}__:").as_bytes(), key].concat();
            clients.publish(&channel, event.as_bytes());
        }
        if self.has(b'E') {
            clients.publish(format!("{KEYEVENT}{database}__:{event}").as_bytes(), key);
        }
    }
}

/// If channels that start with `start` can carry notifications, returns what all their keys start with.
pub(crate) fn notified_prefix(start: &[u8]) -> Option<&[u8]> {
    let overlaps = |prefix: &str| prefix.bytes().zip(start).all(|(a, b)| a == *b);
    if overlaps(KEYSPACE) {
        Some(start.splitn(2, |it| *it == b':').nth(1).unwrap_or_default())
    } else {
        overlaps(KEYEVENT).then_some(b"")
    }
}

impl WriteContext<'_> {
    /// Publishes `event` for `key`, if its class is enabled. `del` follows if a collection has lost its last element.
    pub(crate) fn notify(&mut self, class: EventClass, event: &str, key: &[u8]) {
        use EventClass::{Generic, Hash, List, Set, Sorted};
        let events = self.config().events;
        events.publish(self.clients, class, event, self.database, key);
        if matches!(class, Hash | List | Set | Sorted)
            && events.has(Generic as u8)
            && !self.contains(key)
        {
            events.publish(self.clients, Generic, "del", self.database, key);
        }
    }
}
