//! A client of the replicated store that handles leader changes.
//!
//! A slow host can cause an election or a timeout at any moment. The store then answers with one of its documented
//! temporary errors, and the client sends the request again. Any other error fails the test.

use std::time::Duration;

use anyhow::{Context, ensure};
use rayos_tests::poll;
use rayos_tests::report::Report;
use redis::RedisResult;
use xtask::cluster::Cluster;
use xtask::session::Session;

pub const TIMEOUT: Duration = Duration::from_secs(120);
const TEMPORARY_ERRORS: [&str; 4] = ["CLUSTERDOWN", "LOADING", "UNKNOWN", "TRYAGAIN"];

/// Runs a shell command once; `None` after a temporary error.
pub fn try_run(session: &mut Session, line: &str) -> anyhow::Result<Option<String>> {
    let answer = session.run_within(line, TIMEOUT)?;
    let is_temporary = TEMPORARY_ERRORS.iter().any(|it| answer.output.contains(it));
    ensure!(answer.ok || is_temporary, "{line}: {}", answer.output);
    Ok(answer.ok.then_some(answer.output))
}

/// Runs an idempotent shell command, and returns its output.
pub fn run(session: &mut Session, line: &str) -> anyhow::Result<String> {
    poll::until(line, TIMEOUT, || try_run(session, line))
}

/// Sends an idempotent Redis request, and returns the first reply that is not a temporary error.
pub fn query<T>(mut request: impl FnMut() -> RedisResult<T>) -> anyhow::Result<T> {
    poll::until("a reply", TIMEOUT, || match request() {
        Err(error) if TEMPORARY_ERRORS.contains(&error.code().unwrap_or_default()) => Ok(None),
        reply => Ok(Some(reply?)),
    })
}

/// Returns the Raft term of `node`, or `None` if the node does not have `role`.
pub fn term_if_role(cluster: &mut Cluster, node: u8, role: &str) -> anyhow::Result<Option<u64>> {
    let report = Report::parse(&cluster.run(node, "raft status | json")?.output)?;
    // These fields are missing right after boot, while the node is still reading its disk.
    let raft = report.fields("raft").ok().filter(|it| it["role"] == role);
    raft.map(|it| it["term"].as_u64().context("no term"))
        .transpose()
}

/// Waits until a node reports that it is the Raft leader, and returns its number.
pub fn wait_for_leader(cluster: &mut Cluster) -> anyhow::Result<u8> {
    poll::until("a leader", TIMEOUT, || {
        for node in cluster.node_numbers() {
            if term_if_role(cluster, node, "leader")?.is_some() {
                return Ok(Some(node));
            }
        }
        Ok(None)
    })
}

/// Returns the ID of the latest `SET` trace on `node`.
pub fn latest_set_trace_id(cluster: &mut Cluster, node: u8) -> anyhow::Result<String> {
    let report = Report::parse(&run(cluster.session(node)?, "trace spans | json")?)?;
    let subcommands = report.column("requests", "summary")?;
    let row = subcommands.iter().rposition(|it| *it == "set");
    let row = row.with_context(|| format!("no trace of a SET: {report:?}"))?;
    let id = report.column("requests", "trace")?[row].as_str();
    Ok(id.context("no ID")?.to_string())
}
