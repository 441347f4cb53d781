//! Connections to back ends that wait for the next request.
//!
//! Limits: `IDLE_CONNECTIONS_MAX`, and `KEPT` for each; the one that has waited longest makes room.

use super::IDLE_CONNECTIONS_MAX;
use crate::backend::Number;
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_socket::stream::Protection;
use rayos_socket::stream::{StreamId, StreamState, Streams};

/// Servers close idle connections themselves, few of them earlier than that.
const KEPT: Duration = Duration::from_secs(4);

/// A service and its back end.
pub type Key = (u32, Number);

#[derive(Default)]
pub struct Idle {
    kept: Vec<(Key, StreamId, Instant)>,
    /// More would take connections that are reserved for forecast growth.
    pub most: Option<usize>,
}

impl Idle {
    pub fn keep(&mut self, now: Instant, key: Key, stream: StreamId, streams: &mut dyn Streams) {
        if self.kept.len() >= IDLE_CONNECTIONS_MAX {
            close(self.kept.remove(0).1, streams);
        }
        self.kept.push((key, stream, now));
    }

    /// One that is still good, as far as can be seen, and protected as the service asks by now.
    pub fn take(
        &mut self,
        key: Key,
        protection: &Protection,
        streams: &mut dyn Streams,
    ) -> Option<StreamId> {
        while let Some(place) = self.kept.iter().rposition(|(other, ..)| *other == key) {
            let (_, stream, _) = self.kept.remove(place);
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
        while let Some((_, stream, since)) = self.kept.first()
            && (now.since(*since) >= KEPT || self.most.is_some_and(|most| self.kept.len() > most))
        {
            close(*stream, streams);
            self.kept.remove(0);
        }
    }

    /// The next sweep closes all.
    pub fn expire(&mut self) {
        self.kept.iter_mut().for_each(|it| it.2 = Instant::ZERO);
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.kept.first().map(|(.., since)| *since + KEPT)
    }

    pub fn len(&self) -> usize {
        self.kept.len()
    }
}

fn close(stream: StreamId, streams: &mut dyn Streams) {
    streams.finish(stream);
    streams.release(stream);
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_socket::stream::memory::MemoryStreams;

    #[test]
    fn connections_beyond_what_the_reserve_leaves_are_closed() {
        let (mut idle, mut streams) = (Idle::default(), MemoryStreams::default());
        for _ in 0..5 {
            let stream = streams.dial(80);
            idle.keep(Instant::ZERO, (0, Number(0)), stream, &mut streams);
        }
        let before = streams.in_use();
        idle.most = Some(2);
        idle.sweep(Instant::ZERO, &mut streams);
        assert_eq!((idle.len(), before - streams.in_use()), (2, 3));
    }
}
