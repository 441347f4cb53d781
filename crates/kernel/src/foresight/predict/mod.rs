//! Forecasts: the readings of the node, and the commands.

pub(super) mod commands;
pub(super) mod history;

use super::Lookup;
use crate::net::network::Network;
use crate::subsystem::KernelContext;
use rayos_anomaly::predict::ResourceTotals;

pub(super) fn read_machine(cx: &KernelContext, totals: &mut ResourceTotals) {
    let free = cx.machine.heap_free_bytes();
    let memory_used = cx.memory().total_bytes.saturating_sub(free);
    let connections = cx.get::<Network>().tcp().view().connections;
    totals.set_machine(
        memory_used,
        connections.used,
        cx.jobs.pending_count() as u64,
    );
}
