//! A container's Docker socket, and its HTTP clients. This follows `crates/init/src/docker_socket.rs`.

use super::vsock::{Stream, StreamId, Vsock};
use rayos_init_protocol::Event;
use serde::{Deserialize, Serialize};

pub(super) const STATUS_OK: u16 = 200;
/// Stands for a connection that was closed without a response.
const NO_STATUS: u16 = 0;

#[derive(Default, Serialize, Deserialize)]
pub(super) struct DockerSocket {
    /// The stream on which the node waits for the next client.
    pub acceptor: Option<StreamId>,
    /// The connections that stay open until the container ends.
    followed: Vec<StreamId>,
}

impl DockerSocket {
    /// Sends the request on new connections until `clients` has `count`. Returns their statuses once all have one.
    pub fn request(
        &mut self,
        vsock: &mut Vsock,
        clients: &mut Vec<StreamId>,
        count: usize,
        request: &str,
    ) -> Option<Vec<u16>> {
        if clients.len() < count
            && let Some(id) = self.acceptor.take()
            && vsock.streams.contains_key(&id)
        {
            vsock.send(id, &Event::Started);
            vsock.relay(id, request.as_bytes());
            clients.push(id);
        }
        if clients.len() < count {
            return None;
        }

        let statuses = clients.iter().map(|id| status_of(&vsock.streams[id]));
        statuses.collect()
    }

    pub fn follow(&mut self, clients: &[StreamId]) {
        self.followed.extend(clients);
    }

    pub fn discard_responses(&self, vsock: &mut Vsock) {
        for id in &self.followed {
            if let Some(stream) = vsock.streams.get_mut(id) {
                stream.received.clear();
            }
        }
    }

    pub fn close(&mut self, vsock: &mut Vsock) {
        self.followed.drain(..).for_each(|id| vsock.close(id));
    }
}

/// Returns the text of an HTTP request. `line` is its method and its path.
pub(super) fn request_text(line: &str, body: &str) -> String {
    let length = body.len();
    format!("{line} HTTP/1.1\r\nHost: docker\r\nContent-Length: {length}\r\n\r\n{body}")
}

/// A response with the status 200 counts only once its body has begun, so that a silent stream is noticed.
fn status_of(stream: &Stream) -> Option<u16> {
    let text = String::from_utf8_lossy(&stream.received);
    let status = text.split_once("\r\n\r\n").and_then(|(head, body)| {
        let status = head.split(' ').nth(1)?.parse().ok()?;
        (status != STATUS_OK || !body.is_empty()).then_some(status)
    });
    status.or(stream.is_reset().then_some(NO_STATUS))
}
