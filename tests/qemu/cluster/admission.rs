//! Three blank PCs become a cluster, as `docs/guide/first-cluster.md` describes.

use std::fs::File;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rayos_tests::{poll, screen};
use xtask::cluster::{NetworkFaults, Switch};
use xtask::deadline::Deadline;
use xtask::qemu::devices::{Device, HardwareModel, NetBackend};
use xtask::qemu::{Boot, BootMedium, BootSource, Machine, QemuConfig};
use xtask::workspace::TempDir;

const WITHIN: Duration = Duration::from_secs(300);
const PCS: usize = 3;

fn start(scratch: &TempDir, switch: &Switch, index: usize, has_stick: bool) -> Result<Machine> {
    let path = scratch.path().join(format!("disk{index}"));
    let mut disk = Device::disk(&path).with_model(HardwareModel::NVME);
    if has_stick {
        File::create(&path)?.set_len(768 << 20)?;
    } else {
        disk = disk.with_property("bootindex=1");
    }

    let mac = format!("52:54:00:00:01:0{index}");
    let card = Device::network("net0", switch.backend(index), &mac);
    let mut pc = QemuConfig::new(Boot::Uefi)
        .medium(BootMedium::UsbStorage)
        .with_device(card.with_model(HardwareModel::E1000E))
        .with_device(disk)
        .qemu_args(&["-machine", "i8042=off"])
        .qemu_args(&[
            "-device",
            "qemu-xhci,id=keys",
            "-device",
            "usb-kbd,bus=keys.0",
        ]);

    if index == 0 {
        // The first QEMU also connects its DHCP server to the switch.
        let NetBackend::Stream(socket) = switch.backend(PCS) else {
            bail!("the switch has no socket");
        };
        let uplink = format!(
            "stream,id=uplink,server=off,addr.type=unix,addr.path={}",
            socket.display()
        );
        pc = pc
            .qemu_args(&["-netdev", &uplink, "-netdev", "user,id=router"])
            .qemu_args(&["-netdev", "hubport,id=hub0,hubid=0,netdev=uplink"])
            .qemu_args(&["-netdev", "hubport,id=hub1,hubid=0,netdev=router"]);
    }

    let source = if has_stick {
        BootSource::prepare(&pc, &xtask::kernel::ensure_built(pc.build)?)?
    } else {
        BootSource::Installed
    };
    let mut machine = Machine::start(&pc, &source, Deadline::after(WITHIN))?;

    // The firmware stalls if nobody reads the serial line.
    let mut serial = machine.take_serial().context("no serial line")?;
    std::thread::spawn(move || std::io::copy(&mut serial, &mut std::io::sink()));
    see(&mut machine, "has the address 10.0.2.", "boot")?;
    Ok(machine)
}

fn see(machine: &mut Machine, text: &str, picture: &str) -> Result<String> {
    screen::wait_for_text(
        machine,
        &[text],
        &format!("first-cluster-{picture}"),
        WITHIN,
    )
}

/// Returns the command that the screen shows after `label`.
fn read_command(machine: &mut Machine, label: &str, picture: &str) -> Result<String> {
    poll::until(label, WITHIN, || {
        let text = see(machine, label, picture)?;
        let (_, rest) = text.rsplit_once(label).context("no label")?;
        // The line is complete once the prompt follows it.
        let line = rest.lines().next().filter(|_| rest.contains("rayos>"));
        Ok(line.map(|it| it.trim().to_string()))
    })
}

#[test]
#[ignore = "it boots several machines"]
fn three_pcs_become_a_cluster_from_the_default_stick() -> Result<()> {
    let scratch = TempDir::new()?;
    let switch = Switch::new(scratch.path(), PCS + 1, NetworkFaults::default(), 1)?;
    let start_all = |has_stick: bool| -> Result<Vec<Machine>> {
        (0..PCS)
            .map(|index| start(&scratch, &switch, index, has_stick))
            .collect()
    };
    for pc in &mut start_all(true)? {
        for (label, picture) in [("RayOS, type:", "stick"), ("continue, run:", "plan")] {
            let command = read_command(pc, label, picture)?;
            screen::type_command(pc, &command, WITHIN)?;
        }
        see(pc, "installed RayOS", "installed")?;
    }

    let mut pcs = start_all(false)?;
    for node in 2..=PCS {
        let command = read_command(&mut pcs[node - 1], "first node:", "blank")?;
        screen::type_command(&mut pcs[0], &command, WITHIN)?;
        see(&mut pcs[0], &format!("admitted node {node}"), "admitted")?;
    }
    screen::type_command(&mut pcs[0], "kv set greeting hello", WITHIN)?;
    expect_greeting(&mut pcs[2])?;
    drop(pcs);

    let mut pcs = start_all(false)?;
    see(&mut pcs[2], "It is node 3", "member")?;
    expect_greeting(&mut pcs[2])
}

fn expect_greeting(machine: &mut Machine) -> Result<()> {
    poll::until("the greeting", WITHIN, || {
        screen::type_command(machine, "kv get greeting", WITHIN)?;
        let within = Duration::from_secs(20);
        let seen = screen::wait_for_text(machine, &["hello"], "first-cluster-data", within);
        Ok(seen.ok().map(drop))
    })
}
