//! Three awkward PCs become a cluster by `docs/guide/first-cluster.md`.

use std::fs::File;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rayos_tests::{interrupts, poll, screen};
use xtask::cluster::{NetworkFaults, Switch};
use xtask::deadline::Deadline;
use xtask::qemu::devices::{Device, HardwareModel, NetBackend};
use xtask::qemu::{Boot, BootMedium, BootSource, Display, Machine, QemuConfig};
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

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    OnStick,
    /// Installed, and still at the monitor.
    OnDesk,
    InCloset,
}

/// The PC that has no display once it is in the closet.
const WITHOUT_MONITOR: usize = 1;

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
    stage: Stage,
) -> Result<Machine> {
    let has_stick = stage == Stage::OnStick;
    let has_monitor = stage != Stage::InCloset || index != WITHOUT_MONITOR;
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
        .memory_mib(2048)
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
    if !has_monitor {
        pc = pc.display(Display::Absent);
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
    if has_monitor {
        see(&mut machine, "ok    10.0.2.", "boot")?;
    }
    if flaw == Flaw::OldClockAndLostInterrupts {
        for device in ["net0", "disk0", "keys"] {
            interrupts::lose_messages(machine.qmp(), device)?;
        }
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
    let start_all = |stage: Stage| -> Result<Vec<Machine>> {
        (0..PCS)
            .map(|index| start(&scratch, &switch, &dead_end, index, stage))
            .collect()
    };
    for pc in &mut start_all(Stage::OnStick)? {
        for (label, picture) in [("RayOS, type:", "stick"), ("continue, run:", "plan")] {
            let command = read_command(pc, label, picture)?;
            screen::type_command(pc, &command, WITHIN)?;
        }
        see(pc, "installed RayOS", "installed")?;
    }

    let mut commands = Vec::new();
    for pc in &mut start_all(Stage::OnDesk)?[1..] {
        commands.push(read_command(pc, "first node:", "blank")?);
    }

    let mut pcs = start_all(Stage::InCloset)?;
    for (node, command) in (2..).zip(&commands) {
        // Nothing shows when the PC without a monitor is ready.
        let admitted = format!("admitted node {node}");
        type_until(&mut pcs[0], command, &admitted, "admitted")?;
    }
    type_until(&mut pcs[2], "status", "is polled", "polled")?;
    see(&mut pcs[2], "from the cluster", "date")?;
    screen::type_command(&mut pcs[0], "kv set greeting hello", WITHIN)?;
    expect_greeting(&mut pcs[2])?;
    drop(pcs);

    let mut pcs = start_all(Stage::InCloset)?;
    see(&mut pcs[2], "is node 3", "member")?;
    expect_greeting(&mut pcs[2])
}

fn expect_greeting(machine: &mut Machine) -> Result<()> {
    type_until(machine, "kv get greeting", "hello", "data")
}

/// Repeats a command until the screen shows `text`.
fn type_until(machine: &mut Machine, command: &str, text: &str, picture: &str) -> Result<()> {
    poll::until(text, WITHIN, || {
        screen::type_command(machine, command, WITHIN)?;
        let picture = format!("first-cluster-{picture}");
        let seen = screen::wait_for_text(machine, &[text], &picture, Duration::from_secs(20));
        Ok(seen.ok().map(drop))
    })
}
