//! The transport in the kernel: its turn in a tick, datagrams and notices.

use super::echo::Echoes;
use super::guest::Guest;
use super::traces::{self, Entry as TracedEntry, Gathered, Known, Traces};
use crate::net::network::Network;
use crate::net::udp::UdpSocket;
use crate::subsystem::{Around, Entry, Subsystem};
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::digest::sha256;
use rayos_base::fixed::Text;
use rayos_base::log::Level;
use rayos_base::measurement::{Value, Visit, hand_out};
use rayos_base::metric::Usage;
use rayos_base::oneshot::Reply;
use rayos_base::pause::PauseCursor;
use rayos_base::span::{Context, Spans, TraceId};
use rayos_base::time::{Duration, Instant};
use rayos_peer::bulk::{self, Bulk};
use rayos_peer::{
    CLUSTER_PORT, Channel, JoinToken, Joiner, Key, Outcome, PeerState, PeerView, Refused, Setup,
    Transport,
};
use rayos_tcp::segment::SendError;

pub const ENTRY: Entry = Entry {
    commands: &[super::commands::ROWS],
    limits: &[rayos_peer::OWN, traces::OWN, bulk::OWN],
    ..Entry::of(|around| Box::new(Cluster::new(around)))
};

/// The transport starts before the entropy device, the TPM and the disk have contributed.
const RESEED_INTERVAL: Duration = Duration::from_secs(10);

/// Messages to and from other nodes.
pub struct Cluster {
    /// The number of this machine in the settings.
    node: Option<u8>,
    /// `None` as long as the machine belongs to no cluster.
    member: Option<Member>,
    /// It is asking for the cluster key.
    guest: Option<Guest>,
}

struct Member {
    transport: Box<Transport>,
    socket: UdpSocket,
    authority_secret: Key,
    echoes: Echoes,
    traces: Traces,
    bulk: Bulk,
    /// Were datagrams left for the next tick?
    is_behind: bool,
    reseed_at: Instant,
    pause_cursor: PauseCursor,
}

impl Cluster {
    fn new(around: &mut Around) -> Self {
        let config = &around.boot().config.cluster;
        let node = config.node;
        let key = config.key.as_ref();
        let key = key.map(|key| sha256(&[b"rayos cluster", key.expose()]));
        if key.is_some() && node.is_none() {
            let text = format_args!("this machine joins no cluster: cluster-key= needs node=");
            around.note(Level::Error, "cluster", text);
        }
        let member = node.zip(key);
        Self {
            node,
            member: member.and_then(|(node, key)| Member::new(around, node, key, None)),
            guest: None,
        }
    }

    /// The number with which this machine can ask for the cluster key.
    pub fn number_to_join(&self) -> Result<u8, &'static str> {
        if self.member.is_some() {
            return Err("this machine belongs to a cluster already; see cluster peers");
        }
        if self.guest.is_some() {
            return Err("this machine is joining a cluster already");
        }
        self.node.ok_or(
            "this machine has no number; boot it with node=NUMBER, one that no other node has",
        )
    }

    /// Asks the node at `address` for the cluster key.
    pub fn ask_for_key(
        &mut self,
        around: &mut Around,
        (address, token): (IpAddr, &JoinToken),
        reply: Reply<Outcome>,
    ) -> Result<(), &'static str> {
        let node = self.number_to_join()?;
        let joiner = Joiner::new(around.now(), node, token, around.seed());
        self.guest = Some(Guest::new(joiner, address, reply));
        Ok(())
    }

    /// Becomes a node of the cluster with that key; `contact` is one of its other nodes.
    pub fn maybe_join(&mut self, around: &mut Around, key: Key, contact: IpAddr) {
        // Once: what fails here fails again, and has said why.
        if self.member.is_none()
            && let Some(node) = self.node.take()
        {
            self.member = Member::new(around, node, key, Some(contact));
        }
    }

    pub fn transport_mut(&mut self) -> Option<&mut Transport> {
        self.member.as_mut().map(|member| &mut *member.transport)
    }

    /// Streams to other nodes; `None` outside of a cluster.
    pub fn bulk(&mut self) -> Option<&mut Bulk> {
        self.member.as_mut().map(|member| &mut member.bulk)
    }

    /// What all nodes derive their certificate authority from.
    pub fn authority_secret(&self) -> Option<Key> {
        self.member.as_ref().map(|member| member.authority_secret)
    }

    /// The number of this node.
    pub fn node(&self) -> Option<u8> {
        self.transport().map(Transport::node)
    }

    /// Sends a message at the end of this tick; see `Transport::send`.
    pub fn send(&mut self, node: u8, channel: Channel, message: &[u8]) -> Result<(), Refused> {
        let transport = self.transport_mut().ok_or(Refused::NoCluster)?;
        transport.send(node, channel, message)
    }

    /// Shows the oldest message of a channel with the number of its sender; the next call
    /// forgets it.
    pub fn take(&mut self, channel: Channel) -> Option<(u8, &[u8])> {
        self.transport_mut()?.take(channel)
    }

    /// Other nodes that were heard since the boot.
    pub fn peers(&self) -> impl Iterator<Item = PeerView> {
        self.transport().into_iter().flat_map(Transport::peers)
    }

    pub fn transport(&self) -> Option<&Transport> {
        self.member.as_ref().map(|member| &*member.transport)
    }

    /// Sends so many bytes to a node and measures until it says that they have come.
    pub fn ping(
        &mut self,
        now: Instant,
        (node, bytes): (u8, usize),
        reply: Reply<Option<Duration>>,
    ) -> Result<(), Refused> {
        let member = self.member.as_mut().ok_or(Refused::NoCluster)?;
        let (echoes, transport) = (&mut member.echoes, &mut member.transport);
        echoes.ask(now, transport, (node, bytes), reply)
    }

    /// Tells a node to which trace the write with that number belongs, which is sent next.
    pub fn tell_write(&mut self, node: u8, number: u64, context: Context) {
        if let Some(member) = &mut self.member {
            Traces::tell_write(&mut member.transport, node, number, context);
        }
    }

    pub fn tell_entry(&mut self, node: u8, entry: TracedEntry) {
        if let Some(member) = &mut self.member {
            Traces::tell_entry(&mut member.transport, node, entry);
        }
    }

    /// What other nodes have said about their writes and entries.
    pub fn traces(&mut self) -> Option<&mut Traces> {
        self.member.as_mut().map(|member| &mut member.traces)
    }

    /// What all nodes know of a trace.
    pub fn gather(
        &mut self,
        now: Instant,
        trace: TraceId,
        reply: Reply<Gathered>,
    ) -> Result<(), &'static str> {
        match &mut self.member {
            Some(member) => member.traces.ask(now, &mut member.transport, trace, reply),
            None => {
                reply.send(Gathered::default());
                Ok(())
            }
        }
    }

    /// What this node knows of it.
    pub fn known(&self, spans: &Spans, trace: TraceId) -> Vec<Known> {
        traces::known(spans, self.node().unwrap_or_default(), trace)
    }
}

impl Member {
    fn skip_pauses(&mut self, now: Instant, around: &Around) {
        if let Some(pause) = around.pauses.take(now, &mut self.pause_cursor) {
            self.transport.on_pause(pause);
            self.bulk.on_pause(pause);
        }
    }

    fn new(around: &mut Around, node: u8, key: Key, contact: Option<IpAddr>) -> Option<Self> {
        let mut peers = around.boot().config.cluster.peers.clone();
        if let Some(contact) = contact {
            // Where many are known, one more is not needed.
            let _ = peers.push(contact);
        }
        let setup = Setup {
            node,
            key,
            peers,
            memory_bytes: around.memory().total_bytes,
            seed: around.seed(),
        };
        let opened = around.get_mut::<Network>().open_datagrams(CLUSTER_PORT);
        let socket = opened.inspect_err(|error| {
            around.note(Level::Error, "cluster", format_args!("{error}"));
        });
        Some(Self {
            socket: socket.ok()?,
            transport: Box::new(Transport::new(setup)),
            authority_secret: sha256(&[b"rayos tls authority", &key]),
            echoes: Echoes::default(),
            traces: Traces::default(),
            bulk: Bulk::new(u64::from_le_bytes(around.seed())),
            is_behind: false,
            reseed_at: around.now() + RESEED_INTERVAL,
            pause_cursor: PauseCursor::default(),
        })
    }
}

impl Subsystem for Cluster {
    fn receive(&mut self, around: &mut Around) {
        let (now, Some(member)) = (around.now(), &mut self.member) else {
            return;
        };
        member.skip_pauses(now, around);
        around.with(|network: &mut Network, around| {
            let mut outlet = network.outlet(now, &mut around.machine, &mut around.handlers);
            member.is_behind = false;
            while !member.is_behind
                && let Some(datagram) = outlet.take_udp(member.socket)
            {
                let transport = &mut member.transport;
                member.is_behind = transport.receive(now, datagram.remote, datagram.payload());
                outlet.release_udp(datagram);
            }
        });
        member.bulk.receive(now, &mut member.transport);
        if member.bulk.has_offers() {
            around.wake_all();
        }
        member.echoes.receive(now, &mut member.transport);
        member.traces.receive(&mut member.transport, &around.spans);
    }

    fn visit_measurements(&self, _: &Around, visit: &mut Visit<'_>) {
        if let Some(transport) = self.transport() {
            transport.counters().visit(&[], visit);
            let gone = self.peers().filter(|peer| peer.state == PeerState::Gone);
            let (gone, help) = (gone.count() as u64, "Nodes that have stopped answering.");
            hand_out(
                &[],
                visit,
                &[("cluster_nodes_gone", help, Value::Level(gone))],
            );
        }
        for peer in self.peers() {
            let node = Text::<4>::format(format_args!("{}", peer.node));
            peer.counters.visit(&[("node", &node)], visit);
        }
    }

    fn step(&mut self, around: &mut Around) {
        if let Some(guest) = &mut self.guest
            && guest.step(around)
        {
            self.guest = None;
        }
        let (now, Some(member)) = (around.now(), &mut self.member) else {
            return;
        };
        member.skip_pauses(now, around);
        if now >= member.reseed_at {
            member.reseed_at = now + RESEED_INTERVAL;
            member.transport.reseed(&around.seed());
        }
        let neighbourhood = around.get::<Network>().neighbourhood();
        let everybody = neighbourhood.and_then(|own| own.broadcast());
        member.transport.step(now, everybody.map(IpAddr::V4));
        member.echoes.step(now);
        member.traces.step(now);
        while let Some(notice) = member.transport.take_notice() {
            around.note(notice.level(), "cluster", format_args!("{notice}"));
        }
    }

    fn send(&mut self, around: &mut Around) {
        let (now, Some(member)) = (around.now(), &mut self.member) else {
            return;
        };
        around.with(|network: &mut Network, around| {
            let mut outlet = network.outlet(now, &mut around.machine, &mut around.handlers);
            member.bulk.send(&mut member.transport);
            member.transport.transmit(now, &mut |to, datagram| {
                // What cannot go there is lost, as on any way.
                outlet.send_udp(member.socket, to, datagram) != Err(SendError::Busy)
            });
        });
    }

    fn next_deadline(&self, _: &Around) -> Option<Instant> {
        let Some(member) = &self.member else {
            return self.guest.as_ref().map(Guest::next_deadline);
        };
        if member.is_behind {
            return Some(Instant::ZERO);
        }
        let deadlines = [
            member.transport.next_deadline(),
            member.echoes.next_deadline(),
            member.bulk.next_deadline(),
            member.traces.next_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    fn is_at_rest(&self, _: &Around) -> bool {
        self.member.is_none() && self.guest.is_none()
    }

    fn visit_usages(&self, _: &Around, visit: &mut dyn FnMut(&Usage)) {
        if let Some(member) = &self.member {
            member.transport.visit_usages(visit);
            visit(&member.echoes.usage());
            visit(&member.bulk.usage());
            member.traces.visit_usages(visit);
        }
    }
}
