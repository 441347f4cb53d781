//! Three awkward PCs become a cluster by `docs/guide/first-cluster.md`.

use std::fs::File;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rayos_tests::{interrupts, poll, screen};
use xtask::cluster::{NetworkFaults, Switch};
use xtask::deadline::Deadline;
use xtask::qemu::devices::{Device, HardwareModel, NetBackend};
use xtask::qemu::{Boot, BootMedium, BootSource, Machine, QemuConfig};
use xtask::workspace::TempDir;

const WITHIN: Duration = Duration::from_secs(300);
const PCS: usize = FLAWS.len();
const FLAWS: [Flaw; 3] = [
    Flaw::CableInSecondPort,
    Flaw::DeadCardBesideUsbAdapter,
    Flaw::OldClockAndLostInterrupts,
];

#[derive(Clone, Copy, PartialEq)]
enum Flaw {
    CableInSecondPort,
    DeadCardBesideUsbAdapter,
    OldClockAndLostInterrupts,
}

/// Returns a PC's network cards. The last leads to `switch`, and one before it to `dead_end`.
fn cards(switch: &Switch, dead_end: &Switch, index: usize) -> Vec<Device> {
    let card = |port: usize, to: &Switch, model| {
        let mac = format!("52:54:00:00:0{}:0{index}", port + 1);
        Device::network(&format!("net{port}"), to.backend(index), &mac).with_model(model)
    };
    let second = match FLAWS[index] {
        Flaw::CableInSecondPort => HardwareModel::E1000E,
        Flaw::DeadCardBesideUsbAdapter => HardwareModel::USB_NET,
        Flaw::OldClockAndLostInterrupts => return vec![card(0, switch, HardwareModel::E1000E)],
    };
    vec![
        card(0, dead_end, HardwareModel::E1000E),
        card(1, switch, second),
    ]
}

fn start(
    scratch: &TempDir,
    switch: &Switch,
    dead_end: &Switch,
    index: usize,
    has_stick: bool,
) -> Result<Machine> {
    let flaw = FLAWS[index];
    let path = scratch.path().join(format!("disk{index}"));
    let mut disk = Device::disk(&path).with_model(HardwareModel::NVME);
    if has_stick {
        File::create(&path)?.set_len(768 << 20)?;
    } else {
        disk = disk.with_property("bootindex=1");
    }

    let mut pc = QemuConfig::new(Boot::Uefi)
        .medium(BootMedium::UsbStorage)
        .with_device(disk)
        .qemu_args(&["-machine", "i8042=off"])
        .qemu_args(&[
            "-device",
            "qemu-xhci,id=keys",
            "-device",
            "usb-kbd,bus=keys.0",
        ]);
    for card in cards(switch, dead_end, index) {
        pc = pc.with_device(card);
    }
    if flaw == Flaw::OldClockAndLostInterrupts {
        pc = pc.qemu_args(&["-rtc", "base=2019-01-01"]);
    }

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
    if flaw == Flaw::CableInSecondPort {
        // The e1000e gets its link back at each negotiation, unless the link of its backend is down.
        machine.qmp().set_link("net0-backend", false)?;
    }

    // The firmware stalls if nobody reads the serial line.
    let mut serial = machine.take_serial().context("no serial line")?;
    std::thread::spawn(move || std::io::copy(&mut serial, &mut std::io::sink()));
    see(&mut machine, "has the address 10.0.2.", "boot")?;
    if flaw == Flaw::OldClockAndLostInterrupts {
        interrupts::lose_messages(machine.qmp(), "net0")?;
    }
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
fn three_awkward_pcs_become_a_cluster_from_the_default_stick() -> Result<()> {
    let scratch = TempDir::new()?;
    let switch = Switch::new(scratch.path(), PCS + 1, NetworkFaults::default(), 1)?;
    let other_scratch = TempDir::new()?;
    let dead_end = Switch::new(other_scratch.path(), PCS, NetworkFaults::default(), 1)?;
    let start_all = |has_stick: bool| -> Result<Vec<Machine>> {
        (0..PCS)
            .map(|index| start(&scratch, &switch, &dead_end, index, has_stick))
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
