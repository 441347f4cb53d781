//! The TLS port of the Docker API, for clients with a certificate.
//!
//! Invariants: the port is open only while some user has a certificate. An unauthenticated client uses no resources of
//! this module. The network's TLS layer keeps a new connection, under its own limits, until the client has sent data.
//! This module then accepts or refuses the client at once.

use super::{Docker, Lookup};
use crate::net::network::Network;
use crate::net::tls::TlsPort;
use crate::security::Security;
use crate::security::users::{Authenticator, SecretHash};
use crate::subsystem::{KernelContext, Pipe, SharedPipe};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_audit::{Kind, Level, Outcome, TrailEvent, Verb};
use rayos_base::offenders::client_prefix;
use rayos_base::subject::Subject;
use rayos_base::time::Duration;
use rayos_docker::system::refusal;
use rayos_socket::stream::{StreamId, StreamState, Streams};
use rayos_tcp::{ServicePorts, TcpOptions};

pub(super) const PORT: u16 = 2376;
const INPUT_BYTES_MAX: usize = 64 << 10;
const _: () = assert!(INPUT_BYTES_MAX > rayos_docker::HEAD_BYTES_MAX);
/// The TCP options of a client's connection. Keep-alive is on, because a stream such as `docker events` can be silent
/// for long, and a client that has vanished would otherwise go unnoticed.
const TCP_OPTIONS: TcpOptions = TcpOptions {
    keep_alive: Some(Duration::from_secs(60)),
    ..TcpOptions::NO_DELAY
};
const NOT_ACCEPTED: &str =
    "the certificate is unknown, revoked or expired; see user certificate create";

#[derive(Default)]
pub(super) struct DockerPort {
    /// The result of opening the port. `None` if no attempt has been made, as when no user has a certificate.
    pub opened: Option<Result<(), &'static str>>,
    /// Whether a client's pipe (its input and output buffers) has changed in this tick. The connection's task may not
    /// have seen the change, so it needs another tick.
    pub has_changed: bool,
    ports: ServicePorts,
    clients: Vec<(StreamId, SharedPipe)>,
}

impl Docker {
    pub(super) fn accept_tls_clients(&mut self, cx: &mut KernelContext) {
        self.port.update_listener(cx);
        while let Some(id) = self.port.next_client(cx) {
            if let Err(response) = self.admit(cx, id) {
                self.port.refuse(cx, id, &response);
            }
        }
    }

    /// Authenticates a new client by its certificate, and starts serving it. The error is the HTTP response to send.
    fn admit(&mut self, cx: &mut KernelContext, id: StreamId) -> Result<(), String> {
        let fingerprint = cx.get::<Network>().tls.client_fingerprint(id);
        let hash = fingerprint.map(SecretHash);
        let caller = hash.and_then(|it| Authenticator::new(cx).by_certificate(it));
        let Some((hash, caller)) = hash.zip(caller) else {
            audit_denial(cx, id);
            return Err(refusal("401 Unauthorized", NOT_ACCEPTED));
        };
        let pipe = SharedPipe::default();
        self.accept(cx, pipe.clone(), caller)
            .map_err(|failure| refusal("503 Service Unavailable", &failure.text))?;
        audit_login(cx, id, caller.subject, hash);
        cx.get_mut::<Network>()
            .tcp_mut()
            .set_options(id, TCP_OPTIONS);
        self.port.clients.push((id, pipe));
        Ok(())
    }
}

fn audit_login(cx: &mut KernelContext, id: StreamId, subject: Subject, hash: SecretHash) {
    let Some((_, peer)) = cx.get::<Network>().tcp().endpoints(id) else {
        return;
    };
    let now = cx.now();
    let security = cx.get_mut::<Security>();
    if security.admit_to_trail(now, subject) {
        let event = TrailEvent::new(Kind::Security, Verb::LogIn, &peer.address.to_string())
            .with_subject(subject)
            .with_level(Level::Notice)
            .with_outcome(Outcome::Allowed)
            .with_text(format_args!("certificate {}", hash.id()));
        security.audit.append(now, event);
    }
}

fn audit_denial(cx: &mut KernelContext, id: StreamId) {
    let Some((_, peer)) = cx.get::<Network>().tcp().endpoints(id) else {
        return;
    };
    let now = cx.now();
    let client = client_prefix(peer.address);
    let event = TrailEvent::login_denied(format_args!("{client}"), "certificate not accepted");
    cx.get_mut::<Security>().audit.append(now, event);
}

impl DockerPort {
    pub(super) const fn has_clients(&self) -> bool {
        !self.clients.is_empty()
    }

    fn update_listener(&mut self, cx: &mut KernelContext) {
        if !cx.get::<Security>().users.has_certificates() {
            if self.opened.take() == Some(Ok(())) {
                cx.get_mut::<Network>().close_service(&mut self.ports, PORT);
            }
        } else if self.opened.is_none() && cx.accepts_commands() {
            self.opened = Some(cx.get_mut::<Network>().open_tls_port(PORT, TlsPort::Users));
        }
    }

    fn next_client(&self, cx: &mut KernelContext) -> Option<StreamId> {
        if self.opened != Some(Ok(())) {
            return None;
        }
        let now = cx.now();
        let mut client = None;
        let network = cx.get_mut::<Network>();
        network.with_open_streams(now, &self.ports, |streams| client = streams.accept(PORT));
        client
    }

    fn refuse(&self, cx: &mut KernelContext, id: StreamId, response: &str) {
        let now = cx.now();
        let network = cx.get_mut::<Network>();
        network.with_open_streams(now, &self.ports, |streams| {
            streams.write(id, response.as_bytes());
            streams.release(id);
        });
    }

    /// Moves bytes between the connections and their pipes, and releases those that have ended.
    pub(super) fn relay(&mut self, cx: &mut KernelContext) {
        if !self.has_clients() {
            return;
        }
        let now = cx.now();
        let network = cx.get_mut::<Network>();
        network.with_open_streams(now, &self.ports, |streams| {
            self.clients.retain(|(id, pipe)| {
                let mut pipe = pipe.borrow_mut();
                self.has_changed |= maybe_receive(streams, *id, &mut pipe);
                self.has_changed |= maybe_send(streams, *id, &mut pipe);
                if !has_ended(streams.state(*id), &pipe) {
                    return true;
                }
                pipe.is_disconnected = true;
                streams.release(*id);
                self.has_changed = true;
                false
            });
        });
    }
}

fn maybe_receive(streams: &mut dyn Streams, id: StreamId, pipe: &mut Pipe) -> bool {
    let before = pipe.input.len();
    loop {
        let bytes = streams.readable(id);
        let count = bytes
            .len()
            .min(INPUT_BYTES_MAX.saturating_sub(pipe.input.len()));
        if count == 0 {
            break;
        }
        pipe.input.extend(&bytes[..count]);
        streams.consume(id, count);
    }
    if streams.state(id) == StreamState::Ended && !pipe.has_input_ended {
        pipe.has_input_ended = true;
        return true;
    }
    pipe.input.len() > before
}

fn maybe_send(streams: &mut dyn Streams, id: StreamId, pipe: &mut Pipe) -> bool {
    let before = pipe.output.len();
    while !pipe.output.is_empty() {
        let count = streams.write(id, pipe.output.as_slices().0);
        if count == 0 {
            break;
        }
        pipe.output.drain(..count);
    }
    pipe.output.len() < before
}

/// Whether a connection is over. A FIN from the client does not show whether the client has left or has only finished
/// sending. It counts as leaving, except on a connection that was upgraded to a raw stream: the client of
/// `docker attach` or `docker exec` may end its input and keep reading.
fn has_ended(state: StreamState, pipe: &Pipe) -> bool {
    let has_left = state == StreamState::Closed || (pipe.has_input_ended && !pipe.is_upgraded);
    let is_answered = pipe.verdict.is_some() && pipe.output.is_empty();
    has_left || is_answered
}
