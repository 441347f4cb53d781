//! The loads, which are the same for every system.

use std::time::{Duration, Instant};
use std::{fmt, fs, io, thread};

use anyhow::{Context, Result, ensure};
use xtask::doctor;

use super::counters::{self, Activity, Counts, PROCESSOR_MS};
use super::pc::{PGBENCH_IMAGE, Pc, REDIS_IMAGE, Server};
use crate::linux_containers::DOWNLOAD_PORT;
use crate::net::guest::GUEST;
use crate::quantity::Unit;
use crate::s3::retry;

/// After a container has started, its Linux reports free pages a few at a time.
const SETTLING_TIME: Duration = Duration::from_secs(10);
/// On RayOS, a container reports its ports and its usage often during its first half minute.
const YOUTH: Duration = Duration::from_secs(35);
const IDLE_TIME: Duration = Duration::from_secs(10);
const TRANSFER_MIB: u64 = 50;
const TRANSFER_BYTES: u64 = TRANSFER_MIB << 20;
const PGBENCH_CLIENTS: u32 = 4;

const CACHE_PORT: u16 = 7001;
const JOURNAL_PORT: u16 = 7002;
const FETCHER_PORT: u16 = 7003;
const COMPOSE_PORT: u16 = 7004;
const POSTGRES_PORT: u16 = 5432;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Load {
    Pull,
    Run,
    ComposeUp,
    /// With so many clients.
    Get(u32),
    DurableSet,
    Download,
    Neighbours,
    Pgbench,
    /// With so many containers.
    Idle(u16),
    Memory(u16),
}

impl fmt::Display for Load {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Load::Pull => write!(formatter, "pull of a Debian image"),
            Load::Run => write!(formatter, "docker run --rm"),
            Load::ComposeUp => write!(formatter, "compose up to the first answer"),
            Load::Get(1) => write!(formatter, "GET, 1 client"),
            Load::Get(clients) => write!(formatter, "GET, {clients} clients"),
            Load::DurableSet => write!(formatter, "durable SET"),
            Load::Download => write!(formatter, "download of {TRANSFER_MIB} MiB"),
            Load::Neighbours => write!(formatter, "TCP between two containers"),
            Load::Pgbench => write!(formatter, "pgbench"),
            Load::Idle(0) => write!(formatter, "idle without containers"),
            Load::Idle(count) => write!(formatter, "idle with {count} containers"),
            Load::Memory(count) => write!(formatter, "memory of {count} containers"),
        }
    }
}

/// The outcome of one run.
pub struct LoadReport {
    /// In the load's `unit`.
    pub result: f64,
    /// For each `exit_basis` of the load.
    pub exits: Counts,
    /// For each `basis` of the load.
    pub events: Counts,
}

impl LoadReport {
    fn new(result: f64, activity: Activity, basis_count: f64) -> Self {
        Self {
            result,
            exits: activity.exits.divided_by(basis_count),
            events: activity.events.divided_by(basis_count),
        }
    }

    fn without_counts(result: f64) -> Self {
        Self::new(result, Activity::default(), 1.0)
    }

    pub fn describe(&self, load: Load) -> String {
        let mut text = format!("  {}\n", load.unit().format(self.result));
        if !self.exits.is_empty() {
            let total = self.exits.sum();
            let basis = load.exit_basis();
            text += &format!("  {total:.2} exits per {basis}: {}\n", self.exits);
        }
        if !self.events.is_empty() {
            text += &format!("  per {}: {}\n", load.basis(), self.events);
        }
        text
    }
}

impl Load {
    pub fn unit(self) -> Unit {
        match self {
            Load::Pull | Load::Run | Load::ComposeUp => Unit::Time,
            Load::Get(_) | Load::DurableSet => Unit::PerSecond("requests"),
            Load::Download | Load::Neighbours => Unit::BytesPerSecond,
            Load::Pgbench => Unit::PerSecond("commits"),
            Load::Idle(_) => Unit::CountPer("ms", "second"),
            Load::Memory(_) => Unit::Bytes,
        }
    }

    /// The piece of work for which events are counted.
    pub fn basis(self) -> &'static str {
        match self {
            Load::Pull | Load::Run | Load::ComposeUp | Load::Memory(_) => "run",
            Load::Get(_) => "GET",
            Load::DurableSet => "SET",
            Load::Download | Load::Neighbours => "MiB",
            Load::Pgbench => "commit",
            Load::Idle(_) => "second",
        }
    }

    pub fn exit_basis(self) -> &'static str {
        match self {
            Load::Idle(_) => "container and second",
            _ => self.basis(),
        }
    }

    pub fn measure(self, pc: &mut Pc) -> Result<LoadReport> {
        match self {
            Load::Pull => pull(pc),
            Load::Run => run(pc),
            Load::ComposeUp => compose_up(pc),
            Load::Get(clients) => get(pc, clients),
            Load::DurableSet => durable_set(pc),
            Load::Download => download(pc),
            Load::Neighbours => fetch_from_neighbour(pc),
            Load::Pgbench => pgbench(pc),
            Load::Idle(count) => idle(pc, count),
            Load::Memory(count) => memory(pc, count),
        }
    }
}

fn seconds_of(work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let begun = Instant::now();
    work()?;
    Ok(begun.elapsed().as_secs_f64())
}

fn pull(pc: &mut Pc) -> Result<LoadReport> {
    pc.run_only(vec![])?;
    pc.host.registry.push_pgbench_image()?;
    let image = pc.reference(PGBENCH_IMAGE);
    pc.client(&format!("docker rmi --force {image}"))?;
    time_client(pc, &format!("docker pull {image}"))
}

fn run(pc: &mut Pc) -> Result<LoadReport> {
    pc.run_only(vec![])?;
    let image = pc.reference(REDIS_IMAGE);
    time_client(pc, &format!("docker run --rm {image} true"))
}

fn time_client(pc: &Pc, line: &str) -> Result<LoadReport> {
    let seconds = seconds_of(|| pc.client(line).map(drop))?;
    Ok(LoadReport::without_counts(seconds))
}

fn compose_up(pc: &mut Pc) -> Result<LoadReport> {
    pc.run_only(vec![])?;
    let image = pc.reference(REDIS_IMAGE);
    let project = format!(
        "name: shop
services:
  front:
    image: {image}
    command: nc -ll -p 80 -e nc store 6379
    ports: ['{COMPOSE_PORT}:80']
    depends_on: [store]
  store:
    image: {image}
    command: redis-server --protected-mode no --dir /data
    volumes: ['data:/data']
volumes:
  data:
"
    );
    fs::write(pc.host.scratch.path().join("compose.yaml"), project)?;
    let seconds = seconds_of(|| {
        pc.client("docker-compose up --detach")?;
        store_key(pc, COMPOSE_PORT)
    })?;
    pc.client("docker-compose down --volumes --timeout 0")?;
    Ok(LoadReport::without_counts(seconds))
}

/// Waits for Redis, and stores the key that `redis-benchmark` asks for.
fn store_key(pc: &Pc, port: u16) -> Result<()> {
    let line = format!("timeout 10 redis-cli -e -h {GUEST} -p {port} set key:__rand_int__ xxx");
    retry(|| pc.client(&line)).map(drop)
}

fn redis_server(name: &str, port: u16, options: &str) -> Server {
    let command = format!("redis-server --save '' --protected-mode no --port {port} {options}");
    Server::new(name, Some(port), command)
}

fn get(pc: &mut Pc, clients: u32) -> Result<LoadReport> {
    pc.run_only(vec![redis_server("cache", CACHE_PORT, "")])?;
    let requests = if clients == 1 { 1000 } else { 4000 };
    redis_benchmark(pc, CACHE_PORT, &format!("-t get -c {clients}"), requests)
}

fn durable_set(pc: &mut Pc) -> Result<LoadReport> {
    let options = "--dir /data --appendonly yes --appendfsync always";
    pc.run_only(vec![Server {
        volume: Some("/data"),
        ..redis_server("journal", JOURNAL_PORT, options)
    }])?;
    redis_benchmark(pc, JOURNAL_PORT, "-t set -c 1", 200)
}

fn redis_benchmark(pc: &mut Pc, port: u16, options: &str, requests: u32) -> Result<LoadReport> {
    store_key(pc, port)?;
    let client = format!("redis-benchmark -h {GUEST} -p {port} --csv {options}");
    // The emulator translates the code during the first requests.
    pc.client(&format!("{client} -n {}", requests / 10))?;
    let line = format!("{client} -n {requests}");
    let (output, activity) = counters::count(pc, |pc| pc.client(&line))?;
    let rate = output.lines().last().and_then(|it| it.split('"').nth(3));
    let rate = rate.with_context(|| format!("no rate in {output:?}"))?;
    Ok(LoadReport::new(rate.parse()?, activity, requests.into()))
}

/// A server that runs `program` for each connection.
fn netcat(name: &str, port: u16, program: &str) -> Server {
    Server::new(name, Some(port), format!("nc -ll -p {port} -e {program}"))
}

fn sender() -> Server {
    let send = format!("dd if=/dev/zero bs=1M count={TRANSFER_MIB} status=none");
    netcat("sender", DOWNLOAD_PORT, &send)
}

fn download(pc: &mut Pc) -> Result<LoadReport> {
    pc.run_only(vec![sender()])?;
    transfer(pc, |pc| pc.host.download(TRANSFER_BYTES).map(drop))
}

fn fetch_from_neighbour(pc: &mut Pc) -> Result<LoadReport> {
    let discard = "dd of=/dev/null bs=1M iflag=fullblock";
    let fetch = format!("sh -c 'nc sender {DOWNLOAD_PORT} -e {discard} 2>&1'");
    pc.run_only(vec![sender(), netcat("fetcher", FETCHER_PORT, &fetch)])?;
    transfer(pc, |pc| {
        let report = io::read_to_string(pc.host.connect(FETCHER_PORT)?)?;
        let expected = format!("\n{TRANSFER_MIB}+0 records out");
        ensure!(report.contains(&expected), "dd reports {report:?}");
        Ok(())
    })
}

/// The first transfer waits for the server, and is not measured.
fn transfer(pc: &mut Pc, once: fn(&Pc) -> Result<()>) -> Result<LoadReport> {
    retry(|| once(pc))?;
    let (seconds, activity) = counters::count(pc, |pc| seconds_of(|| once(pc)))?;
    let rate = TRANSFER_BYTES as f64 / seconds;
    Ok(LoadReport::new(rate, activity, TRANSFER_MIB as f64))
}

fn pgbench(pc: &mut Pc) -> Result<LoadReport> {
    const COMMITS_PER_CLIENT: u32 = 25;
    pc.host.registry.push_pgbench_image()?;
    let command = "/docker-entrypoint.sh postgres".into();
    pc.run_only(vec![Server {
        image: PGBENCH_IMAGE,
        volume: Some("/var/lib/postgresql/data"),
        ..Server::new("postgres", Some(POSTGRES_PORT), command)
    }])?;

    let home = doctor::postgres_home().context("PostgreSQL is not installed")?;
    let client = format!(
        "{}/bin/pgbench -h {GUEST} -p {POSTGRES_PORT} -U postgres -n -M prepared -c {PGBENCH_CLIENTS}",
        home.display()
    );
    retry(|| pc.client(&format!("{client} -t 5 postgres")))?;
    let line = format!("{client} -t {COMMITS_PER_CLIENT} postgres");
    let (output, activity) = counters::count(pc, |pc| pc.client(&line))?;
    let rate = output.split("tps = ").nth(1);
    let rate = rate.and_then(|it| it.split(' ').next());
    let rate = rate.with_context(|| format!("no rate in {output:?}"))?;
    let commits = PGBENCH_CLIENTS * COMMITS_PER_CLIENT;
    Ok(LoadReport::new(rate.parse()?, activity, commits.into()))
}

fn run_sleepers(pc: &mut Pc, count: u16) -> Result<()> {
    let sleeper = |index| Server::new(&format!("sleeper{index}"), None, "sleep 1000000".into());
    pc.run_only((0..count).map(sleeper).collect())?;
    thread::sleep(SETTLING_TIME);
    Ok(())
}

fn idle(pc: &mut Pc, container_count: u16) -> Result<LoadReport> {
    run_sleepers(pc, container_count)?;
    if container_count > 0 {
        thread::sleep(YOUTH);
    }

    let ((), activity) = counters::count(pc, |_| {
        thread::sleep(IDLE_TIME);
        Ok(())
    })?;
    let seconds = IDLE_TIME.as_secs_f64();
    let container_seconds = seconds * f64::from(container_count.max(1));
    let events = activity.events.divided_by(seconds);
    Ok(LoadReport {
        result: events.get(PROCESSOR_MS),
        exits: activity.exits.divided_by(container_seconds),
        events,
    })
}

fn memory(pc: &mut Pc, container_count: u16) -> Result<LoadReport> {
    pc.run_only(vec![])?;
    let before = pc.available_bytes()?;
    run_sleepers(pc, container_count)?;
    Ok(LoadReport::without_counts(before - pc.available_bytes()?))
}
