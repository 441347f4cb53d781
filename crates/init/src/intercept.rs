//! Steers the container's outgoing TCP connections to one listener of the init.
//!
//! A route makes every address local, and a BPF program picks the socket before Linux looks at the port. The local
//! address of an accepted connection is therefore its destination.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, TcpListener};
use std::os::fd::AsFd;

use anyhow::{Context, Result};
use rustix::net::{AddressFamily, SocketType, socket};

use crate::{sys, sysctl};

/// The container's address, from a range that never leaves a host (RFC 7335).
pub const OWN_V4: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 2);
pub const OWN_V6: Ipv6Addr = Ipv6Addr::new(0xfd72, 0x6179, 0, 0, 0, 0, 0, 2);
/// Where the init listens. Some images expect Docker's resolver there.
pub const INIT_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// The init connects from the ports above Linux's ephemeral ones, and is not intercepted.
pub const INIT_PORT_MIN: u16 = 61_000;
const STORE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
const LOOPBACK_INDEX: u32 = 1;

pub fn listen(is_in_pod: bool) -> Result<TcpListener> {
    configure_loopback().context("cannot configure the loopback interface")?;
    sysctl("net/ipv4/ip_unprivileged_port_start", 0)?;
    sysctl("net/ipv6/ip_nonlocal_bind", 1)?;
    // `--sysctl` may widen the range of ephemeral ports.
    sysctl(
        "net/ipv4/ip_local_reserved_ports",
        format!("{INIT_PORT_MIN}-65535"),
    )?;
    // Large buffers gain nothing on loopback, and would let a process exit far ahead of a slow client.
    sysctl("net/ipv4/tcp_rmem", "4096 131072 262144")?;
    sysctl("net/ipv4/tcp_wmem", "4096 16384 262144")?;
    // No segment is ever delayed, so TIME-WAIT would only use up ports.
    sysctl("net/ipv4/tcp_max_tw_buckets", 0)?;
    // Otherwise every address would answer a ping.
    sysctl("net/ipv4/icmp_echo_ignore_all", 1)?;
    sysctl("net/ipv6/icmp/echo_ignore_all", 1)?;
    // With a mapped address, the socket accepts both families.
    let listener = TcpListener::bind((INIT_ADDRESS.to_ipv6_mapped(), 0))?;
    let namespace = File::open("/proc/self/ns/net")?;
    sys::attach_socket_lookup(namespace.as_fd(), listener.as_fd(), |map| {
        assemble(map, is_in_pod)
    })
    .context("cannot attach the BPF program")?;
    Ok(listener)
}

/// Does `ip link set lo up`, `ip address add OWN dev lo` and `ip route add local default dev lo`; see rtnetlink(7).
fn configure_loopback() -> io::Result<()> {
    let mut netlink = File::from(socket(AddressFamily::NETLINK, SocketType::RAW, None)?);
    let mut request = |kind: u16, parts: &[&[u8]]| {
        let flags = (libc::NLM_F_REQUEST | libc::NLM_F_ACK | libc::NLM_F_CREATE) as u32;
        let body = parts.concat();
        let header = [16 + body.len() as u32, u32::from(kind) | flags << 16, 0, 0];
        netlink.write_all(&[header.map(u32::to_le_bytes).as_flattened(), &body].concat())?;
        let mut answer = [[0; 4]; 5];
        netlink.read_exact(answer.as_flattened_mut())?;
        match i32::from_le_bytes(answer[4]) {
            0 => Ok(()),
            error => Err(io::Error::from_raw_os_error(-error)),
        }
    };
    let attribute =
        |kind: u16, value: &[u8]| [&[4 + value.len() as u8, 0, kind as u8, 0], value].concat();
    let index = LOOPBACK_INDEX.to_le_bytes();
    let up = libc::IFF_UP.to_le_bytes();
    request(libc::RTM_SETLINK, &[&[0; 4], &index, &up, &up])?;
    for (family, own) in [
        (libc::AF_INET, &OWN_V4.octets()[..]),
        (libc::AF_INET6, &OWN_V6.octets()),
    ] {
        let head = [
            family as u8,
            8 * own.len() as u8,
            libc::IFA_F_NODAD as u8,
            0,
        ];
        request(
            libc::RTM_NEWADDR,
            &[&head, &index, &attribute(libc::IFA_LOCAL, own)],
        )?;
        let route: [&[u8]; _] = [
            &[family as u8, 0, 0, 0, libc::RT_TABLE_LOCAL],
            &[libc::RTPROT_BOOT, libc::RT_SCOPE_HOST, libc::RTN_LOCAL],
            &[0; 4],
            &attribute(libc::RTA_OIF, &index),
            &attribute(libc::RTA_PREFSRC, own),
        ];
        request(libc::RTM_NEWROUTE, &route)?;
    }
    Ok(())
}

/// Returns the program (RFC 9669). Its argument is a `bpf_sk_lookup`, in which the other family's address reads as 0.
fn assemble(map: u32, is_in_pod: bool) -> Vec<u64> {
    // The indices of the instructions that are jumped to.
    const ASSIGN: i16 = 16;
    const PASS: i16 = 30;
    let pod = if is_in_pod {
        Ipv4Addr::LOCALHOST
    } else {
        STORE
    };
    let own_prefix = (OWN_V6.to_bits() >> 96) as u32;
    // Opcode, destination, source, offset or jump target, immediate.
    let code: [(u8, u8, u8, i16, u32); PASS as usize + 2] = [
        (0xbf, 6, 1, 0, 0),                       // r6 = r1
        (0x69, 2, 6, 36, 0),                      // r2 = remote_port
        (0xdc, 2, 0, 0, 16),                      // r2 = ntohs(r2)
        (0x36, 2, 0, PASS, INIT_PORT_MIN.into()), // if r2 >=
        (0x61, 2, 6, 44, 0),                      // r2 = local_ip6[0]
        (0xdc, 2, 0, 0, 32),                      // r2 = ntohl(r2)
        (0x16, 2, 0, PASS, own_prefix),           // if r2 ==
        (0x56, 2, 0, ASSIGN, 0),                  // if r2 !=
        (0x61, 2, 6, 40, 0),                      // r2 = local_ip4
        (0xdc, 2, 0, 0, 32),                      // r2 = ntohl(r2)
        (0x16, 2, 0, PASS, 0),                    // if r2 ==, which means ::1
        (0x16, 2, 0, PASS, OWN_V4.to_bits()),     // if r2 ==
        (0x16, 2, 0, ASSIGN, STORE.to_bits()),    // if r2 ==
        (0x16, 2, 0, ASSIGN, pod.to_bits()),      // if r2 ==
        (0x74, 2, 0, 0, 24),                      // r2 >>= 24
        (0x16, 2, 0, PASS, 127),                  // if r2 ==
        (0x62, 10, 0, -4, 0),                     // ASSIGN: key = 0
        (0xbf, 2, 10, 0, 0),                      // r2 = frame pointer
        (0x07, 2, 0, 0, -4_i32 as u32),           // r2 = &key
        (0x18, 1, 1, 0, map),                     // r1 = map
        (0x00, 0, 0, 0, 0),                       // (its upper half)
        (0x85, 0, 0, 0, 1),                       // r0 = map_lookup_elem(r1, r2)
        (0x15, 0, 0, PASS, 0),                    // if r0 ==
        (0xbf, 7, 0, 0, 0),                       // r7 = r0
        (0xbf, 1, 6, 0, 0),                       // r1 = r6
        (0xbf, 2, 7, 0, 0),                       // r2 = r7
        (0xb7, 3, 0, 0, 0),                       // r3 = 0
        (0x85, 0, 0, 0, 124),                     // sk_assign(r1, r2, r3), which refuses UDP
        (0xbf, 1, 7, 0, 0),                       // r1 = r7
        (0x85, 0, 0, 0, 86),                      // sk_release(r1)
        (0xb7, 0, 0, 0, 1),                       // PASS: r0 = SK_PASS
        (0x95, 0, 0, 0, 0),                       // return r0
    ];
    let encoded = code.into_iter().zip(1..).map(|(fields, next)| {
        let (opcode, destination, source, offset, immediate) = fields;
        let is_jump = matches!(offset, ASSIGN | PASS);
        let [low, high] = if is_jump { offset - next } else { offset }.to_le_bytes();
        let head = u32::from_le_bytes([opcode, destination | source << 4, low, high]);
        u64::from(head) | u64::from(immediate) << 32
    });
    encoded.collect()
}
