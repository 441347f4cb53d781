//! Somebody holds thousands of connections and floods the port; somebody else is served meanwhile.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4, TcpStream};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rayos_kernel::base::prng::Prng;
use rayos_kernel::net::checksum::Sum;
use rayos_tests::form;
use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::{BRIDGE, GUEST, HOST, Lab, PREFIX};
use rustix::net::{AddressFamily, SendFlags, SocketType, ipproto};

const PORT: u16 = 80;
const ATTACKER: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 66);
/// Connections that the attacker holds, in three kinds.
const HELD: usize = 5000;
const THREADS: usize = 8;
/// Requests for a connection from addresses that never answer.
const SYNS_A_SECOND: u32 = 2500;
const SYNS_A_SECOND_LONG: u32 = 5000;
/// On a shared host, the rate varies by a third between phases of 3 s, also without an attack.
const ATTEMPTS: usize = 3;
/// A client that waits for so long was not served.
const SERVED_WITHIN: Duration = Duration::from_secs(5);
const GET: &str = "GET / HTTP/1.1\r\nHost: rayos\r\n";
/// Unread answers that no socket's buffer holds.
const UNREAD: usize = 40;

#[test]
fn a_good_client_keeps_half_of_its_requests_while_another_attacks() {
    if !form::is_long() {
        form::say_skipped(
            "3 of 20 s a phase, 2,500 of 5,000 SYN/s; `cargo xtask test --long` does all",
        );
    }
    assert!(
        (0..ATTEMPTS).any(|_| share_kept_in_an_attack() >= 0.5),
        "the client kept less than half in each of {ATTEMPTS} attacks"
    );
}

/// Attacks a new machine; returns the share of its rate that the client keeps during the attack and after it.
fn share_kept_in_an_attack() -> f64 {
    let (span, syns) = match form::is_long() {
        true => (Duration::from_secs(20), SYNS_A_SECOND_LONG),
        false => (Duration::from_secs(3), SYNS_A_SECOND),
    };
    let lab = Lab::new().unwrap();
    let mut guest = Guest::boot(&lab.shape().memory_mib(1024)).unwrap();
    guest.expect_reachable(&lab, IpAddr::V4(GUEST)).unwrap();
    let address = format!("{ATTACKER}/{PREFIX} dev {BRIDGE}");
    lab.namespace().ip(&format!("addr add {address}")).unwrap();

    let before = requests(&lab, span).unwrap();
    let held = hold(&lab).unwrap();
    let during = thread::scope(|scope| {
        let (end, is_over) = mpsc::channel();
        let flood = scope.spawn(|| flood(&lab, syns, is_over));
        let during = requests(&lab, span);
        drop(end);
        println!("{:.0} SYN/s beside them", flood.join().unwrap().unwrap());
        during.unwrap()
    });
    let sockets = guest.ask("net sockets").unwrap();
    // The attacker vanishes: nothing of it arrives any more, no end and no reset.
    lab.namespace().ip(&format!("addr del {address}")).unwrap();
    drop(held);
    let after = requests(&lab, span).unwrap();
    println!("requests/s: {before:.0} before, {during:.0} during the attack, {after:.0} after it");
    println!("in the attack: {:?}", sockets.fields("tcp").unwrap());
    guest.is_well().unwrap();
    during.min(after) / before
}

/// Requests a second of a client that opens a connection for each; every one must be served.
fn requests(lab: &Lab, span: Duration) -> anyhow::Result<f64> {
    lab.within(|| {
        let (began, mut count) = (Instant::now(), 0);
        while began.elapsed() < span {
            let asked = ask().with_context(|| format!("request {count}"));
            asked?;
            count += 1;
        }
        Ok(f64::from(count) / began.elapsed().as_secs_f64())
    })
}

fn ask() -> anyhow::Result<()> {
    let mut stream = connect(HOST)?;
    stream.set_read_timeout(Some(SERVED_WITHIN))?;
    write!(stream, "{GET}Connection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    ensure!(answer.starts_with("HTTP/1.1 200 "), "{answer:.60}");
    Ok(())
}

/// A connection from one of the laboratory's addresses.
fn connect(source: Ipv4Addr) -> anyhow::Result<TcpStream> {
    let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
    rustix::net::bind(&socket, &SocketAddrV4::new(source, 0))?;
    let stream = TcpStream::from(socket);
    stream.set_write_timeout(Some(SERVED_WITHIN))?;
    rustix::net::connect(&stream, &SocketAddrV4::new(GUEST, PORT))?;
    Ok(stream)
}

/// Opens the attacker's connections: silent ones, some in the middle of a request, some that read no answer.
fn hold(lab: &Lab) -> anyhow::Result<Vec<TcpStream>> {
    let began = Instant::now();
    let held = lab.within(|| {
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
    })?;
    println!("{} connections in {:.1?}", held.len(), began.elapsed());
    Ok(held)
}

fn hold_one(number: usize) -> anyhow::Result<TcpStream> {
    let mut stream =
        connect(ATTACKER).with_context(|| format!("connection {number} of the attacker"))?;
    let said = match number % 3 {
        0 => String::new(),
        1 => GET.to_string(),
        _ => format!("{GET}\r\n").repeat(UNREAD),
    };
    // The machine may have had enough of it already.
    let _ = stream.write_all(said.as_bytes());
    Ok(stream)
}

/// Sends so many SYNs a second until the other end of the channel is gone, and says how many it were.
fn flood(lab: &Lab, syns: u32, is_over: Receiver<()>) -> anyhow::Result<f64> {
    lab.within(move || {
        let raw = rustix::net::socket(AddressFamily::INET, SocketType::RAW, Some(ipproto::RAW))?;
        let to = SocketAddrV4::new(GUEST, 0);
        let mut prng = Prng::new(1);
        let (began, mut count) = (Instant::now(), 0);
        while is_over.recv_timeout(Duration::from_millis(1)) == Err(RecvTimeoutError::Timeout) {
            let due = began.elapsed().as_secs_f64() * f64::from(syns);
            while f64::from(count) < due {
                // What the network does not take is lost, as anywhere.
                let _ = rustix::net::sendto(&raw, &syn(&mut prng), SendFlags::DONTWAIT, &to);
                count += 1;
            }
        }
        Ok(f64::from(count) / began.elapsed().as_secs_f64())
    })
}

/// A request for a connection from somewhere on the link or behind the router, where nobody is. The host's kernel sums
/// the IP header.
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
    let mut sum = Sum::pseudo_header(source.into(), GUEST.into(), 6, tcp.len());
    sum.add(tcp);
    tcp[16..18].copy_from_slice(&sum.checksum().to_be_bytes());
    packet
}
