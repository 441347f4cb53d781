//! Devices on a controller: namespaces, SATA and SCSI disks, USB devices.
//!
//! Units fail independently: a protocol error restarts only the unit concerned.

use super::card::PendingCard;
use super::disk::{DiskGeometry, DiskRequests};
use super::{Error, Host, Result};
use crate::devices::entry::{DeviceStatus, RecentErrors, UnitView};
use crate::virtio::network;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use core::fmt;
use rayos_base::log::Level;

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum UnitState {
    /// Not yet rediscovered after a controller reset.
    #[default]
    Stale,
    Starting,
    Driven,
    Idle,
    Failed,
}

#[derive(Default)]
pub struct Unit {
    /// The port numbers along the path from the controller to the unit.
    pub path: Vec<u32>,
    state: Cell<UnitState>,
    recent_errors: RefCell<RecentErrors>,
    pub info: RefCell<UnitView>,
    pub disk: RefCell<Option<Rc<DiskRequests>>>,
    /// A NIC that has started and is not yet attached to a network port.
    pub card: Cell<Option<PendingCard>>,
    /// The index of the NIC's network port, which the unit keeps across resets.
    pub network_port: Cell<Option<usize>>,
}

impl Unit {
    pub(crate) fn set_description(&self, description: &'static str, model: String) {
        let mut info = self.info.borrow_mut();
        info.description = description;
        info.model = model;
    }

    pub(crate) fn set_driven(&self) {
        self.state.set(UnitState::Driven);
    }

    pub(crate) fn set_idle(&self, reason: String) {
        self.state.set(UnitState::Idle);
        self.info.borrow_mut().reason = reason;
    }

    pub fn view(&self) -> UnitView {
        let card = self.network_port.get().map_or("", |it| network::NAMES[it]);
        UnitView {
            label: self.disk.borrow().as_ref().map_or(card, |it| it.name.get()),
            state: match self.state.get() {
                UnitState::Stale | UnitState::Starting => DeviceStatus::Starting,
                UnitState::Driven => DeviceStatus::Driven,
                UnitState::Idle => DeviceStatus::Idle,
                UnitState::Failed => DeviceStatus::Failed,
            },
            ..self.info.borrow().clone()
        }
    }

    fn suspend(&self, state: UnitState) {
        self.state.set(state);
        if let Some(disk) = &*self.disk.borrow() {
            disk.restart();
        }
    }
}

impl Host {
    /// Finds or creates the unit at `path` and marks it as starting.
    pub fn start_unit(&self, path: &[u32]) -> Rc<Unit> {
        let mut units = self.units.borrow_mut();
        let found = units.binary_search_by(|unit| unit.path[..].cmp(path));
        let index = found.unwrap_or_else(|index| {
            let unit = Unit {
                path: path.into(),
                ..Unit::default()
            };
            let ports: Vec<_> = path.iter().map(u32::to_string).collect();
            unit.info.borrow_mut().port = ports.join(".");
            unit.set_description("device", String::new());
            units.insert(index, Rc::new(unit));
            index
        });
        units[index].state.set(UnitState::Starting);
        units[index].clone()
    }

    /// Registers the unit as a disk. A disk that is unchanged after a reset keeps its name and requests.
    pub(crate) fn register_disk(
        &self,
        unit: &Unit,
        geometry: DiskGeometry,
    ) -> Result<Rc<DiskRequests>> {
        let known = unit.disk.borrow().clone();
        let disk = match known.filter(|disk| disk.geometry == geometry) {
            Some(disk) => disk,
            None => {
                let disk = Rc::new(DiskRequests::new(geometry, self.due.clone())?);
                self.remove_disk(unit);
                unit.disk.replace(Some(disk.clone()));
                disk
            }
        };
        unit.set_driven();
        Ok(disk)
    }

    /// Removes the unit's disk. None of its requests may be in flight.
    pub(crate) fn remove_disk(&self, unit: &Unit) {
        self.has_changes.set(true);
        if let Some(disk) = unit.disk.take() {
            disk.remove();
        }
    }

    /// Handles a unit's error and returns whether to restart the unit. The unit must already be stopped, so that it
    /// cannot do DMA.
    pub(crate) fn on_unit_error(&self, unit: &Unit, error: Error) -> bool {
        if error == Error::Gone {
            self.remove_unit(unit);
            return false;
        }
        unit.info.borrow_mut().reason = error.to_string();
        if let Error::Protocol(error) = error {
            self.unit_errors.update(|count| count + 1);
            self.last_unit_error.set(Some(error));
            unit.info.borrow_mut().errors += 1;
            unit.recent_errors.borrow_mut().record(self.now.get());
            if unit.recent_errors.borrow().is_within_limit() {
                self.warn(
                    unit,
                    format_args!("was reset after a protocol error: {error}"),
                );
                unit.suspend(UnitState::Starting);
                return true;
            }
        }
        self.warn(unit, format_args!("was disabled: {error}"));
        unit.state.set(UnitState::Failed);
        self.remove_disk(unit);
        false
    }

    /// Removes a unit whose port is empty.
    pub(crate) fn remove_unit(&self, unit: &Unit) {
        if unit.state.replace(UnitState::Idle) == UnitState::Driven {
            self.warn(unit, format_args!("was unplugged"));
        }
        self.remove_disk(unit);
        self.units.borrow_mut().retain(|it| it.path != unit.path);
    }

    fn warn(&self, unit: &Unit, text: fmt::Arguments<'_>) {
        let view = unit.view();
        let name = if view.label.is_empty() {
            view.description
        } else {
            view.label
        };
        let line = format!("port {}: {name} {text}", view.port);
        self.log_lines.borrow_mut().push((Level::Warn, line));
    }

    /// Whether the driver has probed all attached devices.
    pub(crate) fn is_probed(&self) -> bool {
        let is_starting = |unit: &Rc<Unit>| unit.state.get() == UnitState::Starting;
        self.is_started.get() && !self.units.borrow().iter().any(is_starting)
    }

    /// Reclaims all resources. The controller's DMA must be disabled.
    pub(crate) fn reclaim(&self) {
        for unit in self.units.borrow().iter() {
            unit.suspend(UnitState::Stale);
            unit.info.borrow_mut().errors = 0;
            unit.recent_errors.take();
        }
        self.memory.take();
        self.card.take();
        self.is_started.set(false);
        self.has_buffers.set(false);
        self.is_link_up.set(false);
        self.wake();
    }

    /// Removes the units that have not come back after a reset.
    pub(crate) fn remove_stale_units(&self) {
        self.units.borrow_mut().retain(|unit| {
            let is_present = unit.state.get() != UnitState::Stale;
            if !is_present {
                self.remove_disk(unit);
            }
            is_present
        });
    }
}
