//! The cluster with real clients: Redis's own tests, libraries that were written for Redis, and Linux.

mod outages;
mod queues;
mod update;

use std::time::Duration;

use anyhow::{Context, ensure};
use rayos_tests::report::wait_for_lease;
use xtask::cluster::{Cluster, ClusterConfig};
use xtask::deadline::Deadline;
use xtask::{process, public_suite, workspace};

use super::client::run;

/// Waits until a node has caught up with the log, and returns the host's port for its store.
fn wait_for_store(cluster: &mut Cluster, node: u8) -> anyhow::Result<u16> {
    wait_for_lease(cluster.session(node)?)?;
    run(cluster.session(node)?, "kv set ready yes")?;
    cluster.host_port(node, 6379).context("no port")
}

#[test]
#[ignore = "it downloads the suite"]
fn a_node_passes_98_percent_of_the_redis_suite() -> anyhow::Result<()> {
    let checkout = public_suite::REDIS.fetch()?;
    let mut plan = ClusterConfig::bootstrapped(1, "store=open");
    plan.machine = plan.machine.memory_mib(1024);
    let mut cluster = Cluster::boot(&plan)?;
    let port = wait_for_store(&mut cluster, 1)?.to_string();
    let mut suite =
        process::bound_command(&workspace::root().join("tests/clients/redis/suite.tcl"));
    suite
        .arg(checkout)
        .args(["127.0.0.1", &port, "--percent", "98"]);
    let status = process::run(&mut suite, Deadline::after(Duration::from_secs(4 * 3600)))?;
    ensure!(status.success(), "{}", process::describe_exit(status));
    Ok(())
}
