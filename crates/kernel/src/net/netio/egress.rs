//! Egress: VLAN tagging, flooding, software offloads and queueing.
//!
//! Invariant: a NIC lends only some of its buffers, so that a slow port never stops the NIC from receiving. When the
//! NIC has lent all that it may, the longest queue drops its oldest packet.

use super::path::DataPath;
use rayos_base::network_port::Offload;
use rayos_base::time::{Duration, Instant};
use rayos_fabric::headers::{
    ETHERNET_BYTES, FrameHeaders, IPV4, IPV6, Mac, TAG_BYTES, VLAN_TAG, array_at, be16_at,
};
use rayos_fabric::packet::{FabricPacket, tcp_payload_start};
use rayos_fabric::queues::{Dequeued, QUEUE_MARKS};
use rayos_fabric::switch::{PortKind, PortPeer};
use rayos_fabric::tunnel::ALL_PEERS;
use rayos_fabric::{FabricDrop, PACKET_BUFFERS_MAX, rewrite};
use rayos_ip::handoff::POOL_OWNER;
use rayos_ip::nics::NIC_COUNT;
use rayos_ip::{segmentation, transport};
use rayos_socket::ip::IPV6_HEADER_BYTES;
use rayos_socket::packet::protocol::TCP;

/// The maximum number of frames handed to a device at a time. Further frames wait in the scheduler's queues.
const IN_FLIGHT_MAX: usize = 128;
/// The minimum and maximum delay before a busy device is polled again. Within these bounds, the delay equals the time
/// for which the device has made no progress.
const BUSY_BACKOFF_MIN: Duration = Duration::from_micros(50);
const BUSY_BACKOFF_MAX: Duration = Duration::from_millis(10);
/// The longest time that one TSO frame may occupy a shaped port. A frame that would take longer is segmented, so that
/// other frames can be sent in between.
const TSO_DURATION_MAX: Duration = Duration::from_micros(250);
/// The minimum segment size, as in Linux. Smaller segments would only multiply the number of frames.
const SEGMENT_BYTES_MIN: u16 = 48;

impl DataPath<'_> {
    /// Sends an untagged frame on a switch port, tagging it if the port requires that.
    #[inline]
    pub(super) fn emit(&mut self, to: PortPeer, vlan: u16, mut packet: FabricPacket) {
        packet.metadata.peer = to.peer;
        if self.netio.fabric.ports[to.index()].settings.untagged != Some(vlan) {
            let priority = QUEUE_MARKS[usize::from(packet.metadata.queue)].vlan_priority;
            if rewrite::add_tag(&mut packet.frame, vlan, priority).is_none() {
                return self.drop_packet(to.index(), packet, FabricDrop::TooLarge);
            }
        }
        self.send(to.index(), packet);
    }

    /// Sends a frame to all eligible ports of its VLAN. The last port gets the original frame, and each other port gets
    /// a copy.
    pub(super) fn flood(&mut self, from: usize, vlan: u16, packet: FabricPacket) {
        self.netio.counters.flooded += 1;
        let to = Mac::from_bytes(array_at(packet.frame.bytes(), 0).unwrap_or_default());
        let mut last = None;
        for index in 0..self.netio.fabric.ports.len() {
            // Flood unknown unicast only to uplinks, because the switch knows the addresses of all its workloads.
            let fabric = &self.netio.fabric;
            let is_eligible = fabric.can_forward(from, index, vlan)
                && (to.is_multicast() || fabric.ports[index].is_uplink());
            if !is_eligible {
                continue;
            }
            if self.control_plane().is_for_node(index, vlan, to)
                && let Some(copy) = self.copy(&packet)
            {
                self.deliver_to_stack(index, copy);
            }
            if let Some(earlier) = last
                && let Some(copy) = self.copy(&packet)
            {
                self.emit(earlier, vlan, copy);
            }
            last = Some(PortPeer::with_peer(index, ALL_PEERS));
        }
        match last {
            Some(last) => self.emit(last, vlan, packet),
            None => self.recycle(packet),
        }
    }

    /// Sends a frame on port `index` without changing its VLAN tag, queueing it if necessary.
    pub(super) fn send(&mut self, index: usize, mut packet: FabricPacket) {
        let port = &self.netio.fabric.ports[index];
        let bytes = packet.frame.len();
        let excess = packet
            .wire_bytes()
            .saturating_sub(ETHERNET_BYTES + port.capabilities.mtu);
        if !port.is_up {
            return self.drop_packet(index, packet, FabricDrop::Blocked);
        }
        if excess > 0 {
            let is_only_tag = excess <= usize::from(TAG_BYTES)
                && be16_at(packet.frame.bytes(), 12) == Some(VLAN_TAG);
            if !is_only_tag {
                return self.drop_packet(index, packet, FabricDrop::TooLarge);
            }
        }

        match packet.frame.pending {
            Offload::Segments { segment_bytes, .. } => {
                let is_too_long = bytes > port.capabilities.segments_bytes_max
                    || port.queues.shaper.transmit_time(bytes) > TSO_DURATION_MAX;
                // The pool has too few large buffers to queue unsegmented frames on a shaped port.
                let would_drain_pool = port.is_shaped && usize::from(packet.owner) == POOL_OWNER;
                if is_too_long || would_drain_pool {
                    return match self.send_segments(index, &packet, segment_bytes) {
                        Some(()) => self.recycle(packet),
                        None => self.drop_packet(index, packet, FabricDrop::Malformed),
                    };
                }
            }
            Offload::Checksum { .. } if !port.capabilities.completes_checksums => {
                rewrite::complete_checksum(&mut packet.frame)
            }
            _ => {}
        }

        let must_wait = port.is_shaped || port.queues.count > 0;
        if must_wait || index < NIC_COUNT && (self.is_busy(index) || !self.may_lend(packet.owner)) {
            self.enqueue(index, packet)
        } else {
            self.deliver(index, packet)
        }
    }

    /// Performs TCP segmentation in software.
    #[inline(never)]
    fn send_segments(
        &mut self,
        index: usize,
        original: &FabricPacket,
        segment_bytes: u16,
    ) -> Option<()> {
        let mut headers = FrameHeaders::default();
        headers.read(PortPeer::default(), &original.frame).ok()?;
        let FrameHeaders {
            key,
            ip,
            transport: tcp,
            end,
            ..
        } = headers;
        if key.protocol != TCP {
            return None;
        }

        let [source, destination] = key.addresses()?;
        let bytes = &original.frame.bytes()[..end];
        let (head, payload) = bytes.split_at_checked(tcp_payload_start(bytes, tcp))?;
        let size = usize::from(segment_bytes.max(SEGMENT_BYTES_MIN));

        for (number, chunk) in payload.chunks(size).enumerate() {
            let Some(mut segment) = self.packet_from_parts(head, chunk) else {
                break;
            };

            let bytes = segment.frame.bytes_mut();
            let length = bytes.len() - ip;
            if key.ether_type == IPV4 {
                rewrite::edit_ipv4(&mut bytes[ip..], 2, |_| length as u16);
                rewrite::edit_ipv4(&mut bytes[ip..], 4, |first| {
                    first.wrapping_add(number as u16)
                });
            } else {
                rewrite::put_be16(bytes, ip + 4, (length - IPV6_HEADER_BYTES) as u16);
            }

            segmentation::adjust_header(
                &mut bytes[tcp..],
                number * size,
                (number + 1) * size >= payload.len(),
            );
            segment.frame.pending =
                transport::fill_checksum((source, destination), TCP, &mut bytes[tcp..], tcp, true);
            segment.metadata = original.metadata;
            self.send(index, segment);
        }
        Some(())
    }

    #[inline]
    fn is_busy(&self, index: usize) -> bool {
        self.netio
            .nics
            .get(index)
            .is_some_and(|it| it.in_flight >= IN_FLIGHT_MAX)
    }

    #[inline]
    fn may_lend(&self, owner: u8) -> bool {
        self.netio.lent[usize::from(owner)] < self.netio.lendable[usize::from(owner)]
    }

    #[inline(never)]
    fn enqueue(&mut self, index: usize, packet: FabricPacket) {
        let owner = packet.owner;
        if !self.may_lend(owner) {
            self.reclaim_buffers();
        }

        let may_lend = self.may_lend(owner);
        if !may_lend || self.netio.store.used() == PACKET_BUFFERS_MAX {
            let ports = self
                .netio
                .fabric
                .ports
                .iter()
                .enumerate()
                .filter(|(_, it)| it.queues.count > 0);
            let is_evictable = |it: &FabricPacket| may_lend || it.owner == owner;
            let longest_queues = ports.filter_map(|(number, port)| {
                let longest = port.queues.longest_queue(&self.netio.store, is_evictable)?;
                Some((longest, number))
            });
            match longest_queues.max() {
                Some(((_, queue), port)) => self.evict(port, queue, FabricDrop::QueueFull),
                None => return self.drop_packet(index, packet, FabricDrop::QueueFull),
            }
        }

        match self.netio.fabric.ports[index]
            .queues
            .push(&mut self.netio.store, packet)
        {
            Ok(()) => self.netio.lent[usize::from(owner)] += 1,
            Err(packet) => self.drop_packet(index, packet, FabricDrop::QueueFull),
        }
    }

    fn evict(&mut self, index: usize, queue: usize, reason: FabricDrop) {
        if let Some(packet) = self.netio.fabric.ports[index]
            .queues
            .take(&mut self.netio.store, queue)
        {
            self.netio.lent[usize::from(packet.owner)] -= 1;
            self.drop_packet(index, packet, reason);
        }
    }

    pub(super) fn drop_queued(&mut self, index: usize) {
        while let Some((_, queue)) = self.netio.fabric.ports[index]
            .queues
            .longest_queue(&self.netio.store, |_| true)
        {
            self.evict(index, queue, FabricDrop::Blocked);
        }
    }

    #[inline]
    fn deliver(&mut self, index: usize, packet: FabricPacket) {
        let port = &mut self.netio.fabric.ports[index];
        port.sent += 1;
        port.queues.shares[usize::from(packet.metadata.queue)].sent_bytes +=
            packet.frame.len() as u64;
        let Some(nic) = self.netio.nics.get_mut(index) else {
            return self.deliver_virtual(index, packet);
        };
        self.netio.lent[usize::from(packet.owner)] += 1;
        nic.in_flight += 1;
        nic.outbox.push(packet);
    }

    #[inline(never)]
    fn deliver_virtual(&mut self, index: usize, packet: FabricPacket) {
        let netio = &mut *self.netio;
        netio.fabric.flows.on_sent(
            packet.metadata.flow,
            (netio.clock)().since(packet.metadata.arrived_at),
        );
        let port = &netio.fabric.ports[index];
        match (port.kind, port.network, port.mac) {
            // A workload must not become the node's IPv6 router.
            (PortKind::Gateway, ..) if be16_at(packet.frame.bytes(), 12) == Some(IPV6) => {
                self.recycle(packet)
            }
            (PortKind::Gateway, Some(network), _) => {
                self.deliver_to_stack(NIC_COUNT + network, packet)
            }
            (PortKind::Tunnel, Some(network), _) => self.enter_tunnel(network, index, packet),
            (_, _, Some(to)) => {
                let vm_nics = &mut self.rx.tx.stack.vm_nics;
                if vm_nics.deliver_to(to.bytes(), &packet.frame).is_none() {
                    return self.drop_packet(index, packet, FabricDrop::QueueFull);
                }
                netio.counters.copied_bytes += packet.frame.len() as u64;
                netio.has_more = true;
                self.recycle(packet);
            }
            _ => self.drop_packet(index, packet, FabricDrop::QueueFull),
        }
    }

    /// Sends the queued packets that are due; returns when to call again.
    fn serve_queues(&mut self, index: usize) -> Option<Instant> {
        while self.netio.fabric.ports[index].queues.count > 0 {
            if self.is_busy(index) {
                let busy_since = self.netio.nics[index].busy_since.get_or_insert(self.now);
                let stalled = self.now.since(*busy_since);
                return Some(self.now + stalled.clamp(BUSY_BACKOFF_MIN, BUSY_BACKOFF_MAX));
            }
            let queues = &mut self.netio.fabric.ports[index].queues;
            let (packet, is_late) = match queues.pop(self.now, &mut self.netio.store)? {
                Dequeued::Wait(until) => return Some(until),
                Dequeued::Send(packet) => (packet, false),
                Dequeued::Drop(packet) => (packet, true),
            };
            self.netio.lent[usize::from(packet.owner)] -= 1;
            if is_late {
                self.drop_packet(index, packet, FabricDrop::Delay)
            } else {
                self.deliver(index, packet)
            }
        }
        None
    }

    /// Ends a batch: serves the queues and notifies the devices.
    pub(crate) fn flush(&mut self) {
        self.drain_stack_frames();
        self.netio.serve_at = None;
        if self.netio.store.used() > 0 {
            self.reclaim_buffers();
            for index in 0..self.netio.fabric.ports.len() {
                if let Some(due) = self.serve_queues(index) {
                    let earliest = self.netio.serve_at.unwrap_or(due);
                    self.netio.serve_at = Some(earliest.min(due));
                }
            }
        }
        for nic in 0..NIC_COUNT {
            if !self.netio.nics[nic].outbox.is_empty() {
                self.transmit_outbox(nic);
            }
        }
        self.reclaim_buffers();
        for (index, nic) in self.netio.nics.iter_mut().enumerate() {
            let lent = self.netio.lent[index];
            let must_report = lent > 0 || nic.reported_lent > 0;
            nic.reported_lent = lent;
            if must_report && let Some(port) = self.rx.tx.nics.port(index) {
                port.set_lent(lent);
                port.flush();
            }
        }
    }

    fn transmit_outbox(&mut self, index: usize) {
        let netio = &mut *self.netio;
        let nic = &mut netio.nics[index];
        let now = (netio.clock)();
        let mut port = self.rx.tx.nics.port(index);

        for FabricPacket {
            frame,
            owner,
            metadata,
        } in nic.outbox.drain(..)
        {
            netio
                .fabric
                .flows
                .on_sent(metadata.flow, now.since(metadata.arrived_at));
            let sent = match &mut port {
                // The NIC wakes the stack when one of its own send buffers is free again.
                Some(port) if metadata.is_own && usize::from(owner) == index => {
                    let offload = frame.pending;
                    port.transmit(frame, offload);
                    netio.lent[index] -= 1;
                    nic.in_flight -= 1;
                    Ok(())
                }
                Some(port) => port.transmit_borrowed(frame, owner),
                None => Err(frame),
            };

            if let Err(frame) = sent {
                nic.in_flight -= 1;
                netio.drops[FabricDrop::QueueFull as usize] += 1;
                netio.returned.push((owner, frame));
            }
        }

        if nic.in_flight == 0 {
            nic.busy_since = None;
        }
        if let Some(port) = port {
            port.flush();
        }
    }

    /// Returns the buffers of sent frames to their owners.
    fn reclaim_buffers(&mut self) {
        let netio = &mut *self.netio;
        let tx = &mut self.rx.tx;
        for (index, nic) in netio.nics.iter_mut().enumerate() {
            if nic.in_flight > nic.outbox.len()
                && let Some(port) = tx.nics.port(index)
            {
                let before = netio.returned.len();
                port.return_borrowed(&mut netio.returned);
                let returned = netio.returned.len() - before;
                nic.in_flight -= returned;
                if returned > 0 {
                    nic.busy_since = None;
                }
            }
        }
        while let Some((owner, frame)) = netio.returned.pop() {
            let lent = &mut netio.lent[usize::from(owner)];
            *lent -= 1;
            tx.recycle_frame(owner.into(), frame);
            // Adjacent frames mostly belong to the same NIC, so look it up only once.
            if let Some(port) = tx.nics.port(owner.into()) {
                while let Some((_, frame)) = netio.returned.pop_if(|(next, _)| *next == owner) {
                    *lent -= 1;
                    port.recycle(frame);
                }
            }
        }
    }
}
