//! Keeps the DHCP lease of the first network card on disk across boots.

use super::network::{Network, SavedLease};
use crate::subsystem::{KernelContext, SavedSettings};
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_dhcp::{DhcpInput, DhcpInterfaceView};
use rayos_ip::interface::AddressSource;

const LEASE_LIST: &str = "dhcp lease";

impl Network {
    /// Reads the lease from the disk. `step_saved_lease` puts it to use.
    pub(super) fn restore_lease(&mut self, saved: &SavedSettings) {
        if self.links.config.address == AddressSource::Dhcp {
            self.saved_lease = saved.list::<SavedLease>(LEASE_LIST).pop();
            self.is_lease_restorable = self.saved_lease.is_some();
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

    /// Hands the lease from the disk to the DHCP client once the card is there, and then follows the client's lease.
    pub(super) fn step_saved_lease(&mut self, cx: &mut KernelContext) {
        if !self.stack.is_lease_unsaved {
            return;
        }
        let Some(interface) = self.kernel_dhcp_client().map(|it| it.interface) else {
            // Without a card, look again in the next tick if a lease from the disk waits for one.
            self.stack.is_lease_unsaved = self.is_lease_restorable;
            return;
        };

        if core::mem::take(&mut self.is_lease_restorable)
            && let Some(lease) = &self.saved_lease
        {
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
            rx.step_dhcp(interface, input);
        }

        self.stack.is_lease_unsaved = false;
        self.saved_lease = self.lease_to_save(cx);
        cx.is_unsaved = true;
    }

    fn kernel_dhcp_client(&self) -> Option<DhcpInterfaceView<'_>> {
        let mut clients = self.stack.dhcp.views();
        clients.find(|it| it.tenant == Tenant::KERNEL)
    }

    fn lease_to_save(&self, cx: &KernelContext) -> Option<SavedLease> {
        let client = self.kernel_dhcp_client()?.client;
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
