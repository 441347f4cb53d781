//! Virtual machines behind a port of the node, as behind a switch.
//!
//! Limits: `STATIONS_MAX`, and `STATION_FRAMES_MAX` frames that wait for each; more are dropped and counted.

use super::network::Network;
use super::ports::Ports;
use crate::base::metric::Usage;
use crate::base::network_port::{Frame, NetworkPort, Offload};
use crate::base::time::Instant;
use crate::drivers::handlers::DeviceHandlers;
use crate::limits::NETWORK_PORTS_MAX;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use smoltcp::wire::{EthernetAddress, EthernetFrame};

limits! {
    /// Virtual machines with a network card.
    STATIONS_MAX = 64;
    /// Frames that wait for a virtual machine: what arrives while others have its core.
    STATION_FRAMES_MAX = 256;
}

/// A frame for a station. What the node's own card would have completed is still to be done.
pub struct Delivery {
    pub bytes: Vec<u8>,
    pub offload: Offload,
}

struct Station {
    port: usize,
    hardware: EthernetAddress,
    inbox: VecDeque<Delivery>,
}

#[derive(Default)]
pub struct Stations {
    all: Vec<Station>,
    refused: u64,
    dropped: u64,
}

impl Stations {
    /// Gives a frame to those that it is for; says whether it is for one of them alone.
    pub fn deliver(&mut self, port: usize, bytes: &[u8], offload: Offload) -> bool {
        let Ok(frame) = EthernetFrame::new_checked(bytes) else {
            return false;
        };
        let (to, from) = (frame.dst_addr(), frame.src_addr());
        let is_group = to.is_multicast();
        let mut is_for_one = false;
        for station in self.all.iter_mut().filter(|it| it.port == port) {
            if station.hardware == from || !is_group && station.hardware != to {
                continue;
            }
            is_for_one |= !is_group;
            if station.inbox.len() == STATION_FRAMES_MAX {
                self.dropped += 1;
                continue;
            }
            let bytes = bytes.to_vec();
            station.inbox.push_back(Delivery { bytes, offload });
        }
        is_for_one
    }

    /// Gives a frame to one station; `None` if it has no room.
    pub(super) fn deliver_to(&mut self, hardware: [u8; 6], frame: &Frame) -> Option<()> {
        let station = self.all.iter_mut().find(|it| it.hardware.0 == hardware)?;
        if station.inbox.len() == STATION_FRAMES_MAX {
            self.dropped += 1;
            return None;
        }
        let (bytes, offload) = (frame.bytes().to_vec(), frame.pending);
        station.inbox.push_back(Delivery { bytes, offload });
        Some(())
    }

    pub(super) fn are_behind(&self, port: usize) -> bool {
        self.all.iter().any(|it| it.port == port)
    }

    pub const fn are_none(&self) -> bool {
        self.all.is_empty()
    }

    pub fn visit_usages(&self, visit: &mut dyn FnMut(&Usage)) {
        visit(&usage!(STATIONS_MAX, used: self.all.len(), refused: self.refused));
        let longest = self.all.iter().map(|it| it.inbox.len()).max();
        visit(&usage!(
            STATION_FRAMES_MAX, used: longest.unwrap_or(0), refused: self.dropped
        ));
    }
}

impl Network {
    /// Connects a station to the port of that name.
    pub fn attach_station(&mut self, port: &str, hardware: [u8; 6]) -> Result<(), &'static str> {
        let named = |index: &usize| self.known_ports[*index].is_some_and(|it| it.name == port);
        let port = (0..NETWORK_PORTS_MAX).find(named);
        let port = port.ok_or("no network port has that name; see net interfaces")?;
        self.add_station(port, hardware)
    }

    pub(super) fn add_station(
        &mut self,
        port: usize,
        hardware: [u8; 6],
    ) -> Result<(), &'static str> {
        let stations = &mut self.stack.stations;
        if stations.all.len() == STATIONS_MAX {
            stations.refused += 1;
            return Err("too many virtual machines have a network card; see limits");
        }
        stations.all.push(Station {
            port,
            hardware: EthernetAddress(hardware),
            inbox: VecDeque::new(),
        });
        Ok(())
    }

    pub fn detach_station(&mut self, hardware: [u8; 6]) {
        self.detach_workload(hardware);
        let stations = &mut self.stack.stations.all;
        stations.retain(|it| it.hardware.0 != hardware);
    }

    /// The oldest frame that waits for a station.
    pub fn take_for_station(&mut self, hardware: [u8; 6]) -> Option<Delivery> {
        let mut stations = self.stack.stations.all.iter_mut();
        let station = stations.find(|it| it.hardware.0 == hardware)?;
        station.inbox.pop_front()
    }

    pub fn has_for_station(&self, hardware: [u8; 6]) -> bool {
        let mut stations = self.stack.stations.all.iter();
        stations.any(|it| it.hardware.0 == hardware && !it.inbox.is_empty())
    }

    /// Sends a frame of a station to whom it is for: the node itself, other stations, the outside. A station speaks only
    /// for itself.
    pub fn send_from_station(
        &mut self,
        now: Instant,
        (ports, handlers): (&mut dyn Ports, &mut DeviceHandlers),
        bytes: &[u8],
    ) {
        let Ok(frame) = EthernetFrame::new_checked(bytes) else {
            return;
        };
        let (to, from) = (frame.dst_addr(), frame.src_addr());
        let mut stations = self.stack.stations.all.iter();
        let Some(port) = stations.find(|it| it.hardware == from).map(|it| it.port) else {
            return;
        };
        if port >= NETWORK_PORTS_MAX {
            return self.switch_from_workload(
                now,
                (ports, handlers),
                port,
                (bytes, Offload::Nothing),
            );
        }
        if self.stack.stations.deliver(port, bytes, Offload::Nothing) {
            return;
        }
        let interfaces = &self.stack.interfaces;
        let is_ours = interfaces.iter().any(|(_, known)| known.hardware == to);
        if !is_ours
            && let Some(port) = ports.port(port)
            && let Some(frame) = copy(port, bytes)
        {
            port.transmit(frame, Offload::Nothing);
        }
        let frame = match is_ours || to.is_multicast() {
            true => ports.port(port).and_then(|port| copy(port, bytes)),
            false => None,
        };
        if let Some(frame) = frame {
            self.inlet(now, ports, handlers).on_frame(port, frame);
        }
    }
}

/// The same bytes in a frame of the port; none while it has no memory left.
fn copy(port: &mut dyn NetworkPort, bytes: &[u8]) -> Option<Frame> {
    let mut frame = port.take_frame(bytes.len())?;
    frame.truncate(bytes.len());
    if frame.len() < bytes.len() {
        port.recycle(frame);
        return None;
    }
    frame.bytes_mut().copy_from_slice(bytes);
    Some(frame)
}
