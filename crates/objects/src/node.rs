//! One node's part of the storage: its state, and the tasks that work on it.
//!
//! `Engine` is a state machine without clock or devices. Its protocols have many steps, so they are `async` functions.
//! They wait for conditions of the state, and all are polled, oldest first, when something has happened.
//! Invariant: a task is never cancelled, except with the whole engine.

use crate::catalog::{self, Catalog, MAP, Swap};
use crate::error::{Outcome, StoreError};
use crate::map::{Map, Member, ShardSet};
use crate::peer::{Heartbeat, Message, Peer, Refusal};
use crate::{Counters, DISTSTORE_SERVED_MAX, DISTSTORE_SHARDS};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::rc::{Rc, Weak};
use alloc::string::String;
use alloc::vec::Vec;
use core::cell::{RefCell, RefMut};
use core::future::poll_fn;
use core::mem::take;
use core::ops::Range;
use core::pin::Pin;
use core::task::{Context, Poll, Waker};
use rayos_base::oneshot::{Answer, Reply, question};
use rayos_base::time::{Duration, Instant};

/// How long a user's request is repeated.
pub const PATIENCE: Duration = Duration::from_secs(30);
/// A node that was away for so long may have writes that nobody else has.
const LONG_ABSENCE: Duration = Duration::from_secs(10);
const PASSES_MAX: usize = 16;

type Task = Pin<Box<dyn Future<Output = ()>>>;
type Lookup = Box<dyn FnOnce(&Catalog)>;
pub type DiskReply = Reply<Result<Vec<u8>, Refusal>>;

/// For the node's own volume.
pub struct DiskRequest {
    pub disk: u32,
    pub blocks: Range<u64>,
    pub operation: DiskOperation,
}

pub enum DiskOperation {
    Read,
    /// Answered when it is durable.
    Write(Vec<u8>),
    Discard,
}

/// Counts its holders.
#[derive(Default)]
pub struct Slots(Rc<()>);

impl Slots {
    pub fn used(&self) -> usize {
        Rc::strong_count(&self.0) - 1
    }

    pub fn take(&self, most: usize) -> Option<Rc<()>> {
        (self.used() < most).then(|| self.0.clone())
    }
}

#[derive(Default)]
pub struct State {
    // What the kernel sets.
    pub now: Instant,
    pub wall_secs: u64,
    pub is_leader: bool,
    pub has_memory: bool,
    /// A task may be able to go on.
    pub has_news: bool,
    // What the kernel carries out.
    pub disk_requests: VecDeque<(DiskRequest, DiskReply)>,
    pub swaps: Vec<(Swap, Reply<Outcome<bool>>)>,
    pub peers: BTreeMap<u8, Peer>,
    // As a replica.
    pub own: Heartbeat,
    /// The highest epoch that it has seen; unknown after a boot until the catalog was refreshed.
    pub fence: Option<u64>,
    pub locks: Vec<(Range<u64>, Weak<()>)>,
    /// Chunks, and when they may be repaired.
    pub damaged: BTreeMap<u64, Instant>,
    /// Shards that were compared without one of their replicas.
    pub partly_compared: ShardSet,
    pub served: Slots,
    // For its users.
    pub reads: Slots,
    pub writes: Slots,
    pub allocations: Slots,
    pub used_at: Instant,
    /// Volume and number of writes that were answered before a majority had them.
    pub unsettled: Vec<(u64, u64)>,
    /// Volumes of which such a write has failed.
    pub failed_volumes: BTreeSet<u64>,
    /// The catalog's records of data that is still being written.
    pub drafts: Vec<Weak<String>>,
    pub lookups: Vec<Lookup>,
    pub catalog_version: u64,
    pub counters: Counters,
    serial: u64,
    spawned: Vec<Task>,
    wake_at: Instant,
}

impl State {
    pub const fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    /// A number that other nodes and boots do not use.
    pub const fn unique(&mut self) -> u64 {
        self.own.boot.wrapping_add(self.next_serial())
    }

    pub fn peer(&mut self, node: u8) -> &mut Peer {
        self.peers
            .entry(node)
            .or_insert_with(|| Peer::new(self.now))
    }

    pub fn send(&mut self, node: u8, message: Message) -> bool {
        let number = self.unique() as u32;
        self.peer(node).send(number, message)
    }
}

#[derive(Clone)]
pub struct Node {
    pub number: u8,
    shared: Rc<(RefCell<State>, RefCell<Rc<Map>>)>,
}

pub struct Engine {
    pub node: Node,
    tasks: Vec<Task>,
}

impl Node {
    pub fn state(&self) -> RefMut<'_, State> {
        self.shared.0.borrow_mut()
    }

    pub fn map(&self) -> Rc<Map> {
        self.shared.1.borrow().clone()
    }

    pub fn now(&self) -> Instant {
        self.state().now
    }

    pub fn member(&self) -> Option<Member> {
        Some(Member {
            node: self.number,
            disk: self.state().own.disk?.id,
        })
    }

    /// What a node has said last, if it is up.
    pub fn heartbeat_of(&self, node: u8) -> Option<Heartbeat> {
        let state = self.state();
        match node == self.number {
            true => Some(state.own),
            false => state
                .peers
                .get(&node)
                .filter(|it| it.is_up)
                .map(|it| it.heartbeat),
        }
    }

    pub fn is_up(&self, member: Member) -> bool {
        self.heartbeat_of(member.node)
            .and_then(|it| it.disk)
            .is_some_and(|it| it.id == member.disk)
    }

    pub fn spawn<T: 'static>(&self, work: impl AsyncFnOnce(Self) -> T + 'static) -> Answer<T> {
        let ((reply, answer), node, mut state) = (question(), self.clone(), self.state());
        state
            .spawned
            .push(Box::pin(async move { reply.send(work(node).await) }));
        state.has_news = true;
        answer
    }

    /// What `check` finds, unless the deadline comes first.
    pub async fn until<T>(
        &self,
        deadline: Instant,
        mut check: impl FnMut() -> Option<T>,
    ) -> Option<T> {
        poll_fn(|_| {
            let found = check();
            self.poll(found.is_some(), deadline).map(|()| found)
        })
        .await
    }

    fn poll(&self, is_found: bool, deadline: Instant) -> Poll<()> {
        let mut state = self.state();
        if is_found || state.now >= deadline {
            state.has_news = true;
            return Poll::Ready(());
        }
        state.wake_at = state.wake_at.min(deadline);
        Poll::Pending
    }

    pub async fn pause(&self, time: Duration) {
        self.until(self.now() + time, || None::<()>).await;
    }

    /// `None` if the reply was dropped.
    pub async fn wait<T>(&self, answer: Answer<T>) -> Option<T> {
        self.until(Instant::FAR_FUTURE, || answer.take())
            .await?
            .ok()
    }

    pub async fn outcome<T>(&self, answer: Answer<Outcome<T>>) -> Outcome<T> {
        self.wait(answer).await.ok_or(StoreError::NoCatalog)?
    }

    /// Takes a piece of a message from another node.
    pub fn receive(&self, now: Instant, from: u8, piece: &[u8]) {
        let mut state = self.state();
        let (has_memory, peer) = (state.has_memory, state.peer(from));
        let is_back = now >= peer.heard_at + LONG_ABSENCE;
        (peer.is_up, peer.heard_at) = (true, now);
        let message = peer.receive(piece, has_memory);
        if is_back {
            state.own.behind = ShardSet::ALL;
        }
        state.has_news |= message.is_some();
        match message {
            Some(Message::Heartbeat(heartbeat)) => {
                let peer = state.peer(from);
                if heartbeat.disk.is_some_and(|it| it.is_writable) {
                    peer.fit_at = now;
                }
                if core::mem::replace(&mut peer.heartbeat, heartbeat).boot != heartbeat.boot {
                    peer.calls.clear();
                    // It has forgotten who missed its writes.
                    state.own.behind = ShardSet::ALL;
                }
            }
            Some(Message::Response(call, response)) => {
                if let Some((_, reply)) = state
                    .peer(from)
                    .calls
                    .extract_if(.., |it| it.0 == call)
                    .next()
                {
                    reply.send(response);
                }
            }
            Some(Message::Request(call, request)) => {
                let Some(slot) = state
                    .served
                    .take(DISTSTORE_SERVED_MAX)
                    .filter(|_| has_memory)
                else {
                    state.counters.refused += 1;
                    state.send(from, Message::Response(call, Err(Refusal::Unavailable)));
                    return;
                };
                drop(state);
                self.spawn(async move |node| {
                    let response = node.serve(request).await;
                    node.state().send(from, Message::Response(call, response));
                    drop(slot);
                });
            }
            None => {}
        }
    }
}

fn map_of(catalog: &Catalog) -> Option<Rc<Map>> {
    catalog::get::<Map>(catalog, MAP)
        .ok()?
        .filter(|it| it.shards.len() == DISTSTORE_SHARDS)
        .map(Rc::new)
}

impl Engine {
    /// `boot` is random. `None` without a map that this version understands.
    pub fn new(now: Instant, number: u8, boot: u64, catalog: &Catalog) -> Option<Self> {
        let own = Heartbeat {
            boot,
            behind: ShardSet::ALL,
            stored: ShardSet::ALL,
            ..Heartbeat::default()
        };
        let state = State {
            now,
            own,
            has_memory: true,
            ..State::default()
        };
        let node = Node {
            number,
            shared: Rc::new((state.into(), map_of(catalog)?.into())),
        };
        node.spawn(Node::send_heartbeats);
        node.spawn(Node::keep_map);
        node.spawn(Node::report_misses);
        node.spawn(Node::keep_shards);
        node.spawn(Node::repair_damage);
        node.spawn(Node::collect_garbage);
        Some(Self {
            node,
            tasks: Vec::new(),
        })
    }

    /// `version` changes with the catalog.
    pub fn step(&mut self, now: Instant, version: u64, catalog: Option<&Catalog>) {
        let catalog = catalog.filter(|it| self.follow(it).is_some());
        let mut state = self.node.state();
        (state.now, state.catalog_version) = (now, version);
        drop(state);
        for _ in 0..PASSES_MAX {
            let mut state = self.node.state();
            (state.has_news, state.wake_at) = (false, Instant::FAR_FUTURE);
            self.tasks.append(&mut state.spawned);
            drop(state);
            let (before, mut context) = (self.tasks.len(), Context::from_waker(Waker::noop()));
            self.tasks
                .retain_mut(|task| task.as_mut().poll(&mut context).is_pending());
            let lookups = take(&mut self.node.state().lookups);
            self.node.state().has_news |= self.tasks.len() < before || !lookups.is_empty();
            if let Some(catalog) = catalog {
                lookups.into_iter().for_each(|read| read(catalog));
            }
            if !self.node.state().has_news {
                return;
            }
        }
    }

    /// Takes a newer map. `None` if the catalog is older than what this node has seen.
    fn follow(&self, catalog: &Catalog) -> Option<()> {
        let ((id, epoch), known) = (
            catalog::get::<(u32, u64)>(catalog, MAP).ok()??,
            self.node.map(),
        );
        if id == known.id && epoch > known.epoch {
            self.node.shared.1.replace(map_of(catalog)?);
            let fence = &mut self.node.state().fence;
            *fence = fence.map(|it| it.max(epoch));
        }
        (id == known.id && epoch >= known.epoch).then_some(())
    }

    pub fn next_deadline(&self) -> Instant {
        let state = self.node.state();
        if state.has_news {
            Instant::ZERO
        } else {
            state.wake_at
        }
    }
}

impl Drop for Engine {
    /// Tasks hold the node, so it must not hold them.
    fn drop(&mut self) {
        self.tasks.append(&mut self.node.state().spawned);
    }
}
