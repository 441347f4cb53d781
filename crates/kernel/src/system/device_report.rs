//! `device report`: a text report of working and unsupported hardware.
//!
//! The report is meant to be published, so it has no serial numbers, network addresses or settings.

use super::Lookup;
use crate::cmdline::VERSION;
use crate::security::Security;
use crate::storage::commands::files::write_file;
use crate::subsystem::*;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};
use rayos_base::disk::SECTOR_BYTES;
use rayos_base::report::Report;
use rayos_drivers::devices::entry::{DeviceStatus, DevicesView, PortView};
use rayos_fat::files;

const MIB: u64 = 1 << 20;
const BUILD: &str = concat!(env!("RAYOS_BUILD_PROFILE"), " ", env!("RAYOS_BUILD_COMMIT"));

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "device",
    actions! {
        "report" [] "show which hardware works and which lacks a driver", READ_ONLY, read_only(show);
        "report save" [required("FILE", ArgumentKind::File)] "write that report to a file, to attach it to an issue",
            DISK_WRITE, mutating(save);
    },
)];

fn show(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let mut text = report.text("");
    for line in lines(cx) {
        text.line(line.as_str());
    }
    Ok(())
}

fn save(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let path = String::from(call.text(0).unwrap_or_default());
    let text = lines(kernel).join("\n") + "\n";
    Ok(CommandOutcome::wait(
        files::FILE_COMMAND_TIMEOUT,
        async move |mut cx| {
            write_file(&mut cx, &path, text.as_bytes()).await?;
            cx.print_line(format_args!("wrote the hardware report to {path}"));
            Ok(())
        },
    ))
}

pub(super) fn lines(cx: &KernelContext) -> Vec<String> {
    let boot = cx.boot_view();
    let view = cx.devices();

    let mut working = Vec::new();
    let mut missing = Vec::new();
    let mut unused = Vec::new();
    for it in &view.devices {
        let [class, subclass, interface] = it.class;
        let name = format!(
            "{} {:04x}:{:04x} class {class:02x}{subclass:02x}{interface:02x} {}",
            it.address, it.vendor, it.device, it.description
        );
        let list = match it.state {
            DeviceStatus::Driven => &mut working,
            DeviceStatus::Idle | DeviceStatus::Gone if !it.needs_driver => &mut unused,
            _ => &mut missing,
        };
        list.push(row(
            &name,
            &[it.driver, it.label, it.interrupts, &it.reason],
            it.errors,
        ));
    }

    for it in &view.units {
        let id = it
            .id
            .map(|(vendor, product)| format!(" {vendor:04x}:{product:04x}"));
        let name = format!(
            "{} port {}{} {}",
            it.controller,
            it.port,
            id.unwrap_or_default(),
            it.description
        );
        let list = if it.state == DeviceStatus::Driven {
            &mut working
        } else {
            &mut missing
        };
        list.push(row(&name, &[&it.model, it.label, &it.reason], it.errors));
    }

    missing.extend(
        boot.missing
            .iter()
            .filter(|it| !view.provides_feature(it.0))
            .map(|(what, reason)| row(what, &[reason], 0)),
    );

    let mut lines = summary(cx);
    for (title, rows) in [
        ("not working", missing),
        ("working", working),
        ("not used", unused),
        ("disks", disks(cx, &view)),
        ("network ports", view.ports.iter().map(port).collect()),
    ] {
        lines.push(format!("{title}: {}", rows.len()));
        lines.extend(rows);
    }
    lines
}

fn summary(cx: &KernelContext) -> Vec<String> {
    let cpu = cx.cpu();
    let virtualization_error = cx.machine.check_virtualization().err();
    vec![
        format!("RayOS {VERSION} hardware report"),
        format!("build: {}", BUILD.trim()),
        format!("boot: {}", cx.boot_view().path),
        format!(
            "processor: {}; cores: {}",
            cpu.brand.trim(),
            cpu.cores_present
        ),
        format!(
            "virtualization: {}",
            virtualization_error.unwrap_or("available")
        ),
        format!("clock: {}; timer: {}", cpu.clock_source, cpu.timer),
        format!("memory: {} MiB", cx.memory().total_bytes / MIB),
        format!("tpm: {}", tpm(cx)),
    ]
}

fn tpm(cx: &KernelContext) -> String {
    let measured = &cx.get::<Security>().measured;
    let client = measured.tpm();
    let Some(facts) = &client.facts else {
        return "none in use".into();
    };
    format!(
        "{}, {}, {}",
        client.identity.manufacturer.trim(),
        facts.interface,
        measured.state_name()
    )
}

fn disks(cx: &KernelContext, view: &DevicesView) -> Vec<String> {
    let mut rows = Vec::new();
    for disk in &cx.snapshot.disks {
        let size_mib = disk.info.sectors.saturating_mul(SECTOR_BYTES as u64) / MIB;
        let block_bytes = disk.info.block_sectors * SECTOR_BYTES as u64;
        let mut details = vec![format!("{size_mib} MiB, sectors of {block_bytes} bytes")];
        if let Some((_, health)) = view.disk_health().find(|it| it.0 == disk.info.name) {
            details.extend(health.wear_percent.map(|it| format!("wear {it} %")));
            details.extend(health.temperature_celsius.map(|it| format!("{it} C")));
            details.extend(health.failure.map(|it| it.reason().into()));
        }
        rows.push(format!("  {}: {}", disk.info.name, details.join(", ")));
    }
    rows
}

fn port(PortView { info, counters }: &PortView) -> String {
    let link = match info.link_mode {
        Some(mode) => mode.to_string(),
        None if info.is_link_up => "link up".into(),
        None => "no link".into(),
    };
    let mut details = vec![link];
    details.extend(info.revision.map(|it| format!("revision {it:#x}")));
    details.push(format!("frames sent {}", counters.sent_frames));
    details.push(format!("received {}", counters.received_frames));
    details.extend(counters.missed_frames.map(|it| format!("missed {it}")));
    format!("  {}: {}", info.name, details.join(", "))
}

fn row(name: &str, details: &[&str], errors: u64) -> String {
    let errors = (errors > 0).then(|| format!("protocol errors: {errors}"));
    let details = details.iter().copied().chain(errors.as_deref());
    format!(
        "  {name}: {}",
        details
            .filter(|it| !it.is_empty())
            .collect::<Vec<_>>()
            .join(", ")
    )
}
