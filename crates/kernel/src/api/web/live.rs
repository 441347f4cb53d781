//! Live views, which stream measurements to clients every second.
//!
//! A watcher is one open live view. It uses neither a worker nor a request slot.
//!
//! Limits: `LIVE_WATCHERS_MAX` watchers. Invariants: a client that stops reading is disconnected. When all slots are
//! taken, the client with the most watchers loses one to a new client if it exceeds its fair share.

use crate::security::users::Authenticator;
use rayos_base::caller::Caller;
use rayos_base::fixed::{Text, Vec};
use rayos_base::metric::Usage;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};
use rayos_monitoring::history::{HISTORY_SERIES_MAX, HistoryRow, LABEL_BYTES, MetricHistory};
use rayos_socket::fairness::{ClientKey, client_to_evict};
use rayos_socket::stream::{StreamId, StreamState, Streams};

limits! {
    /// The maximum number of live views, such as open dashboards. Further clients are told to retry.
    LIVE_WATCHERS_MAX = 8;
}

/// A client that acknowledges nothing for this long is disconnected, whether slow or dead.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of events sent to one client in one step. A new client has hundreds of events to catch up on.
const EVENTS_PER_STEP: usize = 24;
/// The size of an event buffer. It is large enough for a row with an 18-digit value for each series.
const EVENT_BYTES: usize = 64 + 19 * HISTORY_SERIES_MAX;
const _: () = assert!(EVENT_BYTES > 128 + LABEL_BYTES);

const REFUSED: &[u8] = b"event: refused\ndata: \"the security policy does not allow this\"\n\n";

type Event = Text<EVENT_BYTES>;

/// The security gate's decision on a client.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Authorization {
    Pending,
    Granted,
    Denied,
}

struct Watcher {
    caller: Caller,
    client: ClientKey,
    authorization: Authorization,
    /// The client's stream, or `None` until the response head has been sent.
    stream: Option<StreamId>,
    /// Number of series announced so far.
    series: usize,
    /// End time of the newest row sent.
    seen: Instant,
    /// The number of bytes sent. `acked` counts those that the client has acknowledged.
    sent: usize,
    acked: usize,
    /// The last time that the client acknowledged data or had nothing left to acknowledge.
    last_progress: Instant,
}

#[derive(PartialEq, Eq)]
enum StepOutcome {
    Idle,
    More,
    Closed,
    TooSlow,
}

#[derive(Default)]
pub struct LiveViews {
    watchers: [Option<Watcher>; LIVE_WATCHERS_MAX],
    /// Streams of evicted watchers, still to be closed.
    displaced: Vec<StreamId, LIVE_WATCHERS_MAX>,
    has_more: bool,
    high_water: usize,
    refused: u64,
    pub too_slow: u64,
}

impl LiveViews {
    /// Reserves a slot for a client whose response is starting.
    pub fn reserve_slot(&mut self, caller: Caller, client: ClientKey) -> Option<usize> {
        let free = self.watchers.iter().position(Option::is_none);
        let Some(slot) = free.or_else(|| self.displace(client)) else {
            self.refused += 1;
            return None;
        };
        self.watchers[slot] = Some(Watcher {
            caller,
            client,
            authorization: Authorization::Pending,
            stream: None,
            series: 0,
            seen: Instant::ZERO,
            sent: 0,
            acked: 0,
            last_progress: Instant::ZERO,
        });
        self.high_water = self.high_water.max(self.used());
        Some(slot)
    }

    /// Evicts a watcher of the client with the most slots, if that client exceeds its fair share.
    fn displace(&mut self, new_client: ClientKey) -> Option<usize> {
        let watchers = self.watchers.iter().flatten();
        let greedy = client_to_evict(watchers.map(|watcher| watcher.client), new_client)?;
        let all = self.watchers.iter().enumerate();
        let candidates = all.filter_map(|(slot, watcher)| {
            let watcher = watcher.as_ref().filter(|it| it.client == greedy)?;
            // Only a watcher whose stream is already known can be evicted.
            Some((watcher.last_progress, slot, watcher.stream?))
        });
        let (_, slot, stream) =
            candidates.min_by_key(|(last_progress, slot, _)| (*last_progress, *slot))?;
        self.displaced.push(stream).ok()?;
        Some(slot)
    }

    pub fn attach_stream(&mut self, now: Instant, slot: usize, stream: StreamId) {
        if let Some(Some(watcher)) = self.watchers.get_mut(slot) {
            watcher.stream = Some(stream);
            watcher.last_progress = now;
        }
    }

    /// Frees the slot of a client that left before its response started.
    pub fn release_slot(&mut self, slot: usize) {
        if let Some(watcher) = self.watchers.get_mut(slot) {
            *watcher = None;
        }
    }

    /// The next watcher that awaits authorisation.
    pub fn next_to_authorize(&self) -> Option<(usize, Subject)> {
        let mut slots = self.watchers.iter().enumerate();
        slots.find_map(|(slot, watcher)| {
            let watcher = watcher.as_ref()?;
            (watcher.authorization == Authorization::Pending)
                .then_some((slot, watcher.caller.subject))
        })
    }

    pub fn set_authorized(&mut self, slot: usize, is_allowed: bool) {
        if let Some(Some(watcher)) = self.watchers.get_mut(slot) {
            watcher.authorization = if is_allowed {
                Authorization::Granted
            } else {
                Authorization::Denied
            };
        }
    }

    /// Ends the views whose tokens have expired or were revoked.
    pub fn deny_revoked(&mut self, authenticator: &Authenticator) {
        for watcher in self.watchers.iter_mut().flatten() {
            if !authenticator.is_valid(&watcher.caller) {
                watcher.authorization = Authorization::Denied;
            }
        }
    }

    /// Sends new events to every watcher that has buffer space.
    pub fn step(&mut self, now: Instant, streams: &mut dyn Streams, history: &MetricHistory) {
        self.has_more = false;
        while let Some(stream) = self.displaced.pop() {
            streams.abort(stream);
            streams.release(stream);
        }
        for slot in &mut self.watchers {
            let Some(watcher) = slot else { continue };
            let Some(stream) = watcher.stream else {
                continue;
            };
            match watcher.step(now, stream, streams, history) {
                StepOutcome::Idle => continue,
                StepOutcome::More => {
                    self.has_more = true;
                    continue;
                }
                StepOutcome::Closed => streams.finish(stream),
                StepOutcome::TooSlow => {
                    self.too_slow += 1;
                    streams.abort(stream);
                }
            }
            streams.release(stream);
            *slot = None;
        }
    }

    /// Returns `now` if events remain to be sent. New rows and acknowledgements wake the event loop without a deadline.
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        self.has_more.then_some(now)
    }

    pub fn usage(&self) -> Usage {
        usage!(
            LIVE_WATCHERS_MAX, used: self.used(), high_water: self.high_water,
            refused: self.refused
        )
    }

    fn used(&self) -> usize {
        self.watchers.iter().flatten().count()
    }
}

impl Watcher {
    fn step(
        &mut self,
        now: Instant,
        stream: StreamId,
        streams: &mut dyn Streams,
        history: &MetricHistory,
    ) -> StepOutcome {
        // Discard any further input.
        let unread = streams.readable(stream).len();
        streams.consume(stream, unread);
        if streams.state(stream) != StreamState::Open {
            return StepOutcome::Closed;
        }

        match self.authorization {
            Authorization::Pending => return StepOutcome::Idle,
            Authorization::Granted => {}
            Authorization::Denied => {
                streams.write(stream, REFUSED);
                return StepOutcome::Closed;
            }
        }

        // `sent` excludes the response head, which is acknowledged first.
        let acked = self.sent.saturating_sub(streams.unacknowledged(stream));
        if acked > self.acked || acked == self.sent {
            self.acked = acked;
            self.last_progress = now;
        }
        if now.since(self.last_progress) >= STALL_TIMEOUT {
            return StepOutcome::TooSlow;
        }

        for _ in 0..EVENTS_PER_STEP {
            let has_space = streams.write_space(stream) >= EVENT_BYTES;
            if !has_space || !self.send_next(stream, streams, history) {
                return StepOutcome::Idle;
            }
        }
        StepOutcome::More
    }

    /// Sends the next event; returns whether there was one.
    fn send_next(
        &mut self,
        stream: StreamId,
        streams: &mut dyn Streams,
        history: &MetricHistory,
    ) -> bool {
        let event = if let Some(series) = history.series.get(self.series) {
            self.series += 1;
            let name = series.name;
            let label = series.label.as_str();
            let kind = series.kind.name();
            Event::format(format_args!(
                "event: series\ndata: [{name:?},{label:?},{kind:?}]\n\n"
            ))
        } else if let Some(row) = history.row_after(self.seen) {
            self.seen = row.to;
            row_event(&row, history)
        } else {
            return false;
        };
        self.sent += streams.write(stream, event.as_bytes());
        true
    }
}

/// Formats a row: its end time and duration in milliseconds, then one value per series.
fn row_event(row: &HistoryRow, history: &MetricHistory) -> Event {
    let to = row.to.as_nanos();
    let took = row.to.since(row.from);
    let to = to / 1_000_000;
    let took = took.as_millis();
    let mut event = Event::format(format_args!("data: [{to},{took}"));
    for series in &history.series {
        match row.value(series) {
            Some(value) => event.push_truncated(&Text::<20>::format(format_args!(",{value}"))),
            None => event.push_truncated(",null"),
        }
    }
    event.push_truncated("]\n\n");
    event
}
