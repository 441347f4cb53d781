//! Virtio disk, entropy, console, keyboard and display devices, observed from the host.
//!
//! Screenshots are saved in `target/xtask/screens`.

use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use rayos_tests::lab::blank_image;
use rayos_tests::lab::guest::Guest;
use rayos_tests::{poll, screen};
use xtask::qemu::devices::{Device, DeviceKind};
use xtask::qemu::{Boot, QemuConfig};
use xtask::workspace::TempDir;

const SECTOR: u64 = 512;
const SEEN_WITHIN: Duration = Duration::from_secs(60);

fn config() -> QemuConfig {
    QemuConfig::new(Boot::Pvh)
}

fn sector_of(path: &Path, sector: u64) -> anyhow::Result<Vec<u8>> {
    let mut bytes = vec![0; SECTOR as usize];
    std::fs::File::open(path)?.read_exact_at(&mut bytes, sector * SECTOR)?;
    Ok(bytes)
}

#[test]
fn sectors_are_the_same_on_both_sides_and_a_flush_outlives_a_killed_machine() {
    let scratch = TempDir::new().unwrap();
    let path = blank_image(&scratch, 4).unwrap();
    let noise: Vec<u8> = (0..8 * SECTOR)
        .map(|index| (index * 131 % 251) as u8)
        .collect();
    let file = std::fs::File::options().write(true).open(&path).unwrap();
    file.write_all_at(&noise, 100 * SECTOR).unwrap();

    let device = Device::disk(path.clone());
    let mut guest = Guest::boot_plain(&config().with_device(device)).unwrap();
    let report = guest.run("disk read disk0 100 --count 8").unwrap();
    let rows = report.column("bytes", "bytes").unwrap();
    let read: Vec<u8> = rows
        .iter()
        .flat_map(|row| row.as_str().unwrap_or_default().split(' '))
        .map(|byte| u8::from_str_radix(byte, 16).unwrap())
        .collect();
    assert!(read == noise, "the kernel reads something else");

    guest
        .run("disk write disk0 7 'seen by the host' --force")
        .unwrap();
    guest.run("disk zero disk0 100 1 --force").unwrap();
    guest.run("disk flush disk0").unwrap();
    guest
        .expect_error("disk read disk0 8192", "disk0 has sectors 0 to 8191")
        .unwrap();
    guest.check_health().unwrap();
    // Dropping the session kills QEMU.
    drop(guest);
    assert_eq!(&sector_of(&path, 7).unwrap()[..17], b"seen by the host\0");
    assert_eq!(sector_of(&path, 100).unwrap(), [0; SECTOR as usize]);
    assert_eq!(sector_of(&path, 101).unwrap(), noise[512..1024]);
}

#[test]
fn random_bytes_come_from_a_device_where_there_is_one() -> anyhow::Result<()> {
    let device = Device::new("entropy0", DeviceKind::Entropy);
    let mut guest = Guest::boot_plain(&config().with_device(device))?;
    poll::until("a seed from the device", SEEN_WITHIN, || {
        let sources = guest.run("status all")?.text("system", "entropy")?;
        Ok(sources.contains("virtio-rng").then_some(()))
    })?;
    guest.check_health()
}

#[test]
fn keys_are_random_without_rdrand_and_without_an_entropy_device() -> anyhow::Result<()> {
    let host_key = || {
        let config = config()
            .processor("qemu64")
            .setting("ssh-key=SHA256:nSvhA8Wslkx/qD/7+tayhERc+UmQ0YsBqnKgNSxsdNg");
        let mut guest = Guest::boot_plain(&config)?;
        assert_eq!(
            guest.run("status all")?.text("system", "entropy")?,
            "jitter"
        );
        poll::until("an SSH host key", SEEN_WITHIN, || {
            let report = guest.run("ssh status")?;
            Ok(report.fields("server")?.get("host_key").cloned())
        })
    };
    assert_ne!(host_key()?, host_key()?);
    Ok(())
}

#[test]
fn a_virtio_console_has_a_shell_and_every_line_of_it_is_audited() {
    let device = Device::new("console0", DeviceKind::Console);
    let mut guest = Guest::boot_plain(&config().with_device(device)).unwrap();
    let machine = guest.session.machine().unwrap();
    let mut line = UnixStream::connect(machine.scratch_dir().join("console0")).unwrap();
    line.set_read_timeout(Some(Duration::from_millis(200)))
        .unwrap();
    line.write_all(b"echo on the other console\r").unwrap();
    let mut received = String::new();
    poll::until("the console's answer", SEEN_WITHIN, || {
        let mut bytes = [0; 4096];
        if let Ok(count) = line.read(&mut bytes) {
            received.push_str(&String::from_utf8_lossy(&bytes[..count]));
        }
        Ok(received
            .contains("\non the other console\r\n")
            .then_some(()))
    })
    .unwrap();
    let (_, audit) = guest.try_run("device audit").unwrap();
    assert!(audit.contains("echo on the other console"), "{audit}");
    guest.check_health().unwrap();
}

fn expect_on_screen(guest: &mut Guest, wanted: &[&str], name: &str) -> anyhow::Result<String> {
    let machine = guest.session.machine().context("no machine")?;
    screen::wait_for_text(machine, wanted, name, SEEN_WITHIN)
}

#[test]
fn a_virtual_display_shows_a_panel_and_a_shell_that_its_keyboard_types_into() {
    let config = config()
        .with_device(Device::new("gpu0", DeviceKind::Display))
        .with_device(Device::new("keyboard0", DeviceKind::Keyboard));
    let mut guest = Guest::boot_plain(&config).unwrap();
    expect_on_screen(
        &mut guest,
        &["machine", "uptime", "memory", "no port", "rayos>"],
        "gpu-panel",
    )
    .unwrap();
    let machine = guest.session.machine().unwrap();
    // Each key produces four events. The whole line fits in the device's queue, even if the kernel reads it late.
    screen::type_line(machine, "echo typed").unwrap();
    expect_on_screen(&mut guest, &["\ntyped\n"], "gpu-shell").unwrap();
    // The command also appears in the audit trail, read over the serial line.
    let (_, audit) = guest.try_run("device audit").unwrap();
    assert!(audit.contains("echo typed"), "{audit}");
    let report = guest.run("display").unwrap();
    assert!(report.number("display", "rectangles_shown").unwrap() > 2);
    guest.check_health().unwrap();
}
