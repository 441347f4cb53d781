//! Load balancers: ports whose connections go to one of several back ends.
//!
//! Limits: `BALANCERS_MAX`, `BACKENDS_MAX` for each, and TCP's connections, of which a client uses two.
//! Invariants: a connection that a back end refuses is retried on another; a slow receiver applies backpressure to the
//! sender.

mod commands;
mod flows;
mod session;
mod subsystem;

pub use subsystem::ENTRY;

use self::flows::UdpFlows;
use self::session::Session;
use crate::net::network::Network;
use crate::net::tls::TlsPort;
use crate::net::udp::UdpSocket;
use crate::subsystem::KernelContext;
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::time::Instant;
use rayos_proxy::backend::{AdminState, Backend};
use rayos_proxy::group::BackendGroup;
use rayos_proxy::sessions::ProxySessions;
use rayos_proxy::settings::{Name, ProxySettings};
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::SocketOwner;
use rayos_socket::stream::Streams;
use rayos_tcp::ServicePorts;

limits! {
    /// Load balancers of a node.
    BALANCERS_MAX = 8;
    /// Client flows across all UDP load balancers; the longest-idle flow is evicted.
    UDP_FLOWS_MAX = 256;
}

/// The TCP event queue of the load balancers.
const SOCKET_OWNER: SocketOwner = 1;
/// Connections that may wait until the next tick.
const BACKLOG: usize = 1024;
/// New connections per balancer and tick; bounded so that existing ones are not starved.
const ACCEPTS_PER_STEP: usize = 256;

counters! {
    /// Connection counters of a load balancer.
    pub struct Counters: "balancer" {
        /// Connections to a load balancer.
        connections,
        /// Connections accepted by another back end after the first one failed.
        redispatched,
        /// Connections that no back end accepted.
        refused,
    }
}

pub struct Balancer {
    /// Never reused, even after deletion.
    id: u32,
    pub name: Name,
    pub port: u16,
    /// The listening socket of a UDP balancer.
    socket: Option<UdpSocket>,
    pub settings: ProxySettings,
    pub group: BackendGroup,
    pub counters: Counters,
    /// The next step removes the balancer and closes its connections.
    is_deleted: bool,
}

#[derive(Default)]
pub struct Balancers {
    all: Vec<Balancer>,
    sessions: ProxySessions<Session>,
    flows: UdpFlows,
    ports: ServicePorts,
    last_id: u32,
    high_water: usize,
    refused: u64,
}

const UNKNOWN: &str = "no load balancer has that name; see lb status";

impl Balancers {
    fn new() -> Self {
        Self {
            ports: ServicePorts::owned_by(SOCKET_OWNER),
            ..Self::default()
        }
    }

    fn create(
        &mut self,
        name: Name,
        port: u16,
        settings: ProxySettings,
        seed: u64,
        network: &mut Network,
    ) -> Result<(), Failure> {
        if self.find(&name).is_ok() {
            return Err(
                "a load balancer has that name already; choose another, or delete it".into(),
            );
        }
        if self.all.len() >= BALANCERS_MAX {
            self.refused += 1;
            return Err("too many load balancers: 8 are possible; delete one".into());
        }
        settings.check_tls()?;
        let socket = settings
            .is_udp
            .then(|| network.open_datagrams(port))
            .transpose()?;
        if socket.is_none() {
            let opened = match settings.terminates_tls {
                true => network.open_tls(port, TlsPort::Standalone(settings.alpn)),
                false => network.open_port(&mut self.ports, port, BACKLOG),
            };
            opened.map_err(|why| Failure::new(format_args!("port {port}: {why}")))?;
        }
        self.last_id += 1;
        self.all.push(Balancer {
            id: self.last_id,
            name,
            port,
            socket,
            group: BackendGroup::new(settings.policy.clone(), seed),
            settings,
            counters: Counters::default(),
            is_deleted: false,
        });
        self.high_water = self.high_water.max(self.all.len());
        Ok(())
    }

    /// Deletes a balancer; its connections are closed in the next step.
    fn delete(&mut self, name: &str, cx: &mut KernelContext) -> Result<(), &'static str> {
        let balancer = self.find(name)?;
        balancer.is_deleted = true;
        let (now, port, socket) = (cx.now(), balancer.port, balancer.socket.take());
        cx.with(|network: &mut Network, cx| match socket {
            Some(socket) => {
                network.close_datagrams(now, (&mut cx.machine, &mut cx.handlers), socket)
            }
            None => network.close_service(&mut self.ports, port),
        });
        self.sessions.wake_all();
        Ok(())
    }

    fn list(&self) -> impl Iterator<Item = &Balancer> {
        self.all.iter().filter(|it| !it.is_deleted)
    }

    fn find(&mut self, name: &str) -> Result<&mut Balancer, &'static str> {
        let mut all = self.all.iter_mut();
        let found = all.find(|it| it.name.as_str() == name && !it.is_deleted);
        found.ok_or(UNKNOWN)
    }

    /// Takes a back end out of service, or brings it back.
    fn set_admin_state(
        &mut self,
        name: &str,
        address: Endpoint,
        admin_state: AdminState,
    ) -> Result<&Backend, &'static str> {
        if admin_state == AdminState::Offline {
            self.sessions.wake_all();
        }
        self.find(name)?.group.set_admin_state(address, admin_state)
    }

    fn step(&mut self, now: Instant, streams: &mut dyn Streams) {
        for balancer in &mut self.all {
            if balancer.is_deleted {
                balancer.group.end_checks(streams);
                continue;
            }
            balancer.group.check(now, streams);
            if balancer.settings.is_udp {
                continue;
            }
            for _ in 0..ACCEPTS_PER_STEP {
                let Some(client) = streams.accept(balancer.port) else {
                    break;
                };
                balancer.counters.connections += 1;
                let peer = streams.remote(client);
                let session = Session::new(now, balancer.id, client, peer);
                self.sessions.insert(client, session);
            }
        }
        self.all.retain(|balancer| !balancer.is_deleted);
        let all = &mut self.all;
        self.sessions.step(now, streams, &mut |session, streams| {
            let mut all = all.iter_mut();
            match all.find(|it| it.id == session.balancer) {
                Some(balancer) => session.step(now, balancer, streams),
                None => session.abort(streams),
            }
        });
    }
}
