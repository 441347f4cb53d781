//! Saves the boot log, and after a failed boot the report, to the stick.

use super::checks::{Check, CheckResult, MachineState};
use super::{Lookup, System, device_report, hardware_test, stick};
use crate::cmdline::VERSION;
use crate::net::network::Network;
use crate::observe::commands::log::{text_line, visit};
use crate::storage::Storage;
use crate::subsystem::{KernelContext, TaskContext};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};
use rayos_base::failure::Failure;
use rayos_base::log::Level;
use rayos_base::oneshot::Receiver;
use rayos_base::time::Duration;
use rayos_boot::REPORT_FILE;

const FILE_NAME: &str = "boot.log";
/// How long the second save waits for the devices and an IPv4 address.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
const SETTLE_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Starts the task that saves the log, if a writable disk holds a RayOS boot image.
pub(super) fn maybe_start(kernel: &mut KernelContext) -> Option<Receiver<Result<(), Failure>>> {
    let volume = stick::writable_volume(kernel)?;
    Some(
        kernel.start_task(hardware_test::TIMEOUT, async move |mut cx| {
            // Save at once, in case the rest of the boot hangs. A failure is reported if the second save fails too.
            let _ = stick::overwrite(&mut cx, volume, FILE_NAME, &lines).await;
            let has_crashed = cx.with(|kernel, _| {
                let boot = kernel.boot_view();
                boot.last_panic.is_some() || boot.was_reset_by_watchdog
            });
            if has_crashed {
                // The devices are not tested, because that might repeat the crash.
                save_report(&mut cx, &[]).await;
            }

            let deadline = cx.with(|kernel, _| kernel.now() + SETTLE_TIMEOUT);
            while cx.with(|kernel, _| kernel.now() < deadline && !is_settled(kernel)) {
                cx.sleep(SETTLE_POLL_INTERVAL).await;
            }
            let (level, outcome) = match stick::overwrite(&mut cx, volume, FILE_NAME, &lines).await
            {
                Ok(true) => (Level::Info, "saved".into()),
                Ok(false) => (Level::Info, "not saved: missing or read-only".into()),
                Err(failure) => (Level::Warn, format!("not saved: {}", failure.text)),
            };
            let text = format_args!("{FILE_NAME} on disk{} {outcome}", volume.disk);
            cx.with(|kernel, _| kernel.write_log(level, "boot", text));

            let has_shell = cx.with(|kernel, _| kernel.accepts_commands());
            if has_crashed || !has_shell {
                // By now, every device that can start has done so.
                save_report(&mut cx, &[]).await;
            } else if cx.with(|kernel, _| lacks_something(kernel)) {
                let checks = hardware_test::run(&mut cx).await;
                save_report(&mut cx, &checks).await;
            }
            Ok(())
        }),
    )
}

fn is_settled(kernel: &mut KernelContext) -> bool {
    kernel.accepts_commands() && !MachineState::read(kernel).is_waiting_for_network()
}

/// Whether a PC that is not installed yet lacks something. It may have no keyboard with which to start the test.
fn lacks_something(kernel: &mut KernelContext) -> bool {
    if kernel.node_number().is_some() || !kernel.get::<Storage>().awaits_install() {
        return false;
    }

    let is_keyboard_missing = kernel
        .boot_view()
        .missing
        .iter()
        .any(|it| it.0 == "keyboard")
        && !kernel.devices().provides_feature("keyboard");
    let checks = MachineState::read(kernel).checks(kernel, false);
    is_keyboard_missing || checks.iter().any(|it| it.result == CheckResult::Failed)
}

async fn save_report(cx: &mut TaskContext, checks: &[Check]) {
    if cx.with(|kernel, _| kernel.get::<System>().has_run_self_test) {
        return;
    }

    let outcome = match hardware_test::save_report(cx, checks).await {
        Ok(disk) => format!("on disk{disk} saved"),
        Err(failure) => format!("not saved: {}", failure.text),
    };
    let text = format_args!("{REPORT_FILE} {outcome}");
    cx.with(|kernel, _| kernel.write_log(Level::Info, "boot", text));
}

/// Returns the contents of the file. The kernel log comes last, because only it can be too long.
fn lines(kernel: &mut KernelContext) -> Vec<String> {
    kernel.refresh_snapshot();
    let mut lines = vec![format!(
        "RayOS {VERSION} boot log, saved {} s after boot\n",
        kernel.now()
    )];
    if let Some(panic) = &kernel.boot_view().last_panic {
        lines.push("previous boot:".into());
        lines.extend(panic.report.trim().lines().chain([""]).map(String::from));
    }
    lines.extend(device_report::lines(kernel));
    let addresses = Vec::from_iter(kernel.get::<Network>().stack().addresses());
    lines.push(format!("\naddresses: {addresses:?}"));
    lines.push("\nkernel log:".into());
    visit(kernel.log(), 0, |record| {
        lines.push(text_line(record, None).to_string())
    });
    lines
}
