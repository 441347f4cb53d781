//! Compares three-node clusters of the replicated store and etcd.
//!
//! Each cluster has its own switch.

use std::cell::RefCell;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context;
use xtask::cluster::{Cluster, ClusterConfig, NetworkFaults, Switch};
use xtask::qemu::{Machine, forward};
use xtask::workspace::TempDir;

use super::linux_guest::{self, PrepareFn};
use super::writers::{self, WriteProtocol};
use super::{DISK_MIB, MEMORY_MIB, Metric, NamedSystem, Report, SystemUnderTest, compare};
use crate::comparison::Comparison;
use crate::disk::image::Image;
use crate::guest::Guest;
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
    let rayos = boot_rayos(MEMBERS, plan)?;
    let (linux, etcd) = boot_etcd(WriteProtocol::Etcd, plan)?;
    let ours: NamedSystem<Clients> = ("RayOS".to_string(), Rc::new(RefCell::new(rayos)));
    let name = format!("etcd on Linux {}", linux.version);
    let peer: NamedSystem<Clients> = (name, Rc::new(RefCell::new(etcd)));
    let comparisons = LOADS.iter().flat_map(|clients| {
        let conditions = format!("three nodes, {clients} at a time");
        compare(&conditions, *clients, &ours, &peer, VALUES)
    });
    Ok(comparisons.collect())
}

/// The guests of a cluster, and the host ports forwarded to them.
pub struct ClusterMembers {
    // The guests, which must be dropped before the switch and the disks.
    guests: Guests,
    dialect: WriteProtocol,
    ports: Vec<SocketAddr>,
    shards: usize,
    /// Command line of the first guest.
    command_line: String,
    _switch: Option<Switch>,
    _disks: Disks,
}

enum Guests {
    RayOs(Cluster),
    Linux(Vec<Guest>),
}

type Planner = fn(u8, &str, PrepareFn<'_>) -> anyhow::Result<(ClusterConfig, Disks)>;

pub fn boot_rayos(nodes: u8, plan: Planner) -> anyhow::Result<ClusterMembers> {
    let (plan, disks) = plan(nodes, &format!("founders={nodes} store=open"), &|_| Ok(()))?;
    let cluster = Cluster::boot(&plan)?;
    let ports = cluster
        .node_numbers()
        .map(|node| cluster.host_port(node, REDIS_PORT));
    let ports = ports.collect::<Option<Vec<u16>>>();
    let ports = ports.context("a node has no port")?;
    ClusterMembers::start(
        Guests::RayOs(cluster),
        WriteProtocol::Redis,
        ports,
        None,
        disks,
    )
}

pub fn boot_etcd(
    dialect: WriteProtocol,
    plan: Planner,
) -> anyhow::Result<(xtask::linux::Guest, ClusterMembers)> {
    let linux = linux_guest::prepare("etcd", SERVER, SERVE, &|_| Ok(()))?;
    let members = boot_linux(&linux, MEMBERS, dialect, ETCD_PORT, plan)?;
    Ok((linux, members))
}

pub fn boot_linux(
    linux: &xtask::linux::Guest,
    nodes: u8,
    dialect: WriteProtocol,
    port: u16,
    plan: Planner,
) -> anyhow::Result<ClusterMembers> {
    let settings = "net.ifnames=0 eth0=10.0.2.15/24";
    let (plan, disks) = plan(nodes, settings, &linux_guest::format_ext4)?;
    let count = usize::from(nodes);
    let switch = Switch::new(
        disks.directory.path(),
        count,
        NetworkFaults::default(),
        plan.seed,
    )?;
    let (mut guests, mut ports) = (Vec::new(), Vec::new());
    for node in 1..=nodes {
        let config = plan
            .create_node(node, &switch, disks.directory.path())?
            .config;
        let config = config.setting(&format!("eth1=10.77.0.{node}/24"));
        let marker = linux_guest::START_MARKER;
        let mut guest = Guest::boot_linux(config.clone(), &linux.kernel, &linux.initramfs, marker)?;
        let forward = forward::open_free(guest.machine()?, &config, port)?;
        ports.push(forward.host_port);
        guests.push(guest);
    }
    ClusterMembers::start(Guests::Linux(guests), dialect, ports, Some(switch), disks)
}

/// The members' disk images and the directory that contains them.
pub struct Disks {
    _images: Vec<Image>,
    directory: TempDir,
}

/// Plans identical machines for every system, calling `prepare` on each disk.
pub fn plan(
    nodes: u8,
    settings: &str,
    prepare: PrepareFn<'_>,
) -> anyhow::Result<(ClusterConfig, Disks)> {
    let directory = TempDir::new().context("cannot create a temporary directory")?;
    let mut images = Vec::new();
    for node in 1..=nodes {
        let node_directory = directory.path().join(format!("node{node}"));
        let image = Image::create(&node_directory, "disk0.img", DISK_MIB)?;
        prepare(image.path())?;
        images.push(image);
    }
    Ok(plan_with(nodes, settings, directory, images))
}

/// Like `plan`, but with sparse disk images, for large clusters.
pub fn sparse_plan(
    nodes: u8,
    settings: &str,
    prepare: PrepareFn<'_>,
) -> anyhow::Result<(ClusterConfig, Disks)> {
    let directory = TempDir::new().context("cannot create a temporary directory")?;
    for node in 1..=nodes {
        let node_directory = directory.path().join(format!("node{node}"));
        std::fs::create_dir(&node_directory)?;
        std::fs::File::create(node_directory.join("disk0.img"))?
            .set_len((DISK_MIB as u64) << 20)?;
        prepare(&node_directory.join("disk0.img"))?;
    }
    Ok(plan_with(nodes, settings, directory, Vec::new()))
}

fn plan_with(
    nodes: u8,
    settings: &str,
    directory: TempDir,
    images: Vec<Image>,
) -> (ClusterConfig, Disks) {
    let mut plan = ClusterConfig::new(nodes);
    plan.machine = plan.machine.memory_mib(MEMORY_MIB).setting(settings);
    plan.disks = Some(directory.path().to_path_buf());
    let disks = Disks {
        _images: images,
        directory,
    };
    (plan, disks)
}

impl ClusterMembers {
    /// Waits until every member accepts writes, then pauses them.
    fn start(
        guests: Guests,
        dialect: WriteProtocol,
        ports: Vec<u16>,
        switch: Option<Switch>,
        disks: Disks,
    ) -> anyhow::Result<ClusterMembers> {
        let address = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let mut members = ClusterMembers {
            guests,
            dialect,
            ports: ports.into_iter().map(address).collect(),
            shards: 1,
            command_line: String::new(),
            _switch: switch,
            _disks: disks,
        };
        members.wait()?;
        // Warm up and ignore errors; the measured runs detect failing writes.
        let span = match members.guests {
            Guests::RayOs(_) => WRITES_FOR,
            Guests::Linux(_) => WARM_UP_FOR,
        };
        let _ = writers::run_writers(dialect, &members.ports, WARM_UP_CLIENTS, span);
        let mut command_lines = Vec::new();
        members.each(|machine| {
            command_lines.push(machine.command_line().to_string());
            machine.qmp().pause()
        })?;
        members.command_line = command_lines.swap_remove(0);
        Ok(members)
    }

    fn wait(&self) -> anyhow::Result<()> {
        let mut ports = self.ports.iter();
        ports.try_for_each(|port| writers::wait_until_writable(self.dialect, *port))
    }

    fn each(
        &mut self,
        mut action: impl FnMut(&mut Machine) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        match &mut self.guests {
            Guests::Linux(guests) => guests
                .iter_mut()
                .try_for_each(|guest| action(guest.machine()?)),
            Guests::RayOs(cluster) => cluster.node_numbers().try_for_each(|node| {
                let machine = cluster.session(node)?.machine();
                action(machine.context("the node has no machine")?)
            }),
        }
    }

    fn resize(&mut self, shards: usize) -> anyhow::Result<()> {
        if let Guests::RayOs(cluster) = &mut self.guests
            && self.shards != shards
        {
            let answer = cluster.run(1, &format!("shard resize {shards}"))?;
            anyhow::ensure!(answer.ok, "{}", answer.output);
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
        self.each(|machine| machine.qmp().resume())?;
        // The members were paused one by one, so they may need to elect a leader first.
        let ready = self.wait().and_then(|()| self.resize(shards));
        let report = ready.and_then(|()| writers::run_writers(dialect, &self.ports, clients, span));
        self.each(|machine| machine.qmp().pause())?;
        report
    }
}

impl SystemUnderTest<Clients> for ClusterMembers {
    fn measure(&mut self, clients: &Clients) -> anyhow::Result<Report> {
        self.run_load(self.dialect, *clients, WRITES_FOR, 1)
    }

    fn command_line(&self) -> String {
        self.command_line.clone()
    }
}
