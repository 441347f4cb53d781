//! Both ends of an HTTP/2 connection.

use crate::{Harness, messages};
use rayos_base::time::{Duration, Instant};
use rayos_http::http2::Http2;
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::TlsMode;
use rayos_socket::stream::memory::MemoryStreams;
use rayos_socket::stream::{StreamId, StreamState, Streams};
use std::net::{IpAddr, Ipv4Addr};

pub const HARNESSES: &[(&str, Harness)] = &[
    ("server", |it| run(it, true)),
    ("client", |it| run(it, false)),
];

pub const SERVER: Endpoint = Endpoint {
    address: IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)),
    port: 80,
};
const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nhost: node\r\n\r\n";
const RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";

/// An application on top of HTTP/2 or HTTP/3. It reads and writes each stream as HTTP/1.1.
#[derive(Default)]
pub struct Application {
    /// The streams, each with the bytes that remain to be sent.
    streams: Vec<(StreamId, &'static [u8])>,
    pub has_received: bool,
}

impl Application {
    pub fn request(&mut self, id: StreamId) {
        self.streams.push((id, REQUEST));
    }

    pub fn step(&mut self, streams: &mut dyn Streams) {
        self.streams.retain_mut(|(id, unsent)| {
            while let count @ 1.. = streams.readable(*id).len() {
                streams.consume(*id, count);
                self.has_received = true;
            }
            let state = streams.state(*id);
            let is_done =
                state == StreamState::Closed || (state == StreamState::Ended && unsent.is_empty());
            if is_done {
                streams.release(*id);
            } else if state != StreamState::Connecting {
                *unsent = &unsent[streams.write(*id, unsent)..];
            }
            !is_done
        });
        while let Some(id) = streams.accept(SERVER.port) {
            self.streams.push((id, RESPONSE));
        }
    }
}

/// Each message is a frame without its length field. A message too short for a frame is sent unchanged and advances
/// time.
fn run(input: &[u8], is_server: bool) -> Option<()> {
    let mut http2 = Http2::new(8 << 20);
    let mut tcp = MemoryStreams::default();
    let mut application = Application::default();
    let mut now = Instant::ZERO;

    tcp.window = 1 << 16;
    let peer = if is_server {
        let peer = tcp.dial(SERVER.port);
        tcp.write(peer, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        peer
    } else {
        for _ in 0..2 {
            let id = http2
                .layer_over(now, &mut tcp)
                .connect_http2(SERVER, &TlsMode::None, None);
            application.request(id.ok()?);
        }
        tcp.accept(SERVER.port)?
    };

    for message in messages(input).chain([&[][..]; 2]) {
        match (message.len() as u32).checked_sub(6) {
            Some(length) => _ = tcp.write(peer, &length.to_be_bytes()[1..]),
            None => now = now + Duration::from_secs(4),
        }
        tcp.write(peer, message);

        http2.wake_all();
        application.step(&mut http2.layer_over(now, &mut tcp));
        tcp.take_received(peer);
    }

    application.has_received.then_some(())
}
