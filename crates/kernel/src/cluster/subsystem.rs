//! The cluster subsystem, which runs the transport over UDP and TCP.

use super::Lookup;
use super::echo::EchoService;
use super::fetch_streams::FetchStreams;
use super::join_client::JoinClient;
use super::links::TcpLinks;
use super::standby::Standby;
use super::traces::{self, ClusterTraces, CollectedTrace, NodeSpan};
use crate::net::network::Network;
use crate::subsystem::{
    ConfigDisk, Controller, Enrollment, KernelContext, SavedSettings, Subsystem,
};
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};
use rayos_base::digest::sha256;
use rayos_base::fixed::Text;
use rayos_base::log::Level;
use rayos_base::measurement::{MeasurementVisitor, Value, emit};
use rayos_base::metric::Usage;
use rayos_base::oneshot::Sender;
use rayos_base::pause::PauseCursor;
use rayos_base::sort::IndirectSort;
use rayos_base::span::{SpanRecorder, TraceId};
use rayos_base::time::{Duration, Instant};
use rayos_config::Schema;
use rayos_ip::stack::Stack;
use rayos_ip::udp::UdpSocket;
use rayos_socket::stream::Streams;
use rayos_tcp::segment::SendError;
use rayos_transport::bulk::BulkStreams;
use rayos_transport::link::DataLinks;
use rayos_transport::{
    AdmissionCode, BEACON, BlankNodes, CLUSTER_PORT, ClusterChannel, ClusterKeyring,
    ClusterPeerStatus, ClusterSendError, ClusterTransport, JoinHandshake, JoinOutcome, JoinToken,
    Key, LanAddresses, PeerState, TransportConfig,
};

pub(super) const CONTROLLER: Controller = Controller {
    kinds: &[Schema::of::<ClusterKeyring>()],
    check: |_| Ok(()),
    apply: |config, cx| {
        let cluster = cx.get_mut::<Cluster>();
        cluster.keyring = config.singleton();
        cluster.update_keys();
        Vec::new()
    },
};

const NODE_KEY_LIST: &str = "node key";
const ADMISSION_SEED_LIST: &str = "admission seed";
const RESCUE_LIST: &str = "rescue";
const FENCED_KEY_LIST: &str = "fenced key";

/// How often the transport's random generator is reseeded. Reseeding is needed because the first seed lacks input from
/// the entropy device, the TPM and the disk.
const RESEED_INTERVAL: Duration = Duration::from_secs(10);

/// The cluster subsystem, which exchanges messages with other nodes.
pub struct Cluster {
    /// This machine's configured node ID.
    node: Option<u8>,
    /// The membership state, or `None` while the machine belongs to no cluster.
    member: Option<Member>,
    /// Set while this machine requests the cluster key.
    join_client: Option<JoinClient>,
    standby: Option<Standby>,
    /// The random bytes of a blank node's code. They are saved, so that a PC can be moved away from its monitor and
    /// admitted later.
    admission_seed: Option<[u8; 16]>,
    /// The enrollment with which `member` was started. There is only one in each boot.
    started_as: Option<Enrollment>,
    blank_nodes: BlankNodes,
    keyring: ClusterKeyring,
    /// This node's private key, and the generation of the configuration with which it is saved.
    node_key: Option<(Key, u64)>,
    /// Whether the disk has been read. Until then the node is silent, because `cluster-key=` may be a retired key.
    is_started: bool,
    /// Whether a rescue has begun and not ended. The node is silent meanwhile, also after a reboot.
    pub(super) is_rescuing: bool,
    /// The cluster key that a rescue elsewhere has superseded. It may be restored before the transport exists.
    fenced_key: Option<Key>,
    /// Whether the notary has found that its ledger makes no promise about members that lie.
    pub trusts_members: bool,
}

struct Member {
    transport: Box<ClusterTransport>,
    socket: UdpSocket,
    /// The cluster key from `cluster-key=` or `cluster join`.
    given_key: Key,
    echoes: EchoService,
    traces: ClusterTraces,
    bulk: BulkStreams,
    fetches: FetchStreams,
    tcp: TcpLinks,
    /// Whether datagrams were left for the next tick.
    has_backlog: bool,
    reseed_at: Instant,
    pause_cursor: PauseCursor,
}

impl Cluster {
    pub(super) fn new(cx: &mut KernelContext) -> Self {
        let config = &cx.boot_view().config.cluster;
        let node = config.node;
        let key = config.key.as_ref();
        let key = key.map(|key| sha256(&[b"rayos cluster", key.expose()]));
        if key.is_some() && node.is_none() {
            let text = format_args!("this machine cannot join a cluster: cluster-key= needs node=");
            cx.write_log(Level::Error, "cluster", text);
        }
        let member = node.zip(key);
        Self {
            node,
            member: member.and_then(|(node, key)| Member::new(cx, node, key, None)),
            join_client: None,
            standby: None,
            admission_seed: None,
            started_as: None,
            blank_nodes: BlankNodes::default(),
            keyring: ClusterKeyring::default(),
            node_key: None,
            is_started: false,
            is_rescuing: false,
            fenced_key: None,
            trusts_members: false,
        }
    }

    /// Returns the node ID with which this machine would join a cluster, or the reason why it cannot join.
    pub fn node_id_for_join(&self) -> Result<u8, &'static str> {
        if self.join_client.is_some() {
            return Err("this machine is already joining a cluster");
        }
        if self.admission_code().is_some() {
            return Err("this node is blank; type on a member what cluster code prints here");
        }
        self.node
            .or(self.node_id())
            .ok_or("this machine has no node number; boot it with an unused node=NUMBER")
    }

    /// Asks the node at `address` for the cluster key.
    pub fn request_key(
        &mut self,
        cx: &mut KernelContext,
        address: IpAddr,
        token: &JoinToken,
        reply: Sender<JoinOutcome>,
    ) -> Result<(), &'static str> {
        let node = self.node_id_for_join()?;
        let joiner = JoinHandshake::new(cx.now(), node, token, cx.random_bytes());
        self.join_client = Some(JoinClient::new(joiner, address, reply));
        Ok(())
    }

    /// Joins the cluster with `key`, unless already a member. `contact` is the address of another node.
    pub fn maybe_join(&mut self, cx: &mut KernelContext, key: Key, contact: IpAddr) {
        // Try only once: a failure is logged, and would recur.
        if self.member.is_none()
            && let Some(node) = self.node.take()
        {
            self.member = Member::new(cx, node, key, Some(contact));
            self.update_keys();
        }
    }

    /// Replaces the key of `cluster-key=` by one that `cluster join` has obtained from `contact`.
    pub fn replace_given_key(&mut self, key: Key, contact: IpAddr) {
        if let Some(member) = self.member.as_mut().filter(|it| it.given_key != key) {
            member.given_key = key;
            member.transport.add_contact(contact);
            self.update_keys();
        }
    }

    /// Follows the state of the disk and of the store, and completes an admission if the node is still blank.
    pub(super) fn update_standby(
        &mut self,
        cx: &mut KernelContext,
        is_wanted: bool,
        is_blank: bool,
    ) {
        if cx.config.enrollment.is_some() || self.started_as.is_some() {
            return;
        }
        if !is_wanted {
            return self.close_standby(cx);
        }
        if self.standby.is_none() {
            self.standby = Standby::open(cx);
        }
        if is_blank && self.admission_seed.is_none() {
            self.admission_seed = Some(cx.random_bytes());
            cx.is_unsaved = true;
        }
        if let Some(standby) = &mut self.standby {
            let seed = self.admission_seed.filter(|_| is_blank);
            standby.set_code(seed.map(AdmissionCode::new));
            if let Some(enrollment) = standby.take_enrollment() {
                self.enroll(cx, enrollment);
            }
        }
    }

    fn close_standby(&mut self, cx: &mut KernelContext) {
        if let Some(standby) = self.standby.take() {
            close_port(cx, standby.socket);
        }
    }

    pub(super) const fn standby_mut(&mut self) -> Option<&mut Standby> {
        self.standby.as_mut()
    }

    pub(super) const fn is_on_standby(&self) -> bool {
        self.standby.is_some()
    }

    /// The secret that admits this node, while it is blank.
    pub(crate) fn admission_code(&self) -> Option<AdmissionCode> {
        self.standby.as_ref()?.code
    }

    /// Replaces the code, if this node is blank.
    pub(super) fn renew_admission_code(&mut self, cx: &mut KernelContext) {
        if let Some(standby) = self.standby.as_mut().filter(|it| it.code.is_some()) {
            self.admission_seed = Some(cx.random_bytes());
            standby.set_code(self.admission_seed.map(AdmissionCode::new));
            cx.is_unsaved = true;
        }
    }

    /// The addresses of other machines that claim to be blank nodes.
    pub(crate) fn blank_nodes(&self, cx: &KernelContext) -> Vec<IpAddr> {
        let stack = cx.get::<Network>().stack();
        let mut addresses = Vec::from_iter(self.blank_nodes.addresses(cx.now()));
        addresses.retain(|it| !stack.is_local_address(*it));
        for peer in self.peers().filter(|it| it.state == PeerState::Joined) {
            addresses.retain(|it| *it != peer.address.address);
        }
        addresses.sort_indirect();
        addresses
    }

    /// Gives this node its number and keys.
    pub(super) fn enroll(&mut self, cx: &mut KernelContext, enrollment: Enrollment) {
        self.close_standby(cx);
        self.admission_seed = None;
        cx.config.set_enrollment(Some(enrollment));
        self.node_key = Some((cx.random_bytes(), cx.config.generation));
        let node = enrollment.node;
        cx.write_log(
            Level::Info,
            "cluster",
            format_args!("this machine is now node {node}"),
        );
        cx.wake_all();
    }

    /// The enrollment to start with. No other node hears of it while a power cut can still undo it.
    fn due_enrollment(&self, cx: &KernelContext) -> Option<Enrollment> {
        let (_, generation) = self.node_key?;
        let is_due = self.started_as.is_none() && generation <= cx.config.durable_generation;
        cx.config.enrollment.filter(|_| is_due)
    }

    fn start_member(&mut self, cx: &mut KernelContext, enrollment: Enrollment) {
        self.close_standby(cx);
        self.started_as = Some(enrollment);
        self.member = Member::new(cx, enrollment.node, enrollment.key, None);
        self.update_keys();
        cx.wake_all();
    }

    fn update_keys(&mut self) {
        if let Some(member) = &mut self.member {
            member.transport.set_fenced_key(self.fenced_key);
            member.transport.set_keys(
                member.given_key,
                self.node_key.map(|(key, _)| key),
                &self.keyring,
            );
        }
    }

    /// Whether a rescue is in progress, or the disk has yet to say so.
    pub(super) const fn may_be_rescuing(&self) -> bool {
        self.is_rescuing || !self.is_started
    }

    /// Whether a rescue on another node has superseded this node's cluster.
    pub(crate) fn is_fenced(&self) -> bool {
        self.transport().is_some_and(ClusterTransport::is_fenced)
    }

    pub const fn keyring(&self) -> &ClusterKeyring {
        &self.keyring
    }

    /// This node's public key, once a power cut can no longer destroy the private one.
    pub fn durable_public_key(&self, cx: &KernelContext) -> Option<Key> {
        let (_, generation) = self.node_key?;
        if generation > cx.config.durable_generation {
            return None;
        }
        self.transport()?.public_key()
    }

    pub fn transport_mut(&mut self) -> Option<&mut ClusterTransport> {
        self.member.as_mut().map(|member| &mut *member.transport)
    }

    /// Streams to other nodes; `None` outside of a cluster.
    pub fn bulk_streams(&mut self) -> Option<&mut BulkStreams> {
        self.member.as_mut().map(|member| &mut member.bulk)
    }

    pub(super) fn fetch_streams(&mut self) -> Option<(&mut FetchStreams, &mut BulkStreams)> {
        let member = self.member.as_mut()?;
        Some((&mut member.fetches, &mut member.bulk))
    }

    /// Lends the transport and its TCP links. Does nothing outside of a cluster.
    pub fn with_links(
        cx: &mut KernelContext,
        work: impl FnOnce(&mut ClusterTransport, &mut DataLinks, &mut dyn Streams),
    ) {
        cx.with(|cluster: &mut Self, cx| {
            if let Some(Member { transport, tcp, .. }) = &mut cluster.member {
                tcp.with_streams(cx, |links, streams| work(transport, links, streams));
            }
        });
    }

    /// A secret derived from the current cluster key.
    pub fn shared_secret(&self) -> Option<Key> {
        self.transport().map(|it| derive_secret(it.cluster_key()))
    }

    /// Earlier values of `shared_secret`, which removed nodes know.
    pub fn retired_secrets(&self) -> impl Iterator<Item = Key> {
        self.keyring.retired.iter().map(derive_secret)
    }

    /// This node's ID.
    pub fn node_id(&self) -> Option<u8> {
        self.transport().map(ClusterTransport::node)
    }

    /// Queues a message, which is sent at the end of this tick; see `ClusterTransport::send`.
    pub fn send(
        &mut self,
        node: u8,
        channel: ClusterChannel,
        message: &[u8],
    ) -> Result<(), ClusterSendError> {
        let transport = self.transport_mut().ok_or(ClusterSendError::NoCluster)?;
        transport.send(node, channel, message)
    }

    /// Returns the oldest message of a channel and its sender. The next call releases the message.
    pub fn next_message(&mut self, channel: ClusterChannel) -> Option<(u8, &[u8])> {
        let transport = self.transport_mut()?;
        // Fenced nodes must not form a quorum. The notary takes no single node's word, so it goes on.
        if transport.is_fenced() && channel != ClusterChannel::Notary {
            while transport.next_message(channel).is_some() {}
        }
        transport.next_message(channel)
    }

    /// Other nodes seen since boot.
    pub fn peers(&self) -> impl Iterator<Item = ClusterPeerStatus> {
        self.transport()
            .into_iter()
            .flat_map(ClusterTransport::peers)
    }

    pub fn joined_nodes(&self) -> Vec<u8> {
        self.transport().map_or(Vec::new(), |it| it.joined_nodes())
    }

    pub fn transport(&self) -> Option<&ClusterTransport> {
        self.member.as_ref().map(|member| &*member.transport)
    }

    /// Sends an echo request that is `bytes` bytes long to `node`, and measures the round-trip time.
    pub fn ping(
        &mut self,
        now: Instant,
        node: u8,
        bytes: usize,
        reply: Sender<Option<Duration>>,
    ) -> Result<(), ClusterSendError> {
        let member = self.member.as_mut().ok_or(ClusterSendError::NoCluster)?;
        let echoes = &mut member.echoes;
        let transport = &mut member.transport;
        echoes.ping(now, transport, node, bytes, reply)
    }

    pub fn send_trace(&mut self, node: u8, message: &traces::TraceMessage) {
        if let Some(transport) = self.transport_mut() {
            traces::send(transport, node, message);
        }
    }

    /// Trace contexts that other nodes have sent for their writes and entries.
    pub fn traces(&mut self) -> Option<&mut ClusterTraces> {
        self.member.as_mut().map(|member| &mut member.traces)
    }

    /// Collects the spans of a trace from all nodes.
    pub fn collect_trace(
        &mut self,
        now: Instant,
        trace: TraceId,
        reply: Sender<CollectedTrace>,
    ) -> Result<(), &'static str> {
        match &mut self.member {
            Some(member) => member
                .traces
                .collect(now, &mut member.transport, trace, reply),
            None => {
                reply.send(CollectedTrace::default());
                Ok(())
            }
        }
    }

    /// This node's spans of a trace.
    pub fn local_spans(&self, spans: &SpanRecorder, trace: TraceId) -> Vec<NodeSpan> {
        traces::local_spans(spans, self.node_id().unwrap_or_default(), trace)
    }
}

fn close_port(cx: &mut KernelContext, socket: UdpSocket) {
    cx.with(|network: &mut Network, cx| {
        network.close_udp_port(cx.now(), (&mut cx.machine, &mut cx.handlers), socket);
    });
}

fn lan_addresses(stack: &Stack) -> Option<LanAddresses> {
    let (interface, own) = stack.peer_interface()?;
    // DHCP may move the nodes to another subnet one by one, so the subnet's broadcast address would miss some.
    let broadcast = if stack.dhcp.has_client(interface) {
        Ipv4Addr::BROADCAST
    } else {
        own.broadcast()?
    };
    Some(LanAddresses {
        own: own.address,
        broadcast: broadcast.into(),
    })
}

fn derive_secret(cluster_key: &Key) -> Key {
    sha256(&[b"rayos tls authority", cluster_key])
}

const fn is_disk_read(cx: &KernelContext) -> bool {
    matches!(cx.config.disk, ConfigDisk::Loaded | ConfigDisk::Absent)
}

impl Member {
    fn skip_pauses(&mut self, now: Instant, cx: &KernelContext) {
        if let Some(pause) = cx.pauses.pause_since(now, &mut self.pause_cursor) {
            self.transport.on_pause(pause);
            self.bulk.on_pause(pause);
        }
    }

    pub(super) fn new(
        cx: &mut KernelContext,
        node: u8,
        key: Key,
        contact: Option<IpAddr>,
    ) -> Option<Self> {
        let setup = TransportConfig {
            node,
            key,
            peers: cx.boot_view().config.cluster.peers.clone(),
            memory_bytes: cx.memory().total_bytes,
            seed: cx.random_bytes(),
        };
        let opened = cx.get_mut::<Network>().open_udp_port(CLUSTER_PORT);
        let socket = opened.inspect_err(|error| {
            cx.write_log(Level::Error, "cluster", format_args!("{error}"));
        });

        let mut transport = Box::new(ClusterTransport::new(setup));
        if let Some(contact) = contact {
            transport.add_contact(contact);
        }
        Some(Self {
            socket: socket.ok()?,
            transport,
            given_key: key,
            echoes: EchoService::default(),
            traces: ClusterTraces::default(),
            bulk: BulkStreams::new(u64::from_le_bytes(cx.random_bytes())),
            fetches: FetchStreams::default(),
            tcp: TcpLinks::default(),
            has_backlog: false,
            reseed_at: cx.now() + RESEED_INTERVAL,
            pause_cursor: PauseCursor::default(),
        })
    }
}

impl Subsystem for Cluster {
    fn receive(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        let Some(member) = &mut self.member else {
            return;
        };
        member.skip_pauses(now, cx);

        cx.with(|network: &mut Network, cx| {
            let mut tx = network.tx(now, &mut cx.machine, &mut cx.handlers);
            member.has_backlog = false;
            while !member.has_backlog
                && let Some(datagram) = tx.take_udp(member.socket)
            {
                let transport = &mut member.transport;
                if datagram.payload().starts_with(BEACON) {
                    self.blank_nodes.on_beacon(now, datagram.remote.address);
                } else if self.is_started && !self.is_rescuing {
                    member.has_backlog =
                        transport.receive(now, datagram.remote, datagram.payload());
                    if datagram.local.address == Ipv4Addr::BROADCAST
                        && tx.stack.has_leased_peer_network(datagram.interface)
                        && let Some(node) = transport.follow_announcer()
                    {
                        let address = datagram.remote.address;
                        tx.stack.add_link_peer(node, datagram.interface, address);
                    }
                }
                tx.release_udp(datagram);
            }
        });

        if self.fenced_key != member.transport.fenced_key() {
            self.fenced_key = member.transport.fenced_key();
            // A new generation is saved without delay.
            cx.config.generation += 1;
            cx.wake_all();
        }

        member
            .tcp
            .receive(cx, &mut member.transport, &mut member.bulk);
        member.bulk.receive(now, &mut member.transport);
        if member.bulk.has_incoming() {
            cx.wake_all();
        }
        member.echoes.receive(now, &mut member.transport);
        member.traces.receive(&mut member.transport, &cx.spans);
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        if let Some(Member { transport, tcp, .. }) = &self.member {
            transport.counters().visit(&[], visit);
            let gone = self.peers().filter(|peer| peer.state == PeerState::Gone);
            let gone = gone.count() as u64;
            let help = "Nodes that have stopped answering.";
            emit(
                &[],
                visit,
                &[("cluster_nodes_gone", help, Value::Gauge(gone))],
            );
            let links = Value::Gauge(tcp.links.outbound_count() as u64);
            let help = "TCP connections on which this node sends chunks, files or migrations.";
            emit(&[], visit, &[("cluster_tcp_links", help, links)]);
        }
        for peer in self.peers() {
            let node = Text::<4>::format(format_args!("{}", peer.node));
            peer.counters.visit(&[("node", &node)], visit);
        }
    }

    fn step(&mut self, cx: &mut KernelContext) {
        if let Some(standby) = &mut self.standby {
            standby.step(cx, &mut self.blank_nodes, &mut self.join_client);
        }
        if let Some(enrollment) = self.due_enrollment(cx) {
            self.start_member(cx, enrollment);
        }
        if let Some(join_client) = &mut self.join_client
            && join_client.step(cx)
        {
            self.join_client = None;
        }

        if is_disk_read(cx) {
            self.is_started = true;
        }
        if !self.is_started {
            return;
        }

        let now = cx.now();
        let Some(member) = &mut self.member else {
            return;
        };
        member.skip_pauses(now, cx);
        if now >= member.reseed_at {
            member.reseed_at = now + RESEED_INTERVAL;
            member.transport.reseed(&cx.random_bytes());
        }

        let lan = lan_addresses(cx.get::<Network>().stack());
        member.transport.step(now, lan);
        member.echoes.step(now);
        member.traces.step(now);

        while let Some(notice) = member.transport.take_notice() {
            cx.write_log(notice.level(), "cluster", format_args!("{notice}"));
        }
    }

    fn send(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        let Some(member) = &mut self.member else {
            return;
        };
        if !member.bulk.is_idle() {
            member.fetches.abort_dropped(&mut member.bulk);
            member.tcp.with_streams(cx, |links, streams| {
                member.bulk.send(now, &mut member.transport, links, streams)
            });
        }
        cx.with(|network: &mut Network, cx| {
            let mut tx = network.tx(now, &mut cx.machine, &mut cx.handlers);
            member.transport.transmit(now, &mut |to, datagram| {
                if self.is_rescuing {
                    return true;
                }
                // The source address selects the interface of a broadcast to 255.255.255.255.
                let source = if to.address == Ipv4Addr::BROADCAST {
                    tx.stack.peer_network().map(|own| own.address)
                } else {
                    None
                };
                // Any other error counts as packet loss.
                tx.send_udp_from(member.socket, source, to, datagram) != Err(SendError::Busy)
            });
        });
    }

    fn next_deadline(&self, cx: &KernelContext) -> Option<Instant> {
        let Some(member) = &self.member else {
            let deadlines = [
                self.join_client.as_ref().map(JoinClient::next_deadline),
                self.standby.as_ref().and_then(Standby::next_deadline),
                self.due_enrollment(cx).map(|_| Instant::ZERO),
            ];
            return deadlines.into_iter().flatten().min();
        };
        if !self.is_started {
            return is_disk_read(cx).then_some(Instant::ZERO);
        }
        if member.has_backlog || member.tcp.links.has_backlog() {
            return Some(Instant::ZERO);
        }
        let deadlines = [
            self.join_client.as_ref().map(JoinClient::next_deadline),
            member.transport.next_deadline(),
            member.echoes.next_deadline(),
            member.bulk.next_deadline(),
            member.traces.next_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    fn save(&self, saved: &mut SavedSettings) {
        saved.put_list(FENCED_KEY_LIST, self.fenced_key.iter());
        saved.put_list(ADMISSION_SEED_LIST, self.admission_seed.iter());
        saved.put_list(RESCUE_LIST, self.is_rescuing.then_some(true).into_iter());
        if let Some((key, _)) = self.node_key {
            saved.put_list(NODE_KEY_LIST, [key].iter());
        }
    }

    fn restore(&mut self, cx: &mut KernelContext, saved: &SavedSettings) {
        self.fenced_key = saved.list::<Key>(FENCED_KEY_LIST).pop();
        self.admission_seed = saved.list::<[u8; 16]>(ADMISSION_SEED_LIST).pop();
        self.is_rescuing = saved.list::<bool>(RESCUE_LIST).contains(&true);
        if self.started_as.is_some() && self.started_as != cx.config.enrollment {
            // The membership has gone with the old disk.
            self.node_key = None;
            if let Some(member) = self.member.take() {
                close_port(cx, member.socket);
            }
        } else if cx.node_number().is_some() {
            let saved_key = saved.list::<Key>(NODE_KEY_LIST).pop();
            let key = saved_key.unwrap_or_else(|| cx.random_bytes());
            self.node_key = Some((key, cx.config.generation));
            self.update_keys();
            // The key and the enrollment are saved together, so both are durable.
            if let Some(enrollment) = cx.config.enrollment
                && saved_key.is_some()
                && self.started_as.is_none()
            {
                self.start_member(cx, enrollment);
            }
        }
    }

    fn is_idle(&self, cx: &KernelContext) -> bool {
        self.member.is_none() && self.join_client.is_none() && cx.config.enrollment.is_none()
    }

    fn visit_usages(&self, _: &KernelContext, visit: &mut dyn FnMut(&Usage)) {
        if let Some(member) = &self.member {
            member.transport.visit_usages(visit);
            visit(&member.echoes.usage());
            visit(&self.blank_nodes.usage());
            visit(&member.bulk.usage());
            member.traces.visit_usages(visit);
        }
    }
}
