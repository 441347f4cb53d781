//! Containers borrow the node's memory and cores, and give them back.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use rayos_tests::poll;
use rayos_tests::report::Report;
use xtask::cluster::ClusterConfig;

use super::{RegistrySite, WITHIN};

/// Holes take room in the page cache like any data, and need no emulated disk.
const FILL_CACHE: &str =
    "dd if=/dev/zero of=/big bs=1M seek=2000 count=64 && dd if=/big of=/dev/null bs=1M";
const SPIN: &str = "setsid yes > /dev/null 2>&1 &";

fn exec(site: &mut RegistrySite, name: &str, script: &str, text: &str) -> Result<()> {
    let line = format!("containers exec -u root {name} sh -c '{script}'");
    site.expect(&line, true, text)
}

fn wait_for_use_of_at_most(site: &mut RegistrySite, mib_max: u64) -> Result<()> {
    let mut mib = 0;
    let result = poll::until("memory is returned", WITHIN, || {
        let report = Report::query(site.nodes.cluster.session(1)?, "mem | json")?;
        mib = report.number("memory", "programs_bytes")? >> 20;
        Ok((mib <= mib_max).then_some(()))
    });
    let list = site.nodes.run("containers list")?;
    result.with_context(|| format!("{mib} MiB instead of {mib_max}: {list}"))
}

fn busy_ms(site: &mut RegistrySite, name: &str) -> Result<u64> {
    let rows = site.nodes.query_rows("containers list")?;
    let row = rows.iter().find(|it| it["name"] == name);
    let busy_ns = row.and_then(|it| it["busy_ns"].as_u64());
    Ok(busy_ns.with_context(|| format!("no {name} in {rows:?}"))? / 1_000_000)
}

fn check_memory(site: &mut RegistrySite) -> Result<()> {
    exec(site, "small", "cat /sys/fs/cgroup/memory.max", "33554432")?;
    exec(site, "small", FILL_CACHE, "2064+0 records out")?;
    exec(
        site,
        "large",
        "dd if=/dev/zero of=/dev/null bs=400M count=1",
        "1+0 records out",
    )?;
    wait_for_use_of_at_most(site, 250)?;
    exec(site, "large", FILL_CACHE, "2064+0 records out")?;
    // A machine opens its kernel only when it has its memory, of which the cache holds a part.
    site.run("vm create late --kernel absent --memory 440M")?;
    site.expect("vm start late", false, "absent: ")
}

fn check_cores(site: &mut RegistrySite) -> Result<()> {
    exec(
        site,
        "large",
        &format!("{SPIN} {SPIN} echo cores=$(nproc)"),
        "cores=2",
    )?;
    exec(site, "small", &format!("{SPIN} sleep 1"), "")?;
    let large_before = busy_ms(site, "large")?;
    let small_before = busy_ms(site, "small")?;
    let small = poll::until("the neighbour computes", WITHIN, || {
        let ms = busy_ms(site, "small")? - small_before;
        Ok((ms >= 10_000).then_some(ms))
    })?;
    let large = busy_ms(site, "large")? - large_before;
    ensure!(
        large < small * 3 / 2,
        "two threads got {large} ms, and one {small} ms"
    );
    exec(site, "small", "killall yes", "")?;
    exec(site, "large", "killall yes", "")
}

#[test]
#[ignore = "it exhausts a node's memory"]
fn containers_borrow_memory_and_cores_and_the_largest_borrower_pays() -> Result<()> {
    let mut plan = ClusterConfig::new(1);
    plan.machine = plan.machine.cores(3);
    let mut site = RegistrySite::boot_with(plan, 1024)?;
    site.run("containers run busybox:1 --name small --memory 32M --restart never")?;
    site.run("containers run busybox:1 --name large --restart never")?;
    check_memory(&mut site)?;
    check_cores(&mut site)?;

    site.expect(
        "containers exec large dd if=/dev/zero of=/dev/null bs=700M count=1",
        false,
        "",
    )?;
    site.wait_for(
        "status problems",
        "ran out of memory and killed processes of large",
    )?;
    wait_for_use_of_at_most(&mut site, 250)?;
    exec(&mut site, "large", "cat /sys/fs/cgroup/memory.max", "max")?;
    site.run("containers stop large")?;
    exec(&mut site, "small", "echo alive", "alive")?;
    site.run("containers stop small")?;

    site.registry.push_debian_images()?;
    for number in 0..10 {
        site.run(&format!(
            "containers run nginx:1 --name web{number} --expose 80"
        ))?;
    }
    site.wait_until("containers health", |it| {
        it.matches(" healthy").count() == 10
    })?;
    wait_for_use_of_at_most(&mut site, 400)
}

#[test]
#[ignore = "it starts five Linux containers"]
fn a_reservation_holds_beside_four_busy_containers() -> Result<()> {
    const BUSY: [&str; 4] = ["busy1", "busy2", "busy3", "busy4"];
    let mut plan = ClusterConfig::new(1);
    plan.machine = plan.machine.cores(2);
    let mut site = RegistrySite::boot_with(plan, 1024)?;
    let reserve = "--cpu-rt-runtime 5000 --cpu-rt-period 10000";
    site.run(&format!("containers run busybox:1 --name audio {reserve}"))?;
    site.wait_for("rt tasks", "vm audio.")?;

    // An admin's container that belongs to the node starts even if its reservation does not fit.
    site.run(&format!("containers run busybox:1 --name more {reserve}"))?;
    site.wait_for("status problems", "no core has room")?;
    site.run("containers stop more")?;

    for name in BUSY {
        site.run(&format!("containers run busybox:1 --name {name}"))?;
    }
    for name in BUSY.into_iter().chain(["audio"]) {
        exec(&mut site, name, &format!("{SPIN} sleep 1"), "")?;
    }

    // A container's own time includes the time in which it was preempted, so ask the task.
    let task_ms = |site: &mut RegistrySite| -> Result<u64> {
        let report = Report::query(site.nodes.cluster.session(1)?, "rt tasks | json")?;
        let times_ns = report.number_column("measured", "cpu_ns")?;
        Ok(times_ns.iter().sum::<u64>() / 1_000_000)
    };
    let started_at = Instant::now();
    let before = task_ms(&mut site)?;
    let reserved = poll::until("the reserved container computes", WITHIN, || {
        let ms = task_ms(&mut site)? - before;
        Ok((ms >= 10_000).then_some(ms))
    })?;
    // Without its reservation it would get a fifth of the core. Time that the host takes away counts for the task.
    let elapsed = started_at.elapsed();
    ensure!(
        u128::from(reserved) > elapsed.as_millis() * 3 / 10,
        "got {reserved} ms in {elapsed:?}"
    );

    site.run("containers set audio --cpu-rt-runtime none")?;
    site.wait_until("rt tasks", |it| !it.contains("audio"))?;
    Ok(())
}
