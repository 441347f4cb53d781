//! Compares one node of the replicated store with a Redis that syncs its log, using `redis-benchmark`.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context;
use xtask::namespace::Namespace;
use xtask::process;
use xtask::qemu::QemuConfig;

use super::writers::{self, WriteProtocol};
use super::{NamedSystem, Report, SHAPE, SystemUnderTest, compare};
use crate::comparison::Comparison;
use crate::disk::image::Image;
use crate::guest::Guest;
use crate::linux_server;
use crate::net::guest::{GUEST, PREFIX_LEN, TapGuest};
use crate::runs::PARITY_METRICS;

pub const METHOD_NOTE: &str = "One node: each guest has a network namespace of its own on this host with a tap, in which `redis-benchmark` runs with 50 connections, 5,000 keys and values of 3 bytes, and a raw image of its own, written once before. Redis has `appendonly yes` and `appendfsync always` on ext4. `EVALSHA` runs a fixed-window rate limiter, and `XADD` appends to one stream of about 1,000 entries. The guest that is not measured stands still.";

pub const PORT: u16 = 6379;
const SERVER: &str = "/usr/bin/redis-server";
const SERVE: &str = "/usr/bin/redis-server --bind 0.0.0.0 --protected-mode no --dir /data --save '' --appendonly yes --appendfsync always";
const LOAD_TIMEOUT: Duration = Duration::from_secs(120);
const RATE_LIMITER: &str = "local count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('EXPIRE', KEYS[1], ARGV[1]) end
return count <= tonumber(ARGV[2]) and 1 or 0";

#[derive(Clone, Copy)]
struct Load {
    command: &'static str,
    pipeline: u32,
    /// The number of requests, chosen so that a run takes a second or two.
    requests: u32,
}

const LOADS: &[Load] = &[
    load("SET", 1, 10_000),
    load("GET", 1, 30_000),
    load("INCR", 1, 10_000),
    load("SET", 16, 100_000),
    load("GET", 16, 200_000),
    load("INCR", 16, 100_000),
    load("EVALSHA", 1, 10_000),
    load("XADD", 1, 10_000),
];

const fn load(command: &'static str, pipeline: u32, requests: u32) -> Load {
    Load {
        command,
        pipeline,
        requests,
    }
}

pub fn comparisons() -> anyhow::Result<Vec<Comparison>> {
    let rayos = boot("raft-rayos.img", |config, _| {
        let config = config.setting(&format!("ip={GUEST}/{PREFIX_LEN} store=open"));
        let mut guest = Guest::boot_rayos(config)?;
        guest.format_disk()?;
        Ok(guest)
    })?;
    let linux = linux_server::prepare("redis", SERVER, SERVE, &|_| Ok(()))?;
    let redis = boot("raft-redis.img", |config, image| {
        linux_server::format_ext4(image)?;
        let config = config.setting(&format!("net.ifnames=0 eth0={GUEST}/{PREFIX_LEN}"));
        Guest::boot_linux(
            config,
            &linux.kernel,
            &linux.initramfs,
            linux_server::START_MARKER,
        )
    })?;
    let ours: NamedSystem<Load> = ("RayOS".to_string(), Rc::new(RefCell::new(rayos)));
    let name = format!("Redis on Linux {}", linux.version);
    let peer: NamedSystem<Load> = (name, Rc::new(RefCell::new(redis)));
    let comparisons = LOADS.iter().flat_map(|load| {
        let conditions = format!("one node, {}, pipeline {}", load.command, load.pipeline);
        compare(&conditions, *load, &ours, &peer, PARITY_METRICS)
    });
    Ok(comparisons.collect())
}

/// Boots a guest and pauses it once it accepts writes.
fn boot(
    name: &str,
    start: impl FnOnce(QemuConfig, &Path) -> anyhow::Result<Guest>,
) -> anyhow::Result<TapGuest> {
    let image = Image::create_in_cache(name, SHAPE.disk_mib)?;
    let path = image.path().to_path_buf();
    TapGuest::boot(Some(image), |config, namespace| {
        let guest = start(config.memory_mib(SHAPE.memory_mib), &path)?;
        namespace.run_inside(|| {
            writers::wait_until_writable(WriteProtocol::Redis, (GUEST, PORT).into())
        })??;
        Ok(guest)
    })
}

impl SystemUnderTest<Load> for TapGuest {
    fn measure(&mut self, load: &Load) -> anyhow::Result<Report> {
        self.guest.resume()?;
        let report = redis_benchmark(&self.namespace, load.command, load.pipeline, load.requests);
        self.guest.pause()?;
        report
    }

    fn command_line(&self) -> String {
        self.guest.command_line().to_string()
    }
}

/// Runs `redis-benchmark` for the given number of requests.
pub fn redis_benchmark(
    namespace: &Namespace,
    name: &str,
    pipeline: u32,
    requests: u32,
) -> anyhow::Result<Report> {
    let address = ["-h", &GUEST.to_string(), "-p", &PORT.to_string()];
    let test = match name {
        "EVALSHA" => {
            let mut load = namespace.command("redis-cli")?;
            load.args(address)
                .args(["-e", "SCRIPT", "LOAD", RATE_LIMITER]);
            let digest = process::checked_output(&mut load, LOAD_TIMEOUT)?;
            format!("EVALSHA {} 1 rate:__rand_int__ 3600 100", digest.trim())
        }
        "XADD" => "XADD events MAXLEN ~ 1000 * user __rand_int__".to_string(),
        _ => format!("-t {}", name.to_lowercase()),
    };
    let mut command = namespace.command("redis-benchmark")?;
    command
        .args(address)
        .args(["-r", "5000", "--csv"])
        .args(["-P", &pipeline.to_string()])
        .args(["-n", &requests.to_string()])
        .args(test.split(' '));
    let output = process::checked_output(&mut command, LOAD_TIMEOUT)?;
    parse(&output, name)
        .with_context(|| format!("redis-benchmark measured nothing: {}", output.trim()))
}

/// Parses a CSV line that starts like `"SET","12345.67"`. The remaining fields are the mean, minimum, P50, P95, P99 and
/// maximum latency in milliseconds.
fn parse(text: &str, command: &str) -> Option<Report> {
    let line = text
        .lines()
        .find(|line| line.contains(&format!("\"{command}")))?;
    let cells: Vec<&str> = line.split(',').map(|cell| cell.trim_matches('"')).collect();
    let number = |index: usize| cells.get(index)?.parse::<f64>().ok();
    Some(Report {
        per_second: number(1).filter(|rate| *rate > 0.0)?,
        p50: number(4)? / 1000.0,
        p99: number(6)? / 1000.0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_of_the_command_is_read() {
        let text = "\"test\",\"rps\",\"avg_latency_ms\",\"min_latency_ms\",\"p50_latency_ms\",\"p95_latency_ms\",\"p99_latency_ms\",\"max_latency_ms\"\n\"GET\",\"83333.34\",\"0.338\",\"0.104\",\"0.250\",\"0.583\",\"2.000\",\"2.175\"\n";
        let report = parse(text, "GET").unwrap();
        assert_eq!(report.per_second, 83333.34);
        assert_eq!((report.p50, report.p99), (0.00025, 0.002));
        assert_eq!(parse(text, "SET"), None);
    }
}
