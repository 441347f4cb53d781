//! Live views: clients that are sent the measurements of each second.
//!
//! Limits: `LIVE_WATCHERS_MAX` clients. They take no worker and no place for requests.
//! Invariants: who does not take what was sent is let go, and who holds most places gives one
//! to a newcomer, so that others find a place.

use crate::observe::history::{HISTORY_SERIES_MAX, History, HistoryRow, LABEL_BYTES};
use rayos_base::fixed::{Text, Vec};
use rayos_base::metric::Usage;
use rayos_base::subject::Subject;
use rayos_base::time::{Duration, Instant};
use rayos_socket::fairness::{ClientKey, greediest};
use rayos_socket::stream::{StreamId, StreamState, Streams};

limits! {
    /// Live views, such as open dashboards; more are told to ask again and again instead.
    LIVE_WATCHERS_MAX = 8;
}

/// A client that takes nothing for so long is let go, be it slow or gone without a word.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Events for one client in one step; there are hundreds at first.
const EVENTS_PER_STEP: usize = 24;
/// A row with a number of 18 digits for each series.
const EVENT_BYTES: usize = 64 + 19 * HISTORY_SERIES_MAX;
const _: () = assert!(EVENT_BYTES > 128 + LABEL_BYTES);

const REFUSED: &[u8] = b"event: refused\ndata: \"the security policy does not allow this\"\n\n";

type Event = Text<EVENT_BYTES>;

/// May the client see this? The security gate says so.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Authorization {
    Pending,
    Granted,
    Denied,
}

struct Watcher {
    subject: Subject,
    client: ClientKey,
    authorization: Authorization,
    /// `None` until the head of the answer is out.
    stream: Option<StreamId>,
    /// Series that it was told of.
    series: usize,
    /// The end of the newest row that it was sent.
    seen: Instant,
    /// Bytes that it was sent, and how many of them it has taken.
    sent: usize,
    acked: usize,
    /// When it last took some, or had taken all.
    last_progress: Instant,
}

/// What a step has come to.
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
    /// Streams of those whose places others have now.
    displaced: Vec<StreamId, LIVE_WATCHERS_MAX>,
    has_more: bool,
    high_water: usize,
    refused: u64,
    pub too_slow: u64,
}

impl LiveViews {
    /// Keeps a place for somebody whose answer has begun.
    pub fn reserve(&mut self, subject: Subject, client: ClientKey) -> Option<usize> {
        let free = self.watchers.iter().position(Option::is_none);
        let Some(slot) = free.or_else(|| self.displace(client)) else {
            self.refused += 1;
            return None;
        };
        self.watchers[slot] = Some(Watcher {
            subject,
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

    /// Takes the place of the client with most of them, if it has more than its share.
    fn displace(&mut self, new_client: ClientKey) -> Option<usize> {
        let watchers = self.watchers.iter().flatten();
        let greedy = greediest(watchers.map(|watcher| watcher.client), new_client)?;
        let all = self.watchers.iter().enumerate();
        let candidates = all.filter_map(|(slot, watcher)| {
            let watcher = watcher.as_ref().filter(|it| it.client == greedy)?;
            // Its answer has begun, or else its stream is not known yet.
            Some((watcher.last_progress, slot, watcher.stream?))
        });
        let (_, slot, stream) =
            candidates.min_by_key(|(last_progress, slot, _)| (*last_progress, *slot))?;
        self.displaced.push(stream).ok()?;
        Some(slot)
    }

    pub fn open(&mut self, now: Instant, slot: usize, stream: StreamId) {
        if let Some(Some(watcher)) = self.watchers.get_mut(slot) {
            (watcher.stream, watcher.last_progress) = (Some(stream), now);
        }
    }

    /// The client was gone before its answer had begun.
    pub fn release(&mut self, slot: usize) {
        if let Some(watcher) = self.watchers.get_mut(slot) {
            *watcher = None;
        }
    }

    /// Somebody of whom the security gate was not asked yet.
    pub fn next_pending(&self) -> Option<(usize, Subject)> {
        let mut slots = self.watchers.iter().enumerate();
        slots.find_map(|(slot, watcher)| {
            let watcher = watcher.as_ref()?;
            (watcher.authorization == Authorization::Pending).then_some((slot, watcher.subject))
        })
    }

    pub fn admit(&mut self, slot: usize, is_allowed: bool) {
        if let Some(Some(watcher)) = self.watchers.get_mut(slot) {
            watcher.authorization = if is_allowed {
                Authorization::Granted
            } else {
                Authorization::Denied
            };
        }
    }

    /// Sends what is new to everybody who has room for it.
    pub fn step(&mut self, now: Instant, streams: &mut dyn Streams, history: &History) {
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

    /// New rows and room in streams make the loop run anyway.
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
        history: &History,
    ) -> StepOutcome {
        // It has said all that it had to say.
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
        // The head of the answer is not counted, and gone first.
        let acked = self.sent.saturating_sub(streams.unacknowledged(stream));
        if acked > self.acked || acked == self.sent {
            (self.acked, self.last_progress) = (acked, now);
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

    /// Is there one?
    fn send_next(
        &mut self,
        stream: StreamId,
        streams: &mut dyn Streams,
        history: &History,
    ) -> bool {
        let event = if let Some(series) = history.series.get(self.series) {
            self.series += 1;
            let (name, label, kind) = (series.name, series.label.as_str(), series.kind.name());
            Event::format(format_args!(
                "event: series\ndata: [{name:?},{label:?},{kind:?}]\n\n"
            ))
        } else if let Some(row) = history.after(self.seen) {
            self.seen = row.to;
            row_event(&row, history)
        } else {
            return false;
        };
        self.sent += streams.write(stream, event.as_bytes());
        true
    }
}

/// When the row ended and how long it was, in milliseconds, and a value for each series.
fn row_event(row: &HistoryRow, history: &History) -> Event {
    let (to, took) = (row.to.as_nanos(), row.to.since(row.from));
    let (to, took) = (to / 1_000_000, took.as_millis());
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
