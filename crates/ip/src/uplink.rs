//! Chooses the uplink: the NIC that has the node's address.
//!
//! A link proves little, because the card may pass no frames, or lead to a network of virtual machines. So each
//! *candidate* for the role runs a DHCP client, whose lease is not used yet. A candidate replaces the uplink once it
//! has had the best `Rank` for `TAKEOVER_DELAY`.
//!
//! The *home* NIC is the first that had the node's address. No other NIC replaces an uplink that works, because a
//! spare router or a virtual machine on another port would then draw the node away from its cluster.
//!
//! Invariant: only the uplink has the configured address or a lease of the kernel in use.

use super::interface::{AddressSource, CLUSTER_NIC, Interface, NicLinks};
use super::routes::RouteSource;
use super::rx::Rx;
use super::stack::Stack;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::net::Ipv4Addr;
use rayos_base::tenant::Tenant;
use rayos_base::time::{Duration, Instant};
use rayos_dhcp::DhcpInput;
use rayos_socket::address::Prefix;

/// Two ports on one switch get their links and leases within this time of each other.
const TAKEOVER_DELAY: Duration = Duration::from_secs(5);
/// The delay for a NIC in another subnet than the uplink's lease. The uplink's switch may still be booting.
const OTHER_SUBNET_DELAY: Duration = Duration::from_secs(300);

/// The NICs that may be the uplink.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UplinkChoice {
    /// Any but that of the cluster network.
    Auto,
    Port(usize),
    Mac([u8; 6]),
}

#[derive(Default)]
pub(crate) struct Uplink {
    interface: Option<usize>,
    /// The MAC address of the home NIC.
    home: Option<[u8; 6]>,
    /// The candidate that outranks the uplink, and when it takes over.
    successor: Option<(usize, Instant)>,
    /// When the ranks must next be compared.
    pub check_at: Option<Instant>,
    is_change_unlogged: bool,
}

/// How well a NIC suits as the uplink. An earlier field outweighs all later ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Whether the NIC has a lease that has not expired, or needs none.
    has_address: bool,
    is_up: bool,
    /// This and the lower port count only with an address, because the NIC may be dead otherwise. For the home NIC, an
    /// expired lease is enough: while no server answers on any port, the node needs that address.
    is_home: bool,
    port: Option<Reverse<usize>>,
}

impl Stack {
    /// The index of the uplink's interface; `None` if no NIC may be the uplink.
    pub const fn uplink_interface(&self) -> Option<usize> {
        self.uplink.interface
    }

    /// The index of the uplink's NIC.
    pub fn uplink_port(&self) -> Option<usize> {
        self.interfaces[self.uplink.interface?].port()
    }

    /// Whether the interface, which may be a tenant's, sends on the uplink's NIC.
    pub fn is_on_uplink(&self, interface: usize) -> bool {
        let port = self.interfaces[interface].port();
        port.is_some() && port == self.uplink_port()
    }

    /// Makes the NIC that had the node's lease before this boot its home.
    pub const fn set_home_nic(&mut self, mac: [u8; 6]) {
        self.uplink.home = Some(mac);
        self.uplink.check_at = Some(Instant::ZERO);
    }

    fn is_home(&self, interface: usize) -> bool {
        self.uplink.home == Some(self.interfaces[interface].mac.0)
    }

    fn leased_subnet(&self, interface: usize) -> Option<Prefix> {
        let lease = self.dhcp.view(interface)?.lease?;
        Some(Prefix::new(lease.address.into(), lease.prefix).network())
    }

    /// How long a candidate must outrank the uplink.
    fn takeover_delay(&self, uplink: usize, candidate: usize) -> Duration {
        let subnet = self.leased_subnet(uplink);
        let is_elsewhere = subnet.is_some() && subnet != self.leased_subnet(candidate);
        if is_elsewhere && !self.is_home(candidate) {
            OTHER_SUBNET_DELAY
        } else {
            TAKEOVER_DELAY
        }
    }

    /// Returns the uplink's name once after each change.
    #[inline]
    pub fn take_unlogged_uplink(&mut self) -> Option<&str> {
        if !core::mem::take(&mut self.uplink.is_change_unlogged) {
            return None;
        }
        Some(self.interface_name(self.uplink.interface?))
    }

    /// Whether the interface's DHCP client, if it has one, only competes for the uplink.
    pub(crate) fn is_standby(&self, interface: usize) -> bool {
        self.interfaces[interface].is_primary && self.uplink.interface != Some(interface)
    }
}

impl NicLinks {
    pub(super) fn may_be_uplink(&self, iface: &Interface) -> bool {
        let Some(port) = iface.port().filter(|_| iface.is_primary) else {
            return false;
        };
        match self.config.uplink {
            UplinkChoice::Auto => port != CLUSTER_NIC || self.config.lan.is_none(),
            UplinkChoice::Port(chosen) => port == chosen,
            UplinkChoice::Mac(chosen) => iface.mac.0 == chosen,
        }
    }

    /// Lets the candidates compete, and replaces the uplink if that is due. Returns whether it did.
    #[inline(never)]
    pub(super) fn maybe_replace_uplink(&self, rx: &mut Rx<'_>) -> bool {
        let now = rx.tx.now;
        rx.tx.stack.uplink.check_at = None;
        let Some(uplink) = rx.tx.stack.uplink.interface else {
            return false;
        };

        let rank = self.rank(rx.tx.stack, uplink);
        if rank.has_address && rank.is_up {
            let mac = rx.tx.stack.interfaces[uplink].mac.0;
            rx.tx.stack.uplink.home.get_or_insert(mac);
        }

        let mut best = uplink;
        for index in 0..rx.tx.stack.interfaces.len() {
            if index == uplink || self.is_candidate(rx.tx.stack, index, uplink) {
                self.ensure_dhcp_client(rx, index);
                if self.rank(rx.tx.stack, index) > self.rank(rx.tx.stack, best) {
                    best = index;
                }
            } else if rx.tx.stack.is_standby(index) {
                rx.remove_dhcp_client(index);
            }
        }
        if best == uplink {
            rx.tx.stack.uplink.successor = None;
            return false;
        }

        let due = match rx.tx.stack.uplink.successor {
            Some((successor, due)) if successor == best => due,
            _ => {
                // A server may just have started, and the uplink's next request may be a minute away.
                if !rank.has_address {
                    rx.step_dhcp(uplink, DhcpInput::Renew);
                }
                now + rx.tx.stack.takeover_delay(uplink, best)
            }
        };
        if now < due {
            rx.tx.stack.uplink.successor = Some((best, due));
            rx.tx.stack.uplink.check_at = Some(due);
            return false;
        }

        self.move_uplink(rx, uplink, best);
        true
    }

    fn rank(&self, stack: &Stack, index: usize) -> Rank {
        let iface = &stack.interfaces[index];
        let client = stack.dhcp.view(index);
        let is_expired = client.is_some_and(|it| it.is_lease_expired);
        let has_lease = client.is_some_and(|it| it.lease.is_some()) && !is_expired;
        let has_address = has_lease || self.config.address != AddressSource::Dhcp;
        Rank {
            has_address,
            is_up: iface.is_up,
            is_home: (has_address || is_expired) && stack.is_home(index),
            port: iface.port().filter(|_| has_address).map(Reverse),
        }
    }

    fn is_candidate(&self, stack: &Stack, index: usize, uplink: usize) -> bool {
        let iface = &stack.interfaces[index];
        let current = &stack.interfaces[uplink];
        if !iface.is_up || !self.may_be_uplink(iface) {
            return false;
        }
        if stack.is_home(index) || !self.rank(stack, uplink).has_address {
            return true;
        }

        // The cable may have moved here only if this link is newer than the loss of the other. An older link leads
        // elsewhere, and must not take the node away while its switch is off.
        !current.is_up && iface.changed_at >= current.changed_at
    }

    fn ensure_dhcp_client(&self, rx: &mut Rx<'_>, index: usize) {
        let stack = &mut *rx.tx.stack;
        if self.config.address != AddressSource::Dhcp || stack.dhcp.has_client(index) {
            return;
        }

        // If tenants have all the clients, the refusal is counted, and the next comparison tries again.
        let mac = stack.interfaces[index].mac.0;
        let _ = self.add_dhcp(stack, index, mac);
        // The lease on the disk may belong to this NIC.
        stack.is_lease_unsaved = true;
        if stack.interfaces[index].is_up {
            rx.step_dhcp(index, DhcpInput::LinkUp);
        }
    }

    fn move_uplink(&self, rx: &mut Rx<'_>, from: usize, to: usize) {
        rx.resign_uplink(from);
        self.become_uplink(rx, to);

        let stack = &mut *rx.tx.stack;
        stack.uplink.is_change_unlogged = true;
        stack.move_floating_addresses(from, to);
        // The cable has moved, so the missing link is no fault.
        if !stack.interfaces[from].is_up {
            stack.interfaces[from].changed_at = None;
        }

        let Some(port) = stack.uplink_port() else {
            return;
        };
        let tenants = stack
            .interfaces()
            .filter(|(_, it)| it.tenant != Tenant::KERNEL && it.port().is_some());
        for (index, tenant) in Vec::from_iter(tenants.map(|(index, it)| (index, it.tenant))) {
            rx.remove_tenant_interface(index);
            // The removal has made room.
            let _ = self.add_tenant_interface(rx, port, tenant);
        }
    }

    /// Gives the role, and with it the address, to an interface. There must be no uplink.
    pub(super) fn become_uplink(&self, rx: &mut Rx<'_>, index: usize) {
        let stack = &mut *rx.tx.stack;
        stack.uplink = Uplink {
            interface: Some(index),
            home: stack.uplink.home,
            check_at: Some(Instant::ZERO),
            ..Uplink::default()
        };
        if let Some(port) = stack.uplink_port() {
            stack.vm_nics.follow_uplink(port);
        }

        let AddressSource::Fixed { address, prefix } = self.config.address else {
            self.ensure_dhcp_client(rx, index);
            return rx.apply_standby_address(index);
        };
        rx.set_ipv4_address(index, address, prefix);
        if let Some(gateway) = self.config.gateway {
            let all = Prefix::new(Ipv4Addr::UNSPECIFIED.into(), 0);
            let routes = &mut rx.tx.stack.routes;
            // If the routing table is full, it counts the refusal.
            let _ = routes.add(index, all, Some(gateway.into()), RouteSource::Static);
        }
        if rx.tx.stack.interfaces[index].is_up {
            rx.tx.send_arp_announcement(index, address);
        }
    }
}

impl Rx<'_> {
    /// Takes the role, the address and its routes from the uplink.
    pub(super) fn resign_uplink(&mut self, index: usize) {
        self.remove_dhcp_client(index);

        let stack = &mut *self.tx.stack;
        stack.uplink.interface = None;
        stack.interfaces[index].ipv4.clear();
        stack
            .routes
            .remove_if(|it| it.interface == index && it.prefix.address.is_ipv4());
        if !stack.cluster.held_on(index).is_empty() {
            stack.release_cluster_addresses();
        }
    }
}
