//! The cluster scheduler's interface to this node's containers and images.
//!
//! Invariant: scheduled containers are not persisted, because after a reboot they may already run elsewhere.

use super::container::{Container, State};
use super::images::{Image, ImageName, Images};
use super::settings::ContainerSettings;
use super::{CONTAINERS_MAX, ContainerTable, Containers};
use alloc::collections::BTreeSet;
use core::net::IpAddr;
use rayos_base::digest::{Digest, Hex};
use rayos_base::failure::Failure;
use rayos_base::time::Instant;

/// The name prefix of the scheduler's own images. Such an image keeps a program on disk even if its other names are
/// removed.
const PIN_PREFIX: &str = "scheduled:";

impl Containers {
    pub fn add_scheduled(
        &mut self,
        now: Instant,
        mut settings: ContainerSettings,
        address: IpAddr,
    ) -> Result<(), Failure> {
        settings.is_scheduled = true;
        let name = settings.name.clone();
        self.add(now, settings, None)?;
        let container = self.table.find(&name)?;
        (container.state, container.address) = (State::Starting, Some(address));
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

    /// Stops the container, and removes it once it has ended. Returns whether it was removed.
    pub fn maybe_unschedule(&mut self, now: Instant, name: &str) -> bool {
        // Ignore the error, because the container may be stopping already.
        let _ = self.find(name).and_then(|it| it.stop(now));
        self.has_ended(name) && self.remove(name).is_ok()
    }
}

impl Images {
    pub(super) fn prunable(&self, table: &ContainerTable) -> impl Iterator<Item = &ImageName> {
        let is_pinned = |digest| {
            self.iter()
                .any(|it| it.digest == digest && it.name.starts_with(PIN_PREFIX))
        };
        let is_free =
            move |it: &&Image| !is_pinned(it.digest) && table.users(it.digest).next().is_none();
        self.iter().filter(is_free).map(|it| &it.name)
    }

    /// Pins a program if this node has it. Returns `true` if the node has the program.
    pub(crate) fn maybe_pin(&mut self, digest: &Digest) -> bool {
        let named = self.iter().filter(|it| it.digest == *digest);
        let known = named
            .map(|it| (it.name.starts_with(PIN_PREFIX), it.size))
            .max();
        if let Some((false, size)) = known {
            // Pinning fails if the table is full, but the program is then still kept under its existing name.
            let _ = self.pin(*digest, size);
        }
        known.is_some()
    }

    /// Pins a program. Its file must already be on the disk.
    pub(crate) fn pin(&mut self, digest: Digest, size: u64) -> Result<(), &'static str> {
        let name = ImageName::format(format_args!("{PIN_PREFIX}{}", Hex(&digest[..8])));
        self.set(Image { name, digest, size }).map(drop)
    }

    /// Unpins one program that is no longer needed or in use. Returns the program's digest if its file can now be
    /// removed.
    pub(crate) fn unpin_unused(
        &mut self,
        needed: &BTreeSet<Digest>,
        table: &ContainerTable,
    ) -> Option<Digest> {
        let is_unused = |it: &&Image| {
            it.name.starts_with(PIN_PREFIX)
                && !needed.contains(&it.digest)
                && table.users(it.digest).next().is_none()
        };
        let Image { name, digest, .. } = self.iter().find(is_unused)?.clone();
        self.remove(&name);
        (!self.contains(&digest)).then_some(digest)
    }
}
