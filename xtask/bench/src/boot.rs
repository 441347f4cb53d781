//! `bench boot`: the time to RayOS's prompt and to the first process of a Linux guest.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow};
use xtask::deadline::Deadline;
use xtask::kernel::{self, BuildProfile};
use xtask::qemu::{Boot, BootSource, Machine, Platform, QemuConfig};
use xtask::session::{PROMPT, SerialLine, Session, Terminal};
use xtask::{image, linux, workspace};

use super::comparison::{Bench, Comparison, Contender, Sample};
use super::quantity::{RatioTarget, Unit};

const START_TIMEOUT: Duration = Duration::from_secs(30);
const BOOT_TIMEOUT: Duration = Duration::from_secs(60);

/// Linux's command line. The kernel is quiet, has one console, and trusts the processor's random numbers and clock.
const LINUX_COMMAND_LINE: &str = "console=ttyS0 quiet panic=-1 random.trust_cpu=on tsc=reliable";

/// The boards to test, each with its name and the target ratio of RayOS's boot time to Linux's.
const BOARDS: &[(Platform, &str, f64)] = &[
    (Platform::Q35, "q35", 0.06),
    (Platform::Microvm, "microvm", 0.045),
];

pub fn bench() -> anyhow::Result<Bench> {
    // Like Linux's image and our own, it has no ELF symbols, which QEMU would load and sort.
    let stripped = image::stripped_kernel(&kernel::ensure_built(BuildProfile::Release)?)?;
    let rayos = workspace::cache_root().join("rayos-stripped");
    std::fs::write(&rayos, stripped)?;
    let guest = linux::Guest::prepare()?;
    let clock_khz = measure_clock_khz()?;

    let comparisons = BOARDS.iter().map(|(platform, name, ratio_max)| Comparison {
        conditions: name.to_string(),
        ours: until(
            "RayOS, to its prompt",
            config(*platform),
            rayos.clone(),
            PROMPT,
        ),
        peer: until(
            &format!("Linux {}, to its first process", guest.version),
            linux_config(*platform, &guest.initramfs, clock_khz),
            guest.kernel.clone(),
            linux::INIT_MARKER,
        ),
        unit: Unit::Time,
        promise: RatioTarget::AtMost(*ratio_max),
    });

    Ok(Bench {
        name: "boot",
        notes: vec![
            format!("Times run from the start of QEMU's process to the bytes {PROMPT:?} or {:?} on the serial line.", linux::INIT_MARKER),
            "QEMU's flags differ only in kernel, initrd and append. Linux has busybox in an uncompressed initramfs, is told to be quiet, and is told the rate of its clock instead of having to measure it.".to_string(),
        ],
        comparisons: comparisons.collect(),
    })
}

fn config(platform: Platform) -> QemuConfig {
    QemuConfig::new(Boot::Pvh).platform(platform).cores(1)
}

fn linux_config(platform: Platform, initramfs: &Path, clock_khz: u64) -> QemuConfig {
    config(platform)
        .setting(LINUX_COMMAND_LINE)
        .setting(&format!("tsc_early_khz={clock_khz}"))
        .qemu_args(&["-initrd", &initramfs.to_string_lossy()])
}

/// The guest's TSC frequency, as measured by RayOS. It is passed to Linux, whose own calibration often fails and hangs
/// on a busy host without a PM timer (microvm).
fn measure_clock_khz() -> anyhow::Result<u64> {
    let config = config(Platform::Q35).setting("shell=framed-json");
    let read = || -> Option<u64> {
        let answer = Session::start(&config, START_TIMEOUT)
            .ok()?
            .run("cpu")
            .ok()?;
        let document: serde_json::Value = serde_json::from_str(&answer.output).ok()?;
        document["report"][0]["fields"]["clock_hz"].as_u64()
    };
    let hz = read().context("RayOS does not tell the clock's rate; try `cargo xtask exec cpu`")?;
    Ok(hz / 1_000)
}

/// Creates a contender that boots `kernel` and waits for `text` on the serial line.
fn until(name: &str, config: QemuConfig, kernel: PathBuf, text: &'static str) -> Contender {
    let measure = move || {
        let machine = Machine::start(
            &config,
            &BootSource::Kernel(kernel.clone()),
            Deadline::after(START_TIMEOUT),
        )?;
        let started = machine.started_at();
        let command_line = machine.command_line().to_string();
        let mut terminal = Terminal::from_line(SerialLine::from_machine(machine)?);
        let serial_log = terminal.serial_log_path().to_path_buf();
        terminal
            .expect(text, BOOT_TIMEOUT)
            .map_err(|failure| anyhow!("{failure}; serial log: {}", serial_log.display()))?;
        Ok(Sample::from_duration(started.elapsed(), command_line))
    };
    Contender::new(name, measure)
}
