//! Clients that write values sequentially, each on its own connection.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use xtask::deadline::Deadline;
use xtask::serve_once::read_message;

use super::Report;
use super::notary::TOKEN;
use super::{grpc, postgres};
use crate::statistics::Samples;

const READY_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The value to write. It has the same size as in the benchmarks that etcd publishes.
pub const VALUE: [u8; 256] = [b'v'; 256];
const KEYS_PER_CLIENT: u32 = 100;

#[derive(Clone, Copy, Debug)]
pub enum WriteProtocol {
    Redis,
    /// A Redis command that needs neither the disk nor another node.
    RedisNoop,
    Etcd,
    /// The Redis protocol, writing two keys in each transaction.
    RedisPairs,
    EtcdPairs,
    PostgresPairs,
    /// A RayOS command sent over HTTP. The placeholders `KEY` and `VALUE` are replaced for each write.
    Command(&'static str),
}

enum Client {
    Redis(BufReader<TcpStream>),
    RedisNoop(BufReader<TcpStream>),
    Command(BufReader<TcpStream>, &'static str),
    Etcd(grpc::Client),
    RedisPairs(BufReader<TcpStream>),
    EtcdPairs(grpc::Client),
    PostgresPairs(postgres::Client),
}

impl Client {
    fn connect(dialect: WriteProtocol, address: SocketAddr) -> anyhow::Result<Client> {
        let stream = TcpStream::connect_timeout(&address, IDLE_TIMEOUT)?;
        stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
        stream.set_nodelay(true)?;
        let mut client = match dialect {
            WriteProtocol::Redis => Client::Redis(BufReader::new(stream)),
            WriteProtocol::RedisNoop => Client::RedisNoop(BufReader::new(stream)),
            WriteProtocol::RedisPairs => Client::RedisPairs(BufReader::new(stream)),
            WriteProtocol::EtcdPairs => Client::EtcdPairs(grpc::Client::from_stream(stream)?),
            WriteProtocol::PostgresPairs => {
                Client::PostgresPairs(postgres::Client::from_stream(stream)?)
            }
            WriteProtocol::Command(command) => Client::Command(BufReader::new(stream), command),
            WriteProtocol::Etcd => Client::Etcd(grpc::Client::from_stream(stream)?),
        };
        // QEMU's user network accepts few connections at once, so wait for a reply to confirm this connection.
        client.put("first")?;
        Ok(client)
    }

    /// Writes a key, and returns once the store has acknowledged the write.
    fn put(&mut self, key: &str) -> anyhow::Result<()> {
        // Reverse the second key, because keys that differ only by a prefix hash to correlated slots.
        let pair = || [key.to_string(), key.chars().rev().collect()];
        let value = str::from_utf8(&VALUE)?;
        match self {
            Client::Redis(stream) => redis(stream, &["SET", key, value]),
            Client::RedisNoop(stream) => redis(stream, &["SELECT", "0"]),
            Client::RedisPairs(stream) => redis(stream, &["MSET", key, value, &pair()[1], value]),
            Client::Etcd(client) => client.put(key.as_bytes(), &VALUE),
            Client::EtcdPairs(client) => client.put_pair(&pair(), &VALUE),
            Client::PostgresPairs(client) => client.put_pair(&pair(), value),
            Client::Command(stream, command) => run(stream, command, key),
        }
    }
}

fn redis(stream: &mut BufReader<TcpStream>, arguments: &[&str]) -> anyhow::Result<()> {
    let bulk = |word: &&str| format!("${}\r\n{word}\r\n", word.len());
    let mut request = format!("*{}\r\n", arguments.len());
    request.extend(arguments.iter().map(bulk));
    stream.get_mut().write_all(request.as_bytes())?;
    let mut answer = String::new();
    stream.read_line(&mut answer)?;
    ensure!(answer == "+OK\r\n", "a write is answered with {answer}");
    Ok(())
}

fn run(stream: &mut BufReader<TcpStream>, command: &str, key: &str) -> anyhow::Result<()> {
    let path = command.replace("KEY", key);
    let path = path.replace("VALUE", &String::from_utf8_lossy(&VALUE));
    let request = format!(
        "POST /api/v1/{path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {TOKEN}\r\nContent-Length: 0\r\n\r\n"
    );
    stream.get_mut().write_all(request.as_bytes())?;
    let (head, body) = read_message(stream)?;
    let is_done = head.starts_with("HTTP/1.1 200");
    ensure!(is_done, "{path}: {}", String::from_utf8_lossy(&body));
    Ok(())
}

/// Waits until `address` acknowledges a write.
pub fn wait_until_writable(dialect: WriteProtocol, address: SocketAddr) -> anyhow::Result<()> {
    let deadline = Deadline::after(READY_TIMEOUT);
    loop {
        match Client::connect(dialect, address) {
            Ok(_) => return Ok(()),
            Err(error) if deadline.is_expired() => {
                return Err(error.context(format!("{address} stores nothing")));
            }
            // Servers do not signal readiness, so poll.
            Err(_) => std::thread::sleep(RETRY_INTERVAL),
        }
    }
}

/// Runs `clients` writers, spread over `addresses`, for `span`.
pub fn run_writers(
    dialect: WriteProtocol,
    addresses: &[SocketAddr],
    clients: usize,
    span: Duration,
) -> anyhow::Result<Report> {
    let connected = addresses.iter().cycle().take(clients);
    let connected: anyhow::Result<Vec<Client>> = connected
        .map(|address| Client::connect(dialect, *address))
        .collect();

    let started = Instant::now();
    let times = std::thread::scope(|scope| {
        let writers: Vec<_> = connected?
            .into_iter()
            .enumerate()
            .map(|(number, client)| {
                scope.spawn(move || write_until(client, number, started + span))
            })
            .collect();

        let mut times = Vec::new();
        for writer in writers {
            times.extend(
                writer
                    .join()
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?,
            );
        }
        anyhow::Ok(times)
    })?;

    let per_second = times.len() as f64 / started.elapsed().as_secs_f64();
    let times = Samples::new(times).context("nothing was written")?;
    Ok(Report {
        per_second,
        p50: times.quantile(50, 100),
        p99: times.quantile(99, 100),
    })
}

/// Writes until `end` and returns the latency of each write.
fn write_until(mut client: Client, number: usize, end: Instant) -> anyhow::Result<Vec<f64>> {
    let mut times = Vec::new();
    for key in (0..KEYS_PER_CLIENT).cycle() {
        let started = Instant::now();
        if started >= end {
            break;
        }
        client.put(&format!("key{number:03}{key:03}"))?;
        times.push(started.elapsed().as_secs_f64());
    }
    Ok(times)
}
