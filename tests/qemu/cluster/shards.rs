//! Tests the sharded store on real nodes, with faults and `redis-cli -c`.

use std::io::{BufReader, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use anyhow::anyhow;
use rayos_base::prng::Prng;
use rayos_base::task::poll_once;
use rayos_sim::transactions::{Connection, Reply, Workload};
use rayos_tests::report::wait_for_lease;
use rayos_tests::{form, poll};
use xtask::cluster::{Cluster, ClusterConfig};
use xtask::session::Session;

const CLIENTS: u64 = 3;
const CLIENTS_LONG: u64 = 6;
const WITHIN: Duration = Duration::from_secs(120);

/// A blocking client, whose futures are therefore never pending.
struct Client(BufReader<TcpStream>);

impl Connection for Client {
    async fn ask(&mut self, lines: &str) -> Option<Reply> {
        self.0
            .get_mut()
            .write_all(format!("{}\n", lines.trim_end()).as_bytes())
            .ok()?;
        lines
            .lines()
            .map(|_| Reply::read(&mut self.0))
            .collect::<Option<Vec<_>>>()?
            .pop()
    }
}

struct Rig {
    /// A password unique to this cluster, because another test's cluster may reuse a dead node's port.
    password: String,
    ports: Vec<AtomicU16>,
    workload: Workload,
    is_over: AtomicBool,
}

impl Rig {
    fn connect(&self, index: u64) -> Option<Client> {
        let port = self.ports[index as usize % self.ports.len()].load(Relaxed);
        let stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
        stream.set_read_timeout(Some(WITHIN)).ok()?;
        let mut client = Client(BufReader::new(stream));
        (poll_once(client.ask(&format!("AUTH {}", self.password)))??.text() == "OK")
            .then_some(client)
    }

    fn run_client(&self, mut prng: Prng) {
        let is_over = || self.is_over.load(Relaxed);
        while !is_over() {
            let client = poll::until("a node", WITHIN, || {
                let client = self.connect(prng.next_u64());
                Ok((client.is_some() || is_over()).then_some(client))
            });
            if let Ok(Some(mut client)) = client {
                while !is_over()
                    && let Some(Some(_)) =
                        poll_once(self.workload.run_random_op(&mut client, &mut prng))
                {
                }
            }
        }
    }

    fn start(&self, cluster: &mut Cluster, nodes: &[u8]) -> anyhow::Result<()> {
        cluster.start(nodes)?;
        for (node, port) in cluster.node_numbers().zip(&self.ports) {
            wait_for_lease(cluster.session(node)?)?;
            port.store(cluster.host_port(node, 6379).unwrap_or(0), Relaxed);
        }
        Ok(())
    }

    fn progress(&self, when: &str) -> anyhow::Result<()> {
        let goal = self.workload.committed_count() + if form::is_long_run() { 40 } else { 10 };
        poll::until(&format!("commits {when}"), WITHIN, || {
            Ok((self.workload.committed_count() >= goal).then_some(()))
        })
    }

    fn inject_faults(&self, cluster: &mut Cluster, round: u8) -> anyhow::Result<()> {
        let all: Vec<u8> = cluster.node_numbers().collect();
        let [one, other] = [round, round + 1].map(|it| 1 + it % all.len() as u8);
        self.progress("before the split")?;
        run_admin(cluster.session(one)?, "shard resize 4")?;
        self.progress("after the split")?;
        cluster.crash(one)?;
        self.progress("without a node")?;
        cluster.set_clock(one, ["2041-01-01", "2021-01-01"][usize::from(round % 2)])?;
        self.start(cluster, &[one])?;
        run_admin(cluster.session(one)?, "shard resize 3")?;
        cluster.isolate(other)?;
        self.progress("in a partition")?;
        cluster.switch().heal();
        self.progress("after the partition")?;
        all.iter().try_for_each(|node| cluster.crash(*node))?;
        self.start(cluster, &all)?;
        self.progress("after a power cut")?;
        run_admin(cluster.session(other)?, "shard resize 1")?;
        self.progress("after the merge")
    }
}

/// Retries an admin command. A node rejects such commands until it has contacted its peers.
fn run_admin(session: &mut Session, line: &str) -> anyhow::Result<()> {
    poll::until(line, WITHIN, || {
        let answer = session.run_within(line, WITHIN)?;
        println!("{line}: {}", answer.output.trim());
        Ok(answer.ok.then_some(()))
    })
}

fn try_cluster(nodes: u8, rounds: u8) -> anyhow::Result<()> {
    let password = format!("password-of-shards-on-{nodes}");
    let plan = ClusterConfig::bootstrapped(nodes, &format!("store-password={password}"));
    let cluster = &mut Cluster::boot(&plan)?;
    let ports = cluster.node_numbers().map(|_| AtomicU16::new(0)).collect();
    let rig = &Rig {
        password,
        ports,
        workload: Workload::default(),
        is_over: AtomicBool::new(false),
    };

    rig.start(cluster, &[])?;
    poll::until("a first write", WITHIN, || {
        Ok(rig
            .connect(0)
            .and_then(|mut it| poll_once(Workload::prepare(&mut it))?))
    })?;

    let result = thread::scope(|scope| {
        for client in 0..if form::is_long_run() {
            CLIENTS_LONG
        } else {
            CLIENTS
        } {
            scope.spawn(move || rig.run_client(Prng::new(client)));
        }
        let result = (0..rounds).try_for_each(|round| rig.inject_faults(cluster, round));
        rig.is_over.store(true, Relaxed);
        result
    });

    for node in cluster.node_numbers().filter(|_| result.is_err()) {
        let answer = cluster.run(node, "shard list; shard nodes; shard status; dtxn status");
        println!(
            "{}",
            answer.map_or_else(|it| format!("{it:#}"), |it| it.output)
        );
    }
    result?;

    poll::until("the last reads", WITHIN, || {
        Ok(rig
            .connect(0)
            .and_then(|mut it| poll_once(rig.workload.final_read(&mut it))?))
    })?;
    println!(
        "{nodes} nodes: {} transactions on lists were committed",
        rig.workload.committed_count()
    );
    rig.workload.check().map_err(|it| anyhow!(it))
}

#[test]
#[ignore = "the simulated `splits_merges_and_moves_under_load_and_faults_lose_nothing` is the short form"]
fn transactions_are_serializable_while_nodes_fail_and_shards_change() -> anyhow::Result<()> {
    if form::is_long_run() {
        try_cluster(3, 2)?;
        try_cluster(5, 2)
    } else {
        try_cluster(3, 1)
    }
}

mod interop {
    use anyhow::Context;
    use rayos_tests::lab::{BRIDGE, Lab};
    use xtask::cluster::format_disk;
    use xtask::qemu::devices::{Device, DeviceKind, NetBackend};

    use super::*;
    use crate::cluster::client::query;

    /// Boots a node that clients can reach at its cluster address.
    fn boot_in(lab: &Lab, node: u8) -> anyhow::Result<Session> {
        let tap = format!("node{node}");
        let disk = lab.scratch_dir().path().join(format!("disk{node}"));
        lab.namespace().add_tap(&tap)?;
        lab.namespace()
            .run_ip(&format!("link set {tap} master {BRIDGE}"))?;
        std::fs::File::create(&disk)?.set_len(512 << 20)?;
        let config = lab.machine_with_nic(Device::network(
            "net0",
            NetBackend::Tap(tap),
            &format!("52:54:00:52:00:0{node}"),
        ));
        let config = config
            .cores(1)
            .memory_mib(128)
            .with_device(Device::disk(disk))
            .with_device(Device::new("entropy0", DeviceKind::Entropy));
        let settings = format!(
            "node={node} ip=10.77.0.{node}/24 cluster-key=key-of-the-lab-0123456789abcdef0123 founders=2 store=open"
        );
        let mut session = Session::start(&config.setting(&settings), WITHIN)?;
        session.wait_until_ready(WITHIN)?;
        format_disk(&mut session)?;
        Ok(session)
    }

    #[test]
    #[ignore = "it takes a minute"]
    fn redis_cli_finds_the_slots_and_the_shared_log_wraps() -> anyhow::Result<()> {
        let lab = Lab::new()?;
        let mut node = boot_in(&lab, 2)?;
        let _other = boot_in(&lab, 3)?;

        let redis_cli = |line: &str| {
            lab.try_run(
                "redis-cli",
                &format!("-h 10.77.0.2 {line}")
                    .split(' ')
                    .collect::<Vec<_>>(),
            )
        };
        let expect = |line: &str, expected: &str| {
            poll::until(line, WITHIN, || {
                let output = redis_cli(line)?;
                Ok((output.success && output.stdout.contains(expected)).then_some(()))
            })
            .with_context(|| format!("{:?}", redis_cli(line)))
        };

        run_admin(&mut node, "shard resize 2")?;
        expect("cluster keyslot {foo}bar", "12182")?;
        expect("mset foo one bar two", "OK")?;
        expect("get foo", "one")?;

        let root = lab.scratch_dir().path().join("ca.pem");
        std::fs::write(&root, node.run_within("tls authority", WITHIN)?.output)?;
        let tls = format!("-p 6380 --tls --cacert {}", root.display());
        expect(&format!("{tls} get foo"), "one")?;
        expect(&format!("{tls} client list"), "laddr=10.77.0.2:6380")?;

        // Write more than the log's capacity to one shard while the other shards are idle.
        let mut client =
            lab.in_namespace(|| Ok(redis::Client::open("redis://10.77.0.2")?.get_connection()?))?;
        client.set_read_timeout(Some(WITHIN))?;
        let mut pipeline = redis::pipe();
        for _ in 0..4 {
            pipeline.set("long", "x".repeat(20_000));
        }
        for _ in 0..125 {
            query(|| pipeline.query::<()>(&mut client))?;
        }

        run_admin(&mut node, "shard redirect on")?;
        expect("get foo", "MOVED 12182 10.77.0.3:6379")?;
        expect("-c set foo three", "OK")?;
        expect("-c get foo", "three")?;
        expect("-c mget foo bar", "three\ntwo")?;
        expect("cluster slots", "8192\n16383\n10.77.0.3\n6379")?;
        expect("cluster shards", "slots\n0\n8191")?;
        expect("--cluster check 10.77.0.2:6379", "All 16384 slots covered")?;
        Ok(())
    }
}
