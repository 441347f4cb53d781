//! Keeps the DHCP lease of the uplink on disk across boots.

use super::network::{Network, SavedLease};
use crate::subsystem::{KernelContext, SavedSettings};
use rayos_base::time::{Duration, Instant};
use rayos_dhcp::{DhcpInput, Lease};
use rayos_ip::interface::AddressSource;

const LEASE_LIST: &str = "dhcp lease";

impl Network {
    /// Reads the lease from the disk. `step_saved_lease` puts it to use.
    pub(super) fn restore_lease(&mut self, saved: &SavedSettings) {
        if self.links.config.address == AddressSource::Dhcp {
            self.saved_lease = saved.list::<SavedLease>(LEASE_LIST).pop();
            self.is_lease_restorable = self.saved_lease.is_some();
        }

        let saved = self.saved_lease.as_ref();
        if let Some(mac) = saved.and_then(|it| Lease::owner_of_saved(&it.bytes)) {
            self.stack.set_home_nic(mac);
        }

        // A lease may have come before the disk.
        self.stack.is_lease_unsaved = true;
    }

    pub(super) fn save_lease(&self, saved: &mut SavedSettings) {
        saved.put_list(LEASE_LIST, self.saved_lease.iter());
    }

    /// Saves the lease again. Its age after the next boot is measured with the corrected real-time clock.
    pub(crate) const fn on_clock_stepped(&mut self) {
        self.stack.is_lease_unsaved = true;
    }

    /// Offers the lease from the disk to the DHCP clients until the uplink has a lease, and then follows that one.
    pub(super) fn step_saved_lease(&mut self, cx: &mut KernelContext) {
        if !self.stack.is_lease_unsaved {
            return;
        }
        if self.is_lease_restorable {
            self.offer_saved_lease(cx);
        }
        self.stack.is_lease_unsaved = false;

        // The card of the lease on the disk may yet appear, or become the uplink.
        let current = self.lease_to_save(cx);
        if current.is_none() && (self.is_lease_restorable || self.saved_lease.is_none()) {
            return;
        }
        self.is_lease_restorable = false;
        self.saved_lease = current;
        cx.is_unsaved = true;
    }

    /// Only the client of the card that obtained the lease accepts it.
    fn offer_saved_lease(&mut self, cx: &mut KernelContext) {
        let Some(lease) = &self.saved_lease else {
            return;
        };
        let now = cx.now();
        // If the clock has gone back, the lease counts as new.
        let age = unix_secs_at(now, cx).saturating_sub(lease.obtained_unix_secs);
        let input = DhcpInput::Restore {
            saved: &lease.bytes,
            age: Duration::from_secs(age),
        };

        let mut rx = self
            .stack
            .rx(&mut self.tcp, now, &mut cx.machine, &mut *cx.handlers);
        for index in 0..rx.tx.stack.interfaces.len() {
            if rx.tx.stack.interfaces[index].is_primary {
                rx.step_dhcp(index, input);
            }
        }
    }

    fn lease_to_save(&self, cx: &KernelContext) -> Option<SavedLease> {
        let client = self.stack.dhcp.view(self.stack.uplink_interface()?)?;
        let lease = client.lease?;
        Some(SavedLease {
            bytes: lease.to_saved(client.identity.hardware_address)?,
            obtained_unix_secs: unix_secs_at(lease.times.obtained, cx),
        })
    }
}

/// Zero while the clock is not set.
fn unix_secs_at(moment: Instant, cx: &KernelContext) -> u64 {
    cx.clock.at(moment).map_or(0, |it| it.as_secs())
}
