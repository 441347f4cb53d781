//! Relays data, EOF and resets between two connections.
//!
//! Nothing is buffered here. Data that one side does not accept stays in the other's receive buffer, which applies
//! backpressure.

use rayos_base::time::{Duration, Instant};
use rayos_socket::stream::{StreamId, StreamState, Streams};

/// The maximum number of bytes relayed in each direction before yielding to other sessions.
const STEP_BYTES: usize = 256 * 1024;
/// How long to keep delivering data that was received before one side failed.
const LINGER_MAX: Duration = Duration::from_secs(5);
const LINGER_POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Default)]
pub struct Pipe {
    /// Whether the client's EOF has been forwarded to the server. `is_down_finished` covers the other direction.
    is_up_finished: bool,
    is_down_finished: bool,
    broken_at: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PipeState {
    Open,
    /// More work is ready.
    HasMore,
    /// One side has failed; data in transit to the other is still being delivered.
    Lingering(Instant),
    Ended,
    /// One side has failed, and the other has been reset.
    Broken,
}

/// Bytes relayed in one step, and the resulting state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PipeProgress {
    pub up: usize,
    pub down: usize,
    pub state: PipeState,
}

impl Pipe {
    /// Whether the server's EOF has been forwarded to the client.
    pub const fn has_server_finished(&self) -> bool {
        self.is_down_finished
    }

    pub fn step(
        &mut self,
        now: Instant,
        client: StreamId,
        server: StreamId,
        streams: &mut dyn Streams,
    ) -> PipeProgress {
        let (up, has_client_ended) = relay(client, self.is_down_finished, server, streams);
        let (down, has_server_ended) = relay(server, self.is_up_finished, client, streams);
        if has_client_ended && !self.is_up_finished {
            self.is_up_finished = true;
            streams.finish(server);
        }
        if has_server_ended && !self.is_down_finished {
            self.is_down_finished = true;
            streams.finish(client);
        }
        let state = self.state(now, client, server, streams);
        let is_long = up >= STEP_BYTES || down >= STEP_BYTES;
        let state = match state {
            PipeState::Open if is_long => PipeState::HasMore,
            _ => state,
        };
        PipeProgress { up, down, state }
    }

    fn state(
        &mut self,
        now: Instant,
        client: StreamId,
        server: StreamId,
        streams: &mut dyn Streams,
    ) -> PipeState {
        let has_failed = |id: StreamId, is_finished: bool| {
            streams.state(id) == StreamState::Closed
                && (!is_finished || streams.failure(id).is_some())
        };
        let other = if has_failed(client, self.is_down_finished) {
            server
        } else if has_failed(server, self.is_up_finished) {
            client
        } else if self.is_up_finished && self.is_down_finished {
            return PipeState::Ended;
        } else {
            return PipeState::Open;
        };
        let since = *self.broken_at.get_or_insert(now);
        let is_open = streams.state(other) != StreamState::Closed;
        if is_open && streams.unacknowledged(other) > 0 && now.since(since) < LINGER_MAX {
            return PipeState::Lingering(now + LINGER_POLL_INTERVAL);
        }
        streams.abort(other);
        PipeState::Broken
    }
}

/// Returns the number of bytes relayed, and whether `from` has reached EOF.
fn relay(
    from: StreamId,
    is_finished: bool,
    to: StreamId,
    streams: &mut dyn Streams,
) -> (usize, bool) {
    let mut moved = 0;
    while moved < STEP_BYTES {
        let count = streams.forward(from, to, STEP_BYTES - moved);
        if count == 0 {
            break;
        }
        moved += count;
    }
    let has_ended = match streams.state(from) {
        StreamState::Ended => true,
        // A close is orderly only if both sides have finished.
        StreamState::Closed => is_finished && streams.failure(from).is_none(),
        _ => false,
    };
    (moved, has_ended && streams.readable(from).is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_socket::stream::memory::MemoryStreams;

    /// Returns a client, the pipe's two ends, and a server.
    fn ends(streams: &mut MemoryStreams) -> [StreamId; 4] {
        let mut pair = |port| {
            let outer = streams.dial(port);
            (outer, streams.accept(port).expect("it was dialled"))
        };
        let (client, near) = pair(1);
        let (server, far) = pair(2);
        [client, near, far, server]
    }

    #[test]
    fn bytes_go_both_ways_and_a_half_closed_side_still_reads() {
        let mut streams = MemoryStreams::default();
        let [client, near, far, server] = ends(&mut streams);
        let mut pipe = Pipe::default();
        let mut step = |streams: &mut MemoryStreams| pipe.step(Instant::ZERO, near, far, streams);
        streams.write(client, b"question");
        streams.finish(client);
        let progress = step(&mut streams);
        assert_eq!(
            (progress.up, progress.down, progress.state),
            (8, 0, PipeState::Open)
        );
        assert_eq!(streams.take_received(server), b"question");
        assert_eq!(streams.state(server), StreamState::Ended);
        streams.write(server, b"answer");
        assert_eq!(step(&mut streams).state, PipeState::Open);
        assert_eq!(streams.take_received(client), b"answer");
        streams.finish(server);
        assert_eq!(step(&mut streams).state, PipeState::Ended);
        assert_eq!(streams.state(client), StreamState::Ended);
    }

    #[test]
    fn a_slow_reader_slows_its_sender_and_loses_nothing() {
        let mut streams = MemoryStreams::default();
        streams.window = 1000;
        let [client, near, far, server] = ends(&mut streams);
        let mut pipe = Pipe::default();
        let mut sent = 0;
        let mut received = 0;
        for round in 0..1000 {
            sent += streams.write(server, &[7; 700]);
            pipe.step(Instant::ZERO, near, far, &mut streams);
            assert!(sent <= received + 2000, "somebody stores what nobody reads");
            if round % 5 == 0 {
                received += streams.take_received(client).len();
            }
        }
        assert!(received > 100_000);
    }

    #[test]
    fn reset_is_forwarded_after_earlier_data() {
        let mut streams = MemoryStreams::default();
        let [client, near, far, server] = ends(&mut streams);
        let mut pipe = Pipe::default();
        streams.write(server, b"half");
        pipe.step(Instant::ZERO, near, far, &mut streams);
        streams.abort(server);
        let progress = pipe.step(Instant::ZERO, near, far, &mut streams);
        assert!(matches!(progress.state, PipeState::Lingering(_)));
        assert_eq!(streams.take_received(client), b"half");
        let progress = pipe.step(Instant::ZERO, near, far, &mut streams);
        assert_eq!(progress.state, PipeState::Broken);
        assert_eq!(streams.state(client), StreamState::Closed);
    }
}
