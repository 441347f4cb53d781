//! Idle connections that later fetches can use again (RFC 9112, 9.3).
//!
//! Limits: `IDLE_MAX` connections, each for `IDLE_TIMEOUT`.

use super::url::Url;
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_socket::stream::{StreamId, StreamState, Streams};

const IDLE_MAX: usize = 8;
/// Many servers close an idle connection after five seconds, and a request must not race with that.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

struct IdleConnection {
    origin: Url,
    stream: StreamId,
    expires_at: Instant,
}

#[derive(Default)]
pub struct ConnectionPool {
    /// Oldest first.
    idle: Vec<IdleConnection>,
}

fn origin_of(url: &Url) -> Url {
    Url {
        path: "/".into(),
        ..url.clone()
    }
}

fn close(stream: StreamId, streams: &mut dyn Streams) {
    streams.finish(stream);
    streams.release(stream);
}

impl ConnectionPool {
    pub(super) fn put(
        &mut self,
        now: Instant,
        url: &Url,
        stream: StreamId,
        streams: &mut dyn Streams,
    ) {
        if self.idle.len() == IDLE_MAX {
            close(self.idle.remove(0).stream, streams);
        }
        self.idle.push(IdleConnection {
            origin: origin_of(url),
            stream,
            expires_at: now + IDLE_TIMEOUT,
        });
    }

    pub(super) fn take(
        &mut self,
        now: Instant,
        url: &Url,
        streams: &mut dyn Streams,
    ) -> Option<StreamId> {
        self.expire(now, streams);
        let origin = origin_of(url);
        let index = self.idle.iter().rposition(|it| it.origin == origin)?;
        Some(self.idle.remove(index).stream)
    }

    /// Closes the connections that have timed out, and those that the server has closed or written to.
    pub fn expire(&mut self, now: Instant, streams: &mut dyn Streams) {
        self.idle.retain(|it| {
            let is_usable = now < it.expires_at
                && streams.readable(it.stream).is_empty()
                && streams.state(it.stream) == StreamState::Open;
            if !is_usable {
                close(it.stream, streams);
            }
            is_usable
        });
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.idle.first().map(|it| it.expires_at)
    }
}
