//! Tells the errors that a test must wait out from those that fail it.

use std::fmt;

/// Parts of the messages that a healthy cluster may cause for a while, in lower case.
const MESSAGES: &[&str] = &[
    // The store has no leader, or is busy.
    "try again",
    "tryagain",
    "clusterdown",
    "no result arrived in time",
    "has not reached the cluster yet",
    "the cluster has not confirmed it",
    "this node has lost the cluster",
    "the replicated store does not answer",
    "too few replicas answer",
    // A node has just booted, and has not found or read its disk.
    "there is no disk",
    "only a newly installed node",
    "there is no replicated data",
    "the store is not running on this node",
    "error: loading",
    "loading the store",
    "loading the dataset",
    "distributed storage is not running",
    // A node has not noticed yet that another has died, or has returned.
    "needs no rescue",
    "voters would be left",
    // A node has not heard yet of a login that another has created.
    "permission denied (",
    "wrongpass",
    "invalidaccesskeyid",
    // No node serves the address, or its holder has changed.
    "connection refused",
    "connection reset",
    "connection closed",
    "connection timed out",
    "closed by remote host",
    "closed the connection",
    "lost connection",
    "broken pipe",
    "no route to host",
    "network is unreachable",
    "failed to connect",
    "empty reply from server",
    "returned error: 503",
];

/// The context of an error which only means that what a test waits for has not happened yet.
#[derive(Debug)]
pub struct NotYet;

impl fmt::Display for NotYet {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("not yet")
    }
}

/// Fails with a transient error that quotes `seen`, unless `condition` holds.
pub fn ensure_yet(condition: bool, seen: &str) -> anyhow::Result<()> {
    if !condition {
        return Err(anyhow::anyhow!("{seen}").context(NotYet));
    }
    Ok(())
}

pub(super) fn is_transient(error: &anyhow::Error) -> bool {
    let text = format!("{error:#}").to_lowercase();
    error.is::<NotYet>() || MESSAGES.iter().any(|it| text.contains(it))
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::anyhow;

    #[test]
    fn an_election_or_an_unmet_condition_is_transient_and_a_refusal_is_not() {
        let election = anyhow!("error: CLUSTERDOWN The cluster is down");
        assert!(is_transient(&election.context("kv set a b")));

        let unmet = ensure_yet(false, "2 voters").unwrap_err();
        assert!(is_transient(&unmet.context("raft nodes")));

        assert!(!is_transient(&anyhow!("error: no such object")));
    }
}
