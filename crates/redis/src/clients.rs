//! State shared by a node's clients: subscriptions and blocked keys.
//!
//! This state is not replicated. Publishes and pushes are log entries, which every node applies, so each node notifies
//! its own clients.

use crate::acl::StoreUsers;
use crate::buffers::ClientBuffers;
use crate::entry::{BYTE_WORK, VISIT_WORK, WorkBudget};
use crate::script_gate::ScriptGate;
use crate::session::{AclDenial, ClientInfo, SlowLog};
use crate::stats::ServerStats;
use crate::waiters::Waiters;
use crate::{STORE_CLIENTS_BYTES, STORE_OUTPUT_BYTES_MAX, STORE_WORK_BASE, STORE_WORK_SLICE, glob};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use rayos_base::offenders::LoginThrottle;

/// The size up to which a client's command or reply is always buffered, however many clients there are.
pub(crate) const GUARANTEED_BYTES: usize = 1024;

/// Identifies a connection. Assigned by the server and never reused.
pub type ClientId = u64;

/// A notification for a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RedisClientEvent<'a> {
    Message {
        /// The pattern that matched, for a pattern subscription.
        pattern: Option<&'a [u8]>,
        channel: &'a [u8],
        payload: &'a [u8],
        is_sharded: bool,
    },
    /// The client has missed a message, for lack of memory or time, and must be disconnected.
    Overflow,
    /// A key that the client is blocked on has changed.
    Ready,
    /// Another client has sent `CLIENT KILL`.
    Killed,
    /// Another client has sent `SCRIPT KILL` while this one's script was waiting for its turn.
    ScriptKilled,
    /// Another client has sent `CLIENT UNBLOCK`.
    Unblocked { is_error: bool },
}

impl RedisClientEvent<'_> {
    /// Approximate size in the client's output buffer.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Message {
                pattern,
                channel,
                payload,
                ..
            } => 64 + pattern.map_or(0, <[u8]>::len) + channel.len() + payload.len(),
            _ => 0,
        }
    }
}

counters! {
    /// Counters for this node's clients.
    #[derive(Copy)]
    pub struct Counters: "store" {
        /// Client connections accepted by the store.
        connections,
        /// Commands that were executed for the clients of this node.
        commands,
        /// Commands that were answered with an error.
        refused,
        /// Connections closed because the client sent invalid input or read its replies too slowly.
        dropped,
    }
}

/// How much of its data a node has loaded.
#[derive(Clone, Copy, Default, Debug)]
pub struct LoadProgress {
    pub loaded_bytes: u64,
    pub total_bytes: u64,
    /// Whether commands get `LOADING` at once, instead of waiting.
    pub refuses_commands: bool,
}

impl LoadProgress {
    pub fn percent(&self) -> u64 {
        100 * self.loaded_bytes / self.total_bytes.max(1)
    }
}

pub struct RedisClients {
    pub channels: Subscribers,
    pub patterns: Subscribers,
    pub shard_channels: Subscribers,
    pub(crate) waiters: Waiters,
    /// The channel and the payload of each message to deliver, and whether it is for a shard channel.
    messages: Vec<([Box<[u8]>; 2], bool)>,
    message_bytes: usize,
    /// Subscribers that have missed a message.
    overflowed: BTreeSet<ClientId>,
    /// The most work that matching one pattern may take while the current entry is applied. The entry's first `PUBLISH`
    /// sets this limit.
    pattern_work_max: Option<usize>,
    /// Units of work that the store has done on this node.
    pub work: usize,
    /// Whether a long script may pause its entry, because the caller knows `StoreState::resume`.
    pub pauses_scripts: bool,
    pub script_gate: ScriptGate,
    /// Addresses that have sent wrong passwords.
    pub offenders: LoginThrottle,
    /// The named users. After a change, call `maybe_revoke` on every session.
    pub users: Arc<StoreUsers>,
    /// Whether only named users can log in.
    pub is_default_user_disabled: bool,
    /// Set while the node loads its data.
    pub loading: Option<LoadProgress>,
    /// The connections that clients can list and kill.
    pub connections: BTreeMap<ClientId, Box<ClientInfo>>,
    /// Events from one session to another. If a session's step leaves any, call `deliver_events`.
    pub signals: Vec<(ClientId, RedisClientEvent<'static>)>,
    pub(crate) stats: ServerStats,
    pub(crate) slow_log: SlowLog,
    /// The newest comes first.
    pub(crate) denials: VecDeque<AclDenial>,
    pub counters: Counters,
    pub buffers: ClientBuffers,
}

impl Default for RedisClients {
    fn default() -> Self {
        Self::new(STORE_CLIENTS_BYTES)
    }
}

impl RedisClients {
    pub fn new(buffer_bytes: usize) -> Self {
        Self {
            channels: Subscribers::default(),
            patterns: Subscribers::default(),
            shard_channels: Subscribers::default(),
            waiters: Waiters::default(),
            messages: Vec::new(),
            message_bytes: 0,
            overflowed: BTreeSet::new(),
            pattern_work_max: None,
            work: 0,
            pauses_scripts: false,
            script_gate: ScriptGate::default(),
            offenders: LoginThrottle::default(),
            users: Arc::default(),
            is_default_user_disabled: false,
            loading: None,
            connections: BTreeMap::new(),
            signals: Vec::new(),
            stats: ServerStats::default(),
            slow_log: SlowLog::default(),
            denials: VecDeque::new(),
            counters: Counters::default(),
            buffers: ClientBuffers::new(buffer_bytes),
        }
    }

    /// Returns the maximum size of the replies to one entry.
    ///
    /// A write cannot be executed again to reproduce its reply, so these replies may use a reserve above the capacity.
    pub(crate) fn write_reply_bytes_max(&self) -> usize {
        let limit = self.buffers.capacity_bytes + self.buffers.capacity_bytes / 4;
        limit
            .saturating_sub(self.buffers.used_bytes())
            .max(GUARANTEED_BYTES)
    }

    /// Returns the value that `work` will have after one more work slice. The caller must yield when `work` reaches it.
    pub const fn work_slice_end(&self) -> usize {
        self.work + STORE_WORK_SLICE
    }

    /// Delivers the events since the last call. Call it after every entry, before the next one.
    pub fn deliver_events(&mut self, notify: &mut dyn FnMut(ClientId, RedisClientEvent<'_>)) {
        for client in self.waiters.take_woken() {
            notify(client, RedisClientEvent::Ready);
        }
        self.message_bytes = 0;
        for (client, event) in self.signals.drain(..) {
            notify(client, event);
        }

        let mut delivered = BTreeMap::<ClientId, usize>::new();
        // `publish` has already charged for matching the remaining patterns.
        let unlimited = WorkBudget::new(usize::MAX);
        for ([channel, payload], is_sharded) in &core::mem::take(&mut self.messages) {
            let channels = if *is_sharded {
                &mut self.shard_channels
            } else {
                &mut self.channels
            };
            let direct = channels.0.get_mut(channel).map(|topic| (None, topic));
            let patterns = self.patterns.0.iter_mut().take_while(|_| !is_sharded);
            let matching = patterns
                .filter(|(pattern, _)| glob::is_match(pattern, channel, &unlimited) == Ok(true))
                .map(|(pattern, topic)| (Some(&**pattern), topic));

            for (pattern, topic) in direct.into_iter().chain(matching) {
                let event = RedisClientEvent::Message {
                    pattern,
                    channel,
                    payload,
                    is_sharded: *is_sharded,
                };
                // The work here is bounded: each delivery either uses up some of the clients' memory or removes a
                // subscriber.
                topic.clients.retain(|&client| {
                    let bytes = delivered.entry(client).or_default();
                    *bytes += event.size_bytes();
                    let account = self.connections.get(&client).and_then(|info| info.account);
                    let fits = *bytes <= 2 * STORE_OUTPUT_BYTES_MAX
                        && event.size_bytes() <= self.buffers.room_bytes(account);
                    if fits {
                        self.buffers.record(account, 0, event.size_bytes());
                        self.work += BYTE_WORK * event.size_bytes();
                        notify(client, event);
                    } else {
                        self.overflowed.insert(client);
                    }
                    fits
                });
            }
        }

        for client in core::mem::take(&mut self.overflowed) {
            self.counters.dropped += 1;
            notify(client, RedisClientEvent::Overflow);
        }

        if self.pattern_work_max.take().is_some() {
            for topic in self.patterns.0.values_mut() {
                topic.work = 0;
            }
        }
    }

    /// Queues a message. Returns the number of receivers on this node.
    ///
    /// Subscriptions differ between nodes, so they must not make the command fail. Instead, all patterns get an equal
    /// share of work for each entry. If a pattern exceeds its share, its subscribers are disconnected.
    pub(crate) fn publish(&mut self, channel: &[u8], payload: &[u8]) -> usize {
        let share = STORE_WORK_BASE / self.patterns.0.len().max(1);
        let work_max = *self.pattern_work_max.get_or_insert(share);
        let mut receivers = self.channels.count(channel);

        // A script or an eviction can publish far more than its entry holds.
        let is_full = self.message_bytes > self.buffers.capacity_bytes;
        if is_full && let Some(topic) = self.channels.0.remove(channel) {
            self.overflowed.extend(topic.clients);
        }

        self.patterns.0.retain(|pattern, topic| {
            let budget = WorkBudget::new(work_max - topic.work);
            budget.record(VISIT_WORK);
            let result = glob::is_match(pattern, channel, &budget);
            topic.work += budget.spent();
            self.work += budget.spent();
            match result {
                Ok(true) if !is_full => receivers += topic.clients.len(),
                Ok(false) => {}
                _ => {
                    self.overflowed.extend(&topic.clients);
                    return false;
                }
            }
            true
        });

        if receivers > 0 && !is_full {
            self.message_bytes += 64 + channel.len() + payload.len();
            self.messages
                .push(([channel.into(), payload.into()], false));
        }
        receivers
    }

    /// Like `publish`, for a shard channel. Patterns do not match those.
    pub(crate) fn publish_sharded(&mut self, channel: &[u8], payload: &[u8]) -> usize {
        let receivers = self.shard_channels.count(channel);
        if self.message_bytes > self.buffers.capacity_bytes
            && let Some(topic) = self.shard_channels.0.remove(channel)
        {
            self.overflowed.extend(topic.clients);
        } else if receivers > 0 {
            self.message_bytes += 64 + channel.len() + payload.len();
            self.messages.push(([channel.into(), payload.into()], true));
        }
        receivers
    }

    pub(crate) const fn blocked(&self) -> usize {
        self.waiters.count
    }
}

/// Subscribers by channel or pattern.
#[derive(Default)]
pub struct Subscribers(BTreeMap<Box<[u8]>, Topic>);

#[derive(Default)]
struct Topic {
    clients: BTreeSet<ClientId>,
    /// Work spent on matching this pattern during the current entry.
    work: usize,
}

impl Subscribers {
    pub(crate) fn add(&mut self, name: &[u8], client: ClientId) {
        self.0
            .entry(name.into())
            .or_default()
            .clients
            .insert(client);
    }

    pub(crate) fn remove(&mut self, name: &[u8], client: ClientId) {
        if let Some(Topic { clients, .. }) = self.0.get_mut(name) {
            clients.remove(&client);
            if clients.is_empty() {
                self.0.remove(name);
            }
        }
    }

    pub fn count(&self, name: &[u8]) -> usize {
        self.0.get(name).map_or(0, |topic| topic.clients.len())
    }

    pub fn topic_names(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.0.keys().map(|name| &**name)
    }
}
