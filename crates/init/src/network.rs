//! The network namespaces of containers: each has an ipvlan link on the card.
//!
//! The node routes every packet, also between neighbours, so the link needs neither ARP nor DHCP.
//!
//! A container with an address on the LAN has a VLAN link too, which is its `eth0` and has its default route. Its ipvlan
//! link then leads only to other containers and to the node's name server.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rayos_init_protocol::{ContainerSpec, HostPort, LanSpec, NetworkSpec};
use rustix::net::netdevice::name_to_index;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};

use crate::lan::{self, DhcpClient};
use crate::{RETRY_INTERVAL, lock, sys, sysctl};

const DOCKER_NAME_SERVER: [u8; 4] = [127, 0, 0, 11];
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// FIN-WAIT-1, LAST-ACK and CLOSING, as `/proc/net/tcp` shows them.
const UNACKNOWLEDGED_STATES: [&str; 3] = ["04", "09", "0B"];
const LOOPBACK_INDEX: u32 = 1;
/// The name of the ipvlan link, if `eth0` is on the LAN.
const INNER_LINK: &str = "rayos0";
const CARD_MTU: u32 = 1500;
/// The containers' own addresses, and those that their names stand for.
const CONTAINER_NETWORKS: [([u8; 4], u8); 2] = [([10, 78, 0, 0], 15), ([10, 128, 0, 0], 9)];
/// The routing table that sends everything through the ipvlan link, for a container that is also on the LAN.
const INNER_TABLE: u8 = 100;
/// The rules for `HostPort`s must come before that of the local table, which has the priority 0 by default.
const HOST_PORT_PRIORITY: u32 = 1;
const LOCAL_PRIORITY: u32 = 2;
const INNER_SOURCE_PRIORITY: u32 = 3;
const INET: u8 = libc::AF_INET as u8;
// From linux/if_link.h, if_addr.h, fib_rules.h and rtnetlink.h.
const IFLA_IPVLAN_MODE: u16 = 1;
const IFLA_IPVLAN_FLAGS: u16 = 2;
const IPVLAN_MODE_L2: u16 = 0;
const IPVLAN_F_VEPA: u16 = 2;
const IFLA_VLAN_ID: u16 = 1;
const FRA_DST: u16 = 1;
const FRA_SRC: u16 = 2;
const FRA_PRIORITY: u16 = 6;
const FRA_IP_PROTO: u16 = 22;
const FRA_DPORT_RANGE: u16 = 24;
const FR_ACT_TO_TBL: u8 = 1;
const IFA_FLAGS: u16 = 8;
const IFA_F_NOPREFIXROUTE: u32 = 0x200;
const RTNH_F_ONLINK: u32 = 4;

/// The members of a pod have the same address, and so the same namespace.
static NAMESPACES: Mutex<BTreeMap<Ipv4Addr, Namespace>> = Mutex::new(BTreeMap::new());

struct Namespace {
    file: File,
    netlink: Netlink,
    link_index: u32,
    tcp_tables: [File; 2],
    member_count: usize,
    lan_index: Option<u32>,
    lan_address: Arc<Mutex<LanAddress>>,
    host_ports: Vec<HostPort>,
}

#[derive(Default)]
struct LanAddress {
    is_configured: bool,
    dhcp: Option<DhcpClient>,
}

/// Keeps a container's namespace.
pub struct NamespaceGuard(Ipv4Addr);

/// Creates the container's namespace, unless its pod has one. Waits until it has its address on the LAN.
pub fn join(container: &ContainerSpec) -> Result<NamespaceGuard> {
    let spec = &container.network;
    let address = spec.address.into();
    let mut namespaces = lock(&NAMESPACES);
    let namespace = match namespaces.entry(address) {
        Entry::Occupied(entry) => entry.into_mut(),
        Entry::Vacant(entry) => entry.insert(in_new_thread(|| Namespace::create(spec))?),
    };
    namespace.member_count += 1;
    namespace.add_peer_subnets(&container.peer_subnets);
    let lan_address = namespace.lan_address.clone();
    drop(namespaces);
    let guard = NamespaceGuard(address);

    // DHCP may take a minute, which must hold up only the containers of this namespace.
    let mut lan_address = lock(&lan_address);
    if let Some(lan) = spec.lan.filter(|_| !lan_address.is_configured) {
        lan_address.dhcp = in_new_thread(|| {
            enter(spec)?;
            lan::configure(lan.fixed, &container.hostname)
        })?;
        lan_address.is_configured = true;
    }
    Ok(guard)
}

/// Runs work that changes the namespace of its thread.
fn in_new_thread<T: Send>(work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, work)?;
        thread.join().ok().context("a thread panicked")?
    })
}

/// Whether the container's address on the LAN is from a lease that has ended.
pub fn has_lost_lease(spec: &NetworkSpec) -> bool {
    let namespaces = lock(&NAMESPACES);
    let namespace = namespaces.get(&Ipv4Addr::from(spec.address));
    let lan_address = namespace.and_then(|it| it.lan_address.try_lock().ok());
    lan_address.is_some_and(|mut it| it.dhcp.as_mut().is_some_and(DhcpClient::has_lost_lease))
}

/// Moves the calling thread into the namespace that the container has joined.
pub fn enter(spec: &NetworkSpec) -> Result<()> {
    let namespaces = lock(&NAMESPACES);
    let namespace = namespaces.get(&Ipv4Addr::from(spec.address));
    let file = &namespace.context("no network namespace")?.file;
    move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))
        .context("cannot enter the network namespace")
}

/// Sends the container's connections to these ports of 127.0.0.1 to the node, and no others.
pub fn set_host_ports(spec: &NetworkSpec, ports: Vec<HostPort>) -> Result<()> {
    let mut namespaces = lock(&NAMESPACES);
    let namespace = namespaces.get_mut(&Ipv4Addr::from(spec.address));
    let namespace = namespace.context("no network namespace")?;

    let removed = namespace.host_ports.iter().filter(|it| !ports.contains(it));
    let added = ports.iter().filter(|it| !namespace.host_ports.contains(it));
    let changes = removed
        .map(|it| (libc::RTM_DELRULE, it))
        .chain(added.map(|it| (libc::RTM_NEWRULE, it)));
    for (request, HostPort { protocol, port }) in changes {
        let selectors = [
            attribute(FRA_DST, &Ipv4Addr::LOCALHOST.octets()),
            attribute(FRA_IP_PROTO, &[*protocol]),
            attribute(FRA_DPORT_RANGE, [port.to_le_bytes(); 2].as_flattened()),
        ];
        let rule = rule(
            [32, 0],
            INNER_TABLE,
            HOST_PORT_PRIORITY,
            &selectors.concat(),
        );
        // A privileged container may have changed the rules itself, which must not end it.
        let _ = namespace.netlink.request(request, &[&rule]);
    }
    namespace.host_ports = ports;
    Ok(())
}

impl Drop for NamespaceGuard {
    /// The last member waits until clients have what it has sent.
    fn drop(&mut self) {
        let start = Instant::now();
        let is_draining = || {
            let namespace = &lock(&NAMESPACES)[&self.0];
            namespace.member_count == 1 && namespace.tcp_tables.iter().any(has_unacknowledged)
        };
        while is_draining() && start.elapsed() < DRAIN_TIMEOUT {
            thread::sleep(RETRY_INTERVAL);
        }
        lock(&NAMESPACES).retain(|address, namespace| {
            if *address == self.0 {
                namespace.member_count -= 1;
            }
            namespace.member_count > 0
        });
    }
}

fn has_unacknowledged(mut table: &File) -> bool {
    let is_closing = |line: String| {
        let state = line.split_whitespace().nth(3).unwrap_or_default();
        UNACKNOWLEDGED_STATES.contains(&state)
    };
    table.rewind().is_ok()
        && BufReader::new(table)
            .lines()
            .map_while(Result::ok)
            .any(is_closing)
}

impl Namespace {
    /// Leaves the calling thread in the new namespace.
    fn create(spec: &NetworkSpec) -> Result<Self> {
        let outer = Netlink::open()?;
        let card_index = outer.start_card(spec)?;
        sys::unshare(UnshareFlags::NEWNET).context("cannot create a network namespace")?;

        // The loopback interface exists already, and keeps ::1.
        sysctl("net/ipv6/conf/default/disable_ipv6", 1)?;
        sysctl("net/ipv4/ip_unprivileged_port_start", 0)?;
        sysctl("net/ipv4/ping_group_range", "0 2147483647")?;
        // ipvlan copies a container's broadcast frames to the other links, unseen by the node.
        sysctl("net/ipv4/conf/all/drop_unicast_in_l2_multicast", 1)?;
        // As with Docker, where the namespace inherits it from the host. A VPN server needs it.
        sysctl("net/ipv4/ip_forward", 1)?;
        // For the answers from Docker's name server.
        sysctl("net/ipv4/conf/all/route_localnet", 1)?;

        let open = |name: &str| {
            let path = format!("/proc/thread-self/{name}");
            File::open(&path).with_context(|| format!("cannot open {path}"))
        };
        let file = open("ns/net")?;
        let name = if spec.lan.is_some() {
            INNER_LINK
        } else {
            "eth0"
        };
        outer
            .add_ipvlan(card_index, name, spec.mtu, &file)
            .context("cannot add an ipvlan link")?;

        let netlink = Netlink::open()?;
        let mut namespace = Self {
            file,
            link_index: name_to_index(&netlink.0, name).context("no ipvlan link")?,
            netlink,
            tcp_tables: [open("net/tcp")?, open("net/tcp6")?],
            member_count: 0,
            lan_index: None,
            lan_address: Arc::default(),
            host_ports: Vec::new(),
        };
        namespace.configure(spec)?;

        if let Some(lan) = &spec.lan {
            let added = outer.add_vlan(card_index, lan, &namespace.file);
            added.context("cannot add the link on the LAN")?;
            namespace.join_lan(spec)?;
        }
        Ok(namespace)
    }

    fn join_lan(&mut self, spec: &NetworkSpec) -> Result<()> {
        let index = name_to_index(&self.netlink.0, lan::LINK).context("no link on the LAN")?;
        self.lan_index = Some(index);
        // Matter and other protocols of a home need IPv6.
        sysctl(&format!("net/ipv6/conf/{}/disable_ipv6", lan::LINK), 0)?;
        // DHCP clients send their requests to the broadcast MAC address, even when they renew.
        sysctl("net/ipv4/conf/all/drop_unicast_in_l2_multicast", 0)?;
        sysctl(
            &format!("net/ipv4/conf/{INNER_LINK}/drop_unicast_in_l2_multicast"),
            1,
        )?;
        // Only the node may send packets from or to 127.0.0.0/8, such as the answers from a `HostPort`.
        sysctl("net/ipv4/conf/all/route_localnet", 0)?;
        sysctl(&format!("net/ipv4/conf/{INNER_LINK}/route_localnet"), 1)?;
        sysctl(&format!("net/ipv4/conf/{INNER_LINK}/accept_local"), 1)?;
        let up = link_header(index, libc::IFF_UP);
        self.netlink
            .request(libc::RTM_SETLINK, &[&up])
            .context("cannot bring a link up")?;

        // The replies to the clients of a published port go back through the node.
        let from_inner = attribute(FRA_SRC, &spec.address);
        for (request, rule) in [
            (
                libc::RTM_NEWRULE,
                rule([0, 0], libc::RT_TABLE_LOCAL, LOCAL_PRIORITY, &[]),
            ),
            (
                libc::RTM_DELRULE,
                rule([0, 0], libc::RT_TABLE_LOCAL, 0, &[]),
            ),
            (
                libc::RTM_NEWRULE,
                rule([0, 32], INNER_TABLE, INNER_SOURCE_PRIORITY, &from_inner),
            ),
        ] {
            self.netlink
                .request(request, &[&rule])
                .context("cannot change the routing rules")?;
        }
        Ok(())
    }

    /// Makes the subnets local for servers that accept only the subnets of their links, as dnsmasq does.
    ///
    /// No peer has a subnet's first address. On the loopback link, it gets no route and is never chosen as a source, and
    /// programs that look for the container's address do not find it. ipvlan would give it to only one container.
    fn add_peer_subnets(&self, subnets: &[([u8; 4], u8)]) {
        for (first, prefix_length) in subnets {
            let address: [&[u8]; _] = [
                &[INET, *prefix_length, 0, libc::RT_SCOPE_HOST],
                &LOOPBACK_INDEX.to_le_bytes(),
                &attribute(libc::IFA_LOCAL, first),
                &attribute(IFA_FLAGS, &IFA_F_NOPREFIXROUTE.to_le_bytes()),
            ];
            // Another member of the pod may have added it.
            let _ = self.netlink.request(libc::RTM_NEWADDR, &address);
        }
    }

    fn configure(&self, spec: &NetworkSpec) -> Result<()> {
        let netlink = &self.netlink;
        for index in [LOOPBACK_INDEX, self.link_index] {
            let up = link_header(index, libc::IFF_UP);
            netlink
                .request(libc::RTM_SETLINK, &[&up])
                .context("cannot bring a link up")?;
        }

        let index = self.link_index.to_le_bytes();
        let address: [&[u8]; _] = [
            &[INET, spec.prefix_length, 0, 0],
            &index,
            &attribute(libc::IFA_LOCAL, &spec.address),
            &attribute(IFA_FLAGS, &IFA_F_NOPREFIXROUTE.to_le_bytes()),
        ];
        netlink
            .request(libc::RTM_NEWADDR, &address)
            .context("cannot add the address")?;

        let neighbour: [&[u8]; _] = [
            &[INET, 0, 0, 0],
            &index,
            &u32::from(libc::NUD_PERMANENT).to_le_bytes(),
            &attribute(libc::NDA_DST, &spec.gateway),
            &attribute(libc::NDA_LLADDR, &spec.gateway_mac),
        ];
        netlink
            .request(libc::RTM_NEWNEIGH, &neighbour)
            .context("cannot add the gateway")?;

        let mut routes = vec![(libc::RT_TABLE_LOCAL, DOCKER_NAME_SERVER, 32)];
        if spec.lan.is_some() {
            routes.push((INNER_TABLE, [0; 4], 0));
            routes.extend(
                CONTAINER_NETWORKS.map(|(network, length)| (libc::RT_TABLE_MAIN, network, length)),
            );
        } else {
            routes.push((libc::RT_TABLE_MAIN, [0; 4], 0));
        }
        for (table, destination, prefix_length) in routes {
            let route: [&[u8]; _] = [
                &[INET, prefix_length, 0, 0, table],
                &[
                    libc::RTPROT_BOOT,
                    libc::RT_SCOPE_UNIVERSE,
                    libc::RTN_UNICAST,
                ],
                &RTNH_F_ONLINK.to_le_bytes(),
                &attribute(libc::RTA_DST, &destination),
                &attribute(libc::RTA_OIF, &index),
                &attribute(libc::RTA_GATEWAY, &spec.gateway),
            ];
            netlink
                .request(libc::RTM_NEWROUTE, &route)
                .with_context(|| format!("cannot add a route to {destination:?}"))?;
        }
        Ok(())
    }
}

impl Drop for Namespace {
    /// Linux frees a namespace late, and until then no other link could have its address.
    fn drop(&mut self) {
        for index in self.lan_index.into_iter().chain([self.link_index]) {
            // The container may have deleted the link.
            let _ = self
                .netlink
                .request(libc::RTM_DELLINK, &[&link_header(index, 0)]);
        }
    }
}

/// A socket for rtnetlink(7), in the namespace of the thread that opened it.
struct Netlink(File);

impl Netlink {
    fn open() -> Result<Self> {
        let socket = socket_with(
            AddressFamily::NETLINK,
            SocketType::RAW,
            SocketFlags::CLOEXEC,
            None,
        );
        Ok(Self(socket.context("cannot open a netlink socket")?.into()))
    }

    fn request(&self, kind: u16, parts: &[&[u8]]) -> io::Result<()> {
        let mut socket = &self.0;
        let flags = (libc::NLM_F_REQUEST | libc::NLM_F_ACK | libc::NLM_F_CREATE) as u32;
        let body = parts.concat();
        let header = [16 + body.len() as u32, u32::from(kind) | flags << 16, 0, 0];
        socket.write_all(&[header.map(u32::to_le_bytes).as_flattened(), &body].concat())?;
        let mut answer = [[0; 4]; 5];
        socket.read_exact(answer.as_flattened_mut())?;
        match i32::from_le_bytes(answer[4]) {
            0 => Ok(()),
            error => Err(io::Error::from_raw_os_error(-error)),
        }
    }

    /// Returns the index of the card. It is renamed, because Linux looks for the name of a new link in this namespace.
    fn start_card(&self, spec: &NetworkSpec) -> Result<u32> {
        if let Ok(index) = name_to_index(&self.0, "card") {
            return Ok(index);
        }
        let index = name_to_index(&self.0, "eth0").context("no network card")?;
        sysctl("net/ipv6/conf/eth0/disable_ipv6", 1)?;
        let card: [&[u8]; _] = [
            &link_header(index, libc::IFF_UP),
            // A clone has the address of its template.
            &attribute(libc::IFLA_ADDRESS, &spec.mac),
            &attribute(libc::IFLA_MTU, &CARD_MTU.to_le_bytes()),
            &attribute(libc::IFLA_IFNAME, b"card\0"),
        ];
        self.request(libc::RTM_SETLINK, &card)
            .context("cannot start the network card")?;
        Ok(index)
    }

    fn add_ipvlan(
        &self,
        card_index: u32,
        name: &str,
        mtu: u16,
        namespace: &File,
    ) -> io::Result<()> {
        let options = [
            attribute(IFLA_IPVLAN_MODE, &IPVLAN_MODE_L2.to_le_bytes()),
            attribute(IFLA_IPVLAN_FLAGS, &IPVLAN_F_VEPA.to_le_bytes()),
        ];
        let settings = [
            attribute(libc::IFLA_IFNAME, format!("{name}\0").as_bytes()),
            attribute(libc::IFLA_MTU, &u32::from(mtu).to_le_bytes()),
            link_kind(b"ipvlan\0", &options.concat()),
        ];
        self.add_link(card_index, namespace, &settings.concat())
    }

    fn add_vlan(&self, card_index: u32, lan: &LanSpec, namespace: &File) -> io::Result<()> {
        let settings = [
            attribute(libc::IFLA_IFNAME, format!("{}\0", lan::LINK).as_bytes()),
            attribute(libc::IFLA_ADDRESS, &lan.mac),
            // The node's own card may be unable to segment.
            attribute(libc::IFLA_GSO_MAX_SEGS, &1_u32.to_le_bytes()),
            link_kind(b"vlan\0", &attribute(IFLA_VLAN_ID, &lan.vlan.to_le_bytes())),
        ];
        self.add_link(card_index, namespace, &settings.concat())
    }

    fn add_link(&self, card_index: u32, namespace: &File, settings: &[u8]) -> io::Result<()> {
        let link: [&[u8]; _] = [
            &link_header(0, 0),
            &attribute(libc::IFLA_LINK, &card_index.to_le_bytes()),
            &attribute(libc::IFLA_NET_NS_FD, &namespace.as_raw_fd().to_le_bytes()),
            settings,
        ];
        self.request(libc::RTM_NEWLINK, &link)
    }
}

fn link_kind(kind: &[u8], options: &[u8]) -> Vec<u8> {
    let info = [
        attribute(libc::IFLA_INFO_KIND, kind),
        attribute(libc::IFLA_INFO_DATA, options),
    ];
    attribute(libc::IFLA_LINKINFO, &info.concat())
}

/// A `fib_rule_hdr` and its attributes. `prefix_lengths` are those of the destination and the source in `selectors`.
fn rule(prefix_lengths: [u8; 2], table: u8, priority: u32, selectors: &[u8]) -> Vec<u8> {
    let [destination, source] = prefix_lengths;
    let header = [
        INET,
        destination,
        source,
        0,
        table,
        0,
        0,
        FR_ACT_TO_TBL,
        0,
        0,
        0,
        0,
    ];
    [
        &header,
        &attribute(FRA_PRIORITY, &priority.to_le_bytes())[..],
        selectors,
    ]
    .concat()
}

/// An `ifinfomsg` that sets these flags.
fn link_header(index: u32, flags: i32) -> Vec<u8> {
    let flags = flags.to_le_bytes();
    [[0; 4], index.to_le_bytes(), flags, flags].concat()
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = 4 + value.len() as u16;
    let mut bytes = [length.to_le_bytes(), kind.to_le_bytes()].concat();
    bytes.extend(value);
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}
