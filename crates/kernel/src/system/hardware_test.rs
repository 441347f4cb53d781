//! `selftest hardware`: tries what an emulator cannot vouch for.
//!
//! The test only reads disks, and saves its report on the stick. The report is meant to be published, so it has no
//! network addresses.

use super::checks::{Check, CheckResult, MachineState};
use super::{Lookup, System, device_report, stick};
use crate::net::Network;
use crate::storage::{Storage, run_raw_request};
use crate::subsystem::*;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::disk::{BLOCK_BYTES, DiskInfo, DiskOperation, SECTOR_BYTES};
use rayos_base::limits::DISKS_MAX;
use rayos_base::machine::{CORE_TEST_TIMEOUT, CoreTestResult, SelfTestError, TestOutcome};
use rayos_base::report::{ByteSize, Report};
use rayos_base::time::Duration;
use rayos_block::{IoOwner, IoRequest, SubmitIo};
use rayos_boot::REPORT_FILE;
use rayos_drivers::devices::entry::{DeviceStatus, DeviceView};
use rayos_ip::nics::NIC_COUNT;
use rayos_ip::ping::PingRequest;

pub(super) const TIMEOUT: Duration = Duration::from_secs(300);

/// The number of places at which each disk is read, from its first to its last block.
const DISK_PLACES: u64 = 32;
const BLOCK_SECTORS: u64 = (BLOCK_BYTES / SECTOR_BYTES) as u64;
/// A read of this size spans many pages, so it needs the controller's scatter-gather list.
const LONG_READ_SECTORS: u64 = 16 * BLOCK_SECTORS;
/// A disk that is in use may be written between two reads, so a difference counts only if it repeats.
const COMPARISONS_MAX: usize = 3;
const PINGS: u32 = 20;
/// With the headers, this fills an Ethernet frame.
const PING_BYTES: usize = 1472;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) fn command(_: &Call, _: &mut KernelContext, _: &mut Report) -> CommandResult {
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        cx.with(|kernel, _| kernel.get_mut::<System>().has_run_self_test = true);
        let checks = run(&mut cx).await;
        cx.with_report(|report| {
            let mut table = report.table("checks", columns![check result details]);
            for it in &checks {
                table.row(cells! { it.name.as_str(), it.result.name(), it.summary.as_str() });
            }
        });

        for it in checks.iter().filter(|it| !it.remedy.is_empty()) {
            cx.print_line(format_args!("{}: {}", it.name, it.remedy));
        }
        let failed = checks.iter().filter(|it| it.result == CheckResult::Failed);
        let failed = failed.count();
        cx.print_line(format_args!("{failed} of {} checks failed", checks.len()));

        match save_report(&mut cx, &checks).await {
            Ok(disk) => cx.print_line(format_args!(
                "saved {REPORT_FILE} on the stick (disk{disk}); any computer can read it"
            )),
            Err(failure) => {
                cx.print_line(format_args!("did not save {REPORT_FILE}: {}", failure.text))
            }
        }
        Ok(())
    }))
}

/// Runs all checks. Interrupts come last, because the other checks make the devices raise some.
pub(super) async fn run(cx: &mut TaskContext) -> Vec<Check> {
    let mut checks = cx.with(|kernel, _| MachineState::read(kernel).checks(kernel, false));

    for disk in 0..DISKS_MAX {
        if let Some(facts) = cx.with(|kernel, _| kernel.get::<Storage>().queues.facts(disk)) {
            cx.set_progress(format!("reading {}", facts.name));
            checks.push(check_reads(cx, disk, &facts).await);
        }
    }

    cx.set_progress("sending frames".into());
    for port in 0..NIC_COUNT {
        checks.extend(check_frames(cx, port).await);
    }

    cx.set_progress("testing the cores".into());
    match test_cores(cx).await {
        Ok(cores) => checks.extend(cores.iter().flat_map(core_checks)),
        Err(reason) => checks.push(Check::new("cores", CheckResult::Skipped, reason)),
    }

    let devices = cx.with(|kernel, _| kernel.devices());
    let devices = devices.devices.iter();
    let driven = devices.filter(|it| it.state == DeviceStatus::Driven);
    checks.extend(driven.map(check_interrupts));
    checks
}

/// Writes the report to the stick, and returns the number of that disk.
pub(super) async fn save_report(cx: &mut TaskContext, checks: &[Check]) -> Result<usize, Failure> {
    let volume = cx.with(|kernel, _| stick::writable_volume(kernel));
    let volume = volume.ok_or("no RayOS stick is plugged in")?;
    let lines = |kernel: &mut KernelContext| report_lines(kernel, checks);
    if !stick::overwrite(cx, volume, REPORT_FILE, &lines).await? {
        return Err("the stick has no such file, or it is read-only".into());
    }
    Ok(volume.disk)
}

fn report_lines(kernel: &mut KernelContext, checks: &[Check]) -> Vec<String> {
    kernel.refresh_snapshot();
    let mut lines = device_report::lines(kernel);

    lines.push(format!("\nchecks: {}", checks.len()));
    let text = String::from_iter(checks.iter().map(ToString::to_string));
    lines.extend(text.lines().map(String::from));

    if kernel.boot_view().was_reset_by_watchdog {
        lines.push("\nprevious boot: it hung, and the watchdog reset the machine".into());
    }
    if let Some(panic) = &kernel.boot_view().last_panic {
        lines.push("\nprevious boot:".into());
        // The registers may hold keys, and the trace and the log after the backtrace may show addresses.
        let all = || panic.report.trim().lines();
        let heading = all().take_while(|it| !matches!(*it, "registers:" | "backtrace:"));
        let backtrace = all().skip_while(|it| *it != "backtrace:");
        let backtrace = backtrace.take_while(|it| *it != "trace:");
        lines.extend(heading.chain(backtrace).map(String::from));
    }
    lines
}

async fn check_reads(cx: &mut TaskContext, disk: usize, facts: &DiskInfo) -> Check {
    let name = format!("{} reads", facts.name);
    let transfer_sectors = (facts.transfer_bytes_max / SECTOR_BYTES) as u64;
    let sectors = LONG_READ_SECTORS.min(transfer_sectors).min(facts.sectors);
    let sectors = sectors - sectors % BLOCK_SECTORS;
    if sectors == 0 {
        return Check::new(&name, CheckResult::Skipped, "the disk is too small");
    }

    let last_block = (facts.sectors - sectors) / BLOCK_SECTORS;
    for place in 0..DISK_PLACES {
        let block = last_block.saturating_mul(place) / (DISK_PLACES - 1);
        let first = block * BLOCK_SECTORS;
        if let Err(failure) = compare_reads(cx, disk, first, sectors).await {
            let summary = format!("sector {first}: {}", failure.text);
            return Check::new(&name, CheckResult::Failed, summary);
        }
    }

    let size = ByteSize(sectors * SECTOR_BYTES as u64);
    let summary = format!("{size} at each of {DISK_PLACES} places");
    Check::new(&name, CheckResult::Passed, summary)
}

/// Reads a range, and then its last block alone. They differ if the controller puts data in the wrong place.
async fn compare_reads(
    cx: &mut TaskContext,
    disk: usize,
    first: u64,
    sectors: u64,
) -> Result<(), Failure> {
    for _ in 0..COMPARISONS_MAX {
        let whole = read(cx, disk, first, sectors).await?;
        let last = read(cx, disk, first + sectors - BLOCK_SECTORS, BLOCK_SECTORS).await?;
        if whole.ends_with(&last) {
            return Ok(());
        }
    }
    Err("two reads returned different data".into())
}

async fn read(
    cx: &mut TaskContext,
    disk: usize,
    first: u64,
    sectors: u64,
) -> Result<Box<[u8]>, Failure> {
    // Other commands that use all raw buffers must not make the disk fail the test.
    cx.wait_until(|kernel| !kernel.get::<Storage>().raw_runner.is_busy())
        .await;

    let owner = IoOwner::Raw(None);
    let request = IoRequest::for_kernel(owner, disk, DiskOperation::Read, first, sectors);
    run_raw_request(cx, request, &[]).await?
}

/// Checks that frames leave and arrive at a port. Returns `None` if there is no such port.
async fn check_frames(cx: &mut TaskContext, port: usize) -> Option<Check> {
    let info = cx.with(|kernel, _| Some(kernel.machine.port(port)?.info()))?;
    let name = format!("{} frames", info.name);
    if !info.is_link_up {
        return Some(Check::new(&name, CheckResult::Skipped, "no link"));
    }

    let answered = match cx.with(|kernel, _| router_on(kernel, port)) {
        Some(router) => ping(cx, router).await.ok(),
        None => None,
    };
    let counters = cx.with(|kernel, _| Some(kernel.machine.port(port)?.counters()))?;

    let result = match answered {
        _ if counters.sent_frames > 0 && counters.received_frames == 0 => CheckResult::Failed,
        Some(PINGS) => CheckResult::Passed,
        // Some routers ignore or limit pings, and without a router nothing confirms that frames leave.
        _ => CheckResult::Warning,
    };
    let pings = match answered {
        Some(count) => format!("the router answered {count} of {PINGS} pings"),
        None => "no router to ping".into(),
    };
    let summary = format!(
        "{} sent, {} received; {pings}",
        counters.sent_frames, counters.received_frames
    );
    Some(Check::new(&name, result, summary))
}

fn router_on(kernel: &KernelContext, port: usize) -> Option<IpAddr> {
    let stack = kernel.get::<Network>().stack();
    let routes = stack.routes.iter();
    let own = routes.filter(|it| stack.interfaces[it.interface].port() == Some(port));
    own.filter_map(|it| it.gateway).find(IpAddr::is_ipv4)
}

/// Returns the number of replies.
async fn ping(cx: &mut TaskContext, router: IpAddr) -> Result<u32, Failure> {
    let request = PingRequest {
        count: PINGS,
        size: PING_BYTES,
        interval: POLL_INTERVAL,
        ..PingRequest::new(router)
    };
    let view = cx.request(|kernel, reply| {
        let now = kernel.now();
        kernel.get_mut::<Network>().start_ping(now, request, reply)
    });
    Ok(view.await?.received)
}

async fn test_cores(cx: &mut TaskContext) -> Result<Vec<CoreTestResult>, &'static str> {
    let started = cx.with(|kernel, _| kernel.machine.start_core_test());
    started.map_err(SelfTestError::reason)?;

    let deadline = cx.with(|kernel, _| kernel.now() + CORE_TEST_TIMEOUT + CORE_TEST_TIMEOUT);
    let results = |kernel: &mut KernelContext| {
        let results = kernel.machine.core_test_results();
        results.ok_or("the test did not end")
    };
    cx.retry(POLL_INTERVAL, deadline, results).await
}

fn core_checks(core: &CoreTestResult) -> [Check; 2] {
    let check = |what: &str, outcome: &TestOutcome, passed: &str| {
        let name = format!("core {} {what}", core.core);
        match outcome {
            TestOutcome::Passed => Check::new(&name, CheckResult::Passed, passed),
            TestOutcome::Skipped(reason) => Check::new(&name, CheckResult::Skipped, *reason),
            TestOutcome::Failed(reason) => Check::new(&name, CheckResult::Failed, reason),
        }
    };
    let offset = format!("in step; TSC offset {} cycles", core.tsc_offset);
    [
        check("guest", &core.guest, "a guest ran"),
        check("clock", &core.clock, &offset),
    ]
}

fn check_interrupts(device: &DeviceView) -> Check {
    let name = format!("{} irq", device.address);
    let (result, details) = match device.interrupts_count {
        _ if device.has_fallen_back => (
            CheckResult::Failed,
            "its interrupt does not work, so it is polled".into(),
        ),
        _ if device.interrupts == "polled" => (CheckResult::Warning, "polled".into()),
        Some(0) => (CheckResult::Skipped, "it had nothing to signal".into()),
        Some(count) => (CheckResult::Passed, format!("{count} arrived")),
        None => (CheckResult::Skipped, "its line is shared".into()),
    };
    Check::new(&name, result, format!("{}: {details}", device.description))
}
