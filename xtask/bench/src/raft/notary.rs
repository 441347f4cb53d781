//! `bench bft`: compares the notary and the replicated store on four nodes.

use std::cell::RefCell;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context;
use xtask::cluster::Cluster;

use super::writers::{self, WriteProtocol};
use super::{Metric, NamedSystem, Report, SHAPE, SystemUnderTest, compare};
use crate::cluster::Disks;
use crate::comparison::Bench;
use crate::quantity::RatioTarget;

const NOTE: &str = "Four guests on a switch in this program run both at the same time, and only one of them is asked. Clients are spread over the nodes; each has a connection and sends commands by HTTP, one after the other: `bft append` and `kv set`, both with 256 bytes.";

const MEMBERS: u8 = 4;
/// The nodes' API token.
pub const TOKEN: &str = "token-of-a-benchmark";
const WRITES_FOR: Duration = Duration::from_secs(10);
const HTTP_PORT: u16 = 80;

/// Number of concurrent writers; a node runs four commands at once.
type Clients = usize;
const LOADS: &[Clients] = &[1, 16];

const VALUES: &[Metric] = &[
    Metric::rate("writes", RatioTarget::AtLeast(0.1)),
    Metric::latency("P50", |it| it.p50, RatioTarget::AtMost(10.0)),
    Metric::latency("P99", |it| it.p99, RatioTarget::AtMost(10.0)),
];

struct Nodes {
    // The cluster, which must be dropped before the disks.
    cluster: Cluster,
    ports: Vec<SocketAddr>,
    _disks: Disks,
}

/// One of the replicated services on the nodes.
struct ReplicatedService {
    nodes: Rc<RefCell<Nodes>>,
    dialect: WriteProtocol,
}

pub fn bench() -> anyhow::Result<Bench> {
    let settings = format!("founders={MEMBERS} token={TOKEN}");
    let (plan, disks) = SHAPE.plan(MEMBERS, &settings, &|_| Ok(()))?;
    let cluster = Cluster::boot(&plan)?;

    let ports = cluster
        .node_numbers()
        .map(|node| cluster.host_port(node, HTTP_PORT));
    let ports = ports.collect::<Option<Vec<u16>>>();
    let ports = ports.context("a node has no port")?.into_iter();
    let nodes = Rc::new(RefCell::new(Nodes {
        ports: ports
            .map(|port| (Ipv4Addr::LOCALHOST, port).into())
            .collect(),
        cluster,
        _disks: disks,
    }));

    let party = |name: &str, command| -> anyhow::Result<NamedSystem<Clients>> {
        let dialect = WriteProtocol::Command(command);
        let nodes = nodes.clone();
        for port in &nodes.borrow().ports {
            writers::wait_until_writable(dialect, *port)?;
        }
        let service = ReplicatedService { nodes, dialect };
        Ok((name.to_string(), Rc::new(RefCell::new(service))))
    };
    let ours = party("notary", "bft/append/KEYVALUE")?;
    let peer = party("replicated store", "kv/set/KEY/VALUE")?;

    let comparisons = LOADS.iter().flat_map(|clients| {
        let conditions = format!("four nodes, {clients} at a time");
        compare(&conditions, *clients, &ours, &peer, VALUES)
    });
    Ok(Bench {
        name: "bft",
        notes: vec![NOTE.to_string()],
        comparisons: comparisons.collect(),
    })
}

impl SystemUnderTest<Clients> for ReplicatedService {
    fn measure(&mut self, clients: &Clients) -> anyhow::Result<Report> {
        let nodes = self.nodes.borrow();
        writers::run_writers(self.dialect, &nodes.ports, *clients, WRITES_FOR)
    }

    fn command_line(&self) -> String {
        let mut nodes = self.nodes.borrow_mut();
        let session = nodes.cluster.session(1);
        let machine = session.ok().and_then(|session| session.machine());
        machine.map_or_else(String::new, |machine| machine.command_line().to_string())
    }
}
