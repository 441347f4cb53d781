//! Test rig: nodes with four NICs each, and hosts that send crafted frames.

use rayos_base::time::Duration;
use rayos_ip::transport::fill_checksum;
use rayos_kernel::net::network::Network;
use rayos_kernel::registry::Lookup;
use rayos_sim::segment::{Segment, SegmentPort};
use rayos_sim::{DiskSettings, Settings, World};
use rayos_socket::checksum::checksum;
use serde_json::Value;
use std::net::{Ipv4Addr, SocketAddrV4};

pub type Mac = [u8; 6];
pub const BROADCAST_MAC: Mac = [0xff; 6];

pub const fn mac(number: u32) -> Mac {
    let [a, b, c, d] = number.to_be_bytes();
    [2, 0, a, b, c, d]
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Host {
    /// The test's own port on the segment with this index.
    Wire(usize),
    /// A virtual machine: its node, and the number from which its MAC address is derived.
    Machine(usize, u32),
}

pub struct Site {
    pub world: World,
    pub segments: Vec<Segment>,
    wires: Vec<SegmentPort>,
}

impl Site {
    /// `nodes` lists the segment of each NIC of each node. Node `n` has 192.0.2.`n+1` on its first NIC.
    pub fn new(nodes: &[[usize; 4]], is_cluster: bool) -> Self {
        Self::with_name_servers(nodes, is_cluster, "192.0.2.99")
    }

    pub fn with_name_servers(nodes: &[[usize; 4]], is_cluster: bool, servers: &str) -> Self {
        let count = nodes.iter().flatten().max().unwrap() + 1;
        let segments: Vec<_> = (0..count as u64).map(Segment::new).collect();
        // MAC addresses derive from the port index, so pad each segment to keep them distinct.
        for (index, segment) in segments.iter().enumerate() {
            (0..4 * index).for_each(|_| segment.set_plugged(segment.add_port("").index(), false));
        }
        let machines = nodes.iter().zip(1..).map(|(cards, node)| {
            let cluster = format!("node={node} cluster-key=key-of-the-site-0123456789abcdef0123");
            let cluster = if is_cluster { &cluster } else { "" };
            Settings {
                seed: node,
                command_line: format!(
                    "shell=framed ip=192.0.2.{node}/24 dns={servers} ntp=off {cluster}"
                ),
                segments: cards.iter().map(|it| segments[*it].clone()).collect(),
                disks: vec![DiskSettings::ssd(24)],
                ..Settings::default()
            }
        });
        let mut world = World::new(machines.collect());
        world.run_for(Duration::from_secs(20));
        let wires = segments.iter().map(|it| it.add_port("host")).collect();
        Self {
            world,
            segments,
            wires,
        }
    }

    pub fn single_node(commands: &[&str]) -> Self {
        let mut site = Self::new(&[[0, 1, 2, 3]], false);
        commands.iter().for_each(|it| _ = site.ask(0, it));
        site
    }

    pub fn ask(&mut self, node: usize, line: &str) -> String {
        self.world.exec_ok(node, line)
    }

    pub fn report(&mut self, node: usize, line: &str) -> Value {
        serde_json::from_str::<Value>(&self.ask(node, &format!("{line} | json"))).unwrap()["report"]
            .take()
    }

    /// Returns the number of frames dropped for the reason `name`. If there is no such reason, returns the data path
    /// counter called `name`.
    pub fn count(&mut self, node: usize, name: &str) -> u64 {
        let report = self.report(node, "netio");
        let dropped = report[1]["rows"]
            .as_array()
            .unwrap()
            .iter()
            .find(|it| it[0] == name);
        dropped
            .map_or(&report[0]["fields"][name], |it| &it[1])
            .as_u64()
            .unwrap_or(0)
    }

    pub fn network(&mut self, node: usize) -> &mut Network {
        self.world.kernel(node).cx().get_mut()
    }

    /// Attaches a virtual machine named `vm<number>`.
    pub fn attach(&mut self, node: usize, number: u32, network: &str) -> Host {
        self.network(node)
            .attach_workload(&format!("vm{number}"), network, mac(number))
            .unwrap();
        Host::Machine(node, number)
    }

    pub fn send(&mut self, host: Host, frame: &[u8]) {
        match host {
            Host::Wire(segment) => self.wires[segment].send(frame),
            Host::Machine(node, _) => {
                self.world
                    .kernel(node)
                    .cx()
                    .with(|network: &mut Network, cx| {
                        network.send_from_vm(
                            cx.now(),
                            &mut cx.machine,
                            &mut cx.handlers,
                            frame,
                            Default::default(),
                        )
                    });
                self.world.wake(node);
            }
        }
    }

    pub fn receive(&mut self, host: Host) -> Vec<Vec<u8>> {
        let next = || match host {
            Host::Wire(segment) => self.wires[segment].receive_bytes(),
            Host::Machine(node, number) => {
                Some(self.network(node).take_vm_frame(mac(number))?.bytes)
            }
        };
        std::iter::from_fn(next).collect()
    }

    pub fn run_for_us(&mut self, micros: u64) {
        self.world.run_for(Duration::from_micros(micros));
    }

    /// Sends a frame from `from`; returns the frames that `to` receives within a millisecond.
    pub fn exchange(&mut self, from: Host, frame: &[u8], to: Host) -> Vec<Vec<u8>> {
        self.receive(to);
        self.send(from, frame);
        self.run_for_us(1000);
        self.receive(to)
    }

    /// Sends the frame and returns the number of unmodified copies that arrive.
    pub fn count_copies(&mut self, from: Host, frame: &[u8], to: Host) -> usize {
        self.exchange(from, frame, to)
            .iter()
            .filter(|it| *it == frame)
            .count()
    }

    /// Sends an ARP request from `host` to the node, so that each learns the other's MAC. The request asks for the
    /// node's address in the host's /24.
    pub fn exchange_arp(&mut self, host: Host, own: Mac, [a, b, c, d]: [u8; 4]) -> Mac {
        let request = [
            &BROADCAST_MAC[..],
            &own,
            &[8, 6, 0, 1, 8, 0, 6, 4, 0, 1],
            &own,
            &[a, b, c, d],
            &[0; 6],
            &[a, b, c, 1],
        ];
        self.exchange(host, &request.concat(), host)[0][6..12]
            .try_into()
            .unwrap()
    }

    /// Gets an address by DHCP.
    pub fn lease(&mut self, host: Host, own: Mac) -> [u8; 4] {
        let offer = self.exchange(host, &dhcp(own, &[53, 1, 1]), host).remove(0);
        let address = &offer[58..62];
        let ack = self
            .exchange(
                host,
                &dhcp(own, &[&[53, 1, 3, 50, 4], address].concat()),
                host,
            )
            .remove(0);
        assert_eq!(ack[282..285], [53, 1, 5]);
        address.try_into().unwrap()
    }

    pub fn assert_no_buffers_leaked(&mut self) {
        self.run_for_us(40_000_000);
        let report = self.report(0, "netio packets");
        assert!(
            report[0]["rows"]
                .as_array()
                .unwrap()
                .iter()
                .all(|it| it[1] == 0),
            "{report}"
        );
        assert!(
            self.world
                .machine(0)
                .ports
                .iter()
                .all(|it| it.outstanding_frames() == 0)
        );
    }
}

/// Builds an IPv4 packet with valid checksums.
pub fn packet(
    (from, to): (Mac, Mac),
    [source, destination]: [Ipv4Addr; 2],
    protocol: u8,
    payload: &[u8],
) -> Vec<u8> {
    let length = (20 + payload.len() as u16).to_be_bytes();
    let rest = [0, 0, 0x40, 0, 64, protocol, 0, 0];
    let mut frame = [
        &to[..],
        &from,
        &[8, 0, 0x45, 0],
        &length,
        &rest,
        &source.octets(),
        &destination.octets(),
        payload,
    ]
    .concat();
    fill_checksum(
        (source.into(), destination.into()),
        protocol,
        &mut frame[34..],
        34,
        false,
    );
    with_byte(frame, TTL_OFFSET, 64)
}

pub const TOS_OFFSET: usize = 15;
pub const TTL_OFFSET: usize = 22;

/// Changes a byte of the IP header.
pub fn with_byte(mut frame: Vec<u8>, at: usize, value: u8) -> Vec<u8> {
    frame[at] = value;
    frame[24..26].fill(0);
    let sum = checksum(&frame[14..34]);
    frame[24..26].copy_from_slice(&sum.to_be_bytes());
    frame
}

pub fn udp(macs: (Mac, Mac), from: &str, to: &str, payload: &[u8]) -> Vec<u8> {
    let [from, to] = [from, to].map(|it| it.parse::<SocketAddrV4>().unwrap());
    let head = [from.port(), to.port(), 8 + payload.len() as u16, 0].map(u16::to_be_bytes);
    packet(
        macs,
        [*from.ip(), *to.ip()],
        17,
        &[head.as_flattened(), payload].concat(),
    )
}

/// Builds a frame that carries a datagram between two hosts of one network.
pub fn sample_frame(from: Mac, to: Mac) -> Vec<u8> {
    udp(
        (from, to),
        "10.1.0.8:8000",
        "10.1.0.9:9000",
        b"for your eyes only",
    )
}

pub fn with_vlan_tag(frame: &[u8], vlan: u8) -> Vec<u8> {
    [&frame[..12], &[0x81, 0, 0, vlan], &frame[12..]].concat()
}

pub fn dhcp(own: Mac, options: &[u8]) -> Vec<u8> {
    let message = [
        &[1, 1, 6][..],
        &[0; 25],
        &own,
        &[0; 202],
        &[99, 130, 83, 99],
        options,
        &[255],
    ];
    udp(
        (own, BROADCAST_MAC),
        "0.0.0.0:68",
        "255.255.255.255:67",
        &message.concat(),
    )
}

pub fn query(name: &str) -> Vec<u8> {
    let labels = name
        .split('.')
        .flat_map(|it| [it.len() as u8].into_iter().chain(it.bytes()));
    [7, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0]
        .into_iter()
        .chain(labels)
        .chain([0, 0, 1, 0, 1])
        .collect()
}

/// Wraps `inner` in a VXLAN packet for overlay 42, from the peer 192.0.2.99 to the first node.
pub fn vxlan(card: Mac, inner: &[u8]) -> Vec<u8> {
    udp(
        (mac(99), card),
        "192.0.2.99:50000",
        "192.0.2.1:4789",
        &[&[8, 0, 0, 0, 0, 0, 42, 0], inner].concat(),
    )
}
