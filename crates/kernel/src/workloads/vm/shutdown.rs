//! Shuts all VMs down before the node powers off or reboots.

use super::Guests;
use super::guest::SHUTDOWN_TIMEOUT;
use crate::subsystem::KernelContext;
use crate::workloads::name::Name;
use alloc::vec::Vec;
use rayos_base::log::Level;
use rayos_base::time::{Duration, Instant};
use rayos_vmm::SliceOutcome;

/// The node presses each VM's ACPI power button repeatedly at this interval, because a guest that is still booting
/// misses the press.
const PRESS_INTERVAL: Duration = Duration::from_secs(2);
/// How long the node waits, after it has killed the remaining VMs, for their disk requests to finish.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);
/// The part of `SHUTDOWN_TIMEOUT` that is left to the server of a shared path if its clients do not end.
const SERVER_GRACE: Duration = Duration::from_secs(5);

pub(super) struct NodeShutdown {
    /// The VMs that were on when the shutdown began. They start again at the next boot.
    pub were_on: Vec<Name>,
    /// When to press the VMs' power buttons again, or `None` once the node no longer waits for the VMs.
    pub due: Option<Instant>,
    pressed: Vec<Name>,
    kill_at: Instant,
}

impl Guests {
    /// Whether the node is about to power off or reboot.
    pub const fn is_shutting_down(&self) -> bool {
        self.shutdown.is_some()
    }

    pub(crate) const fn check_node_stays_on(&self) -> Result<(), &'static str> {
        if self.is_shutting_down() {
            Err("the node is shutting down")
        } else {
            Ok(())
        }
    }

    pub(super) fn begin_shutdown(&mut self, cx: &KernelContext) {
        let count = self.running().count();
        if count > 0 {
            let text = format_args!(
                "waiting up to {SHUTDOWN_TIMEOUT} for virtual machines to shut down ({count} running)"
            );
            cx.write_log(Level::Warn, "vm", text);
        }
        self.shutdown = Some(NodeShutdown {
            were_on: self.machines_on().cloned().collect(),
            due: (count > 0).then(|| cx.now()),
            pressed: Vec::new(),
            kill_at: cx.now() + SHUTDOWN_TIMEOUT,
        });
    }

    pub(super) fn step_shutdown(&mut self, cx: &KernelContext) {
        if !self.is_shutting_down() {
            return;
        }
        let servers = self.sandboxes_with_clients();
        let Some(shutdown) = &mut self.shutdown else {
            return;
        };

        let now = cx.now();
        if now >= shutdown.kill_at + KILL_TIMEOUT
            || self.all.iter().all(|it| it.running().is_none())
        {
            shutdown.due = None;
        } else if shutdown.due.is_some_and(|due| due <= now) {
            shutdown.due = Some(now + PRESS_INTERVAL);
            for guest in &mut self.all {
                let name = guest.settings.name.clone();
                let Some(running) = guest.running_mut().ok().filter(|it| !it.has_migrated) else {
                    continue;
                };

                let reason = if now >= shutdown.kill_at {
                    "did not shut down in time"
                } else if running.is_paused || running.is_fenced {
                    // Kill a paused VM, because it would have to run in order to shut down, and running it may be
                    // unsafe. The VM may have been paused as a security measure. Or an interrupted migration may have
                    // left it paused here while it still runs on the other node.
                    // A fenced VM may have a successor.
                    "is paused"
                } else if servers.contains(&name) && now + SERVER_GRACE < shutdown.kill_at {
                    continue;
                } else {
                    let Some(mut board) = running.machine.try_lock() else {
                        continue;
                    };
                    let is_handled = board.press_power_button();
                    drop(board);
                    // A guest that has handled an earlier press is shutting down. Do not kill it for ignoring this
                    // press, because a guest masks the button's interrupt in the last steps of its shutdown.
                    if shutdown.pressed.contains(&name) {
                        continue;
                    }
                    if is_handled {
                        shutdown.pressed.push(name);
                        continue;
                    }
                    "does not handle the power button"
                };

                running.stop_reason = Some(SliceOutcome::Killed);
                cx.write_log(
                    Level::Warn,
                    "vm",
                    format_args!("killing {name}: it {reason}"),
                );
            }
        }
    }
}
