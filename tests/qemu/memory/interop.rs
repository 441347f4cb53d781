//! Pages of compiled containers survive compression and compaction.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rayos_tests::lab::containers::{ContainerNode, TIMEOUT};
use rayos_tests::{form, poll};
use xtask::qemu::QemuConfig;
use xtask::workspace::TempDir;
use xtask::{compile, examples};
use xtask_bench::{PAGES_SOURCE, pages_checked};

fn boot(memory_mib: u32, cores: u32) -> Result<ContainerNode> {
    boot_with_config(|config| config.memory_mib(memory_mib).cores(cores))
}

fn boot_with_config(change: impl Fn(QemuConfig) -> QemuConfig) -> Result<ContainerNode> {
    let scratch = TempDir::new()?;
    let module = examples::build(PAGES_SOURCE, scratch.path())?;
    let code = compile::program(&module, &scratch.path().join("pages.native"))?;
    ContainerNode::boot_with_config("native", &[code.path], |config| {
        change(config).setting(&code.setting)
    })
}

fn start(node: &mut ContainerNode, number: u64, mebibytes: u64, rest: &str) -> Result<()> {
    let options = format!(
        "--memory {}M -- {mebibytes} {number} {rest}",
        mebibytes + 4.max(mebibytes / 25)
    );
    node.run_container("pages", &format!("p{number}"), &options)
}

fn checked(node: &mut ContainerNode, number: u64) -> Result<u64> {
    let pages = pages_checked(
        &node
            .guest
            .try_run(&format!("containers logs p{number} --tail 1"))?
            .1,
    )?;
    let ending = node.container_field(&format!("p{number}"), "exit_reason")?;
    ensure!(
        ending == "",
        "p{number}: {ending}, {}",
        node.guest.try_run("mem")?.1
    );
    Ok(pages)
}

/// Waits until each of the first `programs` programs has verified another `mebibytes` MiB of its memory. Returns the
/// total number of pages verified.
fn expect_round(node: &mut ContainerNode, programs: u64, mebibytes: u64) -> Result<u64> {
    let before = (0..programs)
        .map(|it| checked(node, it))
        .collect::<Result<Vec<_>>>()?;
    let wait = |(number, before)| {
        poll::until("a round", 2 * TIMEOUT, || {
            Ok(Some(checked(node, number)?).filter(|it| *it >= before + 256 * mebibytes))
        })
    };
    (0..).zip(before).map(wait).sum()
}

fn stop(node: &mut ContainerNode, number: u64) -> Result<()> {
    node.guest.run(&format!("containers stop p{number}"))?;
    node.guest
        .run(&format!("containers delete p{number}"))
        .map(drop)
}

fn expect_stored(node: &mut ContainerNode, is_right: fn(u64) -> bool) -> Result<()> {
    poll::until("compressed pages", TIMEOUT, || {
        Ok(is_right(
            node.guest
                .run("compress")?
                .number("compression", "pool_bytes")?,
        )
        .then_some(()))
    })
}

/// The long form uses 400 MiB on a 256 MiB machine, for `RAYOS_SECONDS` seconds.
#[test]
fn overcommitted_containers_get_every_page_back() -> Result<()> {
    let (machine, each, seconds) = if form::is_long_run() {
        (256, 100, 60)
    } else {
        (116, 16, 0)
    };
    let seconds = std::env::var("RAYOS_SECONDS").map_or(Ok(seconds), |it| it.parse())?;
    let mut node = boot(machine, 3)?;
    ensure!(start(&mut node, 0, 4 * each, "0").is_err());
    node.guest.run("compress level fast")?;
    node.guest.run("compress overcommit 500")?;
    (0..4).try_for_each(|number| start(&mut node, number, each, "0"))?;
    let begun = Instant::now();
    let mut pages = 0;
    while pages == 0 || begun.elapsed() < Duration::from_secs(seconds) {
        node.guest.run("mem defrag")?;
        pages = expect_round(&mut node, 4, each)?;
    }
    println!("{pages} pages checked in {:?}", begun.elapsed());
    for command in ["compress", "compress stats", "mem"] {
        println!("{}", node.guest.try_run(command)?.1);
    }
    ensure!(
        node.guest
            .run("compress stats")?
            .number("counters", "restored")?
            > 256 * each
    );
    (0..4).try_for_each(|number| stop(&mut node, number))?;
    expect_stored(&mut node, |bytes| bytes == 0)?;

    // A program whose pages become incompressible is killed, and the node keeps running.
    start(&mut node, 0, 3 * each, "0 spoil")?;
    let ending = node.wait_for_exit("p0")?;
    ensure!(ending.starts_with("out of memory"), "{ending}");
    expect_stored(&mut node, |bytes| bytes == 0)?;
    node.guest.run("containers delete p0")?;
    start(&mut node, 0, 1, "0")?;
    expect_round(&mut node, 1, 1)?;
    ensure!(node.guest.run("mem")?.number("heap", "heap_refused")? == 0);
    node.guest.check_health()
}

#[test]
fn pages_come_from_the_node_of_their_core_until_it_is_full() -> Result<()> {
    // Programs run on core 1, whose NUMA node owns the lower 104 MiB. An allocator that ignored NUMA would give them the
    // highest frames instead.
    let mut node = boot_with_config(|config| {
        let numa = "-object memory-backend-ram,id=low,size=104M -object memory-backend-ram,id=high,size=152M \
            -numa node,nodeid=0,cpus=1,memdev=low -numa node,nodeid=1,cpus=0,memdev=high";
        config
            .memory_mib(256)
            .cores(2)
            .qemu_args(&numa.split(' ').collect::<Vec<_>>())
    })?;

    let unused_low = |node: &mut ContainerNode| -> Result<u64> {
        let low = node.guest.run("mem numa | where node=0")?;
        let bytes =
            |column| Ok::<_, anyhow::Error>(low.column("nodes", column)?[0].as_u64().unwrap_or(0));
        ensure!((bytes("unused_bytes")?..=104 << 20).contains(&bytes("usable_bytes")?));
        bytes("unused_bytes")
    };

    let before = unused_low(&mut node)?;
    start(&mut node, 0, 8, "10")?;
    expect_round(&mut node, 1, 8)?;
    ensure!(unused_low(&mut node)? + (8 << 20) <= before);
    ensure!(
        node.guest
            .run("mem numa")?
            .number("pages of workloads", "remote")?
            == 0
    );

    start(&mut node, 1, before >> 20, "10")?;
    expect_round(&mut node, 2, 1)?;
    ensure!(
        node.guest
            .run("mem numa")?
            .number("pages of workloads", "remote")?
            > 0
    );

    node.guest.check_health()
}

#[test]
#[ignore = "it takes a minute"]
fn defrag_joins_free_frames_and_the_policies_find_cold_pages() -> Result<()> {
    let mut node = boot(160, 2)?;
    // One command line starts both programs, so they grow side by side and their frames alternate.
    let run = |number| {
        format!("containers run pages --name p{number} --memory 32M --restart no -- 28 {number} 0")
    };
    let (is_ok, output) = node.guest.try_run(&[0, 1].map(run).join("; "))?;
    ensure!(is_ok, "{output}");
    expect_round(&mut node, 2, 1)?;
    stop(&mut node, 1)?;
    let report = node.guest.run("mem defrag")?;
    println!(
        "{:?}\n{:?}",
        report.fields("before")?,
        report.fields("after")?
    );
    ensure!(
        10 * report.number("after", "scattered_bytes")?
            <= 7 * report.number("before", "scattered_bytes")?
    );
    expect_round(&mut node, 1, 28)?;
    stop(&mut node, 0)?;

    start(&mut node, 0, 2, "10")?;
    for (level, policy) in [("best", "time 1"), ("fast", "threshold 10")] {
        expect_round(&mut node, 1, 2)?;
        for command in [
            "containers pause p0",
            &format!("compress level {level}"),
            &format!("compress policy {policy}"),
        ] {
            node.guest.run(command)?;
        }
        expect_stored(&mut node, |bytes| bytes > 256 << 10)?;
        node.guest.run("compress policy demand")?;
        node.guest.run("containers resume p0")?;
        expect_stored(&mut node, |bytes| bytes < 128 << 10)?;
    }
    expect_round(&mut node, 1, 2).map(drop)
}
