//! Connections between three routers, while their ends move.

use super::*;
use rayos_base::prng::Prng;

const CLUSTER_ADDRESS: [u8; 4] = [10, 0, 0, 50];
const DATABASE: Ipv4Addr = replica_address(7);
const APPLICATION: Ipv4Addr = replica_address(8);
const SIDECAR: Ipv4Addr = replica_address(9);
/// The address at which the database sees the application.
const FIXED: Ipv4Addr = Ipv4Addr::new(172, 20, 0, 2);
const CARDS: [(Ipv4Addr, [u8; 6]); 3] = [
    (DATABASE, [2, 0, 0, 0, 0, 7]),
    (SIDECAR, [2, 0, 0, 0, 0, 7]),
    (APPLICATION, [2, 0, 0, 0, 0, 8]),
];

/// The end of a connection, as the host outside or the container sees it.
#[derive(Clone, Copy)]
struct End(NatTuple);

struct Site {
    nodes: [Node; 3],
    /// The plan's node of each container, and the destinations of the migrations.
    plan: SortedMap<Ipv4Addr, u8>,
    migrations: SortedMap<Ipv4Addr, u8>,
    /// The node on which each container really runs.
    running: SortedMap<Ipv4Addr, (u8, EndpointHandle)>,
    holder: u8,
    /// The packets that have reached a container or the outside.
    arrived: Vec<(NatTuple, u8)>,
    /// If set, loses about this part of the datagrams between the nodes.
    loss: Option<(u64, Prng)>,
    last_boot_id: u64,
}

fn card_of(address: Ipv4Addr) -> [u8; 6] {
    CARDS.iter().find(|it| it.0 == address).unwrap().1
}

fn boot(number: u8) -> Node {
    let mut node = Node::one_of(3, number);
    node.endpoint.borrow_mut().card = None;
    node.stack
        .set_cluster_addresses(vec![CLUSTER_ADDRESS.into()], None);
    for address in [DATABASE, APPLICATION] {
        node.stack.vm_nics.add(CARD_PORT, card_of(address)).unwrap();
    }
    for other in 1..=3 {
        node.router.borrow_mut().set_boot_id(other, 0);
    }
    node
}

impl Site {
    /// The database shares its sandbox with the sidecar.
    fn new(database: u8, application: u8, holder: u8) -> Self {
        let plan = [
            (DATABASE, database),
            (SIDECAR, database),
            (APPLICATION, application),
        ];
        let mut site = Self {
            nodes: [1, 2, 3].map(boot),
            plan: plan.into(),
            migrations: SortedMap::new(),
            running: SortedMap::new(),
            holder,
            arrived: Vec::new(),
            loss: None,
            last_boot_id: 0,
        };
        for (address, node) in plan {
            site.start(address, node);
        }
        site.publish_plan();
        site.hold(holder);
        site
    }

    fn node(&mut self, number: u8) -> &mut Node {
        &mut self.nodes[usize::from(number) - 1]
    }

    fn with_router<T>(
        &mut self,
        number: u8,
        work: impl FnOnce(&mut ContainerRouter, &mut Rx<'_>) -> T,
    ) -> T {
        let node = self.node(number);
        let router = node.router.clone();
        work(&mut router.borrow_mut(), &mut node.rx())
    }

    fn start(&mut self, address: Ipv4Addr, node: u8) {
        let endpoint = self.with_router(node, |it, _| it.add_endpoint(address, "a").unwrap());
        endpoint.borrow_mut().card = Some(card_of(address));
        endpoint.borrow_mut().gateway_mac = GATEWAY_MAC;
        self.running.insert(address, (node, endpoint));
    }

    fn hold(&mut self, holder: u8) {
        self.node(self.holder).stack.release_cluster_addresses();
        self.holder = holder;
        let node = self.node(holder);
        node.rx()
            .tx
            .hold_cluster_addresses(1, Instant::FAR_FUTURE, None);
        let is_arp = |frame: &[u8]| frame[12..14] == [8, 6];
        node.wire.0.retain(|(frame, _)| !is_arp(frame));
    }

    fn publish_plan(&mut self) {
        for own_node in 1..=3 {
            let peers = Vec::from_iter(FixedSource::new(APPLICATION, FIXED));
            let routes = ClusterRoutes {
                own_node,
                sources: SourceRules {
                    fixed: [(DATABASE, peers)].into(),
                    ..SourceRules::default()
                },
                replicas: self.plan.clone(),
                migrations: self.migrations.clone(),
                published: [((TCP, 5432), vec![SocketAddrV4::new(DATABASE, 5432)])].into(),
                ..ClusterRoutes::default()
            };
            self.with_router(own_node, |it, _| it.set_routes(routes));
        }
        self.deliver();
    }

    /// Passes on what one node has sent, and returns whether there was anything.
    fn deliver_from(&mut self, number: u8) -> bool {
        self.with_router(number, ContainerRouter::step);
        for address in [DATABASE, APPLICATION] {
            while let Some(frame) = self.node(number).stack.vm_nics.take_frame(card_of(address)) {
                let packet = parse(&frame.bytes);
                assert_eq!(self.running[packet.tuple.to.ip()].0, number);
                self.arrived.push((packet.tuple, packet.flags()));
            }
        }

        let sent = core::mem::take(&mut self.node(number).wire.0);
        for (bytes, offload) in &sent {
            assert!(bytes.len() <= 1514);
            let packet = parse(bytes);
            let [10, 0, 0, to @ 1..=3] = packet.tuple.to.ip().octets() else {
                self.arrived.push((packet.tuple, packet.flags()));
                continue;
            };
            if !self
                .loss
                .as_mut()
                .is_some_and(|(part, prng)| prng.one_in(*part))
            {
                let mut frame = new_frame(bytes.clone());
                frame.pending = *offload;
                crate::rewrite::complete_checksum(&mut frame);
                self.node(to).receive(frame.bytes().to_vec());
            }
        }
        !sent.is_empty()
    }

    fn deliver(&mut self) {
        while (1..=3).filter(|it| self.deliver_from(*it)).count() > 0 {}
    }

    fn send(&mut self, End(tuple): End, flags: u8) {
        let mut bytes = frame(tuple, flags, 0);
        if let Some(&(node, _)) = self.running.get(tuple.from.ip()) {
            bytes[6..12].copy_from_slice(&card_of(*tuple.from.ip()));
            self.node(node).send(&bytes);
        } else if tuple.to.ip().octets() == CLUSTER_ADDRESS {
            self.node(self.holder).receive(bytes);
        } else {
            self.node(tuple.to.ip().octets()[3]).receive(bytes);
        }
    }

    /// Opens a connection. A container's is led to `server`, or else to the outside.
    fn connect(&mut self, from: &str, to: &str, server: Option<Ipv4Addr>) -> [End; 2] {
        let client = End(tuple(TCP, from, to));
        self.send(client, SYN);
        if let Some((node, endpoint)) = self.running.get(client.0.from.ip()).cloned() {
            let request = endpoint.borrow_mut().requests.pop_front().unwrap();
            let packet = RoutedPacket::parse(&request).unwrap();
            let server = server.map(|it| SocketAddrV4::new(it, 5432));
            let decision = server.map_or(Decision::Masquerade, Decision::Forward);
            self.with_router(node, |it, rx| it.decide(rx, packet, decision));
        }
        self.deliver();

        let server = End(self.arrived.pop().unwrap().0.reversed());
        self.check(&[client, server]);
        [client, server]
    }

    /// Checks that each end has got one segment from its peer, and nothing else.
    #[track_caller]
    fn expect(&mut self, ends: &[End]) {
        self.deliver();
        let mut expected = Vec::from_iter(ends.iter().map(|it| (it.0.reversed(), ACK)));
        expected.sort_unstable();
        self.arrived.sort_unstable();
        assert_eq!(core::mem::take(&mut self.arrived), expected);
    }

    /// The servers send first, because they cannot rely on a packet from the client to show the way.
    #[track_caller]
    fn check(&mut self, ends: &[End]) {
        for end in ends.iter().rev() {
            self.send(*end, ACK);
        }
        self.expect(ends);
    }

    /// Commits a migration. The other nodes have not heard of it yet.
    fn commit(&mut self, address: Ipv4Addr, to: u8) -> HandOverCounts {
        let card = card_of(address);
        let members = CARDS.iter().filter(|it| it.1 == card).map(|it| it.0);
        self.migrations.extend(members.clone().map(|it| (it, to)));
        let from = self.plan[&address];
        for number in 1..=3 {
            let migrations = self.migrations.clone();
            self.with_router(number, |it, _| it.routes.migrations = migrations);
        }

        let counts = self.with_router(from, |it, rx| it.hand_over_card(rx, card, to));
        for member in members {
            self.start(member, to);
        }
        counts
    }

    fn complete_migrations(&mut self) {
        // A plan that does not show the move yet must not undo it.
        self.publish_plan();
        self.plan.extend(core::mem::take(&mut self.migrations));
        self.publish_plan();
    }

    fn reboot(&mut self, number: u8) {
        self.with_router(number, |it, _| it.stop_relaying());
        self.deliver();
        *self.node(number) = boot(number);
        self.last_boot_id += 1;
        let boot_id = self.last_boot_id;
        for other in (1..=3).filter(|it| *it != number) {
            self.with_router(other, |it, _| it.set_boot_id(number, boot_id));
        }
        self.publish_plan();
    }

    fn project_connections(&mut self) -> Vec<End> {
        [
            self.connect("8.8.8.8:1000", "10.0.0.50:5432", None),
            self.connect("10.79.0.8:1000", "10.200.0.1:5432", Some(DATABASE)),
            self.connect("10.79.0.9:1000", "10.200.0.1:5432", Some(DATABASE)),
            self.connect("10.79.0.7:1000", "10.200.0.2:5432", Some(APPLICATION)),
        ]
        .concat()
    }
}

#[test]
fn connections_live_while_each_node_is_drained_and_rebooted() {
    let mut prng = Prng::new(1);
    for _ in 0..100 {
        let [database, application, holder] = [(); 3].map(|()| 1 + prng.below(3) as u8);
        let mut site = Site::new(database, application, holder);
        let ends = site.project_connections();
        assert!(ends.iter().any(|it| *it.0.to.ip() == FIXED));

        for drained in 1..=3 {
            // The moves overlap in any order, and both ends of each connection send in the middle of them.
            let mut steps = vec![Some(DATABASE), Some(APPLICATION), None];
            while !steps.is_empty() {
                let other = (drained + prng.below(2) as u8) % 3 + 1;
                match steps.swap_remove(prng.below(steps.len() as u64) as usize) {
                    Some(address) if site.plan[&address] == drained => {
                        assert_eq!(site.commit(address, other).reset, 0);
                    }
                    None if site.holder == drained => {
                        site.hold(other);
                        site.with_router(drained, |it, rx| it.hand_over_cluster_flows(rx, other));
                    }
                    _ => {}
                }
                for _ in 0..prng.below(3) {
                    site.deliver_from(1 + prng.below(3) as u8);
                }
            }
            // The new holder's stack passes the client's segments to the old holder until the flow has arrived.
            site.deliver_from(drained);
            let has_flow = |site: &mut Site| {
                site.with_router(site.holder, |it, rx| it.cluster_flow_count(rx.tx.stack) > 0)
            };
            let busy = if has_flow(&mut site) {
                &ends[..]
            } else {
                &ends[2..]
            };
            for end in busy {
                site.send(*end, ACK);
                site.deliver_from(1 + prng.below(3) as u8);
            }
            site.expect(busy);

            site.complete_migrations();
            site.with_router(drained, |it, rx| it.forget_cluster_flows(rx.tx.stack));
            assert!(
                site.node(drained)
                    .router
                    .borrow()
                    .connections
                    .entries
                    .is_empty()
            );
            site.reboot(drained);
            site.check(&ends);
        }
    }
}

#[test]
fn packets_wait_for_a_container_that_has_no_endpoint_yet() {
    let mut site = Site::new(1, 1, 3);
    let [client, server] = site.connect("8.8.8.8:1000", "10.0.0.50:5432", None);
    site.commit(DATABASE, 2);
    let endpoint = site.running[&DATABASE].1.clone();
    endpoint.borrow_mut().card = None;
    site.send(client, ACK);
    site.expect(&[]);

    site.start(DATABASE, 2);
    site.expect(&[server]);
}

#[test]
fn many_flows_move_over_a_lossy_link() {
    let mut site = Site::new(1, 1, 3);
    for node in &site.nodes {
        node.router.borrow_mut().connections.capacity = 4096;
    }
    let clients = (1..=100).map(|port| format!("8.8.8.8:{port}"));
    let ends = Vec::from_iter(clients.flat_map(|it| site.connect(&it, "10.0.0.50:5432", None)));

    site.loss = Some((3, Prng::new(1)));
    assert_eq!(site.commit(DATABASE, 2).moved, 100);
    while site.node(1).router.borrow().resend_at().is_some() {
        site.deliver();
        for node in &mut site.nodes {
            node.now = node.now + Duration::from_millis(20);
        }
    }
    site.loss = None;
    site.check(&ends);
}

#[test]
fn a_connection_to_the_outside_lives_until_its_first_node_shuts_down() {
    let mut site = Site::new(1, 3, 3);
    let ends = site.connect("10.79.0.7:1000", "8.8.8.8:443", None);
    for node in [2, 1, 3] {
        assert_eq!(site.commit(DATABASE, node).moved, 1);
        site.deliver();
        site.complete_migrations();
        site.check(&ends);
    }

    site.reboot(1);
    for end in ends {
        assert!(site.arrived.contains(&(end.0.reversed(), RST)));
    }
}

#[test]
fn a_replica_takes_new_clients_at_the_port_of_the_node_that_it_has_left() {
    let mut site = Site::new(1, 1, 3);
    let endpoint = site.running[&DATABASE].1.clone();
    endpoint.borrow_mut().ports.insert((TCP, 20_007), 80);
    drop(endpoint);
    site.commit(DATABASE, 2);
    site.deliver();
    let [_, server] = site.connect("8.8.8.8:1000", "10.0.0.1:20007", None);
    assert_eq!(server.0.from, SocketAddrV4::new(DATABASE, 80));
}

#[test]
fn no_damaged_message_causes_a_panic() {
    let mut site = Site::new(1, 2, 1);
    site.project_connections();
    site.with_router(1, |it, rx| it.hand_over_cluster_flows(rx, 2));
    let mut good = parse(&site.node(1).sent()).payload.to_vec();
    good.reverse();
    good.remove(0);
    for index in 0..good.len() {
        site.with_router(2, |it, rx| it.on_datagram(rx, 1, &good[..index]));
        for value in [0, 1, 2, 3, 0xff] {
            let mut damaged = good.clone();
            damaged[index] = value;
            site.with_router(2, |it, rx| it.on_datagram(rx, 1, &damaged));
            site.with_router(2, ContainerRouter::step);
        }
    }
}
