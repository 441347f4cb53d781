//! `bench compress`: compares memory compression with Linux's zram.
//!
//! The test programs use 400 MiB on a 256 MiB machine.

pub mod allocators;

use std::cell::RefCell;
use std::path::Path;
use std::process::Command;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use xtask::examples::{self, run_checked};
use xtask::linux::{self, INIT_MARKER, ZRAM_MODULES};
use xtask::qemu::{Boot, QemuConfig};
use xtask::workspace::{self, TempDir};

use super::comparison::{Bench, Comparison, Contender};
use super::containers::node::{DISK_MIB, Node};
use super::guest::{Guest, table};
use super::quantity::{RatioTarget, Unit};

pub const PAGES_SOURCE: &str = "xtask/bench/src/memory/pages.c";
const TIMEOUT: Duration = Duration::from_secs(120);
const RUN: Duration = Duration::from_secs(5);
const MEMORY_MIB: u32 = 256;
const PROGRAMS: usize = 4;

/// The Linux guest's init script. It disables read-ahead, as zram's documentation advises.
const INIT: &str = r#"#!/bin/busybox sh
/bin/busybox --install -s /bin
mkdir -p /proc /sys /dev; mount -t proc none /proc; mount -t sysfs none /sys; mount -t devtmpfs none /dev
MODULES
echo 0 >/proc/sys/vm/page-cluster; echo 1 >/proc/sys/vm/overcommit_memory; stty -echo
echo lz4 >/sys/block/zram0/comp_algorithm && echo 1G >/sys/block/zram0/disksize && mkswap /dev/zram0 && swapon /dev/zram0 || exit
echo 'first process runs'
while read -r line; do eval "$line"; echo '<done>'; done"#;

type Measure = fn(&mut Guest) -> anyhow::Result<f64>;

pub fn bench() -> anyhow::Result<Bench> {
    let scratch = TempDir::new()?;
    let modules = [("pages", examples::build(PAGES_SOURCE, scratch.path())?)];
    let linux = Node::new_paused(boot_linux()?, None)?;
    let (rayos, _network) = Node::boot_rayos(
        &modules,
        MEMORY_MIB,
        DISK_MIB,
        "compress=fast overcommit=400",
    )?;

    let nodes = [("RayOS", rayos), ("Linux", linux)]
        .map(|(name, node)| (name, Rc::new(RefCell::new(node))));
    for (_, node) in &nodes {
        start(&mut node.borrow_mut().guest)?;
    }

    let compare = |conditions: &str, measure: Measure, unit| {
        let [ours, peer] = nodes.each_ref().map(|(name, node)| {
            Contender::from_guest(name, node, move |it| measure(&mut it.guest))
        });
        Comparison {
            conditions: conditions.into(),
            ours,
            peer,
            unit,
            promise: RatioTarget::Nothing,
        }
    };
    Ok(Bench {
        name: "compress",
        notes: vec![format!(
            "Four copies of {PAGES_SOURCE} check 100 MiB each, on one core with {MEMORY_MIB} MiB and LZ4: as compiled containers, and as native processes that swap to zram."
        )],
        comparisons: vec![
            compare("pages checked", rate, Unit::PerSecond("pages")),
            compare("memory for 1 MiB of pages", cost, Unit::Bytes),
        ],
    })
}

fn boot_linux() -> anyhow::Result<Guest> {
    let (kernel, version) = linux::zram_kernel()?;
    let fill = |root: &Path| {
        let mut cc = Command::new("cc");
        cc.current_dir(workspace::root())
            .args(["-O2", "-static", PAGES_SOURCE, "-o"]);
        run_checked(cc.arg(root.join("bin/pages")))
    };
    let initramfs =
        linux::make_initramfs("initramfs-zram", &version, &[], ZRAM_MODULES, INIT, fill)?;
    let config = QemuConfig::new(Boot::Pvh).cores(1).memory_mib(MEMORY_MIB);
    Guest::boot_linux(config, &kernel, &initramfs, INIT_MARKER)
}

/// Runs the `rayos` or `linux` command, depending on the guest, once per program. `#` is replaced by the program's
/// number.
fn run_each(guest: &mut Guest, rayos: &str, linux: &str) -> anyhow::Result<Vec<String>> {
    let execute = |number: String| {
        if guest.is_rayos() {
            Ok(guest
                .run_rayos(&rayos.replace('#', &number), TIMEOUT)?
                .to_string())
        } else {
            guest.run_linux(&linux.replace('#', &number), "<done>", TIMEOUT)
        }
    };
    (0..PROGRAMS)
        .map(|it| it.to_string())
        .map(execute)
        .collect()
}

fn start(guest: &mut Guest) -> anyhow::Result<()> {
    guest.resume()?;
    run_each(
        guest,
        "containers run pages --name p# --memory 104M --restart no -- 100 # 0",
        "pages 100 # 0 >/p# &",
    )?;
    let begun = Instant::now();
    while checked(guest)?.contains(&0) {
        ensure!(
            begun.elapsed() < TIMEOUT,
            "the programs have not filled their memory"
        );
        std::thread::sleep(Duration::from_secs(1));
    }
    guest.pause()
}

/// Parses the latest count of checked pages from a test program's output.
pub fn pages_checked(output: &str) -> anyhow::Result<u64> {
    ensure!(!output.contains(" page "), "a program has failed: {output}");
    let rest = output.rsplit_once("checked ").map_or("0", |(_, rest)| rest);
    Ok(rest
        .split(|it: char| !it.is_ascii_digit())
        .next()
        .unwrap_or_default()
        .parse()?)
}

fn checked(guest: &mut Guest) -> anyhow::Result<Vec<u64>> {
    let output = run_each(guest, "containers logs p# --tail 1", "tail -n 1 /p#")?;
    output.iter().map(|it| pages_checked(it)).collect()
}

fn rate(guest: &mut Guest) -> anyhow::Result<f64> {
    let before = checked(guest)?;
    let begun = Instant::now();
    std::thread::sleep(RUN);
    let pages: Vec<u64> = checked(guest)?
        .iter()
        .zip(before)
        .map(|(after, before)| after - before)
        .collect();
    ensure!(!pages.contains(&0), "a program has ended");
    Ok(pages.iter().sum::<u64>() as f64 / begun.elapsed().as_secs_f64())
}

/// Memory cost of compressed pages. Excludes incompressible pages, which zram stores uncompressed and RayOS leaves
/// mapped.
fn cost(guest: &mut Guest) -> anyhow::Result<f64> {
    if !guest.is_rayos() {
        let line = "awk '{ print ($3 - 4096 * $8) / ($1 - 4096 * $8) * 1048576 }' /sys/block/zram0/mm_stat";
        let output = guest.run_linux(line, "<done>", TIMEOUT)?;
        return output
            .split_whitespace()
            .find_map(|it| it.parse().ok())
            .context(output);
    }
    let document = guest.run_rayos("compress", TIMEOUT)?;
    let field = |key| {
        table(&document, "compression")
            .and_then(|it| it["fields"][key].as_f64())
            .context(key)
    };
    Ok(field("pool_bytes")? / field("original_bytes")? * f64::from(1 << 20))
}
