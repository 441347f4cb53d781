//! Seeded simulation of a link with DHCP clients, servers and other hosts.

use super::server::{DhcpReply, DhcpServer};
use rayos_base::prng::Prng;
use rayos_base::time::{Duration, Instant};
use rayos_dhcp::{
    DhcpClient, DhcpClientView, DhcpIdentity, DhcpInput, DhcpMessage, DhcpMessageType, DhcpOutput,
    DhcpOutputs, DhcpSource, Lease, LeaseTimes,
};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

/// One-way delay.
const LATENCY: Duration = Duration::from_micros(100);

/// The number of ARP probes that must go unanswered before a client may use an address.
const PROBES: u32 = 3;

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
    pub checkers: Vec<ClientChecker>,
    pub servers: Vec<DhcpServer>,
    static_hosts: Vec<StaticHost>,
    /// On average, one in this many frames is lost. A value of 0 disables loss.
    pub loss_one_in: u64,
    pub duplicate_one_in: u64,
    /// Pending events, keyed by time and serial number.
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
    /// Creates a link with the given number of clients, and starts them.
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
            checkers: all.iter().map(|_| ClientChecker::default()).collect(),
            clients: all,
            servers,
            static_hosts: Vec::new(),
            loss_one_in: 0,
            duplicate_one_in: 0,
            queue: BTreeMap::new(),
            events: 0,
        };

        for index in 0..clients {
            link.step_client(
                index,
                DhcpInput::Start {
                    previous_address: None,
                },
            );
            link.step_client(index, DhcpInput::LinkUp);
        }
        link
    }

    pub fn now(&self) -> Instant {
        self.now
    }

    /// Steps a client and handles its outputs.
    pub fn step_client(&mut self, index: usize, input: DhcpInput<'_>) {
        let mut out = DhcpOutputs::new();
        self.clients[index].step(self.now, input, &mut out);
        assert_eq!(out.refused_count(), 0, "a step had more to say than fits");
        while let Some(output) = out.pop() {
            self.checkers[index].on_output(self.now, &output);
            self.handle_output(index, output);
        }
        let client = self.clients[index].view();
        self.checkers[index].on_step_done(self.now, &client);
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
    pub fn announce_address(&mut self, address: Ipv4Addr) {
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
                self.step_client(index, DhcpInput::Timer);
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
                self.step_client(index, DhcpInput::Datagram { bytes, sender });
            }
        }
    }

    /// Delivers to all hosts including the sender, as some switches do.
    fn broadcast_arp(&mut self, sender_mac: [u8; 6], sender_ip: Ipv4Addr, target_ip: Ipv4Addr) {
        for index in 0..self.clients.len() {
            if self.clients[index].view().identity.hardware_address != sender_mac {
                self.checkers[index].on_conflict(sender_ip);
            }
            self.step_client(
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

/// Observes one client and panics if it violates an invariant.
#[derive(Default)]
pub struct ClientChecker {
    pub configured: Option<Lease>,
    pub link_local: Option<Ipv4Addr>,
    /// Number of probes sent for each candidate address.
    probed: BTreeMap<Ipv4Addr, u32>,
    last_search: Option<Sent>,
    /// The number of times that the client has applied a lease, including renewals that changed its settings.
    pub configurations: u64,
    pub declines: u64,
    pub sent: Vec<(Instant, DhcpMessage)>,
}

/// The newest DISCOVER or REQUEST of an exchange, and how many times it was sent.
struct Sent {
    kind: DhcpMessageType,
    transaction: u32,
    at: Instant,
    times: u32,
}

impl ClientChecker {
    /// Records that another host uses the address.
    pub fn on_conflict(&mut self, address: Ipv4Addr) {
        // Probing must start again.
        self.probed.remove(&address);
    }

    pub fn on_output(&mut self, now: Instant, output: &DhcpOutput) {
        match output {
            DhcpOutput::SendDatagram {
                source,
                destination,
                repr,
            } => self.on_sent(now, *source, *destination, repr),
            DhcpOutput::ArpProbe { address } => self.on_probe(*address),
            DhcpOutput::ArpAnnounce { address } => {
                let lease = self.configured.as_ref().map(|lease| lease.address);
                let own = [lease, self.link_local];
                assert!(
                    own.contains(&Some(*address)),
                    "{address} is announced and not in use"
                );
            }
            DhcpOutput::Configure(lease) => self.on_configured(lease),
            DhcpOutput::ConfigureLinkLocal { address } => {
                assert!(
                    self.configured.is_none(),
                    "a link-local address beside a leased one"
                );
                self.assert_probed(*address);
                self.link_local = Some(*address);
            }
            DhcpOutput::Deconfigure { address } => self.on_deconfigured(*address),
            DhcpOutput::Informed(_) | DhcpOutput::LeaseTimesChanged => {}
        }
    }

    /// Checks after every step that the lease in use was announced, and that the client knows whether it has expired.
    pub fn on_step_done(&mut self, now: Instant, client: &DhcpClientView<'_>) {
        let lease = client.lease;
        let address = |lease: Option<&Lease>| lease.map(|lease| lease.address);
        assert_eq!(address(lease), address(self.configured.as_ref()));
        if let Some(lease) = lease {
            assert_in_order(&lease.times);
            let is_expired = lease.times.is_expired(now);
            assert_eq!(is_expired, client.is_lease_expired, "{lease:?} at {now}");
        }
        self.configured = lease.cloned();
    }

    fn on_configured(&mut self, lease: &Lease) {
        assert!(
            self.link_local.is_none(),
            "a leased address beside a link-local one"
        );
        match &self.configured {
            Some(before) => assert_eq!(before.address, lease.address, "two addresses at once"),
            None => self.assert_probed(lease.address),
        }
        self.configured = Some(lease.clone());
        self.configurations += 1;
    }

    fn on_deconfigured(&mut self, address: Ipv4Addr) {
        if self.link_local == Some(address) {
            self.link_local = None;
        } else {
            let lease = self.configured.take();
            let lease = lease.map(|lease| lease.address);
            assert_eq!(
                lease,
                Some(address),
                "an address is given up that was not in use"
            );
        }
        self.probed.remove(&address);
    }

    fn on_probe(&mut self, address: Ipv4Addr) {
        *self.probed.entry(address).or_default() += 1;
    }

    fn assert_probed(&mut self, address: Ipv4Addr) {
        let times = self.probed.remove(&address).unwrap_or_default();
        assert!(
            times >= PROBES,
            "{address} is used after {times} silent probes"
        );
    }

    fn on_sent(
        &mut self,
        now: Instant,
        source: Ipv4Addr,
        destination: Ipv4Addr,
        repr: &DhcpMessage,
    ) {
        self.sent.push((now, repr.clone()));
        let is_unaddressed = repr.client_address.is_unspecified();
        assert_eq!(source, repr.client_address, "source and ciaddr differ");

        match repr.kind {
            DhcpMessageType::Discover => {
                assert!(is_unaddressed && destination.is_broadcast());
                self.on_search(now, repr);
            }
            DhcpMessageType::Request if is_unaddressed => {
                assert!(repr.requested_address.is_some() && destination.is_broadcast());
                if repr.server.is_some() {
                    self.on_search(now, repr);
                }
            }
            DhcpMessageType::Request => {
                assert!(repr.requested_address.is_none() && repr.server.is_none());
                assert!(self.configured.is_some(), "a renewal of nothing");
            }
            DhcpMessageType::Decline => {
                assert!(is_unaddressed && destination.is_broadcast());
                assert!(repr.requested_address.is_some() && repr.server.is_some());
                let in_use = self.configured.as_ref().map(|lease| lease.address);
                assert_ne!(
                    in_use, repr.requested_address,
                    "an address is declined and in use"
                );
                self.declines += 1;
                self.last_search = None;
            }
            DhcpMessageType::Release => {
                assert!(!is_unaddressed && repr.server == Some(destination));
            }
            DhcpMessageType::Inform => assert!(!is_unaddressed && repr.lease_seconds.is_none()),
            kind => panic!("a client sent {}", kind.name()),
        }
    }

    /// Checks that the transaction ID stays the same from DISCOVER to REQUEST, and that retransmissions back off by 4,
    /// 8, 16, 32 and 64 s (+-1 s).
    fn on_search(&mut self, now: Instant, repr: &DhcpMessage) {
        let kind = repr.kind;
        let transaction = repr.transaction;
        let mut times = 1;

        match &self.last_search {
            Some(last) if (last.kind, last.transaction) == (kind, transaction) => {
                let wait = now.since(last.at);
                let usual = 4u64 << (last.times - 1).min(4);
                let min = Duration::from_secs(usual - 1);
                // A retransmission may be at most one tick late.
                let max = Duration::from_millis(1000 * (usual + 1) + 1);
                assert!(min <= wait && wait <= max, "{usual} s were {wait}");
                times = last.times + 1;
            }
            Some(last) if kind == DhcpMessageType::Request => {
                assert_eq!(
                    last.transaction, transaction,
                    "two transactions in one exchange"
                );
            }
            _ => assert_eq!(
                kind,
                DhcpMessageType::Discover,
                "a request before any discover"
            ),
        }

        self.last_search = Some(Sent {
            kind,
            transaction,
            at: now,
            times,
        });
    }
}

fn assert_in_order(times: &LeaseTimes) {
    assert!(times.renew <= times.rebind && times.rebind <= times.expire);
    assert!(times.renew.is_none_or(|renew| times.obtained < renew));
}
