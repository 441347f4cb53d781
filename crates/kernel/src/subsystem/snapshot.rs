//! A copy of device and session state for read-only commands.

use super::machine::Machine;
use crate::config::ShellMode;
use alloc::vec::Vec;
use rayos_base::console::ConsoleView;
use rayos_base::disk::{DiskInfo, DiskView};
use rayos_base::display::DisplayView;
use rayos_base::limits::{CONSOLES_MAX, DISKS_MAX};
use rayos_base::metric::Usage;

/// State that needs mutable access to read, captured when a command starts.
#[derive(Default)]
pub struct MachineSnapshot {
    /// By console index; `None` if unplugged.
    pub consoles: Vec<Option<ConsoleView>>,
    pub disks: Vec<DiskSummary>,
    pub display: Option<DisplayView>,
    /// The shell mode of each session, by session index.
    pub modes: Vec<ShellMode>,
    /// The resource usage of the sessions.
    pub usages: Vec<Usage>,
}

pub struct DiskSummary {
    /// The disk's index in the machine.
    pub index: usize,
    pub info: DiskInfo,
    pub view: DiskView,
}

impl MachineSnapshot {
    pub fn refresh(&mut self, machine: &mut dyn Machine) {
        let consoles = (0..CONSOLES_MAX).map(|index| Some(machine.console(index)?.view()));
        self.consoles.clear();
        self.consoles.extend(consoles);
        self.disks.clear();
        for index in 0..DISKS_MAX {
            if let Some(disk) = machine.disk(index) {
                let (info, view) = (disk.info(), disk.view());
                self.disks.push(DiskSummary { index, info, view });
            }
        }
        self.display = machine.display().map(|display| display.view());
    }

    pub fn disk(&self, index: usize) -> Option<&DiskSummary> {
        self.disks.iter().find(|disk| disk.index == index)
    }
}
