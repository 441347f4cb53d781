//! Seeded simulation of a link with DHCP clients, servers and other hosts.

use super::checker::Checker;
use super::server::{DhcpReply, DhcpServer};
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_dhcp::{
    DhcpClient, DhcpIdentity, DhcpInput, DhcpMessage, DhcpOutput, DhcpOutputs, DhcpSource,
};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

/// One-way delay.
const LATENCY: Duration = Duration::from_micros(100);

/// A host that uses an address without a lease.
#[derive(Clone, Copy, Debug)]
struct StaticHost {
    pub hardware_address: [u8; 6],
    pub address: Ipv4Addr,
}

pub struct Link {
    now: Instant,
    prng: Prng,
    pub clients: Vec<DhcpClient>,
    pub checkers: Vec<Checker>,
    pub servers: Vec<DhcpServer>,
    static_hosts: Vec<StaticHost>,
    /// One in this many frames is lost or duplicated, respectively; 0 for none.
    pub loss_one_in: u64,
    pub duplicate_one_in: u64,
    /// Keyed by time and serial number.
    queue: BTreeMap<(Instant, u64), Event>,
    events: u64,
}

enum Event {
    /// A datagram for the servers.
    ToServers {
        bytes: Vec<u8>,
        destination: Ipv4Addr,
    },
    /// A datagram for the client with that hardware address, or for all.
    ToClients {
        bytes: Vec<u8>,
        sender: DhcpSource,
        to: Option<[u8; 6]>,
    },
    Arp {
        sender_mac: [u8; 6],
        sender_ip: Ipv4Addr,
        target_ip: Ipv4Addr,
    },
}

impl Link {
    /// Creates a link with `clients` started clients.
    pub fn new(seed: u64, clients: usize, servers: Vec<DhcpServer>) -> Self {
        let mut prng = Prng::new(seed);
        let mut all = Vec::new();
        for index in 0..clients {
            let hardware_address = [2, 0, 0, 0, 1, index as u8];
            let identity =
                DhcpIdentity::new(hardware_address, [2, 0, 0, 0, 1, 0], index as u32, "sim");
            all.push(DhcpClient::new(identity, prng.next_u64()));
        }
        let mut link = Self {
            now: Instant::from_nanos(1),
            prng,
            checkers: all.iter().map(|_| Checker::default()).collect(),
            clients: all,
            servers,
            static_hosts: Vec::new(),
            loss_one_in: 0,
            duplicate_one_in: 0,
            queue: BTreeMap::new(),
            events: 0,
        };
        for index in 0..clients {
            link.input(
                index,
                DhcpInput::Start {
                    previous_address: None,
                },
            );
            link.input(index, DhcpInput::LinkUp);
        }
        link
    }

    pub fn now(&self) -> Instant {
        self.now
    }

    /// Steps a client and handles its outputs.
    pub fn input(&mut self, index: usize, input: DhcpInput<'_>) {
        let mut out = DhcpOutputs::new();
        self.clients[index].step(self.now, input, &mut out);
        assert_eq!(out.refused(), 0, "a step had more to say than fits");
        while let Some(output) = out.pop() {
            self.checkers[index].on_output(self.now, &output);
            self.handle_output(index, output);
        }
        let lease = self.clients[index].view().lease;
        self.checkers[index].on_step_done(self.now, lease);
    }

    /// Adds a host with a static address, which it announces.
    pub fn add_static_host(&mut self, number: u8, address: Ipv4Addr) {
        let hardware_address = [2, 0, 0, 0, 2, number];
        self.static_hosts.push(StaticHost {
            hardware_address,
            address,
        });
        self.arp(hardware_address, address, address);
    }

    /// Makes the static host announce `address` again.
    pub fn claim(&mut self, address: Ipv4Addr) {
        let static_hosts = self.static_hosts.clone();
        for host in static_hosts.iter().filter(|host| host.address == address) {
            self.arp(host.hardware_address, address, address);
        }
    }

    pub fn run_for(&mut self, span: Duration) {
        self.run_until(span, |_| false);
    }

    /// Runs for at most `span`; returns whether `is_reached` became true.
    pub fn run_until(&mut self, span: Duration, mut is_reached: impl FnMut(&Self) -> bool) -> bool {
        let end = self.now + span;
        while !is_reached(self) {
            let Some(next) = self.next_event().filter(|next| *next <= end) else {
                self.now = end;
                return is_reached(self);
            };
            self.now = self.now.max(next);
            self.step();
        }
        true
    }

    pub fn is_bound(&self, index: usize) -> bool {
        self.clients[index].view().state == "bound"
    }

    fn next_event(&self) -> Option<Instant> {
        let queued = self.queue.keys().next().map(|(at, _)| *at);
        let deadlines = self.clients.iter().filter_map(DhcpClient::next_deadline);
        deadlines.chain(queued).min()
    }

    /// Fires due timers, then delivers one event.
    fn step(&mut self) {
        for index in 0..self.clients.len() {
            let deadline = self.clients[index].next_deadline();
            if deadline.is_some_and(|at| at <= self.now) {
                self.input(index, DhcpInput::Timer);
            }
        }
        let now = self.now;
        let due = self
            .queue
            .first_entry()
            .filter(|entry| entry.key().0 <= now);
        let Some(event) = due.map(|entry| entry.remove()) else {
            return;
        };
        match event {
            Event::ToServers { bytes, destination } => self.ask_servers(&bytes, destination),
            Event::ToClients { bytes, sender, to } => self.answer(&bytes, sender, to),
            Event::Arp {
                sender_mac,
                sender_ip,
                target_ip,
            } => self.broadcast_arp(sender_mac, sender_ip, target_ip),
        }
    }

    fn schedule(&mut self, after: Duration, event: Event) {
        self.events += 1;
        self.queue.insert((self.now + after, self.events), event);
    }

    fn is_lost(&mut self) -> bool {
        self.loss_one_in > 0 && self.prng.one_in(self.loss_one_in)
    }

    fn handle_output(&mut self, index: usize, output: DhcpOutput) {
        let own = self.clients[index].view().identity.hardware_address;
        match output {
            DhcpOutput::SendDatagram {
                destination, repr, ..
            } => self.send(&repr, destination),
            DhcpOutput::ArpProbe { address } => self.arp(own, Ipv4Addr::UNSPECIFIED, address),
            DhcpOutput::ArpAnnounce { address } => self.arp(own, address, address),
            _ => {}
        }
    }

    fn send(&mut self, repr: &DhcpMessage, destination: Ipv4Addr) {
        let mut bytes = vec![0xa5; rayos_dhcp::CLIENT_MESSAGE_BYTES_MAX];
        let length = repr.emit(&mut bytes);
        let length = length.unwrap_or_else(|_| panic!("{:?} does not fit", repr.kind));
        bytes.truncate(length);
        if !self.is_lost() {
            self.schedule(LATENCY, Event::ToServers { bytes, destination });
        }
    }

    fn arp(&mut self, sender_mac: [u8; 6], sender_ip: Ipv4Addr, target_ip: Ipv4Addr) {
        let event = Event::Arp {
            sender_mac,
            sender_ip,
            target_ip,
        };
        self.schedule(LATENCY, event);
    }

    fn ask_servers(&mut self, bytes: &[u8], destination: Ipv4Addr) {
        for index in 0..self.servers.len() {
            let server = &mut self.servers[index];
            let is_broadcast = destination.is_broadcast();
            if !is_broadcast && destination != server.address {
                continue;
            }
            let sender = DhcpSource {
                hardware_address: server.hardware_address,
                address: server.address,
            };
            if let Some(answer) = server.receive(self.now, bytes, is_broadcast) {
                self.deliver(answer, sender);
            }
        }
    }

    fn deliver(&mut self, answer: DhcpReply, sender: DhcpSource) {
        let times =
            1 + usize::from(self.duplicate_one_in > 0 && self.prng.one_in(self.duplicate_one_in));
        for _ in 0..times {
            if self.is_lost() {
                continue;
            }
            let event = Event::ToClients {
                bytes: answer.message.clone(),
                sender,
                to: answer.to,
            };
            self.schedule(answer.after, event);
        }
    }

    fn answer(&mut self, bytes: &[u8], sender: DhcpSource, to: Option<[u8; 6]>) {
        for index in 0..self.clients.len() {
            let own = self.clients[index].view().identity.hardware_address;
            if to.is_none_or(|to| to == own) {
                self.input(index, DhcpInput::Datagram { bytes, sender });
            }
        }
    }

    /// Delivers to all hosts including the sender, as some switches do.
    fn broadcast_arp(&mut self, sender_mac: [u8; 6], sender_ip: Ipv4Addr, target_ip: Ipv4Addr) {
        for index in 0..self.clients.len() {
            if self.clients[index].view().identity.hardware_address != sender_mac {
                self.checkers[index].on_conflict(sender_ip);
            }
            self.input(
                index,
                DhcpInput::ArpSeen {
                    sender_mac,
                    sender_ip,
                    target_ip,
                },
            );
        }
        let static_hosts = self.static_hosts.clone();
        for host in static_hosts {
            let is_target = host.address == target_ip && sender_mac != host.hardware_address;
            if is_target && sender_ip != target_ip {
                self.arp(host.hardware_address, host.address, sender_ip);
            }
        }
    }
}
