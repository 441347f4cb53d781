//! Runs the kernel with two processors under KVM, inside an emulated Linux host.
//!
//! This tests KVM's clock, interrupt controllers and timers on any host. The processor is still QEMU's.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rayos_tests::report::{self, Report};
use xtask::deadline::Deadline;
use xtask::qemu::{self, Boot, BootSource, Machine, QemuConfig};
use xtask::session::{SerialLine, Session};
use xtask::{kernel, linux, process};

use crate::boot::clock::missing;
use crate::boot::unusual::option_rom;
use crate::sched::selftest;

const WITHIN: Duration = Duration::from_secs(600);
const FIRMWARE: [&str; 3] = ["seabios/bios-256k.bin", "qemu/pvh.bin", "qemu/kvmvapic.bin"];

/// The host's init script. With room for over 255 processors, the firmware enables x2APIC.
const INIT: &str = "#!/bin/busybox sh
/bin/busybox mkdir -p /proc /dev
/bin/busybox mount -t proc proc /proc; /bin/busybox mount -t devtmpfs dev /dev
MODULES
exec QEMU -accel kvm -M q35,kernel-irqchip=split -smp 2,maxcpus=288 -m 128 -nodefaults -display none -no-reboot \
    -serial stdio -netdev user,id=n -device virtio-net-pci,netdev=n,romfile= \
    -kernel /rayos -append shell=framed-json ARGUMENTS
";

/// An option ROM that sets the first processor's TSC hours ahead of the other's, as faulty firmware does.
pub(super) fn skewing_rom() -> Vec<u8> {
    option_rom(&[
        b"\x66\xb9\x10\x00\x00\x00", // mov ecx, IA32_TIME_STAMP_COUNTER
        b"\x66\xba\x00\x40\x00\x00", // mov edx, 0x4000
        b"\x0f\x30",                 // wrmsr
    ])
}

/// Boots with further `arguments` for the inner QEMU, and checks the clock `source`, both cores and the network.
fn boot_and_check(source: &str, arguments: &str) -> Result<Session> {
    // With two emulated cores, the Linux host has been seen to hang before it starts its guest.
    let config = QemuConfig::new(Boot::Pvh).cores(1).memory_mib(768);
    let rayos = xtask::image::stripped_kernel(&kernel::ensure_built(config.build)?)?;
    let monitor = process::find_program(qemu::PROGRAM).context("QEMU is not on PATH")?;
    let monitor = monitor.to_string_lossy();
    let init = INIT
        .replace("QEMU", &monitor)
        .replace("ARGUMENTS", arguments);
    let fill = |root: &Path| {
        fs::write(root.join("rayos"), rayos)?;
        fs::write(root.join("skew.rom"), skewing_rom())?;
        let copy = |file| linux::copy_file(root, &Path::new("/usr/share").join(file));
        FIRMWARE.into_iter().try_for_each(copy)
    };
    let host = linux::Guest::with_initramfs(|version| {
        let name = format!("initramfs-{source}");
        linux::make_initramfs(&name, version, &[&monitor], linux::KVM_MODULES, &init, fill)
    })?;
    // Linux's own calibration and timer check often fail under emulation.
    let hz = Report::query(&mut report::boot(&config)?, "cpu")?.number("processor", "clock_hz")?;
    let settings = format!(
        "console=ttyS0 loglevel=1 panic=-1 no_timer_check tsc=reliable tsc_early_khz={}",
        hz / 1000
    );
    let config = config.initrd(&host.initramfs).setting(&settings);
    let machine = Machine::start(
        &config,
        &BootSource::Kernel(host.kernel),
        Deadline::after(WITHIN),
    )?;
    let mut session = Session::from_line(SerialLine::from_machine(machine)?);
    session
        .wait_until_ready(WITHIN)
        .with_context(|| session.boot_log())?;

    let cpu = Report::query(&mut session, "cpu")?;
    ensure!(cpu.text("processor", "clock_source")? == source, "{cpu:?}");
    ensure!(
        cpu.number("processor", "clock_hz")?.abs_diff(hz) < hz / 10,
        "not {hz} Hz: {cpu:?}"
    );
    ensure!(cpu.number("processor", "cores_online")? == 2, "{cpu:?}");
    ensure!(
        cpu.cell("features", "feature", "x2apic", "enabled")? == true,
        "{cpu:?}"
    );
    report::wait_for_lease(&mut session)?;
    for test in ["wakeups --count 200", "preemption --seconds 1"] {
        selftest::check_passed(&selftest::run(&mut session, test, WITHIN)?)?;
    }
    Ok(session)
}

#[test]
#[ignore = "KVM inside the emulator is slow"]
fn two_processors_work_with_x2apic_and_kvmclock() -> Result<()> {
    let mut session = boot_and_check("kvmclock", "-cpu host -M hpet=off,pit=off")?;
    assert_eq!(missing(&mut session)?, ["screen"]);
    // A long answer must not trigger the watchdog.
    ensure!(session.run_within("limits", WITHIN)?.ok);
    Ok(())
}

#[test]
#[ignore = "KVM inside the emulator is slow"]
fn counters_that_disagree_are_reported_and_corrected() -> Result<()> {
    let arguments = "-cpu host,-kvmclock,vmware-cpuid-freq=off -option-rom /skew.rom";
    let mut session = boot_and_check("hpet", arguments)?;
    assert_eq!(missing(&mut session)?, ["synchronized TSC", "screen"]);
    Ok(())
}
