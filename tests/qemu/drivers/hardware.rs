//! A PC without virtio: NVMe, SATA, USB, network cards, the power button, `install`.

use std::fs::{self, File};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rayos_tests::exchange::{self, ExchangePartition};
use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::{GUEST, Lab, host};
use rayos_tests::{form, poll, screen};
use serde_json::json;
use xtask::deadline::Deadline;
use xtask::image::{Bundle, update};
use xtask::qemu::devices::{Device, HardwareModel};
use xtask::qemu::{Boot, BootMedium, BootSource, Machine, Platform, QemuConfig, TpmInterface};
use xtask::session::{SerialLine, Session, Terminal};
use xtask::workspace::TempDir;

use crate::drivers::hotplug::find_bus_address;

const WITHIN: Duration = Duration::from_secs(60);
const ADDRESS: IpAddr = IpAddr::V4(GUEST);

fn disk(scratch: &TempDir, model: HardwareModel) -> Result<(PathBuf, Device)> {
    let path = scratch.path().join(model.name);
    File::create(&path)?.set_len(768 << 20)?;
    Ok((path.clone(), Device::disk(path).with_model(model)))
}

fn has_no_errors(guest: &mut Guest) -> Result<()> {
    let stats = guest.run("device stats")?;
    ensure!(
        stats
            .column("devices", "protocol_errors")?
            .iter()
            .all(|it| **it == 0),
        "{:?}",
        guest.try_run("log warn")
    );
    guest.check_health()
}

/// All cards but igb, which has tests of its own because older QEMUs lack it.
pub fn cards_of_every_qemu() -> Vec<HardwareModel> {
    let mut cards = HardwareModel::CARDS.to_vec();
    cards.retain(|card| card.name != HardwareModel::IGB.name);
    cards
}

/// Runs `test` with every model before reporting any failure.
fn with_each(models: &[HardwareModel], test: fn(HardwareModel) -> Result<()>) {
    form::check_each(models, |model| test(*model));
}

/// Unplugs `disk0` and waits until it has left the machine.
///
/// After a reset with requests in flight, QEMU 7.2 sometimes fails to free the NVMe controller. QEMU then sends no
/// `DEVICE_DELETED` event and keeps the drive open, so the next controller needs `share-rw` to use the drive.
fn unplug_disk(guest: &mut Guest) -> Result<()> {
    guest
        .qmp()
        .execute("device_del", json!({ "id": "disk0" }))?;
    poll::until("the machine to release disk0", WITHIN, || {
        let path = json!({ "path": "/machine/peripheral" });
        let devices = guest.qmp().execute("qom-list", path)?;
        let mut devices = devices.as_array().context("no list")?.iter();
        Ok(devices.all(|it| it["name"] != "disk0").then_some(()))
    })
}

/// Resets and unplugs a busy disk, checks that its files survive, powers off, and returns the image's path.
fn reset_and_unplug_under_load(scratch: &TempDir, model: HardwareModel) -> Result<PathBuf> {
    let (path, device) = disk(scratch, model)?;
    let device = device.with_property("share-rw=on");
    fs::write(&path, vec![0x5a; 40 << 20])?;
    let mut guest = Guest::boot_plain(&QemuConfig::new(Boot::Pvh).with_device(device.clone()))?;
    guest.wait_for_output("device list", "disk0")?;

    guest.run("disk zero disk0 1 81918 --force")?;
    let mut wanted = vec![0; 40 << 20];
    wanted[..512].fill(0x5a);
    wanted[(40 << 20) - 512..].fill(0x5a);
    ensure!(fs::read(&path)? == wanted, "other sectors were zeroed");

    let erase = if [HardwareModel::NVME, HardwareModel::SATA].contains(&model) {
        "discard"
    } else {
        "zero"
    };
    for sector in [0, 81912] {
        guest.run(&format!("disk {erase} disk0 {sector} 8 --force"))?;
    }

    guest.format_first_disk()?;
    guest.run("put kept.txt from before")?;

    let devices = guest.run("device list")?;
    let controller = devices.column("attached", "controller")?[0]
        .as_str()
        .context("no address")?;
    guest.run("device load start 1 block 2MB --seconds 60")?;
    guest.run(&format!("device reset {controller}"))?;
    guest.run("disk read disk0 0")?;

    // QEMU cannot unplug a SATA disk, and the SCSI bus is not rescanned.
    if [HardwareModel::NVME, HardwareModel::USB].contains(&model) {
        unplug_disk(&mut guest)?;
        guest.wait_for_output("ls", "no disk is formatted")?;
        guest.plug(&device)?;
    }

    guest.wait_for_output("cat kept.txt", "from before")?;
    has_no_errors(&mut guest)?;
    press_power_button(guest)?;
    Ok(path)
}

#[test]
fn every_disk_keeps_its_files_when_it_is_reset_or_unplugged_under_load() {
    with_each(&HardwareModel::DISKS, |model| {
        reset_and_unplug_under_load(&TempDir::new()?, model).map(drop)
    });
}

#[test]
fn a_machine_without_pci_has_the_disk_and_the_card_that_its_settings_name() -> Result<()> {
    let scratch = TempDir::new()?;
    let (path, _) = disk(&scratch, HardwareModel::NVME)?;
    let drive = format!("if=none,id=d,format=raw,file={}", path.display());
    let mut config = QemuConfig::new(Boot::Pvh)
        .platform(Platform::Microvm)
        .qemu_args(&["-machine", "ioapic2=off"])
        .qemu_args(&["-global", "virtio-mmio.force-legacy=false"])
        .qemu_args(&["-drive", &drive, "-netdev", "user,id=n"])
        .qemu_args(&["-device", "virtio-blk-device,drive=d,bus=virtio-mmio-bus.0"])
        .qemu_args(&[
            "-device",
            "virtio-net-device,netdev=n,bus=virtio-mmio-bus.1",
        ]);

    // The third slot is empty.
    for slot in 0..3 {
        let address = 0xfeb0_0000u32 + 512 * slot;
        let line = 16 + slot;
        config = config.setting(&format!("virtio_mmio.device=512@{address:#x}:{line}"));
    }

    let mut guest = Guest::boot_plain(&config)?;
    guest.wait_for_output("log warn", "no virtio device at 0xfeb00400")?;
    guest.wait_for_output("status all", "10.0.2.15")?;

    guest.format_first_disk()?;
    guest.run("put kept.txt from before")?;
    guest.run("device reset mmio0")?;
    guest.run("put second.txt from afterwards")?;
    guest.wait_for_output("cat kept.txt", "from before")?;

    let stats = guest.run("device stats")?;
    let interrupts = stats.column("devices", "interrupts")?;
    ensure!(
        interrupts.len() == 2 && interrupts.iter().all(|it| it.as_u64() > Some(0)),
        "{interrupts:?}"
    );
    has_no_errors(&mut guest)
}

fn press_power_button(mut guest: Guest) -> Result<()> {
    guest.qmp().execute("system_powerdown", json!({}))?;
    let reason = guest.qmp().shutdown_reason(Deadline::after(WITHIN));
    ensure!(reason.as_deref() == Some("guest-shutdown"), "{reason:?}");
    Ok(())
}

#[test]
fn disks_report_their_health_and_are_told_of_a_reboot() -> Result<()> {
    let scratch = TempDir::new()?;
    let (_, nvme) = disk(&scratch, HardwareModel::NVME)?;
    let (_, mut sata) = disk(&scratch, HardwareModel::SATA)?;
    sata.name = "disk1".into();
    let trace = scratch.path().join("trace");
    let config = QemuConfig::new(Boot::Pvh)
        .with_device(nvme.with_property("smart_critical_warning=2"))
        .with_device(sata)
        .qemu_args(&["-trace", "pci_nvme_mmio_shutdown_set"])
        .qemu_args(&["-D", &trace.to_string_lossy()]);
    let mut guest = Guest::boot_plain(&config)?;

    poll::until("the health of both disks", WITHIN, || {
        let stats = guest.run("device stats")?;
        let names = stats.column("disk health", "name");
        Ok(names.is_ok_and(|it| it.len() == 2).then_some(()))
    })?;
    let (_, status) = guest.try_run("status")?;
    ensure!(status.contains("is too hot"), "{status}");
    ensure!(!status.contains("failing"), "{status}");

    guest.run("reboot")?;
    poll::until("the NVMe controller's shutdown", WITHIN, || {
        let events = fs::read_to_string(&trace)?;
        Ok(events.contains("shutdown_set").then_some(()))
    })
}

#[test]
fn a_bad_sector_fails_its_own_request_and_no_other() {
    with_each(&HardwareModel::DISKS, |model| {
        let scratch = TempDir::new()?;
        let (path, _) = disk(&scratch, model)?;
        let drive = json!({"driver": "raw", "node-name": "bad", "file": {
            "driver": "blkdebug", "inject-error": [{"event": "read_aio", "sector": 5000}],
            "image": {"driver": "file", "filename": path}
        }});
        let mut config = QemuConfig::new(Boot::Pvh)
            .platform(Platform::Pc)
            .qemu_args(&["-blockdev", &drive.to_string()]);
        let mut device = format!("{},drive=bad,serial=1", model.device);
        if let Some(controller) = model.controller {
            config = config.qemu_args(&["-device", &format!("{controller},id=controller")]);
            device += ",bus=controller.0";
        }
        let mut guest = Guest::boot_plain(&config.qemu_args(&["-device", &device]))?;
        guest.wait_for_output("disk read disk0 5000", "failed at sector 5000")?;
        guest.run("disk read disk0 5001")?;
        has_no_errors(&mut guest)?;
        press_power_button(guest)
    });
}

fn stream_reset_and_unplug(model: HardwareModel) -> Result<()> {
    let lab = Lab::new()?;
    let device = lab.network_device().with_model(model);
    let mut guest = Guest::boot(&lab.machine_with_nic(device.clone()))?;
    guest.wait_for_output("device list", "eth0")?;
    guest.wait_until_reachable(&lab, ADDRESS)?;
    let mut bytes = vec![0; 100_000];
    rayos_base::prng::Prng::new(1).fill(&mut bytes);
    // Repeat the transfer often enough for every ring to wrap around.
    (0..40).try_for_each(|_| host::check_echo(&lab, ADDRESS, &bytes))?;
    if model.controller.is_none() {
        // The RTL8139 reports no speed.
        let interfaces = guest.run("net interfaces")?;
        let megabits = interfaces.column("cards", "megabits")?[0];
        ensure!(
            megabits.is_null() == (model.device == "rtl8139"),
            "{megabits}"
        );
    }
    let status = guest.try_run("status")?.1;
    ensure!(
        !status.contains("is polled") && !status.contains("duplex"),
        "{status}"
    );
    let (card, history) = match model.controller {
        Some(_) => (find_bus_address(&mut guest, "driver", "xhci")?, "log warn"),
        None => (find_bus_address(&mut guest, "name", "eth0")?, "device list"),
    };
    guest.run("device load start 1 network 1MB --seconds 60 --target 10.77.0.1:9")?;
    guest.run(&format!("device reset {card}"))?;
    host::check_echo(&lab, ADDRESS, b"after a reset")?;
    has_no_errors(&mut guest)?;
    guest.unplug("net0")?;
    guest.wait_for_output(history, "eth0 was unplugged")?;
    guest.plug(&device)?;
    guest.wait_until_reachable(&lab, ADDRESS)?;
    has_no_errors(&mut guest)
}

#[test]
fn every_card_carries_streams_and_survives_a_reset_and_unplugging_under_load() {
    with_each(&cards_of_every_qemu(), stream_reset_and_unplug);
}

mod needs_igb {
    use xtask::suite::prerequisite::IGB;

    use super::*;

    #[test]
    fn the_card_carries_streams_and_survives_a_reset_and_unplugging_under_load() -> Result<()> {
        IGB.require()?;
        stream_reset_and_unplug(HardwareModel::IGB)
    }
}

#[test]
fn a_chain_of_hubs_with_all_kinds_of_devices_is_listed_and_can_be_unplugged() -> Result<()> {
    let mut config = QemuConfig::new(Boot::Pvh).qemu_args(&[
        "-blockdev",
        "null-co,node-name=null,size=3298534883328,read-zeroes=on",
        "-netdev",
        "user,id=user",
    ]);
    for device in [
        "nec-usb-xhci",
        "usb-hub,port=1",
        "usb-mouse,port=1.1",
        "usb-ccid,port=1.2",
        "usb-hub,port=1.8,id=hub",
        "usb-storage,port=1.8.3,drive=null",
        "usb-kbd,port=1.8.4",
        "usb-net,port=1.8.5,netdev=user",
    ] {
        config = config.qemu_args(&["-device", device]);
    }
    let mut guest = Guest::boot_plain(&config)?;
    for text in [
        "no driver for class 030102",
        ".8.3 46f4:0001 USB disk",
        ".8.4 0627:0001 USB keyboard",
        ".8.5 0525:a4a2 USB Ethernet",
    ] {
        guest.wait_for_output("device report", text)?;
    }
    guest.run("disk read disk0 6000000000")?;
    guest.wait_for_output("dhcp status", "10.0.2.15")?;

    guest.run("device load start 1 block 1MB --seconds 60")?;
    guest.unplug("hub")?;
    guest.wait_for_output("log warn", "USB hub was unplugged")?;
    guest.wait_for_output("disk read disk0 0", "there is no disk")?;

    let keyboard = json!({"driver": "usb-kbd", "port": "1.5"});
    guest.qmp().execute("device_add", keyboard)?;
    guest.wait_for_output("device report", ".5 0627:0001 USB keyboard")?;
    guest.check_health()
}

mod interop {
    use super::*;

    const UPDATE_KEY: [u8; 32] = [7; 32];

    #[test]
    #[ignore = "the same resets without fsck are the short form"]
    fn fsck_accepts_every_disk_that_was_reset_or_unplugged_under_load() {
        with_each(&HardwareModel::DISKS, |model| {
            let scratch = TempDir::new()?;
            ExchangePartition::in_image(&reset_and_unplug_under_load(&scratch, model)?)?.fsck()
        });
    }

    fn installs(boot: Boot, model: HardwareModel) -> Result<()> {
        let scratch = TempDir::new()?;
        let (path, device) = disk(&scratch, model)?;
        let is_4kn = boot == Boot::Uefi && model == HardwareModel::NVME;
        let device = device.with_sector_bytes(if is_4kn { 4096 } else { 512 });
        let card = Device::user_network().with_model(HardwareModel::E1000E);
        let pc = QemuConfig::new(boot)
            .medium(BootMedium::UsbStorage)
            .with_device(card)
            .setting(&update::key_setting(&UPDATE_KEY))
            .qemu_args(&["-machine", "i8042=off"]);
        // With UEFI, every later boot also shows that the disk was sealed for its kernel.
        let tpm = TempDir::new()?;
        let (pc, install) = match boot {
            Boot::Uefi => (
                pc.tpm(TpmInterface::Crb, tpm.path()),
                "install disk0 --encrypt",
            ),
            _ => (pc, "install disk0"),
        };
        let first = pc
            .clone()
            .with_device(device.clone())
            .qemu_args(&["-device", "usb-kbd"]);
        let mut guest = Guest::boot_plain(&first)?;
        guest.wait_for_output("dhcp status", "10.0.2.15")?;
        guest.wait_for_output("uptime", "\"started\":\"20")?;
        let plan = guest.wait_for_output(install, "run: ")?;
        let command = plan
            .split("run: ")
            .nth(1)
            .and_then(|it| it.split('"').next())
            .context("no command")?;
        let machine = guest.session.machine().context("no machine")?;
        screen::type_command(machine, command, WITHIN)?;
        screen::wait_for_text(
            machine,
            &["installed RayOS on disk0"],
            &format!("install-{boot:?}"),
            3 * WITHIN,
        )?;
        guest.run("device report save hardware.txt")?;
        has_no_errors(&mut guest)?;
        press_power_button(guest)?;
        if is_4kn {
            let boot_partition = ExchangePartition::in_image(&path)?;
            boot_partition.check_table()?;
            boot_partition.fsck()?;
        } else {
            let verdict = exchange::run("sgdisk", ["-v", &path.to_string_lossy()])?;
            ensure!(verdict.contains("No problems found"), "{verdict}");
        }

        // The setting for JSON output was copied from the stick.
        let pc = pc.with_device(device.with_property("bootindex=1"));
        let mut guest = boot_installed(&pc)?;
        guest.wait_for_output("cat hardware.txt", "8086:10d3 class 020000")?;
        has_no_errors(&mut guest)?;
        updates(guest, &pc)
    }

    fn boot_installed(pc: &QemuConfig) -> Result<Guest> {
        let machine = Machine::start(pc, &BootSource::Installed, Deadline::after(WITHIN))?;
        let mut session = Session::from_line(SerialLine::from_machine(machine)?);
        session.wait_until_ready(3 * WITHIN)?;
        Ok(Guest { session })
    }

    /// Transfers a package to the node over the network; returns the output of `update install`.
    fn offer(guest: &mut Guest, package: Vec<u8>) -> Result<String> {
        let (port, _) = xtask::serve_once::serve_once(package)?;
        guest.wait_for_output("dhcp status", "10.0.2.15")?;
        guest.run(&format!("net fetch http://10.0.2.2:{port}/ -o new"))?;
        Ok(guest.try_run("update install new")?.1)
    }

    /// Checks that a working update is kept, and that an update that faults at its entry point is rolled back.
    fn updates(mut guest: Guest, pc: &QemuConfig) -> Result<()> {
        let mut kernel = xtask::image::stripped_kernel(&xtask::kernel::ensure_built(pc.build)?)?;
        let help = b"update the kernel of an installed node";
        let at = kernel
            .windows(help.len())
            .position(|it| it == help)
            .context("no help text")?;
        kernel[at..at + 6].copy_from_slice(b"UPDATE");
        let good = update::sign_package(&kernel, &Bundle::default(), "good", &UPDATE_KEY)?;
        let foreign = update::sign_package(&kernel, &Bundle::default(), "foreign", &[8; 32])?;

        for (package, answer) in [
            (&foreign[..9000], "not signed"),
            (&good[..9000], "damaged"),
            (&good[..], "reboot to try it"),
        ] {
            let output = offer(&mut guest, package.to_vec())?;
            ensure!(output.contains(answer), "{output}");
        }

        // Each reboot in this test is a power cut.
        drop(guest);
        let mut guest = boot_installed(pc)?;
        guest.wait_for_output("log info", "good is ready")?;

        // Zero the entry point in the ELF header.
        kernel[24..32].fill(0);
        let output = offer(
            &mut guest,
            update::sign_package(&kernel, &Bundle::default(), "bad", &UPDATE_KEY)?,
        )?;
        ensure!(output.contains("reboot to try it"), "{output}");

        drop(guest);
        let crash = boot_installed(pc)
            .err()
            .context("the bad kernel was not tried")?;
        ensure!(crash.to_string().contains("reset the machine"), "{crash:#}");

        let mut guest = boot_installed(pc)?;
        guest.wait_for_output("update status", "rolled back")?;
        guest.wait_for_output("storage status", "\"ready\"")?;
        guest
            .wait_for_output("help update", "UPDATE the kernel")
            .map(drop)
    }

    #[test]
    #[ignore = "it installs twice, and boots four times"]
    fn a_reinstalled_disk_takes_over_the_boot_entry_and_opens_with_new_settings() -> Result<()> {
        reinstalls(QemuConfig::new(Boot::Uefi))
    }

    #[test]
    #[ignore = "it installs twice, and boots four times"]
    fn firmware_with_its_variables_in_smm_gets_the_boot_entry() -> Result<()> {
        let mut pc = QemuConfig::new(Boot::Uefi)
            .cores(1)
            .qemu_args(&["-global", "driver=cfi.pflash01,property=secure,value=on"]);
        pc.ovmf = Some((
            Path::new("/usr/share/OVMF/OVMF_CODE_4M.secboot.fd"),
            Path::new("/usr/share/OVMF/OVMF_VARS_4M.fd"),
        ));
        reinstalls(pc)
    }

    fn reinstalls(pc: QemuConfig) -> Result<()> {
        let scratch = TempDir::new()?;
        let (_, device) = disk(&scratch, HardwareModel::NVME)?;
        let mut pc = pc
            .medium(BootMedium::UsbStorage)
            .tpm(TpmInterface::Crb, scratch.path());
        pc.uefi_variables = Some(scratch.path().join("variables"));
        let start = |pc: &QemuConfig, source: &BootSource| -> Result<Terminal> {
            let machine = Machine::start(pc, source, Deadline::after(WITHIN))?;
            Ok(Terminal::from_line(SerialLine::from_machine(machine)?))
        };
        let run = |terminal: &mut Terminal, line: &str, answer: &str| -> Result<String> {
            terminal.send(format!("{line}\r").as_bytes(), WITHIN)?;
            Ok(terminal.expect(answer, 3 * WITHIN)?)
        };

        let with_stick = pc
            .clone()
            .with_device(device.clone().with_property("bootindex=1"));
        let stick = BootSource::prepare(&pc, &xtask::kernel::ensure_built(pc.build)?)?;
        for _ in 0..2 {
            let terminal = &mut start(&with_stick, &stick)?;
            terminal.expect("virtualization", 3 * WITHIN)?;
            run(terminal, "install disk0 --encrypt", "run: ")?;
            let command = terminal.expect("\r", WITHIN)?;
            run(terminal, &command, "installed RayOS")?;
            let shown = terminal.expect("boot order", WITHIN)?;
            ensure!(shown.contains("RayOS is now first"), "{shown}");
        }

        // The stick is pulled. Without a `bootindex`, OVMF follows `BootOrder`.
        let pc = pc.with_device(device);
        for (line, answer) in [
            ("boot set name=attic token=new-token", "reboot to try them"),
            ("version", "attic"),
        ] {
            let terminal = &mut start(&pc, &BootSource::Installed)?;
            // Only a node with an open disk shows its code.
            let shown = terminal.expect("cluster admit", WITHIN)?;
            ensure!(shown.contains("\"RayOS\" from HD(1,GPT,"), "{shown}");
            ensure!(!shown.contains("failed to load"), "{shown}");
            run(terminal, line, answer)?;
        }
        Ok(())
    }

    #[test]
    #[ignore = "it installs twice"]
    fn a_bios_stick_installs_itself_and_the_disk_boots() {
        with_each(&[HardwareModel::SATA, HardwareModel::NVME], |model| {
            installs(Boot::Bios, model)
        });
    }

    #[test]
    #[ignore = "copying the kernel over emulated USB takes minutes"]
    fn a_uefi_stick_installs_itself_and_the_disk_boots() {
        with_each(
            &form::select_cases(vec![HardwareModel::NVME], || {
                vec![HardwareModel::NVME, HardwareModel::SATA]
            }),
            |model| installs(Boot::Uefi, model),
        );
    }
}
