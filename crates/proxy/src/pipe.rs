//! Two connections as one: what happens to each reaches the other.
//!
//! Nothing is stored here. What one side does not take stays in the other's receive buffer, so that its sender slows
//! down.

use rayos_base::time::{Duration, Instant};
use rayos_socket::stream::{StreamId, StreamState, Streams};

/// So much goes each way before others have their turn.
const STEP_BYTES: usize = 256 * 1024;
/// How long bytes that came before a failure may still take to arrive, and when that is looked at.
const LINGER_MAX: Duration = Duration::from_secs(5);
const LINGER_POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Default)]
pub struct Pipe {
    /// The client will write nothing more, and the server was told; and the other way round.
    is_up_finished: bool,
    is_down_finished: bool,
    broken_at: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PipeState {
    Open,
    /// There is more to do at once.
    HasMore,
    /// It is broken, and what is on its way is waited for.
    Lingering(Instant),
    Ended,
    /// One side has failed, which the other was told.
    Broken,
}

/// Bytes that have moved on, and what becomes of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PipeProgress {
    pub up: usize,
    pub down: usize,
    pub state: PipeState,
}

impl Pipe {
    /// Has the server said all, and the client been told?
    pub const fn has_server_finished(&self) -> bool {
        self.is_down_finished
    }

    pub fn step(
        &mut self,
        now: Instant,
        (client, server): (StreamId, StreamId),
        streams: &mut dyn Streams,
    ) -> PipeProgress {
        let (up, has_client_ended) = relay((client, self.is_down_finished), server, streams);
        let (down, has_server_ended) = relay((server, self.is_up_finished), client, streams);
        if has_client_ended && !core::mem::replace(&mut self.is_up_finished, true) {
            streams.finish(server);
        }
        if has_server_ended && !core::mem::replace(&mut self.is_down_finished, true) {
            streams.finish(client);
        }
        let state = self.state(now, (client, server), streams);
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
        (client, server): (StreamId, StreamId),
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

/// Says how many bytes have moved, and whether they were the last ones.
fn relay(
    (from, is_finished): (StreamId, bool),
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
        // A connection is over in good order only if both of its sides have said so.
        StreamState::Closed => is_finished && streams.failure(from).is_none(),
        _ => false,
    };
    (moved, has_ended && streams.readable(from).is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_socket::stream::memory::MemoryStreams;

    /// A client and a server, each with the end that the pipe has.
    fn ends(streams: &mut MemoryStreams) -> [StreamId; 4] {
        let mut pair = |port| {
            let outer = streams.dial(port);
            (outer, streams.accept(port).expect("it was dialled"))
        };
        let ((client, near), (server, far)) = (pair(1), pair(2));
        [client, near, far, server]
    }

    #[test]
    fn bytes_go_both_ways_and_a_half_closed_side_still_reads() {
        let mut streams = MemoryStreams::default();
        let [client, near, far, server] = ends(&mut streams);
        let mut pipe = Pipe::default();
        let mut step = |streams: &mut MemoryStreams| pipe.step(Instant::ZERO, (near, far), streams);
        streams.write(client, b"question");
        streams.finish(client);
        let progress = step(&mut streams);
        assert_eq!(
            (progress.up, progress.down, progress.state),
            (8, 0, PipeState::Open)
        );
        assert_eq!(streams.take(server), b"question");
        assert_eq!(streams.state(server), StreamState::Ended);
        streams.write(server, b"answer");
        assert_eq!(step(&mut streams).state, PipeState::Open);
        assert_eq!(streams.take(client), b"answer");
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
        let (mut sent, mut received) = (0, 0);
        for round in 0..1000 {
            sent += streams.write(server, &[7; 700]);
            pipe.step(Instant::ZERO, (near, far), &mut streams);
            assert!(sent <= received + 2000, "somebody stores what nobody reads");
            if round % 5 == 0 {
                received += streams.take(client).len();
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
        pipe.step(Instant::ZERO, (near, far), &mut streams);
        streams.abort(server);
        let progress = pipe.step(Instant::ZERO, (near, far), &mut streams);
        assert!(matches!(progress.state, PipeState::Lingering(_)));
        assert_eq!(streams.take(client), b"half");
        let progress = pipe.step(Instant::ZERO, (near, far), &mut streams);
        assert_eq!(progress.state, PipeState::Broken);
        assert_eq!(streams.state(client), StreamState::Closed);
    }
}
