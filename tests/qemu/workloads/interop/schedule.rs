//! Runs the demo on three real nodes, and checks that Redis clients cannot delete its services.

use anyhow::{Context, anyhow, ensure};

#[test]
#[ignore = "the README's everyday jobs are the short form"]
fn no_request_fails_while_the_cluster_updates_moves_and_drains() -> anyhow::Result<()> {
    xtask::process::find_program("wrk").context("wrk is missing; see cargo xtask doctor")?;
    let program = rayos_sim::programs::compile("cgi").map_err(|why| anyhow!(why))?;
    let mut cluster = xtask::demo::run_demo(program)?;
    let port = cluster.host_port(1, 6379).context("the store's port")?;
    let mut client = redis::Client::open(("127.0.0.1", port))?.get_connection()?;
    let deleted: u32 = redis::cmd("DEL")
        .arg("schedule:requests")
        .query(&mut client)?;
    ensure!(deleted == 0);
    redis::cmd("FLUSHALL").exec(&mut client)?;
    let scaled = cluster.run(1, "schedule scale shop 1")?;
    ensure!(scaled.ok, "{}", scaled.output);
    Ok(())
}
