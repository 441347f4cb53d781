//! A/B updates: a new kernel is tried once, and kept if it becomes ready.
//!
//! Invariant: after any power cut, the machine either boots a complete, confirmed kernel or starts the trial of a
//! signed kernel.

mod area;
mod commands;
mod settings;

use self::area::UpdateArea;
use crate::cluster::{Cluster, is_enrollable};
use crate::encryption::sealing;
use crate::net::network::Network;
use crate::storage::Storage;
use crate::subsystem::{ConfigDisk, KernelContext, Subsystem, SubsystemEntry, TaskContext, uses};
use alloc::boxed::Box;
use alloc::rc::{Rc, Weak};
use rayos_base::boot_inputs::SizedDigest;
use rayos_base::failure::Failure;
use rayos_base::job::JobOptions;
use rayos_base::log::Level;
use rayos_base::machine::PowerAction;
use rayos_base::measurement::MeasurementVisitor;
use rayos_base::oneshot::Receiver;
use rayos_base::time::Duration;
use rayos_boot::TrialState;

uses!(Updates: Storage, Network, Cluster);

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS, settings::COMMANDS],
    ..SubsystemEntry::with_constructor(|_| Box::<Updates>::default())
};

/// The minimum time that a new kernel must run before it is confirmed, and the time by which it must be ready.
const TRIAL_WINDOW: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(120)];
const TRIAL_TASK_TIMEOUT: Duration = Duration::from_secs(600);

counters! {
    /// Update statistics since boot.
    struct Counters: "update" {
        /// Updates that were written to the disk.
        installed,
        /// Updates rejected because they were unsigned or corrupt, or could not be written.
        refused,
        /// Updates found at boot to have failed their trial and been rolled back.
        rolled_back,
    }
}

#[derive(Default)]
pub struct Updates {
    is_trial_checked: bool,
    trial_task: Option<Receiver<Result<(), Failure>>>,
    /// A reference that stays alive for as long as a command is writing an update or boot settings.
    installing: Weak<()>,
    /// Why the node does not run with the boot settings that were last set.
    settings_warning: Option<&'static str>,
    counters: Counters,
}

impl Updates {
    fn claim(&mut self) -> Result<Rc<()>, &'static str> {
        if self.installing.strong_count() > 0 {
            return Err("another command is writing an update or boot settings");
        }
        let claim = Rc::new(());
        self.installing = Rc::downgrade(&claim);
        Ok(claim)
    }
}

fn has_address(cx: &KernelContext) -> bool {
    cx.get::<Network>().stack().addresses().next().is_some()
}

/// An enrollable node has its number and keys in its settings. A locked disk has no layout, so it does not count.
fn has_identity(cx: &KernelContext) -> bool {
    cx.config.disk == ConfigDisk::Loaded || !is_enrollable(cx.get::<Storage>(), cx)
}

/// Supervises the trial of a new kernel. Confirms the kernel when it becomes ready, or reboots if the deadline passes
/// first.
async fn run_trial(mut cx: TaskContext, area: UpdateArea) -> Result<(), Failure> {
    let mut state = area.read_boot_state(&mut cx).await?;
    let note = |cx: &mut TaskContext, level, name: &str, message: &str| {
        cx.with(|kernel, _| kernel.write_log(level, "update", format_args!("{name} {message}")));
    };
    if state.trial == TrialState::Failed {
        cx.with(|kernel, _| kernel.get_mut::<Updates>().counters.rolled_back = 1);
        note(
            &mut cx,
            Level::Warn,
            state.new.package.name(),
            "did not become ready and was rolled back",
        );
    }
    // This also covers a power cut right after an update was confirmed.
    if matches!(state.trial, TrialState::None | TrialState::Failed) {
        return settings::run_trial(&mut cx, area).await;
    }
    // Confirm the new kernel only if it is the one running; a different kernel may have booted from a USB stick.
    if state.trial != TrialState::Started
        || measure_own_code(&mut cx).await?.digest != state.new.package.code
    {
        return Ok(());
    }
    let [earliest, latest] = cx.with(|kernel, _| TRIAL_WINDOW.map(|it| kernel.now() + it));
    let is_ready = |kernel: &KernelContext| {
        kernel.now() >= earliest
            && kernel.accepts_commands()
            && kernel.get::<Storage>().system_disk.layout().is_some()
            && has_identity(kernel)
            && (has_address(kernel) || !state.needs_address)
    };
    while !cx.with(|kernel, _| is_ready(kernel)) {
        if cx.with(|kernel, _| kernel.now() >= latest) {
            note(
                &mut cx,
                Level::Error,
                state.new.package.name(),
                "has no address or no disk; rebooting into the old kernel",
            );
            cx.with(|kernel, _| kernel.request_power_action(PowerAction::Reboot));
            return Ok(());
        }
        cx.wait_until(&is_ready).await;
    }
    state.good = state.new;
    state.trial = TrialState::None;
    area.write_boot_state(&mut cx, &state).await?;
    note(
        &mut cx,
        Level::Info,
        state.good.package.name(),
        "is ready, and boots from now on",
    );
    sealing::remove_stale_slot(&mut cx).await
}

async fn measure_own_code(cx: &mut TaskContext) -> Result<SizedDigest, Failure> {
    let job = cx.with(|kernel, _| {
        let parts = kernel.machine.boot_inputs().code;
        kernel.start_job(
            JobOptions::long_running(Duration::from_millis(100)),
            move || SizedDigest::of_parts(&parts),
        )
    });
    Ok(job?.await?)
}

impl Subsystem for Updates {
    fn step(&mut self, kernel: &mut KernelContext) {
        if !self.is_trial_checked
            && let Some(area) = UpdateArea::find(kernel)
        {
            self.is_trial_checked = true;
            self.trial_task = Some(kernel.start_task(TRIAL_TASK_TIMEOUT, async move |cx| {
                run_trial(cx, area).await
            }));
        }
        if let Some(result) = self.trial_task.as_ref().and_then(Receiver::try_recv) {
            self.trial_task = None;
            if let Ok(Err(failure)) = result {
                kernel.write_log(Level::Error, "update", format_args!("{}", failure.text));
            }
        }
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, core::fmt::Arguments<'_>)) {
        if let Some(warning) = self.settings_warning {
            visit("boot status", format_args!("{warning}"));
        }
        if self.counters.rolled_back > 0 && self.counters.installed == 0 {
            visit(
                "update status",
                format_args!("the last update was rolled back"),
            );
        }
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        self.counters.visit(&[], visit);
    }
}
