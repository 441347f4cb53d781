//! Tests of the dashboard and the HTTP API over a forwarded port.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rayos_tests::collector::{Collector, FAILED_EXPORTS_MIN, SyslogServer};
use rayos_tests::form;
use rayos_tests::lab::guest::Guest;
use rayos_tests::panic_report::PanicReport;
use rayos_tests::{poll, report};
use serde_json::Value;
use xtask::deadline::Deadline;
use xtask::qemu::devices::Device;
use xtask::qemu::{Boot, QemuConfig, forward};
use xtask::serve_once::request_once;

const TOKEN: &str = "correct-horse-battery";
const WITHIN: Duration = Duration::from_secs(60);
const SLOW_CLIENTS: usize = 8;

/// A machine on QEMU's network, and the host port forwarded to its port 80.
struct HttpServer {
    guest: Guest,
    port: u16,
}

impl HttpServer {
    fn boot(setting: &str) -> anyhow::Result<HttpServer> {
        let device = Device::user_network();
        let config = QemuConfig::new(Boot::Pvh)
            .setting("api=open")
            .setting(setting)
            .with_device(device);
        let mut guest = Guest::boot_plain(&config)?;
        let machine = guest.session.machine().context("no machine")?;
        let forward = forward::open_free(machine, &config, 80)?;
        report::wait_for_lease(&mut guest.session)?;
        let port = forward.host_port;
        Ok(HttpServer { guest, port })
    }

    fn connect(&self) -> anyhow::Result<TcpStream> {
        let stream = TcpStream::connect(("127.0.0.1", self.port))?;
        stream.set_read_timeout(Some(WITHIN))?;
        Ok(stream)
    }

    /// Sends one request on a new connection.
    fn request(&self, line: &str, headers: &str, body: &str) -> anyhow::Result<HttpResponse> {
        let length = body.len();
        let text = format!(
            "{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}Content-Length: {length}\r\n\r\n{body}"
        );
        let response = String::from_utf8(request_once(self.port, &text, WITHIN)?)?;
        HttpResponse::parse(&response).with_context(|| format!("{line}: {response:?}"))
    }

    /// Reads the live metrics stream until `rows` rows have arrived.
    fn watch(&self, rows: usize) -> anyhow::Result<()> {
        let mut stream = self.connect()?;
        stream.write_all(b"GET /live HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
        let mut received = String::new();
        let mut chunk = [0; 4096];
        while received.matches("\n\ndata: [").count() < rows {
            let count = stream.read(&mut chunk)?;
            ensure!(count > 0, "the live view has ended: {received}");
            received += std::str::from_utf8(&chunk[..count])?;
        }
        ensure!(
            received.contains("[\"cpu_busy\",\"0\",\"spent\"]"),
            "{received}"
        );
        Ok(())
    }

    fn get(&self, path: &str) -> anyhow::Result<HttpResponse> {
        self.request(&format!("GET {path}"), "", "")
    }
}

struct HttpResponse {
    status: u16,
    head: String,
    body: String,
}

impl HttpResponse {
    fn parse(text: &str) -> anyhow::Result<HttpResponse> {
        let (head, body) = text.split_once("\r\n\r\n").context("no end of the head")?;
        let status = head.split(' ').nth(1).context("no status")?;
        Ok(HttpResponse {
            status: status.parse()?,
            head: head.to_string(),
            body: if head.contains("Transfer-Encoding: chunked") {
                decode_chunked(body)?
            } else {
                body.to_string()
            },
        })
    }
}

/// Decodes a chunked body.
fn decode_chunked(mut chunks: &str) -> anyhow::Result<String> {
    let mut body = String::new();
    loop {
        let (length, rest) = chunks.split_once("\r\n").context("no length of a chunk")?;
        let length = usize::from_str_radix(length, 16)?;
        let (data, rest) = rest.split_at_checked(length).context("half a chunk")?;
        body.push_str(data);
        chunks = rest.strip_prefix("\r\n").context("no end of a chunk")?;
        if length == 0 {
            return Ok(body);
        }
    }
}

/// Replaces every number in a JSON document with zero.
fn without_numbers(mut value: Value) -> Value {
    match &mut value {
        Value::Number(_) => return Value::from(0),
        Value::Array(items) => items
            .iter_mut()
            .for_each(|item| *item = without_numbers(item.take())),
        Value::Object(fields) => fields
            .values_mut()
            .for_each(|field| *field = without_numbers(field.take())),
        _ => {}
    }
    value
}

#[test]
fn the_page_is_served_and_a_report_is_the_same_as_in_the_shell() {
    let mut server = HttpServer::boot("").unwrap();
    let help = server.get("/api/v1").unwrap();
    assert_eq!(help.status, 200, "{}", help.body);

    let page = server.get("/").unwrap();
    assert_eq!(page.status, 200);
    assert!(page.body.starts_with("<!doctype html>") && page.body.ends_with("</html>\n"));
    for asset in ["/page.css", "/main.js", "/favicon.ico"] {
        assert!(page.body.contains(asset), "the page does not use {asset}");
        assert_eq!(server.get(asset).unwrap().status, 200, "{asset}");
    }

    server.watch(3).unwrap();
    for (command, path) in [
        ("help all", ""),
        ("version", "/version"),
        ("net routes", "/net/routes"),
        ("dhcp leases", "/dhcp/leases"),
        ("device list", "/device/list"),
        ("limits", "/limits"),
        ("echo a;b", "/echo/a%3Bb"),
    ] {
        let typed = command.replace("a;b", "'a;b'");
        let (_, shell) = server.guest.try_run(&typed).unwrap();
        let response = server.get(&format!("/api/v1{path}")).unwrap();
        let both = [shell.as_str(), &response.body].map(|text| report::parse_line(text).unwrap());
        let [shell, web] = both.map(without_numbers);
        assert_eq!(shell["report"], web["report"], "{command}");
        assert_eq!(web["ok"], true, "{command}");
    }

    server.guest.check_health().unwrap();
}

#[test]
fn requests_are_authorised_and_the_token_never_leaks() {
    let mut server = HttpServer::boot(&format!("token={TOKEN} debug=1 panic=halt")).unwrap();
    let good = format!("Authorization: Bearer {TOKEN}\r\n");
    let wrong = "Authorization: Bearer wrong-horse\r\n";
    let rule = "/firewall/add/deny/tcp/from/any/to/any/port/23";

    for (method, path, headers, status) in [
        ("GET", "/uptime", "", 200),
        ("HEAD", "/uptime", "", 200),
        ("OPTIONS", "/uptime", "", 204),
        ("POST", "/uptime", "", 401),
        ("POST", "/uptime", &good, 200),
        ("GET", rule, &good, 405),
        ("POST", rule, "", 401),
        ("POST", rule, &good, 200),
        ("POST", "/firewall/remove/99", &good, 409),
        ("DELETE", "/uptime", &good, 405),
        ("GET", "/audit/tail", "", 401),
        ("GET", "/audit/tail", &good, 200),
        ("GET", "/tpm/pcrs", "", 401),
        ("GET", "/tpm/pcrs", &good, 200),
        // The API refuses scripts: they produce many reports, but a request has only one response.
        ("POST", "/run/start.txt", "", 401),
        ("POST", "/run/start.txt", &good, 400),
        ("GET", "/nothing", "", 404),
        ("GET", "/uptime?a=b", "", 400),
        ("GET", "/uptime", "Origin: http://example.com\r\n", 403),
        ("GET", "/uptime", wrong, 401),
        ("POST", "/uptime", wrong, 401),
        ("POST", "/uptime", wrong, 401),
        ("POST", "/uptime", wrong, 401),
        ("POST", "/uptime", wrong, 401),
        ("POST", "/uptime", wrong, 429),
        // Wrong tokens from the same address must not lock out a client with a valid token.
        ("POST", "/uptime", &good, 200),
        ("GET", "/uptime", "", 200),
    ] {
        let line = format!("{method} /api/v1{path}");
        let response = server.request(&line, headers, "").unwrap();
        let output = format!("{line} {headers:?}: {} {}", response.head, response.body);
        assert_eq!(response.status, status, "{output}");
        assert_eq!(
            response.status == 429,
            response.head.contains("Retry-After: ")
        );
        assert!(
            !output.contains(TOKEN) || headers.contains(TOKEN),
            "{output}"
        );
        assert!(!response.head.contains(TOKEN) && !response.body.contains(TOKEN));
    }

    let (_, listed) = server.guest.try_run("firewall list").unwrap();
    assert!(listed.contains("port 23"), "{listed}");

    for command in [
        "status all",
        "log",
        "history",
        "api requests",
        "api status",
        "device audit",
        "version",
    ] {
        let (_, output) = server.guest.try_run(command).unwrap();
        assert!(!output.contains(TOKEN), "{command}: {output}");
    }

    // The command responds before the kernel panics.
    server.guest.run("debug panic").unwrap();
    let report = PanicReport::wait(&mut server.guest.session, WITHIN).unwrap();
    assert!(!report.text().contains(TOKEN), "{}", report.text());
    let log = std::fs::read_to_string(server.guest.session.serial_log_path()).unwrap();
    assert!(!log.contains(TOKEN), "{log}");
}

#[test]
fn without_a_token_the_api_is_read_only_and_exporters_work() {
    let collector = Collector::start().unwrap();
    let syslog = SyslogServer::start().unwrap();
    let settings = [collector.kernel_setting(), syslog.kernel_setting().unwrap()].join(" ");
    let mut server = HttpServer::boot(&settings).unwrap();
    prometheus_reads(&server).unwrap();
    a_collector_gets_whole_traces(&mut server, &collector).unwrap();
    a_syslog_server_gets_the_log(&syslog).unwrap();
    pprof_gets_bytes(&mut server).unwrap();
    let headers = format!("Authorization: Bearer {TOKEN}\r\n");
    let response = server.request("POST /api/v1/uptime", &headers, "").unwrap();
    assert_eq!(response.status, 403, "{}", response.body);
    assert!(response.body.contains("token="), "{}", response.body);
    // The audit trail is not readable either.
    let response = server
        .request("GET /api/v1/audit/tail", &headers, "")
        .unwrap();
    assert_eq!(response.status, 403, "{}", response.body);
}

/// Checks both formats of `/metrics`.
fn prometheus_reads(server: &HttpServer) -> anyhow::Result<()> {
    let open = server.get("/metrics")?;
    ensure!(open.status == 200 && open.head.contains("application/openmetrics-text"));
    ensure!(open.body.ends_with("\n# EOF\n"), "{}", open.body);
    let plain = server.request("GET /metrics", "Accept: text/plain\r\n", "")?;
    ensure!(plain.status == 200 && plain.head.contains("text/plain"));
    Ok(())
}

/// Checks that a request's spans join the client's trace and that no parent span is missing.
fn a_collector_gets_whole_traces(
    server: &mut HttpServer,
    collector: &Collector,
) -> anyhow::Result<()> {
    const TRACE: u128 = 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736;
    const CLIENT: u64 = 0x00f0_67aa_0ba9_02b7;
    let header = format!("traceparent: 00-{TRACE:032x}-{CLIENT:016x}-01\r\n");
    let response = server.request("GET /api/v1/uptime", &header, "")?;
    ensure!(response.status == 200, "{}", response.body);
    a_collector_misses_nothing(server, collector)?;
    let mut spans = collector.spans()?;
    spans.retain(|span| span.trace_id == TRACE.to_be_bytes());
    ensure!(!spans.is_empty(), "the client's trace is missing");
    for span in &spans {
        let parent = &span.parent_span_id;
        let is_known =
            *parent == CLIENT.to_be_bytes() || spans.iter().any(|other| other.span_id == *parent);
        ensure!(is_known, "a span without its parent: {span:?}");
    }
    Ok(())
}

/// Checks that no span is lost while the collector is busy, slow or down.
fn a_collector_misses_nothing(
    server: &mut HttpServer,
    collector: &Collector,
) -> anyhow::Result<()> {
    server.guest.run("trace sampling 100")?;
    poll::until("a collector that has recovered", WITHIN, || {
        // The kernel sends a full batch at once, and a smaller one only after 5 s.
        for _ in 0..4 {
            server.get("/api/v1/uptime")?;
        }
        Ok(collector.has_recovered().then_some(()))
    })?;

    server.guest.run("trace sampling 0")?;
    poll::until("all spans at the collector", WITHIN, || {
        let report = server.guest.run("trace export")?;
        let counted = report.fields("export")?;
        let count = |name: &str| counted[name].as_u64().context("not counted");
        ensure!(
            count("dropped")? == 0 && count("refused")? == 0,
            "{counted:?}"
        );

        let spans = collector.spans()?;
        let ids = spans
            .iter()
            .map(|span| &span.span_id)
            .collect::<BTreeSet<_>>();
        ensure!(ids.len() == spans.len(), "a span came twice");

        let status = server.guest.run("trace status")?;
        let ended = status.fields("tracing")?["spans_ended"].as_u64();
        let is_all = count("delivered")? == spans.len() as u64 && ended == Some(spans.len() as u64);
        Ok((is_all && count("retried")? >= FAILED_EXPORTS_MIN).then_some(()))
    })
}

/// Checks that boot messages arrive, although they were logged before the network was up.
fn a_syslog_server_gets_the_log(syslog: &SyslogServer) -> anyhow::Result<()> {
    const AUDIT: u8 = 13;
    let mut has_boot = false;
    let mut has_audit = false;
    while !has_boot || !has_audit {
        let message = syslog.next_message()?;
        has_boot |= message.facility == 0 && message.id == "boot" && message.severity == 6;
        has_audit |= message.facility == AUDIT && message.text.starts_with("kernel boot ");
    }
    Ok(())
}

/// Checks that pprof gets binary data. Its profiles are gzip files, whereas the shell writes only text.
fn pprof_gets_bytes(server: &mut HttpServer) -> anyhow::Result<()> {
    server.guest.run("profile start --rate 1000")?;
    server.guest.run("selftest jobs --seconds 1")?;
    server.guest.run("profile stop")?;
    let request =
        "GET /debug/pprof/profile HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    let response = request_once(server.port, request, WITHIN)?;
    ensure!(response.starts_with(b"HTTP/1.1 200 "), "{response:?}");
    ensure!(
        response.windows(4).any(|it| it == [0x1f, 0x8b, 8, 0]),
        "{response:?}"
    );
    Ok(())
}

#[test]
fn slow_clients_are_cut_off_while_others_are_served_and_nothing_leaks() {
    let mut server = HttpServer::boot("").unwrap();
    let before = server.guest.limit_usage().unwrap();

    let began = Instant::now();
    let mut slow: Vec<TcpStream> = Vec::new();
    for _ in 0..SLOW_CLIENTS {
        let mut stream = server.connect().unwrap();
        stream
            .write_all(b"GET / HTTP/1.1\r\nHost: localhost\r\nX-Slow: ")
            .unwrap();
        stream.set_nonblocking(true).unwrap();
        slow.push(stream);
    }

    let count = form::short_or_long(50, 1000);
    for _ in 0..count {
        assert_eq!(server.get("/").unwrap().status, 200);
    }
    pipelines(&server).unwrap();

    let mut cut = 0;
    poll::until("the slow ones cut off", WITHIN, || {
        let mut rest = Vec::new();
        for mut stream in slow.drain(..) {
            match read_or_drip(&mut stream)? {
                None => rest.push(stream),
                Some(text) => {
                    ensure!(text.starts_with("HTTP/1.1 408 "), "{text:?}");
                    cut += 1;
                }
            }
        }
        slow = rest;
        ensure!(server.get("/api/v1/uptime")?.status == 200);
        Ok(slow.is_empty().then_some(()))
    })
    .unwrap();
    assert_eq!(cut, SLOW_CLIENTS);
    assert!(
        began.elapsed() >= Duration::from_secs(9),
        "cut off too early"
    );

    // Records of closed connections are retained for a minute by design; everything else must be released.
    poll::until("the pools as they were", WITHIN, || {
        let now = server.guest.limit_usage()?;
        let held = now.iter().find(|(name, used)| {
            let was = before.iter().find(|(known, _)| known == name);
            is_released(name) && was.is_some_and(|(_, was)| used > was)
        });
        Ok(held.is_none().then_some(()))
    })
    .unwrap();
    server.guest.check_health().unwrap();
}

fn is_released(name: &str) -> bool {
    [
        "TCP_CONNECTIONS_MAX",
        "TCP_HALF_OPEN_MAX",
        "TCP_CHUNKS_MAX",
        "HTTP_CONNECTIONS_MAX",
        "API_WORKERS_MAX",
    ]
    .contains(&name)
}

/// Returns the received data. If there is none, sends one more byte and returns `None`.
fn read_or_drip(stream: &mut TcpStream) -> anyhow::Result<Option<String>> {
    let mut bytes = [0; 1024];
    match stream.read(&mut bytes) {
        Ok(count) => Ok(Some(String::from_utf8_lossy(&bytes[..count]).into_owned())),
        Err(error) if error.kind() == ErrorKind::WouldBlock => {
            stream.write_all(b"x")?;
            Ok(None)
        }
        Err(error) => Err(error.into()),
    }
}

/// Checks that pipelined requests are answered in order.
fn pipelines(server: &HttpServer) -> anyhow::Result<()> {
    let words: Vec<String> = (0..20).map(|number| format!("word-{number}.")).collect();
    let mut text = String::new();
    for word in &words {
        text += &format!("GET /api/v1/echo/{word} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    }
    text += "GET /favicon.ico HTTP/1.0\r\n\r\n";
    let responses = String::from_utf8(request_once(server.port, &text, WITHIN)?)?;
    let mut rest = responses.as_str();
    for word in &words {
        let (_, after) = rest
            .split_once(&format!("[\"{word}\"]"))
            .with_context(|| format!("{word} is missing or out of order in {responses}"))?;
        rest = after;
    }
    ensure!(rest.contains("<svg "), "{rest}");
    Ok(())
}

mod interop {
    use std::process::Command;

    use xtask::process;
    use xtask::workspace::TempDir;

    use super::*;

    #[test]
    fn promtool_accepts_the_metrics() -> anyhow::Result<()> {
        // Enable the exporters so that their metrics are checked too.
        let server = HttpServer::boot("otlp=http://10.0.2.2:9 syslog=10.0.2.2:9")?;
        let plain = server.request("GET /metrics", "Accept: text/plain\r\n", "")?;
        let scratch = TempDir::new()?;
        std::fs::write(scratch.path().join("metrics"), &plain.body)?;
        let mut promtool = Command::new("sh");
        promtool.args(["-c", "promtool check metrics <metrics"]);
        let output = process::output(
            promtool.current_dir(scratch.path()),
            Deadline::after(WITHIN),
        )?;
        let text = output.stdout + &output.stderr;
        ensure!(
            plain.status == 200 && output.success && text.is_empty(),
            "{text}"
        );
        Ok(())
    }
}
