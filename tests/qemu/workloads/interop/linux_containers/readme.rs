//! The README's promise: a project and its data outlive any one of three PCs.
//!
//! The test types the README's first commands, with the project `tests/applications/shop`.

use anyhow::{Context, Result, bail, ensure};
use rayos_tests::book::Document;
use rayos_tests::lab::HOST;
use rayos_tests::lab::pcs::{FLOATING, Pc, Site, WITHIN, retry};
use rayos_tests::poll;
use xtask::registry::StockRegistry;

const README_ADDRESS: &str = "192.168.1.50";
const CONTAINER: &str = "shop-web-1";
const CURL_OPTIONS: &str = "-sS --fail-with-body --noproxy * --connect-timeout 2 --max-time 60";
/// The exit codes of curl for a connection that was refused, has timed out or has broken off.
const CONNECTION_ERRORS: [i32; 6] = [7, 18, 28, 52, 55, 56];

/// Returns the README's first commands as a script for the lab's cluster.
fn readme_script() -> Result<String> {
    let blocks = Document::read("README.md").blocks();
    let block = blocks.first().context("the README has no commands")?;
    let commands = block.content().replace("$ ", "");
    Ok(commands.replace(README_ADDRESS, &FLOATING.to_string()))
}

/// Sends a request to the cluster's address, and returns the body of the first response.
///
/// The request is repeated only after a connection error, because the address and the container may be moving.
fn request(site: &Site, options: &[&str]) -> Result<String> {
    let url = format!("http://{FLOATING}:3000/cgi-bin/orders");
    let mut arguments = Vec::from_iter(CURL_OPTIONS.split(' '));
    arguments.extend_from_slice(options);
    arguments.push(&url);

    poll::rarely_until("a response from the shop", WITHIN, || {
        let curl = site.lab.try_run("curl", &arguments)?;
        eprint!("{}", curl.stderr);
        match curl.exit_code {
            Some(0) => Ok(Some(curl.stdout)),
            Some(code) if CONNECTION_ERRORS.contains(&code) => Ok(None),
            _ => bail!("{}{}", curl.stderr, curl.stdout),
        }
    })
}

/// Returns the node on which `pc` shows the container as ready.
fn container_node(pc: &mut Pc) -> Result<Option<u64>> {
    let report = pc.report("schedule containers")?;
    let names = report.text_column("containers", "name")?;
    let states = report.text_column("containers", "state")?;
    let nodes = report.column("containers", "node")?;

    let mut rows = names.iter().zip(&states);
    let row = rows.position(|(name, state)| name.starts_with(CONTAINER) && state == "ready");
    Ok(row.and_then(|row| nodes[row].as_u64()))
}

/// Waits until the container is ready on one of `pcs`, and returns the index of that PC.
fn wait_for_container(pcs: &mut [Pc]) -> Result<usize> {
    poll::rarely_until("a ready container on a running PC", WITHIN, || {
        let node = container_node(&mut pcs[0])?;
        Ok(pcs.iter().position(|pc| node == Some(u64::from(pc.number))))
    })
}

/// Waits until each of `pcs` has a replica of every volume. On a slow host, a replica can be out of sync for a while.
fn wait_for_replicas(pcs: &mut [Pc]) -> Result<()> {
    let pc_count = pcs.len();
    poll::rarely_until("a replica of each volume on each PC", WITHIN, || {
        let report = pcs[0].report("diststore volumes")?;
        let in_sync = report.text_column("volumes", "in_sync")?;
        ensure!(!in_sync.is_empty(), "the project has no distributed volume");

        let mut counts = in_sync.iter().map(|nodes| nodes.split(',').count());
        let is_replicated = counts.all(|count| count == pc_count);
        Ok(is_replicated.then_some(()))
    })
}

fn deploy_write_kill_and_read(site: &Site, pcs: &mut Vec<Pc>) -> Result<()> {
    let script = format!("cd tests/applications\n{}", readme_script()?);
    let docker = site.docker(FLOATING)?;
    // If the host stalls the holder of the address for seconds, the cluster takes it for dead and resets its
    // connections. Like a user, the test then types the commands again.
    retry("the README's commands", || docker.run(&script))?;
    wait_for_container(pcs)?;

    let lines = Vec::from_iter((1..=1000).map(|number| format!("order {number}: tea")));
    let orders = lines.join("\n");
    let written = request(site, &["--data-binary", &orders])?;
    ensure!(written == orders, "the write has returned {written:?}");
    wait_for_replicas(pcs)?;

    let index = wait_for_container(pcs)?;
    let victim = pcs.remove(index);
    println!("cutting the power of PC {}", victim.number);
    drop(victim);

    wait_for_container(pcs)?;
    let found = request(site, &[])?;
    ensure!(found == orders, "the read has returned {found:?}");
    Ok(())
}

/// Checks the promise on a new cluster, after these commands.
fn check_promise(settings: &[&str]) -> Result<()> {
    let mut site = Site::for_linux_containers()?;
    site.memory_mib = 768;
    let registry = StockRegistry::start_in(site.lab.namespace())?;
    let mut pcs = site.cluster()?;
    site.ssh(&format!("containers registry set {HOST}:{}", registry.port))?;
    for line in settings {
        site.ssh(line)?;
    }

    let result = deploy_write_kill_and_read(&site, &mut pcs);
    if let Err(error) = &result {
        println!("{error:#}");
        for pc in &mut pcs {
            pc.print(&[
                "status problems",
                "schedule containers",
                "diststore volumes",
                "log",
            ])?;
        }
    }
    result
}

#[test]
fn a_compose_project_and_its_data_outlive_their_pc() -> Result<()> {
    check_promise(&[])
}

#[test]
#[ignore = "it waits for replicas that never come"]
fn the_check_of_the_promise_fails_when_volumes_are_not_replicated() {
    let error = check_promise(&["diststore start --replicas 1"]).unwrap_err();
    let text = format!("{error:#}");
    assert!(text.contains("a replica of each volume"), "{text}");
}
