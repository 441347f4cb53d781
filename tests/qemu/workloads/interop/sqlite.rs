//! SQLite on a volume, through power cuts and the loss of its node.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use rayos_tests::lab::containers::ContainerNode;
use rayos_tests::poll;
use rayos_tests::report::wait_for_lease;
use xtask::cluster::{Cluster, ClusterConfig};
use xtask::demo::Demo;
use xtask::examples;
use xtask::workspace::{self, TempDir};

use super::components::send;

const PORT: u16 = 7000;
/// Each takes a page of 4 KiB.
const ROWS: u64 = 50_000;
/// What the program prints if SQLite's integrity check passes, and no transaction is half applied.
const INTACT: [&str; 2] = ["ok", "1"];
/// Only detects a hang. Three emulated nodes leave the interpreter a fraction of a core, and it needs a minute.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(400);
/// A manifest that fetches SQLite's sources, which `libsqlite3-sys` bundles.
const MANIFEST: &str = "package.name = 'sources'\nlib.path = 'none'\ndependencies.libsqlite3-sys = '=0.35.0'\n[workspace]";

fn build(scratch: &TempDir, options: &[&str]) -> anyhow::Result<PathBuf> {
    let [manifest, module] = ["Cargo.toml", "sqlite.wasm"].map(|it| scratch.path().join(it));
    fs::write(&manifest, MANIFEST)?;
    let mut cc = examples::c_compiler()?;
    cc.args(options);
    cc.current_dir(examples::dependency_directory(&manifest, "libsqlite3-sys")?.join("sqlite3"));
    cc.arg(workspace::root().join("tests/programs/sqlite.c"));
    examples::run_checked(cc.args(["sqlite3.c", "-I.", "-o"]).arg(&module))?;
    Ok(module)
}

fn boot_cluster() -> anyhow::Result<Demo> {
    let mut plan = ClusterConfig::bootstrapped(3, "");
    // Interpreted programs get a sixteenth of this.
    plan.machine = plan.machine.memory_mib(768);
    let mut demo = Demo {
        cluster: Cluster::boot(&plan)?,
        at: 1,
    };
    wait_for_lease(demo.cluster.session(demo.at)?)?;
    // After a timeout, the repeated command may find that it "was started already".
    for (line, text) in [
        ("kv set ready yes", "OK"),
        ("diststore start --replicas 3", "started"),
    ] {
        demo.wait_until(line, |demo| {
            Ok(demo.cluster.run(demo.at, line)?.output.contains(text))
        })?;
    }
    Ok(demo)
}

/// What one start of the program has printed.
struct Start {
    node: u8,
    rows_found: u64,
    rows_committed: u64,
}

/// Waits until the service `db` has checked its database and committed, on a node other than `lost_node`.
fn wait_for_commit(demo: &mut Demo, lost_node: Option<u8>) -> anyhow::Result<Start> {
    poll::rarely_until("the database commits", COMMIT_TIMEOUT, || {
        read_start(demo, lost_node)
    })
}

fn read_start(demo: &mut Demo, lost_node: Option<u8>) -> anyhow::Result<Option<Start>> {
    let containers = demo.query_rows("schedule containers | where state=ready")?;
    let Some(container) = containers.first() else {
        return Ok(None);
    };
    let node = u8::try_from(container["node"].as_u64().context("no node")?)?;
    if Some(node) == lost_node {
        return Ok(None);
    }
    let name = container["name"].as_str().context("no name")?;
    let log = demo.cluster.run(node, &format!("containers logs {name}"))?;
    let lines: Vec<&str> = log.output.lines().collect();
    let [.., integrity, balance, found, "committing", committed] = lines[..] else {
        return Ok(None);
    };
    ensure!([integrity, balance] == INTACT, "{}", log.output);
    Ok(Some(Start {
        node,
        rows_found: found.parse()?,
        rows_committed: committed.parse()?,
    }))
}

#[test]
#[ignore = "the failover of a Compose project is the short form"]
fn a_database_keeps_its_committed_rows_when_its_node_is_killed() -> anyhow::Result<()> {
    let scratch = TempDir::new()?;
    // For two commits, optimising SQLite or compiling it to machine code would take longer than all the rest.
    let options = [
        "-O0",
        "-fno-sanitize=undefined",
        "-Wl,-z,stack-size=1048576",
    ];
    let module = build(&scratch, &options)?;
    let demo = &mut boot_cluster()?;
    demo.pull_image("sqlite", fs::read(module)?)?;
    demo.run("schedule run sqlite --name db --volume db:/data --disk 16M --memory 16M -- once")?;
    let before = wait_for_commit(demo, None)?;
    demo.wait_until("all nodes have the image", |demo| {
        Ok(!demo.run("schedule show db | json")?.contains("false"))
    })?;
    demo.cluster.crash(before.node)?;
    demo.at = before.node % 3 + 1;
    let after = wait_for_commit(demo, Some(before.node))?;
    ensure!(
        after.rows_found >= before.rows_committed,
        "{} of {} rows are left",
        after.rows_found,
        before.rows_committed
    );
    Ok(())
}

#[test]
#[ignore = "it checks 200 MB twenty times"]
fn a_database_of_200_mb_keeps_every_commit_through_20_power_cuts() -> anyhow::Result<()> {
    let scratch = TempDir::new()?;
    let mut node = ContainerNode::boot("native", &[build(&scratch, &[])?])?;
    node.run_container(
        "sqlite",
        "db",
        &format!("--port {PORT} --volume db:/data --memory 16M"),
    )?;

    let mut committed = 0;
    let mut rollbacks = 0;
    for cuts in 0..=20 {
        let stream = send(&node, PORT, "\n")?;
        stream.set_read_timeout(Some(Duration::from_secs(600)))?;
        let mut lines = BufReader::new(stream.try_clone()?)
            .lines()
            .map_while(Result::ok);
        let mut next = || lines.next().context("the program does not answer");

        let journal = next()?;
        rollbacks += usize::from(journal == "hot journal");
        assert_eq!([next()?, next()?], INTACT, "after {cuts} cuts");
        let found: u64 = next()?.parse()?;
        println!("after {cuts} cuts: {journal}, {found} rows, {committed} acknowledged");
        ensure!(found >= committed, "committed rows are lost");

        loop {
            assert_eq!(next()?, "committing");
            if committed >= ROWS.max(found + 200) {
                break;
            }
            committed = next()?.parse()?;
        }

        // Each command delays the cut further into the commit.
        for _ in 0..2 * cuts {
            ensure!(node.container_field("db", "state")? == "running");
        }
        node.cut_power()?;
        stream.set_nonblocking(true)?;
        committed = lines.flat_map(|it| it.parse()).fold(committed, u64::max);
        node.guest.run("containers start db")?;
    }

    ensure!(rollbacks > 0, "no cut has interrupted a commit");
    let files = node
        .guest
        .run("containers volumes show db | where name=db")?;
    ensure!(files.column("files", "size_bytes")?[0].as_u64() > Some(200_000_000));
    node.guest.check_health()
}
