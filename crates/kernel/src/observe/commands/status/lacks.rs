//! Finds what a cluster with applications lacks to survive a bad day.

use crate::backup::Backups;
use crate::clients::NetClients;
use crate::observe::Lookup;
use crate::observe::monitor::has_receiver;
use crate::observe::problems::Problem;
use crate::subsystem::KernelContext;
use crate::workloads::schedule::overview::{ClusterOverview, node_without_spare_room};
use alloc::format;
use alloc::vec::Vec;
use rayos_monitoring::alert::rule::Severity;

pub(super) struct Lack {
    /// A word or two for the summary.
    pub name: &'static str,
    /// The advice for the list of problems.
    pub note: Problem,
}

pub(super) fn find(cx: &KernelContext, cluster: &ClusterOverview) -> Vec<Lack> {
    let mut lacks = Vec::new();
    if cluster.services.is_empty() {
        return lacks;
    }
    let mut add = |name: &'static str, text: &str, next: &str| {
        let note = Problem::new(Severity::Info, text, next);
        lacks.push(Lack { name, note });
    };

    if !has_receiver(cx) {
        add("receiver", "alerts have no receiver", "help monitor");
    }
    if !cx.get::<Backups>().has_schedule() {
        add("backup", "no backup is scheduled", "help backup");
    }
    if !cx.get::<NetClients>().time.has_server(cx.now()) {
        add("time server", "the clock has no time server", "help date");
    }
    if let Some(node) = node_without_spare_room(cx) {
        let text = format!("the applications of node {node} would not fit on other nodes");
        add("spare memory", &text, "schedule resources");
    }
    lacks
}
