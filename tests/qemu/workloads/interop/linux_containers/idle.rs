//! A sleeping container leaves its node alone, and is still watched.

use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result};
use rayos_tests::poll;
use rayos_tests::report::Report;

use super::{HEALTHY_PORT_PROBE, PORT_PROBE, RegistrySite, WITHIN};

/// It spans several reports of the init.
const WINDOW_SECONDS: u64 = 30;
/// Under emulation there are about four.
const EXITS_PER_SECOND_MAX: u64 = 5;
/// Sleeps until a client connects, so that the init is not involved in waking it. It then exceeds its limit.
const SLEEPER: &str = "nc -l -p 80 -e true; tail /dev/zero; exec sleep 9999";

/// Returns the node's uptime in seconds, and the exits of the machine.
fn read_exits(site: &mut RegistrySite, machine: &str) -> Result<(u64, u64)> {
    let session = site.nodes.cluster.session(1)?;
    let statistics = Report::query(session, &format!("vm stats {machine} | json"))?;
    let exits = statistics.number_column("exits", "count")?.iter().sum();
    let uptime_ns = Report::query(session, "uptime | json")?.number("uptime", "uptime_ns")?;
    Ok((uptime_ns / 1_000_000_000, exits))
}

#[test]
#[ignore = "it waits until a container has slept for minutes"]
fn a_sleeping_container_causes_few_exits_and_is_noticed_when_it_wakes() -> Result<()> {
    let mut site = RegistrySite::boot(1, 512)?;
    site.run(&format!(
        "containers run busybox:1 -m 32M -p 8081:80 -- sh -c '{SLEEPER}'"
    ))?;
    let machines = site.nodes.query_rows("vm list")?;
    let mut names = machines.iter().filter_map(|it| it["name"].as_str());
    let machine = names.find(|it| it.starts_with("busybox."));
    let machine = machine.context("the container has no machine")?;

    // A young container is watched closely, and Linux's own timers back off only slowly.
    poll::until("few exits", WITHIN, || {
        let (start_s, before) = read_exits(&mut site, machine)?;
        poll::prolong_fault(Duration::from_secs(WINDOW_SECONDS));
        let (end_s, after) = read_exits(&mut site, machine)?;
        println!("{} exits in {} s", after - before, end_s - start_s);
        let allowed = EXITS_PER_SECOND_MAX * (end_s - start_s);
        Ok((after - before <= allowed).then_some(()))
    })?;

    site.expect(HEALTHY_PORT_PROBE, true, "busybox")?;
    let port = site.nodes.cluster.forward_port(1, 8081)?;
    let _client = TcpStream::connect(("127.0.0.1", port))?;
    site.wait_for(PORT_PROBE, "nothing listens")?;
    site.wait_for("status", "busybox has reached its memory limit")
}
