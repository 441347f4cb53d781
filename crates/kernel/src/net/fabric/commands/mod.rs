//! The commands `network` and `netio`, and what they share.

pub mod netio;
pub mod network;
mod tables;

use super::classes::Pace;
use super::cores::ForwardingCore;
use super::flows::FlowCache;
use super::path::Path;
use super::{CARDS, Fabric, ROUTED_CONNECTIONS_MAX};
use crate::net::network::Network;
use crate::subsystem::{Around, Call, Then};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use rayos_base::quantity::Quantity;
use rayos_base::report::{Report, Value};
use rayos_base::unit::Unit;

/// The heap that must be free for a fabric, a network or a mirror port.
const NEEDED_BYTES: usize = 512 << 10;
/// A connection takes about 150 bytes, so they get a seventh of the spare heap at most.
const SPARE_BYTES_A_CONNECTION: usize = 1024;
const NO_MEMORY: &str = "not enough free memory; see mem";
const RATE: &str = "a rate such as 100mbit or 10MB/s, at least 8kbit; or none";

fn check_memory(around: &Around) -> Result<(), &'static str> {
    (around.spare_bytes() >= NEEDED_BYTES)
        .then_some(())
        .ok_or(NO_MEMORY)
}

impl Network {
    /// Changes the fabric, which is made if there is none.
    pub(super) fn change_fabric<R>(
        &mut self,
        around: &mut Around,
        work: impl FnOnce(&mut Path<'_>) -> R,
    ) -> Result<R, &'static str> {
        if self.fabric.is_none() {
            check_memory(around)?;
            let connections =
                ROUTED_CONNECTIONS_MAX.min(around.spare_bytes() / SPARE_BYTES_A_CONNECTION);
            let seed = u64::from_le_bytes(around.seed());
            self.fabric = Some(Box::new(Fabric::new(
                seed,
                around.machine.watch(),
                connections,
            )));
        }
        around.is_unsaved = true;
        let now = around.now();
        let result = self.on_path(now, (&mut around.machine, &mut around.handlers), |path| {
            let result = work(path);
            path.fabric.is_changed = true;
            path.settle();
            path.flush();
            result
        });
        result.ok_or(NO_MEMORY)
    }

    /// Has so many cores forward; nothing changes if they cannot.
    pub(super) fn dedicate_cores(
        &mut self,
        around: &mut Around,
        count: usize,
    ) -> Result<(), &'static str> {
        let (running, seed) = self.change_fabric(around, |path| {
            (path.fabric.cores.len(), path.fabric.flows.seed)
        })?;
        let pairs = (0..CARDS).filter_map(|card| Some(around.machine.port(card)?.further_pairs()));
        if pairs.max().unwrap_or(0) < count {
            return Err(
                "no card has enough queues; virtio-net needs mq=on, a pair for each core and one more",
            );
        }
        let started = (running..count).map(|rank| {
            check_memory(around)?;
            ForwardingCore::start(&mut *around.machine, rank, FlowCache::new(seed))
        });
        let started = started.collect::<Result<Vec<_>, _>>()?;
        self.change_fabric(around, |path| {
            path.fabric.count_cores();
            path.fabric.cores.extend(started);
            path.fabric.cores.truncate(count);
        })
    }
}

/// Changes the fabric, and says what `work` says.
fn configure(
    around: &mut Around,
    report: &mut Report,
    work: impl FnOnce(&mut Path<'_>) -> Result<String, Failure>,
) -> Result<Then, Failure> {
    let said = around.with(|network: &mut Network, around| network.change_fabric(around, work));
    report.text("").line(said??.as_str());
    Ok(Then::Done)
}

/// The arguments that the row requires.
fn words<'a, const N: usize>(call: &Call<'a>) -> [&'a str; N] {
    core::array::from_fn(|index| call.text(index).unwrap_or_default())
}

fn parse_rate(word: &str) -> Option<Pace> {
    if word == "none" {
        return Some(Pace::default());
    }
    // `mbit` is to bits what `mb` is to bytes.
    let (word, bits) = word.strip_suffix("it").map_or((word, 1), |it| (it, 8));
    let rate = Quantity::parse(word, Unit::BytesPerSecond)?.whole()? / bits;
    (rate >= 1000).then_some(Pace::new(Some(rate)))
}

fn fabric(around: &Around) -> Option<&Fabric> {
    around.get::<Network>().fabric()
}

impl Fabric {
    pub(super) fn find_port(&self, full_name: &str) -> Result<usize, &'static str> {
        let found = match full_name.split_once('/') {
            Some((network, port)) => self.port_named(self.find(network)?, port),
            None => self.card(full_name),
        };
        found.ok_or("no such port; use a card such as eth0, or NETWORK/PORT")
    }

    /// `eth0`, or `NETWORK/PORT`.
    pub(super) fn full_name(&self, index: usize) -> String {
        let port = &self.ports[index];
        match port.network.filter(|_| index >= CARDS) {
            Some(network) => alloc::format!("{}/{}", self.switches[network].name, port.name),
            None => port.name.clone(),
        }
    }
}

impl From<Pace> for Value<'_> {
    fn from(pace: Pace) -> Self {
        pace.bytes_per_s.map_or(Self::Text("none"), Self::Count)
    }
}
