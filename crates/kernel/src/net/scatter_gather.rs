//! Scatter-gather transmit: the NIC reads TCP data from the send buffer.
//!
//! Invariant: TCP does not reuse a chunk for another connection until the NIC has read it, even if the peer has
//! acknowledged it.

use super::nics::Nics;
use super::tx::{Hop, Tx, TxPath, write_ethernet};
use crate::handlers::Operation;
use crate::net::counters::DropReason;
use alloc::vec::Vec;
use rayos_base::network_port::Frame;
use rayos_drivers::limits::NETWORK_PORTS_MAX;
use rayos_tcp::Tcp;
use rayos_tcp::segment::{OutgoingSegment, SendError};
use smoltcp::wire::{EthernetAddress, EthernetProtocol};

#[derive(Default)]
pub struct ScatterGather {
    /// Addresses of chunks that were submitted to a NIC but are not pinned in TCP yet.
    submitted: Vec<usize>,
    /// The number of chunks that each NIC holds.
    in_flight: [usize; NETWORK_PORTS_MAX],
    pub bytes: u64,
}

impl ScatterGather {
    /// Pins newly submitted chunks and unpins completed ones.
    pub fn sync_pins(&mut self, nics: &mut dyn Nics, tcp: &mut Tcp) {
        while let Some(address) = self.submitted.pop() {
            tcp.pin(address);
        }
        for (index, in_flight) in self.in_flight.iter_mut().enumerate() {
            if *in_flight > 0
                && let Some(port) = nics.port(index)
            {
                while let Some(address) = port.take_gathered() {
                    *in_flight -= 1;
                    tcp.unpin(address);
                }
            }
        }
    }
}

impl Tx<'_> {
    /// The next hop's MAC address, if the payload can be sent by scatter-gather.
    pub(super) fn scatter_gather_hop(
        &mut self,
        path: &TxPath,
        payload: &[&[u8]],
    ) -> Option<EthernetAddress> {
        let port = self.stack.interfaces.get(path.interface)?.port()?;
        let Hop::Neighbour(next) = path.hop else {
            return None;
        };
        let is_shared =
            self.stack.handoff.intercepts(port, port) || self.stack.vm_nics.any_on_port(port);
        if is_shared || !self.nics.port(port)?.can_gather(payload) {
            return None;
        }
        self.stack.neighbours.cached(self.now, path.interface, next)
    }

    /// Like `submit`, for a frame that holds only the headers.
    pub(super) fn submit_gathered(
        &mut self,
        path: &TxPath,
        to: EthernetAddress,
        port: usize,
        mut headers: Frame,
        segment: &OutgoingSegment<'_>,
    ) -> Result<(), SendError> {
        let tail = segment.payload;
        let tail_bytes: usize = tail.iter().map(|it| it.len()).sum();
        let bytes = headers.len() + tail_bytes;
        let operation = Operation::NetworkSend { bytes };
        let admitted = self
            .handlers
            .admit_frame(self.now, path.tenant, operation, || {
                Some(segment.flow.remote.port)
            });
        let iface = self.stack.interfaces.get_mut(path.interface);
        let (Ok(_), Some(iface), Some(nic)) = (admitted, iface, self.nics.port(port)) else {
            self.recycle_frame(port, headers);
            return Err(self.count_drop(path.interface, DropReason::Quota, SendError::Busy));
        };
        let kind = match path.destination.is_ipv4() {
            true => EthernetProtocol::Ipv4,
            false => EthernetProtocol::Ipv6,
        };
        write_ethernet(headers.bytes_mut(), iface.mac, to, kind);
        iface.counters.sent_frames += 1;
        iface.counters.sent_bytes += bytes as u64;
        match nic.transmit_gathered(headers, tail) {
            Ok(()) => {
                let scatter_gather = &mut self.stack.scatter_gather;
                scatter_gather
                    .submitted
                    .extend(tail.iter().map(|it| it.as_ptr().addr()));
                scatter_gather.in_flight[port] += tail.len();
                scatter_gather.bytes += tail_bytes as u64;
            }
            // The NIC has counted the drop.
            Err(headers) => nic.recycle(headers),
        }
        Ok(())
    }
}
