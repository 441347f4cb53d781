//! `cpu`: the processor, its cores and security features.

use super::Lookup;
use crate::subsystem::*;
use rayos_base::acceleration;
use rayos_base::fixed::Text;
use rayos_base::report::{Report, Value};
use rayos_monitoring::history::MetricHistory;

pub(crate) const COMMANDS: CommandTable = &[command(
    Group::Machine,
    "cpu",
    "show the processor, its cores and security features",
    "busy and idle count since boot; load is that of the last second.",
    &[sole_action(&[], READ_ONLY, read_only(run))],
)
.with_examples(&["cpu"])];

fn run(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let cpu = cx.cpu();
    let microcode = cpu
        .microcode_revision
        .map(|it| Text::<10>::format(format_args!("{it:#x}")));
    report
        .fields("processor")
        .text("vendor", &cpu.vendor)
        .text("brand", &cpu.brand)
        .value(
            "microcode",
            microcode.as_deref().map_or(Value::Unknown, Value::Text),
        )
        .value("cores_present", cpu.cores_present)
        .value(
            "cores_online",
            cpu.cores.iter().filter(|core| core.is_online).count(),
        )
        .count("clock_hz", cpu.clock_hz)
        .text("clock_source", cpu.clock_source)
        .text("timer", cpu.timer);

    let mut table = report.table(
        "cores",
        columns![core apic_id online busy_ns idle_ns load_ratio interrupts switches ready],
    );
    let history = cx.get::<MetricHistory>();
    for core in &cpu.cores {
        let label = Text::<8>::format(format_args!("{}", core.index));
        let load = history.newest_value("cpu_busy", &label);
        // Clamp, because a core's busy time is read slightly later than the clock.
        let load = load.map_or(Value::Unknown, |(busy, second)| Value::Ratio {
            of: busy.min(second.as_nanos()),
            to: second.as_nanos(),
        });
        table.row(cells! {
            core.index, core.apic_id, core.is_online, core.busy, core.idle, load,
            core.interrupts, core.switches, core.ready
        });
    }

    let mut table = report.table("features", columns![feature offered enabled]);
    for feature in &cpu.features {
        table.row(cells! { feature.name, feature.is_offered, feature.is_enabled });
    }
    report_acceleration(report);
    Ok(())
}

fn report_acceleration(report: &mut Report) {
    let measured = acceleration::measurements();
    let mut table = report.table(
        "acceleration",
        columns![algorithm instructions software_bytes_per_s hardware_bytes_per_s],
    );
    for it in measured.iter().flat_map(|it| &it.comparisons) {
        table.row(cells! {
            it.algorithm, it.outcome.name(), it.software_bytes_per_s, it.hardware_bytes_per_s
        });
    }
    let aes = measured.and_then(|it| it.aes_gcm_bytes_per_s);
    let chacha = measured.and_then(|it| it.chacha20_poly1305_bytes_per_s);
    report
        .fields("ciphers")
        .value("aes_gcm_bytes_per_s", aes)
        .value("chacha20_poly1305_bytes_per_s", chacha);
}
