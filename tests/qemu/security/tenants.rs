//! Tenants on real devices: one that requests ten times its quota is throttled, and another is unaffected.
//!
//! `crates/sim/tests/security/tenants.rs` compares their throughputs, in simulated time.

use std::time::Duration;

use anyhow::Context;
use rayos_tests::lab::dhcp_server::DhcpServer;
use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::{Lab, blank_image};
use rayos_tests::poll;
use serde_json::Value;
use xtask::qemu::devices::Device;
use xtask::qemu::{Boot, QemuConfig};
use xtask::workspace::TempDir;

const FLOODING: u64 = 1;
const MODEST: u64 = 2;
/// Maximum duration of a load; the tests stop theirs earlier.
const SECONDS: u64 = 3600;
const LEASED_WITHIN: Duration = Duration::from_secs(60);
const ENDED_WITHIN: Duration = Duration::from_secs(60);

/// The counters of a load generator, as shown by `device load`.
#[derive(Debug)]
struct Load {
    has_ended: bool,
    done: u64,
    bytes: u64,
    denied: u64,
    failed: u64,
    elapsed: Duration,
}

fn load(guest: &mut Guest, tenant: u64) -> anyhow::Result<Load> {
    let report = guest.run("device load")?;
    let tenants = report.column("loads", "tenant")?;
    let row = tenants.iter().position(|number| **number == tenant);
    let row = row.with_context(|| format!("tenant {tenant} has no load"))?;
    let cell = |name: &str| -> anyhow::Result<u64> {
        let value = report.column("loads", name)?[row].as_u64();
        value.with_context(|| format!("{name} is no number"))
    };
    Ok(Load {
        has_ended: report.column("loads", "state")?[row] == "ended",
        done: cell("done")?,
        bytes: cell("bytes")?,
        denied: cell("denied")?,
        failed: cell("failed")?,
        elapsed: Duration::from_nanos(cell("elapsed_ns")?),
    })
}

fn wait_for(guest: &mut Guest, tenant: u64, condition: impl Fn(&Load) -> bool) -> Load {
    let found = poll::until("progress of a load", ENDED_WITHIN, || {
        Ok(Some(load(guest, tenant)?).filter(&condition))
    });
    found
        .with_context(|| format!("{:?}", load(guest, tenant)))
        .unwrap()
}

/// Stops a load once the condition holds, and returns its final counters.
fn stop_when(guest: &mut Guest, tenant: u64, condition: impl Fn(&Load) -> bool) -> Load {
    wait_for(guest, tenant, condition);
    guest.run(&format!("device load stop {tenant}")).unwrap();
    wait_for(guest, tenant, |it| it.has_ended)
}

/// Usage and denial count of a tenant's quota, from `device quota`.
fn quota(guest: &mut Guest, tenant: u64, name: &str) -> (Value, u64) {
    let report = guest.run(&format!("device quota {tenant}")).unwrap();
    let cell = |column| report.cell("quotas", "quota", name, column).unwrap();
    (cell("used").clone(), cell("denied").as_u64().unwrap())
}

/// Runs the `modest` load for 200 operations alongside the `flood` load, and returns the counters of both. Checks that
/// most of the flood's operations are refused.
fn beside_flood(guest: &mut Guest, modest: &str, flood: &str) -> [Load; 2] {
    guest.run(flood).unwrap();
    wait_for(guest, FLOODING, |it| it.denied > 0);
    guest.run(modest).unwrap();
    [
        stop_when(guest, MODEST, |it| it.done >= 200),
        stop_when(guest, FLOODING, |it| it.denied > it.done),
    ]
}

/// Returns the total that a quota of `per_second` allows over the duration of `load`, including a quarter-second burst.
fn allowance(per_second: u64, load: &Load) -> u64 {
    (per_second as f64 * (load.elapsed.as_secs_f64() + 0.25)) as u64
}

/// Grants a capability; tenants have none by default.
fn allow(guest: &mut Guest, tenant: u64, capability: &str) {
    let grant = format!("cap grant tenant-{tenant} {capability} 1h");
    guest.run(&grant).unwrap();
}

/// Number of frames that the lab's host has received from the machine.
fn frames_received(lab: &Lab) -> u64 {
    let table = lab.run("cat", &["/proc/self/net/dev"]).unwrap();
    let line = table.lines().find(|line| line.trim().starts_with("tap0:"));
    let number = line.and_then(|line| line.split_whitespace().nth(2));
    number.unwrap().parse().unwrap()
}

fn tenants_with_addresses(guest: &mut Guest) {
    for tenant in [FLOODING, MODEST] {
        allow(guest, tenant, "NET");
        guest.run(&format!("device tenant {tenant}")).unwrap();
    }
    poll::until("three leases", LEASED_WITHIN, || {
        let report = guest.run("dhcp leases")?;
        let addresses = report.column("leases", "address")?;
        Ok((addresses.len() == 3).then_some(()))
    })
    .unwrap();
}

#[test]
fn a_tenant_that_sends_ten_times_its_quota_is_refused_and_the_next_one_is_not() {
    let quota_bytes = 600_000;
    let lab = Lab::new().unwrap();
    let _server = DhcpServer::dnsmasq(&lab, 600, &[]).unwrap();
    let mut guest = Guest::boot_plain(&lab.machine()).unwrap();
    tenants_with_addresses(&mut guest);
    for tenant in [FLOODING, MODEST] {
        let limit = format!("device quota set {tenant} network-out {quota_bytes}");
        guest.run(&limit).unwrap();
    }
    let flood = format!(
        "device load start {FLOODING} network {} --seconds {SECONDS} --target 10.77.0.1:9",
        10 * quota_bytes
    );
    let modest = format!(
        "device load start {MODEST} network {} --seconds {SECONDS} --target 10.77.0.1:9",
        quota_bytes / 2
    );

    // Datagrams may be dropped until ARP has resolved their destination.
    for (tenant, load) in [(FLOODING, &flood), (MODEST, &modest)] {
        let before = frames_received(&lab);
        guest.run(load).unwrap();
        stop_when(&mut guest, tenant, |_| frames_received(&lab) > before + 100);
    }
    let before = frames_received(&lab);
    let [beside, flooding] = beside_flood(&mut guest, &modest, &flood);

    assert_eq!(beside.denied, 0);
    assert!(
        flooding.bytes <= allowance(quota_bytes, &flooding),
        "{flooding:?}"
    );
    let (_, denied) = quota(&mut guest, FLOODING, "network-out");
    assert!(denied >= flooding.denied, "{denied} are counted");
    // Every datagram counted as done must have left the machine.
    poll::until("all datagrams at the host", ENDED_WITHIN, || {
        let carried = frames_received(&lab) - before;
        Ok((carried >= flooding.done + beside.done).then_some(()))
    })
    .unwrap();
    let audit = guest.run("device audit").unwrap();
    let tenants = audit.column("operations", "tenant").unwrap();
    assert!(tenants.iter().any(|tenant| **tenant == FLOODING));
    guest.check_health().unwrap();
}

#[test]
fn reading_at_ten_times_the_quota_is_refused_and_the_next_reader_is_not() {
    let scratch = TempDir::new().unwrap();
    let mut guest = machine_with_a_disk(&scratch).unwrap();
    // Allow each tenant 200 reads of 4 KiB per second.
    for tenant in [FLOODING, MODEST] {
        allow(&mut guest, tenant, "DISK_R");
        let limit = format!("device quota set {tenant} block-reads 200");
        guest.run(&limit).unwrap();
    }
    let flood = format!("device load start {FLOODING} block 8192000 --seconds {SECONDS}");
    let modest = format!("device load start {MODEST} block 409600 --seconds {SECONDS}");
    let [beside, flooding] = beside_flood(&mut guest, &modest, &flood);

    // Only the limit on pending requests may deny the modest tenant. That limit is reached if the host stalls the disk.
    let (_, pending) = quota(&mut guest, MODEST, "block-requests");
    assert_eq!((beside.denied, beside.failed), (pending, 0));
    assert!(flooding.done <= allowance(200, &flooding), "{flooding:?}");
    guest.check_health().unwrap();
}

#[test]
fn display_memory_input_queue_and_disk_space_are_capped_by_quotas() {
    let scratch = TempDir::new().unwrap();
    let mut guest = machine_with_a_disk(&scratch).unwrap();
    guest.run("device quota set 3 gpu-memory 8MiB").unwrap();
    guest.run("device quota set 4 input-queue 5").unwrap();
    guest.run("device quota set 5 block-space 1MiB").unwrap();
    for (tenant, capability) in [(3, "GPU"), (4, "INPUT"), (5, "DISK_R"), (6, "CONSOLE_W")] {
        allow(&mut guest, tenant, capability);
    }

    for load in ["3 gpu 100", "4 input 100", "5 block 4MB", "6 console 100"] {
        guest
            .run(&format!("device load start {load} --seconds {SECONDS}"))
            .unwrap();
    }

    for (tenant, name, done) in [(3, "gpu-memory", 8), (4, "input-queue", 5)] {
        let load = stop_when(&mut guest, tenant, |it| it.denied > 50);
        let (used, denied) = quota(&mut guest, tenant, name);
        assert_eq!((load.done, used), (done, Value::from(0)), "{name}");
        assert_eq!(denied, load.denied, "{load:?}");
    }

    poll::until("a read beyond the space", ENDED_WITHIN, || {
        Ok((quota(&mut guest, 5, "block-space").1 > 0).then_some(()))
    })
    .unwrap();
    let reader = stop_when(&mut guest, 5, |it| it.bytes >= 1 << 20);
    assert_eq!(reader.failed, 0, "{reader:?}");
    // The first mebibyte may be read, and no more.
    assert_eq!(reader.bytes, 1 << 20);

    // Console writes are recorded but never denied.
    let lines = stop_when(&mut guest, 6, |it| it.done > 50);
    assert_eq!(lines.denied, 0, "{lines:?}");
    guest.check_health().unwrap();
}

fn machine_with_a_disk(scratch: &TempDir) -> anyhow::Result<Guest> {
    let disk = Device::disk(blank_image(scratch, 4)?);
    let config = QemuConfig::new(Boot::Pvh).cores(1);
    Guest::boot_plain(&config.setting("ip=off").with_device(disk))
}

/// Number of operations denied for lack of a capability.
fn forbidden(guest: &mut Guest) -> u64 {
    let audit = "device audit | where event=forbidden";
    let report = guest.run(audit).unwrap();
    let times = report.column("operations", "count").unwrap();
    times.iter().map(|times| times.as_u64().unwrap()).sum()
}

#[test]
fn a_reader_stops_at_once_when_its_capability_is_revoked() {
    let scratch = TempDir::new().unwrap();
    let mut guest = machine_with_a_disk(&scratch).unwrap();
    guest
        .run("device load start 3 block 409600 --seconds 600")
        .unwrap();
    let denied = stop_when(&mut guest, 3, |it| it.denied > 0);
    assert_eq!(denied.done, 0, "{denied:?}");
    guest
        .run("cap grant tenant-3 DISK_R 1h concurrency=2")
        .unwrap();
    guest
        .run("device load start 3 block 409600 --seconds 600")
        .unwrap();
    wait_for(&mut guest, 3, |it| it.done > 10);
    guest.run("cap revoke 1").unwrap();
    let after = load(&mut guest, 3).unwrap().done;
    let refused = forbidden(&mut guest);
    poll::until("refusals", ENDED_WITHIN, || {
        Ok((forbidden(&mut guest) > refused + 20).then_some(()))
    })
    .unwrap();
    // Up to two reads in flight may still complete.
    assert!(load(&mut guest, 3).unwrap().done <= after + 2);
    guest.run("device load stop 3").unwrap();
    guest.check_health().unwrap();
}
