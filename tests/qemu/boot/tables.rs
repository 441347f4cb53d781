//! The kernel's reports are correct and have the same structure on every machine it boots on.
//!
//! The short form tests all core counts and memory sizes with PVH, and corner cases with BIOS and UEFI; `RAYOS_LONG`
//! tests every combination.

use std::collections::HashSet;
use std::sync::OnceLock;

use anyhow::{Context, ensure};
use rayos_tests::form;
use rayos_tests::report::{self, Report};
use xtask::qemu::{Boot, Platform, QemuConfig};

const COMMANDS: [&str; 5] = ["version", "cpu", "mem", "threads", "limits"];
const CORES: [u32; 3] = [1, 2, 4];
const MEMORY_MIB: [u32; 2] = [form::TIGHT_MEMORY_MIB, 4096];

/// Memory reserved for video memory, firmware and QEMU's tables.
const PC_RESERVED_BYTES: u64 = 1 << 20;
/// Additional memory reserved by OVMF: runtime code and data, variables and ACPI tables.
const UEFI_RESERVED_BYTES: u64 = 12 << 20;

/// A machine's answers to all the commands.
struct Machine {
    config: QemuConfig,
    reports: Vec<Report>,
}

impl Machine {
    fn ask(config: &QemuConfig) -> anyhow::Result<Machine> {
        let mut session = report::boot(config)?;
        let reports = COMMANDS.map(|command| Report::query(&mut session, command));
        Ok(Machine {
            config: config.clone(),
            reports: reports.into_iter().collect::<anyhow::Result<_>>()?,
        })
    }

    fn report(&self, command: &str) -> anyhow::Result<&Report> {
        let mut reports = self.reports.iter();
        let report = reports.find(|report| report.command == command);
        report.with_context(|| format!("{command} was not asked"))
    }
}

/// The machine that all others are compared with.
fn reference_machine() -> &'static Machine {
    static REFERENCE: OnceLock<Machine> = OnceLock::new();
    REFERENCE.get_or_init(|| Machine::ask(&QemuConfig::new(Boot::Pvh)).unwrap())
}

/// Checks that titles, keys, columns, units and machine-independent rows match those of `reference`.
fn check_same_structure(machine: &Machine, reference: &Machine) -> anyhow::Result<()> {
    for (report, expected) in machine.reports.iter().zip(&reference.reports) {
        let outline = report.schema();
        let expected = expected.schema();
        ensure!(
            outline == expected,
            "{}: {outline:#?}\ninstead of {expected:#?}",
            report.command
        );
    }
    for (command, title, columns) in [
        ("limits", "limits", &["name", "reason"][..]),
        ("cpu", "features", &["feature"]),
    ] {
        for column in columns {
            let values = machine.report(command)?.column(title, column)?;
            let expected = reference.report(command)?.column(title, column)?;
            ensure!(
                values == expected,
                "{title}: {values:?} and not {expected:?}"
            );
        }
    }
    let version = |machine: &Machine| {
        Ok::<_, anyhow::Error>(machine.report("version")?.fields("version")?.clone())
    };
    ensure!(version(machine)? == version(reference)?, "another version");
    Ok(())
}

/// Checks that every configured core is present and online.
fn check_cores(machine: &Machine) -> anyhow::Result<()> {
    let cores = u64::from(machine.config.cores);
    let cpu = machine.report("cpu")?;
    for key in ["cores_present", "cores_online"] {
        let reported = cpu.number("processor", key)?;
        ensure!(reported == cores, "{key} is {reported}");
    }
    ensure!(cpu.number("processor", "clock_hz")? > 0, "no clock");
    let online = cpu.column("cores", "online")?;
    ensure!(
        online.len() as u64 == cores && online.iter().all(|is_online| **is_online == true),
        "cores online: {online:?}"
    );
    let ids: HashSet<_> = cpu.column("cores", "apic_id")?.into_iter().collect();
    ensure!(ids.len() as u64 == cores, "APIC identities: {ids:?}");
    Ok(())
}

/// Checks for the kernel's own threads and one idle thread per core.
fn check_threads(machine: &Machine) -> anyhow::Result<()> {
    let names = HashSet::from_iter(machine.report("threads")?.text_column("threads", "name")?);
    let idle = (0..machine.config.cores).map(|core| format!("idle-{core}"));
    let own = ["control", "watchdog"].map(str::to_string);
    let expected: HashSet<String> = idle.chain(own).collect();
    let missing: Vec<&String> = expected.difference(&names).collect();
    ensure!(missing.is_empty(), "no threads {missing:?} in {names:?}");
    let others: Vec<&String> = names.difference(&expected).collect();
    ensure!(
        others.iter().all(|name| !name.starts_with("idle-")),
        "idle threads of cores that are not there: {others:?}"
    );
    Ok(())
}

/// Checks that the total is the configured memory less firmware reservations, and equals the sum of its parts.
fn check_memory(machine: &Machine) -> anyhow::Result<()> {
    let memory = machine.report("mem")?;
    let number = |key| memory.number("memory", key);
    let total = number("total_bytes")?;
    let given = u64::from(machine.config.memory_mib) << 20;
    let reserved_max = match machine.config.boot {
        Boot::Pvh | Boot::Bios => PC_RESERVED_BYTES,
        Boot::Uefi => PC_RESERVED_BYTES + UEFI_RESERVED_BYTES,
    };
    ensure!(
        total <= given && given - total <= reserved_max,
        "{total} bytes of {given}; {} are missing",
        given as i64 - total as i64
    );
    let parts = memory
        .fields("memory")?
        .keys()
        .filter(|key| *key != "total_bytes");
    let sum = parts.map(|key| number(key)).sum::<anyhow::Result<u64>>()?;
    ensure!(sum == total, "the parts are {sum} bytes of {total}");
    Ok(())
}

fn check(config: &QemuConfig) -> anyhow::Result<()> {
    let machine = Machine::ask(config)?;
    check_same_structure(&machine, reference_machine())?;
    check_cores(&machine)?;
    check_threads(&machine)?;
    check_memory(&machine)
}

fn check_all(configs: &[QemuConfig]) {
    form::check_each(configs, check);
}

fn config(boot: Boot, cores: u32, memory_mib: u32) -> QemuConfig {
    let memory_mib = form::boot_memory_mib(boot, memory_mib);
    QemuConfig::new(boot).cores(cores).memory_mib(memory_mib)
}

fn every_size(boot: Boot) -> Vec<QemuConfig> {
    let sizes = CORES
        .iter()
        .flat_map(|cores| MEMORY_MIB.map(|memory_mib| (*cores, memory_mib)));
    sizes
        .map(|(cores, memory_mib)| config(boot, cores, memory_mib))
        .collect()
}

#[test]
fn reports_are_consistent_for_every_machine_size() {
    // The tests of boards and processors have two cores.
    let corners = vec![
        config(Boot::Pvh, 1, 4096),
        config(Boot::Pvh, 4, form::TIGHT_MEMORY_MIB),
    ];
    check_all(&form::select_cases(corners, || every_size(Boot::Pvh)));
}

#[test]
fn reports_are_consistent_on_every_board() {
    let boards = [Platform::Q35, Platform::Pc, Platform::Microvm];
    let mut configs = Vec::new();
    for platform in boards {
        configs.extend(
            every_size(Boot::Pvh)
                .into_iter()
                .map(|config| config.platform(platform)),
        );
    }
    let corners = boards.map(|platform| config(Boot::Pvh, 2, 256).platform(platform));
    check_all(&form::select_cases(corners.to_vec(), || configs));
}

#[test]
fn reports_are_consistent_on_every_processor() {
    let processors = ["Nehalem", "EPYC", "max"];
    let configs = processors.map(|processor| config(Boot::Pvh, 2, 256).processor(processor));
    // The short form leaves out `max`, because `reports_are_consistent_on_every_board` runs on it.
    let count = form::short_or_long(2, configs.len());
    check_all(&configs[..count]);
}

mod interop {
    use super::*;

    #[test]
    fn reports_are_consistent_after_a_bios_boot() {
        let corners = vec![config(Boot::Bios, 4, 4096)];
        check_all(&form::select_cases(corners, || every_size(Boot::Bios)));
    }

    #[test]
    fn reports_are_consistent_after_a_uefi_boot() {
        let corners = vec![config(Boot::Uefi, 4, form::TIGHT_MEMORY_MIB)];
        check_all(&form::select_cases(corners, || every_size(Boot::Uefi)));
    }
}
