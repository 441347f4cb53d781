//! `bench`: compares RayOS with Linux in the same QEMU and the same run.

mod backup;
mod boot;
mod cluster;
mod comparison;
mod containers;
mod disk;
mod docker;
mod forward;
mod guest;
mod host;
mod instructions;
mod keys;
mod linux_containers;
mod linux_server;
mod llvm_lines;
mod machines;
mod memory;
mod mesh;
mod net;
mod processor_time;
mod quantity;
mod raft;
mod real_time;
mod runs;
mod s3;
mod statistics;
mod summary;
mod tls_loads;
mod volume;
mod work;

use std::process::ExitCode;

pub use backup::{FileWriter, RemoteStore};
pub use memory::{PAGES_SOURCE, pages_checked};
pub use net::linux_guest::linux_with_servers;

use xtask::outcome::Outcome;

/// Run benchmarks against Linux or another kernel; print medians, spread and ratios
#[derive(clap::Parser, Debug)]
#[command(name = "cargo xtask bench", bin_name = "cargo xtask bench")]
pub struct Options {
    /// Benchmark to run
    #[arg(value_enum)]
    name: Name,

    /// Number of runs for each system
    #[arg(long, value_name = "N", default_value_t = 11, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,

    /// For `work`: the executable or the settings to compare with
    #[arg(long, value_name = "KERNEL|SETTINGS", required_if_eq("name", "work"))]
    against: Option<String>,

    /// For `rt`: how long each run measures the latency
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=3000))]
    seconds: u32,

    /// For `rt`: an instruction takes 2^N ns; higher values make guest time pass faster
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u8).range(0..=5))]
    shift: u8,

    /// Measure only the rows whose load contains this text; repeat it for more rows
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,

    /// Measure only the system with this name, and compare nothing
    #[arg(long, value_name = "NAME", conflicts_with = "record")]
    system: Option<String>,

    /// Print one JSON document
    #[arg(long)]
    json: bool,

    /// Write the results to the table and the chart of docs/reference/BENCHMARKS.md, or to llvm-lines.json
    #[arg(long, conflicts_with = "against")]
    record: bool,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Name {
    /// Allocators: recorded calls of the heap, replayed on this host beside four other allocators
    Allocators,
    /// Backups: the first one, a nightly one and a restore, to a distant MinIO, beside restic
    Backup,
    /// Boot time: from starting QEMU to the prompt
    Boot,
    /// Memory compression: 400 MiB of programs in 256 MiB, beside zram
    Compress,
    /// Containers: cold start, requests, CoreMark and memory beside Wasmtime and native processes
    Containers,
    /// Disk: sequential, random and synchronous reads and writes
    Disk,
    /// Linux containers: starting, serving, writing and idling, beside Docker and a guest of KVM
    Docker,
    /// Forwarding: frames from card to card, beside Linux's bridge, flowtable and XDP
    Forward,
    /// Virtual machines: start, disk, network and computing of a Linux guest beside KVM with QEMU
    Guest,
    /// Shell: answers to typed keys, with and without a busy core beside it
    Keys,
    /// Durable writes of one client on three nodes, beside the time that network and disk need
    Latency,
    /// Build: lines of LLVM IR of each crate of the kernel, beside the recorded ones
    LlvmLines,
    /// Load balancer and service mesh beside HAProxy and nginx
    Mesh,
    /// Network: TCP, UDP and HTTP between this host and a guest
    Net,
    /// Replicated store: one node beside Redis, three beside etcd
    Raft,
    /// Objects: PUT and GET on one and three nodes, beside Garage and MinIO
    S3,
    /// Sharded store: writes and transactions with 1 to 5 nodes and 1 to 16 shards, compared with PostgreSQL and etcd
    Shards,
    /// Notary: ledger appends compared with replicated store writes on the same four nodes
    Bft,
    /// Real time: wake-up latency under load and Thread-Metric beside Linux with PREEMPT_RT
    Rt,
    /// Distributed volumes: fio and pgbench in a Linux guest, beside a local volume and DRBD
    Volume,
    /// Instruction counts of boot, network and disk loads, compared with another kernel or other settings
    Work,
}

pub fn command(options: &Options) -> anyhow::Result<ExitCode> {
    let mut bench = match options.name {
        Name::Allocators => return memory::allocators::command(),
        Name::Backup => backup::bench()?,
        Name::Boot => boot::bench()?,
        Name::Compress => memory::bench()?,
        Name::Containers => containers::bench()?,
        Name::Disk => disk::bench()?,
        Name::Docker => docker::bench(),
        Name::Forward => forward::bench()?,
        Name::Guest => machines::bench()?,
        Name::Keys => keys::bench()?,
        Name::Latency => raft::latency::bench()?,
        Name::LlvmLines => return llvm_lines::command(options.record),
        Name::Mesh => mesh::bench()?,
        Name::Net => net::bench()?,
        Name::Raft => raft::bench()?,
        Name::S3 => s3::bench()?,
        Name::Shards => raft::shards::bench()?,
        Name::Bft => raft::notary::bench()?,
        Name::Rt => real_time::bench(options.seconds, options.shift)?,
        Name::Volume => volume::bench(),
        Name::Work => work::bench(options.against.as_deref().unwrap_or_default())?,
    };

    bench.select(&options.only)?;
    let results = bench.run(options.runs, options.system.as_deref())?;
    if options.json {
        println!("{}", results.as_json());
    } else {
        print!("{}", results.as_text());
    }
    if options.record {
        results.record(options.only.is_empty())?;
    }
    Ok(Outcome::Success.into())
}
