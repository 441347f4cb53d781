//! The host side of transfers: plain Linux sockets inside the lab.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr, SocketAddrV4, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Context, ensure};
use rayos_kernel::cmdline::values::TestService;
use rayos_kernel::net::services::{ChargenPattern, StreamChecksum};
use rayos_socket::checksum::checksum;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketType, ipproto};

use super::{GUEST, Lab};

const CONNECT_WITHIN: Duration = Duration::from_secs(60);
/// Read and write timeout; long enough for a retransmission after several losses.
const IO_TIMEOUT: Duration = Duration::from_secs(120);
const BUFFER_BYTES: usize = 64 * 1024;

pub fn connect(lab: &Lab, address: IpAddr, port: u16) -> anyhow::Result<TcpStream> {
    lab.in_namespace(|| {
        let stream = TcpStream::connect_timeout(&SocketAddr::new(address, port), CONNECT_WITHIN)
            .with_context(|| format!("{address} port {port}"))?;
        stream.set_read_timeout(Some(IO_TIMEOUT))?;
        stream.set_write_timeout(Some(IO_TIMEOUT))?;
        Ok(stream)
    })
}

/// Connects to the machine from one of the lab's addresses. The caller must be in the lab's namespace.
pub fn connect_from(source: Ipv4Addr, port: u16) -> anyhow::Result<TcpStream> {
    let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
    rustix::net::bind(&socket, &SocketAddrV4::new(source, 0))?;
    let stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;
    rustix::net::connect(&stream, &SocketAddrV4::new(GUEST, port))?;
    Ok(stream)
}

/// Sends a SYN to the machine and returns without waiting. `peer_addr` succeeds once the connection is established.
pub fn start_connect(lab: &Lab, source: Ipv4Addr, port: u16) -> anyhow::Result<TcpStream> {
    lab.in_namespace(|| {
        let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
        let stream = TcpStream::from(socket);
        stream.set_nonblocking(true)?;
        rustix::net::bind(&stream, &SocketAddrV4::new(source, 0))?;
        match rustix::net::connect(&stream, &SocketAddrV4::new(GUEST, port)) {
            Ok(()) | Err(Errno::INPROGRESS | Errno::CONNREFUSED) => Ok(stream),
            Err(error) => Err(error.into()),
        }
    })
}

/// Sends one ICMP echo request with `size` bytes of data, and waits for a reply with the same data.
pub fn ping(lab: &Lab, address: IpAddr, size: usize, timeout: Duration) -> anyhow::Result<()> {
    // A raw socket receives the IP header only with IPv4.
    let (family, protocol, request_type, reply_type, header_size) = match address {
        IpAddr::V4(_) => (AddressFamily::INET, ipproto::ICMP, 8, 0, 20),
        IpAddr::V6(_) => (AddressFamily::INET6, ipproto::ICMPV6, 128, 129, 0),
    };

    let mut request = vec![request_type, 0, 0, 0, 0, 1, 0, 1];
    request.extend((0..size).map(|index| index as u8));
    // Linux overwrites the checksum of ICMPv6.
    let sum = checksum(&request);
    request[2..4].copy_from_slice(&sum.to_be_bytes());

    let socket = lab.in_namespace(|| {
        Ok(rustix::net::socket(
            family,
            SocketType::RAW,
            Some(protocol),
        )?)
    })?;
    let socket = UdpSocket::from(socket);
    socket.set_read_timeout(Some(timeout))?;
    socket.connect((address, 0))?;
    socket.send(&request)?;

    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let length = socket.recv(&mut buffer).context("no echo reply")?;
        let reply = &buffer[header_size..length];
        let is_intact = address.is_ipv6() || checksum(reply) == 0;
        if is_intact && reply[0] == reply_type && reply[4..] == request[4..] {
            return Ok(());
        }
    }
}

/// Sends `bytes` bytes of the pattern to the discard service; returns their checksum once the machine has read them.
pub fn send_pattern(lab: &Lab, address: IpAddr, bytes: u64) -> anyhow::Result<u64> {
    let mut stream = connect(lab, address, TestService::Discard.port())?;
    let pattern = ChargenPattern::new();
    let mut sum = StreamChecksum::new();
    while sum.byte_count() < bytes {
        let chunk = pattern.chunk(sum.byte_count());
        let left = usize::try_from(bytes - sum.byte_count()).unwrap_or(usize::MAX);
        let chunk = &chunk[..chunk.len().min(left)];
        stream
            .write_all(chunk)
            .with_context(|| format!("after {} bytes", sum.byte_count()))?;
        sum.add(chunk);
    }
    stream.shutdown(Shutdown::Write)?;
    let answer = stream
        .read(&mut [0])
        .context("the machine does not close")?;
    ensure!(answer == 0, "the discard service answers with bytes");
    Ok(sum.value())
}

/// Reads and verifies `bytes` bytes from the chargen service.
pub fn receive_pattern(lab: &Lab, address: IpAddr, bytes: u64) -> anyhow::Result<()> {
    let mut stream = connect(lab, address, TestService::Chargen.port())?;
    let pattern = ChargenPattern::new();
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut received = 0;
    while received < bytes {
        let count = stream
            .read(&mut buffer)
            .with_context(|| format!("after {received} bytes"))?;
        ensure!(count > 0, "the machine stops after {received} bytes");
        let mut rest = &buffer[..count];
        while !rest.is_empty() {
            let chunk = pattern.chunk(received);
            let length = chunk.len().min(rest.len());
            ensure!(
                rest[..length] == chunk[..length],
                "wrong bytes behind byte {received}"
            );
            received += length as u64;
            rest = &rest[length..];
        }
    }
    Ok(())
}

/// Sends `bytes` to the echo service and verifies the reply.
pub fn check_echo(lab: &Lab, address: IpAddr, bytes: &[u8]) -> anyhow::Result<()> {
    let mut stream = connect(lab, address, TestService::Echo.port())?;
    stream.write_all(bytes)?;
    let mut received = vec![0; bytes.len()];
    stream.read_exact(&mut received)?;
    ensure!(received == bytes, "the echo is not what was said");
    Ok(())
}
