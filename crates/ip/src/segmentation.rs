//! Transmits TCP segments: TSO, software segmentation and scatter-gather.
//!
//! Invariant: TCP does not reuse a chunk for another connection until the NIC has read it, even if the peer has
//! acknowledged it.

use super::counters::DropReason;
use super::nics::{NIC_COUNT, Nics};
use super::stack::ETHERNET_HEADER_BYTES;
use super::transport;
use super::tx::{Hop, IpParameters, Tx, TxPath, write_ethernet};
use alloc::vec::Vec;
use core::net::IpAddr;
use rayos_base::network_port::{Frame, NicInfo, Offload};
use rayos_base::tenant::Tenant;
use rayos_socket::checksum::InternetChecksum;
use rayos_socket::ip::{IPV4_HEADER_BYTES, IPV6_HEADER_BYTES, OutgoingIpHeader};
use rayos_socket::packet::protocol;
use rayos_tcp::Tcp;
use rayos_tcp::limits::TCP_CHUNK_BYTES;
use rayos_tcp::segment::{OutgoingSegment, Route, SegmentSink, SendError};
use smoltcp::wire::EthernetAddress;

/// The size of a TCP header without options.
const TCP_HEADER_BYTES: usize = 20;
const TCP_HEADER_BYTES_MAX: usize = 60;
/// The position of the sequence number in the TCP header.
const SEQUENCE: core::ops::Range<usize> = 4..8;
const FLAGS: usize = 13;
const CHECKSUM_OFFSET: u16 = 16;
/// The TCP flags FIN and PSH. When a packet is segmented, only the last segment keeps them.
const FIN_AND_PUSH: u8 = 0b0000_1001;
const CWR: u8 = 0b1000_0000;
/// The maximum packet size. The 16-bit IP length field limits it even with TSO.
const PACKET_BYTES_MAX: usize = u16::MAX as usize;
/// The size of a batch without TSO. TCP, routing and the firewall handle it once, as with GSO in Linux.
const GSO_SEGMENTS_MAX: usize = 16;

impl SegmentSink for Tx<'_> {
    fn route(&mut self, tenant: Tenant, source: Option<IpAddr>, to: IpAddr) -> Option<Route> {
        let path = self.path(tenant, source, to, None)?;
        let facts = self.nic_info(path.interface);
        let headers = ip_header_bytes(&path) + TCP_HEADER_BYTES_MAX;
        let mss = path
            .mtu
            .saturating_sub(ip_header_bytes(&path) + TCP_HEADER_BYTES);
        let batch_bytes = facts.map_or(0, |facts| {
            if !facts.supports_tso() {
                return GSO_SEGMENTS_MAX * mss;
            }
            let max_bytes = facts.tso_bytes_max.saturating_sub(ETHERNET_HEADER_BYTES);
            max_bytes.min(PACKET_BYTES_MAX).saturating_sub(headers)
        });
        Some(Route {
            source: path.source,
            mtu: path.mtu,
            payload_bytes_max: mss.max(batch_bytes),
        })
    }

    fn send(&mut self, segment: &OutgoingSegment<'_>) -> Result<usize, SendError> {
        let source = Some(segment.flow.local.address);
        let to = segment.flow.remote.address;
        let path = self.path(segment.flow.tenant, source, to, None);
        let mut path = path.ok_or(SendError::Unreachable)?;

        let total: usize = segment.payload.iter().map(|chunk| chunk.len()).sum();
        let facts = self.nic_info(path.interface);
        let whole = ip_header_bytes(&path) + segment.header.len() + total;
        if total > segment.segment_bytes
            && let Some(facts) = facts.filter(NicInfo::supports_tso)
            && ETHERNET_HEADER_BYTES + whole <= facts.tso_bytes_max
            && whole <= PACKET_BYTES_MAX
        {
            return self.send_tso(&path, segment, total).map(|()| 0);
        }

        // Packets on the loopback need no checksum.
        let offloads_checksum = facts.is_none_or(|it| it.has_checksum_offload);
        let segment_bytes = segment.segment_bytes.max(1);
        if let Hop::Neighbour(next) = path.hop
            && total > segment_bytes
            && let Some(mac) = self
                .stack
                .neighbours
                .cached_mac(self.now, path.interface, next)
        {
            path.hop = Hop::Direct(mac);
        }

        for start in (0..total.max(1)).step_by(segment_bytes) {
            let range = start..(start + segment_bytes).min(total);
            match self.send_segment(&path, segment, range, total, offloads_checksum) {
                Err(_) if start > 0 => return Ok(total - start),
                result => result?,
            }
        }
        Ok(0)
    }
}

const fn ip_header_bytes(path: &TxPath) -> usize {
    match path.destination {
        IpAddr::V4(_) => IPV4_HEADER_BYTES,
        IpAddr::V6(_) => IPV6_HEADER_BYTES,
    }
}

#[derive(Default)]
pub struct ScatterGather {
    /// Addresses of chunks that were submitted to a NIC but are not pinned in TCP yet.
    submitted: Vec<usize>,
    /// The number of chunks that each NIC holds.
    in_flight: [usize; NIC_COUNT],
    pub bytes: u64,
}

impl ScatterGather {
    /// Pins the TCP buffer chunks that were just given to a NIC, so that TCP cannot reuse them. Unpins the chunks that
    /// have been sent.
    pub fn update_pinned_chunks(&mut self, nics: &mut dyn Nics, tcp: &mut Tcp) {
        while let Some(address) = self.submitted.pop() {
            tcp.pin_chunk(address);
        }
        for (index, in_flight) in self.in_flight.iter_mut().enumerate() {
            if *in_flight > 0
                && let Some(port) = nics.port(index)
            {
                while let Some(address) = port.take_gathered() {
                    *in_flight -= 1;
                    tcp.unpin_chunk(address);
                }
            }
        }
    }
}

impl Tx<'_> {
    /// Sends the given `range` of the payload as one segment. The firewall sees the first, with the size of all.
    fn send_segment(
        &mut self,
        path: &TxPath,
        segment: &OutgoingSegment<'_>,
        range: core::ops::Range<usize>,
        total: usize,
        offloads_checksum: bool,
    ) -> Result<(), SendError> {
        let header_bytes = segment.header.len();
        let ip = self.header(
            path,
            &IpParameters::new(protocol::TCP, header_bytes + range.len()),
        );
        let start = ETHERNET_HEADER_BYTES + ip.header_len();
        let mut buffer = self.allocate(path.interface, start + ip.payload_bytes)?;
        let (head, packet) = buffer.bytes_mut().split_at_mut(start);
        ip.emit(&mut head[ETHERNET_HEADER_BYTES..]);
        packet[..header_bytes].copy_from_slice(segment.header);

        let whole = IpParameters::new(protocol::TCP, header_bytes + total);
        if range.start == 0
            && let Err(error) = self.check_firewall(path, &whole, packet)
        {
            self.recycle(buffer);
            return Err(error);
        }

        let (header, payload) = packet.split_at_mut(header_bytes);
        adjust_header(header, range.start, range.end == total);
        copy_chunks(segment.payload, range.start, payload);
        let addresses = (path.source, path.destination);
        let offload =
            transport::fill_checksum(addresses, protocol::TCP, packet, start, offloads_checksum);

        self.count_sent(path, protocol::TCP);
        self.resolve_and_send(path, buffer, offload)
    }

    /// Sends the whole payload in one frame, for the device to segment.
    fn send_tso(
        &mut self,
        path: &TxPath,
        segment: &OutgoingSegment<'_>,
        total: usize,
    ) -> Result<(), SendError> {
        let header_bytes = segment.header.len();
        let content = IpParameters::new(protocol::TCP, header_bytes + total);
        let ip: OutgoingIpHeader = self.header(path, &content);
        let start = ETHERNET_HEADER_BYTES + ip.header_len();

        // A payload of this size is in TCP's full-size chunks, never in a small buffer.
        let is_long = total >= TCP_CHUNK_BYTES;
        let hop = if is_long {
            self.scatter_gather_hop(path, segment.payload)
        } else {
            None
        };
        let copied = if hop.is_some() { 0 } else { total };
        let mut buffer = self.allocate(path.interface, start + header_bytes + copied)?;

        let (head, packet) = buffer.bytes_mut().split_at_mut(start);
        ip.emit(&mut head[ETHERNET_HEADER_BYTES..]);
        let (header, payload) = packet.split_at_mut(header_bytes);
        header.copy_from_slice(segment.header);
        copy_chunks(segment.payload, 0, payload);

        // The device completes the checksum of each segment from the sum of the pseudo header.
        let sum = InternetChecksum::pseudo_header(
            path.source,
            path.destination,
            protocol::TCP,
            content.bytes,
        );
        header[usize::from(CHECKSUM_OFFSET)..][..2]
            .copy_from_slice(&sum.partial_sum().to_be_bytes());

        if let Err(error) = self.check_firewall(path, &content, packet) {
            self.recycle(buffer);
            return Err(error);
        }

        let (Ok(start), Ok(headers_bytes), Ok(segment_bytes)) = (
            u16::try_from(start),
            u16::try_from(start + header_bytes),
            u16::try_from(segment.segment_bytes),
        ) else {
            self.recycle(buffer);
            return Err(self.count_drop(path.interface, DropReason::TooLarge));
        };

        self.count_sent(path, protocol::TCP);
        let offload = Offload::Segments {
            start,
            offset: CHECKSUM_OFFSET,
            headers_bytes,
            segment_bytes,
            is_ipv6: path.destination.is_ipv6(),
        };

        let Some(hop) = hop else {
            return self.resolve_and_send(path, buffer, offload);
        };
        let (port, mut headers) = buffer.into_frame().map_err(|_| SendError::Unreachable)?;
        headers.pending = offload;
        self.submit_gathered(path, hop, port, headers, segment)
    }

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
        self.stack
            .neighbours
            .cached_mac(self.now, path.interface, next)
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
        let remote_port = segment.flow.remote.port;

        let is_admitted = self
            .admission
            .admit_gathered(self.now, path.tenant, bytes, remote_port);
        let iface = self.stack.interfaces.get_mut(path.interface);
        let (true, Some(iface), Some(nic)) = (is_admitted, iface, self.nics.port(port)) else {
            self.recycle_frame(port, headers);
            return Err(self.count_drop(path.interface, DropReason::Quota));
        };

        write_ethernet(headers.bytes_mut(), iface.mac, to, path.ether_type());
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

/// Adjusts the sequence number and flags for the segment at payload offset `start`.
pub fn adjust_header(header: &mut [u8], start: usize, is_last: bool) {
    if let Some(target) = header.get_mut(SEQUENCE)
        && let Ok(bytes) = <[u8; 4]>::try_from(&*target)
    {
        let sequence = u32::from_be_bytes(bytes).wrapping_add(start as u32);
        target.copy_from_slice(&sequence.to_be_bytes());
    }
    if let Some(flags) = header.get_mut(FLAGS) {
        if !is_last {
            *flags &= !FIN_AND_PUSH;
        }
        if start > 0 {
            *flags &= !CWR;
        }
    }
}

/// Fills `target` from the concatenated chunks, beginning at offset `start`.
fn copy_chunks(chunks: &[&[u8]], start: usize, mut target: &mut [u8]) {
    let mut skip = start;
    for chunk in chunks {
        if skip > chunk.len() {
            skip -= chunk.len();
            continue;
        }
        let rest = &chunk[skip..];
        skip = 0;
        let count = rest.len().min(target.len());
        let (now, later) = target.split_at_mut(count);
        now.copy_from_slice(&rest[..count]);
        target = later;
    }
}
