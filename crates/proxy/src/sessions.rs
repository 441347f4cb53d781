//! Client sessions, each polled only on an event or a timer.
//!
//! Limits: the number of sessions is bounded only by TCP's connection limit. Idle clients cost only memory.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use rayos_base::time::Instant;
use rayos_socket::stream::{StreamId, Streams};

/// The state machine that serves one client.
pub trait Session {
    /// The connection to a back end, while there is one.
    fn server(&self) -> Option<StreamId>;
}

/// When to poll a session again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SessionPoll {
    /// Poll on the next event, or at this time at the latest.
    Wait(Instant),
    /// Poll again after the other ready sessions.
    Again,
    /// Do not poll again: the session has ended and released its resources.
    Done,
}

pub struct ProxySessions<S> {
    /// All sessions, keyed by the client's connection.
    all: BTreeMap<StreamId, Slot<S>>,
    /// Maps each back end connection to its client's connection.
    clients: BTreeMap<StreamId, StreamId>,
    /// FIFO queue of runnable sessions, without duplicates.
    ready: VecDeque<StreamId>,
    timers: BTreeSet<(Instant, StreamId)>,
}

struct Slot<S> {
    session: Box<S>,
    server: Option<StreamId>,
    is_ready: bool,
    timer: Option<Instant>,
}

impl<S> Default for ProxySessions<S> {
    fn default() -> Self {
        Self {
            all: BTreeMap::new(),
            clients: BTreeMap::new(),
            ready: VecDeque::new(),
            timers: BTreeSet::new(),
        }
    }
}

impl<S: Session> ProxySessions<S> {
    pub fn insert(&mut self, client: StreamId, session: S) {
        let slot = Slot {
            session: Box::new(session),
            server: None,
            is_ready: false,
            timer: None,
        };
        self.all.insert(client, slot);
        self.wake(client);
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn wake_all(&mut self) {
        for (client, slot) in &mut self.all {
            if !core::mem::replace(&mut slot.is_ready, true) {
                self.ready.push_back(*client);
            }
        }
    }

    fn wake(&mut self, client: StreamId) {
        if let Some(slot) = self.all.get_mut(&client)
            && !slot.is_ready
        {
            slot.is_ready = true;
            self.ready.push_back(client);
        }
    }

    /// Collects events and expired timers, then polls each ready session once.
    pub fn step(
        &mut self,
        now: Instant,
        streams: &mut dyn Streams,
        serve: &mut dyn FnMut(&mut S, &mut dyn Streams) -> SessionPoll,
    ) {
        while let Some(stream) = streams.next_event() {
            self.wake(self.clients.get(&stream).copied().unwrap_or(stream));
        }

        while let Some((_, client)) = self.timers.first().copied().filter(|(at, _)| *at <= now) {
            self.timers.pop_first();
            if let Some(slot) = self.all.get_mut(&client) {
                slot.timer = None;
            }
            self.wake(client);
        }

        for _ in 0..self.ready.len() {
            let Some(client) = self.ready.pop_front() else {
                return;
            };
            let Some(slot) = self.all.get_mut(&client) else {
                continue;
            };

            slot.is_ready = false;
            let next = serve(&mut slot.session, streams);
            let server = slot.session.server().filter(|_| next != SessionPoll::Done);
            let before = core::mem::replace(&mut slot.server, server);
            if server != before {
                before.map(|server| self.clients.remove(&server));
                server.map(|server| self.clients.insert(server, client));
            }

            match next {
                SessionPoll::Wait(until) => self.arm(client, until),
                SessionPoll::Again => self.wake(client),
                SessionPoll::Done => self.remove(client),
            }
        }
    }

    /// Arms a session's timer. The deadline is never postponed, because a spurious poll costs less than re-arming the
    /// timer every time.
    fn arm(&mut self, client: StreamId, until: Instant) {
        if let Some(slot) = self.all.get_mut(&client)
            && slot.timer.is_none_or(|timer| timer > until)
        {
            if let Some(timer) = slot.timer.replace(until) {
                self.timers.remove(&(timer, client));
            }
            self.timers.insert((until, client));
        }
    }

    fn remove(&mut self, client: StreamId) {
        let slot = self.all.remove(&client);
        if let Some(timer) = slot.and_then(|slot| slot.timer) {
            self.timers.remove(&(timer, client));
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        if self.ready.is_empty() {
            self.timers.first().map(|(at, _)| *at)
        } else {
            Some(Instant::ZERO)
        }
    }
}
