//! GET requests to one server, over blocking sockets that are kept open.
//!
//! The kernel's `Fetch` needs a whole network stack, so this uses only its parsers and its TLS. A failure of the
//! connection has the verdict `Unavailable`.

use std::fmt::Display;
use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use rayos_backup::FILE_BYTES_MAX;
use rayos_base::failure::Failure;
use rayos_http::client::{Authority, response};
use rayos_http::{BodyFraming, Host, Url};
use rayos_tls::{Alpn, Config, Provider, Role, TlsBuffers, TlsError, TrustedRoots};

use crate::Result;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Ends a request whose server trickles bytes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const HEAD_BYTES_MAX: usize = 64 << 10;
const READ_BYTES: usize = 64 << 10;

pub(super) struct HttpClient {
    provider: Provider,
    tls: Config,
    idle: Mutex<Vec<Connection>>,
}

pub(super) struct Response {
    pub status: u16,
    pub body: Vec<u8>,
    keeps_alive: bool,
}

struct Connection {
    socket: TcpStream,
    tls: Option<rayos_tls::Connection>,
    /// Without TLS, the bytes pass through them unchanged.
    buffers: TlsBuffers,
    deadline: Instant,
}

pub(super) fn unix_secs() -> u64 {
    let since = SystemTime::UNIX_EPOCH.elapsed();
    since.map_or(0, |it| it.as_secs())
}

fn unavailable(error: impl Display) -> Failure {
    Failure::unavailable(format_args!("cannot reach the S3 server: {error}"))
}

fn tls_failure(error: TlsError) -> Failure {
    match error {
        TlsError::UnknownAuthority => unavailable(format_args!("{}; see --ca-file", error.text())),
        _ => unavailable(error.text()),
    }
}

impl HttpClient {
    pub(super) fn new(roots_pem: Option<&[u8]>) -> Result<Self> {
        let mut seed = [0; 32];
        File::open("/dev/urandom")?.read_exact(&mut seed)?;
        let provider = Provider::new(seed);
        provider.set_time(unix_secs());

        let mut roots = TrustedRoots::mozilla();
        if let Some(pem) = roots_pem {
            let added = roots.with_pem(pem);
            roots = added.map_err(|it| format!("--ca-file: {}", it.text()))?;
        }
        // A configuration is that of a node, so it needs an authority. Nobody else knows this one.
        File::open("/dev/urandom")?.read_exact(&mut seed)?;
        let authorities = [rayos_tls::Authority::new(&seed).map_err(TlsError::text)?];
        let names = ["rayos-recover".into()];
        let tls = Config::new(&provider, &authorities, &names, Vec::new(), None, roots);
        Ok(Self {
            tls: tls.map_err(TlsError::text)?,
            provider,
            idle: Mutex::default(),
        })
    }

    /// Each line of `headers` ends with CRLF.
    pub(super) fn get(&self, url: &Url, headers: &str) -> Result<Response> {
        let idle = self.idle().pop();
        let mut connection = idle.map_or_else(|| self.connect(url), Ok)?;
        let host = Authority(url);
        let request = format!("GET {} HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n", url.path);

        let response = connection.exchange(request.as_bytes());
        match &response {
            Ok(response) if response.keeps_alive => self.idle().push(connection),
            Ok(_) => {}
            // What has broken this connection has probably broken the others.
            Err(_) => self.idle().clear(),
        }
        response
    }

    fn idle(&self) -> MutexGuard<'_, Vec<Connection>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn connect(&self, url: &Url) -> Result<Connection> {
        let (name, addresses) = match &url.host {
            Host::Address(address) => (address.to_string(), vec![*address]),
            Host::Name(name) => (name.to_string(), resolve(&name.to_string())?),
        };
        let mut socket = Err(unavailable(format_args!("{name} has no address")));
        for address in addresses {
            let peer = SocketAddr::new(address, url.port);
            let connect = |_| TcpStream::connect_timeout(&peer, CONNECT_TIMEOUT);
            socket = socket.or_else(|failure| connect(failure).map_err(unavailable));
        }
        let socket = socket?;
        socket.set_read_timeout(Some(IDLE_TIMEOUT))?;
        socket.set_write_timeout(Some(IDLE_TIMEOUT))?;
        socket.set_nodelay(true)?;

        let mut tls = None;
        if url.is_https {
            self.provider.set_time(unix_secs());
            let role = Role::Client(name.into(), Alpn::Http1);
            let peer = socket.peer_addr().map_err(unavailable)?;
            tls = Some(self.tls.new_connection(&role, peer).map_err(tls_failure)?);
        }
        let mut connection = Connection {
            socket,
            tls,
            buffers: TlsBuffers::default(),
            deadline: Instant::now() + REQUEST_TIMEOUT,
        };
        connection.handshake()?;
        Ok(connection)
    }
}

/// In a static program, glibc's resolver would load the host's modules, which crash unless they have its version.
fn resolve(name: &str) -> Result<Vec<IpAddr>> {
    let output = Command::new("getent").args(["ahosts", "--", name]).output();
    let output = output.map_err(|error| format!("cannot run getent to look up {name}: {error}"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let words = text.lines().filter_map(|it| it.split_whitespace().next());
    let mut addresses = Vec::from_iter(words.filter_map(|it| it.parse().ok()));
    addresses.dedup();
    Ok(addresses)
}

impl Connection {
    fn handshake(&mut self) -> Result {
        self.decrypt()?;
        while self.tls.as_ref().is_some_and(|it| it.is_handshaking()) {
            self.receive_more()?;
        }
        Ok(())
    }

    fn exchange(&mut self, request: &[u8]) -> Result<Response> {
        self.deadline = Instant::now() + REQUEST_TIMEOUT;
        match &mut self.tls {
            Some(tls) => tls.send(request, &mut self.buffers).map_err(tls_failure)?,
            None => self.buffers.outgoing.extend(request),
        }
        self.flush()?;

        loop {
            let received = &mut self.buffers.plain;
            match response::parse(received) {
                Ok(Some(head)) => {
                    let mut response = Response {
                        status: head.status,
                        body: Vec::new(),
                        keeps_alive: head.keeps_alive,
                    };
                    let framing = head.end;
                    received.drain(..head.length);
                    response.body = self.receive_body(framing)?;
                    response.keeps_alive &= !self.buffers.is_ended && self.buffers.plain.is_empty();
                    return Ok(response);
                }
                Ok(None) if received.len() <= HEAD_BYTES_MAX => self.receive_more()?,
                _ => return Err("the S3 server does not speak HTTP".into()),
            }
        }
    }

    fn receive_body(&mut self, mut framing: BodyFraming) -> Result<Vec<u8>> {
        let mut body = Vec::new();
        while !framing.is_done() {
            let received = &mut self.buffers.plain;
            if received.is_empty() {
                if self.buffers.is_ended && matches!(framing, BodyFraming::Stream) {
                    break;
                }
                self.receive_more()?;
                continue;
            }

            let next = framing.next(received);
            let (skipped, length) = next.map_err(|_| "the S3 server sent an invalid chunk")?;
            body.extend_from_slice(&received[skipped..][..length]);
            received.drain(..skipped + length);
            if body.len() > FILE_BYTES_MAX {
                return Err("the S3 server sent more than any file of a backup has".into());
            }
        }
        Ok(body)
    }

    /// Waits for more bytes, or for the end of the connection. Fails if it has ended before.
    fn receive_more(&mut self) -> Result {
        if self.buffers.is_ended {
            return Err(unavailable("it closed the connection"));
        }
        let mut bytes = [0; READ_BYTES];
        let count = match self.socket.read(&mut bytes) {
            _ if Instant::now() > self.deadline => return Err(unavailable("timed out")),
            Ok(count) => count,
            // That happens when the program is stopped and continued.
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                return Err(unavailable("timed out"));
            }
            Err(error) => return Err(unavailable(error)),
        };
        self.buffers.is_ended = count == 0;
        self.buffers.incoming.extend_from_slice(&bytes[..count]);
        self.decrypt()
    }

    fn decrypt(&mut self) -> Result {
        match &mut self.tls {
            Some(tls) => tls.receive(&mut self.buffers).map_err(tls_failure)?,
            None => self.buffers.plain.append(&mut self.buffers.incoming),
        }
        self.flush()
    }

    fn flush(&mut self) -> Result {
        let bytes = std::mem::take(&mut self.buffers.outgoing);
        self.socket.write_all(&bytes).map_err(unavailable)
    }
}
