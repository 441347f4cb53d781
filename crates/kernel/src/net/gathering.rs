//! TCP data that a card reads from the connection's buffer, without a copy.
//!
//! Invariant: TCP gives a piece to no other connection until the card has read it, whatever
//! the peer acknowledges.

use super::outlet::{Hop, Leg, Outlet, write_ethernet};
use super::ports::Ports;
use crate::handlers::Operation;
use crate::net::counters::DropReason;
use alloc::vec::Vec;
use rayos_base::limits::NETWORK_PORTS_MAX;
use rayos_base::network_port::Frame;
use rayos_tcp::Tcp;
use rayos_tcp::segment::{Departure, SendError};
use smoltcp::wire::{EthernetAddress, EthernetProtocol};

#[derive(Default)]
pub struct Gathering {
    /// Addresses of pieces that were handed to a card, and that TCP has not heard of yet.
    handed: Vec<usize>,
    /// Pieces that each card has.
    reading: [usize; NETWORK_PORTS_MAX],
    pub bytes: u64,
}

impl Gathering {
    /// Tells TCP which pieces the cards have got, and which they are done with.
    pub fn settle(&mut self, ports: &mut dyn Ports, tcp: &mut Tcp) {
        while let Some(address) = self.handed.pop() {
            tcp.pin(address);
        }
        for (index, reading) in self.reading.iter_mut().enumerate() {
            if *reading > 0
                && let Some(port) = ports.port(index)
            {
                while let Some(address) = port.take_gathered() {
                    *reading -= 1;
                    tcp.unpin(address);
                }
            }
        }
    }
}

impl Outlet<'_> {
    /// The next hop, if nothing between here and the card needs the payload in the frame.
    pub(super) fn gathering_hop(
        &mut self,
        leg: &Leg,
        payload: &[&[u8]],
    ) -> Option<EthernetAddress> {
        let port = self.stack.interfaces.get(leg.interface)?.port()?;
        let Hop::Neighbour(next) = leg.hop else {
            return None;
        };
        let is_shared =
            self.stack.junction.takes(port, port) || self.stack.stations.are_behind(port);
        if is_shared || !self.ports.port(port)?.can_gather(payload) {
            return None;
        }
        self.stack.neighbours.known(self.now, leg.interface, next)
    }

    /// As `hand_over`, for a frame that holds only the headers.
    pub(super) fn hand_over_gathered(
        &mut self,
        (leg, to): (&Leg, EthernetAddress),
        (port, mut headers): (usize, Frame),
        departure: &Departure<'_>,
    ) -> Result<(), SendError> {
        let tail = departure.payload;
        let tail_bytes: usize = tail.iter().map(|it| it.len()).sum();
        let bytes = headers.len() + tail_bytes;
        let operation = Operation::NetworkSend { bytes };
        let admitted = self
            .handlers
            .admit_frame(self.now, leg.tenant, operation, || {
                Some(departure.remote.port)
            });
        let known = self.stack.interfaces.get_mut(leg.interface);
        let (Ok(_), Some(known), Some(card)) = (admitted, known, self.ports.port(port)) else {
            self.recycle_frame(port, headers);
            return Err(self.refuse(leg.interface, DropReason::Quota, SendError::Busy));
        };
        let kind = match leg.destination.is_ipv4() {
            true => EthernetProtocol::Ipv4,
            false => EthernetProtocol::Ipv6,
        };
        write_ethernet(headers.bytes_mut(), known.hardware, to, kind);
        known.counters.sent_frames += 1;
        known.counters.sent_bytes += bytes as u64;
        match card.transmit_gathered(headers, tail) {
            Ok(()) => {
                let gathering = &mut self.stack.gathering;
                gathering
                    .handed
                    .extend(tail.iter().map(|it| it.as_ptr().addr()));
                gathering.reading[port] += tail.len();
                gathering.bytes += tail_bytes as u64;
            }
            // The card has counted the loss.
            Err(headers) => card.recycle(headers),
        }
        Ok(())
    }
}
