//! Virtual machines on the real kernel, with Linux and with the guest program.

mod copies;
mod devices;
mod interop;
mod networks;
mod scheduled;
mod zones;

use std::ops::{Deref, DerefMut};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rayos_tests::lab::guest::Guest;
use rayos_tests::poll;
use xtask::guest::{self, DISK_BYTES, System};
use xtask::qemu::devices::{Backend, Device, Role};
use xtask::qemu::{Boot, Shape};
use xtask::workspace::Scratch;

const WITHIN: Duration = Duration::from_secs(180);
const SMALL: &str = "kernel=vmlinuz mem=16 net=eth0";

/// A node whose disk has the files of a guest.
struct Node {
    shell: Guest,
    shape: Shape,
    scratch: Scratch,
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

fn shape() -> Shape {
    Shape::new(Boot::Pvh)
        .memory_mib(512)
        .virtio(Device::user_network())
}

fn with_screen(shape: Shape) -> Shape {
    shape
        .virtio(Device::new("gpu0", Role::Display))
        .virtio(Device::new("keyboard0", Role::Keyboard))
}

impl Node {
    fn boot(shape: Shape, system: System) -> Result<Self> {
        Self::with_disk(shape, system, DISK_BYTES)
    }

    fn with_disk(shape: Shape, system: System, bytes: u64) -> Result<Self> {
        let scratch = Scratch::new()?;
        let image = scratch.path().join("disk.img");
        guest::make(system, scratch.path())?;
        guest::make_disk(&image, bytes, scratch.path(), shape.build, &[])?;
        let shape = shape.virtio(Device::disk(image));
        let mut shell = Guest::boot_plain(&shape)?;
        shell.expect_files()?;
        Ok(Self {
            shell,
            shape,
            scratch,
        })
    }

    fn run_all(&mut self, commands: &[&str]) -> Result<()> {
        commands
            .iter()
            .try_for_each(|command| self.ask(command).map(drop))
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
            output = self.attempt(command)?.1;
            Ok(output.rsplit_once(text).map(|(_, rest)| rest.to_string()))
        });
        found.with_context(|| format!("{output}{:?}", self.attempt("vm list")))
    }

    fn expect_log(&mut self, name: &str, text: &str) -> Result<String> {
        self.expect(&format!("vm logs {name} 100"), text)
    }

    /// Sends a command to the guest program and returns its response.
    fn run_in_guest(&mut self, name: &str, line: &str) -> Result<String> {
        // Send a marker first, so that an earlier response is not mistaken for this one.
        self.ask(&format!("vm type {name} mark"))?;
        self.expect(&format!("vm logs {name} 1"), "unknown command.")?;
        self.ask(&format!("vm type {name} {line}"))?;
        poll::until(line, WITHIN, || {
            let rest = self.expect(&format!("vm logs {name} 1"), &format!("{line}: "))?;
            Ok(rest.split_once('.').map(|(answer, _)| answer.into()))
        })
    }

    fn numbers(&mut self, command: &str, table: &str, column: &str) -> Result<Vec<u64>> {
        self.ask(command)?.numbers(table, column)
    }

    fn ping(&mut self, address: &str) -> Result<()> {
        self.expect(&format!("net ping {address} 1"), "\"received\":1")
            .map(drop)
    }

    /// Checks that no VM still holds memory, a network interface or device resources.
    fn expect_nothing_left(&mut self) -> Result<()> {
        self.expect("mem", "\"programs_bytes\":0,\"compressed_bytes\":0,")?;
        let held = [
            "STATIONS_MAX",
            "GPU_TENANT_BYTES",
            "BLOCK_TENANT_REQUESTS_MAX",
            "INPUT_TENANT_EVENTS_MAX",
        ];
        for (name, used) in self.usage()? {
            ensure!(
                used == 0 || !held.contains(&&*name),
                "{used} of {name} are left"
            );
        }
        self.check_health()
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
