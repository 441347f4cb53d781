//! A Linux container's TCP connection to its name server (RFC 7766).
//!
//! Limits: a session buffers one query and two answers.

use crate::workloads::containers::network::links::Pipe;
use alloc::vec::Vec;

const LENGTH_BYTES: usize = 2;
const QUERY_BYTES_MAX: usize = 4096;

pub(crate) struct DnsSession {
    client: Pipe,
    /// The connection to the upstream name server. It is opened for the first query that the node cannot answer itself.
    upstream: Option<Pipe>,
    partial_query: Vec<u8>,
    partial_answer: Vec<u8>,
    unsent: Vec<u8>,
}

impl DnsSession {
    pub(crate) const fn new(client: Pipe) -> Self {
        Self {
            client,
            upstream: None,
            partial_query: Vec::new(),
            partial_answer: Vec::new(),
            unsent: Vec::new(),
        }
    }

    /// Returns the client's next query once all of it has arrived. The caller must then call `answer` or `forward`.
    pub(super) fn take_query(&mut self) -> Option<Vec<u8>> {
        if !self.unsent.is_empty() {
            return None;
        }
        read_message(&self.client, &mut self.partial_query)
    }

    pub(crate) fn answer(&mut self, message: &[u8]) {
        self.unsent = with_length(message);
    }

    /// Sends a query to the upstream name server, and connects first if necessary. Returns `None` if the session must
    /// end.
    pub(super) fn forward(
        &mut self,
        query: &[u8],
        connect: impl FnOnce() -> Option<Pipe>,
    ) -> Option<()> {
        if self.upstream.is_none() {
            self.upstream = connect();
        }
        let bytes = with_length(query);
        let count = self.upstream.as_ref()?.write(&bytes);
        (count == bytes.len()).then_some(())
    }

    /// Moves answers to the client. Returns whether any bytes moved, or `None` once the session is over.
    pub(crate) fn transfer(&mut self) -> Option<bool> {
        let buffered_bytes = self.partial_answer.len();
        if self.unsent.is_empty()
            && let Some(upstream) = &self.upstream
            && let Some(message) = read_message(upstream, &mut self.partial_answer)
        {
            self.answer(&message);
        }

        let count = self.client.write(&self.unsent);
        self.unsent.drain(..count);

        let is_closed =
            self.client.is_at_eof() || self.upstream.as_ref().is_some_and(Pipe::is_at_eof);
        let is_broken = self.client.is_peer_dropped() || self.partial_query.len() > QUERY_BYTES_MAX;
        if is_broken || (is_closed && self.unsent.is_empty()) {
            return None;
        }
        Some(count > 0 || self.partial_answer.len() != buffered_bytes)
    }
}

fn with_length(message: &[u8]) -> Vec<u8> {
    let length = (message.len() as u16).to_be_bytes();
    [&length[..], message].concat()
}

/// Collects a length-prefixed message in `partial`, and returns it without the prefix once it is complete.
fn read_message(pipe: &Pipe, partial: &mut Vec<u8>) -> Option<Vec<u8>> {
    loop {
        let length = partial.first_chunk().copied().map_or(0, u16::from_be_bytes);
        let missing = LENGTH_BYTES + usize::from(length) - partial.len();
        if missing == 0 {
            return Some(core::mem::take(partial).split_off(LENGTH_BYTES));
        }
        let count = pipe.read(|bytes| {
            let count = missing.min(bytes.len());
            partial.extend_from_slice(&bytes[..count]);
            count
        });
        if count == 0 {
            return None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_and_forwarded_answers_share_a_connection_without_mixing() {
        let (client, near) = Pipe::pair();
        let (server, far) = Pipe::pair();
        let mut session = DnsSession::new(near);

        client.write(&[0]);
        assert_eq!(session.take_query(), None);
        client.write(b"\x03org\0\x03web");
        let query = session.take_query().unwrap();
        session.forward(&query, || Some(far)).unwrap();
        assert_eq!(read_message(&server, &mut Vec::new()).unwrap(), b"org");

        server.write(b"\0\x03f");
        assert_eq!(session.transfer(), Some(true));
        assert_eq!(session.take_query().unwrap(), b"web");
        session.answer(b"own");
        assert_eq!(session.transfer(), Some(true));
        assert_eq!(session.transfer(), Some(false));

        server.write(b"ar");
        drop(server);
        assert_eq!(session.transfer(), None);
        for expected in [b"own", b"far"] {
            assert_eq!(read_message(&client, &mut Vec::new()).unwrap(), expected);
        }
    }
}
