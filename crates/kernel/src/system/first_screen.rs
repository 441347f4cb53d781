//! The first screen: the machine's checks, and the next step of its setup.

use super::Lookup;
use super::checks::MachineState;
use crate::cluster::Cluster;
use crate::cluster::kv::Database;
use crate::storage::Storage;
use crate::subsystem::KernelContext;
use alloc::string::{String, ToString};
use core::fmt;
use rayos_base::time::{Duration, Instant};
use rayos_transport::AdmissionCode;

/// How long the checks wait for the network, so that they show no remedy for a link that is still being negotiated.
const NETWORK_TIMEOUT: Duration = Duration::from_secs(12);
/// A node that is set up runs for years, so it does not check in every tick.
const MEMBER_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct FirstScreen {
    /// When the shell started.
    started_at: Option<Instant>,
    shown: Option<(SetupStep, MachineState)>,
    is_waiting: bool,
    checked_at: Instant,
}

impl FirstScreen {
    /// Updates the text that the consoles show. They print only its new lines.
    pub(super) fn step(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        let is_member = matches!(self.shown, Some((SetupStep::Done { .. }, _)));
        if is_member && now < self.checked_at + MEMBER_INTERVAL {
            return;
        }
        self.checked_at = now;

        let started_at = *self.started_at.get_or_insert(now);
        self.is_waiting = false;
        let Some(step) = SetupStep::find(cx) else {
            self.shown = None;
            cx.console_hint = None;
            return;
        };

        let state = MachineState::read(cx);
        let may_wait = self.shown.is_none() && now < started_at + NETWORK_TIMEOUT;
        if may_wait && state.is_waiting_for_network() {
            self.is_waiting = true;
            cx.console_hint = Some("Checking this machine...\n".into());
            return;
        }

        let current = (step, state);
        if self.shown.as_ref() != Some(&current) {
            cx.console_hint = Some(text(cx, step, &current.1));
            self.shown = Some(current);
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let started_at = self.started_at.filter(|_| self.is_waiting)?;
        Some(started_at + NETWORK_TIMEOUT)
    }
}

fn text(cx: &KernelContext, step: SetupStep, state: &MachineState) -> String {
    let checks = state.checks(cx, true);
    let mut text = String::from_iter(checks.iter().map(ToString::to_string));
    if checks
        .iter()
        .any(|it| it.remedy.contains("firmware's setup"))
    {
        text += "To open the firmware's setup, press Del, F1, F2 or F10 while the PC starts.\n";
    }
    text + &step.to_string()
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SetupStep {
    FindStick,
    FindDisk,
    Install { disk: usize },
    Reboot,
    Admit(AdmissionCode),
    Done { node: u8 },
}

impl SetupStep {
    /// Returns `None` for a machine that is not being set up, such as a virtual machine without a boot image.
    fn find(cx: &KernelContext) -> Option<Self> {
        let storage = cx.get::<Storage>();
        if let Some(enrollment) = cx.config.enrollment {
            let node = enrollment.node;
            return Some(Self::Done { node });
        }
        if let Some(code) = cx.get::<Cluster>().admission_code() {
            // The reboot shows that the disk starts, while the PC still has its monitor.
            if storage.has_run_install {
                return Some(Self::Reboot);
            }
            return Some(Self::Admit(code));
        }
        if let Some(node) = cx.config.number_on_disk()
            && cx.get::<Database>().is_member() == Some(true)
        {
            return Some(Self::Done { node });
        }

        if cx.node_number().is_some() || !storage.awaits_install() {
            return None;
        }
        if storage.layouts.find_boot_volume(|_| true).is_some() {
            let disk = storage.install_target();
            return Some(disk.map_or(Self::FindDisk, |disk| Self::Install { disk }));
        }
        matches!(cx.boot_view().path, "uefi" | "bios").then_some(Self::FindStick)
    }
}

impl fmt::Display for SetupStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::FindStick => writeln!(
                f,
                "To install RayOS, plug in its stick. If it is plugged in, try another USB port."
            ),
            Self::FindDisk => writeln!(f, "RayOS cannot be installed until it has a disk to use."),
            Self::Install { disk } => {
                writeln!(f, "To test this PC, type: selftest hardware")?;
                writeln!(f, "To install RayOS, type: install disk{disk}")
            }
            Self::Reboot => writeln!(f, "Remove the stick, then type: reboot"),
            Self::Admit(code) => {
                writeln!(f, "This machine belongs to no cluster yet.")?;
                writeln!(
                    f,
                    "To add it, type on your first node: cluster admit {code}"
                )?;
                writeln!(
                    f,
                    "With one monitor, write that down. It stays valid if you move this PC."
                )?;
                writeln!(f, "To use it alone for now, type here: cluster create")
            }
            Self::Done { node } => writeln!(f, "This machine is node {node}; see status."),
        }
    }
}
