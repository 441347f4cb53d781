//! How long a service with a large image is down after its node has died.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rayos_tests::poll;
use xtask::cluster::ClusterConfig;

use super::RegistrySite;

const PAGE: &str = "hello from a large image";
const UNPACK_WITHIN: Duration = Duration::from_secs(3600);

fn node_of_service(site: &mut RegistrySite) -> Result<u8> {
    site.wait_for_page("large", 8081, PAGE)?;
    let rows = site
        .nodes
        .query_rows("schedule containers | where state=ready")?;
    let node = rows.first().and_then(|it| it["node"].as_u64());
    Ok(node.context("no replica is ready")? as u8)
}

/// Kills a node, and returns the time until another node serves the page.
fn time_failover(site: &mut RegistrySite, victim: u8) -> Result<Duration> {
    site.nodes.at = victim % 3 + 1;
    site.nodes.cluster.crash(victim)?;
    let started = Instant::now();
    site.wait_for_page("large", 8081, PAGE)?;
    Ok(started.elapsed())
}

/// The times depend on the host's speed, so they are only printed.
#[test]
#[ignore = "three nodes unpack a gigabyte"]
fn every_node_has_unpacked_a_large_image_before_the_first_failover() -> Result<()> {
    let mut plan = ClusterConfig::new(3);
    plan.disk_bytes = 8 << 30;
    let mut site = RegistrySite::boot_with(plan, 1280)?;
    site.registry.push_large_image()?;
    site.expect_within(
        "schedule run large:1 -p 8081:80 --restart always",
        true,
        "created",
        UNPACK_WITHIN,
    )?;
    for node in 1..=3 {
        poll::rarely_until("the unpacked image", UNPACK_WITHIN, || {
            let snapshots = site.nodes.cluster.run(node, "storage snapshots")?.output;
            Ok(snapshots.contains("image.").then_some(()))
        })?;
    }

    let home = node_of_service(&mut site)?;
    let first = time_failover(&mut site, home)?;
    let standby = node_of_service(&mut site)?;

    // The second failover leads back to the node that has run the service.
    site.nodes.cluster.start(&[home])?;
    site.wait_until_ready()?;
    site.run(&format!("schedule drain {}", 6 - home - standby))?;
    site.wait_until("status", |it| it.contains("3 of 3 up"))?;
    let second = time_failover(&mut site, standby)?;

    // The times depend on the host's speed, so only the simulator bounds them.
    let ratio = first.as_secs_f64() / second.as_secs_f64();
    println!("first failover {first:.1?}, second {second:.1?}, ratio {ratio:.2}");
    Ok(())
}
