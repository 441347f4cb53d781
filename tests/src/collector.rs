//! An OpenTelemetry collector and a syslog server on this host.

use std::io::{BufReader, Write};
use std::iter::repeat;
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, TcpStream, UdpSocket};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use anyhow::{Context, ensure};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message;
use rustix::net::{self, AddressFamily, SocketType};
use xtask::serve_once::read_message;

/// This host's address on QEMU's user-mode network.
const HOST: &str = "10.0.2.2";

#[derive(Default)]
struct Received {
    requests: usize,
    spans: Vec<Span>,
    /// The reason why a request was invalid.
    error: Option<String>,
}

/// The way the collector handles a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Behaviour {
    /// Responds with this status and `Retry-After: 1`.
    Defer(&'static str),
    /// Accepts the spans after a delay.
    Delay,
    /// Reads the request, does not respond, and stops listening for a while.
    Crash,
    Accept,
}

/// How the collector handles its first four requests. It accepts all later requests.
const FAULTS: [Behaviour; 4] = [
    Behaviour::Crash,
    Behaviour::Defer("503 Service Unavailable"),
    Behaviour::Defer("429 Too Many Requests"),
    Behaviour::Delay,
];
/// The number of export attempts that `FAULTS` makes fail. More may fail while the collector is down.
pub const FAILED_EXPORTS_MIN: u64 = 3;
/// The collector's delay in responding. It is well below the kernel's 15 s timeout for resending spans.
const DELAY: Duration = Duration::from_millis(200);
const DOWNTIME: Duration = Duration::from_secs(2);

/// An OTLP/HTTP collector that simulates outages, overload and delays before it starts to work normally.
pub struct Collector {
    port: u16,
    received: Arc<Mutex<Received>>,
}

impl Collector {
    pub fn start() -> anyhow::Result<Collector> {
        // A bound socket that does not listen reserves the port while the collector is down.
        let reserved = net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
        net::sockopt::set_socket_reuseaddr(&reserved, true)?;
        net::bind(&reserved, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0))?;
        let port = SocketAddrV4::try_from(net::getsockname(&reserved)?)?.port();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;

        let received = Arc::<Mutex<Received>>::default();
        let shared = received.clone();
        // The thread ends with the test.
        thread::spawn(move || {
            let _reserved = reserved;
            let mut listener = Some(listener);
            for behaviour in FAULTS.into_iter().chain(repeat(Behaviour::Accept)) {
                let open = listener.take();
                let open = open.or_else(|| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok());
                let stream = open.as_ref().and_then(|open| open.accept().ok());
                let Some((stream, _)) = stream else {
                    shared.lock().unwrap().error = Some("cannot listen again".to_string());
                    return;
                };

                if behaviour == Behaviour::Crash {
                    drop(open);
                } else {
                    listener = open;
                }

                let result = handle_request(stream, behaviour);
                let mut received = shared.lock().unwrap();
                received.requests += 1;
                match result {
                    Ok(spans) => received.spans.extend(spans),
                    Err(error) => received.error = Some(format!("{error:#}")),
                }
            }
        });
        Ok(Collector { port, received })
    }

    /// Returns the kernel command-line setting that sends spans to this collector.
    pub fn kernel_setting(&self) -> String {
        format!("otlp=http://{HOST}:{}", self.port)
    }

    /// Whether all scripted faults have been injected.
    pub fn has_recovered(&self) -> bool {
        self.received.lock().unwrap().requests >= FAULTS.len()
    }

    /// All spans received so far; an error if any request was invalid.
    pub fn spans(&self) -> anyhow::Result<Vec<Span>> {
        let received = self.received.lock().unwrap();
        ensure!(received.error.is_none(), "{:?}", received.error);
        Ok(received.spans.clone())
    }
}

fn handle_request(stream: TcpStream, behaviour: Behaviour) -> anyhow::Result<Vec<Span>> {
    let (head, body) = read_message(BufReader::new(&stream))?;
    ensure!(head.starts_with("POST /v1/traces HTTP/1.1\r\n"), "{head}");
    ensure!(
        head.to_lowercase()
            .contains("content-type: application/x-protobuf\r\n")
    );

    let status = match behaviour {
        Behaviour::Defer(status) => format!("{status}\r\nRetry-After: 1"),
        Behaviour::Delay | Behaviour::Accept => "200 OK".to_string(),
        Behaviour::Crash => {
            drop(stream);
            thread::park_timeout(DOWNTIME);
            return Ok(Vec::new());
        }
    };
    if behaviour == Behaviour::Delay {
        thread::park_timeout(DELAY);
    }
    write!(
        &stream,
        "HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
    )?;

    let request = ExportTraceServiceRequest::decode(&*body)?;
    let [resource] = &request.resource_spans[..] else {
        anyhow::bail!("not one resource: {request:?}");
    };
    let named = resource.resource.as_ref().context("no resource")?;
    ensure!(named.attributes.iter().any(|it| it.key == "service.name"));

    let spans = resource.scope_spans.iter().flat_map(|it| it.spans.clone());
    let spans = spans.collect::<Vec<_>>();
    for span in &spans {
        let is_named = span.trace_id.len() == 16 && span.span_id.len() == 8;
        let is_timed =
            0 < span.start_time_unix_nano && span.start_time_unix_nano <= span.end_time_unix_nano;
        ensure!(is_named && is_timed && !span.name.is_empty(), "{span:?}");
    }

    Ok(match behaviour {
        Behaviour::Defer(_) => Vec::new(),
        _ => spans,
    })
}

/// A syslog server on UDP.
pub struct SyslogServer(UdpSocket);

/// The parts of a message (RFC 5424, 6).
#[derive(Debug)]
pub struct SyslogMessage {
    pub facility: u8,
    pub severity: u8,
    pub id: String,
    pub text: String,
}

impl SyslogServer {
    pub fn start() -> anyhow::Result<SyslogServer> {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        socket.set_read_timeout(Some(Duration::from_secs(60)))?;
        Ok(SyslogServer(socket))
    }

    /// Returns the kernel command-line setting that sends the log and the audit trail to this server.
    pub fn kernel_setting(&self) -> anyhow::Result<String> {
        let port = self.0.local_addr()?.port();
        Ok(format!("syslog={HOST}:{port},info,audit=info"))
    }

    pub fn next_message(&self) -> anyhow::Result<SyslogMessage> {
        let mut bytes = [0; 2048];
        let length = self.0.recv(&mut bytes).context("no message has come")?;
        let text = str::from_utf8(&bytes[..length])?;
        parse(text).with_context(|| format!("not a message of RFC 5424: {text:?}"))
    }
}

fn parse(text: &str) -> Option<SyslogMessage> {
    let (priority, rest) = text.strip_prefix('<')?.split_once(">1 ")?;
    let priority = priority.parse::<u8>().ok().filter(|it| *it < 192)?;
    let mut fields = rest.splitn(6, ' ');
    let time = fields.next()?;
    let is_time = time == "-" || (time.len() == 27 && time.ends_with('Z') && time.contains('T'));
    let [_host, _app, _process, id] = [(); 4].map(|()| fields.next());
    let (data, text) = fields
        .next()?
        .strip_prefix("[meta sequenceId=\"")?
        .split_once("\"] ")?;
    (is_time && data.parse::<u32>().is_ok()).then(|| SyslogMessage {
        facility: priority / 8,
        severity: priority % 8,
        id: id.unwrap_or_default().to_string(),
        text: text.to_string(),
    })
}
