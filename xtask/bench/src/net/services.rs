//! The services of the Linux guest: echo, discard and chargen.
//!
//! This file uses only the standard library, because `rustc` compiles it on its own for the guest.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

/// The port of the echo service (RFC 862). Discard is defined in RFC 863, and chargen in RFC 864.
pub const ECHO_PORT: u16 = 7;
pub const DISCARD_PORT: u16 = 9;
pub const CHARGEN_PORT: u16 = 19;
/// The port of a service that replies with the number of discarded datagrams, in decimal.
pub const DISCARD_COUNT_PORT: u16 = 1009;

/// The payload size of a UDP chargen reply.
pub const CHARGEN_DATAGRAM_BYTES: usize = 512;

const BUFFER_BYTES: usize = 64 * 1024;

type StreamService = fn(TcpStream) -> io::Result<()>;
type DatagramService = fn(&UdpSocket) -> io::Result<()>;

static DISCARDED_DATAGRAMS: AtomicU64 = AtomicU64::new(0);

/// Starts each service in its own thread and returns once all ports are open.
#[allow(dead_code, reason = "only the guest's program serves")]
pub fn serve() -> io::Result<()> {
    let tcp: [(u16, StreamService); 4] = [
        (ECHO_PORT, echo),
        (DISCARD_PORT, discard),
        (CHARGEN_PORT, generate),
        (DISCARD_COUNT_PORT, send_count),
    ];
    for (port, service) in tcp {
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))?;
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                // A disconnect ends only this client's thread.
                thread::spawn(move || service(stream));
            }
        });
    }

    let udp: [(u16, DatagramService); 3] = [
        (ECHO_PORT, echo_datagram),
        (DISCARD_PORT, discard_datagram),
        (CHARGEN_PORT, generate_datagram),
    ];
    for (port, service) in udp {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port))?;
        thread::spawn(move || {
            loop {
                // Ignore errors. The client treats a missing reply as a lost datagram.
                let _ = service(&socket);
            }
        });
    }
    Ok(())
}

fn echo(mut stream: TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let count = stream.read(&mut buffer)?;
        if count == 0 {
            return stream.shutdown(Shutdown::Write);
        }
        stream.write_all(&buffer[..count])?;
    }
}

fn discard(mut stream: TcpStream) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    while stream.read(&mut buffer)? > 0 {}
    Ok(())
}

fn generate(mut stream: TcpStream) -> io::Result<()> {
    let buffer = vec![b'r'; BUFFER_BYTES];
    loop {
        stream.write_all(&buffer)?;
    }
}

fn send_count(mut stream: TcpStream) -> io::Result<()> {
    let count = DISCARDED_DATAGRAMS.load(Ordering::Relaxed);
    stream.write_all(count.to_string().as_bytes())
}

fn echo_datagram(socket: &UdpSocket) -> io::Result<()> {
    let mut buffer = [0; 2048];
    let (count, from) = socket.recv_from(&mut buffer)?;
    socket.send_to(&buffer[..count], from).map(|_| ())
}

fn discard_datagram(socket: &UdpSocket) -> io::Result<()> {
    socket.recv_from(&mut [0; 2048])?;
    DISCARDED_DATAGRAMS.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

fn generate_datagram(socket: &UdpSocket) -> io::Result<()> {
    let (_, from) = socket.recv_from(&mut [0; 2048])?;
    socket
        .send_to(&[b'r'; CHARGEN_DATAGRAM_BYTES], from)
        .map(|_| ())
}
