//! Compares three-node clusters of the replicated store and etcd.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use super::writers::{self, WriteProtocol};
use super::{Metric, NamedSystem, Report, SHAPE, SystemUnderTest, compare};
use crate::cluster::{GuestCluster, GuestShape};
use crate::comparison::Comparison;
use crate::linux_server;
use crate::quantity::RatioTarget;

pub const METHOD_NOTE: &str = "Three nodes: each system has three guests on a switch in this program, and their clients reach them through QEMU's user network. Clients are spread over the nodes; each has a connection and writes values of 256 bytes, one after the other. etcd is asked by gRPC, as its own clients do it. The guests that are not measured stand still.";

const MEMBERS: u8 = 3;
const SERVER: &str = "/usr/bin/etcd";
const SERVE: &str = "/usr/bin/etcd --name node$node --data-dir /data/etcd --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://10.77.0.$node:2379 --listen-peer-urls http://10.77.0.$node:2380 --initial-advertise-peer-urls http://10.77.0.$node:2380 --initial-cluster node1=http://10.77.0.1:2380,node2=http://10.77.0.2:2380,node3=http://10.77.0.3:2380 --log-level error";
const ETCD_PORT: u16 = 2379;
const REDIS_PORT: u16 = 6379;
const WRITES_FOR: Duration = Duration::from_secs(4);
/// The warm-up time. Emulated code is slow on its first run, and etcd has a lot of code.
const WARM_UP_FOR: Duration = Duration::from_secs(15);
const WARM_UP_CLIENTS: Clients = 8;

/// Number of concurrent writers.
type Clients = usize;
const LOADS: &[Clients] = &[1, 64];

const VALUES: &[Metric] = &[
    Metric::rate("writes", RatioTarget::AtLeast(3.0)),
    Metric::latency("P99", |it| it.p99, RatioTarget::AtMost(0.333)),
];

pub fn comparisons() -> anyhow::Result<Vec<Comparison>> {
    let rayos = boot_rayos(MEMBERS, SHAPE)?;
    let (linux, etcd) = boot_etcd(WriteProtocol::Etcd, SHAPE)?;
    let ours: NamedSystem<Clients> = ("RayOS".to_string(), Rc::new(RefCell::new(rayos)));
    let name = format!("etcd on Linux {}", linux.version);
    let peer: NamedSystem<Clients> = (name, Rc::new(RefCell::new(etcd)));
    let comparisons = LOADS.iter().flat_map(|clients| {
        let conditions = format!("three nodes, {clients} at a time");
        compare(&conditions, *clients, &ours, &peer, VALUES)
    });
    Ok(comparisons.collect())
}

/// A cluster that stores values, and the protocol in which it accepts them.
pub struct ClusterMembers {
    cluster: GuestCluster,
    dialect: WriteProtocol,
    shards: usize,
}

pub fn boot_rayos(nodes: u8, shape: GuestShape) -> anyhow::Result<ClusterMembers> {
    let cluster = GuestCluster::boot_rayos(shape, nodes, REDIS_PORT)?;
    ClusterMembers::start(cluster, WriteProtocol::Redis, WRITES_FOR)
}

pub fn boot_etcd(
    dialect: WriteProtocol,
    shape: GuestShape,
) -> anyhow::Result<(xtask::linux::Guest, ClusterMembers)> {
    let linux = linux_server::prepare("etcd", SERVER, SERVE, &|_| Ok(()))?;
    let members = boot_linux(&linux, MEMBERS, dialect, ETCD_PORT, shape)?;
    Ok((linux, members))
}

pub fn boot_linux(
    linux: &xtask::linux::Guest,
    nodes: u8,
    dialect: WriteProtocol,
    port: u16,
    shape: GuestShape,
) -> anyhow::Result<ClusterMembers> {
    let cluster = GuestCluster::boot_linux(linux, shape, nodes, port)?;
    ClusterMembers::start(cluster, dialect, WARM_UP_FOR)
}

impl ClusterMembers {
    /// Waits until every member accepts writes, writes for the time `warm_up`, then pauses the members.
    fn start(
        cluster: GuestCluster,
        dialect: WriteProtocol,
        warm_up: Duration,
    ) -> anyhow::Result<ClusterMembers> {
        let mut members = ClusterMembers {
            cluster,
            dialect,
            shards: 1,
        };
        members.wait()?;
        // Ignore errors; the measured runs detect failing writes.
        let _ = writers::run_writers(
            dialect,
            &members.cluster.addresses,
            WARM_UP_CLIENTS,
            warm_up,
        );
        members.cluster.pause()?;
        Ok(members)
    }

    fn wait(&self) -> anyhow::Result<()> {
        let mut addresses = self.cluster.addresses.iter();
        addresses.try_for_each(|it| writers::wait_until_writable(self.dialect, *it))
    }

    /// Splits a RayOS store into `shards` shards. Other systems keep their layout.
    fn resize(&mut self, shards: usize) -> anyhow::Result<()> {
        if matches!(self.dialect, WriteProtocol::Redis) && self.shards != shards {
            self.cluster.run(&format!("shard resize {shards}"))?;
            self.shards = shards;
        }
        Ok(())
    }

    pub fn run_load(
        &mut self,
        dialect: WriteProtocol,
        clients: Clients,
        span: Duration,
        shards: usize,
    ) -> anyhow::Result<Report> {
        self.cluster.resume()?;
        // The members were paused one by one, so they may need to elect a leader first.
        let ready = self.wait().and_then(|()| self.resize(shards));
        let addresses = &self.cluster.addresses;
        let report = ready.and_then(|()| writers::run_writers(dialect, addresses, clients, span));
        self.cluster.pause()?;
        report
    }
}

impl SystemUnderTest<Clients> for ClusterMembers {
    fn measure(&mut self, clients: &Clients) -> anyhow::Result<Report> {
        self.run_load(self.dialect, *clients, WRITES_FOR, 1)
    }

    fn command_line(&self) -> String {
        self.cluster.command_line.clone()
    }
}
