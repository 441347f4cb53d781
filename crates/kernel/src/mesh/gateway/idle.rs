//! Connections to back ends that wait for the next request.
//!
//! Limits: `IDLE_CONNECTIONS_MAX`, and `KEPT` for each; the one that has waited longest makes room.

use super::IDLE_CONNECTIONS_MAX;
use crate::base::time::{Duration, Instant};
use crate::mesh::backend::Number;
use crate::net::stream::{StreamId, StreamState, Streams};
use crate::net::tls::Protection;
use alloc::vec::Vec;

/// Servers close idle connections themselves, few of them earlier than that.
const KEPT: Duration = Duration::from_secs(4);

/// A service and its back end.
pub type Key = (u32, Number);

#[derive(Default)]
pub struct Idle(Vec<(Key, StreamId, Instant)>);

impl Idle {
    pub fn keep(&mut self, now: Instant, key: Key, stream: StreamId, streams: &mut dyn Streams) {
        if self.0.len() >= IDLE_CONNECTIONS_MAX {
            close(self.0.remove(0).1, streams);
        }
        self.0.push((key, stream, now));
    }

    /// One that is still good, as far as can be seen, and protected as the service asks by now.
    pub fn take(
        &mut self,
        key: Key,
        protection: &Protection,
        streams: &mut dyn Streams,
    ) -> Option<StreamId> {
        while let Some(place) = self.0.iter().rposition(|(other, ..)| *other == key) {
            let (_, stream, _) = self.0.remove(place);
            if streams.state(stream) == StreamState::Open
                && streams.readable(stream).is_empty()
                && streams.has_protection(stream, protection)
            {
                return Some(stream);
            }
            close(stream, streams);
        }
        None
    }

    pub fn sweep(&mut self, now: Instant, streams: &mut dyn Streams) {
        while let Some((_, stream, since)) = self.0.first()
            && now.since(*since) >= KEPT
        {
            close(*stream, streams);
            self.0.remove(0);
        }
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.0.first().map(|(.., since)| *since + KEPT)
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }
}

fn close(stream: StreamId, streams: &mut dyn Streams) {
    streams.finish(stream);
    streams.release(stream);
}
