//! Stream sockets between a guest and the node (virtio 1.2, 5.10).
//!
//! Limits: `BUFFER_BYTES` each way for a stream, and `BACKLOG_MAX` streams that the node has not accepted.

use super::virtio::GuestTransport;
use super::{bytes_of, words_of};
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::vec::Vec;
use core::cell::RefCell;
use rayos_base::sorted::SortedMap;
use rayos_platform::memory::guest::GuestMemory;
use serde::{Deserialize, Serialize};

pub(crate) const GUEST_CID: u32 = 3;
const HOST_CID: u32 = 2;
const RECEIVE: usize = 0;
const SEND: usize = 1;
const HEADER_BYTES: usize = 44;
const BUFFER_BYTES: usize = 32 << 10;
const BACKLOG_MAX: usize = 64;
/// Packets served in one tick, in each direction.
const BATCH_PACKETS: usize = 32;
const FIRST_EPHEMERAL_PORT: u32 = 1 << 30;

const TYPE_STREAM: u32 = 1;
const OP_REQUEST: u32 = 1;
const OP_RESPONSE: u32 = 2;
const OP_RST: u32 = 3;
const OP_SHUTDOWN: u32 = 4;
const OP_RW: u32 = 5;
const OP_CREDIT_UPDATE: u32 = 6;
const OP_CREDIT_REQUEST: u32 = 7;
const SHUTDOWN_RECEIVE: u32 = 1;
const SHUTDOWN_SEND: u32 = 2;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Ports {
    node: u32,
    guest: u32,
}

#[derive(Clone, Default)]
pub struct Vsock(Rc<RefCell<SocketTable>>);

#[derive(Default)]
struct SocketTable {
    sockets: SortedMap<Ports, VsockSocket>,
    backlog: VecDeque<Ports>,
    /// The sockets that have a packet to send, in round-robin order. One that does not exist sends a reset.
    ready: VecDeque<Ports>,
    next_port: u32,
    /// Whether the guest has no receive buffer. It notifies the device when it adds one.
    is_starved: bool,
    has_received: bool,
    is_closed: bool,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct VsockSocket {
    received: VecDeque<u8>,
    unsent: VecDeque<u8>,
    /// A packet without data that is to be sent first.
    control: Option<u32>,
    tx_count: u32,
    forward_count: u32,
    reported_count: u32,
    peer_buffer_bytes: u32,
    peer_forward_count: u32,
    peer_shutdown: u32,
    is_finished: bool,
    has_sent_shutdown: bool,
    is_ready: bool,
}

/// The node's ends of a guest's streams, on their way to another node.
#[derive(Serialize, Deserialize)]
pub struct SavedVsock {
    kept: Vec<(Ports, VsockSocket)>,
    resets: Vec<Ports>,
    next_port: u32,
}

/// The node's end of a stream. Dropping it resets the stream.
pub struct VsockStream {
    vsock: Vsock,
    ports: Ports,
}

impl VsockSocket {
    /// The number of bytes that the guest has room for (5.10.6.3).
    const fn credit(&self) -> usize {
        self.peer_buffer_bytes
            .saturating_sub(self.tx_count.wrapping_sub(self.peer_forward_count)) as usize
    }

    fn next_operation(&self) -> Option<u32> {
        let unreported = self.forward_count.wrapping_sub(self.reported_count) as usize;
        if self.control.is_some() {
            self.control
        } else if !self.unsent.is_empty() && self.credit() > 0 {
            Some(OP_RW)
        } else if self.unsent.is_empty() && self.is_finished && !self.has_sent_shutdown {
            Some(OP_SHUTDOWN)
        } else if unreported >= BUFFER_BYTES / 2 {
            Some(OP_CREDIT_UPDATE)
        } else {
            None
        }
    }

    fn on_packet(&mut self, operation: u32, flags: u32, data: &[u8]) {
        match operation {
            OP_RW
                if self.received.len() + data.len() <= BUFFER_BYTES
                    && self.peer_shutdown & SHUTDOWN_SEND == 0 =>
            {
                self.received.extend(data)
            }
            OP_RESPONSE | OP_CREDIT_UPDATE => {}
            OP_CREDIT_REQUEST => {
                self.control.get_or_insert(OP_CREDIT_UPDATE);
            }
            OP_SHUTDOWN => self.peer_shutdown |= flags,
            _ => self.peer_shutdown = SHUTDOWN_RECEIVE | SHUTDOWN_SEND,
        }
    }
}

impl SocketTable {
    /// Changes a socket, and queues it if it has something to send then.
    fn update<R>(&mut self, ports: Ports, change: impl FnOnce(&mut VsockSocket) -> R) -> R {
        let socket = self.sockets.entry(ports).or_default();
        if self.is_closed {
            socket.on_packet(OP_RST, 0, &[]);
        }
        let result = change(socket);
        if socket.peer_shutdown & SHUTDOWN_RECEIVE != 0 {
            socket.unsent = VecDeque::new();
            socket.has_sent_shutdown = true;
        }
        if socket.next_operation().is_some() && !socket.is_ready {
            socket.is_ready = true;
            self.ready.push_back(ports);
        }
        result
    }

    /// A guest that takes no packets loses resets.
    fn reset(&mut self, ports: Ports) {
        const RESETS_MAX: usize = 4096;
        if self.ready.len() < self.sockets.len() + RESETS_MAX {
            self.ready.push_back(ports);
        }
    }
}

impl Vsock {
    pub fn connect(&self, port: u32) -> VsockStream {
        let mut table = self.0.borrow_mut();
        let ports = loop {
            table.next_port = (table.next_port + 1) % FIRST_EPHEMERAL_PORT;
            let ports = Ports {
                node: FIRST_EPHEMERAL_PORT + table.next_port,
                guest: port,
            };
            if !table.sockets.contains_key(&ports) {
                break ports;
            }
        };
        table.update(ports, |it| it.control = Some(OP_REQUEST));
        VsockStream {
            vsock: self.clone(),
            ports,
        }
    }

    /// Returns a stream that the guest has opened, to any port.
    pub fn accept(&self) -> Option<VsockStream> {
        let ports = self.0.borrow_mut().backlog.pop_front()?;
        Some(VsockStream {
            vsock: self.clone(),
            ports,
        })
    }

    /// Saves the streams `kept` for `restore`, which resets all others. No packet may pass after this call, or after
    /// the guest's memory has been copied.
    pub fn save(&self, kept: &[&VsockStream]) -> SavedVsock {
        let table = self.0.borrow();
        let save = |stream: &&VsockStream| {
            let socket = table.sockets.get(&stream.ports).cloned();
            (stream.ports, socket.unwrap_or_default())
        };
        let dropped = table
            .ready
            .iter()
            .filter(|it| !table.sockets.contains_key(*it));
        let mut resets = Vec::from_iter(dropped.chain(table.sockets.keys()).copied());
        resets.retain(|ports| kept.iter().all(|it| it.ports != *ports));
        SavedVsock {
            kept: kept.iter().map(save).collect(),
            resets,
            next_port: table.next_port,
        }
    }

    /// Continues the streams that `save` has kept, and returns them in the same order. There must be no streams yet.
    pub fn restore(&self, saved: SavedVsock) -> Vec<VsockStream> {
        let mut table = self.0.borrow_mut();
        table.next_port = saved.next_port % FIRST_EPHEMERAL_PORT;
        table.ready.extend(saved.resets);

        let mut streams = Vec::new();
        for (ports, mut socket) in saved.kept {
            socket.is_ready = false;
            table.update(ports, |it| *it = socket);
            streams.push(VsockStream {
                vsock: self.clone(),
                ports,
            });
        }
        streams
    }

    /// Ends all streams, because the guest is gone.
    pub fn close(&self) {
        self.0.borrow_mut().is_closed = true;
    }

    /// Returns whether the guest has sent a packet since the last call.
    pub fn take_has_received(&self) -> bool {
        core::mem::take(&mut self.0.borrow_mut().has_received)
    }

    #[inline]
    pub fn has_packets(&self) -> bool {
        let table = self.0.borrow();
        !table.ready.is_empty() && !table.is_starved
    }

    /// Handles a packet of the guest; `None` if it is malformed.
    pub fn on_packet(&self, packet: &[u8]) -> Option<()> {
        let (header, data) = packet.split_at_checked(HEADER_BYTES)?;
        let [
            GUEST_CID,
            0,
            HOST_CID,
            0,
            from,
            to,
            length,
            kind,
            flags,
            buffer_bytes,
            forward_count,
        ] = Vec::from_iter(words_of(header))[..]
        else {
            return None;
        };
        let ports = Ports {
            node: to,
            guest: from,
        };
        let data = data.get(..length as usize)?;

        let mut table = self.0.borrow_mut();
        table.has_received = true;
        let is_new = !table.sockets.contains_key(&ports);
        if is_new && (kind != OP_REQUEST << 16 | TYPE_STREAM || table.backlog.len() == BACKLOG_MAX)
        {
            if kind >> 16 != OP_RST {
                table.reset(ports);
            }
            return Some(());
        }

        if is_new {
            table.backlog.push_back(ports);
        }
        table.update(ports, |socket| {
            socket.peer_buffer_bytes = buffer_bytes;
            socket.peer_forward_count = forward_count;
            if is_new {
                socket.control = Some(OP_RESPONSE);
            } else {
                socket.on_packet(kind >> 16, flags, data);
            }
        });
        Some(())
    }

    /// Returns the next packet for the guest, with at most `data_max` bytes of data.
    pub fn next_packet(&self, data_max: usize) -> Option<Vec<u8>> {
        let mut table = self.0.borrow_mut();
        let ports = table.ready.pop_front()?;
        let header = |operation: u32, length: usize, forward_count| {
            let flags = if operation == OP_SHUTDOWN {
                SHUTDOWN_SEND
            } else {
                0
            };
            let kind = operation << 16 | TYPE_STREAM;
            [
                bytes_of(&[HOST_CID, 0, GUEST_CID, 0, ports.node, ports.guest]),
                bytes_of(&[
                    length as u32,
                    kind,
                    flags,
                    BUFFER_BYTES as u32,
                    forward_count,
                ]),
            ]
            .concat()
        };

        if !table.sockets.contains_key(&ports) {
            return Some(header(OP_RST, 0, 0));
        }

        Some(table.update(ports, |socket| {
            let operation = socket.next_operation().unwrap_or(OP_CREDIT_UPDATE);
            let (data, _) = socket.unsent.as_slices();
            let length = if operation == OP_RW {
                data.len().min(socket.credit()).min(data_max)
            } else {
                0
            };
            let mut packet = header(operation, length, socket.forward_count);
            packet.extend_from_slice(&data[..length]);

            socket.unsent.drain(..length);
            socket.tx_count = socket.tx_count.wrapping_add(length as u32);
            if operation == OP_SHUTDOWN {
                socket.has_sent_shutdown = true;
            }
            socket.control = None;
            socket.is_ready = false;
            socket.reported_count = socket.forward_count;
            packet
        }))
    }

    /// Moves a batch of packets each way; returns whether the guest may have sent more.
    pub fn serve(&self, transport: &mut GuestTransport, memory: &mut GuestMemory) -> bool {
        let mut has_more = true;
        for _ in 0..BATCH_PACKETS {
            let Some(chain) = transport.pop_available(SEND, memory) else {
                has_more = false;
                break;
            };
            let packet = chain.read(memory, 0, HEADER_BYTES + BUFFER_BYTES);
            if self.on_packet(&packet).is_none() {
                transport.counts.protocol_errors += 1;
            }
            transport.complete(SEND, memory, chain, &[]);
        }
        self.0.borrow_mut().is_starved = false;
        for _ in 0..BATCH_PACKETS {
            if !self.has_packets() {
                break;
            }
            let Some(chain) = transport.pop_available(RECEIVE, memory) else {
                self.0.borrow_mut().is_starved = true;
                break;
            };
            let data_max = chain.writable_len().saturating_sub(HEADER_BYTES).max(1);
            let packet = self.next_packet(data_max).unwrap_or_default();
            transport.complete(RECEIVE, memory, chain, &packet);
        }
        has_more
    }
}

impl VsockStream {
    fn update<R>(&self, change: impl FnOnce(&mut VsockSocket) -> R) -> R {
        self.vsock.0.borrow_mut().update(self.ports, change)
    }

    /// Writes as many bytes as fit. They are discarded if the guest has closed the stream.
    pub fn write(&self, bytes: &[u8]) -> usize {
        self.update(|socket| {
            let count = bytes
                .len()
                .min(BUFFER_BYTES.saturating_sub(socket.unsent.len()));
            socket.unsent.extend(&bytes[..count]);
            count
        })
    }

    pub fn has_room(&self) -> bool {
        self.update(|it| it.unsent.len() < BUFFER_BYTES)
    }

    /// Writes beyond the buffer if necessary, so the caller must bound the length.
    pub fn write_all(&self, bytes: &[u8]) {
        self.update(|socket| socket.unsent.extend(bytes));
    }

    /// Passes the received bytes to `take`, which returns how many it consumed.
    pub fn read(&self, take: impl FnOnce(&[u8]) -> usize) -> usize {
        self.update(|socket| {
            let count = take(socket.received.make_contiguous());
            socket.received.drain(..count);
            socket.forward_count = socket.forward_count.wrapping_add(count as u32);
            count
        })
    }

    /// Closes the write side. Returns whether the guest has got everything.
    pub fn finish(&self) -> bool {
        self.update(|socket| {
            socket.is_finished = true;
            socket.has_sent_shutdown
        })
    }

    pub fn is_peer_finished(&self) -> bool {
        self.update(|it| it.peer_shutdown & SHUTDOWN_SEND != 0)
    }

    pub fn is_at_eof(&self) -> bool {
        self.is_peer_finished() && self.update(|it| it.received.is_empty())
    }

    /// Whether the guest reads no more.
    pub fn is_broken(&self) -> bool {
        self.update(|it| it.peer_shutdown & SHUTDOWN_RECEIVE != 0)
    }
}

impl Drop for VsockStream {
    fn drop(&mut self) {
        let mut table = self.vsock.0.borrow_mut();
        let socket = table.sockets.remove(&self.ports);
        if socket.is_some_and(|it| !it.is_ready) {
            table.reset(self.ports);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends a packet of a guest that has a buffer of 5 bytes, and has read `count`.
    fn send(vsock: &Vsock, port: u32, operation: u32, count: u32, data: &[u8]) {
        let length = data.len() as u32;
        let kind = operation << 16 | TYPE_STREAM;
        let header = bytes_of(&[3, 0, 2, 0, port, 1, length, kind, 0, 5, count]);
        vsock.on_packet(&[&header, data].concat()).unwrap();
    }

    /// Returns the operation and the length of each packet for the guest.
    fn packets(vsock: &Vsock) -> Vec<(u32, usize)> {
        let all = core::iter::from_fn(|| vsock.next_packet(4));
        all.map(|it| (it[30].into(), it.len() - HEADER_BYTES))
            .collect()
    }

    #[test]
    fn data_waits_for_credit_and_the_shutdown_for_the_data() {
        let vsock = Vsock::default();
        send(&vsock, 9, OP_REQUEST, 0, &[]);
        let stream = vsock.accept().unwrap();
        assert_eq!((stream.write(b"1234567"), stream.finish()), (7, false));
        assert_eq!(packets(&vsock), [(OP_RESPONSE, 0), (OP_RW, 4), (OP_RW, 1)]);
        send(&vsock, 9, OP_CREDIT_UPDATE, 5, &[]);
        assert_eq!(packets(&vsock), [(OP_RW, 2), (OP_SHUTDOWN, 0)]);
        drop(stream);
        assert_eq!(packets(&vsock), [(OP_RST, 0)]);
    }

    #[test]
    fn a_kept_stream_goes_on_at_another_node_and_the_others_are_reset() {
        let source = Vsock::default();
        let [kept, _other] = [8, 9].map(|port| {
            send(&source, port, OP_REQUEST, 0, &[]);
            source.accept().unwrap()
        });
        send(&source, 8, OP_RW, 0, b"unread");
        kept.write(b"1234567");
        packets(&source);

        let destination = Vsock::default();
        let streams = destination.restore(source.save(&[&kept]));
        send(&destination, 8, OP_CREDIT_UPDATE, 5, &[]);
        assert_eq!(packets(&destination), [(OP_RST, 0), (OP_RW, 2)]);
        assert_eq!(streams[0].read(<[u8]>::len), 6);
    }

    #[test]
    fn a_guest_that_floods_takes_bounded_memory() {
        let vsock = Vsock::default();
        for port in 0..10_000 {
            send(&vsock, port, OP_REQUEST, 0, &[]);
            send(&vsock, 0, OP_RW, 0, &[0; 64]);
        }
        assert!(packets(&vsock).len() < 5000);
        let streams = Vec::from_iter(core::iter::from_fn(|| vsock.accept()));
        assert_eq!(streams.len(), BACKLOG_MAX);
        assert_eq!(streams[0].read(<[u8]>::len), BUFFER_BYTES);
        assert!(streams[0].is_at_eof() && !streams[1].is_broken());
    }
}
