//! `bench latency`: compares a durable write on three nodes with its floor.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context;
use serde_json::Value;

use super::SHAPE;
use super::single::PORT;
use super::writers::{self, WriteProtocol};
use crate::cluster::GuestCluster;
use crate::comparison::{Bench, Comparison, Contender, Sample};
use crate::disk::{self, DiskGuest};
use crate::quantity::{RatioTarget, Unit};
use crate::statistics::Samples;

const NOTE: &str = "One client writes 256 bytes at a time to the leader of three nodes. The floor is the sum of the client's round trip (a SELECT), a round trip between two nodes (`cluster ping`), and a write with a flush on the raw disk of a fourth guest.";
const RUN_FOR: Duration = Duration::from_secs(2);
const PINGS: usize = 51;

pub fn bench() -> anyhow::Result<Bench> {
    let mut raw_disk = disk::boot_rayos()?;
    let cluster = Rc::new(RefCell::new(GuestCluster::boot_rayos(SHAPE, 3, PORT)?));
    let same_cluster = cluster.clone();
    let write = move || median_at_leader(&mut cluster.borrow_mut(), WriteProtocol::Redis);
    let floor = move || {
        let cluster = &mut *same_cluster.borrow_mut();
        let mut sample = median_at_leader(cluster, WriteProtocol::RedisNoop)?;
        let parts = [sample.value, round_trip(cluster)?, flush(&mut raw_disk)?];
        eprintln!(
            "client, nodes, disk: {}",
            parts.map(|it| Unit::Time.format(it)).join(", ")
        );
        sample.value = parts.iter().sum();
        Ok(sample)
    };
    Ok(Bench {
        name: "latency",
        notes: vec![NOTE.into()],
        comparisons: vec![Comparison {
            conditions: "three nodes, SET, P50".into(),
            ours: Contender::new("RayOS", write),
            peer: Contender::new("the floor", floor),
            unit: Unit::Time,
            promise: RatioTarget::AtMost(1.5),
        }],
    })
}

fn number(cluster: &mut GuestCluster, command: &str, field: &str) -> anyhow::Result<f64> {
    let answer: Value = serde_json::from_str(&cluster.run(&format!("{command} | json"))?)?;
    answer["report"][0]["fields"][field]
        .as_f64()
        .with_context(|| format!("no {field} in {answer}"))
}

fn median_at_leader(cluster: &mut GuestCluster, protocol: WriteProtocol) -> anyhow::Result<Sample> {
    writers::wait_until_writable(WriteProtocol::Redis, cluster.addresses[0])?;
    let leader = number(cluster, "raft status", "leader")? as usize;
    let report = writers::run_writers(protocol, &cluster.addresses[leader - 1..], 1, RUN_FOR)?;
    Ok(Sample {
        value: report.p50,
        command_line: cluster.command_line.clone(),
    })
}

fn round_trip(cluster: &mut GuestCluster) -> anyhow::Result<f64> {
    let times = (0..PINGS).map(|_| number(cluster, "cluster ping 2 --size 256", "round_trip_ns"));
    let times = Samples::new(times.collect::<anyhow::Result<_>>()?);
    Ok(times.context("no ping was sent")?.median() / 1e9)
}

fn flush(disk: &mut DiskGuest) -> anyhow::Result<f64> {
    let guest = disk.as_mut();
    guest.resume()?;
    let rate = disk::load::measure_rayos(guest, "sync-write-4k", 1);
    guest.pause()?;
    Ok(rate?.recip())
}
