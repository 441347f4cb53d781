//! `bench allocators`: records and replays a node's heap operations.
//!
//! The replay is done by `crates/allocators`.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::json;
use xtask::deadline::Deadline;
use xtask::outcome::Outcome;
use xtask::workspace::{self, TempDir};
use xtask::{examples, process};

use crate::containers::node::{DISK_MIB, Node, Runtime};
use crate::guest::{Guest, table};
use crate::net::guest::GUEST;
use crate::net::load::measure_http;
use crate::raft::single::redis_benchmark;

const TIMEOUT: Duration = Duration::from_secs(600);
/// The size of the store's disk, from which the store derives its quota.
const STORE_DISK_MIB: usize = 1024;
const PORT: u16 = 20_000;
const SETTINGS: &str = "heap-debug=trace store=open";

pub fn command() -> anyhow::Result<ExitCode> {
    let scratch = TempDir::new()?;
    let target = workspace::target_dir().join("allocators");
    let modules = [(
        "handler",
        examples::build("examples/handler.c", scratch.path())?,
    )];

    std::fs::create_dir_all(&target)?;
    let traces = ["store", "containers"].map(|name| target.join(name));
    for trace in &traces {
        let (modules, disk_mib) = if trace.ends_with("store") {
            (&[][..], STORE_DISK_MIB)
        } else {
            (&modules[..], DISK_MIB)
        };
        let (mut node, network) = Node::boot_rayos(modules, 256, disk_mib, SETTINGS)?;
        node.guest.resume()?;

        if modules.is_empty() {
            let deadline = Deadline::after(Duration::from_secs(20));
            while let Err(error) = redis_benchmark(&network, "SET", 1, 1) {
                ensure!(!deadline.is_expired(), error);
            }
            for command in ["SET", "GET", "SET"] {
                redis_benchmark(&network, command, 8, 10_000)?;
            }
        } else {
            node.start_server(Runtime::RayOs, PORT)?;
            measure_http(&network, GUEST, PORT)?;
        }

        save(&mut node.guest, trace)?;
    }

    let mut cargo = workspace::cargo();
    cargo
        .current_dir(workspace::root().join("crates/allocators"))
        .env("CARGO_TARGET_DIR", target);
    cargo
        .args(["run", "--quiet", "--release", "--locked"])
        .args(traces);
    ensure!(
        process::run(&mut cargo, Deadline::after(TIMEOUT))?.success(),
        "the replay has failed"
    );
    Ok(Outcome::Success.into())
}

fn save(guest: &mut Guest, file: &Path) -> anyhow::Result<()> {
    let document = guest.run_rayos("mem trace", TIMEOUT)?;
    let trace = &table(&document, "trace").context("no trace")?["fields"];
    let range =
        json!({ "val": trace["physical_address"], "size": trace["size_bytes"], "filename": file });
    guest
        .machine()?
        .qmp()
        .execute_until("pmemsave", range, Deadline::after(TIMEOUT))
        .map(drop)
}
