//! A legitimate client is served while an attacker holds thousands of connections and floods the port.
//!
//! QEMU counts instructions (`-icount`): a nanosecond of the guest's busy time is one instruction, on any host.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
use std::thread;
use std::time::Duration;

use anyhow::{Context, ensure};
use rayos_base::prng::Prng;
use rayos_socket::checksum::InternetChecksum;
use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::host::connect_from;
use rayos_tests::lab::{BRIDGE, GUEST, HOST, Lab, PREFIX_LEN};
use rayos_tests::report::Report;
use rayos_tests::{form, poll};
use rustix::net::{AddressFamily, SendFlags, SocketType, ipproto};
use xtask::qemu_options::ICOUNT_ARGS;

const PORT: u16 = 80;
const ATTACKER: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 66);
/// Number of connections that the attacker holds. `hold` opens three kinds.
const HELD: usize = 5000;
const THREADS: usize = 8;
/// Number of spoofed SYNs sent per request of the legitimate client.
const SYNS_PER_REQUEST: usize = 6;
/// The web server treats a connection as stalled after this time without progress.
const STALLED_AFTER_NS: u64 = 250_000_000;
const WITHIN: Duration = Duration::from_secs(120);
const GET: &str = "GET / HTTP/1.1\r\nHost: rayos\r\n";
/// The number of responses that the attacker leaves unread. It is enough to fill the socket buffers.
const UNREAD: usize = 40;

#[test]
fn an_attack_at_most_doubles_the_instructions_for_a_request() -> anyhow::Result<()> {
    let lab = Lab::new()?;
    let config = lab.machine().cores(1).memory_mib(1024);
    let mut guest = Guest::boot_in(&lab, &config.qemu_args(&ICOUNT_ARGS))?;
    let address = format!("{ATTACKER}/{PREFIX_LEN} dev {BRIDGE}");
    lab.namespace().run_ip(&format!("addr add {address}"))?;
    // Enlarge the tap's queue, because dropped frames would be retransmitted during a measurement.
    lab.namespace().run_ip("link set tap0 txqueuelen 20000")?;

    let before = instructions_per_request(&lab, &mut guest, 0)?;
    let held = hold(&lab)?;
    wait_until_stalled(&mut guest)?;
    let beside = instructions_per_request(&lab, &mut guest, 0)?;
    let flooded = instructions_per_request(&lab, &mut guest, SYNS_PER_REQUEST)?;
    let sockets = guest.run("net sockets")?;
    ensure!(sockets.number("tcp", "connections")? >= (HELD / 3) as u64);
    ensure!(sockets.number("tcp refusals", "syn_cookies_sent")? > 0);
    // The attacker vanishes without sending FIN or RST.
    lab.namespace().run_ip(&format!("addr del {address}"))?;
    drop(held);
    let after = instructions_per_request(&lab, &mut guest, 0)?;
    println!("instructions: {before} before, {beside} beside, {flooded} flooded, {after} after");
    ensure!(beside.max(flooded).max(after) <= 2 * before);
    guest.check_health()
}

/// Returns the time in `column` of a `cpu` report from a single-core machine.
fn core_time_ns(report: &Report, column: &str) -> anyhow::Result<u64> {
    Ok(report.number_column("cores", column)?[0])
}

/// Waits until the server has stopped responding to the attacker and treats its connections as stalled.
fn wait_until_stalled(guest: &mut Guest) -> anyhow::Result<()> {
    let mut last_count = 0;
    let mut since_ns = 0;
    poll::until("the attacker's connections to stall", WITHIN, || {
        let count = guest.run("api status")?.number("requests", "requests")?;
        let now_ns = core_time_ns(&guest.run("cpu")?, "idle_ns")?;
        if count != last_count {
            last_count = count;
            since_ns = now_ns;
        }
        Ok((now_ns - since_ns > STALLED_AFTER_NS).then_some(()))
    })
}

/// Measures the instructions needed to serve a request. Each request uses a new connection and follows `syns` forged
/// SYNs.
fn instructions_per_request(lab: &Lab, guest: &mut Guest, syns: usize) -> anyhow::Result<u64> {
    let requests = if form::is_long_run() { 5000 } else { 300 };
    let start = core_time_ns(&guest.run("cpu")?, "busy_ns")?;
    lab.in_namespace(|| {
        let raw = rustix::net::socket(AddressFamily::INET, SocketType::RAW, Some(ipproto::RAW))?;
        let to = SocketAddrV4::new(GUEST, 0);
        let mut prng = Prng::new(1);
        (0..requests).try_for_each(|number| {
            for _ in 0..syns {
                rustix::net::sendto(&raw, &syn(&mut prng), SendFlags::empty(), &to)?;
            }
            get_page().with_context(|| format!("request {number}"))
        })
    })?;
    Ok((core_time_ns(&guest.run("cpu")?, "busy_ns")? - start) / requests)
}

fn get_page() -> anyhow::Result<()> {
    let mut stream = connect_from(HOST, PORT)?;
    write!(stream, "{GET}Connection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    ensure!(answer.starts_with("HTTP/1.1 200 "), "{answer:.60}");
    Ok(())
}

/// Opens the attacker's connections: some send nothing, some stall mid-request, and some never read their responses.
fn hold(lab: &Lab) -> anyhow::Result<Vec<TcpStream>> {
    lab.in_namespace(|| {
        thread::scope(|scope| {
            let threads: Vec<_> = (0..THREADS)
                .map(|_| scope.spawn(|| (0..HELD / THREADS).map(hold_one).collect()))
                .collect();
            let mut held = Vec::new();
            for thread in threads {
                let some: anyhow::Result<Vec<TcpStream>> = thread.join().unwrap();
                held.extend(some?);
            }
            Ok(held)
        })
    })
}

fn hold_one(number: usize) -> anyhow::Result<TcpStream> {
    let mut stream = connect_from(ATTACKER, PORT)
        .with_context(|| format!("connection {number} of the attacker"))?;
    let request = match number % 3 {
        0 => String::new(),
        1 => GET.to_string(),
        _ => format!("{GET}\r\n").repeat(UNREAD),
    };
    // The machine may have closed the connection already.
    let _ = stream.write_all(request.as_bytes());
    Ok(stream)
}

/// Builds a SYN from an unused address, either local or remote. The host's kernel fills in the IP checksum.
fn syn(prng: &mut Prng) -> [u8; 44] {
    let source = match prng.below(2) {
        0 => Ipv4Addr::new(10, 77, 0, 100 + prng.below(150) as u8),
        _ => Ipv4Addr::from_bits(0xc612_0000 + prng.below(1 << 17) as u32),
    };
    let mut packet = [0; 44];
    let (ip, tcp) = packet.split_at_mut(20);
    ip[0] = 0x45;
    ip[8..10].copy_from_slice(&[64, 6]);
    ip[12..16].copy_from_slice(&source.octets());
    ip[16..].copy_from_slice(&GUEST.octets());
    tcp[..2].copy_from_slice(&(1024 + prng.below(60_000) as u16).to_be_bytes());
    tcp[2..4].copy_from_slice(&PORT.to_be_bytes());
    tcp[4..8].copy_from_slice(&(prng.next_u64() as u32).to_be_bytes());
    tcp[12..16].copy_from_slice(&[6 << 4, 0x02, 0xff, 0xff]);
    tcp[20..].copy_from_slice(&[2, 4, 5, 0xb4]);
    let mut sum = InternetChecksum::pseudo_header(source.into(), GUEST.into(), 6, tcp.len());
    sum.add(tcp);
    tcp[16..18].copy_from_slice(&sum.checksum().to_be_bytes());
    packet
}
