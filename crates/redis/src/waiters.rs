//! The blocked clients of a node, by key and in arrival order.
//!
//! A client keeps its place until its command ends, and then wakes the next. So a wake-up is not lost if the client
//! fails, disconnects, or is served from another key.

use crate::STORE_DATABASES;
use crate::clients::ClientId;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

/// How many consumers of a group are woken for the entries that one has left. Each may cost a log entry.
const GROUP_FAN_OUT: usize = 16;

/// What a client waits for. Each interest in a key has its own queue.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Interest {
    /// An element of a value of this type.
    Element(&'static str),
    /// A stream's entries for this consumer group.
    Group(Arc<[u8]>),
    /// A stream's entries, which every reader gets.
    Entries,
}

type Queues = Vec<(Interest, VecDeque<ClientId>)>;

#[derive(Default)]
pub(crate) struct Waiters {
    databases: [BTreeMap<Box<[u8]>, Queues>; STORE_DATABASES],
    /// The keys that have changed, and how many clients of each queue to wake.
    changed: BTreeMap<(u8, Box<[u8]>), usize>,
    is_all_changed: bool,
    successors: Vec<ClientId>,
    /// The number of blocked clients.
    pub count: usize,
}

impl Waiters {
    pub(crate) fn add(
        &mut self,
        client: ClientId,
        database: u8,
        keys: &[Box<[u8]>],
        interest: &Interest,
    ) {
        self.count += 1;
        for key in keys {
            let queues = self.databases[usize::from(database)].entry(key.clone());
            let queues = queues.or_insert_with(|| Vec::with_capacity(1));
            match queues.iter_mut().find(|it| it.0 == *interest) {
                Some((_, queue)) if queue.back() == Some(&client) => {}
                Some((_, queue)) => queue.push_back(client),
                None => queues.push((interest.clone(), [client].into())),
            }
        }
    }

    pub(crate) fn remove(&mut self, client: ClientId, database: u8, keys: &[Box<[u8]>]) {
        self.count -= 1;
        let database = &mut self.databases[usize::from(database)];
        for key in keys {
            let Some(queues) = database.get_mut(key) else {
                continue;
            };
            queues.retain_mut(|(interest, queue)| {
                if let Some(at) = queue.iter().position(|it| *it == client) {
                    queue.remove(at);
                    self.successors.extend(queue.iter().take(match interest {
                        Interest::Element(_) => 1,
                        Interest::Group(_) => GROUP_FAN_OUT,
                        Interest::Entries => 0,
                    }));
                }
                !queue.is_empty()
            });
            if queues.is_empty() {
                database.remove(key);
            }
        }
    }

    fn queues(&self, database: u8, key: &[u8]) -> &[(Interest, VecDeque<ClientId>)] {
        let keys = self.databases.get(usize::from(database));
        keys.and_then(|it| it.get(key)).map_or(&[], |it| it)
    }

    pub(crate) fn interests(&self, database: u8, key: &[u8]) -> impl Iterator<Item = &Interest> {
        self.queues(database, key).iter().map(|it| &it.0)
    }

    /// Notes that `key` has changed. `elements` is called only if a client waits for it.
    pub(crate) fn wake(&mut self, database: u8, key: &[u8], elements: impl FnOnce() -> usize) {
        if !self.queues(database, key).is_empty() {
            self.changed.insert((database, key.into()), elements());
        }
    }

    pub(crate) const fn wake_all(&mut self) {
        self.is_all_changed = true;
    }

    /// Takes the clients that should look at their keys.
    pub(crate) fn take_woken(&mut self) -> Vec<ClientId> {
        let mut woken = core::mem::take(&mut self.successors);
        while let Some(((database, key), elements)) = self.changed.pop_first() {
            for (interest, queue) in self.queues(database, &key) {
                woken.extend(queue.iter().take(match interest {
                    Interest::Element(_) => elements,
                    Interest::Group(_) => 1,
                    Interest::Entries => queue.len(),
                }));
            }
        }
        if core::mem::take(&mut self.is_all_changed) {
            let queues = self.databases.iter().flat_map(BTreeMap::values).flatten();
            woken.extend(queues.flat_map(|it| &it.1));
        }
        woken
    }
}
