//! `bench keys`: how soon the shell answers a key while jobs keep the other core busy.
//!
//! The kernel reports key latency (`optimize profile`). The jobs also occupy a host core, so the run without jobs keeps
//! a host core busy to equalise the load.

use std::cell::RefCell;
use std::io::{ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use serde_json::Value;
use xtask::qemu::devices::{Device, DeviceKind};
use xtask::qemu::{Boot, QemuConfig};
use xtask::session::{PROMPT, Terminal};

use super::comparison::{Bench, Comparison, Contender, Sample};
use super::guest::{cell, table};
use super::quantity::{RatioTarget, Unit};

/// Characters that occur in no prompt or control sequence, so each echo is unambiguous.
const KEYS_TYPED: &str = "%&+,.:=@_~";
/// The number of keys to type, which equals the number of latency samples that the kernel keeps.
const KEYS: usize = 1000;
const JOBS_SECONDS: u64 = 50;
const BOOT_TIMEOUT: Duration = Duration::from_secs(120);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const SAME: RatioTarget = RatioTarget::AtMost(1.1);

/// The guest's two consoles. The serial line receives the measured keys, and the other console receives commands.
struct Consoles {
    serial: Terminal,
    console: UnixStream,
    command_line: String,
}

pub fn bench() -> anyhow::Result<Bench> {
    let consoles = Rc::new(RefCell::new(Consoles::boot()?));
    let contender = |name: &str, is_busy: bool, column: &'static str| {
        let consoles = consoles.clone();
        Contender::new(name, move || consoles.borrow_mut().measure(is_busy, column))
    };
    let values = [("P50", "p50_ns"), ("P99", "p99_ns")];
    let comparisons = values.map(|(name, column)| Comparison {
        conditions: format!("{KEYS} keys, {name}"),
        ours: contender("with jobs on the other core", true, column),
        peer: contender("without jobs", false, column),
        unit: Unit::Time,
        promise: SAME,
    });
    Ok(Bench {
        name: "keys",
        notes: vec![
            "From the interrupt of a key until its answer is handed to the serial line."
                .to_string(),
        ],
        comparisons: comparisons.into(),
    })
}

impl Consoles {
    fn boot() -> anyhow::Result<Consoles> {
        let config = QemuConfig::new(Boot::Pvh)
            .cores(2)
            .with_device(Device::new("console0", DeviceKind::Console));
        let mut serial = Terminal::boot(&config, BOOT_TIMEOUT)?;
        serial.expect(PROMPT, BOOT_TIMEOUT)?;
        let machine = serial.machine().context("there is no machine")?;
        let command_line = machine.command_line().to_string();
        let console = UnixStream::connect(machine.scratch_dir().join("console0"))?;
        console.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        Ok(Consoles {
            serial,
            console,
            command_line,
        })
    }

    fn measure(&mut self, is_busy: bool, column: &str) -> anyhow::Result<Sample> {
        if is_busy {
            writeln!(self.console, "selftest jobs --seconds {JOBS_SECONDS}\r")?;
            self.type_keys()?;
            // Stop the jobs with Ctrl-C.
            self.console.write_all(b"\x03")?;
        } else {
            while_a_core_is_busy(|| self.type_keys())?;
        }
        self.console.write_all(b"optimize profile | json\r")?;
        let output = self.read_until("]}]}")?;
        ensure!(
            !output.contains("passed"),
            "the jobs ended before the last key"
        );
        let value = answer(&output, column).with_context(|| format!("no figure in {output:?}"))?;
        Ok(Sample {
            value,
            command_line: self.command_line.clone(),
        })
    }

    /// Types each key as soon as the previous one is echoed.
    fn type_keys(&mut self) -> anyhow::Result<()> {
        for key in KEYS_TYPED.chars().cycle().take(KEYS) {
            let key = key.to_string();
            self.serial
                .send(key.as_bytes(), RESPONSE_TIMEOUT)
                .and_then(|()| self.serial.expect(&key, RESPONSE_TIMEOUT))?;
            if KEYS_TYPED.ends_with(&key) {
                // Discard the typed line with Ctrl-C.
                self.serial
                    .send(b"\x03", RESPONSE_TIMEOUT)
                    .and_then(|()| self.serial.expect(PROMPT, RESPONSE_TIMEOUT))?;
            }
        }
        Ok(())
    }

    fn read_until(&mut self, end: &str) -> anyhow::Result<String> {
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let mut output = String::new();
        let mut bytes = [0; 4096];
        while !ends_with_a_prompt(&output, end) {
            ensure!(Instant::now() < deadline, "no {end:?} in {output:?}");
            match self.console.read(&mut bytes) {
                Ok(0) => bail!("the console is closed"),
                Ok(count) => output.push_str(&String::from_utf8_lossy(&bytes[..count])),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error).context("the console does not answer"),
            }
        }
        Ok(output)
    }
}

/// Runs `work` while keeping one core of this host busy.
fn while_a_core_is_busy<T>(work: impl FnOnce() -> T) -> T {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Relaxed) {
                std::hint::spin_loop();
            }
        });
        let result = work();
        is_over.store(true, Relaxed);
        result
    })
}

/// Whether a prompt follows the last `end`. An unread prompt would be taken as part of the next response.
fn ends_with_a_prompt(output: &str, end: &str) -> bool {
    let rest = output.rfind(end).map(|at| &output[at..]);
    rest.is_some_and(|rest| rest.contains(PROMPT))
}

/// Extracts the latency in seconds from the JSON document in the text.
fn answer(output: &str, column: &str) -> Option<f64> {
    let document = output.get(output.find("{\"command\"")?..=output.rfind('}')?)?;
    let document: Value = serde_json::from_str(document).ok()?;
    let latest = table(&document, "latest")?;
    let nanos = cell(latest, ("operation", "answer to a key"), column)?;
    Some(nanos.as_f64()? / 1e9)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_figure_is_found_in_what_a_console_shows() {
        let output = r#"x | json {"command":"x","report":[{"title":"latest","columns":["operation","p99_ns"],"rows":[["answer to a key",5000]]}]} rayos> "#;
        assert_eq!(answer(output, "p99_ns"), Some(5e-6));
        assert_eq!(answer("rayos> ", "p99_ns"), None);
    }
}
