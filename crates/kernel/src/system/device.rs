//! `device`: lists devices with their drivers and counters, and resets them.

use crate::subsystem::*;
use rayos_base::report::{Report, Value};
use rayos_drivers::devices::ResetError;
use rayos_drivers::devices::entry::DeviceView;
use rayos_drivers::devices::health::DiskFailure;
use rayos_drivers::pci::config::PciAddress;

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Machine,
    "device",
    "list and reset devices, and limit what tenants do with them",
    "ADDRESS is a PCI address from device list, such as 00:03.0. An unplugged device stays in the list until another one takes its place. LIMIT is a number with an optional unit, or none. AMOUNT is bytes per second for network and block, and operations per second for the others. TARGET is the address and port that a network load sends to, such as 10.0.2.2:9 or [fe80::2]:9.",
    actions! {
        "list" [] "list the PCI devices with their drivers and states", READ_ONLY, read_only(list);
        "stats" [] "show interrupts, resets, protocol errors, queues and disk health",
            READ_ONLY, read_only(stats);
        "reset" [required("ADDRESS", ArgumentKind::Text)] "reset a device and start it again",
            ADMINISTER, mutating(reset);
    },
).with_examples(&["device list | match virtio", "device report save hardware.txt"])];

/// Lists every PCI function with its driver and state.
fn list(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let view = cx.devices();
    let mut table = report.table(
        "devices",
        columns![address id device driver name state interrupts at_ns reason],
    );
    for device in &view.devices {
        table.row(cells! {
            format_args!("{}", device.address),
            format_args!("{:04x}:{:04x}", device.vendor, device.device), device.description,
            or_none(device.driver), or_none(device.label), device.state.name(), or_none(device.interrupts),
            device.since, device.reason.as_str()
        });
    }
    if !view.units.is_empty() {
        let mut table = report.table(
            "attached",
            columns![controller port device model name state errors reason],
        );
        for unit in &view.units {
            table.row(cells! {
                unit.controller.as_str(), unit.port.as_str(), unit.description, unit.model.as_str(),
                or_none(unit.label), unit.state.name(), unit.errors, unit.reason.as_str()
            });
        }
    }
    Ok(())
}

/// Shows the device and queue counters of every device that has a driver.
fn stats(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let view = cx.devices();
    let mut table = report.table(
        "devices",
        columns![address driver name interrupts resets protocol_errors last_error],
    );
    let has_driver = |device: &&DeviceView| !device.driver.is_empty() || device.resets > 0;
    for device in view.devices.iter().filter(has_driver) {
        table.row(cells! {
            format_args!("{}", device.address), or_none(device.driver), or_none(device.label),
            device.interrupts_count, device.resets, device.errors, or_none(device.last_error)
        });
    }
    let mut table = report.table(
        "queues",
        columns![address name queue size in_flight added used notifications refused],
    );
    for device in &view.devices {
        for queue in &device.queues {
            table.row(cells! {
                format_args!("{}", device.address), or_none(device.label), u32::from(queue.index),
                u32::from(queue.size), u32::from(queue.in_flight), queue.added, queue.used,
                queue.notifications, queue.refused
            });
        }
    }
    if view.disk_health().next().is_some() {
        let columns = columns![name wear_percent temperature_celsius failure];
        let mut table = report.table("disk health", columns);
        for (name, health) in view.disk_health() {
            let failure = health.failure.map_or("", DiskFailure::reason);
            table.row(cells! {
                name, health.wear_percent, health.temperature_celsius, or_none(failure)
            });
        }
    }
    Ok(())
}

/// Resets a device and starts it again.
fn reset(call: &Call, cx: &mut KernelContext, report: &mut Report) -> CommandResult {
    let word = call.text(0).unwrap_or_default();
    let address = PciAddress::parse(word).ok_or_else(|| {
        Failure::new(format_args!(
            "invalid device address \"{}\"; use one from device list, such as 00:1f.2",
            call.excerpt(0)
        ))
    })?;
    let result = cx.machine.reset_device(address);
    result.map_err(ResetError::reason)?;
    report
        .text("")
        .line("resetting; see device list for the result");
    Ok(CommandOutcome::Done)
}

fn or_none(text: &str) -> Value<'_> {
    Value::Text(if text.is_empty() { "none" } else { text })
}
