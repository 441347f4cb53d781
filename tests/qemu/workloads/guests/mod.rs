//! Virtual machines on the real kernel, with Linux and with the guest program.

mod copies;
mod devices;
mod firmware;
mod interop;
mod networks;
mod registers;
mod scheduled;
mod shutdown;
mod zones;

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rayos_tests::lab::guest::Guest;
use rayos_tests::poll;
use xtask::guest::{self, DISK_BYTES, GuestOs};
use xtask::qemu::devices::{Device, DeviceKind, NetBackend};
use xtask::qemu::{Boot, QemuConfig};
use xtask::workspace::TempDir;

const WITHIN: Duration = Duration::from_secs(180);
const SMALL: &str = "kernel=vmlinuz mem=16 net=eth0";

/// A node whose disk has the files of a guest.
struct Node {
    shell: Guest,
    config: QemuConfig,
    scratch: TempDir,
}

impl Deref for Node {
    type Target = Guest;

    fn deref(&self) -> &Guest {
        &self.shell
    }
}

impl DerefMut for Node {
    fn deref_mut(&mut self) -> &mut Guest {
        &mut self.shell
    }
}

fn config() -> QemuConfig {
    QemuConfig::new(Boot::Pvh)
        .memory_mib(512)
        .with_device(Device::user_network())
}

fn with_screen(config: QemuConfig) -> QemuConfig {
    config
        .with_device(Device::new("gpu0", DeviceKind::Display))
        .with_device(Device::new("keyboard0", DeviceKind::Keyboard))
}

impl Node {
    fn boot(config: QemuConfig, system: GuestOs) -> Result<Self> {
        Self::with_disk(config, system, DISK_BYTES)
    }

    fn with_disk(config: QemuConfig, system: GuestOs, bytes: u64) -> Result<Self> {
        let scratch = TempDir::new()?;
        let image = scratch.path().join("disk.img");
        guest::write_files(system, scratch.path())?;
        guest::make_disk(&image, bytes, scratch.path(), config.build, &[])?;
        let config = config.with_device(Device::disk(image));
        let mut shell = Guest::boot_plain(&config)?;
        shell.wait_for_file_system()?;
        Ok(Self {
            shell,
            config,
            scratch,
        })
    }

    fn run_all(&mut self, commands: &[&str]) -> Result<()> {
        commands
            .iter()
            .try_for_each(|command| self.run(command).map(drop))
    }

    fn start(&mut self, name: &str, options: &str) -> Result<()> {
        self.run_all(&[
            &format!("vm create {name} {options}"),
            &format!("vm start {name}"),
        ])
    }

    /// Repeats a command until its output contains `text`, and returns the output that follows `text`.
    fn expect(&mut self, command: &str, text: &str) -> Result<String> {
        let mut output = String::new();
        let found = poll::until(&format!("{text:?} in {command}"), WITHIN, || {
            output = self.try_run(command)?.1;
            Ok(output.rsplit_once(text).map(|(_, rest)| rest.to_string()))
        });
        found.with_context(|| format!("{output}{:?}", self.try_run("vm list")))
    }

    fn expect_log(&mut self, name: &str, text: &str) -> Result<String> {
        self.expect(&format!("vm logs {name} --tail 100"), text)
    }

    /// Sends a command to the guest program and returns its response.
    fn run_in_guest(&mut self, name: &str, line: &str) -> Result<String> {
        // Send a marker first, so that an earlier response is not mistaken for this one.
        self.run(&format!("vm type {name} mark"))?;
        self.expect(&format!("vm logs {name} --tail 1"), "unknown command.")?;
        self.run(&format!("vm type {name} {line}"))?;
        poll::until(line, WITHIN, || {
            let rest = self.expect(&format!("vm logs {name} --tail 1"), &format!("{line}: "))?;
            Ok(rest.split_once('.').map(|(answer, _)| answer.into()))
        })
    }

    fn numbers(&mut self, command: &str, table: &str, column: &str) -> Result<Vec<u64>> {
        self.run(command)?.number_column(table, column)
    }

    fn ping(&mut self, address: &str) -> Result<()> {
        self.expect(&format!("net ping {address} --count 1"), "\"received\":1")
            .map(drop)
    }

    /// Checks that no VM still holds memory, a network interface or device resources.
    fn expect_nothing_left(&mut self) -> Result<()> {
        self.expect("mem", "\"programs_bytes\":0,\"compressed_bytes\":0,")?;
        let held = [
            "VM_INTERFACES_MAX",
            "GPU_TENANT_BYTES",
            "BLOCK_TENANT_REQUESTS_MAX",
            "INPUT_TENANT_EVENTS_MAX",
        ];
        for (name, used) in self.limit_usage()? {
            ensure!(
                used == 0 || !held.contains(&&*name),
                "{used} of {name} are left"
            );
        }
        self.check_health()
    }

    /// In Bochs, the node has neither a screen nor a keyboard.
    fn is_in_qemu(&mut self) -> bool {
        self.session.machine().is_some()
    }

    fn press(&mut self, key: &str) -> Result<()> {
        self.qmp().send_keys(&[key])
    }

    /// Waits until the number of pixels of `colour` on the display satisfies `is_right`.
    fn expect_pixels(&mut self, colour: [u8; 3], is_right: fn(usize) -> bool) -> Result<()> {
        let path = self.scratch.path().join("screen.ppm");
        poll::until("the picture", WITHIN, || {
            self.qmp().screendump(&path)?;
            Ok(is_right(
                std::fs::read(&path)?
                    .rchunks(3)
                    .filter(|it| *it == colour)
                    .count(),
            )
            .then_some(()))
        })
    }
}
