//! A store that takes most of a node's memory.

use std::fs::{self, File};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rayos_tests::poll;
use rayos_tests::report::{Report, wait_for_lease};
use redis::{Commands, Connection};
use xtask::cluster::{Cluster, ClusterConfig};
use xtask::workspace::TempDir;

use super::client::{TIMEOUT, query, run};

const PASSWORD: &str = "password-of-a-large-node";
const VALUE_BYTES: usize = 1 << 20;
const KEYS: usize = 2048;
/// Each value has this many bytes of its own at the end. They go through the log, and so make snapshots due.
const TAIL_BYTES: usize = 16 << 10;
const LONG_TIMEOUT: Duration = Duration::from_secs(1800);

fn connect(cluster: &mut Cluster) -> Result<Connection> {
    wait_for_lease(cluster.session(1)?)?;
    let port = cluster.host_port(1, 6379).context("no port")?;
    let client = redis::Client::open(format!("redis://:{PASSWORD}@127.0.0.1:{port}"))?;
    poll::until("the store", LONG_TIMEOUT, || {
        let connection = client.get_connection_with_timeout(TIMEOUT).ok();
        Ok(connection.and_then(|mut it| it.exists::<_, bool>("0").is_ok().then_some(it)))
    })
}

fn tail(key: usize) -> String {
    format!("{key:08}").repeat(TAIL_BYTES / 8)
}

/// Returns a field of the snapshot in `raft status`, if it has that field now.
fn snapshot_field(cluster: &mut Cluster, name: &str) -> Result<Option<u64>> {
    let report = Report::parse(&run(cluster.session(1)?, "raft status | json")?)?;
    Ok(report
        .fields("snapshot")?
        .get(name)
        .and_then(|it| it.as_u64()))
}

fn time_writes(client: &mut Connection, count: usize) -> Result<Vec<Duration>> {
    let time = |number| {
        let start = Instant::now();
        query(|| client.set::<_, _, ()>("probe", number)).map(|()| start.elapsed())
    };
    (0..count).map(time).collect()
}

fn describe(mut times: Vec<Duration>) -> String {
    times.sort_unstable();
    let [median, p99] = [50, 99].map(|it| times.get(times.len() * it / 100));
    format!("median {median:?}, P99 {p99:?} of {} writes", times.len())
}

#[test]
#[ignore = "it needs 4 GiB of memory and takes minutes"]
fn a_node_of_4_gib_holds_2_gib_and_has_them_after_a_power_cut() -> Result<()> {
    let disks = TempDir::new()?;
    fs::create_dir(disks.path().join("node1"))?;
    File::create(disks.path().join("node1/disk0.img"))?.set_len(200 << 30)?;
    let mut plan = ClusterConfig::bootstrapped(1, &format!("store-password={PASSWORD}"));
    plan.machine = plan.machine.memory_mib(4096);
    plan.disks = Some(disks.path().into());
    let cluster = &mut Cluster::boot(&plan)?;
    let mut client = connect(cluster)?;
    let limit = "limits | where name=STORE_DATA_BYTES_MAX";
    let start = Instant::now();
    for key in 0..KEYS {
        let at = (VALUE_BYTES - TAIL_BYTES) as isize;
        query(|| client.setrange::<_, _, ()>(key, at, tail(key)))?;
    }
    println!(
        "filled in {:?}\n{}",
        start.elapsed(),
        run(cluster.session(1)?, limit)?
    );
    let is_writing =
        |cluster: &mut Cluster| snapshot_field(cluster, "writing_bytes").map(|it| it.is_some());
    poll::until("no snapshot", LONG_TIMEOUT, || {
        is_writing(cluster).map(|it: bool| (!it).then_some(()))
    })?;
    println!(
        "before a snapshot: {}",
        describe(time_writes(&mut client, 5000)?)
    );

    let long = "x".repeat(VALUE_BYTES);
    while !is_writing(cluster)? {
        for _ in 0..8 {
            query(|| client.set::<_, _, ()>("churn", &long))?;
        }
    }
    let start = Instant::now();
    let times = time_writes(&mut client, 5000)?;
    ensure!(is_writing(cluster)?, "the snapshot ended before the writes");
    println!("during a snapshot: {}", describe(times));
    poll::until("a durable snapshot", LONG_TIMEOUT, || {
        let bytes = snapshot_field(cluster, "size_bytes")?;
        Ok((bytes > Some((KEYS * VALUE_BYTES) as u64)).then_some(()))
    })?;
    println!("the snapshot took {:?}", start.elapsed());
    query(|| client.set::<_, _, ()>("last", "written"))?;
    println!("{}", run(cluster.session(1)?, "mem")?);

    cluster.crash(1)?;
    let start = Instant::now();
    cluster.start(&[1])?;
    let mut client = connect(cluster)?;
    println!("back after {:?}", start.elapsed());
    ensure!(query(|| client.get::<_, String>("last"))? == "written");
    for key in 0..KEYS {
        let at = (VALUE_BYTES - TAIL_BYTES) as isize;
        let found: String = query(|| client.getrange(key, at, -1))?;
        ensure!(found == tail(key), "key {key} differs");
    }
    Ok(())
}
