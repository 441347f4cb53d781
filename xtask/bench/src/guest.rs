//! A benchmark guest, which is paused while another guest is measured.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use serde_json::Value;

use xtask::cluster;
use xtask::deadline::Deadline;
use xtask::kernel::{self, BuildProfile};
use xtask::qemu::{BootSource, Machine, QemuConfig};
use xtask::session::{SerialLine, Session, Terminal};

const START_TIMEOUT: Duration = Duration::from_secs(30);
const BOOT_TIMEOUT: Duration = Duration::from_secs(120);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// Linux command line: quiet, one console, trusting the CPU's random numbers and clock. For fairness, `erms` and `fsrm`
/// are cleared: QEMU advertises a fast `rep movsb` but emulates it byte by byte.
const LINUX_SETTINGS: &str =
    "console=ttyS0 quiet panic=-1 random.trust_cpu=on tsc=reliable clearcpuid=erms,fsrm";

/// The guest's serial connection, which owns the machine.
enum Console {
    RayOs(Session),
    Linux(Terminal),
}

pub struct Guest {
    console: Console,
    command_line: String,
}

impl Guest {
    pub fn boot_rayos(config: QemuConfig) -> anyhow::Result<Guest> {
        Self::boot_kernel(config, &kernel::ensure_built(BuildProfile::Release)?)
    }

    /// Like `boot_rayos`, with the given kernel.
    pub fn boot_kernel(config: QemuConfig, kernel: &Path) -> anyhow::Result<Guest> {
        let config = config.setting("shell=framed-json");
        let payload = BootSource::prepare(&config, kernel)?;
        let machine = Machine::start(&config, &payload, Deadline::after(START_TIMEOUT))?;
        let command_line = machine.command_line().to_string();
        let mut session = Session::from_line(SerialLine::from_machine(machine)?);
        session.wait_until_ready(BOOT_TIMEOUT)?;
        Ok(Guest {
            console: Console::RayOs(session),
            command_line,
        })
    }

    /// Boots Linux and waits until init prints `marker`.
    pub fn boot_linux(
        config: QemuConfig,
        kernel: &Path,
        initramfs: &Path,
        marker: &str,
    ) -> anyhow::Result<Guest> {
        let config = config
            .setting(LINUX_SETTINGS)
            .qemu_args(&["-initrd", &initramfs.to_string_lossy()]);
        let payload = BootSource::Kernel(kernel.to_path_buf());
        let machine = Machine::start(&config, &payload, Deadline::after(START_TIMEOUT))?;
        let command_line = machine.command_line().to_string();
        let mut terminal = Terminal::from_line(SerialLine::from_machine(machine)?);
        let serial_log = terminal.serial_log_path().to_path_buf();
        terminal
            .expect(marker, BOOT_TIMEOUT)
            .map_err(|failure| anyhow!("{failure}; serial log: {}", serial_log.display()))?;
        Ok(Guest {
            console: Console::Linux(terminal),
            command_line,
        })
    }

    pub fn command_line(&self) -> &str {
        &self.command_line
    }

    pub fn resume(&mut self) -> anyhow::Result<()> {
        self.machine()?.qmp().resume()
    }

    pub fn pause(&mut self) -> anyhow::Result<()> {
        self.machine()?.qmp().pause()
    }

    pub fn is_rayos(&self) -> bool {
        matches!(self.console, Console::RayOs(_))
    }

    /// Runs a RayOS command and returns its JSON response.
    pub fn run_rayos(&mut self, line: &str, timeout: Duration) -> anyhow::Result<Value> {
        let Console::RayOs(session) = &mut self.console else {
            bail!("the guest is no RayOS");
        };
        let answer = session.run_within(line, timeout)?;
        let document: Value = serde_json::from_str(&answer.output)?;
        match document["error"].as_str() {
            Some(error) => bail!("{line}: {error}"),
            None => Ok(document),
        }
    }

    /// Sends a line to Linux's init and returns the output before `end`.
    pub fn run_linux(
        &mut self,
        line: &str,
        end: &str,
        timeout: Duration,
    ) -> anyhow::Result<String> {
        let Console::Linux(terminal) = &mut self.console else {
            bail!("the guest is no Linux");
        };
        terminal.send(format!("{line}\n").as_bytes(), COMMAND_TIMEOUT)?;
        Ok(terminal.expect(end, timeout)?)
    }

    /// Partitions RayOS's blank disk.
    pub fn format_disk(&mut self) -> anyhow::Result<()> {
        match &mut self.console {
            Console::RayOs(session) => cluster::format_disk(session),
            Console::Linux(_) => bail!("the guest is no RayOS"),
        }
    }

    pub fn machine(&mut self) -> anyhow::Result<&mut Machine> {
        let machine = match &mut self.console {
            Console::RayOs(session) => session.machine(),
            Console::Linux(terminal) => terminal.machine(),
        };
        machine.context("the guest has no machine")
    }
}

/// Finds the table named `title` in a JSON document.
pub fn table<'a>(document: &'a Value, title: &str) -> Option<&'a Value> {
    let blocks = document["report"].as_array()?;
    blocks.iter().find(|block| block["title"] == title)
}

/// Returns the cell in `column` of the row that matches `key`, which is a (column, value) pair.
pub fn cell<'a>(table: &'a Value, key: (&str, &str), column: &str) -> Option<&'a Value> {
    let index = |name: &str| {
        let columns = table["columns"].as_array()?;
        columns.iter().position(|it| it == name)
    };
    let key_index = index(key.0)?;
    let index = index(column)?;
    let rows = table["rows"].as_array()?;
    rows.iter().find(|row| row[key_index] == key.1)?.get(index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_cell_is_found_by_its_row_and_its_column() {
        let table =
            json!({ "columns": ["service", "datagrams"], "rows": [["echo", 1], ["discard", 2]] });
        let found = |row: &str, column: &str| cell(&table, ("service", row), column).cloned();
        assert_eq!(found("discard", "datagrams"), Some(json!(2)));
        assert_eq!(found("daytime", "datagrams"), None);
        assert_eq!(found("echo", "bytes"), None);
    }
}
