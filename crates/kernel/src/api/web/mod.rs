//! The web subsystem: the HTTP server and the API service.
//!
//! Each request becomes a command line, which a worker feeds to its own shell session, relaying the response. The shell
//! and the API therefore share the same handlers.

mod commands;
mod credentials;
pub mod limits;
pub mod line;
mod live;
mod openapi;
mod origin;
mod page;
mod route;
mod serve;
mod service;
#[cfg(test)]
mod tests;
mod worker;

pub use credentials::ApiAuthError;
pub use service::Api;

use crate::certificates::Certificates;
use crate::mesh::gateway::Mesh;
pub(crate) use crate::net::directory::METRICS_PORT;
use crate::net::network::Network;
use crate::net::tls::TlsPort;
use crate::observe::archive;
use crate::security::Security;
use crate::security::users::Authenticator;
use crate::subsystem::{CommandRequest, KernelContext, Subsystem, SubsystemEntry, uses};
use crate::workloads::containers::Containers;
use alloc::boxed::Box;
use core::task::Poll;
use rayos_audit::TrailEvent;
use rayos_base::log::Level;
use rayos_base::measurement::MeasurementVisitor;
use rayos_base::metric::Usage;
use rayos_base::subject::Subject;
use rayos_base::time::Instant;
use rayos_http::limits::HTTP_CONNECTIONS_MAX;
use rayos_http::virtual_hosts::{HTTP_PORT, HTTPS_PORT};
use rayos_http::{HttpServer, HttpServerView, IDLE_TIMEOUT};
use rayos_monitoring::history::MetricHistory;
use rayos_socket::stream::Alpn;
use rayos_tcp::ServicePorts;

uses!(Web: Security, Network, Containers, MetricHistory, Mesh);

pub(crate) const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS, serve::COMMANDS],
    limits: &[
        limits::LIMITS,
        rayos_http::limits::LIMITS,
        live::LIMITS,
        service::terminal::LIMITS,
    ],
    service: Some(("web", HTTP_PORT)),
    listens_while_idle: true,
    ..SubsystemEntry::with_constructor(|cx| Box::new(Web::new(cx)))
};

pub(crate) const PORTS: [u16; 2] = [HTTP_PORT, METRICS_PORT];
/// The maximum number of concurrent requests per HTTP/3 connection. The limit leaves slots free for other clients.
const HTTP3_REQUESTS: usize = HTTP_CONNECTIONS_MAX / 4;

pub(crate) struct Web {
    server: HttpServer,
    /// The control loop runs a shell session for each of its workers.
    pub(crate) api: Api,
    ports: ServicePorts,
    is_open: bool,
}

impl Web {
    fn new(cx: &KernelContext) -> Self {
        let config = &cx.boot_view().config;
        let routes = cx.routes().collect();
        let mut api = Api::new(
            config.token.clone(),
            config.is_api_open,
            config.hosts.clone(),
            routes,
        );
        api.catalog = Some(cx.catalog);
        api.file_bytes_max = Containers::program_bytes_max(cx);
        Self {
            server: HttpServer::new(&PORTS),
            api,
            ports: ServicePorts::default(),
            is_open: false,
        }
    }

    /// Opens the ports on the first call.
    fn open(&mut self, network: &mut Network) -> Result<(), &'static str> {
        if self.is_open {
            return Ok(());
        }
        self.is_open = true;
        PORTS
            .into_iter()
            .try_for_each(|port| network.open_service(&mut self.ports, port, IDLE_TIMEOUT))?;
        network.open_tls_port(HTTPS_PORT, TlsPort::SharedWith(HTTP_PORT, Alpn::Http1))?;
        network.open_http3(HTTPS_PORT, HTTP_PORT, HTTP3_REQUESTS)
    }

    /// Records denied requests in the audit trail.
    fn audit_denials(&mut self, cx: &mut KernelContext) {
        cx.evidence
            .take_from(&mut self.api.credentials.offenders.evidence);
        let now = cx.now();
        while let Some((peer, denied)) = self.api.take_denial() {
            let from = format_args!("{peer}");
            let event = match denied {
                ApiAuthError::Wrong => TrailEvent::login_denied(from, "wrong token"),
                ApiAuthError::RateLimited => TrailEvent::address_blocked(from),
                ApiAuthError::NoToken | ApiAuthError::Missing => {
                    TrailEvent::login_denied(from, "no token")
                }
            };
            cx.get_mut::<Security>().audit.append(now, event);
        }
    }

    /// Authorises each new live view as if its client had run the command `observe history`.
    fn admit_watchers(&mut self, cx: &mut KernelContext) {
        let command = &archive::commands::COMMANDS[0];
        while let Some((slot, subject)) = self.api.live.next_to_authorize() {
            let permit = cx.authorize(&CommandRequest {
                arguments: &[],
                subject,
                command,
                action: &command.actions[0],
                line: "observe history",
                is_scoped: false,
            });
            self.api.live.set_authorized(slot, permit.is_ok());
        }
    }

    pub(crate) fn view(&self, network: &Network) -> HttpServerView {
        let mut server = self.server.view();
        // Take this count from TCP, which is the layer that times out idle connections.
        server.counters.idle_timeouts = PORTS
            .map(|port| network.tcp().idle_close_count(port))
            .iter()
            .sum();
        server
    }
}

impl Subsystem for Web {
    /// Passes requests to workers and responses to clients.
    fn step(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        let is_listening = cx.accepts_commands();
        self.api.may_store_images =
            self.api.has_token() && Containers::may_upload(cx, Subject::Api);
        for (path, bytes) in cx.get_mut::<Containers>().served.drain(..) {
            self.api.on_file_read(&path, bytes);
        }

        for worker in &mut self.api.workers {
            worker.generate_document();
            worker.relay_download(now);
            if let Some(path) = worker.awaited_public_path()
                && let Poll::Ready(file) = Certificates::poll_public_file(cx, path)
            {
                worker.on_public_file(file.as_deref());
            }
        }

        self.server.clock = cx.clock;
        self.server.virtual_hosts.names = cx.get::<Mesh>().gateway.registry.virtual_hosts.clone();
        let authenticator = Authenticator::new(cx);
        self.api.live.deny_revoked(&authenticator);
        self.api.credentials.authenticator = authenticator;

        cx.with(|history: &mut MetricHistory, cx| {
            cx.with(|network: &mut Network, cx| {
                if is_listening && let Err(reason) = self.open(network) {
                    cx.write_log(Level::Error, "http", format_args!("{reason}"));
                }
                let local_name = network.mdns.responder().and_then(|it| it.claimed_name());
                if self.api.local_name.as_deref() != local_name {
                    self.api.local_name = local_name.map(Into::into);
                }

                let ports = (&mut cx.machine as _, &mut *cx.handlers);
                network.with_sockets(now, ports, &self.ports, |streams, _| {
                    self.api.on_time(now);
                    self.api.step_terminals(now, streams);
                    self.server.step(now, streams, &mut self.api, &mut cx.spans);
                    self.api.live.step(now, streams, history);
                });
            });
        });

        for handover in self.server.virtual_hosts.handovers.drain(..) {
            Mesh::take_over(cx, handover);
        }
        self.audit_denials(cx);
        self.admit_watchers(cx);
    }

    fn send(&mut self, cx: &mut KernelContext) {
        self.step(cx);
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        let now = cx.now();
        let deadlines = [
            self.server.next_deadline(now),
            self.api.next_deadline(now),
            self.api.live.next_deadline(now),
        ];
        deadlines.into_iter().flatten().min()
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        self.server.view().connections == 0 && self.api.next_deadline(Instant::ZERO).is_none()
    }

    fn visit_usages(&self, _: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.server.usage());
        self.api.visit_usages(visit);
    }

    fn visit_measurements(&self, cx: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        let view = self.view(cx.get::<Network>());
        view.counters.visit(&[], visit);
        self.api.counters().visit(&[], visit);
    }

    fn retire(&mut self, cx: &mut KernelContext) {
        for port in PORTS.into_iter().chain([HTTPS_PORT]) {
            cx.get_mut::<Network>().abort_service(&mut self.ports, port);
        }
    }
}
