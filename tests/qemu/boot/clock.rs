//! The kernel finds the frequency of the TSC with whatever timer a machine has.

use std::time::Duration;

use anyhow::{Result, ensure};
use rayos_tests::form::check_each;
use rayos_tests::poll;
use rayos_tests::report::{self, Report};
use xtask::qemu::{Boot, Platform, QemuConfig};
use xtask::session::Session;

const WITHIN: Duration = Duration::from_secs(120);

/// Boots a machine whose TSC runs at 1 GHz, and in which an instruction takes `2^shift` ns.
fn boot(platform: Platform, options: &str, shift: u32) -> Result<Session> {
    let icount = format!("shift={shift},sleep=on");
    let arguments = ["-machine", options, "-icount", &icount, "-rtc", "clock=vm"];
    report::boot(
        &QemuConfig::new(Boot::Pvh)
            .cores(1)
            .platform(platform)
            .qemu_args(&arguments),
    )
}

/// The names of what `status all` lists as missing.
pub fn missing(session: &mut Session) -> Result<Vec<String>> {
    Report::query(session, "status all")?.text_column("missing", "name")
}

#[test]
fn every_timer_gives_the_right_frequency() {
    let cases = [
        ("hpet", Platform::Q35, "hpet=on", 3),
        ("acpi-pm", Platform::Q35, "hpet=off,pit=off", 3),
        ("acpi-pm", Platform::Pc, "hpet=off,pit=off", 3),
        ("pit", Platform::Microvm, "pit=on", 3),
        ("rtc", Platform::Microvm, "pit=off,rtc=on", 7),
    ];
    check_each(&cases, |&(source, platform, options, shift)| {
        let mut session = boot(platform, options, shift)?;
        let cpu = Report::query(&mut session, "cpu")?;
        ensure!(cpu.text("processor", "clock_source")? == source, "{cpu:?}");
        let hz = cpu.number("processor", "clock_hz")?;
        ensure!(hz.abs_diff(1_000_000_000) < 2_000_000, "{hz} Hz");
        if !["hpet", "acpi-pm"].contains(&source) {
            return Ok(());
        }

        poll::until("a frequency within 2 ppm", WITHIN, || {
            let hz = Report::query(&mut session, "cpu")?.number("processor", "clock_hz")?;
            Ok((hz.abs_diff(1_000_000_000) < 2_000).then_some(()))
        })
    });
}

#[test]
fn a_machine_without_timers_gives_up_quickly_and_warns() -> Result<()> {
    let mut session = boot(Platform::Microvm, "pit=off,rtc=off", 0)?;
    ensure!(missing(&mut session)?.contains(&"clock source".into()));
    let log = Report::query(&mut session, "log")?;
    let measured_at = log.cell("log", "text", "TSC at 1000000000 Hz (assumed)", "at_ns")?;
    let instructions = measured_at.as_u64().unwrap();
    ensure!(instructions < 10_000_000, "{instructions} instructions");
    Ok(())
}

#[test]
fn counters_that_agree_cause_no_warning() -> Result<()> {
    let mut session = report::boot(&QemuConfig::new(Boot::Pvh).cores(4))?;
    assert_eq!(missing(&mut session)?, ["screen"]);
    Ok(())
}
