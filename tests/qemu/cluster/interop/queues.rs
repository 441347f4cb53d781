//! Job queues lose no acknowledged job while the leader is killed again and again.
//!
//! A producer reads job numbers from stdin, enqueues each until it succeeds, and appends it to the file `acknowledged`.
//! A job appends its number to the file `executed`.
//!
//! Producers are connected to the leader when it dies. Workers use a node that stays up: Celery and Sidekiq fetch with
//! `BRPOP`, so with any server they lose a job whose reply is lost with the connection.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::thread;

use anyhow::{Context, ensure};
use rayos_tests::{form, poll};
use xtask::cluster::{Cluster, ClusterConfig};
use xtask::workspace::{self, TempDir};
use xtask::{examples, process};

use super::wait_for_store;
use crate::cluster::client::{TIMEOUT, term_if_role};

const PYTHON_PACKAGES: &str =
    "celery==5.7.0 kombu==5.7.0 rq==3.1.0 dramatiq==2.2.1 huey==3.5.6 limits==5.8.0 redis==8.2.1";
const NPM_PACKAGES: &str = "bullmq@6.9.0 ioredis@6.2.0";
const PASSWORD: &str = "password-of-the-queues";

/// The command lines of a library's processes.
struct Library {
    producer: &'static str,
    worker: &'static str,
}

const CELERY: Library = Library {
    producer: "python3 -m celery_jobs",
    worker: "python3 -m celery --app celery_jobs worker --concurrency 2",
};
const RQ: Library = Library {
    producer: "python3 -m rq_jobs",
    worker: "python3 -m rq.cli worker --quiet --url $REDIS_URL",
};
const BULLMQ: Library = Library {
    producer: r#"node "$clients/bullmq_jobs.cjs""#,
    worker: r#"node "$clients/bullmq_jobs.cjs" work"#,
};
const SIDEKIQ: Library = Library {
    producer: r#"ruby "$clients/sidekiq_jobs.rb""#,
    worker: r#"sidekiq --require "$clients/sidekiq_jobs.rb""#,
};
const DRAMATIQ: Library = Library {
    producer: "python3 -m dramatiq_jobs",
    worker: "python3 -m dramatiq dramatiq_jobs --processes 1",
};
const HUEY: Library = Library {
    producer: "python3 -m huey_jobs",
    worker: "python3 -m huey.bin.huey_consumer huey_jobs.huey",
};

fn client(line: &str, port: u16) -> anyhow::Result<Command> {
    let clients = workspace::root().join("tests/clients/redis");
    let python = examples::python_package_with_dependencies(PYTHON_PACKAGES)?;
    let node = examples::install_npm_package(NPM_PACKAGES)?;
    let mut command = process::bound_command("sh".as_ref());
    command
        .args(["-c", &format!("exec {line}")])
        .env("REDIS_URL", format!("redis://:{PASSWORD}@127.0.0.1:{port}"))
        .env("PYTHONPATH", std::env::join_paths([&clients, &python])?)
        .env("PYTHONPYCACHEPREFIX", python.join("bytecode"))
        .env("NODE_PATH", node.join("node_modules"))
        .env("clients", clients);
    Ok(command)
}

/// A running producer and worker.
struct Queue {
    producer: Child,
    worker: Child,
    directory: TempDir,
    submitted: usize,
}

impl Queue {
    /// Starts both processes, and waits until a first job has passed through them.
    fn start(library: &Library, producer_port: u16, worker_port: u16) -> anyhow::Result<Queue> {
        println!("{}", library.worker);
        let directory = TempDir::new()?;
        let log = File::create(directory.path().join("log"))?;
        let spawn = |line, port| -> anyhow::Result<Child> {
            let mut command = client(line, port)?;
            command.current_dir(directory.path()).stdin(Stdio::piped());
            command.stdout(log.try_clone()?).stderr(log.try_clone()?);
            Ok(command.spawn()?)
        };
        let mut queue = Queue {
            producer: spawn(library.producer, producer_port)?,
            worker: spawn(library.worker, worker_port)?,
            directory,
            submitted: 0,
        };
        queue.submit(1)?;
        queue.wait_until_done()?;
        Ok(queue)
    }

    fn submit(&mut self, count: usize) -> anyhow::Result<()> {
        let input = self.producer.stdin.as_mut().context("no stdin")?;
        for _ in 0..count {
            writeln!(input, "{}", self.submitted)?;
            self.submitted += 1;
        }
        Ok(())
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.directory.path().join(file)).unwrap_or_default()
    }

    /// The submitted jobs that `file` does not list.
    fn missing(&self, file: &str) -> Vec<usize> {
        let listed: BTreeSet<usize> = self.read(file).lines().flat_map(str::parse).collect();
        (0..self.submitted)
            .filter(|it| !listed.contains(it))
            .collect()
    }

    fn wait_for(&mut self, file: &str, missing_max: usize) -> anyhow::Result<()> {
        let result = poll::until("progress", TIMEOUT, || {
            ensure!(self.producer.try_wait()?.is_none(), "the producer exited");
            ensure!(self.worker.try_wait()?.is_none(), "the worker exited");
            Ok((self.missing(file).len() <= missing_max).then_some(()))
        });
        result.with_context(|| format!("{}not {file}: {:?}", self.read("log"), self.missing(file)))
    }

    fn wait_until_done(&mut self) -> anyhow::Result<()> {
        self.wait_for("acknowledged", 0)?;
        self.wait_for("executed", 0)
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        process::kill_tree(&mut self.producer);
        process::kill_tree(&mut self.worker);
    }
}

/// Returns a port that forwards each new connection to the port that `target` has then.
fn start_proxy(target: Arc<AtomicU16>) -> io::Result<u16> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let port = listener.local_addr()?.port();
    let forward = |mut from: &TcpStream, mut to: &TcpStream| {
        // An error only ends this connection.
        let _ = to
            .set_nodelay(true)
            .and_then(|()| io::copy(&mut from, &mut to));
        let _ = to.shutdown(Shutdown::Both);
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            if let Ok(node) = TcpStream::connect(("127.0.0.1", target.load(Ordering::Relaxed))) {
                let requests = Arc::new((client, node));
                let replies = requests.clone();
                thread::spawn(move || forward(&requests.0, &requests.1));
                thread::spawn(move || forward(&replies.1, &replies.0));
            }
        }
    });
    Ok(port)
}

fn make_leader(cluster: &mut Cluster, node: u8) -> anyhow::Result<()> {
    poll::until("a leadership transfer", TIMEOUT, || {
        // The command fails if the node leads already, or during an election.
        let line = format!("raft transfer {node}");
        cluster.session(node)?.run_within(&line, TIMEOUT)?;
        Ok(term_if_role(cluster, node, "leader")?.map(drop))
    })
}

#[test]
#[ignore = "it takes minutes"]
fn job_queues_lose_no_acknowledged_job_while_leaders_are_killed() -> anyhow::Result<()> {
    let (kills, jobs) = form::short_or_long((1, 50), (10, 100));
    let mut plan = ClusterConfig::bootstrapped(3, &format!("store-password={PASSWORD}"));
    // The libraries keep the results of finished jobs.
    plan.machine = plan.machine.memory_mib(256);
    let cluster = &mut Cluster::boot(&plan)?;
    let worker_port = wait_for_store(cluster, 1)?;
    let mut leader = 2;
    let mut successor = 3;
    let target = Arc::new(AtomicU16::new(wait_for_store(cluster, leader)?));
    let producer_port = start_proxy(target.clone())?;
    for library in [CELERY, RQ, BULLMQ, SIDEKIQ] {
        let mut queue = Queue::start(&library, producer_port, worker_port)?;
        for _ in 0..kills {
            let successor_port = wait_for_store(cluster, successor)?;
            make_leader(cluster, leader)?;
            queue.submit(jobs)?;
            queue.wait_for("acknowledged", jobs * 4 / 5)?;
            target.store(successor_port, Ordering::Relaxed);
            cluster.crash(leader)?;
            let left = queue.missing("executed").len();
            println!("killed node {leader} with {left} of {jobs} jobs left");
            queue.wait_until_done()?;
            cluster.start(&[leader])?;
            std::mem::swap(&mut leader, &mut successor);
        }
    }
    Ok(())
}

#[test]
#[ignore = "the comparison with Redis is the short form"]
fn dramatiq_huey_rate_limiters_and_locks_work() -> anyhow::Result<()> {
    let plan = ClusterConfig::bootstrapped(1, &format!("store-password={PASSWORD}"));
    let mut cluster = Cluster::boot(&plan)?;
    let port = wait_for_store(&mut cluster, 1)?;
    for library in [DRAMATIQ, HUEY] {
        let mut queue = Queue::start(&library, port, port)?;
        queue.submit(10)?;
        queue.wait_until_done()?;
    }
    examples::run_checked(&mut client("python3 -m locks", port)?)
}
