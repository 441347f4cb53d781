//! What QEMU and RayOS count while a load runs.

use std::collections::BTreeMap;
use std::fmt;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::pc::Pc;
use crate::guest::table;
use crate::linux_containers::ContainerHost;
use crate::processor_time;

pub const DISK_WRITES: &str = "disk writes";
pub const PROCESSOR_MS: &str = "ms of the emulator";

#[derive(Debug, Default, PartialEq)]
pub struct Counts(BTreeMap<String, f64>);

impl Counts {
    pub fn get(&self, name: &str) -> f64 {
        self.0.get(name).copied().unwrap_or_default()
    }

    pub fn sum(&self) -> f64 {
        self.0.values().sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn divided_by(mut self, divisor: f64) -> Counts {
        self.0.values_mut().for_each(|count| *count /= divisor);
        self
    }

    fn add(&mut self, name: &str, count: f64) {
        if count > 0.0 {
            *self.0.entry(name.into()).or_default() += count;
        }
    }

    fn add_increase(&mut self, before: &Counts, after: &Counts) {
        for (name, count) in &after.0 {
            self.add(name, count - before.get(name));
        }
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.0.iter().map(|(name, it)| format!("{it:.2} {name}"));
        formatter.write_str(&Vec::from_iter(parts).join(", "))
    }
}

/// The counters of RayOS's virtual machines, by the machine's name.
type MachineCounts = BTreeMap<String, Counts>;

/// What has happened during some work.
#[derive(Default)]
pub struct Activity {
    /// By reason. Only RayOS counts them.
    pub exits: Counts,
    pub events: Counts,
}

/// Counts what happens during `work`.
///
/// Reading RayOS's counters is work for the node, so the counters that it would distort most are read closest to `work`.
pub fn count<T>(pc: &mut Pc, work: impl FnOnce(&Pc) -> Result<T>) -> Result<(T, Activity)> {
    let exits_before = read_exits(&mut pc.host)?;
    let node_before = read_node(&mut pc.host)?;
    let emulator_before = read_emulator(&mut pc.host)?;
    let result = work(pc)?;

    let mut activity = Activity::default();
    let events = &mut activity.events;
    events.add_increase(&emulator_before, &read_emulator(&mut pc.host)?);
    events.add_increase(&node_before, &read_node(&mut pc.host)?);
    activity.exits = increase_of_all(&exits_before, &read_exits(&mut pc.host)?);
    Ok((result, activity))
}

/// A machine that has ended takes its counters with it, so the totals of a node cannot be subtracted.
fn increase_of_all(before: &MachineCounts, after: &MachineCounts) -> Counts {
    let mut total = Counts::default();
    for (machine, counts) in after {
        total.add_increase(before.get(machine).unwrap_or(&Counts::default()), counts);
    }
    total
}

fn read_exits(host: &mut ContainerHost) -> Result<MachineCounts> {
    let mut machines = MachineCounts::new();
    if !host.guest.is_rayos() {
        return Ok(machines);
    }
    for machine in rows(&host.run("vm list")?, "virtual machines")? {
        let name = machine[0].as_str().context("a machine has no name")?;
        let exits = machines.entry(name.into()).or_default();
        for row in rows(&host.run(&format!("vm stats {name}"))?, "exits")? {
            exits.add(row[0].as_str().context("no reason")?, number(&row[1])?);
        }
    }
    Ok(machines)
}

fn read_node(host: &mut ContainerHost) -> Result<Counts> {
    let mut counts = Counts::default();
    if host.guest.is_rayos() {
        counts.add("ticks", field(&host.run("uptime")?, "uptime", "ticks")?);
    }
    Ok(counts)
}

fn read_emulator(host: &mut ContainerHost) -> Result<Counts> {
    let mut counts = Counts::default();
    let machine = host.guest.machine()?;
    let disks = machine.qmp().execute("query-blockstats", json!({}))?;
    for (name, key) in [
        (DISK_WRITES, "wr_operations"),
        ("disk reads", "rd_operations"),
        ("disk flushes", "flush_operations"),
        ("bytes written", "wr_bytes"),
    ] {
        counts.add(name, number(&disks[0]["stats"][key])?);
    }
    counts.add(PROCESSOR_MS, processor_time::read_ms(machine.pid())?);
    Ok(counts)
}

fn rows<'a>(document: &'a Value, title: &str) -> Result<&'a Vec<Value>> {
    let rows = table(document, title).and_then(|it| it["rows"].as_array());
    rows.with_context(|| format!("no table {title} in {document}"))
}

fn field(document: &Value, title: &str, name: &str) -> Result<f64> {
    let value = table(document, title).and_then(|it| it["fields"][name].as_f64());
    value.with_context(|| format!("no {name} in {document}"))
}

fn number(value: &Value) -> Result<f64> {
    value.as_f64().context("a counter is missing")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_that_has_ended_does_not_hide_the_exits_of_others() {
        let halts = |count| Counts([("halt".into(), count)].into());
        let before = [("ended".into(), halts(900.0)), ("old".into(), halts(10.0))];
        let after = [("new".into(), halts(2.0)), ("old".into(), halts(15.0))];
        assert_eq!(increase_of_all(&before.into(), &after.into()), halts(7.0));
    }
}
