//! Finds out whether the removal of nodes ends the ledger.
//!
//! A member compares the ledger's members with the cluster's. Other admitted nodes know nothing of the ledger, so its
//! members register in a table of the store. That table is only used for messages, and for refusals that an admin can
//! override.

use super::{Lookup, Notary, RunningLedger, Stage};
use crate::cluster::kv::{Database, TableUpdate};
use crate::cluster::{Cluster, is_enrollable};
use crate::storage::Storage;
use crate::subsystem::KernelContext;
use alloc::string::ToString;
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::time::Duration;
use rayos_pbft::QuorumSizes;

/// Holds `USED`, `EMPTY` or `RETIRED` for each node that has been a member of the current ledger.
const TABLE: &str = "ledger-members";
const USED: &[u8] = b"used";
const EMPTY: &[u8] = b"empty";
/// The node has left the ledger, or has seen it end.
const RETIRED: &[u8] = b"retired";
/// Founds the ledger of admitted nodes. All know that, so it does not register while the ledger is empty.
const FOUNDER: u8 = 1;
const REGISTER_INTERVAL: Duration = Duration::from_secs(1);
pub(super) const ENDED: &str =
    "the notary's ledger has ended: too many of its members were removed from the cluster";

fn is_removed(cx: &KernelContext, node: u8) -> bool {
    let nodes = &cx.get::<Cluster>().keyring().nodes;
    nodes.get(&node).is_some_and(|it| it.is_revoked)
}

/// Whether `predicate` holds for the number and the value of a registered node.
fn any_registered(cx: &KernelContext, predicate: impl Fn(u8, &[u8]) -> bool) -> bool {
    let Some((_, Some(table))) = cx.get::<Database>().table(TABLE) else {
        return false;
    };
    table.iter().any(|(field, value)| {
        let node = str::from_utf8(field).unwrap_or_default().parse::<u8>();
        node.is_ok_and(|node| predicate(node, value))
    })
}

fn is_registered_as(cx: &KernelContext, node: u8, state: &[u8]) -> bool {
    any_registered(cx, |other, value| other == node && value == state)
}

fn is_retired(cx: &KernelContext, node: u8) -> bool {
    is_removed(cx, node) || is_registered_as(cx, node, RETIRED)
}

/// The nodes that were removed from the cluster, but are still in the table.
fn removed_registered_nodes(cx: &KernelContext) -> Vec<u8> {
    let mut nodes = Vec::new();
    for &node in cx.get::<Cluster>().keyring().nodes.keys() {
        if is_removed(cx, node) && any_registered(cx, |other, _| other == node) {
            nodes.push(node);
        }
    }
    nodes
}

/// The ledger's members that are still in the cluster.
fn survivors(cx: &KernelContext, running: &RunningLedger) -> Vec<u8> {
    let nodes = running.members().list().iter().map(|it| it.node);
    nodes.filter(|it| !is_removed(cx, *it)).collect()
}

fn has_quorum(cx: &KernelContext, running: &RunningLedger) -> bool {
    survivors(cx, running).len() >= running.members().sizes().quorum
}

pub(super) fn has_ended(cx: &KernelContext) -> bool {
    match &cx.get::<Notary>().stage {
        Stage::Running(running) if running.is_member() => !has_quorum(cx, running),
        Stage::Running(_) | Stage::Bootstrapping(..) if is_enrollable(cx.get::<Storage>(), cx) => {
            is_retired(cx, FOUNDER) && !any_registered(cx, |node, _| !is_retired(cx, node))
        }
        _ => false,
    }
}

/// Fails if a command would wait for a quorum in vain.
pub(super) fn check_alive(cx: &KernelContext) -> Result<(), Failure> {
    if has_ended(cx) {
        return Err(ENDED.into());
    }
    Ok(())
}

/// Returns this node's copy of the ledger, which stays readable after its end.
pub(super) fn local_ledger(cx: &KernelContext) -> Result<&RunningLedger, Failure> {
    match cx.get::<Notary>().running() {
        Err(_) if has_ended(cx) => Err(ENDED.into()),
        result => result,
    }
}

impl Notary {
    /// Returns a note if a ledger with entries has ended.
    pub(crate) fn end_note(&self, cx: &KernelContext) -> Option<&'static str> {
        let was_used = self.has_entries() || any_registered(cx, |_, value| value != EMPTY);
        (was_used && has_ended(cx)).then_some(ENDED)
    }

    /// Whether the removal of `node` would end a ledger that has entries. Only a member knows that for certain.
    pub(crate) fn ledger_needs(&self, cx: &KernelContext, node: u8) -> bool {
        if let Stage::Running(running) = &self.stage
            && running.is_member()
        {
            let nodes = survivors(cx, running);
            let quorum = running.members().sizes().quorum;
            return self.has_entries() && nodes.contains(&node) && nodes.len() == quorum;
        }

        // The table does not show whether removed nodes are still members, so the real quorum may be larger.
        let mut nodes = Vec::from_iter(cx.get::<Cluster>().keyring().nodes.keys().copied());
        nodes.retain(|it| !is_removed(cx, *it) && is_registered_as(cx, *it, USED));
        nodes.contains(&node) && nodes.len() == QuorumSizes::of(nodes.len()).quorum
    }

    fn has_entries(&self) -> bool {
        matches!(&self.stage, Stage::Running(it) if it.consensus.bft.state().entries > 0)
    }

    /// Returns this node's value for the table, if it needs one.
    fn registration(&self, cx: &KernelContext) -> Option<&'static [u8]> {
        let Stage::Running(running) = &self.stage else {
            return None;
        };
        let is_registered = any_registered(cx, |node, _| node == self.node);
        if !running.is_member() {
            is_registered.then_some(RETIRED)
        } else if !has_quorum(cx, running) {
            Some(RETIRED)
        } else if self.has_entries() {
            Some(USED)
        } else {
            // After a rescue, even the founder must replace its value for the old ledger.
            (is_registered || self.node != FOUNDER).then_some(EMPTY)
        }
    }

    pub(super) fn register(&mut self, cx: &mut KernelContext) {
        if cx.now() < self.register_at {
            return;
        }
        self.register_at = cx.now() + REGISTER_INTERVAL;
        if !is_enrollable(cx.get::<Storage>(), cx) {
            return;
        }
        let Some(state) = self.registration(cx) else {
            return;
        };
        // A change of members is an entry. So if the ledger is empty, removed nodes belong to one before a rescue.
        let outdated = if state == EMPTY {
            removed_registered_nodes(cx)
        } else {
            Vec::new()
        };
        let is_current = is_registered_as(cx, self.node, state) && outdated.is_empty();
        if is_current || !cx.get::<Database>().has_leader() {
            return;
        }
        let mut update = TableUpdate::new(TABLE).put(&self.node.to_string(), state);
        for node in outdated {
            update = update.delete(&node.to_string());
        }
        cx.get_mut::<Database>().update_table(update);
    }
}
