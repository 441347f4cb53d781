//! The guest's end of the streams to the node (virtio 1.2, 5.10).

use super::vcpu::Cpu;
use super::virtio::{BUFFER_BYTES, Device, Queue};
use rayos_init_protocol::{PORT, decode_within, encode};
use rayos_vmm::devices::VmDeviceKind;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const GUEST_CID: u32 = 3;
const HOST_CID: u32 = 2;
const HEADER_BYTES: usize = 44;
/// The guest takes whatever arrives.
const RECEIVE_BUFFER_BYTES: u32 = 1 << 30;

const TYPE_STREAM: u32 = 1;
const OP_REQUEST: u32 = 1;
const OP_RESPONSE: u32 = 2;
const OP_RST: u32 = 3;
const OP_SHUTDOWN: u32 = 4;
const OP_RW: u32 = 5;
const SHUTDOWN_BOTH: u32 = 3;

/// The node's port of a stream. The guest's is always `PORT`.
pub(super) type StreamId = u32;

#[derive(Default, PartialEq, Serialize, Deserialize)]
enum Reader {
    /// It has no use for a stream that was reset.
    #[default]
    Init,
    /// A client of the Docker socket.
    Client,
    /// As in Linux, such a client can still read what has arrived before a reset.
    ResetClient,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Stream {
    pub received: Vec<u8>,
    unsent: Vec<u8>,
    /// The packet that opens or accepts the stream, until it is sent.
    handshake: Option<u32>,
    is_closing: bool,
    reader: Reader,
    sent_count: u32,
    /// The value that `sent_count` may reach.
    credit_limit: u32,
}

impl Stream {
    pub fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        take_message(&mut self.received)
    }

    pub fn is_reset(&self) -> bool {
        self.reader == Reader::ResetClient
    }

    /// Returns the operation and the data of the next packet.
    fn next_packet(&mut self) -> Option<(u32, Vec<u8>)> {
        if let Some(operation) = self.handshake.take() {
            return Some((operation, Vec::new()));
        }
        if self.unsent.is_empty() {
            return self.is_closing.then(|| (OP_SHUTDOWN, Vec::new()));
        }

        let credit = self.credit_limit.wrapping_sub(self.sent_count) as usize;
        let length = self
            .unsent
            .len()
            .min(credit)
            .min(BUFFER_BYTES - HEADER_BYTES);
        self.sent_count = self.sent_count.wrapping_add(length as u32);
        (length > 0).then(|| (OP_RW, self.unsent.drain(..length).collect()))
    }
}

/// Removes the first message from `received`, if it is complete.
pub(super) fn take_message<T: DeserializeOwned>(received: &mut Vec<u8>) -> Option<T> {
    let decoded = decode_within(received, usize::MAX);
    let (message, length) = decoded.unwrap_or_else(|_| panic!("invalid message {received:?}"))?;
    received.drain(..length);
    Some(message)
}

#[derive(Serialize, Deserialize)]
pub(super) struct Vsock {
    rx: Queue,
    tx: Queue,
    /// A stream is gone once it has been reset or closed.
    pub streams: BTreeMap<StreamId, Stream>,
}

impl Vsock {
    pub fn start(cpu: &mut Cpu) -> Self {
        let [rx, tx] = Device::fixed(VmDeviceKind::Vsock).start(cpu, 0, [0, 1]);
        Self {
            rx,
            tx,
            streams: BTreeMap::new(),
        }
    }

    pub fn connect(&mut self) -> StreamId {
        let stream = Stream {
            handshake: Some(OP_REQUEST),
            ..Stream::default()
        };
        self.streams.insert(PORT, stream);
        PORT
    }

    pub fn send(&mut self, id: StreamId, message: &impl Serialize) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.unsent.extend(encode(message));
        }
    }

    /// Hands the stream to a client of the Docker socket, and sends that client's bytes.
    pub fn relay(&mut self, id: StreamId, bytes: &[u8]) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.reader = Reader::Client;
            stream.unsent.extend(bytes);
        }
    }

    /// Sends a last message.
    pub fn finish(&mut self, id: StreamId, message: &impl Serialize) {
        self.send(id, message);
        self.close(id);
    }

    pub fn close(&mut self, id: StreamId) {
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.is_closing = true;
        }
    }

    /// Takes the node's packets, and returns the streams that the node has opened.
    pub fn receive(&mut self, cpu: &mut Cpu) -> Vec<StreamId> {
        while self.tx.take(cpu).is_some() {}

        let mut opened = Vec::new();
        while let Some(packet) = self.rx.take(cpu) {
            let (words, _) = packet[..HEADER_BYTES].as_chunks();
            let word = |index: usize| u32::from_le_bytes(words[index]);
            let id = word(4);
            match word(7) >> 16 {
                OP_RST => match self.streams.get_mut(&id) {
                    Some(stream) if stream.reader != Reader::Init => {
                        stream.reader = Reader::ResetClient;
                        stream.unsent.clear();
                    }
                    _ => drop(self.streams.remove(&id)),
                },
                OP_REQUEST => {
                    self.streams.entry(id).or_default().handshake = Some(OP_RESPONSE);
                    opened.push(id);
                }
                _ => {}
            }

            if let Some(stream) = self.streams.get_mut(&id) {
                stream.credit_limit = word(9).wrapping_add(word(10));
                stream.received.extend(&packet[HEADER_BYTES..]);
            }
        }
        opened
    }

    pub fn transmit(&mut self, cpu: &mut Cpu) {
        self.streams.retain(|id, stream| {
            while self.tx.has_room()
                && let Some((operation, data)) = stream.next_packet()
            {
                self.tx.add(cpu, packet(*id, operation, &data), 0);
                if operation == OP_SHUTDOWN {
                    return false;
                }
            }
            true
        });
        self.tx.notify(cpu);
        self.rx.refill(cpu);
    }
}

fn packet(id: StreamId, operation: u32, data: &[u8]) -> Vec<u8> {
    let addresses = [GUEST_CID, 0, HOST_CID, 0, PORT, id];
    let kind = operation << 16 | TYPE_STREAM;
    let rest = [
        data.len() as u32,
        kind,
        SHUTDOWN_BOTH,
        RECEIVE_BUFFER_BYTES,
        0,
    ];
    let header = addresses.into_iter().chain(rest).flat_map(u32::to_le_bytes);
    header.chain(data.iter().copied()).collect()
}
