//! SQLite on a volume, through power cuts.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use rayos_tests::form;
use rayos_tests::lab::containers::ContainerNode;
use xtask::examples;
use xtask::workspace::{self, TempDir};

use super::components::send;

const PORT: u16 = 7000;
/// Each takes a page of 4 KiB.
const ROWS: u64 = 50_000;
/// A manifest that fetches SQLite's sources, which `libsqlite3-sys` bundles.
const MANIFEST: &str = "package.name = 'sources'\nlib.path = 'none'\ndependencies.libsqlite3-sys = '=0.35.0'\n[workspace]";

fn build(scratch: &TempDir) -> anyhow::Result<PathBuf> {
    let [manifest, module] = ["Cargo.toml", "sqlite.wasm"].map(|it| scratch.path().join(it));
    fs::write(&manifest, MANIFEST)?;
    let mut cc = examples::c_compiler()?;
    cc.current_dir(examples::dependency_directory(&manifest, "libsqlite3-sys")?.join("sqlite3"));
    cc.arg(workspace::root().join("tests/programs/sqlite.c"));
    examples::run_checked(cc.args(["sqlite3.c", "-I.", "-o"]).arg(&module))?;
    Ok(module)
}

#[test]
fn a_database_of_200_mb_keeps_every_commit_through_20_power_cuts() -> anyhow::Result<()> {
    if form::skip_unless_long("it checks 200 MB twenty times; `--interop --long` runs it") {
        return Ok(());
    }
    let scratch = TempDir::new()?;
    let mut node = ContainerNode::boot("native", &[build(&scratch)?])?;
    node.run_container(
        "sqlite",
        "db",
        &format!("--port {PORT} --volume db:/data --memory 16M"),
    )?;
    let (mut committed, mut rollbacks) = (0, 0);
    for cuts in 0..=20 {
        let stream = send(&node, PORT, "\n")?;
        stream.set_read_timeout(Some(Duration::from_secs(600)))?;
        let mut lines = BufReader::new(stream.try_clone()?)
            .lines()
            .map_while(Result::ok);
        let mut next = || lines.next().context("the program does not answer");
        let journal = next()?;
        rollbacks += usize::from(journal == "hot journal");
        assert_eq!([next()?, next()?], ["ok", "1"], "after {cuts} cuts");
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
