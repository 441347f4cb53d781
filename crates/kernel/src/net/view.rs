//! Read-only access to the network's state, and its metrics.

use super::counters::InterfaceCounters;
use super::interface::{Interface, LOOPBACK};
use super::network::Network;
use super::routes::RouteEntry;
use super::slaac::Slaac;
use super::stack::Stack;
use crate::net::limits::{INTERFACES_MAX, ROUTERS_MAX};
use core::net::IpAddr;
use rayos_base::measurement::{Value, Visit, emit};
use rayos_base::metric::Usage;
use rayos_base::tenant::Tenant;
use rayos_socket::address::is_link_local;

impl Stack {
    pub fn interfaces(&self) -> impl Iterator<Item = (usize, &Interface)> {
        self.interfaces.iter()
    }

    pub fn name_of(&self, interface: usize) -> &str {
        let interface = self.interfaces.get(interface);
        interface.map_or("", |interface| interface.name.as_str())
    }

    /// The first non-loopback address, preferring IPv4.
    pub fn first_address(&self) -> Option<(IpAddr, u8)> {
        let external = || self.interfaces().filter(|(index, _)| *index != LOOPBACK);
        let ipv4 = external().find_map(|(_, interface)| interface.ipv4.first());
        let ipv4 = ipv4.map(|own| (own.address, own.length));
        ipv4.or_else(|| {
            let mut all = external().flat_map(|(_, interface)| interface.slaac.addresses());
            all.next()
                .map(|own| (IpAddr::V6(own.address), own.prefix_length))
        })
    }

    pub fn routes(&self) -> impl Iterator<Item = &RouteEntry> {
        self.routes.iter()
    }

    /// The counters summed over all interfaces except the loopback.
    pub fn external_totals(&self) -> InterfaceCounters {
        let mut sum = InterfaceCounters::default();
        for (index, interface) in self.interfaces() {
            if index != LOOPBACK {
                let counters = &interface.counters;
                sum.received_frames += counters.received_frames;
                sum.received_bytes += counters.received_bytes;
                sum.sent_frames += counters.sent_frames;
                sum.sent_bytes += counters.sent_bytes;
            }
        }
        sum
    }

    /// Whether address configuration for reaching `target` is complete, or waiting will not help. `None` means a name
    /// that is still to be resolved, and is treated as IPv4.
    pub fn is_ready_for(&self, target: Option<IpAddr>) -> bool {
        let external = || {
            let interfaces = self.interfaces.iter();
            interfaces.filter(|(_, iface)| {
                iface.is_up && iface.port().is_some() && iface.tenant == Tenant::KERNEL
            })
        };
        match target {
            Some(target) if target.is_loopback() => true,
            Some(IpAddr::V6(target)) => {
                let wants_link_local = is_link_local(target);
                let mut addresses = external().flat_map(|(_, iface)| iface.slaac.addresses());
                addresses
                    .any(|own| own.is_usable() && is_link_local(own.address) == wants_link_local)
                    || !external().any(|(_, iface)| iface.slaac.is_configuring())
            }
            _ => {
                external().any(|(_, iface)| !iface.ipv4.is_empty())
                    || !external().any(|(index, _)| self.dhcp.is_active(index))
            }
        }
    }
}

impl Network {
    pub const fn view(&self) -> &Stack {
        &self.stack
    }

    pub fn visit_measurements(&self, visit: &mut Visit<'_>) {
        for (_, interface) in self.stack.interfaces.iter() {
            let (labels, counters) = (&[("interface", &*interface.name)], &interface.counters);
            counters.visit(labels, visit);
            let dropped = counters.received_drops.total() + counters.sent_drops.total();
            let overflows = counters.received_drops.overflows() + counters.sent_drops.overflows();
            let measured = [
                (
                    "interface_dropped",
                    "Frames and packets that an interface has dropped.",
                    Value::Counter(dropped),
                ),
                (
                    "interface_dropped_for_room",
                    "Those of them that found a queue or a table full.",
                    Value::Counter(overflows),
                ),
            ];
            emit(labels, visit, &measured);
        }
        for (name, counters) in self.stack.protocols.rows() {
            counters.visit(&[("protocol", name)], visit);
        }
        self.tcp.view().counters.visit(&[], visit);
        self.stack.firewall.visit_measurements(visit);
        self.services.visit(&mut |view| {
            view.counters
                .visit(&[("service", view.service.name())], visit);
        });
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        let stack = &self.stack;
        let interfaces = &stack.interfaces;
        visit(&usage!(INTERFACES_MAX, used: interfaces.len(), refused: interfaces.refused()));
        let slaac = || interfaces.iter().map(|(_, iface)| &iface.slaac);
        let routers = slaac().map(|slaac| slaac.routers().count()).max();
        let refused = slaac().map(Slaac::refused).sum::<u64>();
        visit(&usage!(ROUTERS_MAX, used: routers.unwrap_or(0), refused: refused));
        visit(&stack.routes.usage());
        stack.neighbours.visit_usages(visit);
        visit(&stack.path_mtus.usage());
        visit(&stack.reassembly.usage());
        stack.udp.visit_usages(visit);
        visit(&stack.pings.usage());
        visit(&stack.pools.short.usage("LOOPBACK_FRAMES_MAX"));
        stack.firewall.visit_usages(visit);
        stack.vm_nics.visit_usages(visit);
        self.stack.dhcp.visit_usages(visit);
        visit(&self.services.usage());
        let tcp = self.tcp.view();
        for usage in [
            tcp.connections,
            tcp.half_open,
            tcp.time_wait,
            tcp.listeners,
            tcp.chunks,
        ] {
            visit(&usage);
        }
    }
}
