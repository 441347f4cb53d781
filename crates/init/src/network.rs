//! The network namespaces of containers: each has an ipvlan link on the card.
//!
//! The node routes every packet, also between neighbours, so the link needs neither ARP nor DHCP.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, Write};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rayos_oci::NetworkSpec;
use rustix::net::netdevice::name_to_index;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};

use crate::{RETRY_INTERVAL, lock, sys, sysctl};

const DOCKER_NAME_SERVER: [u8; 4] = [127, 0, 0, 11];
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// FIN-WAIT-1, LAST-ACK and CLOSING, as `/proc/net/tcp` shows them.
const UNACKNOWLEDGED_STATES: [&str; 3] = ["04", "09", "0B"];
const LOOPBACK_INDEX: u32 = 1;
const INET: u8 = libc::AF_INET as u8;
// From linux/if_link.h, if_addr.h and rtnetlink.h.
const IFLA_IPVLAN_MODE: u16 = 1;
const IFLA_IPVLAN_FLAGS: u16 = 2;
const IPVLAN_MODE_L2: u16 = 0;
const IPVLAN_F_VEPA: u16 = 2;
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
}

/// Keeps a container's namespace.
pub struct NamespaceGuard(Ipv4Addr);

/// Creates the container's namespace, unless its pod has one.
pub fn join(spec: &NetworkSpec) -> Result<NamespaceGuard> {
    let address = spec.address.into();
    let mut namespaces = lock(&NAMESPACES);
    if let Some(namespace) = namespaces.get_mut(&address) {
        namespace.member_count += 1;
    } else {
        let spec = *spec;
        let creator = thread::Builder::new().spawn(move || Namespace::create(&spec))?;
        let namespace = creator.join().ok().context("a thread panicked")??;
        namespaces.insert(address, namespace);
    }
    Ok(NamespaceGuard(address))
}

/// Moves the calling thread into the namespace that the container has joined.
pub fn enter(spec: &NetworkSpec) -> Result<()> {
    let namespaces = lock(&NAMESPACES);
    let namespace = namespaces.get(&Ipv4Addr::from(spec.address));
    let file = &namespace.context("no network namespace")?.file;
    move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))
        .context("cannot enter the network namespace")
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
        // For the answers from Docker's name server.
        sysctl("net/ipv4/conf/all/route_localnet", 1)?;

        let open = |name: &str| {
            let path = format!("/proc/thread-self/{name}");
            File::open(&path).with_context(|| format!("cannot open {path}"))
        };
        let file = open("ns/net")?;
        outer
            .add_ipvlan(card_index, &file)
            .context("cannot add an ipvlan link")?;

        let netlink = Netlink::open()?;
        let namespace = Self {
            file,
            link_index: name_to_index(&netlink.0, "eth0").context("no ipvlan link")?,
            netlink,
            tcp_tables: [open("net/tcp")?, open("net/tcp6")?],
            member_count: 1,
        };
        namespace.configure(spec)?;
        Ok(namespace)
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

        for (table, destination, prefix_length) in [
            (libc::RT_TABLE_MAIN, [0; 4], 0),
            (libc::RT_TABLE_LOCAL, DOCKER_NAME_SERVER, 32),
        ] {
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
        // The container may have deleted the link.
        let _ = self
            .netlink
            .request(libc::RTM_DELLINK, &[&link_header(self.link_index, 0)]);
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
            &attribute(libc::IFLA_MTU, &u32::from(spec.mtu).to_le_bytes()),
            &attribute(libc::IFLA_IFNAME, b"card\0"),
        ];
        self.request(libc::RTM_SETLINK, &card)
            .context("cannot start the network card")?;
        Ok(index)
    }

    fn add_ipvlan(&self, card_index: u32, namespace: &File) -> io::Result<()> {
        let options = [
            attribute(IFLA_IPVLAN_MODE, &IPVLAN_MODE_L2.to_le_bytes()),
            attribute(IFLA_IPVLAN_FLAGS, &IPVLAN_F_VEPA.to_le_bytes()),
        ];
        let kind = [
            attribute(libc::IFLA_INFO_KIND, b"ipvlan\0"),
            attribute(libc::IFLA_INFO_DATA, &options.concat()),
        ];
        let link: [&[u8]; _] = [
            &link_header(0, 0),
            &attribute(libc::IFLA_IFNAME, b"eth0\0"),
            &attribute(libc::IFLA_LINK, &card_index.to_le_bytes()),
            &attribute(libc::IFLA_NET_NS_FD, &namespace.as_raw_fd().to_le_bytes()),
            &attribute(libc::IFLA_LINKINFO, &kind.concat()),
        ];
        self.request(libc::RTM_NEWLINK, &link)
    }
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
