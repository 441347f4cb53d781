//! `bench s3`: compares distributed storage with Garage and MinIO, on one node and on three.

pub mod client;
mod peers;

use std::cell::RefCell;
use std::rc::Rc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context;
use xtask::deadline::Deadline;

use crate::cluster::{GuestCluster, GuestShape};
use crate::comparison::Bench;
use crate::quantity::{RatioTarget, Unit};
use crate::runs::{Metric, NamedSystem, Report, SystemUnderTest, compare};
use crate::statistics::Samples;
use client::{Connection, Credentials};

const NOTE: &str = "Guests have one core, 1 GiB and a sparse disk; clients reach them through QEMU's user network, by HTTP with signed payloads. Eight clients, spread over the nodes, move objects of 4 KiB; one client moves objects of 64 MiB. Every object has new contents. All systems sync before they answer. RayOS and Garage keep a replica on each node; MinIO on three nodes keeps two data shards and one parity shard. The guests that are not measured stand still.";

const SHAPE: GuestShape = GuestShape {
    cores: 1,
    memory_mib: 1024,
    disk_mib: 16 << 10,
    is_sparse: true,
};
const PORT: u16 = rayos_diststore::s3::PORT;
const SMALL_BYTES: usize = 4 << 10;
const LARGE_BYTES: usize = 64 << 20;
/// Clients start no request after this time.
const RUN_FOR: Duration = Duration::from_secs(3);
/// Emulated code is slow on its first run.
const WARM_UP_FOR: Duration = Duration::from_secs(8);
const READY_TIMEOUT: Duration = Duration::from_secs(300);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

const REQUESTS: &[Metric] = &[Metric::rate("requests", RatioTarget::AtLeast(1.0))];
const THROUGHPUT: &[Metric] = &[Metric {
    name: "throughput",
    unit: Unit::BytesPerSecond,
    promise: RatioTarget::AtLeast(1.0),
    of: |report| report.per_second * LARGE_BYTES as f64,
}];

#[derive(Clone, Copy)]
struct Load {
    is_put: bool,
    bytes: usize,
    clients: usize,
}

const SMALL_PUT: Load = Load {
    is_put: true,
    bytes: SMALL_BYTES,
    clients: 8,
};
const LARGE_PUT: Load = Load {
    is_put: true,
    bytes: LARGE_BYTES,
    clients: 1,
};

impl Load {
    /// Reads the objects that this load has written.
    const fn as_get(self) -> Self {
        Self {
            is_put: false,
            ..self
        }
    }
}

pub fn bench() -> anyhow::Result<Bench> {
    let guests = [("Garage", peers::garage()?), ("MinIO", peers::minio()?)];
    let loads = [
        ("PUT 4 KiB", SMALL_PUT, REQUESTS),
        ("GET 4 KiB", SMALL_PUT.as_get(), REQUESTS),
        ("PUT 64 MiB", LARGE_PUT, THROUGHPUT),
        ("GET 64 MiB", LARGE_PUT.as_get(), THROUGHPUT),
    ];
    let mut comparisons = Vec::new();
    for nodes in [1, 3] {
        let ours = boot_rayos(nodes)?;
        for (name, linux) in &guests {
            let cluster = GuestCluster::boot_linux(linux, SHAPE, nodes, PORT)?;
            let peer = ObjectStore::start(name, cluster, peers::credentials())?;
            for (load_name, load, metrics) in loads {
                let conditions = format!("nodes {nodes}, {load_name}");
                comparisons.extend(compare(&conditions, load, &ours, &peer, metrics));
            }
        }
    }
    Ok(Bench {
        name: "s3",
        notes: vec![NOTE.into()],
        comparisons,
    })
}

fn boot_rayos(nodes: u8) -> anyhow::Result<NamedSystem<Load>> {
    let mut cluster = GuestCluster::boot_rayos(SHAPE, nodes, PORT)?;
    retry(|| cluster.run("kv set ready yes"))?;
    retry(|| cluster.run(&format!("diststore start --replicas {nodes}")))?;
    let granted = cluster.run("diststore keys create bench")?;
    let secret_key = granted.split_whitespace().last();
    let credentials = Credentials {
        access_key: "bench".into(),
        secret_key: secret_key.context("the node shows no secret key")?.into(),
    };
    ObjectStore::start("RayOS", cluster, credentials)
}

/// Repeats `attempt` until it succeeds, because servers do not signal that they are ready.
pub fn retry<T>(mut attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let deadline = Deadline::after(READY_TIMEOUT);
    loop {
        match attempt() {
            Err(_) if !deadline.is_expired() => thread::sleep(RETRY_INTERVAL),
            result => return result,
        }
    }
}

struct ObjectStore {
    cluster: GuestCluster,
    credentials: Credentials,
    paused_at: Instant,
    /// How long the guests have been paused in all. Their clocks, which must agree with signatures, are that far behind.
    clock_lag: Duration,
}

impl ObjectStore {
    /// Creates the bucket, warms the guests up and pauses them.
    fn start(
        name: &str,
        cluster: GuestCluster,
        credentials: Credentials,
    ) -> anyhow::Result<NamedSystem<Load>> {
        eprintln!("starting {name}");
        let mut store = Self {
            cluster,
            credentials,
            paused_at: Instant::now(),
            clock_lag: Duration::ZERO,
        };
        retry(|| store.connect(0)?.create_bucket()).with_context(|| name.to_string())?;
        store.wait()?;
        store.run(SMALL_PUT, WARM_UP_FOR)?;
        store.run(SMALL_PUT.as_get(), RUN_FOR)?;
        store.pause()?;
        Ok((name.into(), Rc::new(RefCell::new(store))))
    }

    fn connect(&self, client: usize) -> anyhow::Result<Connection> {
        let addresses = &self.cluster.addresses;
        let address = addresses[client % addresses.len()];
        Connection::open(address, &self.credentials, self.clock_lag)
    }

    fn wait(&self) -> anyhow::Result<()> {
        (0..self.cluster.addresses.len())
            .try_for_each(|node| retry(|| self.connect(node)?.put("ready", 1)).map(drop))
    }

    fn pause(&mut self) -> anyhow::Result<()> {
        self.paused_at = Instant::now();
        self.cluster.pause()
    }

    fn run(&self, load: Load, span: Duration) -> anyhow::Result<Report> {
        let connections = (0..load.clients).map(|client| {
            let mut connection = self.connect(client)?;
            // QEMU's user network accepts few connections at once, so wait for a reply to confirm this one.
            connection.get("ready", 1)?;
            Ok(connection)
        });
        let connections = connections.collect::<anyhow::Result<Vec<_>>>()?;
        let end = Instant::now() + span;
        let latencies = thread::scope(|scope| {
            let clients = connections.into_iter().enumerate();
            let clients: Vec<_> = clients
                .map(|(number, it)| scope.spawn(move || request_until(it, number, load, end)))
                .collect();
            let joined = clients.into_iter().map(|it| it.join());
            joined
                .map(|it| it.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
                .collect::<anyhow::Result<Vec<_>>>()
        })?;
        // The time in which a client makes and hashes its next object does not count.
        let rate = |times: &Vec<f64>| times.len() as f64 / times.iter().sum::<f64>();
        let times = Samples::new(latencies.concat()).context("no request was answered")?;
        Ok(Report {
            per_second: latencies.iter().map(rate).sum(),
            p50: times.quantile(50, 100),
            p99: times.quantile(99, 100),
        })
    }
}

/// Sends at least one request, and more until `end`. Returns their latencies in seconds.
fn request_until(
    mut connection: Connection,
    client: usize,
    load: Load,
    end: Instant,
) -> anyhow::Result<Vec<f64>> {
    let key = |number: usize| format!("{}-{client}-{number}", load.bytes);
    let mut latencies = Vec::new();
    while latencies.is_empty() || Instant::now() < end {
        let latency = if load.is_put {
            connection.put(&key(latencies.len()), load.bytes)?
        } else {
            // Only the first object is certain to exist.
            connection.get(&key(0), load.bytes)?
        };
        latencies.push(latency.as_secs_f64());
    }
    Ok(latencies)
}

impl SystemUnderTest<Load> for ObjectStore {
    fn measure(&mut self, load: &Load) -> anyhow::Result<Report> {
        self.cluster.resume()?;
        self.clock_lag += self.paused_at.elapsed();
        let report = self.wait().and_then(|()| self.run(*load, RUN_FOR));
        self.pause()?;
        report
    }

    fn command_line(&self) -> String {
        self.cluster.command_line.clone()
    }
}
