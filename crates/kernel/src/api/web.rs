//! The HTTP server with its service, and their entry in the roster.

use super::{Api, Denied};
use crate::net::network::Network;
use crate::net::tls::TlsPort;
use crate::observe::history::{self, History};
use crate::security::Security;
use crate::security::audit::Event;
use crate::subsystem::{Around, Entry, Subsystem, Wanted};
use crate::workloads::containers::Containers;
use alloc::boxed::Box;
use rayos_base::asker::Asker;
use rayos_base::console::Console;
use rayos_base::limits::{API_WORKERS_MAX, HTTP_CONNECTIONS_MAX};
use rayos_base::log::Level;
use rayos_base::measurement::Visit;
use rayos_base::metric::Usage;
use rayos_base::subject::Subject;
use rayos_base::time::Instant;
use rayos_http::{ApiView, IDLE_TIME, RequestRecord, Server};
use rayos_socket::stream::Alpn;
use rayos_tcp::ServicePorts;

pub const ENTRY: Entry = Entry {
    commands: &[super::commands::ROWS],
    limits: &[super::live::OWN, super::terminal::OWN],
    consoles: API_WORKERS_MAX,
    service: Some(("web", HTTP_PORT)),
    ..Entry::of(|around| Box::new(Web::new(around)))
};

pub const HTTP_PORT: u16 = 80;
pub const HTTPS_PORT: u16 = 443;
/// Where `/metrics` is served and nothing else: a firewall can open it to monitoring alone.
pub const METRICS_PORT: u16 = 9100;
pub const PORTS: [u16; 2] = [HTTP_PORT, METRICS_PORT];
/// What one HTTP/3 connection may ask at the same time; it leaves places for other clients.
const HTTP3_REQUESTS: usize = HTTP_CONNECTIONS_MAX / 4;

pub struct Web {
    server: Server,
    api: Api,
    ports: ServicePorts,
    is_open: bool,
}

impl Web {
    fn new(around: &Around) -> Self {
        let config = &around.boot().config;
        let routes = around.routes().collect();
        let mut api = Api::new(
            config.token.clone(),
            config.is_api_open,
            config.hosts.clone(),
            routes,
        );
        api.file_bytes_max = Containers::file_bytes_max(around);
        Self {
            server: Server::new(&PORTS),
            api,
            ports: ServicePorts::default(),
            is_open: false,
        }
    }

    /// Listens, once; says why if it cannot.
    fn open(&mut self, network: &mut Network) -> Result<(), &'static str> {
        if self.is_open {
            return Ok(());
        }
        self.is_open = true;
        PORTS
            .into_iter()
            .try_for_each(|port| network.open_service(&mut self.ports, port, IDLE_TIME))?;
        network.open_tls(HTTPS_PORT, TlsPort::Beside(HTTP_PORT, Alpn::Http1))?;
        network.open_http3(HTTPS_PORT, HTTP_PORT, HTTP3_REQUESTS)
    }

    /// Who was not let in has an entry.
    fn record_strangers(&mut self, around: &mut Around) {
        around.evidence.take_from(self.api.evidence());
        let now = around.now();
        while let Some((peer, denied)) = self.api.take_denial() {
            let from = format_args!("{peer}");
            let event = match denied {
                Denied::Wrong => Event::wrong_token(Subject::Visitor, from),
                Denied::ShutOut => Event::shut_out(from),
                Denied::NoToken | Denied::Missing => Event::no_token(Subject::Visitor, from),
            };
            around.get_mut::<Security>().audit.append(now, event);
        }
    }

    /// Lets watch whoever may see the same in the shell.
    fn admit_watchers(&mut self, around: &mut Around) {
        let [command] = history::commands::ROWS else {
            return;
        };
        while let Some((place, subject)) = self.api.live.next_newcomer() {
            let permit = around.authorize(&Wanted {
                arguments: &[],
                subject,
                command,
                action: &command.actions[0],
                line: "observe history",
            });
            self.api.live.admit(place, permit.is_ok());
        }
    }

    pub fn view(&self, network: &Network) -> ApiView {
        let mut server = self.server.view();
        // Idle clients are with TCP, which lets them go.
        server.counters.idle_timeouts = PORTS.map(|port| network.tcp().hung_up(port)).iter().sum();
        ApiView {
            server,
            counters: self.api.counters(),
            workers_busy: self.api.workers_busy(),
            has_token: self.api.has_token(),
        }
    }

    /// The last HTTP requests, oldest first.
    pub fn requests(&self) -> impl Iterator<Item = &RequestRecord> {
        self.server.records()
    }
}

impl Web {
    /// Gives programs that have come to the commands that store them, and drops what was not taken.
    fn pass_on_files(&mut self, around: &mut Around) {
        let uploads = &mut around.get_mut::<Containers>().uploads;
        uploads.retain(|(worker, _)| self.api.is_busy(*worker));
        for (worker, file) in self.api.take_files() {
            uploads.retain(|(other, _)| *other != worker);
            uploads.push((worker, file));
        }
    }
}

impl Subsystem for Web {
    /// Takes requests to the workers, and answers to the clients.
    fn step(&mut self, around: &mut Around) {
        let now = around.now();
        let is_listening = around.is_listening();
        self.api.may_store_images =
            self.api.has_token() && Containers::may_receive(around, Subject::Api);
        for (path, bytes) in around.get_mut::<Containers>().served.drain(..) {
            self.api.on_served(&path, bytes);
        }
        self.server.clock = around.clock;
        around.with(|history: &mut History, around| {
            around.with(|network: &mut Network, around| {
                if is_listening && let Err(reason) = self.open(network) {
                    around.note(Level::Error, "http", format_args!("{reason}"));
                }
                let local_name = network.mdns.responder().and_then(|it| it.claimed());
                if self.api.local_name.as_deref() != local_name {
                    self.api.local_name = local_name.map(Into::into);
                }
                let ports = (&mut around.machine as _, &mut *around.handlers);
                network.with_sockets(now, ports, &self.ports, |streams, _| {
                    self.api.on_time(now);
                    self.api.step_terminals(now, streams);
                    self.server
                        .step(now, streams, &mut self.api, &mut around.spans);
                    self.api.live.step(now, streams, history);
                });
            });
        });
        self.pass_on_files(around);
        self.record_strangers(around);
        self.admit_watchers(around);
    }

    fn send(&mut self, around: &mut Around) {
        self.step(around);
    }

    fn next_deadline(&self, around: &Around) -> Option<Instant> {
        let now = around.now();
        let deadlines = [
            self.server.next_deadline(now),
            self.api.next_deadline(now),
            self.api.live.next_deadline(now),
        ];
        deadlines.into_iter().flatten().min()
    }

    fn is_at_rest(&self, _: &Around) -> bool {
        self.server.view().connections == 0 && self.api.next_deadline(Instant::ZERO).is_none()
    }

    fn visit_usages(&self, _: &Around, visit: &mut dyn FnMut(&Usage)) {
        visit(&self.server.usage());
        self.api.visit_usages(visit);
    }

    fn visit_measurements(&self, around: &Around, visit: &mut Visit<'_>) {
        let view = self.view(around.get::<Network>());
        view.server.counters.visit(&[], visit);
        view.counters.visit(&[], visit);
    }

    fn retire(&mut self, around: &mut Around) {
        for port in PORTS.into_iter().chain([HTTPS_PORT]) {
            around
                .get_mut::<Network>()
                .abort_service(&mut self.ports, port);
        }
    }

    fn console(&mut self, index: usize) -> Option<&mut dyn Console> {
        self.api.console(index)
    }

    fn asker(&self, index: usize) -> Asker {
        self.api.asker(index)
    }

    fn on_session_left(&mut self, index: usize) {
        self.api.on_session_left(index);
    }
}
