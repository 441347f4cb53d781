//! Virtual machines behind a port of the node, as behind a switch.
//!
//! Limits: `STATIONS_MAX`, and `STATION_FRAMES_MAX` frames that wait for each; more are dropped and counted.

use super::network::Network;
use super::ports::Ports;
use crate::handlers::DeviceHandlers;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use rayos_base::limits::NETWORK_PORTS_MAX;
use rayos_base::metric::Usage;
use rayos_base::network_port::{Checksums, Frame, NetworkPort, Offload};
use rayos_base::time::Instant;
use rayos_socket::carrier::Carrier;
use smoltcp::wire::{EthernetAddress, EthernetFrame};

limits! {
    /// Virtual machines with a network card.
    STATIONS_MAX = 64;
    /// Frames that wait for a virtual machine: what arrives while others have its core.
    STATION_FRAMES_MAX = 256;
}

/// Of the frames that wait for a station; a joined segment has up to 64 KiB.
pub const STATION_BYTES_MAX: usize = 1 << 20;

/// A frame for a station. What the node's own card would have completed is still to be done.
pub struct Delivery {
    pub bytes: Vec<u8>,
    pub offload: Offload,
}

struct Station {
    port: usize,
    hardware: EthernetAddress,
    inbox: VecDeque<Delivery>,
    inbox_bytes: usize,
}

impl Station {
    fn keep(&mut self, bytes: &[u8], offload: Offload) -> Option<()> {
        (self.inbox.len() < STATION_FRAMES_MAX && self.inbox_bytes <= STATION_BYTES_MAX).then(
            || {
                self.inbox_bytes += bytes.len();
                let bytes = bytes.to_vec();
                self.inbox.push_back(Delivery { bytes, offload });
            },
        )
    }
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
            self.dropped += u64::from(station.keep(bytes, offload).is_none());
        }
        is_for_one
    }

    /// Gives a frame to one station; `None` if it has no room.
    pub(super) fn deliver_to(&mut self, hardware: [u8; 6], frame: &Frame) -> Option<()> {
        let station = self.all.iter_mut().find(|it| it.hardware.0 == hardware)?;
        let kept = station.keep(frame.bytes(), frame.pending);
        self.dropped += u64::from(kept.is_none());
        kept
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
            inbox_bytes: 0,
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
        let delivery = station.inbox.pop_front()?;
        station.inbox_bytes -= delivery.bytes.len();
        Some(delivery)
    }

    /// The longest TCP segment that a station may leave to its port to cut; 0 if the port cuts none.
    pub fn station_segments_bytes_max(&self, hardware: [u8; 6]) -> usize {
        let mut stations = self.stack.stations.all.iter();
        let station = stations.find(|it| it.hardware.0 == hardware);
        // A virtual network cuts them where it has to.
        if station.is_some_and(|it| it.port >= NETWORK_PORTS_MAX) {
            return u16::MAX.into();
        }
        let facts = station.and_then(|it| *self.known_ports.get(it.port)?);
        facts.map_or(0, |it| it.segments_bytes_max)
    }

    pub fn has_for_station(&self, hardware: [u8; 6]) -> bool {
        let mut stations = self.stack.stations.all.iter();
        stations.any(|it| it.hardware.0 == hardware && !it.inbox.is_empty())
    }

    /// Sends a frame of a station to whom it is for: the node itself, other stations, the outside. A station speaks only
    /// for itself. Says false if the port has no room now.
    pub fn send_from_station(
        &mut self,
        now: Instant,
        (ports, handlers): (&mut dyn Ports, &mut DeviceHandlers),
        bytes: &[u8],
        offload: Offload,
    ) -> bool {
        let Ok(frame) = EthernetFrame::new_checked(bytes) else {
            return true;
        };
        let (to, from) = (frame.dst_addr(), frame.src_addr());
        let mut stations = self.stack.stations.all.iter();
        let Some(port) = stations.find(|it| it.hardware == from).map(|it| it.port) else {
            return true;
        };
        if port >= NETWORK_PORTS_MAX {
            return self.switch_from_workload(now, (ports, handlers), port, (bytes, offload));
        }
        if self.stack.stations.deliver(port, bytes, offload) {
            return true;
        }
        let interfaces = &self.stack.interfaces;
        let is_ours = interfaces.iter().any(|(_, known)| known.hardware == to);
        if !is_ours && let Some(port) = ports.port(port) {
            match copy(port, bytes) {
                Some(frame) => port.transmit(frame, offload),
                None => return to.is_multicast(),
            }
        }
        let frame = match is_ours || to.is_multicast() {
            true => ports.port(port).and_then(|port| copy(port, bytes)),
            false => None,
        };
        if let Some(mut frame) = frame {
            if offload != Offload::Nothing {
                frame.checksums = Checksums::Trusted;
            }
            self.inlet(now, ports, handlers)
                .on_carrier(port, Carrier::of_port(port, frame));
        }
        true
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
