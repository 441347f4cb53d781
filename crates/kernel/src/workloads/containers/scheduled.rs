//! The cluster scheduler's interface to this node's containers.
//!
//! Invariant: scheduled containers are not persisted, because after a reboot they may already run elsewhere.

use super::container::{Container, State};
use super::settings::ContainerSettings;
use super::{CONTAINERS_MAX, ContainerTable, Containers};
use core::net::IpAddr;
use rayos_base::failure::Failure;
use rayos_base::time::Instant;

impl Containers {
    pub fn add_scheduled(
        &mut self,
        now: Instant,
        mut settings: ContainerSettings,
        address: IpAddr,
    ) -> Result<(), Failure> {
        settings.is_scheduled = true;
        let container = self.table.add(now, settings)?;
        container.state = State::Starting;
        container.address = Some(address);
        Ok(())
    }

    /// Returns the number of container slots and the bytes of memory left for the scheduler after manually started
    /// containers.
    pub fn schedulable_capacity(&self, is_compiled: bool) -> (usize, usize) {
        let manual = self
            .table
            .listed()
            .filter(|it| !it.settings.is_scheduled)
            .count();
        let alike = self
            .table
            .all
            .iter()
            .filter(|it| it.uses_engine(is_compiled));
        let scheduled = alike
            .filter(|it| it.settings.is_scheduled)
            .map(|it| it.reserved_bytes);
        (
            CONTAINERS_MAX.saturating_sub(manual),
            self.free_bytes(is_compiled) + scheduled.sum::<usize>(),
        )
    }
}

impl ContainerTable {
    pub fn find_scheduled(&self, name: &str) -> Option<&Container> {
        self.get(name).filter(|it| it.settings.is_scheduled)
    }

    /// Ends a Linux container without a grace period. Other programs never have one.
    pub fn kill(&mut self, now: Instant, name: &str) {
        if let Ok(container) = self.find(name)
            && container.is_linux()
            && container.is_serving()
        {
            container.on_program_ended(now, State::Stopped, format_args!("killed"));
        }
    }

    /// Stops the container, and removes it once it has ended. Returns whether it was removed.
    pub fn maybe_stop_and_remove(&mut self, now: Instant, name: &str) -> bool {
        // Ignore the error, because the container may be stopping already.
        if let Ok(container) = self.find(name) {
            let _ = container.stop(now);
        }
        if !self.has_ended(name) {
            return false;
        }
        self.remove(name).is_ok()
    }
}
