//! The mesh and a UDP load balancer on a real network, with misbehaving clients and servers.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Context, ensure};
use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::{GUEST, HOST, Lab};
use rayos_tests::{form, poll};
use xtask::serve_once::serve_once_at;

const MESH_PORT: u16 = 8000;
const WITHIN: Duration = Duration::from_secs(120);
const GET: &str = "GET /favicon.ico HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";

#[test]
fn the_mesh_serves_despite_idle_slow_and_silent_peers() -> anyhow::Result<()> {
    let (idle, slow, mebibytes) = form::short_or_long((400, 250, 128), (10_000, 2_000, 1024));
    let lab = Lab::new()?;
    let mut guest = boot(&lab, mebibytes)?;
    guest.run("mesh register localhost 127.0.0.1:80")?;
    guest.run(&format!("mesh register silent {HOST}:9001"))?;
    guest.run("mesh set silent --check none")?;
    // Test UDP first: the tap drops frames when all the TCP clients disconnect.
    datagrams(&lab, &mut guest)?;
    lab.in_namespace(|| check_under_pressure(idle, slow))?;
    let heads = guest.run("limits | where name=LONG_HEADS_BYTES_MAX")?;
    ensure!(
        *heads.column("limits", "refused")?[0] != 0,
        "long heads were not limited"
    );
    guest.check_health()
}

#[test]
fn a_small_node_full_of_containers_survives_floods_on_all_ports() -> anyhow::Result<()> {
    let lab = Lab::new()?;
    let mut guest = boot(&lab, 64)?;
    let program = rayos_sim::programs::compile("web").map_err(anyhow::Error::msg)?;
    let (port, _) = lab.in_namespace(|| serve_once_at(HOST, program))?;
    guest.run(&format!("containers pull http://{HOST}:{port}/ web"))?;

    let options = format!(
        "--replicas 2 --memory 128K --expose 80 --env A={}",
        "x".repeat(700)
    );
    let mut services = 0;
    while guest
        .try_run(&format!("schedule run web --name s{services} {options}"))?
        .0
    {
        services += 1;
    }
    poll::until("twenty containers", WITHIN, || {
        let running = guest.run("containers | where state=running")?;
        Ok((running.column("containers", "name")?.len() >= 20).then_some(()))
    })?;

    let half_record = b"\x16\x03\x01\x40\0".as_slice();
    let half_headers =
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\x3e\x80\x01\0\0\0\0\x01";
    let mut held = Vec::new();
    for (port, start) in [(443, half_record), (MESH_PORT, half_headers)].repeat(150) {
        let mut stream =
            lab.in_namespace(|| Ok(TcpStream::connect_timeout(&(GUEST, port).into(), WITHIN)?))?;
        // The node may have refused the connection already.
        let _ = stream.write_all(&[start, &[0; 16_000]].concat());
        held.push(stream);
        ensure!(
            guest.run("mem")?.number("heap", "heap_refused")? == 0,
            "the heap has run out"
        );
    }

    guest.check_health()
}

fn boot(lab: &Lab, mebibytes: u32) -> anyhow::Result<Guest> {
    Guest::boot_with_disk(lab, lab.machine().memory_mib(mebibytes), 512)
}

fn send(text: &str) -> anyhow::Result<TcpStream> {
    let mut stream = TcpStream::connect_timeout(&(GUEST, MESH_PORT).into(), WITHIN)?;
    stream.set_read_timeout(Some(WITHIN))?;
    stream.write_all(text.as_bytes())?;
    Ok(stream)
}

fn expect(stream: &mut TcpStream, status: u16) -> anyhow::Result<()> {
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    ensure!(
        response.starts_with(&format!("HTTP/1.1 {status} ")),
        "{response}"
    );
    Ok(())
}

fn check_under_pressure(idle: usize, slow: usize) -> anyhow::Result<()> {
    let _silent_server = TcpListener::bind((HOST, 9001))?;
    let many = |count, text: &str| {
        (0..count)
            .map(|_| send(text))
            .collect::<anyhow::Result<Vec<_>>>()
    };
    expect(&mut send(GET)?, 200).context("the client alone")?;
    let mut idle = many(idle, "")?;
    let _unanswered = many(100, "GET / HTTP/1.1\r\nHost: silent\r\n\r\n")?;
    let _not_reading = many(
        10,
        &"GET /page.css HTTP/1.1\r\nHost: localhost\r\n\r\n".repeat(40),
    )?;
    let _half_heads = many(slow, &format!("GET / HTTP/1.1\r\nX: {}", "x".repeat(8000)))?;
    for _ in 0..50 {
        expect(&mut send(GET)?, 200).context("the client beside the crowd")?;
    }
    for stream in idle.iter_mut().step_by(50) {
        stream.write_all(GET.as_bytes())?;
        expect(stream, 200).context("a client that was idle")?;
    }
    Ok(())
}

/// Checks UDP balancing with more clients than flow slots. Servers must be chosen round-robin, and each client must get
/// replies only from its own server.
fn datagrams(lab: &Lab, guest: &mut Guest) -> anyhow::Result<()> {
    guest.run("lb create game 7000/udp --timeout 10m")?;
    guest.run(&format!("lb add game {HOST}:7001"))?;
    guest.run(&format!("lb add game {HOST}:7002"))?;

    lab.in_namespace(|| {
        let bind = |port| -> anyhow::Result<UdpSocket> {
            let socket = UdpSocket::bind((HOST, port))?;
            socket.set_read_timeout(Some(WITHIN))?;
            Ok(socket)
        };
        let servers = [bind(7001)?, bind(7002)?];

        let send = |port: u16| -> anyhow::Result<_> {
            let client = bind(port)?;
            let mut bytes = [0; 2];
            client.connect((GUEST, 7000))?;
            client.send(&port.to_be_bytes())?;
            let (_, flow) = servers[usize::from(port % 2)].recv_from(&mut bytes)?;
            ensure!(bytes == port.to_be_bytes(), "client {port} sent {bytes:?}");
            Ok((client, flow))
        };

        // Open all flows before any server answers. After that, a new flow would time out unless answered within 2 s.
        for port in 20_000..20_300 {
            send(port)?;
        }

        // The node retains only the newest 256 flows.
        for port in 20_044..20_300 {
            let (client, flow) = send(port)?;
            let index = usize::from(port % 2);
            let mut bytes = [0; 2];
            servers[1 - index].send_to(b"no", flow)?;
            servers[index].send_to(&port.to_be_bytes(), flow)?;
            client.recv(&mut bytes)?;
            ensure!(bytes == port.to_be_bytes(), "client {port} got {bytes:?}");
        }
        Ok(())
    })?;

    guest.run("lb delete game")?;
    guest.run("lb create game 7000/udp")?;
    let sockets = guest.run("limits | where name=UDP_SOCKETS_MAX")?;
    ensure!(
        sockets.column("limits", "used")?[0].as_u64() < Some(10),
        "flows have kept their sockets"
    );
    Ok(())
}

mod interop {
    use super::*;

    #[test]
    fn nslookup_finds_services_and_nothing_else() -> anyhow::Result<()> {
        let lab = Lab::new()?;
        let mut guest = boot(&lab, 128)?;
        guest.run(&format!("mesh register silent {HOST}:9001"))?;
        guest.run("mesh set silent --check none")?;
        let server = GUEST.to_string();
        let found = format!("silent.mesh\nAddress: {GUEST}");
        for (name, expected) in [
            ("silent.mesh", found.as_str()),
            ("nobody.mesh", "NXDOMAIN"),
            ("example.test", "REFUSED"),
        ] {
            let output = lab.try_run("busybox", &["nslookup", "-timeout=60", name, &server])?;
            ensure!(
                output.stdout.contains(expected),
                "{}{}",
                output.stdout,
                output.stderr
            );
        }
        Ok(())
    }
}
