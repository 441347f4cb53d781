//! `bench shards`: compares the sharded store with PostgreSQL and etcd.
//!
//! It measures writes and transactions for different numbers of nodes and shards.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use super::members::{ClusterMembers, boot_etcd, boot_linux, boot_rayos};
use super::writers::WriteProtocol;
use super::{Metric, NamedSystem, Report, SHAPE, SystemUnderTest, compare, postgres};
use crate::cluster::GuestShape;
use crate::comparison::Bench;
use crate::quantity::RatioTarget;

const NOTE: &str = "16 clients are spread over the nodes. A write stores 256 bytes; a transaction stores two such values atomically, under keys that no other client uses. All disks are sparse files. The guests that are not measured stand still. More nodes can only be faster on a host with a core for each.";
const SPARSE: GuestShape = GuestShape {
    is_sparse: true,
    ..SHAPE
};
const CLIENTS: usize = 16;
const WRITES_FOR: Duration = Duration::from_millis(2500);

const SHOWN: &[Metric] = &[Metric::rate("commits", RatioTarget::Nothing)];
const AHEAD: &[Metric] = &[Metric::rate("commits", RatioTarget::AtLeast(1.0))];

/// A cluster and its clients' protocol. The load parameter is the number of shards.
struct Workload(Rc<RefCell<ClusterMembers>>, WriteProtocol);

fn party(
    name: &str,
    members: &Rc<RefCell<ClusterMembers>>,
    dialect: WriteProtocol,
) -> NamedSystem<usize> {
    (
        name.into(),
        Rc::new(RefCell::new(Workload(members.clone(), dialect))),
    )
}

pub fn bench() -> anyhow::Result<Bench> {
    let shared = |members| Rc::new(RefCell::new(members));
    let postgres = boot_linux(
        &postgres::guest()?,
        1,
        WriteProtocol::PostgresPairs,
        postgres::PORT,
        SPARSE,
    )?;
    let postgres = party(
        "PostgreSQL",
        &shared(postgres),
        WriteProtocol::PostgresPairs,
    );

    let etcd = party(
        "etcd",
        &shared(boot_etcd(WriteProtocol::EtcdPairs, SPARSE)?.1),
        WriteProtocol::EtcdPairs,
    );

    let mut comparisons = Vec::new();
    for (nodes, peer) in [(1, Some(postgres)), (3, Some(etcd)), (5, None)] {
        let members = shared(boot_rayos(nodes, SPARSE)?);
        let pairs = party("RayOS transactions", &members, WriteProtocol::RedisPairs);
        let writes = party("RayOS writes", &members, WriteProtocol::Redis);
        for shards in [1, 4, 16] {
            let conditions = format!("nodes {nodes}, shards {shards}");
            comparisons.extend(compare(&conditions, shards, &pairs, &writes, SHOWN));
            if let Some(peer) = peer.as_ref().filter(|_| shards == 16) {
                comparisons.extend(compare(&conditions, shards, &pairs, peer, AHEAD));
            }
        }
    }

    Ok(Bench {
        name: "shards",
        notes: vec![NOTE.into()],
        comparisons,
    })
}

impl SystemUnderTest<usize> for Workload {
    fn measure(&mut self, shards: &usize) -> anyhow::Result<Report> {
        self.0
            .borrow_mut()
            .run_load(self.1, CLIENTS, WRITES_FOR, *shards)
    }

    fn command_line(&self) -> String {
        self.0.borrow().command_line()
    }
}
