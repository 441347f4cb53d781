//! `drill` and `train`: inject failures and attacks.
//!
//! This module runs the drill on a real kernel; the simulated drills are in `rayos-sim`.

use std::fs::File;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use crate::deadline::Deadline;
use crate::doctor::{self, Purpose};
use crate::qemu::devices::{self, DEFAULT_MAC_ADDRESS, DeviceKind, HardwareModel, NetBackend};
use crate::qemu::{Boot, QemuConfig, Qmp};
use crate::session::Session;
use crate::table::Table;
use crate::workspace::TempDir;
use crate::{delegate, workspace};

const WEIGHTS: &str = "crates/anomaly/src/health/weights.rs";
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time for the injected leak to exhaust memory.
const LEAK_SECONDS: u64 = 120;

/// Inject failures and attacks, and measure how well they are noticed and averted
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Run more simulations, and inject faults for a week instead of a day
    #[arg(long)]
    long: bool,

    /// Run only one part
    #[arg(long, value_parser = ["machine", "failures", "crashes", "attacks"])]
    only: Option<String>,

    /// Score forecasts on a recorded series instead; the last field of each line is a sample
    #[arg(long, value_name = "FILE")]
    series: Option<String>,

    /// Samples that the series has in a day
    #[arg(long, value_name = "N", default_value = "48", requires = "series")]
    per_day: String,

    /// Samples of the series with known anomalies, such as 10-20,50-60
    #[arg(long, value_name = "RANGES", requires = "series")]
    anomalies: Option<String>,
}

pub fn command(options: &Options) -> anyhow::Result<ExitCode> {
    if let Some(file) = &options.series {
        let anomalies = options.anomalies.as_deref().unwrap_or_default();
        return delegate::run("rayos-sim", ["series", file, &options.per_day, anomalies]);
    }
    let part = options.only.as_deref().unwrap_or("all");
    if matches!(part, "all" | "machine") {
        doctor::ensure_installed(&[Purpose::Build, Purpose::Run])?;
        let mut drill = MachineDrill::boot()?;
        drill.run_recovery_strategies()?;
        drill.inject_hardware_faults()?;
        drill.inject_memory_leak()?;
        println!("in QEMU:\n{}", drill.table);
    }
    let form = if options.long { "long" } else { "short" };
    match part {
        "machine" => Ok(ExitCode::SUCCESS),
        _ => delegate::run("rayos-sim", ["drill", part, form]),
    }
}

pub fn train() -> anyhow::Result<ExitCode> {
    delegate::run(
        "rayos-sim",
        ["train".into(), workspace::root().join(WEIGHTS)],
    )
}

/// A drill on a real kernel with an NVMe disk. An undetected fault or failed recovery is an error.
pub struct MachineDrill {
    session: Session,
    table: Table,
    _scratch: TempDir,
}

impl MachineDrill {
    pub fn boot() -> anyhow::Result<Self> {
        let scratch = TempDir::new()?;
        let disk = scratch.path().join("disk.img");
        File::create(&disk)?.set_len(32 << 20)?;
        let mut config = QemuConfig::new(Boot::Pvh)
            .cores(2)
            .setting("shell=framed-json debug=1");
        for device in devices::defaults(Some(NetBackend::User), DEFAULT_MAC_ADDRESS, &disk) {
            let is_disk = matches!(device.role, DeviceKind::Disk(_));
            config = config.with_device(if is_disk {
                device.with_model(HardwareModel::NVME)
            } else {
                device
            });
        }
        Ok(Self {
            session: Session::boot(&config)?,
            table: Table::new(["injected or run", "result", "time"]),
            _scratch: scratch,
        })
    }

    /// Runs a command and returns the first block of its report.
    fn ask(&mut self, line: &str) -> anyhow::Result<Value> {
        let answer = self.session.run_within(line, TIMEOUT)?;
        ensure!(answer.ok, "{line}: {}", answer.output);
        Ok(serde_json::from_str::<Value>(&answer.output)?["report"][0].take())
    }

    fn qmp(&mut self) -> anyhow::Result<&mut Qmp> {
        Ok(self.session.machine().context("no machine")?.qmp())
    }

    /// Waits until `health signals` shows `signal` with one of the `wanted` states or levels.
    fn await_signal(&mut self, signal: &str, wanted: Value) -> anyhow::Result<()> {
        let deadline = Deadline::after(Duration::from_secs(2 * LEAK_SECONDS));
        loop {
            let row =
                self.ask(&format!("health signals | where signal={signal}"))?["rows"][0].take();
            let is_same =
                |it: &Value| *it == row[2] || it.is_number() && it.as_f64() == row[3].as_f64();
            if wanted.as_array().into_iter().flatten().any(is_same) {
                return Ok(());
            }
            ensure!(!deadline.is_expired(), "{row} has none of {wanted}");
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    fn note(&mut self, what: &str, result: &str, time: Duration) {
        self.table
            .add_row([what.into(), result.into(), format!("{time:.1?}")]);
    }

    pub fn run_recovery_strategies(&mut self) -> anyhow::Result<()> {
        for strategy in ["reset-network", "reset-display", "restart-subsystem disk0"] {
            let took = self.ask(&format!("recover run {strategy}"))?["fields"]["took_ns"].as_u64();
            self.note(
                strategy,
                "effect verified",
                Duration::from_nanos(took.context("no time")?),
            );
        }
        self.ask("disk read disk0 0").map(drop)
    }

    pub fn inject_hardware_faults(&mut self) -> anyhow::Result<()> {
        for signal in ["corrected-errors", "disk-failing", "link"] {
            self.await_signal(signal, json!(["ok"]))?;
        }
        let began = Instant::now();
        let failing = json!({ "path": "/machine/peripheral/disk0", "property": "smart_critical_warning", "value": 4 });
        self.qmp()?.execute("qom-set", failing)?;
        self.qmp()?.set_link("net0", false)?;
        // Inject a memory controller error, marked as valid and corrected, into each of nine machine-check banks.
        for bank in 0..9 {
            let line = format!("mce 0 {bank} 0x900000000000009f 0 0 0");
            self.qmp()?.run_monitor_command(&line)?;
        }
        for (what, signal) in [
            ("cable pulled", "link"),
            ("9 corrected memory errors", "corrected-errors"),
            ("NVMe critical warning", "disk-failing"),
        ] {
            self.await_signal(signal, json!(["emergency"]))?;
            self.note(what, "noticed after", began.elapsed());
        }
        Ok(())
    }

    pub fn inject_memory_leak(&mut self) -> anyhow::Result<()> {
        self.ask(&format!("health inject memory {LEAK_SECONDS}"))?;
        self.await_signal("memory", json!(["high", "critical"]))?;
        let warned = Instant::now();
        self.await_signal("memory", json!([1]))?;
        self.note("heap leak", "warned ahead by", warned.elapsed());
        self.ask("health inject stop")?;
        self.await_signal("memory", json!(["ok"]))
    }
}
