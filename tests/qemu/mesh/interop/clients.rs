//! Tests the mesh as a proxy for nginx, Node.js and Python servers.
//!
//! Third-party clients connect over HTTP/1.1, HTTP/2, gRPC and WebSocket.

use std::fs;
use std::net::TcpStream;
use std::time::Duration;

use anyhow::ensure;
use rayos_tests::browser::{self, Browser};
use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::server::Server;
use rayos_tests::lab::{GUEST, HOST, Lab, shell};
use rayos_tests::{form, poll};
use xtask::public_suite;

const PROGRAMS: &str = "clients/mesh";
/// The interpreter that has the distribution's packages.
const PYTHON: &str = "/usr/bin/python3";
const WITHIN: Duration = Duration::from_secs(60);
/// The size of the large file. It exceeds every flow control window on the path.
const FILE_BYTES: u32 = 600_000;
const TOKEN: &str = "correct(horse)";
const HTTP2: &str = "--http2-prior-knowledge";
/// Service name, server port and options.
const SERVICES: [(&str, u16, &str); 7] = [
    ("nginx", 9001, ""),
    ("nginx2", 9002, "--protocol http2 --check / --expect HTTP/2"),
    ("node", 9003, ""),
    ("node2", 9004, "--protocol http2"),
    ("python", 9005, ""),
    ("grpc", 9006, "--protocol http2"),
    ("socket", 9007, ""),
];

#[test]
fn stock_clients_reach_stock_servers_in_every_protocol() -> anyhow::Result<()> {
    let lab = Lab::new()?;
    // When its socket is full, curl 7.88 may send a part of an HTTP/2 upload twice.
    let send_buffers = "4096 4194304 4194304";
    lab.in_namespace(|| Ok(fs::write("/proc/sys/net/ipv4/tcp_wmem", send_buffers)?))?;
    let _servers = start_servers(&lab)?;
    let mut guest = start_node(&lab)?;

    for version in ["--http1.1", HTTP2] {
        check_responses(&lab, version)?;
    }
    lab.run(
        PYTHON,
        &[&format!("{PROGRAMS}/client.py"), &format!("{GUEST}:8000")],
    )?;
    for service in ["nginx", "nginx2"] {
        check_load(&lab, service)?;
    }
    super::tls::check(&lab, &mut guest)?;

    let report = guest.run("mesh http2")?;
    for counter in [
        "malformed_messages",
        "protocol_errors",
        "reset_floods",
        "control_floods",
        "out_of_memory",
    ] {
        ensure!(report.number("http2", counter)? == 0, "{counter} is not 0");
    }

    check_browser(&lab)?;
    check_nothing_is_left(&mut guest)
}

fn check_nothing_is_left(guest: &mut Guest) -> anyhow::Result<()> {
    // Health checks would keep a connection open.
    guest.run("mesh set nginx2")?;
    poll::until("all memory of HTTP/2 to be free", WITHIN, || {
        let unused = ("HTTP2_MEMORY_BYTES_MAX".to_string(), 0);
        Ok(guest.limit_usage()?.contains(&unused).then_some(()))
    })?;
    guest.check_health()
}

fn start_servers(lab: &Lab) -> anyhow::Result<[Server; 3]> {
    let files = lab.scratch_dir().path().display().to_string();
    fs::write(format!("{files}/large"), large_text())?;
    let configuration = format!("{files}/nginx.conf");
    fs::copy(format!("{PROGRAMS}/nginx.conf"), &configuration)?;
    Ok([
        Server::start(lab, "nginx", "nginx", ["-p", &files, "-c", &configuration])?,
        Server::start(lab, "node", "node", [format!("{PROGRAMS}/server.mjs")])?,
        Server::start(
            lab,
            "python",
            PYTHON,
            [format!("{PROGRAMS}/server.py"), files],
        )?,
    ])
}

/// Text in which every line is unique.
fn large_text() -> String {
    (0..FILE_BYTES / 8)
        .map(|line| format!("{line:07}\n"))
        .collect()
}

fn start_node(lab: &Lab) -> anyhow::Result<Guest> {
    let config = lab.machine().setting(&format!("token={TOKEN}"));
    let mut guest = Guest::boot_with_disk(lab, config.memory_mib(256), 64)?;
    for (name, port, options) in SERVICES {
        poll::until(&format!("the server of {name}"), WITHIN, || {
            lab.in_namespace(|| Ok(TcpStream::connect((HOST, port)).ok()))
        })?;
        guest.run(&format!("mesh set {name} {options}"))?;
        guest.run(&format!("mesh register {name} {HOST}:{port}"))?;
    }
    for (service, path) in [("grpc", "/Echo"), ("socket", "/socket"), ("node", "/")] {
        guest.run(&format!(
            "mesh routes add {service} --host {GUEST} --path {path} --to {service}"
        ))?;
    }
    Ok(guest)
}

fn check_responses(lab: &Lab, version: &str) -> anyhow::Result<()> {
    let curl = |service: &str, path: &str, options: &[&str]| {
        let host = format!("Host: {service}");
        let url = format!("http://{GUEST}:8000{path}");
        let common = ["-sS", "--noproxy", "*", version, "-H", &host, &url];
        lab.run("curl", &[&common, options].concat())
    };

    for (service, expected) in [
        ("nginx", "nginx HTTP/1.1"),
        ("nginx2", "nginx HTTP/2.0"),
        ("node", "node HTTP/1.1"),
        ("node2", "node HTTP/2.0"),
    ] {
        assert_eq!(curl(service, "/", &[])?, expected, "{version}");
    }

    let large = large_text();
    for service in ["nginx", "nginx2", "python"] {
        ensure!(
            curl(service, "/large", &[])? == large,
            "{service} {version}"
        );
        let head = curl(service, "/large", &["--head"])?.to_lowercase();
        ensure!(
            head.contains(&format!("content-length: {FILE_BYTES}")),
            "{head}"
        );
    }

    let upload = format!("@{}/large", lab.scratch_dir().path().display());
    let heads = format!("{}/heads", lab.scratch_dir().path().display());
    for service in ["node", "node2"] {
        for header in ["Expect: 100-continue", "Transfer-Encoding: chunked"] {
            let options = ["--data-binary", &upload, "-H", header, "-D", &heads];
            ensure!(
                curl(service, "/echo", &options)? == large,
                "{service} {version} {header}"
            );
            let heads = fs::read_to_string(&heads)?;
            ensure!(heads.contains("x-echo: complete"), "no trailer in {heads}");
        }

        let half = curl(service, "/broken", &["--fail"]);
        ensure!(
            half.is_err(),
            "half an answer of {service} looks whole: {version}"
        );
    }

    ensure!(curl("nobody", "/", &[])?.starts_with("no route"));
    Ok(())
}

fn check_load(lab: &Lab, service: &str) -> anyhow::Result<()> {
    let scale = if form::is_long_run() { 20 } else { 1 };
    let url = format!("http://{GUEST}:8000/");
    let wrk = format!("wrk -t1 -c16 -d{scale} --timeout 120 -H 'Host: {service}' {url}");
    let output = shell(lab, &wrk)?;
    println!("wrk to {service}: {output}");
    ensure!(!output.contains("Non-2xx") && !output.contains("Socket errors"));
    let authority = format!("-H:authority: {service}");
    let small_count = form::short_or_long(500, 2000);
    // The large files compete for a connection window of 64 KiB.
    for (path, count, options) in [
        ("", small_count, ["-c4", "-m16"]),
        ("large", 16, ["-W16", "-m16"]),
    ] {
        let count = (count * scale).to_string();
        let url = format!("{url}{path}");
        let output = lab.run(
            "h2load",
            &["-n", &count, options[0], options[1], &authority, &url],
        )?;
        println!("h2load to {service}: {output}");
        ensure!(output.contains(&format!(" {count} succeeded, 0 failed")));
    }
    Ok(())
}

/// Checks that a browser can open WebSockets through the mesh and to the node's own terminal.
fn check_browser(lab: &Lab) -> anyhow::Result<()> {
    // npm has no network in the lab.
    browser::install()?;
    lab.in_namespace(|| {
        let mut browser = Browser::open_at(&format!("http://{GUEST}"))?;
        assert_eq!(
            browser.run(&format!("echo http://{GUEST}:8000/"))?,
            "node HTTP/1.1"
        );
        assert_eq!(browser.run(&format!("terminal {TOKEN}"))?, "2");
        Ok(())
    })
}

#[test]
#[ignore = "it downloads the suite"]
fn the_mesh_passes_h2spec() -> anyhow::Result<()> {
    let h2spec = public_suite::H2SPEC.fetch()?.join("h2spec");
    let lab = Lab::new()?;
    let _servers = start_servers(&lab)?;
    let mut guest = start_node(&lab)?;
    let output = lab.try_run(
        &h2spec.to_string_lossy(),
        &["-h", &GUEST.to_string(), "-p", "8000", "--strict"],
    )?;
    println!("{}", output.stdout);
    // The port also serves HTTP/1.1, so an invalid preface gets a 400 response before the connection closes.
    let is_known = output
        .stdout
        .contains("× 2: Sends invalid connection preface");
    ensure!(
        is_known && output.stdout.contains(" 0 skipped, 1 failed"),
        "h2spec fails: {}",
        output.stderr
    );
    check_nothing_is_left(&mut guest)
}
