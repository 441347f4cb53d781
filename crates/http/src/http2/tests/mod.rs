//! Test rig: a peer that writes frames and a user that reads HTTP/1.1.

mod attacks;
mod compression;
mod messages;

use super::frame::{self, END_HEADERS, HEADERS, Http2Frame, PREFACE, SETTINGS, read_u31};
use super::{Http2, hpack};
use rayos_base::time::Instant;
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::TlsMode;
use rayos_socket::stream::memory::MemoryStreams;
use rayos_socket::stream::{StreamId, Streams};
use std::string::String;
use std::vec::Vec;

const PORT: u16 = 80;
const MEMORY_BYTES: usize = 2 << 20;
/// Fields are written as `name value|name value`.
const GET: &str = ":method GET|:scheme http|:path /|:authority web";
const POST: &str = ":method POST|:scheme http|:path /|:authority web";

struct Rig {
    http2: Http2,
    below: MemoryStreams,
    now: Instant,
    /// The peer's end of the connection.
    peer: StreamId,
}

/// Encodes the fields verbatim, as literals.
fn block(fields: &str) -> Vec<u8> {
    let mut block = Vec::new();
    for field in fields.split('|') {
        let (name, value) = field.split_once(' ').expect("a name and a value");
        block.push(0);
        for text in [name, value] {
            block.push(text.len() as u8);
            block.extend(text.bytes());
        }
    }
    block
}

fn text_of(fields: &hpack::HeaderFields) -> String {
    let fields: Vec<_> = fields
        .iter()
        .map(|(name, value)| [name, value].join(&b' '))
        .collect();
    String::from_utf8_lossy(&fields.join(&b'|')).into()
}

impl Rig {
    fn new() -> Self {
        let mut below = MemoryStreams::default();
        below.window = 1 << 20;
        Self {
            http2: Http2::new(4 * MEMORY_BYTES),
            below,
            now: Instant::ZERO,
            peer: StreamId::INVALID,
        }
    }

    /// Creates a rig in which we are the server and the peer is a client.
    fn server() -> Self {
        let mut rig = Self::new();
        rig.dial(1);
        rig
    }

    fn dial(&mut self, host: u8) {
        self.peer = self.below.dial_from([10, 0, 0, host].into(), PORT);
        self.below.write(self.peer, PREFACE);
        self.above().accept(PORT);
        self.handshake();
    }

    /// Creates a rig in which the peer is a server that has received `requests`.
    fn client<const N: usize>(requests: [&str; N]) -> (Self, [StreamId; N]) {
        let mut rig = Self::new();
        let ids = requests.map(|_| rig.connect());
        rig.peer = rig.below.accept(PORT).expect("it has connected");
        rig.handshake();
        for (id, request) in ids.iter().zip(requests) {
            assert_eq!(rig.above().write(*id, request.as_bytes()), request.len());
        }
        (rig, ids)
    }

    fn connect(&mut self) -> StreamId {
        self.connect_for(1, PORT).expect("there is room")
    }

    fn connect_for(&mut self, host: u8, port: u16) -> Option<StreamId> {
        let server = Endpoint {
            address: [10, 0, 0, 9].into(),
            port,
        };
        let client = Some([10, 0, 0, host].into());
        self.above()
            .connect_http2(server, &TlsMode::None, client)
            .ok()
    }

    fn handshake(&mut self) {
        self.send(SETTINGS, 0, 0, &[]);
        self.send(SETTINGS, frame::ACK, 0, &[]);
        self.below.take_received(self.peer);
    }

    fn above(&mut self) -> impl Streams {
        self.http2.wake_all();
        self.http2.layer_over(self.now, &mut self.below)
    }

    fn send(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let mut bytes = Vec::new();
        frame::emit(&mut bytes, kind, flags, stream, payload);
        self.below.write(self.peer, &bytes);
        self.above();
    }

    /// Sends HEADERS and returns the newly accepted stream, if any.
    fn headers(&mut self, stream: u32, flags: u8, fields: &str) -> Option<StreamId> {
        self.send(HEADERS, flags | END_HEADERS, stream, &block(fields));
        self.above().accept(PORT)
    }

    fn read(&mut self, id: StreamId) -> String {
        let mut above = self.above();
        let mut text = String::new();
        while let count @ 1.. = above.readable(id).len() {
            text += &String::from_utf8_lossy(above.readable(id));
            above.consume(id, count);
        }
        text
    }

    /// The frames that the peer has received, one line each.
    fn frames(&mut self) -> Vec<String> {
        let bytes = self.below.take_received(self.peer);
        let mut used = 0;
        let mut lines = Vec::new();
        while let Some(it) = Http2Frame::parse(&bytes[used..]).expect("it is valid") {
            used += frame::HEADER_BYTES + it.payload.len();
            let content = match it.kind {
                HEADERS => text_of(
                    &hpack::HpackDecoder::new()
                        .decode(it.payload)
                        .expect("it is valid"),
                ),
                frame::DATA => String::from_utf8_lossy(it.payload).into(),
                frame::RST_STREAM => std::format!("reset {}", read_u31(it.payload)),
                frame::WINDOW_UPDATE => std::format!("window {}", read_u31(it.payload)),
                frame::GOAWAY => std::format!("goaway {}", read_u31(&it.payload[4..])),
                _ => continue,
            };
            let end = if it.has(frame::END_STREAM) {
                " END"
            } else {
                ""
            };
            lines.push(std::format!("{} {content}{end}", it.stream));
        }
        lines
    }

    fn memory(&self) -> usize {
        self.http2.memory_usage().used.expect("it is counted") as usize
    }
}
