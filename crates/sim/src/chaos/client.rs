//! The host on the LAN from which all clients connect.

use super::executor::Timers;
use super::{Failure, Response, Sim};
use crate::Host;
use crate::peer::Peer;
use crate::segment::Segment;
use rayos_base::time::{Duration, Instant};
use smoltcp::iface::SocketHandle;
use smoltcp::socket::tcp::{Socket, State};
use std::cell::{RefCell, RefMut};
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;

/// The last byte of the host's address.
const HOST_NUMBER: u8 = 99;
const BUFFER_BYTES: usize = 64 << 10;
const ARP_DELAY: Duration = Duration::from_millis(1);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a closed socket waits for the other side to close.
const LINGER: Duration = Duration::from_secs(60);

pub(super) struct ClientHost {
    peer: Peer,
    /// The sockets of dropped streams, each with its deadline.
    closing: Vec<(SocketHandle, Instant)>,
}

impl ClientHost {
    pub fn new(lan: &Segment, seed: u64) -> Self {
        Self {
            peer: Peer::on_lan(lan, seed, HOST_NUMBER),
            closing: Vec::new(),
        }
    }

    pub fn poll(&mut self, now: Instant) {
        self.peer.poll(now);
        self.closing.retain(|&(handle, deadline)| {
            let is_lingering = self.peer.socket(handle).is_open() && now < deadline;
            if !is_lingering {
                self.peer.remove(handle);
            }
            is_lingering
        });
    }
}

/// A TCP connection. Dropping it closes it.
pub(crate) struct Stream {
    host: Rc<RefCell<ClientHost>>,
    timers: Rc<Timers>,
    handle: SocketHandle,
    remote: SocketAddr,
}

impl Stream {
    pub async fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        let mut rest = bytes;
        self.await_socket(REQUEST_TIMEOUT, |socket| {
            let Ok(count) = socket.send_slice(rest) else {
                return Some(Err("connection closed"));
            };
            rest = &rest[count..];
            rest.is_empty().then_some(Ok(()))
        })
        .await
    }

    /// Returns at least one byte. The end of the stream is an error.
    pub async fn read(&mut self, within: Duration) -> Result<Vec<u8>, Failure> {
        self.await_socket(within, |socket| {
            let mut bytes = vec![0; socket.recv_queue()];
            match socket.recv_slice(&mut bytes) {
                Ok(0) => None,
                Ok(_) => Some(Ok(bytes)),
                Err(_) => Some(Err("connection closed")),
            }
        })
        .await
    }

    async fn read_response(
        &mut self,
        is_head: bool,
        deadline: Instant,
    ) -> Result<Response, Failure> {
        let mut received = Vec::new();
        loop {
            let left = deadline.since(self.timers.now());
            let read = self.read(left).await;
            if let Ok(bytes) = &read {
                received.extend_from_slice(bytes);
            }
            // After a reset, the body may be incomplete.
            let has_ended = self.socket().state() == State::CloseWait;
            let parsed = Response::take(&mut received, is_head, has_ended);
            if let Some(response) = parsed.map_err(|reason| self.no_answer(&reason))? {
                return Ok(response);
            }
            read?;
        }
    }

    async fn await_socket<T>(
        &self,
        within: Duration,
        mut probe: impl FnMut(&mut Socket<'static>) -> Option<Result<T, &'static str>>,
    ) -> Result<T, Failure> {
        let result = self
            .timers
            .until(within, || probe(&mut self.socket()))
            .await;
        let result = result.unwrap_or(Err("timed out"));
        result.map_err(|reason| self.no_answer(reason))
    }

    fn socket(&self) -> RefMut<'_, Socket<'static>> {
        RefMut::map(self.host.borrow_mut(), |host| host.peer.socket(self.handle))
    }

    fn no_answer(&self, reason: &str) -> Failure {
        Failure::NoAnswer(format!("{}: {reason}", self.remote))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let mut host = self.host.borrow_mut();
        let socket = host.peer.socket(self.handle);
        // A request that its client has given up is not sent again.
        if socket.send_queue() > 0 {
            socket.abort();
        } else {
            socket.close();
        }
        host.closing.push((self.handle, self.timers.now() + LINGER));
    }
}

impl Sim {
    pub async fn connect(&self, address: Ipv4Addr, port: u16) -> Result<Stream, Failure> {
        self.client.borrow_mut().peer.send_arp_request(address);
        self.sleep(ARP_DELAY).await;
        let remote = SocketAddr::from((address, port));
        let handle = self.client.borrow_mut().peer.dial(remote, BUFFER_BYTES);
        let stream = Stream {
            host: self.client.clone(),
            timers: self.timers.clone(),
            handle,
            remote,
        };
        stream.socket().set_nagle_enabled(false);
        stream.socket().set_ack_delay(None);
        let handshake = stream.await_socket(CONNECT_TIMEOUT, |socket| match socket.state() {
            State::SynSent => None,
            State::Closed => Some(Err("connection refused")),
            _ => Some(Ok(())),
        });
        handshake.await?;
        Ok(stream)
    }

    /// Sends an HTTP/1 request on a new connection. A response with any status is a success.
    pub async fn http(
        &self,
        address: Ipv4Addr,
        port: u16,
        request: &[u8],
    ) -> Result<Response, Failure> {
        let deadline = self.now() + REQUEST_TIMEOUT;
        let mut stream = self.connect(address, port).await?;
        // A server may refuse a request, and close the connection, before it has read the body.
        let _ = stream.write(request).await;
        stream
            .read_response(request.starts_with(b"HEAD "), deadline)
            .await
    }
}
