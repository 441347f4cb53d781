//! The data path: applies cached verdicts to frames, and expires old state.

use super::Netio;
use rayos_base::limits::FRAMES_PER_TICK_MAX;
use rayos_base::time::{Duration, Instant};
use rayos_fabric::flows::{FlowAction, FlowVerdict};
use rayos_fabric::headers::FrameHeaders;
use rayos_fabric::packet::FabricPacket;
use rayos_fabric::queues::PortQueues;
use rayos_fabric::switch::{
    NODE_PEER, NetworkState, PortCapabilities, PortKind, PortPeer, PortSettings, Switch,
    UPLINK_COUNT, uplink_of,
};
use rayos_fabric::{ControlPlane, FabricDrop, PACKET_BUFFERS_MAX, rewrite};
use rayos_ip::handoff::{HandoffFrame, POOL_OWNER};
use rayos_ip::nics::NIC_COUNT;
use rayos_ip::rx::Rx;

/// Maximum number of frames received from one NIC before the devices are notified.
pub(crate) const BATCH_FRAMES: usize = 64;
/// How long a tick may keep forwarding or polling while nothing arrives for the node itself.
const TICK_BUDGET: Duration = Duration::from_micros(500);
const ROUNDS_MAX: usize = 512;

const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The fabric, together with the stack and NICs that frames can reach.
pub(crate) struct DataPath<'a> {
    pub netio: &'a mut Netio,
    pub rx: Rx<'a>,
    pub now: Instant,
}

impl DataPath<'_> {
    #[inline]
    pub(crate) fn control_plane(&mut self) -> ControlPlane<'_> {
        ControlPlane {
            fabric: &mut self.netio.fabric,
            stack: self.rx.tx.stack,
            now: self.now,
        }
    }

    pub(super) fn receive(&mut self) {
        let until = self.now + TICK_BUDGET;
        let is_polled = self.netio.nics.iter().any(|it| it.is_polled);
        self.netio.has_more = false;
        let mut taken = 0;
        for index in 0..self.netio.cores.len() {
            self.handle_misses(index);
        }
        for _ in 0..ROUNDS_MAX {
            let mut largest_batch = 0;
            for nic in 0..NIC_COUNT {
                let count = self.receive_batch(nic);
                largest_batch = largest_batch.max(count);
            }
            if largest_batch == 0 && (!is_polled || self.netio.has_more) {
                // Delivered frames are processed later in this tick.
                self.netio.has_more = false;
                return;
            }
            taken += largest_batch;
            self.now = (self.netio.clock)();
            let is_enough =
                taken >= FRAMES_PER_TICK_MAX || self.rx.tx.stack.udp.should_pause_receive(taken);
            if self.now >= until || self.netio.has_more && is_enough {
                break;
            }
        }
        self.netio.has_more = true;
    }

    /// Receives and processes a batch of frames from a NIC. Returns the number of frames.
    pub(crate) fn receive_batch(&mut self, nic: usize) -> usize {
        if self.netio.fabric.ports[nic].name.is_empty() {
            return 0;
        }
        if let Some(port) = self.rx.tx.nics.port(nic) {
            self.netio
                .batch
                .extend(core::iter::from_fn(|| port.receive()).take(BATCH_FRAMES));
        }
        let count = self.netio.batch.len();
        if count > 0 {
            self.netio.counters.batches += 1;
            let mut batch = core::mem::take(&mut self.netio.batch);
            for frame in batch.drain(..) {
                self.on_packet(PortPeer::at(nic), FabricPacket::new(nic, frame));
            }
            self.netio.batch = batch;
            self.flush();
        }
        count
    }

    /// Processes the frames that the node's stack has sent.
    pub(super) fn drain_stack_frames(&mut self) {
        for _ in 0..2 * PACKET_BUFFERS_MAX {
            let Some(HandoffFrame { port, owner, frame }) =
                self.rx.tx.stack.handoff.waiting.pop_front()
            else {
                return;
            };
            let mut packet = FabricPacket::new(owner, frame);
            packet.metadata.is_own = true;
            let switch_port = match port.checked_sub(NIC_COUNT) {
                None => Some(port),
                Some(network) => {
                    let gateway = self.netio.fabric.switches[network].gateway.as_ref();
                    gateway.map(|it| it.port)
                }
            };
            match switch_port {
                Some(port) => self.on_packet(PortPeer::with_peer(port, NODE_PEER), packet),
                None => self.recycle(packet),
            }
        }
    }

    pub(super) fn on_packet(&mut self, origin: PortPeer, mut packet: FabricPacket) {
        self.netio.counters.frames += 1;
        packet.metadata.arrived_at = self.now;
        let from = origin.index();
        let port = &mut self.netio.fabric.ports[from];
        if origin.peer != NODE_PEER || from >= NIC_COUNT {
            port.received += 1;
        }

        let is_direct = port.is_direct;
        let partner = port.partner;
        let monitored = if port.is_monitored {
            port.network
        } else {
            None
        };
        if let Some(network) = monitored {
            self.mirror(network, &packet);
        }

        if is_direct {
            let partner = match partner {
                Some(partner) if origin.peer != NODE_PEER => partner,
                _ => return self.drop_packet(from, packet, FabricDrop::Blocked),
            };
            if self.is_over_limit(monitored, from, &packet) {
                return self.drop_packet(from, packet, FabricDrop::RateLimit);
            }
            return self.send(partner, packet);
        }

        let mut headers = FrameHeaders::default();
        if let Err(reason) = headers.read(origin, &packet.frame) {
            return match self.netio.fabric.ports[from].network {
                None if origin.peer != NODE_PEER => self.deliver_to_stack(from, packet),
                _ => self.drop_packet(from, packet, reason),
            };
        }

        let verdict = self.look_up(&headers, &mut packet);
        self.apply_verdict(&verdict, &headers, packet);
    }

    #[inline]
    pub(super) fn look_up(
        &mut self,
        headers: &FrameHeaders,
        packet: &mut FabricPacket,
    ) -> FlowVerdict {
        let flows = &mut self.netio.fabric.flows;
        packet.metadata.flow = flows.find(&headers.key);
        match flows.on_packet(self.now, packet.metadata.flow, packet.frame.len()) {
            Some(verdict) if !headers.bypasses_cache => *verdict,
            _ => self.compute_verdict(headers, packet),
        }
    }

    #[inline(never)]
    fn compute_verdict(
        &mut self,
        headers: &FrameHeaders,
        packet: &mut FabricPacket,
    ) -> FlowVerdict {
        self.netio.counters.decisions += 1;
        self.control_plane().compute_verdict(headers, packet)
    }

    #[inline]
    pub(super) fn apply_verdict(
        &mut self,
        verdict: &FlowVerdict,
        headers: &FrameHeaders,
        mut packet: FabricPacket,
    ) {
        let origin = headers.key.origin;
        let from = headers.key.origin.index();
        let port = &self.netio.fabric.ports[from];
        let monitored = if port.is_monitored {
            port.network
        } else {
            None
        };
        packet.metadata.queue = verdict.queue;
        if verdict.is_shared
            && let Some(copy) = self.copy(&packet)
        {
            match origin.peer {
                NODE_PEER => self.send(from, copy),
                _ => self.deliver_to_stack(from, copy),
            }
        }
        if verdict.vlan != 0 && self.is_over_limit(monitored, from, &packet) {
            self.drop_packet(from, packet, FabricDrop::RateLimit)
        } else {
            self.apply_action(verdict, headers, packet)
        }
    }

    #[inline]
    fn is_over_limit(
        &mut self,
        monitored: Option<usize>,
        from: usize,
        packet: &FabricPacket,
    ) -> bool {
        let Some(network) = monitored else {
            return false;
        };
        let fabric = &mut self.netio.fabric;
        let bytes = packet.frame.len();
        if !fabric.ports[from].settings.limit.try_admit(self.now, bytes) {
            return true;
        }
        !fabric.switches[network].limit.try_admit(self.now, bytes)
    }

    #[inline]
    fn apply_action(
        &mut self,
        verdict: &FlowVerdict,
        headers: &FrameHeaders,
        mut packet: FabricPacket,
    ) {
        let from = headers.key.origin.index();
        if let Some(class) = verdict.mark {
            rewrite::set_dscp(
                &mut packet.frame.bytes_mut()[headers.ip..],
                headers.key.ether_type,
                class.dscp(),
            );
        }
        if let Some(hop) = &verdict.hop
            && let Err(reason) = self.apply_hop(hop, headers, &mut packet)
        {
            return self.drop_packet(from, packet, reason);
        }
        if (verdict.vlan != 0 || verdict.hop.is_some())
            && !matches!(verdict.action, FlowAction::Service)
        {
            rewrite::remove_tag(&mut packet.frame, headers);
        }

        match verdict.action {
            FlowAction::Port(to) => self.emit(to, verdict.vlan, packet),
            FlowAction::Flood(from) => self.flood(from.into(), verdict.vlan, packet),
            FlowAction::Wire(nic) => self.send(nic.into(), packet),
            FlowAction::Stack(nic) => self.deliver_to_stack(nic.into(), packet),
            FlowAction::Decapsulate => self.leave_tunnel(headers, packet),
            FlowAction::Resolve => self.resolve(verdict.hop, packet),
            FlowAction::Drop(reason) => self.drop_packet(from, packet, reason),
            FlowAction::Service => match self.serve(headers, verdict.vlan, &packet) {
                Ok(()) => self.recycle(packet),
                Err(reason) => self.drop_packet(from, packet, reason),
            },
        }
    }

    /// Delivers a packet to the node's stack. `port` is the index by which the stack knows the NIC or gateway.
    pub(super) fn deliver_to_stack(&mut self, port: usize, packet: FabricPacket) {
        self.netio.has_more = true;
        let vm_nics = &mut self.rx.tx.stack.vm_nics;
        let frame = &packet.frame;
        if port < NIC_COUNT && vm_nics.deliver(port, frame.bytes(), frame.pending) {
            self.recycle(packet)
        } else {
            self.rx.on_buffer(port, packet.into_buffer())
        }
    }

    /// Allocates a packet; a failure is counted as a drop.
    pub(super) fn new_packet(&mut self, bytes: usize) -> Option<FabricPacket> {
        let Some(frame) = self.rx.tx.stack.handoff.pool.take(bytes) else {
            self.netio.drops[FabricDrop::NoBuffer as usize] += 1;
            return None;
        };
        let mut packet = FabricPacket::new(POOL_OWNER, frame);
        packet.metadata.arrived_at = self.now;
        Some(packet)
    }

    /// Allocates a packet and copies `head` and `rest` into it.
    pub(super) fn packet_from_parts(&mut self, head: &[u8], rest: &[u8]) -> Option<FabricPacket> {
        let mut packet = self.new_packet(head.len() + rest.len())?;
        packet.frame.bytes_mut()[..head.len()].copy_from_slice(head);
        packet.frame.bytes_mut()[head.len()..].copy_from_slice(rest);
        self.netio.counters.copied_bytes += packet.frame.len() as u64;
        Some(packet)
    }

    pub(super) fn copy(&mut self, packet: &FabricPacket) -> Option<FabricPacket> {
        let mut copy = self.packet_from_parts(packet.frame.bytes(), &[])?;
        copy.metadata = packet.metadata;
        copy.frame.pending = packet.frame.pending;
        Some(copy)
    }

    pub(super) fn recycle(&mut self, packet: FabricPacket) {
        self.rx.tx.recycle_frame(packet.owner.into(), packet.frame);
    }

    pub(super) fn drop_packet(&mut self, port: usize, packet: FabricPacket, reason: FabricDrop) {
        self.netio.drops[reason as usize] += 1;
        let port = &mut self.netio.fabric.ports[port];
        port.dropped += 1;
        if matches!(reason, FabricDrop::QueueFull | FabricDrop::Delay) {
            port.queues.shares[usize::from(packet.metadata.queue)].dropped += 1;
        }
        self.recycle(packet);
    }

    pub(super) fn mirror(&mut self, network: usize, packet: &FabricPacket) {
        if let Some(mirror) = &mut self.netio.fabric.switches[network].mirror {
            let copied = mirror.record(self.now, packet.frame.bytes());
            self.netio.counters.copied_bytes += copied as u64;
        }
    }

    /// Applies pending changes; must run before any frame is processed.
    pub(crate) fn reconfigure(&mut self) {
        let version = self.rx.tx.stack.firewall.rules_version();
        if self.netio.firewall_version != version {
            self.netio.firewall_version = version;
            self.netio.fabric.flows.invalidate();
        }

        if !self.netio.fabric.is_changed {
            return;
        }
        self.netio.fabric.is_changed = false;
        self.netio.fabric.flows.invalidate();

        for index in 0..NIC_COUNT {
            self.refresh_nic(index);
        }
        for index in 0..self.netio.fabric.switches.len() {
            self.reconfigure_switch(index);
        }
        for index in 0..self.netio.fabric.ports.len() {
            self.reconfigure_port(index);
        }

        let netio = &mut *self.netio;
        let handoff = &mut self.rx.tx.stack.handoff;
        handoff.is_switched = core::array::from_fn(|it| {
            netio.fabric.ports[it].network.is_some() || netio.fabric.ports[it].is_shaped
        });
        let has_networks = netio.fabric.networks().next().is_some();
        netio.is_configured = has_networks
            || !netio.cores.is_empty()
            || handoff.is_switched.contains(&true)
            || netio.nics.iter().any(|it| it.is_polled);
        if !has_networks {
            handoff.pool.shrink();
        }
    }

    fn refresh_nic(&mut self, index: usize) {
        let port = &mut self.netio.fabric.ports[index];
        port.is_up = false;
        if let Some(nic) = self.rx.tx.nics.port(index) {
            let facts = nic.info();
            port.name = facts.name.into();
            port.is_up = facts.is_link_up;
            port.capabilities = PortCapabilities {
                mtu: facts.mtu,
                completes_checksums: facts.has_checksum_offload,
                segments_bytes_max: facts.tso_bytes_max,
            };
            self.netio.lendable[index] = nic.receive_buffers() * 7 / 8;
            self.netio.nics[index].is_polled = self.netio.tuning.polled.contains(facts.name);
            nic.set_polled(self.netio.nics[index].is_polled);
            let pairs = nic.spread_flows(self.netio.cores.len());
            for (core, pair) in self.netio.cores.iter().zip(pairs) {
                core.assign_queues(index, pair);
            }
        }
    }

    fn reconfigure_switch(&mut self, network: usize) {
        let mut links = [false; UPLINK_COUNT];
        let has_workloads = self.netio.fabric.has_workloads(network);
        let is_running = self.netio.fabric.switches[network].is_running();
        for (index, port) in self.netio.fabric.members(network) {
            if is_running && port.is_up && port.is_uplink() {
                links[uplink_of(index)] = true;
            }
        }
        let switch = &mut self.netio.fabric.switches[network];
        if switch.admin_state == NetworkState::Deactivating && !has_workloads {
            return self.destroy(network);
        }
        switch
            .addresses
            .remove_if(|at, _| !links[uplink_of(at.index())]);
        if let Some(tree) = &mut switch.tree {
            for (uplink, is_up) in links.into_iter().enumerate() {
                tree.set_link_state(self.now, uplink, is_up);
            }
        }
    }

    fn reconfigure_port(&mut self, index: usize) {
        self.shape_port(index);
        let port = &self.netio.fabric.ports[index];
        if port.kind == PortKind::Workload && !port.is_up && !port.is_persistent {
            self.release_port(index);
        } else if !port.is_up {
            self.drop_queued(index);
        }
        let network = self.netio.fabric.ports[index].network;
        let other = network.and_then(|network| {
            let mut members = self.netio.fabric.members(network).map(|(member, _)| member);
            members.find(|member| *member != index)
        });
        let port = &mut self.netio.fabric.ports[index];
        let switch = network.map(|it| &self.netio.fabric.switches[it]);
        port.is_shaped = port.queues.is_shaped();
        port.is_direct = switch.is_some_and(|it| it.is_direct);
        let is_connected = port.is_direct && switch.is_some_and(Switch::is_running);
        port.partner = if is_connected { other } else { None };
        port.is_monitored = switch.is_some_and(|it| {
            it.mirror.is_some()
                || it.limit.bytes_per_s.is_some()
                || port.settings.limit.bytes_per_s.is_some()
        });
    }

    fn shape_port(&mut self, index: usize) {
        let name = self.netio.fabric.full_name(index);
        let default = PortQueues::new();
        let wanted = self.netio.tuning.queues.get(&name).unwrap_or(&default);
        let discipline = wanted.discipline;
        let queues = &mut self.netio.fabric.ports[index].queues;
        queues.shaper.set_rate(wanted.shaper);
        for (share, wanted) in queues.shares.iter_mut().zip(wanted.shares) {
            share.weight = wanted.weight;
            share.shaper.set_rate(wanted.shaper);
        }
        if queues.discipline != discipline {
            self.drop_queued(index);
            self.netio.fabric.ports[index].queues.discipline = discipline;
        }
    }

    pub(crate) fn release_port(&mut self, index: usize) {
        self.drop_queued(index);
        let port = &mut self.netio.fabric.ports[index];
        port.network = None;
        port.settings = PortSettings::default();
    }

    pub(crate) fn destroy(&mut self, network: usize) {
        for index in 0..self.netio.fabric.ports.len() {
            if self.netio.fabric.ports[index].network == Some(network) {
                self.release_port(index);
            }
        }
        let Some(interface) = self.control_plane().remove_switch(network) else {
            return;
        };
        let tx = &mut self.rx.tx;
        while let Some(waiting) = tx.stack.neighbours.remove_one(interface) {
            if let Some(packet) = waiting {
                tx.recycle(packet.buffer);
            }
        }
    }

    /// Removes expired connections, MAC addresses and leases.
    pub(super) fn sweep(&mut self) {
        self.netio.sweep_at = self.now + SWEEP_INTERVAL;
        self.netio.collect_core_counters();
        if self.control_plane().expire() {
            self.netio.leases_changed = true;
        }
    }
}
