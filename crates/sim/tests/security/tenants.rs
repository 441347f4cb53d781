//! Tests that a tenant over its quota does not slow another on its port.

use rayos_base::buffer::Buffer;
use rayos_base::capability::{
    Capability, CapabilitySet, Constraints, GrantRequest as CapabilityOrder, PortRange,
};
use rayos_base::network_port::{ChecksumStatus, Frame, NetworkPort, NicCounters, NicInfo, Offload};
use rayos_base::subject::Subject;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_block::BlockQueues;
use rayos_ip::interface::AddressSource;
use rayos_ip::nics::Nics;
use rayos_ip::udp::UdpSocket;
use rayos_ip::uplink::UplinkChoice;
use rayos_kernel::cmdline::values::TestServiceSet;
use rayos_kernel::handlers::{DeviceClass, DeviceHandlers, Resource};
use rayos_kernel::net::network::{Network, NetworkConfig};
use rayos_kernel::workloads::load::{LoadContext, LoadKind, LoadSpec, LoadView, Loads};
use rayos_sim::SimDisk;
use rayos_socket::packet::{Endpoint, protocol};
use std::collections::VecDeque;
use std::net::{IpAddr, Ipv6Addr};

use crate::storage::log::bench::OneDisk;

const FLOODING: Tenant = Tenant::new(1).unwrap();
const MODEST: Tenant = Tenant::new(2).unwrap();
/// A tenant's network quota in bytes per second (100 Mbit/s).
const QUOTA: u64 = 12_500_000;
const HALF: u64 = QUOTA / 2;
const SECONDS: u64 = 3;
const TICK: Duration = Duration::from_micros(500);
const FRAME_BYTES: usize = 2_048;
const FRAMES: usize = 256;

/// A gigabit port that transmits at line rate.
struct Port {
    free: Vec<Buffer>,
    sending: VecDeque<Frame>,
    arrived: VecDeque<Frame>,
    /// Frames dropped because the ring was full.
    overrun: u64,
    /// Unused link capacity in bytes.
    credit: usize,
}

impl Port {
    fn new() -> Self {
        let buffer = |_| Buffer::new(Box::leak(vec![0; FRAME_BYTES].into()), 0);
        Self {
            free: (0..2 * FRAMES).map(buffer).collect(),
            sending: VecDeque::new(),
            arrived: VecDeque::new(),
            overrun: 0,
            credit: 0,
        }
    }

    /// Transmits one tick's worth of frames.
    fn drain(&mut self) {
        let per_tick = 125_000_000 / 1_000_000 * TICK.as_micros() as usize;
        self.credit = (self.credit + per_tick).min(2 * per_tick);
        while let Some(frame) = self.sending.front()
            && frame.len() <= self.credit
        {
            self.credit -= frame.len();
            let frame = self.sending.pop_front().unwrap();
            self.recycle(frame);
        }
    }

    fn arrive(&mut self, bytes: &[u8]) {
        match self.free.pop() {
            Some(buffer) if self.arrived.len() < FRAMES => {
                let mut frame = Frame::new(buffer, 0..bytes.len());
                frame.bytes_mut().copy_from_slice(bytes);
                frame.checksums = ChecksumStatus::Trusted;
                self.arrived.push_back(frame);
            }
            buffer => {
                self.free.extend(buffer);
                self.overrun += 1;
            }
        }
    }
}

impl NetworkPort for Port {
    fn info(&self) -> NicInfo {
        NicInfo {
            name: "eth0",
            hardware_address: [0x52, 0x54, 0, 0x12, 0x34, 0x56],
            is_link_up: true,
            mtu: 1_500,
            has_checksum_offload: true,
            tso_bytes_max: 0,
            ..NicInfo::default()
        }
    }

    fn receive(&mut self) -> Option<Frame> {
        self.arrived.pop_front()
    }

    fn recycle(&mut self, frame: Frame) {
        self.free.push(frame.into_buffer());
    }

    fn take_frame(&mut self, bytes: usize) -> Option<Frame> {
        if self.sending.len() >= FRAMES || bytes > FRAME_BYTES {
            return None;
        }
        Some(Frame::new(self.free.pop()?, 0..bytes))
    }

    fn transmit(&mut self, frame: Frame, _: Offload) {
        self.sending.push_back(frame);
    }

    fn flush(&mut self) {}

    fn counters(&self) -> NicCounters {
        NicCounters::default()
    }
}

impl Nics for Port {
    fn port(&mut self, index: usize) -> Option<&mut dyn NetworkPort> {
        (index == 0).then_some(self)
    }
}

/// A network with an interface for each of the two tenants.
struct World {
    now: Instant,
    port: Port,
    network: Network,
    handlers: DeviceHandlers,
    loads: Loads,
}

impl World {
    fn new() -> Self {
        let setup = NetworkConfig {
            secret: [7; 32],
            memory_bytes: 64 << 20,
            tcp_buffer_bytes: 1 << 20,
            tls_bytes: 2 << 20,
            flows: rayos_firewall::FlowLimits {
                total: 2048,
                per_tenant: 128,
            },
            uplink: UplinkChoice::Auto,
            address: AddressSource::Off,
            gateway: None,
            lan: None,
            services: TestServiceSet::NONE,
        };
        let mut world = Self {
            now: Instant::ZERO,
            port: Port::new(),
            network: Network::new(setup),
            handlers: DeviceHandlers::new(),
            loads: Loads::default(),
        };
        world.run(Duration::from_millis(1), |_| {});

        for tenant in [FLOODING, MODEST] {
            world.allow(tenant);
            let now = world.now;
            let handlers = &mut world.handlers;
            let port = &mut world.port;
            let added = world
                .network
                .add_tenant_interface(now, 0, tenant, port, handlers);
            added.unwrap();
        }

        // Wait for duplicate address detection.
        world.run(Duration::from_secs(3), |_| {});
        world
    }

    fn allow(&mut self, tenant: Tenant) {
        let grants = self.handlers.grants_mut();
        let subject = Subject::Tenant(tenant);
        let given = grants.set_standing_capabilities(
            self.now,
            Subject::KERNEL,
            subject,
            CapabilitySet::ALL,
        );
        given.unwrap();
    }

    fn run(&mut self, span: Duration, mut each: impl FnMut(&mut Self)) {
        let end = self.now + span;
        while self.now < end {
            self.now = self.now + TICK;
            each(self);
            let now = self.now;
            let port = &mut self.port;
            let handlers = &mut self.handlers;
            self.network.receive(now, port, handlers);
            self.network.step(now, port, handlers);
            let mut cx = LoadContext {
                network: &mut self.network,
                nics: port,
                handlers,
            };
            self.loads.step(now, &mut cx);
            self.network.transmit(now, port, handlers);
            port.drain();
        }
    }

    fn start(&mut self, tenant: Tenant, work: LoadKind, per_s: u64) {
        let request = LoadSpec {
            tenant,
            work,
            per_s,
            duration: Duration::from_secs(SECONDS),
        };
        self.loads.start_load(self.now, request).unwrap();
    }

    fn load_of(&self, tenant: Tenant) -> LoadView {
        let mut views = self.loads.view(self.now);
        views.find(|view| view.spec.tenant == tenant).unwrap()
    }

    /// Returns the IPv6 and hardware addresses of the tenant's own interface.
    fn address_of(&self, tenant: Tenant) -> (Ipv6Addr, [u8; 6]) {
        let mut interfaces = self.network.stack().interfaces();
        let (_, own) = interfaces.find(|(_, own)| own.tenant == tenant).unwrap();
        let address = own.slaac.addresses().next().unwrap().address;
        (address, own.mac.0)
    }

    fn listen(&mut self, tenant: Tenant) -> UdpSocket {
        let firewall = self.network.firewall_mut();
        firewall.open_port(tenant, protocol::UDP, 9).unwrap();
        let mut tx = self
            .network
            .tx(self.now, &mut self.port, &mut self.handlers);
        tx.bind_udp(tenant, None, 9).unwrap()
    }

    fn take_all(&mut self, socket: UdpSocket) -> u64 {
        let mut tx = self
            .network
            .tx(self.now, &mut self.port, &mut self.handlers);
        let mut bytes = 0;
        while let Some(datagram) = tx.take_udp(socket) {
            bytes += datagram.payload().len() as u64;
            tx.release_udp(datagram);
        }
        bytes
    }
}

#[test]
fn an_address_is_not_used_until_it_can_be_probed() {
    let mut world = World::new();
    let tenant = Tenant::new(3).unwrap();
    let now = world.now;
    let handlers = &mut world.handlers;
    let port = &mut world.port;
    let network = &mut world.network;
    let added = network.add_tenant_interface(now, 0, tenant, port, handlers);
    let interface = added.unwrap();
    let is_usable = |world: &World| {
        let mut interfaces = world.network.stack().interfaces();
        let (_, own) = interfaces.find(|(index, _)| *index == interface).unwrap();
        let mut addresses = own.slaac.addresses();
        addresses.any(|own| own.is_usable())
    };
    world.run(Duration::from_secs(20), |_| {});
    let counts = world.handlers.counts(tenant, DeviceClass::Network);
    assert!(!is_usable(&world) && counts.allowed == 0 && counts.denied >= 10);
    world.allow(tenant);
    world.run(Duration::from_secs(3), |_| {});
    let counts = world.handlers.counts(tenant, DeviceClass::Network);
    assert!(is_usable(&world) && counts.allowed >= 1);
}

#[test]
fn a_port_restricted_grant_allows_those_ports_and_portless_traffic() {
    let mut world = World::new();
    let tenant = Tenant::new(3).unwrap();
    let grant = |world: &mut World, port| {
        let request = CapabilityOrder {
            to: Subject::Tenant(tenant),
            capabilities: Capability::Net.into(),
            time_to_live: Duration::from_secs(60),
            constraints: Constraints {
                ports: PortRange::new(port, port),
                ..Constraints::NONE
            },
        };
        let grants = world.handlers.grants_mut();
        grants.grant(world.now, Subject::KERNEL, &request).unwrap()
    };

    grant(&mut world, 10);
    let now = world.now;
    let handlers = &mut world.handlers;
    let port = &mut world.port;
    let added = world
        .network
        .add_tenant_interface(now, 0, tenant, port, handlers);
    added.unwrap();

    // Let neighbour and router solicitations finish first, as they have no port.
    world.run(Duration::from_secs(3), |_| {});
    let send = |world: &mut World| {
        world.start(tenant, multicast(), 1_000_000);
        world.run(Duration::from_secs(SECONDS + 1), |_| {});
        world.load_of(tenant)
    };
    let refused = send(&mut world);
    assert!(refused.done == 0 && refused.denied > 1_000 && refused.failed == 0);

    let number = grant(&mut world, 9);
    let sent = send(&mut world);
    assert!(sent.done > 1_000 && sent.denied == 0, "{sent:?}");

    let grants = world.handlers.grants_mut();
    grants.revoke(world.now, Subject::KERNEL, number).unwrap();
    let refused = send(&mut world);
    assert!(refused.done == 0 && refused.denied > 1_000);
}

fn multicast() -> LoadKind {
    let address: IpAddr = "ff02::1234".parse().unwrap();
    LoadKind::Network {
        to: Endpoint { address, port: 9 },
    }
}

/// An Ethernet frame with a datagram of 1,400 bytes to port 9.
fn datagram_to((address, hardware): (Ipv6Addr, [u8; 6])) -> Vec<u8> {
    let mut frame = Vec::new();
    frame.extend(hardware);
    frame.extend([0x02, 0, 0, 0, 0, 9]);
    frame.extend([0x86, 0xdd]);
    let udp_bytes = 8 + 1_400_u16;
    frame.extend([0x60, 0, 0, 0]);
    frame.extend(udp_bytes.to_be_bytes());
    frame.extend([protocol::UDP, 64]);
    frame.extend("fe80::9".parse::<Ipv6Addr>().unwrap().octets());
    frame.extend(address.octets());
    frame.extend(4_000_u16.to_be_bytes());
    frame.extend(9_u16.to_be_bytes());
    frame.extend(udp_bytes.to_be_bytes());
    frame.extend([1, 1]);
    frame.extend([0x55; 1_400]);
    frame
}

fn change(alone: u64, beside: u64) -> f64 {
    alone.abs_diff(beside) as f64 / alone as f64
}

#[test]
fn sending_at_ten_times_the_quota_is_refused_and_does_not_slow_the_next_tenant() {
    let sent_beside = |flood: u64| {
        let mut world = World::new();
        world.start(MODEST, multicast(), HALF);
        if flood > 0 {
            world.start(FLOODING, multicast(), flood * QUOTA);
        }
        world.run(Duration::from_secs(SECONDS + 1), |_| {});
        if flood > 0 {
            let view = world.load_of(FLOODING);
            let counts = world.handlers.counts(FLOODING, DeviceClass::Network);
            assert!(view.denied > view.done, "{view:?}");
            assert_eq!(counts.denied, view.denied);
            // The count includes headers; the margin allows for the initial burst.
            assert!(counts.bytes <= QUOTA * SECONDS + QUOTA / 4, "{counts:?}");
            assert!(view.bytes >= QUOTA * SECONDS * 9 / 10, "{view:?}");
        }
        let view = world.load_of(MODEST);
        assert_eq!((view.denied, view.is_running), (0, false));
        view.bytes
    };
    let alone = sent_beside(0);
    let beside = sent_beside(10);
    assert!(alone >= HALF * SECONDS * 99 / 100, "{alone}");
    assert!(
        change(alone, beside) < 0.02,
        "{alone} alone, {beside} beside"
    );
}

#[test]
fn receiving_at_ten_times_the_quota_does_not_slow_the_next_tenant() {
    let received_beside = |flood: u64| {
        let mut world = World::new();
        let sockets = [world.listen(FLOODING), world.listen(MODEST)];
        let frames = [FLOODING, MODEST].map(|tenant| datagram_to(world.address_of(tenant)));
        let per_s = [flood * QUOTA, HALF];
        let mut owed = [0; 2];
        let mut received = [0; 2];

        world.run(Duration::from_secs(SECONDS), |world| {
            for ((owed, frame), per_s) in owed.iter_mut().zip(&frames).zip(per_s) {
                *owed += per_s * TICK.as_micros() / 1_000_000;
                while *owed >= frame.len() as u64 {
                    *owed -= frame.len() as u64;
                    world.port.arrive(frame);
                }
            }
            for (bytes, socket) in received.iter_mut().zip(sockets) {
                *bytes += world.take_all(socket);
            }
        });

        let denied = world.handlers.counts(FLOODING, DeviceClass::Network).denied;
        assert_eq!(denied > 0, flood > 0);
        assert!(received[0] <= QUOTA * SECONDS + QUOTA / 4);
        received[1]
    };

    let alone = received_beside(0);
    let beside = received_beside(10);
    assert!(alone >= HALF * SECONDS * 9 / 10, "{alone}");
    assert!(
        change(alone, beside) < 0.02,
        "{alone} alone, {beside} beside"
    );
}

#[test]
fn quotas_limit_a_load_and_are_released_when_it_ends() {
    let mut world = World::new();
    world.start(FLOODING, LoadKind::Gpu, 1_000);
    world.start(MODEST, LoadKind::Input, 1_000);
    world.run(Duration::from_secs(SECONDS - 1), |_| {});
    let held = |world: &World, tenant, resource: Resource| {
        let mut quotas = world.handlers.quotas(tenant);
        quotas
            .find(|quota| quota.resource == resource)
            .unwrap()
            .used
    };
    assert_eq!(held(&world, FLOODING, Resource::GpuMemory), Some(128 << 20));
    assert_eq!(held(&world, MODEST, Resource::InputQueue), Some(64));
    world.run(Duration::from_secs(2), |_| {});
    assert_eq!(held(&world, FLOODING, Resource::GpuMemory), Some(0));
    assert_eq!(held(&world, MODEST, Resource::InputQueue), Some(0));
    let gpu = world.load_of(FLOODING);
    let input = world.load_of(MODEST);
    assert_eq!((gpu.done, input.done), (128, 64));
    assert!(gpu.denied > 2_000 && input.denied > 2_000);
    // A console has no quota.
    world.start(MODEST, LoadKind::Console, 1_000);
    world.run(Duration::from_secs(SECONDS + 1), |_| {});
    let console = world.load_of(MODEST);
    assert!(console.denied == 0 && console.done.abs_diff(3_000) <= 20);
}

#[test]
fn reading_at_ten_times_the_quota_is_refused_and_does_not_slow_the_next_tenant() {
    const READ_BYTES: u64 = 4_096;
    let read_beside = |flood: u64| {
        let mut world = World::new();
        let mut disk = OneDisk(SimDisk::default());
        let mut queues = BlockQueues::default();
        for _ in 0..16 {
            let memory = Box::leak(vec![0; READ_BYTES as usize].into());
            world.loads.add_buffer(Buffer::new(memory, 0));
        }

        for tenant in [FLOODING, MODEST] {
            let now = world.now;
            let handlers = &mut world.handlers;
            handlers.set_quota(now, tenant, Resource::BlockReads, Some(500));
        }
        world.start(MODEST, LoadKind::Block { disk: 0 }, 250 * READ_BYTES);
        if flood > 0 {
            world.start(
                FLOODING,
                LoadKind::Block { disk: 0 },
                flood * 500 * READ_BYTES,
            );
        }

        world.run(Duration::from_secs(SECONDS + 1), |world| {
            disk.0.advance(world.now);
            let now = world.now;
            let handlers = &mut world.handlers;
            queues.poll_completions(now, &mut disk);
            while let Some(done) = queues.take_completion() {
                world.loads.on_read_done(done, handlers);
            }
            world.loads.step_disks(now, handlers, &mut queues);
            queues.dispatch(now, &mut disk);
        });

        if flood > 0 {
            let view = world.load_of(FLOODING);
            assert!(view.denied > view.done, "{view:?}");
            assert_eq!(view.failed, 0, "{view:?}");
            assert!(view.done.abs_diff(500 * SECONDS) <= 15, "{view:?}");
        }

        let mut quotas = world.handlers.quotas(FLOODING);
        let requests = quotas.find(|quota| quota.resource == Resource::BlockRequests);
        assert_eq!(requests.unwrap().used, Some(0));
        assert_eq!(world.loads.usage().used, Some(0));

        let view = world.load_of(MODEST);
        assert_eq!((view.denied, view.failed), (0, 0));
        view.bytes
    };

    let alone = read_beside(0);
    let beside = read_beside(10);
    assert!(alone >= 250 * READ_BYTES * SECONDS * 98 / 100, "{alone}");
    assert!(
        change(alone, beside) < 0.02,
        "{alone} alone, {beside} beside"
    );
}
