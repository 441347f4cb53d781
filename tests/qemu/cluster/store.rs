//! Tests that node crashes lose no acknowledged write and cause no stale read.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rayos_sim::history::{Operation, RegisterAction, RegisterResult, is_linearizable};
use rayos_tests::report::{Report, wait_for_lease};
use rayos_tests::{form, poll};
use redis::{Commands, Connection, RedisError};
use xtask::cluster::{Cluster, ClusterConfig};

use super::client::{self, TIMEOUT, query, run, term_if_role, try_run, wait_for_leader};

const CLIENTS: u64 = 4;
/// The number of operations per register, including the final read. It is small so that the checker can try every
/// ordering.
const OPERATIONS: u64 = 40;
const REDIS_PORT: u16 = 6379;

/// The history recorded by all clients, and the nodes' ports.
struct Rig {
    /// A password unique to this cluster, because another cluster on this host may reuse a port.
    password: String,
    start: Instant,
    is_over: AtomicBool,
    started: AtomicU64,
    /// Start time of the newest acknowledged write, in microseconds.
    written: AtomicU64,
    ports: Mutex<Vec<u16>>,
    history: Mutex<Vec<(u64, Operation)>>,
}

fn locked<T>(lock: &Mutex<T>) -> MutexGuard<'_, T> {
    lock.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Rig {
    fn new(password: String) -> Rig {
        Rig {
            password,
            start: Instant::now(),
            is_over: AtomicBool::new(false),
            started: AtomicU64::new(0),
            written: AtomicU64::new(0),
            ports: Mutex::default(),
            history: Mutex::default(),
        }
    }

    fn now(&self) -> u64 {
        self.start.elapsed().as_micros() as u64
    }

    fn refresh_ports(&self, cluster: &mut Cluster) -> anyhow::Result<()> {
        for node in cluster.node_numbers() {
            wait_for_lease(cluster.session(node)?)?;
        }
        let ports = cluster
            .node_numbers()
            .filter_map(|node| cluster.host_port(node, REDIS_PORT));
        *locked(&self.ports) = ports.collect();
        Ok(())
    }

    fn connect(&self, index: u64) -> Option<Connection> {
        let port = {
            let ports = locked(&self.ports);
            ports.get(index as usize % ports.len().max(1)).copied()
        };
        let client =
            redis::Client::open(format!("redis://:{}@127.0.0.1:{}", self.password, port?)).ok()?;
        let connection = client.get_connection_with_timeout(TIMEOUT).ok()?;
        connection.set_read_timeout(Some(TIMEOUT)).ok()?;
        Some(connection)
    }

    /// Reads and writes registers until the test ends, switching to another node after each error.
    fn run_client(&self, number: u64) {
        let mut index = number;
        while let Some(mut connection) = self.next_connection(&mut index) {
            while self.act(&mut connection).is_ok() {
                if self.is_over.load(Ordering::Relaxed) {
                    return;
                }
            }
        }
    }

    /// Connects to the nodes in turn until one answers. Returns `None` once the test has ended.
    fn next_connection(&self, index: &mut u64) -> Option<Connection> {
        let connection = poll::until("a node that answers", TIMEOUT, || {
            *index += 1;
            let is_over = self.is_over.load(Ordering::Relaxed);
            Ok(if is_over {
                Some(None)
            } else {
                self.connect(*index).map(Some)
            })
        });
        connection.ok()?
    }

    fn act(&self, connection: &mut Connection) -> Result<(), RedisError> {
        let number = self.started.fetch_add(1, Ordering::Relaxed);
        let register = number / (OPERATIONS - 1);
        let key = format!("register-{register}");
        let (action, called) = match number % 3 {
            0 => (RegisterAction::Read, self.now()),
            // Values are unique and differ from the initial 0.
            _ => (RegisterAction::Write(number + 1), self.now()),
        };
        let answer = match action {
            RegisterAction::Write(value) => {
                connection.set(key, value).map(|()| RegisterResult::Written)
            }
            _ => connection
                .get(key)
                .map(|value: Option<u64>| RegisterResult::Value(value.unwrap_or(0))),
        };
        let returned = answer.as_ref().ok().map(|answer| (self.now(), *answer));
        if matches!(returned, Some((_, RegisterResult::Written))) {
            self.written.fetch_max(called, Ordering::Relaxed);
        }
        let operation = Operation {
            action,
            called,
            returned,
        };
        locked(&self.history).push((register, operation));
        answer.map(|_| ())
    }

    /// Waits until a write that began after `since` is acknowledged; returns the time elapsed from `since`.
    fn until_written(&self, since: u64) -> anyhow::Result<Duration> {
        poll::until("a write that is acknowledged", TIMEOUT, || {
            let is_written = self.written.load(Ordering::Relaxed) > since;
            Ok(is_written.then(|| Duration::from_micros(self.now() - since)))
        })
    }

    /// Reads every register once more and checks that its history is linearizable.
    fn check_history(&self) -> anyhow::Result<usize> {
        let mut history = std::mem::take(&mut *locked(&self.history));
        let mut connection = poll::until("a connection", TIMEOUT, || Ok(self.connect(0)))?;
        let last = history.iter().map(|it| it.0).max().unwrap_or(0);
        for register in 0..=last {
            let called = self.now();
            let value: Option<u64> = query(|| connection.get(format!("register-{register}")))?;
            let read = Operation {
                action: RegisterAction::Read,
                called,
                returned: Some((self.now(), RegisterResult::Value(value.unwrap_or(0)))),
            };
            history.push((register, read));
            let seen = history.iter().filter(|(of, _)| *of == register);
            let seen = without_unobserved(seen.map(|(_, operation)| *operation).collect());
            ensure!(is_linearizable(&seen), "register {register}: {seen:#?}");
        }
        Ok(history.len())
    }
}

/// Removes unanswered operations whose value was never read.
///
/// They cannot affect linearizability, but each one doubles the search time, and a long outage leaves dozens of them.
fn without_unobserved(mut operations: Vec<Operation>) -> Vec<Operation> {
    let answers = operations.iter().filter_map(|it| Some(it.returned?.1));
    let answers: Vec<RegisterResult> = answers.collect();
    operations.retain(|it| {
        it.returned.is_some()
            || matches!(it.action, RegisterAction::Write(value) if answers.contains(&RegisterResult::Value(value)))
    });
    operations
}

/// Traces a write on a node that remains a follower throughout the write, and returns that node.
fn trace_write_on_follower(cluster: &mut Cluster) -> anyhow::Result<u8> {
    poll::until("a write without an election", TIMEOUT, || {
        let node = wait_for_leader(cluster)? % 3 + 1;
        let term = term_if_role(cluster, node, "follower")?;
        let session = cluster.session(node)?;
        run(session, "trace sampling 100")?;
        let written = try_run(session, "kv set traced yes")?;
        run(session, "trace sampling 10")?;
        let is_same_term = term.is_some() && term == term_if_role(cluster, node, "follower")?;
        Ok((written.is_some() && is_same_term).then_some(node))
    })
}

/// Checks that a write on a follower yields one trace that includes the other nodes' spans.
fn check_trace(cluster: &mut Cluster) -> anyhow::Result<()> {
    let node = trace_write_on_follower(cluster)?;
    let show = format!(
        "trace show {} | json",
        client::latest_set_trace_id(cluster, node)?
    );
    let mut shown = String::new();
    // `trace show` leaves out the spans that are still open, and the nodes that answer late.
    let result = poll::until("a complete trace", TIMEOUT, || {
        shown = cluster.run(node, &show)?.output;
        let report = Report::parse(&shown)?;
        let names = report.column("tree", "name")?;
        let has_all = ["set", "forward", "propose", "replicate", "persist", "apply"]
            .iter()
            .all(|name| names.iter().any(|it| *it == name));
        let ids = report.column("tree", "id")?;
        let parents = report.column("tree", "parent")?;
        let orphans = parents.iter().filter(|parent| !ids.contains(parent));
        Ok((has_all && orphans.count() == 1).then_some(()))
    });
    result.context(shown)
}

/// Injects faults under client load: repeated leader crashes, a partitioned leader, and a power cut on all nodes.
fn try_cluster(nodes: u8, crashes: u32) -> anyhow::Result<()> {
    let password = format!("password-of-{nodes}-nodes");
    let plan = ClusterConfig::bootstrapped(nodes, &format!("store-password={password}"));
    let mut cluster = Cluster::boot(&plan)?;
    check_trace(&mut cluster)?;
    let rig = Rig::new(password);
    rig.refresh_ports(&mut cluster)?;
    let outages = thread::scope(|scope| {
        for client in 0..CLIENTS {
            let rig = &rig;
            scope.spawn(move || rig.run_client(client));
        }
        let outages = inject_faults(&mut cluster, &rig, crashes);
        rig.is_over.store(true, Ordering::Relaxed);
        outages
    })?;
    println!(
        "{nodes} nodes, from the death of the leader to the first accepted write: {outages:.1?}"
    );
    let operations = rig.check_history()?;
    println!("{operations} operations are linearizable");
    Ok(())
}

fn inject_faults(cluster: &mut Cluster, rig: &Rig, crashes: u32) -> anyhow::Result<Vec<Duration>> {
    let all: Vec<u8> = cluster.node_numbers().collect();
    rig.until_written(0)?;
    let mut outages = Vec::new();
    for _ in 0..crashes {
        let leader = wait_for_leader(cluster)?;
        cluster.crash(leader)?;
        outages.push(rig.until_written(rig.now())?);
        cluster.start(&[leader])?;
        rig.refresh_ports(cluster)?;
    }
    let leader = wait_for_leader(cluster)?;
    cluster.isolate(leader)?;
    rig.until_written(rig.now())?;
    cluster.switch().heal();
    rig.until_written(rig.now())?;
    for node in &all {
        cluster.crash(*node)?;
    }
    cluster.start(&all)?;
    rig.refresh_ports(cluster)?;
    rig.until_written(rig.now())?;
    Ok(outages)
}

#[test]
fn three_nodes_lose_nothing_that_they_acknowledged() -> anyhow::Result<()> {
    try_cluster(3, if form::is_long_run() { 3 } else { 1 })
}

#[test]
#[ignore = "it repeats the test of three nodes, with eleven boots"]
fn five_nodes_lose_nothing_that_they_acknowledged() -> anyhow::Result<()> {
    try_cluster(5, 1)
}

/// Fills the store with long values, which are the worst case for fragmented memory.
#[test]
fn a_full_store_rejects_writes_and_its_node_keeps_running() -> anyhow::Result<()> {
    let mut plan = ClusterConfig::bootstrapped(1, "store-password=password-of-a-small-node");
    plan.machine = plan.machine.memory_mib(128);
    let mut cluster = Cluster::boot(&plan)?;
    let rig = Rig::new("password-of-a-small-node".to_string());
    rig.refresh_ports(&mut cluster)?;

    let mut client = poll::until("a write", TIMEOUT, || {
        let mut client = rig.connect(0);
        let is_written = client
            .as_mut()
            .is_some_and(|client| client.set::<_, _, ()>("short", 1).is_ok());
        Ok(client.filter(|_| is_written))
    })?;
    run(cluster.session(1)?, "backup target add local backups")?;

    for _ in 0..form::short_or_long(1, 3) {
        let error = (0..1000).find_map(|number| {
            query(|| client.set::<_, _, ()>(format!("long:{number}"), "x".repeat(100_000))).err()
        });
        let error = error.context("the store is never full")?;
        let error: RedisError = error.downcast()?;
        ensure!(error.code() == Some("OOM"), "{error}");

        let keys: usize = query(|| redis::cmd("DBSIZE").query(&mut client))?;
        run(cluster.session(1)?, "backup create local")?;
        poll::until("a restore", TIMEOUT, || {
            query(|| redis::cmd("FLUSHALL").query::<()>(&mut client))?;
            try_run(cluster.session(1)?, "backup restore local")
        })?;
        let restored: usize = query(|| redis::cmd("DBSIZE").query(&mut client))?;
        ensure!(restored == keys, "{restored} of {keys} keys");
        query(|| redis::cmd("FLUSHALL").query::<()>(&mut client))?;
    }

    cluster.crash(1)?;
    cluster.start(&[1])?;
    Ok(())
}
