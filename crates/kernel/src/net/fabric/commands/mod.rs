//! The `network` and `netio` commands and their shared helpers.

pub(crate) mod netio;
pub(crate) mod network;
mod tables;

use crate::cmdline::capacity::Capacity;
use crate::net::Lookup;
use crate::net::netio::Netio;
use crate::net::netio::cores::ForwardingCore;
use crate::net::netio::path::DataPath;
use crate::net::network::Network;
use crate::subsystem::{Call, KernelContext};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_fabric::Fabric;
use rayos_fabric::flows::FlowCache;
use rayos_ip::nics::NIC_COUNT;

/// Free heap required to create the fabric, a network or a mirror port.
const NEEDED_BYTES: usize = 512 << 10;
/// The spare heap memory required for each connection that may be tracked. A connection uses about 150 bytes, so a full
/// table takes about a seventh of the spare memory.
const SPARE_BYTES_PER_CONNECTION: usize = 1024;
const NO_MEMORY: &str = "not enough free memory; see mem";

pub(super) fn check_memory(cx: &KernelContext) -> Result<(), &'static str> {
    if cx.spare_heap_bytes() < NEEDED_BYTES {
        return Err(NO_MEMORY);
    }
    Ok(())
}

impl Network {
    /// Runs `work` on the data path, creating the fabric first if necessary.
    pub(super) fn change_fabric<R>(
        &mut self,
        cx: &mut KernelContext,
        work: impl FnOnce(&mut DataPath<'_>) -> R,
    ) -> Result<R, &'static str> {
        if self.netio.is_none() {
            check_memory(cx)?;
            let connections = cx
                .capacity(Capacity::RoutedConnections)
                .min(cx.spare_heap_bytes() / SPARE_BYTES_PER_CONNECTION);
            let seed = u64::from_le_bytes(cx.random_bytes());
            self.netio = Some(Box::new(Netio::new(
                seed,
                cx.machine.clock_handle(),
                connections,
            )));
        }
        let netio = invariant!(some self.netio.as_mut(), "created above");
        let rx = self
            .stack
            .rx(&mut self.tcp, cx.now(), &mut cx.machine, &mut *cx.handlers);
        Ok(netio.with_data_path(rx, |path| {
            let result = work(path);
            path.netio.fabric.is_changed = true;
            path.reconfigure();
            path.flush();
            result
        }))
    }

    /// Sets the number of forwarding cores; changes nothing on failure.
    pub(super) fn dedicate_cores(
        &mut self,
        cx: &mut KernelContext,
        count: usize,
    ) -> Result<(), &'static str> {
        let (running, seed) = self.change_fabric(cx, |path| {
            (path.netio.cores.len(), path.netio.fabric.flows.seed)
        })?;
        let pairs =
            (0..NIC_COUNT).filter_map(|nic| Some(cx.machine.port(nic)?.extra_queue_pairs()));
        if pairs.max().unwrap_or(0) < count {
            return Err(
                "no card has enough queues; virtio-net needs mq=on, a pair for each core and one more",
            );
        }
        let mut started = Vec::new();
        for rank in running..count {
            check_memory(cx)?;
            let core = ForwardingCore::start(&mut *cx.machine, rank, FlowCache::new(seed))?;
            started.push(core);
        }
        self.change_fabric(cx, |path| {
            path.netio.collect_core_counters();
            path.netio.cores.extend(started);
            path.netio.cores.truncate(count);
        })
    }
}

/// The first `N` arguments, which the command table makes mandatory.
fn required_arguments<const N: usize>(call: &Call) -> [String; N] {
    core::array::from_fn(|index| call.text(index).unwrap_or_default().into())
}

fn fabric(cx: &KernelContext) -> Option<&Fabric> {
    cx.get::<Network>().fabric()
}
