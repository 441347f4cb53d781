//! A/B updates: a new kernel is tried once, and kept if it becomes ready.
//!
//! Invariant: after any power cut, the machine either boots a complete, confirmed kernel or starts the trial of a
//! signed kernel.

mod area;
mod boot_commands;
mod bundle;
mod commands;
mod rolling;
mod settings;
mod slot;

use self::area::UpdateArea;
use self::rolling::RollingUpdate;
use self::slot::Slots;
use crate::cluster::kv::Database;
use crate::cluster::objects::ObjectStore;
use crate::cluster::timeline::{self, EventKind};
use crate::cluster::{Cluster, is_enrollable};
use crate::net::network::Network;
use crate::storage::Storage;
use crate::subsystem::{ConfigDisk, KernelContext, Subsystem, SubsystemEntry, TaskContext, uses};
use crate::workloads::schedule::Scheduler;
use alloc::boxed::Box;
use alloc::format;
use alloc::rc::Weak;
use core::fmt;
use rayos_base::boot_inputs::SizedDigest;
use rayos_base::digest::Digest;
use rayos_base::failure::Failure;
use rayos_base::job::JobOptions;
use rayos_base::log::Level;
use rayos_base::machine::PowerAction;
use rayos_base::measurement::MeasurementVisitor;
use rayos_base::oneshot::Receiver;
use rayos_base::time::{Duration, Instant};
use rayos_boot::TrialState;
use rayos_planner::update::{NodeProgress, TurnStage, UpdateDecision};

uses!(Updates: Storage, Network, Cluster, Database, ObjectStore, Scheduler);

pub const ENTRY: SubsystemEntry = SubsystemEntry {
    commands: &[commands::COMMANDS, boot_commands::COMMANDS],
    ..SubsystemEntry::with_constructor(|_| Box::<Updates>::default())
};

/// How long a new kernel must run before it confirms itself.
const TRIAL_MIN: Duration = Duration::from_secs(10);
/// How long a new kernel may take to get ready, or to rejoin its cluster.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a new kernel may take to load the store, before it can rejoin.
const LOAD_TIMEOUT: Duration = Duration::from_secs(3600);
const TASK_TIMEOUT: Duration = Duration::from_secs(600);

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

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum RunningKernel {
    /// No disk with slots has been found.
    #[default]
    NotInstalled,
    Checking,
    OnTrial,
    Confirmed,
}

#[derive(Default)]
pub struct Updates {
    kernel: RunningKernel,
    /// The ID of the update that was running at boot, if any.
    running_id: Option<Digest>,
    trial_task: Option<Receiver<Result<(), Failure>>>,
    /// Reads the index of the running update again after an error.
    bundle_task: Option<Receiver<Result<(), Failure>>>,
    /// Stays alive for as long as a task holds the `Slots`.
    claim: Weak<()>,
    /// Why the node does not run with the boot settings that were last set.
    settings_warning: Option<&'static str>,
    rolling: RollingUpdate,
    counters: Counters,
}

/// The start of the warning that `status` shows during the cluster's update.
pub(crate) const UPDATING_WARNING: &str = "the cluster is being updated to";

impl Updates {
    /// The node that the cluster's update reboots, or has just rebooted.
    pub(crate) fn rebooting_node(&self) -> Option<u8> {
        let turn = self.rolling.active()?.turn.as_ref()?;
        (turn.stage != TurnStage::Draining).then_some(turn.node)
    }

    fn is_claimed(&self) -> bool {
        self.claim.strong_count() > 0
    }
}

fn log(cx: &mut TaskContext, level: Level, text: fmt::Arguments<'_>) {
    cx.with(|kernel, _| kernel.write_log(level, "update", text));
}

fn reboot(cx: &mut TaskContext) {
    cx.with(|kernel, _| kernel.request_power_action(PowerAction::Reboot));
}

fn has_address(cx: &KernelContext) -> bool {
    cx.get::<Network>().stack().addresses().next().is_some()
}

/// An enrollable node has its number and keys in its settings. A locked disk has no layout, so it does not count.
fn has_identity(cx: &KernelContext) -> bool {
    cx.config.disk == ConfigDisk::Loaded || !is_enrollable(cx.get::<Storage>(), cx)
}

/// Finds out whether the running kernel is on trial. If so, reboots unless it passes.
async fn run_trial(cx: &mut TaskContext, area: UpdateArea) -> Result<(), Failure> {
    let (mut state, running) = bundle::select(cx, area).await;
    cx.with(|kernel, _| kernel.get_mut::<Updates>().running_id = running.map(|it| it.id()));

    // The loader has not tried it, perhaps because a stick boots first. Another reboot would not help.
    if state.trial == TrialState::Pending && state.needs_cluster {
        state.trial = TrialState::Failed;
        area.write_boot_state(cx, &state).await?;
    }

    let name = state.new.package.name();
    if state.trial == TrialState::Failed {
        cx.with(|kernel, _| kernel.get_mut::<Updates>().counters.rolled_back = 1);
        log(
            cx,
            Level::Warn,
            format_args!("{name} was not confirmed, and was rolled back"),
        );
    }

    // This also covers a power cut right after an update was confirmed.
    if !matches!(state.trial, TrialState::Pending | TrialState::Started) {
        return settings::run_trial(cx, area).await;
    }
    if state.trial != TrialState::Started || running.is_none() {
        return Ok(());
    }

    cx.with(|kernel, _| kernel.get_mut::<Updates>().kernel = RunningKernel::OnTrial);
    let passed = if state.needs_cluster {
        await_cluster(cx).await
    } else {
        await_readiness(cx, state.needs_address).await
    };
    match passed {
        Ok(()) if state.needs_cluster => {}
        Ok(()) => Slots::open(cx).await?.confirm(cx).await?,
        Err(reason) => {
            log(
                cx,
                Level::Error,
                format_args!("{name} {reason}; rebooting into the old kernel"),
            );
            let text = format!("returns to its old kernel because {name} {reason}");
            cx.with(|kernel, _| timeline::record_own(kernel, EventKind::RolledBack, &text));
            reboot(cx);
        }
    }
    Ok(())
}

async fn await_readiness(cx: &mut TaskContext, needs_address: bool) -> Result<(), &'static str> {
    let deadline = cx.with(|kernel, _| kernel.now() + TRIAL_TIMEOUT);
    cx.sleep(TRIAL_MIN).await;
    cx.retry(rolling::ROUND, deadline, |kernel| {
        let storage = kernel.get::<Storage>();
        // A mount that rebuilds the space map may outlast the trial.
        let has_pool = storage.volumes.is_ready() || storage.volumes.is_mounting();
        let is_ready = kernel.accepts_commands()
            && storage.system_disk.layout().is_some()
            && has_pool
            && has_identity(kernel)
            && (has_address(kernel) || !needs_address);
        if !is_ready {
            return Err("has no address or no disk");
        }
        Ok(())
    })
    .await
}

/// Waits until the rolling update confirms the kernel. A kernel that cannot use the store hears of no decision, so it
/// has to give up by itself.
async fn await_cluster(cx: &mut TaskContext) -> Result<(), &'static str> {
    let booted_at = cx.with(|kernel, _| kernel.now());
    let mut excused_at = booted_at;
    while cx.with(|kernel, _| kernel.get::<Updates>().kernel == RunningKernel::OnTrial) {
        cx.with(|kernel, _| {
            let now = kernel.now();
            let rolling = &kernel.get::<Updates>().rolling;
            let progress = rolling
                .active()
                .and_then(|it| it.progress(rolling::own_node(kernel)));
            let is_loading =
                kernel.get::<Database>().load().is_some() && now < booted_at + LOAD_TIMEOUT;
            if is_loading || progress == Some(NodeProgress::Verified) {
                excused_at = now;
            }
            if now >= excused_at.max(rolling.synced_at) + TRIAL_TIMEOUT {
                return Err("has not rejoined the cluster");
            }
            Ok(())
        })?;
        cx.sleep(rolling::ROUND).await;
    }
    Ok(())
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
        if self.kernel == RunningKernel::NotInstalled
            && let Some(area) = UpdateArea::find(kernel)
        {
            self.kernel = RunningKernel::Checking;
            self.trial_task = Some(kernel.start_task(TASK_TIMEOUT, async move |mut cx| {
                run_trial(&mut cx, area).await
            }));
        }
        if let Some(result) = self.trial_task.as_ref().and_then(Receiver::try_recv) {
            self.trial_task = None;
            if self.kernel == RunningKernel::Checking {
                self.kernel = RunningKernel::Confirmed;
            }
            if let Ok(Err(failure)) = result {
                kernel.write_log(Level::Error, "update", format_args!("{}", failure.text));
            }
        }
        self.rolling.step(kernel);
    }

    fn next_deadline(&self, _: &KernelContext) -> Option<Instant> {
        self.rolling.due
    }

    fn is_idle(&self, _: &KernelContext) -> bool {
        true
    }

    fn visit_warnings(&self, visit: &mut dyn FnMut(&str, fmt::Arguments<'_>)) {
        if let Some(warning) = self.settings_warning {
            visit("boot status", format_args!("{warning}"));
        }
        let mut warn = |text: fmt::Arguments<'_>| visit("update status", text);
        if self.counters.rolled_back > 0 && self.counters.installed == 0 {
            warn(format_args!("the last update was rolled back"));
        }
        let Some(update) = &self.rolling.update else {
            return;
        };
        let name = &update.name;
        if let Some(UpdateDecision::Abort { reason }) = &update.decision {
            warn(format_args!(
                "the cluster's update to {name} was stopped: {reason}"
            ));
        } else if !update.is_finished {
            warn(format_args!("{UPDATING_WARNING} {name}"));
        } else if self.kernel == RunningKernel::Confirmed && self.running_id != Some(update.id) {
            warn(format_args!(
                "this node does not run {name}, the cluster's last update; see cluster update"
            ));
        }
    }

    fn visit_measurements(&self, _: &KernelContext, visit: &mut MeasurementVisitor<'_>) {
        self.counters.visit(&[], visit);
    }
}
