//! Unplugged, replugged and absent devices: the shell keeps working and reports the change.

use std::io::{Read, Write};
use std::net::{IpAddr, Shutdown};
use std::time::Duration;

use anyhow::{Context, ensure};
use rayos_tests::form;
use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::{GUEST, HOST, Lab, host};
use rayos_tests::poll;
use xtask::qemu::devices::{Device, DeviceKind};
use xtask::qemu::{Boot, QemuConfig};
use xtask::workspace::TempDir;

const ADDRESS: IpAddr = IpAddr::V4(GUEST);
const NOTICED_WITHIN: Duration = Duration::from_secs(60);

/// Counts the devices that `device list` shows as still present.
fn device_count(guest: &mut Guest) -> anyhow::Result<usize> {
    let report = guest.run("device list")?;
    let states = report.column("devices", "state")?;
    Ok(states.iter().filter(|state| **state != "gone").count())
}

/// Waits until `count` devices are present.
fn expect_devices(guest: &mut Guest, count: usize) -> anyhow::Result<()> {
    poll::until(&format!("{count} devices"), NOTICED_WITHIN, || {
        Ok((device_count(guest)? == count).then_some(()))
    })
}

/// Checks that a removed device is still listed, with a reason.
fn expect_removal_listed(guest: &mut Guest) -> anyhow::Result<()> {
    let report = guest.run("device list")?;
    let states = report.column("devices", "state")?;
    let reasons = report.column("devices", "reason")?;
    let mut gone = states
        .iter()
        .zip(reasons)
        .filter(|(state, _)| **state == "gone");
    ensure!(
        gone.any(|(_, reason)| reason.as_str().is_some_and(|text| !text.is_empty())),
        "no device is shown as gone with a reason"
    );
    Ok(())
}

#[test]
fn a_network_device_that_is_unplugged_works_again_when_it_is_back() {
    let lab = Lab::new().unwrap();
    let device = lab.network_device();
    let mut guest = Guest::boot_in(&lab, &lab.machine_with_nic(device.clone())).unwrap();
    let before = device_count(&mut guest).unwrap();

    guest.unplug("net0").unwrap();
    expect_devices(&mut guest, before - 1).unwrap();
    expect_removal_listed(&mut guest).unwrap();
    let (ok, output) = guest
        .try_run(&format!("net ping {HOST} --count 1"))
        .unwrap();
    assert!(!ok, "{output}");

    guest.plug(&device).unwrap();
    guest.wait_until_reachable(&lab, ADDRESS).unwrap();
    host::check_echo(&lab, ADDRESS, b"back again").unwrap();
    guest.check_health().unwrap();
}

#[test]
fn a_device_can_be_replugged_many_times() {
    let lab = Lab::new().unwrap();
    let device = lab.network_device();
    let mut guest = Guest::boot(&lab.machine_with_nic(device.clone())).unwrap();
    for _ in 0..3 {
        guest.wait_until_reachable(&lab, ADDRESS).unwrap();
        guest.unplug("net0").unwrap();
        guest.plug(&device).unwrap();
    }
    guest.wait_until_reachable(&lab, ADDRESS).unwrap();
    guest.check_health().unwrap();
}

#[test]
fn a_device_that_is_unplugged_in_a_transfer_leaves_a_working_shell() {
    let lab = Lab::new().unwrap();
    let mut guest = Guest::boot_in(&lab, &lab.machine()).unwrap();
    let mut stream = host::connect(&lab, ADDRESS, 19).unwrap();
    stream.read_exact(&mut [0]).unwrap();
    let mut rest = stream.try_clone().unwrap();
    let reader = std::thread::spawn(move || std::io::copy(&mut rest, &mut std::io::sink()));
    poll::until("bytes of the transfer", NOTICED_WITHIN, || {
        let sent = guest.service_field("chargen", "sent_bytes")?.as_u64();
        Ok((sent > Some(100_000)).then_some(()))
    })
    .unwrap();
    guest.unplug("net0").unwrap();
    stream.shutdown(Shutdown::Read).unwrap();
    reader.join().unwrap().unwrap();
    guest.check_health().unwrap();
}

/// Pings the host until the outcome matches `succeeds`.
fn expect_ping(guest: &mut Guest, succeeds: bool) -> anyhow::Result<()> {
    poll::until("the ping's result", NOTICED_WITHIN, || {
        let (is_ok, _) = guest.try_run(&format!("net ping {HOST} --count 1"))?;
        Ok((is_ok == succeeds).then_some(()))
    })
}

#[test]
fn a_cable_that_is_pulled_is_noticed_and_so_is_its_return() {
    let lab = Lab::new().unwrap();
    let mut guest = Guest::boot_in(&lab, &lab.machine()).unwrap();
    guest.qmp().set_link("net0", false).unwrap();
    expect_ping(&mut guest, false).unwrap();
    guest.qmp().set_link("net0", true).unwrap();
    guest.wait_until_reachable(&lab, ADDRESS).unwrap();
    expect_ping(&mut guest, true).unwrap();
    guest.check_health().unwrap();
}

/// The bus address of the device that has `value` in `column`.
pub fn find_bus_address(guest: &mut Guest, column: &str, value: &str) -> anyhow::Result<String> {
    let report = guest.run("device list")?;
    let address = report.cell("devices", column, value, "address")?;
    Ok(address.as_str().unwrap_or_default().to_string())
}

fn free_memory(guest: &mut Guest) -> anyhow::Result<u64> {
    guest.run("mem")?.number("memory", "free_bytes")
}

#[test]
#[ignore = "the reset and unplugging of every card is the short form"]
fn repeated_resets_and_replugs_of_a_card_leak_no_memory() {
    let lab = Lab::new().unwrap();
    let device = lab.network_device();
    let mut guest = Guest::boot_in(&lab, &lab.machine_with_nic(device.clone())).unwrap();
    let card = find_bus_address(&mut guest, "name", "eth0").unwrap();
    let mut stream = host::connect(&lab, ADDRESS, 7).unwrap();

    let mut free = None;
    let rounds = if form::is_long_run() { 20 } else { 3 };
    for round in 0..rounds {
        // Leaves frames queued in the stack, waiting for a neighbour that does not exist.
        let (is_answered, _) = guest.try_run("net ping 10.77.0.200 --count 1").unwrap();
        assert!(!is_answered);

        if round % 5 == 2 {
            guest.unplug("net0").unwrap();
            guest.plug(&device).unwrap();
        } else {
            guest.run(&format!("device reset {card}")).unwrap();
        }
        guest.wait_until_reachable(&lab, ADDRESS).unwrap();
        host::check_echo(&lab, ADDRESS, b"after a reset").unwrap();

        // Connections outlive the card.
        let mut received = [0; 5];
        stream.write_all(b"still").unwrap();
        stream.read_exact(&mut received).unwrap();
        assert_eq!(&received, b"still");

        let now = free_memory(&mut guest).unwrap();
        // The first round includes one-off allocations.
        let first = *free.get_or_insert(now);
        assert!(
            now >= first,
            "round {round}: {first} bytes were free, now {now}"
        );
    }

    guest.check_health().unwrap();
}

/// All devices except the network card, which has its own tests.
fn others(disk: &std::path::Path) -> Vec<Device> {
    vec![
        Device::disk(disk),
        Device::new("gpu0", DeviceKind::Display),
        Device::new("keyboard0", DeviceKind::Keyboard),
        Device::new("console0", DeviceKind::Console),
        Device::new("entropy0", DeviceKind::Entropy),
    ]
}

/// Resets the machine's only virtio device and waits until its driver is back.
fn reset_device(guest: &mut Guest) -> anyhow::Result<()> {
    let report = guest.run("device list")?;
    let mut drivers = report.column("devices", "driver")?.into_iter();
    let driver = drivers.find_map(|cell| cell.as_str().filter(|it| it.starts_with("virtio")));
    let driver = driver.context("no virtio device is driven")?;
    let address = find_bus_address(guest, "driver", driver)?;
    guest.run(&format!("device reset {address}"))?;
    poll::until("the device that was reset", NOTICED_WITHIN, || {
        let report = guest.run("device list")?;
        let cell = |column| report.cell("devices", "address", &address, column);
        let is_reported = cell("reason")?
            .as_str()
            .is_some_and(|it| it.contains("reset"));
        Ok((is_reported && cell("state")? == "active").then_some(()))
    })
}

fn unplug_and_replug(device: &Device) -> anyhow::Result<()> {
    let config = QemuConfig::new(Boot::Pvh).with_device(device.clone());
    let mut guest = Guest::boot_plain(&config)?;
    let before = device_count(&mut guest)?;
    reset_device(&mut guest)?;
    guest.unplug(&device.name)?;
    expect_devices(&mut guest, before - 1)?;
    expect_removal_listed(&mut guest)?;
    guest.check_health()?;
    guest.plug(device)?;
    expect_devices(&mut guest, before)?;
    guest.check_health()
}

#[test]
fn every_other_device_can_be_replugged() {
    let scratch = TempDir::new().unwrap();
    let disk = scratch.path().join("disk.img");
    std::fs::write(&disk, vec![0; 1 << 20]).unwrap();
    for device in others(&disk) {
        if device.role == DeviceKind::Display {
            // QEMU itself refuses: "does not support hotplugging".
            continue;
        }
        unplug_and_replug(&device).unwrap_or_else(|error| panic!("{}: {error:#}", device.name));
    }
}

/// Number of file operation slots in use.
fn files_in_use(guest: &mut Guest) -> anyhow::Result<u64> {
    let report = guest.run("limits | where name=FILE_COMMANDS_MAX")?;
    Ok(report.number_column("limits", "used")?[0])
}

#[test]
fn files_are_there_again_when_their_disk_is_back() {
    let scratch = TempDir::new().unwrap();
    let image = scratch.path().join("disk.img");
    std::fs::write(&image, vec![0; 24 << 20]).unwrap();
    let device = Device::disk(image);
    let config = QemuConfig::new(Boot::Pvh).with_device(device.clone());
    let mut guest = Guest::boot_plain(&config).unwrap();
    guest.format_first_disk().unwrap();
    guest.run("put kept.txt from before").unwrap();
    for round in 0..3 {
        guest.unplug("disk0").unwrap();
        guest
            .wait_for_output("put new.txt x", "no disk is formatted")
            .unwrap();
        assert_eq!(files_in_use(&mut guest).unwrap(), 0, "round {round}");
        guest.plug(&device).unwrap();
        guest.wait_for_file_system().unwrap();
        guest.expect_output("cat kept.txt", "from before").unwrap();
        guest.run("put new.txt x").unwrap();
    }
    guest.check_health().unwrap();
}

fn boots_without(missing: &str, devices: &[Device]) -> anyhow::Result<()> {
    let mut config = QemuConfig::new(Boot::Pvh);
    config.virtio.extend(
        devices
            .iter()
            .filter(|device| device.name != missing)
            .cloned(),
    );
    let mut guest = Guest::boot_plain(&config)?;
    ensure!(
        device_count(&mut guest)? >= devices.len() - 1,
        "devices are missing"
    );
    guest.check_health()
}

#[test]
fn the_kernel_boots_with_any_one_device_missing() {
    let scratch = TempDir::new().unwrap();
    let disk = scratch.path().join("disk.img");
    std::fs::write(&disk, vec![0; 1 << 20]).unwrap();
    let devices = others(&disk);
    for device in &devices {
        boots_without(&device.name, &devices)
            .unwrap_or_else(|error| panic!("without {}: {error:#}", device.name));
    }
}

#[test]
fn ping_fails_without_a_network_card() {
    let mut guest = Guest::boot(&QemuConfig::new(Boot::Pvh)).unwrap();
    let (ok, output) = guest
        .try_run(&format!("net ping {HOST} --count 1"))
        .unwrap();
    assert!(!ok, "{output}");
    guest.check_health().unwrap();
}
