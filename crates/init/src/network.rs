//! Relays TCP connections between the container and the node.

use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU16, AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rayos_oci::{Event, GuestRequest};
use rustix::io::Errno;
use rustix::net::{self, AddressFamily, Shutdown, SocketFlags, SocketType, sockopt};

use crate::intercept::{self, INIT_PORT_MIN, OWN_V4, OWN_V6};
use crate::stream::NodeStream;
use crate::{RETRY_INTERVAL, resolver, serve, spawn};

/// Stands in for a client whose address is unknown, or is one that programs trust.
const GATEWAY: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 1);
/// Clients wait for a listener until the machine has been up for this long. Later ones are refused at once.
const STARTUP_SECONDS: i64 = 60;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const BUFFER_BYTES: usize = 32 << 10;

static SENDER_COUNT: AtomicUsize = AtomicUsize::new(0);

/// Exists while a connection may hold bytes of the container that the node does not have yet.
struct DrainGuard;

impl DrainGuard {
    fn new() -> Self {
        SENDER_COUNT.fetch_add(1, Relaxed);
        Self
    }
}

impl Drop for DrainGuard {
    fn drop(&mut self) {
        SENDER_COUNT.fetch_sub(1, Relaxed);
    }
}

pub fn start(is_in_pod: bool) -> Result<()> {
    static START_COUNT: AtomicUsize = AtomicUsize::new(0);
    if START_COUNT.fetch_add(1, Relaxed) > 0 {
        return Ok(());
    }
    let listener = intercept::listen(is_in_pod)?;
    spawn(move || {
        serve(
            || Ok((listener.accept()?.0, DrainGuard::new())),
            forward_outgoing,
        )
    });
    resolver::start()
}

/// Waits until the node has what the container sent before it ended.
pub fn drain() {
    let start = Instant::now();
    while SENDER_COUNT.load(Relaxed) > 0 && start.elapsed() < DRAIN_TIMEOUT {
        thread::sleep(RETRY_INTERVAL);
    }
}

fn forward_outgoing((socket, guard): (TcpStream, DrainGuard)) -> Result<()> {
    let local = socket.local_addr()?;
    let address = local.ip().to_canonical();
    let port = local.port();
    if address == Ipv4Addr::LOCALHOST
        && let Some(server) = connect(address, address, port)
    {
        relay(socket.into(), &server.into(), guard);
    } else if let Ok(stream) = NodeStream::open(&GuestRequest::Connect((address, port).into()))
        && let Ok(Event::Started) = stream.receive()
    {
        relay(socket.into(), &stream.0, guard);
    } else {
        // The handshake is over, so a reset is the only way left to refuse.
        sockopt::set_socket_linger(socket, Some(Duration::ZERO))?;
    }
    Ok(())
}

pub fn forward_incoming(stream: &NodeStream, port: u16, client: Option<IpAddr>) -> Result<()> {
    let anonymous = (GATEWAY.into(), OWN_V4.into());
    let routes: &[(IpAddr, IpAddr)] = match client.map(|it| it.to_canonical()) {
        // The pod also reaches a program that listens only on loopback.
        None => &[anonymous, (GATEWAY.into(), Ipv4Addr::LOCALHOST.into())],
        Some(it) if it.is_loopback() || it.is_unspecified() || it == OWN_V4 || it == OWN_V6 => {
            &[anonymous]
        }
        Some(it) if it.is_ipv4() => &[(it, OWN_V4.into())],
        Some(it) => &[(it, OWN_V6.into()), anonymous],
    };
    let start = Instant::now();
    while !stream.is_closed() {
        if let Some(socket) = routes
            .iter()
            .find_map(|&(from, to)| connect(from, to, port))
        {
            let guard = DrainGuard::new();
            stream.send(&Event::Started)?;
            relay(socket, &stream.0, guard);
            break;
        }
        ensure!(
            rustix::system::sysinfo().uptime < STARTUP_SECONDS,
            "nothing listens at port {port}"
        );
        thread::sleep(RETRY_INTERVAL + start.elapsed() / 32);
    }
    Ok(())
}

/// Connects to a listener of the container.
fn connect(from: IpAddr, to: IpAddr, port: u16) -> Option<OwnedFd> {
    const PORT_COUNT: u16 = u16::MAX - INIT_PORT_MIN;
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let family = if to.is_ipv4() {
        AddressFamily::INET
    } else {
        AddressFamily::INET6
    };
    let socket = net::socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None).ok()?;
    (0..PORT_COUNT)
        .map(|_| INIT_PORT_MIN + NEXT.fetch_add(1, Relaxed) % PORT_COUNT)
        .filter(|&source| source != port)
        .map(|source| net::bind(&socket, &SocketAddr::new(from, source)))
        .find(|result| *result != Err(Errno::ADDRINUSE))?
        .ok()?;
    net::connect(&socket, &SocketAddr::new(to, port)).ok()?;
    Some(socket)
}

fn relay(container: OwnedFd, peer: &File, guard: DrainGuard) {
    let container = File::from(container);
    for socket in [&container, peer] {
        // This fails for vsock, which never delays.
        let _ = sockopt::set_tcp_nodelay(socket, true);
    }
    thread::scope(|scope| {
        if thread::Builder::new()
            .spawn_scoped(scope, || copy(peer, &container))
            .is_ok()
        {
            copy(&container, peer);
        }
        drop(guard);
    });
}

/// Copies one direction, and passes its end on.
pub fn copy(mut from: &File, mut to: &File) {
    let mut buffer = [0; BUFFER_BYTES];
    let how = loop {
        match from.read(&mut buffer) {
            Ok(count @ 1..) if to.write_all(&buffer[..count]).is_ok() => {}
            Ok(_) => break Shutdown::Write,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(_) => break Shutdown::Both,
        }
    };
    // The peer may be gone already.
    let _ = net::shutdown(to, how);
}
