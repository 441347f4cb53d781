//! Connects QUIC to its UDP sockets and to the workers.

use super::tls::{TLS_JOBS_MAX, Tls};
use crate::subsystem::KernelContext;
use alloc::borrow::ToOwned;
use alloc::vec::Vec;
use rayos_base::job::JobOptions;
use rayos_base::oneshot::Receiver;
use rayos_base::tenant::Tenant;
use rayos_base::time::Duration;
use rayos_http::http3::Http3;
use rayos_http::quic::{Quic, QuicHandshakeResult, QuicPath};
use rayos_ip::stack::Stack;
use rayos_ip::udp::{UdpError, UdpSocket};
use rayos_socket::packet::protocol;

/// Approximate time for a key exchange and a signature.
const HANDSHAKE_CPU_TIME: Duration = Duration::from_micros(300);
/// The memory that QUIC may always use, so that a node with a full heap can still be administered.
const BYTES_MIN: usize = 512 << 10;

pub struct QuicSockets {
    pub http3: Http3,
    /// The listening sockets, each with its port. A socket stays open while any connection uses it.
    sockets: Vec<(u16, UdpSocket)>,
    client: Option<UdpSocket>,
    jobs: Vec<(u32, Receiver<QuicHandshakeResult>)>,
}

impl QuicSockets {
    pub fn new(secret: [u8; 32], memory_bytes: u64) -> Self {
        Self {
            http3: Http3::new(Quic::new(secret, memory_bytes as usize)),
            sockets: Vec::new(),
            client: None,
            jobs: Vec::new(),
        }
    }

    fn socket_at(&self, port: u16) -> Option<UdpSocket> {
        self.sockets
            .iter()
            .find(|(it, _)| *it == port)
            .map(|(_, socket)| *socket)
    }

    /// Receives datagrams; called before the services run.
    pub(super) fn step(&mut self, stack: &mut Stack, tls: &Tls, cx: &mut KernelContext) {
        let now = cx.now();
        let quic = &mut self.http3.quic;
        quic.shared.now = now;
        quic.shared
            .memory
            .set_spare_heap_bytes(tls.spare_bytes + BYTES_MIN);

        for (serial, receiver) in self.jobs.extract_if(.., |(_, it)| it.is_ready()) {
            let result = receiver.try_recv().and_then(Result::ok);
            quic.on_handshake_job_done(serial, result.ok_or("internal TLS error"));
        }

        let mut tx = stack.tx(now, &mut cx.machine, &mut *cx.handlers);
        let mut bytes = Vec::new();
        for socket in self.sockets.iter().map(|(_, it)| *it).chain(self.client) {
            while let Some(datagram) = tx.take_udp(socket) {
                let local = datagram.local;
                let remote = datagram.remote;
                datagram.payload().clone_into(&mut bytes);
                tx.release_udp(datagram);

                let guard = &mut tx.stack.firewall.guard;
                if Some(socket) != self.client && guard.is_blocked(remote.address) {
                    guard.dropped += 1;
                    continue;
                }

                let interfaces = &tx.stack.interfaces;
                let is_own = interfaces
                    .find_by_address(Tenant::KERNEL, local.address)
                    .is_some();
                if is_own || local.address.is_loopback() {
                    quic.receive(QuicPath { local, remote }, &mut bytes);
                }
            }
        }

        self.http3.step();
    }

    /// Sends datagrams; called after the services have run.
    pub(super) fn send(&mut self, stack: &mut Stack, tls: &Tls, cx: &mut KernelContext) {
        self.start_jobs(tls, cx);

        let now = cx.now();
        let mut tx = stack.tx(now, &mut cx.machine, &mut *cx.handlers);
        let quic = &mut self.http3.quic;
        quic.shared.now = now;
        quic.transmit(&mut |QuicPath { local, remote }, datagram| {
            let listening = self.sockets.iter().find(|(port, _)| *port == local.port);
            if listening.is_none() && self.client.is_none() {
                self.client = tx.bind_udp(Tenant::KERNEL, None, 0).ok();
            }
            let (socket, source) = match listening {
                Some((_, socket)) => (Some(*socket), Some(local.address)),
                None => (self.client, None),
            };
            if let Some(socket) = socket {
                // The layer below counts send errors; QUIC treats them as loss.
                let _ = tx.send_udp_from(socket, source, remote, datagram);
            }
        });

        if let Some(socket) = self.client
            && !quic.connections().any(|it| it.is_client)
        {
            self.client = None;
            tx.close_udp(socket);
        }

        let is_used = |port| {
            quic.listeners.contains_key(&port)
                || quic.connections().any(|it| it.path.local.port == port)
        };
        for (port, socket) in self.sockets.extract_if(.., |(port, _)| !is_used(*port)) {
            tx.stack
                .firewall
                .close_port(Tenant::KERNEL, protocol::UDP, port);
            tx.close_udp(socket);
        }
    }

    fn start_jobs(&mut self, tls: &Tls, cx: &mut KernelContext) {
        let Self { http3, jobs, .. } = self;
        while http3.quic.has_waiting_handshakes()
            && jobs.len() < TLS_JOBS_MAX
            && cx.jobs.has_capacity()
        {
            let Some(config) = tls.config.clone() else {
                break;
            };
            let Some((serial, job)) = http3.quic.take_handshake_job() else {
                break;
            };
            let options = JobOptions::normal(HANDSHAKE_CPU_TIME);
            let started = match config {
                Ok(config) => cx.start_job(options, move || job.run(&config)),
                Err(reason) => Err(reason),
            };
            match started {
                Ok(receiver) => jobs.push((serial, receiver)),
                Err(reason) => http3.quic.on_handshake_job_done(serial, Err(reason)),
            }
        }
    }

    /// Opens a UDP port, unless it is open already.
    pub(super) fn open_port(&mut self, stack: &mut Stack, port: u16) -> Result<(), UdpError> {
        if self.socket_at(port).is_none() {
            let socket = stack.open_udp_port(port)?;
            self.sockets.push((port, socket));
        }
        Ok(())
    }
}
