//! The `network` and `netio` commands and their shared helpers.

pub(crate) mod netio;
pub(crate) mod network;
mod tables;

use super::cores::ForwardingCore;
use super::flows::FlowCache;
use super::path::DataPath;
use super::queues::RateShaper;
use super::{Fabric, NIC_COUNT};
use crate::config::capacity::Capacity;
use crate::net::network::Network;
use crate::subsystem::{Call, KernelContext};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::report::Value;

/// Free heap required to create the fabric, a network or a mirror port.
const NEEDED_BYTES: usize = 512 << 10;
/// The spare heap memory required for each connection that may be tracked. A connection uses about 150 bytes, so a full
/// table takes about a seventh of the spare memory.
const SPARE_BYTES_PER_CONNECTION: usize = 1024;
const NO_MEMORY: &str = "not enough free memory; see mem";

pub(super) fn check_memory(cx: &KernelContext) -> Result<(), &'static str> {
    (cx.spare_heap_bytes() >= NEEDED_BYTES)
        .then_some(())
        .ok_or(NO_MEMORY)
}

impl Network {
    /// Runs `work` on the data path, creating the fabric first if necessary.
    pub(super) fn change_fabric<R>(
        &mut self,
        cx: &mut KernelContext,
        work: impl FnOnce(&mut DataPath<'_>) -> R,
    ) -> Result<R, &'static str> {
        if self.fabric.is_none() {
            check_memory(cx)?;
            let connections = cx
                .capacity(Capacity::RoutedConnections)
                .min(cx.spare_heap_bytes() / SPARE_BYTES_PER_CONNECTION);
            let seed = u64::from_le_bytes(cx.random_bytes());
            self.fabric = Some(Box::new(Fabric::new(
                seed,
                cx.machine.clock_handle(),
                connections,
            )));
        }
        let fabric = invariant!(some self.fabric.as_mut(), "created above");
        let rx = self
            .stack
            .rx(&mut self.tcp, cx.now(), &mut cx.machine, &mut cx.handlers);
        Ok(fabric.with_data_path(rx, |path| {
            let result = work(path);
            path.fabric.is_changed = true;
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
        let (running, seed) =
            self.change_fabric(cx, |path| (path.fabric.cores.len(), path.fabric.flows.seed))?;
        let pairs =
            (0..NIC_COUNT).filter_map(|nic| Some(cx.machine.port(nic)?.extra_queue_pairs()));
        if pairs.max().unwrap_or(0) < count {
            return Err(
                "no card has enough queues; virtio-net needs mq=on, a pair for each core and one more",
            );
        }
        let started = (running..count).map(|rank| {
            check_memory(cx)?;
            ForwardingCore::start(&mut *cx.machine, rank, FlowCache::new(seed))
        });
        let started = started.collect::<Result<Vec<_>, _>>()?;
        self.change_fabric(cx, |path| {
            path.fabric.collect_core_counters();
            path.fabric.cores.extend(started);
            path.fabric.cores.truncate(count);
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

impl Fabric {
    pub(super) fn find_port(&self, full_name: &str) -> Result<usize, &'static str> {
        let found = match full_name.split_once('/') {
            Some((network, port)) => self.port_named(self.find(network)?, port),
            None => self.nic(full_name),
        };
        found.ok_or("no such port; use a card such as eth0, or NETWORK/PORT")
    }

    /// Returns a port's full name, which is either a NIC name such as `eth0` or `NETWORK/PORT`.
    pub(super) fn full_name(&self, index: usize) -> String {
        let port = &self.ports[index];
        match port.network.filter(|_| index >= NIC_COUNT) {
            Some(network) => alloc::format!("{}/{}", self.switches[network].name, port.name),
            None => port.name.clone(),
        }
    }
}

impl From<RateShaper> for Value<'_> {
    fn from(shaper: RateShaper) -> Self {
        shaper.bytes_per_s.map_or(Self::Text("none"), Self::Count)
    }
}
