//! Pool of idle keep-alive connections to back ends.
//!
//! Limits: `IDLE_CONNECTIONS_MAX`, and `IDLE_TIMEOUT` for each; the oldest is evicted.

use super::IDLE_CONNECTIONS_MAX;
use crate::backend::BackendId;
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_socket::stream::TlsMode;
use rayos_socket::stream::{StreamId, StreamState, Streams};

/// How long an idle connection stays in the pool. Few servers close an idle connection sooner than this.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);

/// The ID of a service, and the ID of one of its back ends.
pub(crate) type PoolKey = (u32, BackendId);

#[derive(Default)]
pub struct IdleConnectionPool {
    connections: Vec<(PoolKey, StreamId, Instant)>,
    /// An optional tighter limit on the pool's size. It leaves connections available when traffic is expected to grow.
    pub limit: Option<usize>,
}

impl IdleConnectionPool {
    pub(crate) fn put(
        &mut self,
        now: Instant,
        key: PoolKey,
        stream: StreamId,
        streams: &mut dyn Streams,
    ) {
        if self.connections.len() >= IDLE_CONNECTIONS_MAX {
            close(self.connections.remove(0).1, streams);
        }
        self.connections.push((key, stream, now));
    }

    /// Takes a connection that still looks usable and has the service's current TLS mode.
    pub(crate) fn take(
        &mut self,
        key: PoolKey,
        tls_mode: &TlsMode,
        streams: &mut dyn Streams,
    ) -> Option<StreamId> {
        while let Some(index) = self
            .connections
            .iter()
            .rposition(|(other, ..)| *other == key)
        {
            let (_, stream, _) = self.connections.remove(index);
            if streams.state(stream) == StreamState::Open
                && streams.readable(stream).is_empty()
                && streams.has_tls_mode(stream, tls_mode)
            {
                return Some(stream);
            }
            close(stream, streams);
        }
        None
    }

    pub(crate) fn sweep(&mut self, now: Instant, streams: &mut dyn Streams) {
        while let Some((_, stream, since)) = self.connections.first()
            && (now.since(*since) >= IDLE_TIMEOUT
                || self
                    .limit
                    .is_some_and(|limit| self.connections.len() > limit))
        {
            close(*stream, streams);
            self.connections.remove(0);
        }
    }

    /// Makes the next sweep close all connections.
    pub fn expire_all(&mut self) {
        self.connections
            .iter_mut()
            .for_each(|it| it.2 = Instant::ZERO);
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.connections
            .first()
            .map(|(.., since)| *since + IDLE_TIMEOUT)
    }

    pub fn len(&self) -> usize {
        self.connections.len()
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
        let mut idle = IdleConnectionPool::default();
        let mut streams = MemoryStreams::default();
        for _ in 0..5 {
            let stream = streams.dial(80);
            idle.put(Instant::ZERO, (0, BackendId(0)), stream, &mut streams);
        }
        let before = streams.open_end_count();
        idle.limit = Some(2);
        idle.sweep(Instant::ZERO, &mut streams);
        assert_eq!((idle.len(), before - streams.open_end_count()), (2, 3));
    }
}
