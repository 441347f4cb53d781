//! The network loads that every guest is measured with.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use xtask::deadline::Deadline;
use xtask::namespace::Namespace;
use xtask::process;

use super::guest::{GUEST, TapGuest};
use super::services;
use crate::runs::Report;
use crate::statistics::Samples;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const BUFFER_BYTES: usize = 256 * 1024;

pub const TRANSFER_BYTES: usize = 48 << 20;
pub const ROUND_TRIPS: usize = 2000;
/// The number of round trips before measuring starts. They resolve neighbours and warm the caches.
pub const WARM_UP_TRIPS: usize = 100;

/// The datagram size. It is small, so as to measure the cost per packet rather than per byte.
const DATAGRAM_BYTES: usize = 64;
const FLOOD_FOR: Duration = Duration::from_secs(2);
/// The number of requests kept in flight.
const WINDOW: usize = 64;
const LOST_AFTER: Duration = Duration::from_millis(200);

pub const HTTP_CONNECTIONS: usize = 16;
pub const HTTP_SECONDS: u64 = 3;
const HANDSHAKES_AT_ONCE: u32 = 64;

fn connect(address: Ipv4Addr, port: u16) -> anyhow::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&(address, port).into(), CONNECT_TIMEOUT)
        .with_context(|| format!("{address} port {port}"))?;
    stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
    stream.set_write_timeout(Some(IDLE_TIMEOUT))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Throughput to the guest in bytes per second, timed until the guest has read all data.
pub fn measure_upload(address: Ipv4Addr) -> anyhow::Result<f64> {
    let mut stream = connect(address, services::DISCARD_PORT)?;
    let buffer = vec![b'h'; BUFFER_BYTES];
    let started = Instant::now();
    for _ in 0..TRANSFER_BYTES / BUFFER_BYTES {
        stream.write_all(&buffer)?;
    }
    stream.shutdown(Shutdown::Write)?;
    // The guest closes when it has read to the end.
    ensure!(
        stream.read(&mut [0])? == 0,
        "the discard service answers with bytes"
    );
    Ok(TRANSFER_BYTES as f64 / started.elapsed().as_secs_f64())
}

/// Measures the throughput from the guest, in bytes per second.
pub fn measure_download(address: Ipv4Addr) -> anyhow::Result<f64> {
    let mut stream = connect(address, services::CHARGEN_PORT)?;
    let mut buffer = vec![0; BUFFER_BYTES];
    let started = Instant::now();
    let mut received = 0;
    while received < TRANSFER_BYTES {
        let count = stream.read(&mut buffer)?;
        ensure!(count > 0, "the guest stops after {received} bytes");
        received += count;
    }
    Ok(received as f64 / started.elapsed().as_secs_f64())
}

/// Measures the round-trip times of single bytes over one connection.
pub fn round_trip_times(address: Ipv4Addr) -> anyhow::Result<Vec<f64>> {
    let mut stream = connect(address, services::ECHO_PORT)?;
    let mut times = Vec::with_capacity(ROUND_TRIPS);
    for index in 0..WARM_UP_TRIPS + ROUND_TRIPS {
        let started = Instant::now();
        stream.write_all(b"x")?;
        stream.read_exact(&mut [0])?;
        if index >= WARM_UP_TRIPS {
            times.push(started.elapsed().as_secs_f64());
        }
    }
    Ok(times)
}

/// The given percentile of the round-trip time.
pub fn latency(address: Ipv4Addr, percent: u32) -> anyhow::Result<f64> {
    let times = Samples::new(round_trip_times(address)?).context("no round trip was made")?;
    Ok(times.quantile(percent, 100))
}

/// Floods the guest with UDP, and returns the number of datagrams per second that reach its application.
pub fn udp_flood_rate(
    guest: &mut TapGuest,
    count: fn(&mut TapGuest) -> anyhow::Result<u64>,
) -> anyhow::Result<f64> {
    let before = count(guest)?;
    let (sent, elapsed) = guest.in_namespace(|| send_flood(GUEST))?;
    let arrived = count(guest)?.saturating_sub(before);
    // Allow a 1 % excess: the baseline guest counts all frames, including the host's background traffic.
    ensure!(
        arrived <= sent + sent / 100,
        "{arrived} of {sent} datagrams arrived, which cannot be"
    );
    Ok(arrived as f64 / elapsed.as_secs_f64())
}

/// Sends as many datagrams as this host can. Returns their number and the time taken.
fn send_flood(address: Ipv4Addr) -> anyhow::Result<(u64, Duration)> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect((address, services::DISCARD_PORT))?;
    let started = Instant::now();
    let mut sent = 0_u64;
    while started.elapsed() < FLOOD_FOR {
        // Datagrams rejected by a full host queue do not count as sent.
        sent += u64::from(socket.send(&[b'h'; DATAGRAM_BYTES]).is_ok());
    }
    Ok((sent, started.elapsed()))
}

/// Queries the number of datagrams that the Linux guest has discarded.
pub fn query_discard_count(address: Ipv4Addr) -> anyhow::Result<u64> {
    let mut text = String::new();
    connect(address, services::DISCARD_COUNT_PORT)?.read_to_string(&mut text)?;
    Ok(text.parse()?)
}

/// UDP responses per second, with several requests in flight.
pub fn udp_request_rate(address: Ipv4Addr, port: u16) -> anyhow::Result<f64> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect((address, port))?;
    socket.set_read_timeout(Some(LOST_AFTER))?;

    let request = [b'h'; DATAGRAM_BYTES];
    let mut buffer = [0; 2048];
    let started = Instant::now();
    let mut answers = 0_u64;
    let mut lost_in_a_row = 0;
    for _ in 0..WINDOW {
        socket.send(&request)?;
    }

    while started.elapsed() < FLOOD_FOR {
        if socket.recv(&mut buffer).is_ok() {
            answers += 1;
            lost_in_a_row = 0;
            socket.send(&request)?;
            continue;
        }

        // All requests in flight were lost; refill the window.
        lost_in_a_row += 1;
        if lost_in_a_row > 5 {
            bail!("the guest does not answer datagrams to port {port}");
        }
        for _ in 0..WINDOW {
            socket.send(&request)?;
        }
    }

    ensure!(
        answers > 0,
        "the guest does not answer datagrams to port {port}"
    );
    Ok(answers as f64 / started.elapsed().as_secs_f64())
}

/// Requests per second over keep-alive connections.
pub fn http_request_rate(namespace: &Namespace, address: Ipv4Addr) -> anyhow::Result<f64> {
    Ok(measure_http(namespace, address, 80)?.per_second)
}

/// Runs `wrk` with keep-alive connections.
pub fn measure_http(namespace: &Namespace, address: Ipv4Addr, port: u16) -> anyhow::Result<Report> {
    measure_url(namespace, &format!("http://{address}:{port}/"))
}

pub fn measure_url(namespace: &Namespace, url: &str) -> anyhow::Result<Report> {
    let mut wrk = namespace.command("wrk")?;
    wrk.args(["--latency", "-t1", &format!("-c{HTTP_CONNECTIONS}")])
        .arg(format!("-d{HTTP_SECONDS}s"))
        .arg(url);
    let output = process::output(
        &mut wrk,
        Deadline::after(Duration::from_secs(HTTP_SECONDS) + IDLE_TIMEOUT),
    )?;
    if let Some(wrong) = value_after(&output.stdout, "Non-2xx or 3xx responses:") {
        bail!("{wrong} of the guest's answers are errors");
    }
    report(&output.stdout).with_context(|| {
        format!(
            "wrk measured nothing: {}{}",
            output.stdout.trim(),
            output.stderr.trim()
        )
    })
}

/// Measures only the request rate, with a new connection and a full handshake for each request.
pub fn measure_handshakes(namespace: &Namespace, url: &str) -> anyhow::Result<Report> {
    let began = Instant::now();
    let mut done = 0;
    let count = HANDSHAKES_AT_ONCE.to_string();
    // Reconnecting clients would resume their TLS sessions, so each round uses new clients.
    while began.elapsed().as_secs() < HTTP_SECONDS {
        let mut h2load = namespace.command("h2load")?;
        h2load.args(["--h1", "-c", &count, "-n", &count, url]);
        let output = process::output(&mut h2load, Deadline::after(IDLE_TIMEOUT))?.stdout;
        ensure!(
            output.contains(&format!(" {count} 2xx")),
            "h2load: {output}"
        );
        done += HANDSHAKES_AT_ONCE;
    }
    Ok(Report {
        per_second: f64::from(done) / began.elapsed().as_secs_f64(),
        p50: f64::NAN,
        p99: f64::NAN,
    })
}

fn report(text: &str) -> Option<Report> {
    let time = |key: &str| {
        let value = value_after(text, key)?;
        // Try `s` last, because `ms` and `us` also end in `s`.
        let units = [("ms", 1e-3), ("us", 1e-6), ("s", 1.0)];
        units.iter().find_map(|(unit, seconds)| {
            let number: f64 = value.strip_suffix(unit)?.parse().ok()?;
            Some(number * seconds)
        })
    };
    let per_second: f64 = value_after(text, "Requests/sec:")?.parse().ok()?;
    Some(Report {
        per_second: Some(per_second).filter(|rate| *rate > 0.0)?,
        p50: time("50%")?,
        p99: time("99%")?,
    })
}

/// The rest of the line that starts with `key`.
fn value_after<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    let mut lines = text.lines();
    let line = lines.find_map(|line| line.trim().strip_prefix(key))?;
    Some(line.trim())
}

/// Returns the size of the guest's web page, in bytes.
pub fn web_page_size(address: Ipv4Addr) -> anyhow::Result<usize> {
    let mut stream = connect(address, 80)?;
    stream.write_all(
        format!("GET / HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").as_bytes(),
    )?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer)?;
    let end_of_head = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n");
    let end_of_head = end_of_head.context("the page has no head")?;
    Ok(answer.len() - end_of_head - 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_wrk_says_is_read() {
        let text = "  Latency Distribution\n     50%  108.00us\n     75%    1.20ms\n     99%    2.00ms\nRequests/sec:   5970.10\nTransfer/sec:      1.00MB\n";
        let report = report(text).unwrap();
        assert_eq!(report.per_second, 5970.1);
        assert!((report.p50 - 108e-6).abs() < 1e-9 && (report.p99 - 2e-3).abs() < 1e-9);
    }
}
