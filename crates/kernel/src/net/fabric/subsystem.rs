//! The fabric's saved leases, and its API for other subsystems.

use crate::net::netio::Netio;
use crate::net::network::Network;
use crate::subsystem::SavedSettings;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::time::Instant;
use rayos_base::wall_clock::WallClock;
use rayos_fabric::headers::Mac;
use rayos_fabric::setup::NO_NETWORK;
use rayos_fabric::switch::{NetworkState, PortKind};
use rayos_ip::nics::NIC_COUNT;

/// The saved list of each network's DHCP leases. Host names are omitted, because clients send them when they renew.
const LEASES_LIST: &str = "leases";

impl Netio {
    pub(in crate::net) fn save_leases(&self, saved: &mut SavedSettings) {
        let pools = self.fabric.networks().filter_map(|(_, switch)| {
            let leases = switch.gateway.as_ref()?.leases.as_ref()?.entries.iter();
            // Skip container leases: a container gets an address when it starts, and some containers never restart.
            let bound = leases.filter(|(_, it)| it.is_bound && !it.mac.is_multicast());
            Some((
                &switch.name,
                Vec::from_iter(bound.map(|(address, it)| (address, it.mac.bytes()))),
            ))
        });
        saved.put_list(LEASES_LIST, pools);
    }

    pub(in crate::net) fn restore_leases(&mut self, now: Instant, saved: &SavedSettings) {
        for (name, leases) in saved.list::<(String, Vec<_>)>(LEASES_LIST) {
            let switch = self.fabric.switches.iter_mut().find(|it| it.name == name);
            let pool = switch.and_then(|it| it.gateway.as_mut()?.leases.as_mut());
            // A pool that has leases is newer than the disk.
            if let Some(pool) = pool.filter(|it| it.entries.is_empty()) {
                for (address, mac) in leases {
                    pool.restore(now, address, Mac::from_bytes(mac));
                }
            }
        }
    }
}

/// The name for whichever NIC is the uplink.
const UPLINK: &str = "uplink";

impl Network {
    /// Connects a workload to the virtual network or NIC named `to`, or to the `UPLINK`.
    pub fn attach_workload(
        &mut self,
        name: &str,
        to: &str,
        mac: [u8; 6],
    ) -> Result<(), &'static str> {
        let network = self.fabric().and_then(|fabric| match fabric.find(to) {
            Ok(network) => Some(network),
            Err(_) if to == UPLINK => fabric.ports[self.stack.uplink_port()?].network,
            Err(_) => fabric.ports[fabric.nic(to)?].network,
        });
        let (Some(network), Some(netio)) = (network, &mut self.netio) else {
            if to == UPLINK {
                let port = self
                    .stack
                    .uplink_port()
                    .ok_or("this node has no uplink; see net interfaces")?;
                return self.stack.vm_nics.attach_to_uplink(port, mac);
            }
            return self.stack.vm_nics.attach(&self.links, to, mac);
        };

        let fabric = &mut netio.fabric;
        if fabric.switches[network].admin_state == NetworkState::Deactivating {
            return Err("that network is being deleted");
        }

        let index = match fabric.port_named(network, name) {
            Some(index) => {
                let port = &fabric.ports[index];
                let is_vacant = port.kind == PortKind::Workload && !port.is_up;
                if !is_vacant {
                    return Err("the network already has a port with that name; see network ports");
                }
                index
            }
            None => fabric.add_port(network, PortKind::Workload, name)?,
        };

        let port = &mut fabric.ports[index];
        port.mac = Some(Mac::from_bytes(mac));
        port.is_up = true;
        fabric.is_changed = true;

        let added = self.stack.vm_nics.add(NIC_COUNT + network, mac);
        if added.is_err() {
            fabric.detach_workload(mac);
        }
        added
    }

    /// The frames at the mirror port of a network, as a pcap file.
    pub fn mirror_pcap(&self, name: &str, clock: &WallClock) -> Result<Vec<u8>, &'static str> {
        let fabric = self.fabric().ok_or(NO_NETWORK)?;
        let mirror = fabric.switches[fabric.find(name)?].mirror.as_ref();
        Ok(mirror
            .ok_or("its mirror port is off; use network mirror NAME on")?
            .pcap(clock))
    }
}
