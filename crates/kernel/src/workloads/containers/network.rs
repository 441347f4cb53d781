//! A container's network access: its ports and outgoing connections.

use super::container::{Container, InstanceSlot, State};
use super::links::{Link, Pipe};
use super::program::ProgramError;
use super::service::exposed_port;
use super::{ContainerSettings, Counters, Lookup};
use crate::clients::NetClients;
use crate::net::network::Network;
use crate::subsystem::KernelContext;
use crate::workloads::name::Name;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::evidence::{Suspect, SuspectAction, fingerprint};
use rayos_base::log::Level;
use rayos_base::oneshot::{Receiver, channel};
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_socket::packet::Endpoint;
use rayos_socket::stream::{Alpn, ConnectError, StreamId, Streams, TlsMode};
use rayos_tcp::{ServicePorts, TcpStreams};
use rayos_wasi::{DialState, Errno, HostLookup, WasiConnections};

/// Delay after a denial, so that a program cannot flood the log and the audit trail.
const PENALTY: Duration = Duration::from_secs(1);

/// A scheduled service has this address plus its position among a container's destinations, wherever its replicas are.
/// The range is not routed (RFC 2544).
const SERVICE_ADDRESSES: Ipv4Addr = Ipv4Addr::new(198, 19, 0, 1);
/// The first virtual address for services of the same project, assigned in the order of `OutgoingState::peers`.
const PEER_ADDRESSES: Ipv4Addr = Ipv4Addr::new(198, 19, 128, 1);
const PEERS_MAX: usize = 1024;
/// The maximum number of denied lookups that are logged in one run of a Linux container.
const HINTS_MAX: u8 = 4;
const LINUX_BACKLOG: usize = 128;
const REPLACED_ANSWERS_MAX: usize = 32;

/// How long a connection may wait for its first byte.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(60);

/// A host and port that the container may connect to, as given with `--connect`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AllowedDestination {
    host: String,
    port: u16,
}

impl AllowedDestination {
    pub fn parse(word: &str) -> Option<Self> {
        let (host, port) = word.rsplit_once(':')?;
        let destination = Self {
            host: host.to_ascii_lowercase(),
            port: port.parse().ok().filter(|port| *port != 0)?,
        };
        let is_valid =
            destination.address().is_some() || rayos_dns::DomainName::parse(host).is_some();
        is_valid.then_some(destination)
    }

    fn address(&self) -> Option<IpAddr> {
        self.host.trim_matches(['[', ']']).parse().ok()
    }
}

impl fmt::Display for AllowedDestination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

type LookupReceiver = Receiver<Result<IpAddr, rayos_dns::DnsError>>;

#[derive(Default)]
pub struct OutgoingState {
    lookup: Option<(String, LookupReceiver)>,
    /// The address most recently returned to the program for each allowed host name.
    pub(super) resolved: SortedMap<String, IpAddr>,
    /// Earlier answers, newest first, which concurrent requests may still use.
    replaced: VecDeque<(String, IpAddr)>,
    /// The containers whose names the program has looked up.
    peers: Vec<Name>,
    hint_count: u8,
    held_until: Option<Instant>,
}

impl OutgoingState {
    fn record_answer(&mut self, host: &str, address: IpAddr) {
        let previous = self.resolved.insert(host.into(), address);
        if let Some(old) = previous
            && old != address
        {
            self.replaced.push_front((host.into(), old));
            self.replaced.truncate(REPLACED_ANSWERS_MAX);
        }
    }

    /// Whether `address` is that of the destination, or was an answer for its name.
    fn has_address(&self, destination: &AllowedDestination, address: IpAddr) -> bool {
        let resolved = self.resolved.get(&destination.host).copied();
        if destination.address().or(resolved) == Some(address) {
            return true;
        }
        let mut earlier = self.replaced.iter();
        earlier.any(|(host, old)| *host == destination.host && *old == address)
    }

    fn peer_at(&self, address: IpAddr) -> Option<Name> {
        let (_, name) = self.peer_addresses().find(|(own, _)| *own == address)?;
        Some(name.clone())
    }

    fn peer_addresses(&self) -> impl Iterator<Item = (Ipv4Addr, &Name)> {
        (PEER_ADDRESSES..).zip(&self.peers)
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        match &self.lookup {
            Some((_, receiver)) if receiver.is_ready() => Some(Instant::ZERO),
            _ => self.held_until,
        }
    }
}

/// The node's side of the containers' ports and connections.
#[derive(Default)]
pub(super) struct ContainerNetwork {
    pub ports: ServicePorts,
}

impl ContainerSettings {
    /// Whether `other` is a peer of this container, or of its parent.
    fn reaches(&self, other: &Self, all: &[Container]) -> bool {
        let owner = all.iter().find(|it| it.settings.name == *self.owner());
        owner.is_some_and(|it| it.settings.is_peer_of(other))
    }

    /// Returns the name under which `--connect` allows `host`, which may be short for a service of the project.
    fn allowed_host(&self, host: &str) -> Option<&str> {
        let hosts = || self.destinations.iter().map(|it| it.host.as_str());
        let full_name = self.name_in_project(host);
        let in_project = hosts().find(|it| Some(*it) == full_name.as_deref());
        in_project.or_else(|| hosts().find(|it| *it == host))
    }

    /// Returns the virtual address of `host`, if it is a scheduled service that `--connect` allows.
    fn resolve_service(&self, host: &str, cx: &KernelContext) -> Option<IpAddr> {
        let port = exposed_port(cx.config.current(), host)?;
        let mut services = self.service_addresses();
        let (address, _) = services.find(|(_, it)| it.host == host && it.port == port)?;
        Some(address)
    }

    fn service_addresses(&self) -> impl Iterator<Item = (IpAddr, &AllowedDestination)> {
        let addresses = (SERVICE_ADDRESSES..).map(IpAddr::V4);
        addresses.zip(&self.destinations)
    }
}

impl Container {
    fn connections(&mut self) -> Option<&mut WasiConnections> {
        let is_running = self.is_serving() && self.state != State::Paused;
        if !is_running {
            return None;
        }
        let instance = self.instance()?;
        Some(&mut instance.wasi_mut().connections)
    }

    /// Takes the program's next connect request.
    fn take_dialed(&mut self, now: Instant) -> Option<(usize, Endpoint)> {
        if self.outgoing.held_until.is_some_and(|until| now < until) {
            return None;
        }
        self.outgoing.held_until = None;
        self.connections()?.dialed.pop_front()
    }

    /// Resolves the name that the program is waiting for. Only allowed names are sent to DNS, because a query could
    /// leak data.
    fn look_up(&mut self, cx: &mut KernelContext) -> Option<()> {
        let HostLookup::Requested(host) = &self.connections()?.lookup else {
            return None;
        };
        let host = host.clone();
        if self.outgoing.lookup.is_none() {
            let receiver = self.start_lookup(&host, cx);
            self.outgoing.lookup = Some((host, receiver));
        }
        let (_, receiver) = self.outgoing.lookup.as_mut()?;
        let address = match receiver.try_recv()? {
            Ok(Ok(address)) => Some(address),
            _ => None,
        };
        let (host, _) = self.outgoing.lookup.take()?;
        if let Some(address) = address
            && let Some(allowed) = self.settings.allowed_host(&host)
        {
            self.outgoing.record_answer(allowed, address);
        }
        self.connections()?.lookup = HostLookup::Done(host, address);
        self.due = Some(cx.now());
        Some(())
    }

    fn start_lookup(&mut self, host: &str, cx: &mut KernelContext) -> LookupReceiver {
        let (sender, receiver) = channel();
        let allowed = self.settings.allowed_host(host);
        // A host in the virtual network must not shadow a name that an operator has allowed.
        let known = match allowed {
            Some(allowed) => self.settings.resolve_service(allowed, cx),
            None => self.find_neighbour(host, cx.get()),
        };
        if let Some(address) = self.settings.resolve_node_service(host).or(known) {
            sender.send(Ok(address));
        } else if let Some(name) = allowed.and_then(rayos_dns::DomainName::parse) {
            let now = cx.now();
            // On failure the sender is dropped, which ends the lookup.
            let _ = cx
                .get_mut::<NetClients>()
                .resolve(now, Box::new(name), sender);
        } else if self.is_linux() && self.outgoing.hint_count < HINTS_MAX {
            self.outgoing.hint_count += 1;
            let hint =
                format!("rayos: cannot look up {host}; allow it with --connect {host}:PORT\n");
            self.stdout.append(hint.as_bytes());
        }
        receiver
    }

    /// Looks for `host` in the container's virtual network, first among the services of its project.
    fn find_neighbour(&self, host: &str, network: &Network) -> Option<IpAddr> {
        let attachment = self.attachment.as_ref()?;
        let full_name = self.settings.name_in_project(host);
        let in_project = full_name.and_then(|name| network.find_neighbour(attachment, &name));
        in_project.or_else(|| network.find_neighbour(attachment, host))
    }

    /// Connects a peer to a port. A Linux process need not have declared it.
    fn accept_peer(&mut self, port: u16) -> Option<Pipe> {
        let mut ports = self.settings.listening_ports();
        let listener = if self.is_linux() {
            ports.by_ref().count()
        } else {
            ports.position(|it| it == port)?
        };
        if !self.is_serving() {
            return None;
        }
        self.links.connect(listener, Some(port))
    }

    /// Opens a container's ports. They stay open when the container restarts.
    pub fn open_ports(
        &mut self,
        now: Instant,
        network: &mut Network,
        ports: &mut ServicePorts,
    ) -> Result<(), ProgramError> {
        let settings = &self.settings;
        if let Some(name) = &settings.network
            && self.attachment.is_none()
        {
            let own: Vec<_> = settings.listening_ports().collect();
            let attachment =
                network.attach_container(now, name, &settings.name, &own, FIRST_BYTE_TIMEOUT);
            self.attachment = Some(
                attachment
                    .map_err(|why| format!("network {name}: {why}"))?
                    .into(),
            );
        }
        if self.has_ports {
            return Ok(());
        }
        for (index, port) in settings.ports.iter().enumerate() {
            // In protocols such as MySQL's and SMTP, the server speaks first.
            let opened = if self.is_linux() {
                network.open_port(ports, *port, LINUX_BACKLOG)
            } else {
                network.open_service(ports, *port, FIRST_BYTE_TIMEOUT)
            };
            if let Err(reason) = opened {
                for &earlier in &settings.ports[..index] {
                    network.close_service(ports, earlier);
                }
                return Err(format!("port {port}: {reason}"));
            }
        }
        self.has_ports = true;
        Ok(())
    }

    pub fn close_ports(&mut self, now: Instant, network: &mut Network, ports: &mut ServicePorts) {
        if self.has_ports {
            self.has_ports = false;
            for &port in &self.settings.ports {
                network.close_service(ports, port);
            }
        }
        if let Some(attachment) = self.attachment.take() {
            network.detach_container(now, *attachment);
        }
    }

    /// Accepts connections to the container's address in its virtual network.
    pub fn accept_from_virtual_network(&mut self, now: Instant, network: &mut Network) {
        if let Some(attachment) = &self.attachment
            && let InstanceSlot::Idle(instance) = &mut self.instance
            && self.state == State::Running
            && self.probes.is_ready()
        {
            // Bypass the TLS layer, because it would return connections made to the node itself on the same port
            // number.
            let streams = &mut TcpStreams {
                now,
                tcp: network.tcp_mut(),
                ports: &attachment.listeners,
                source_of: &mut |_| None,
            };
            if self.links.accept(
                &mut instance.wasi_mut().connections,
                &attachment.ports,
                streams,
            ) {
                self.due = Some(now);
            }
        }
    }
}

impl ContainerNetwork {
    /// Opens the connections that programs have asked for, or refuses them.
    pub(super) fn dial(
        &self,
        all: &mut [Container],
        counters: &mut Counters,
        cx: &mut KernelContext,
    ) {
        let now = cx.now();
        for index in 0..all.len() {
            all[index].report_mining(now, &mut cx.evidence);
            Self::look_up_peer(all, index, cx);
            all[index].look_up(cx);
            while let Some((slot, to)) = all[index].take_dialed(now) {
                let dial = self.open_connection(all, index, slot, to, counters, cx);
                let container = &mut all[index];
                container.due = Some(now);
                if let Some(connections) = container.connections()
                    && let Ok(connection) = connections.get(slot)
                {
                    connection.dial = dial.unwrap_or(DialState::Refused);
                    connection.error = dial.err();
                    connection.is_broken = dial.is_err();
                }
            }
        }
    }

    /// Links the connection in `slot` of the container at `index` to a pipe or a stream.
    fn open_connection(
        &self,
        all: &mut [Container],
        index: usize,
        slot: usize,
        to: Endpoint,
        counters: &mut Counters,
        cx: &mut KernelContext,
    ) -> Result<DialState, Errno> {
        let port = to.port;
        let from = &mut all[index];
        let connection = from.connections().and_then(|it| it.get(slot).ok());
        let tls_mode = connection.map(|it| it.tls_mode.clone()).unwrap_or_default();
        let peer = from.outgoing.peer_at(to.address);
        let is_for_pod = to.address.is_loopback() && !from.settings.is_node_service(to);
        if peer.is_none() && !is_for_pod {
            let stream = self.open_stream(from, counters, to, &tls_mode, cx)?;
            from.links.streams.push(Link { slot, stream, port });
            return Ok(DialState::Connecting);
        }
        if tls_mode != TlsMode::None {
            return Err(Errno::NotSupported);
        }
        let pipe = Self::open_pipe(all, index, peer, port)?;
        all[index].links.pipes.push((slot, pipe));
        Ok(DialState::Done)
    }

    /// Answers a lookup for another service of the container's project.
    fn look_up_peer(all: &mut [Container], index: usize, cx: &KernelContext) -> Option<()> {
        let HostLookup::Requested(host) = &all[index].connections()?.lookup else {
            return None;
        };
        let host = host.clone();
        let own = &all[index];
        let allowed = own.settings.allowed_host(&host);
        // `store`, `s3` and scheduled services named by `--connect` take precedence over peers.
        if own.outgoing.lookup.is_some()
            || own.settings.resolve_node_service(&host).is_some()
            || allowed.is_some_and(|it| exposed_port(cx.config.current(), it).is_some())
        {
            return None;
        }
        let find_peer = |name: &str| {
            all.iter().find(|it| {
                it.settings.name.eq_ignore_ascii_case(name)
                    && own.settings.reaches(&it.settings, all)
            })
        };
        let full_name = own.settings.name_in_project(&host);
        let by_short_name = full_name.and_then(|name| find_peer(&name));
        let peer = by_short_name.or_else(|| find_peer(&host))?;
        let name = peer.settings.name.clone();
        let own = &mut all[index];
        if !own.outgoing.peers.contains(&name) && own.outgoing.peers.len() < PEERS_MAX {
            own.outgoing.peers.push(name.clone());
        }
        let (address, _) = own
            .outgoing
            .peer_addresses()
            .find(|(_, peer)| **peer == name)?;
        own.connections()?.lookup = HostLookup::Done(host, Some(address.into()));
        own.due = Some(cx.now());
        Some(())
    }

    /// Connects to `peer`, a service of the same project, or else to a listener in the container's pod.
    fn open_pipe(
        all: &mut [Container],
        from: usize,
        peer: Option<Name>,
        port: u16,
    ) -> Result<Pipe, Errno> {
        let own = &all[from].settings;
        if let Some(name) = peer {
            let found = all
                .iter()
                .position(|it| it.settings.name == name && own.reaches(&it.settings, all));
            let index = found.ok_or(Errno::ConnectionRefused)?;
            return all[index].accept_peer(port).ok_or(Errno::ConnectionRefused);
        }
        let found = all.iter().enumerate().find_map(|(index, other)| {
            let listener = other.settings.listening_ports().position(|it| it == port)?;
            let is_up = matches!(other.state, State::Running | State::Paused);
            (is_up && own.shares_with(&other.settings)).then_some((index, listener))
        });
        let (index, listener) = found.ok_or(Errno::ConnectionRefused)?;
        let pipe = all[index].links.connect(listener, None);
        pipe.ok_or(Errno::ConnectionRefused)
    }

    fn open_stream(
        &self,
        from: &mut Container,
        counters: &mut Counters,
        mut to: Endpoint,
        tls_mode: &TlsMode,
        cx: &mut KernelContext,
    ) -> Result<StreamId, Errno> {
        let now = cx.now();
        let settings = &from.settings;
        let outgoing = &from.outgoing;
        let is_listed = settings
            .destinations
            .iter()
            .any(|it| it.port == to.port && outgoing.has_address(it, to.address));
        let network_address = from
            .attachment
            .as_ref()
            .filter(|it| cx.get::<Network>().is_neighbour(it, to))
            .map(|it| it.address.into());
        let own_address = from.node_service_source(to).or(network_address);
        let service = settings
            .service_addresses()
            .find(|(address, service)| *address == to.address && service.port == to.port);
        let random = usize::from_le_bytes(cx.random_bytes());
        if let Some((_, service)) = service
            && let Some(replicas) = cx.get::<Network>().directory.listings().get(&service.host)
        {
            if replicas.is_empty() {
                return Err(Errno::ConnectionRefused);
            }
            let (replica, ..) = replicas[random % replicas.len()];
            to = replica;
        }
        let allowed = if is_listed || own_address.is_some() {
            from.check_destination(cx, to)
        } else {
            Err(format!("connection denied; allow it with --connect {to}"))
        };
        if let Err(why) = allowed {
            counters.connections_denied += 1;
            let action =
                SuspectAction::DeniedConnection(fingerprint(&[format!("{to}").as_bytes()]));
            let suspect = Suspect::Container(settings.name.clone());
            cx.evidence.push(now, suspect, action);
            cx.write_log(
                Level::Warn,
                "containers",
                format_args!("{}: {why}", settings.owner()),
            );
            from.outgoing.held_until = Some(now + PENALTY);
            return Err(Errno::Access);
        }
        let mut opened = Err(ConnectError::Full);
        let source = own_address.or_else(|| from.floating_source(to.address, cx));
        cx.with(|network: &mut Network, cx| {
            let mut connect = |streams: &mut dyn Streams| {
                opened = streams.connect_with(to, tls_mode, Alpn::Http1);
            };
            if source.is_some() {
                return network.with_streams_from(now, source, &self.ports, connect);
            }
            let outside = (&mut cx.machine as _, &mut *cx.handlers);
            network.with_sockets(now, outside, &self.ports, |streams, _| connect(streams));
        });
        opened.map_err(|error| match error {
            ConnectError::Full => Errno::TooManyOpen,
            ConnectError::Unreachable => Errno::NetworkUnreachable,
        })
    }
}
