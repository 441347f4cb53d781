//! The data path: applies cached verdicts to frames, and expires old state.

use super::flows::{FlowAction, FlowVerdict};
use super::headers::FrameHeaders;
use super::packet::FabricPacket;
use super::switch::{
    NODE_PEER, NetworkState, PortCapabilities, PortKind, PortPeer, PortSettings, Switch,
    UPLINK_COUNT, uplink_of,
};
use super::{Fabric, NIC_COUNT, PACKET_BUFFERS_MAX, POOL_OWNER, rewrite};
use crate::net::rx::Rx;
use rayos_base::limits::FRAMES_A_TICK_MAX;
use rayos_base::time::{Duration, Instant};

/// Maximum number of frames received from one NIC before the devices are notified.
pub(super) const BATCH_FRAMES: usize = 64;
/// How long a tick may keep forwarding or polling while nothing arrives for the node itself.
const TICK_BUDGET: Duration = Duration::from_micros(500);
const ROUNDS_MAX: usize = 512;

const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The fabric, together with the stack and NICs that frames can reach.
pub(super) struct DataPath<'a> {
    pub fabric: &'a mut Fabric,
    pub rx: Rx<'a>,
    pub now: Instant,
}

impl DataPath<'_> {
    pub(super) fn receive(&mut self) {
        let until = self.now + TICK_BUDGET;
        let is_polled = self.fabric.nics.iter().any(|it| it.is_polled);
        self.fabric.has_more = false;
        let mut taken = 0;
        (0..self.fabric.cores.len()).for_each(|it| self.handle_misses(it));
        for _ in 0..ROUNDS_MAX {
            let largest_batch = (0..NIC_COUNT)
                .map(|nic| self.receive_batch(nic))
                .max()
                .unwrap_or(0);
            if largest_batch == 0 && (!is_polled || self.fabric.has_more) {
                // Delivered frames are processed later in this tick.
                self.fabric.has_more = false;
                return;
            }
            taken += largest_batch;
            self.now = (self.fabric.clock)();
            let is_enough =
                taken >= FRAMES_A_TICK_MAX || self.rx.tx.stack.udp.should_pause_receive(taken);
            if self.now >= until || self.fabric.has_more && is_enough {
                break;
            }
        }
        self.fabric.has_more = true;
    }

    /// Receives and processes a batch of frames from a NIC. Returns the number of frames.
    pub(super) fn receive_batch(&mut self, nic: usize) -> usize {
        if self.fabric.ports[nic].name.is_empty() {
            return 0;
        }
        if let Some(port) = self.rx.tx.nics.port(nic) {
            self.fabric
                .batch
                .extend(core::iter::from_fn(|| port.receive()).take(BATCH_FRAMES));
        }
        let count = self.fabric.batch.len();
        if count > 0 {
            self.fabric.counters.batches += 1;
            let mut batch = core::mem::take(&mut self.fabric.batch);
            for frame in batch.drain(..) {
                self.on_packet(PortPeer::at(nic), FabricPacket::new(nic, frame));
            }
            self.fabric.batch = batch;
            self.flush();
        }
        count
    }

    /// Processes the frames that the node's stack has sent.
    pub(super) fn drain_stack_frames(&mut self) {
        for _ in 0..2 * PACKET_BUFFERS_MAX {
            let Some((port, mut packet)) = self.rx.tx.stack.handoff.waiting.pop_front() else {
                return;
            };
            packet.metadata.is_own = true;
            let gateway =
                |network: usize| Some(self.fabric.switches[network].gateway.as_ref()?.port);
            match port.checked_sub(NIC_COUNT).map_or(Some(port), gateway) {
                Some(port) => self.on_packet(PortPeer::with_peer(port, NODE_PEER), packet),
                None => self.recycle(packet),
            }
        }
    }

    pub(super) fn on_packet(&mut self, origin: PortPeer, mut packet: FabricPacket) {
        self.fabric.counters.frames += 1;
        packet.metadata.arrived_at = self.now;
        let from = origin.index();
        let port = &mut self.fabric.ports[from];
        port.received += u64::from(origin.peer != NODE_PEER || from >= NIC_COUNT);
        let (is_direct, partner) = (port.is_direct, port.partner);
        let monitored = port.network.filter(|_| port.is_monitored);
        if let Some(network) = monitored {
            self.mirror(network, &packet);
        }
        if is_direct {
            return match partner.filter(|_| origin.peer != NODE_PEER) {
                None => self.drop_packet(from, packet, FabricDrop::Blocked),
                Some(_) if self.is_over_limit(monitored, from, &packet) => {
                    self.drop_packet(from, packet, FabricDrop::RateLimit)
                }
                Some(partner) => self.send(partner, packet),
            };
        }
        let mut headers = FrameHeaders::default();
        if let Err(reason) = headers.read(origin, &packet.frame) {
            return match self.fabric.ports[from].network {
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
        let flows = &mut self.fabric.flows;
        packet.metadata.flow = flows.find(&headers.key);
        match flows.on_packet(self.now, packet.metadata.flow, packet.frame.len()) {
            Some(verdict) if !headers.bypasses_cache => *verdict,
            _ => self.compute_verdict(headers, packet),
        }
    }

    #[inline]
    pub(super) fn apply_verdict(
        &mut self,
        verdict: &FlowVerdict,
        headers: &FrameHeaders,
        mut packet: FabricPacket,
    ) {
        let (origin, from) = (headers.key.origin, headers.key.origin.index());
        let port = &self.fabric.ports[from];
        let monitored = port.network.filter(|_| port.is_monitored);
        packet.metadata.queue = verdict.queue;
        if verdict.is_shared
            && let Some(copy) = self.copy(&packet)
        {
            match origin.peer {
                NODE_PEER => self.send(from, copy),
                _ => self.deliver_to_stack(from, copy),
            }
        }
        match verdict.vlan != 0 && self.is_over_limit(monitored, from, &packet) {
            true => self.drop_packet(from, packet, FabricDrop::RateLimit),
            false => self.apply_action(verdict, headers, packet),
        }
    }

    #[inline]
    fn is_over_limit(
        &mut self,
        monitored: Option<usize>,
        from: usize,
        packet: &FabricPacket,
    ) -> bool {
        monitored.is_some_and(|network| {
            let limits = [
                &mut self.fabric.ports[from].settings.limit,
                &mut self.fabric.switches[network].limit,
            ];
            !limits
                .into_iter()
                .all(|it| it.try_admit(self.now, packet.frame.len()))
        })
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
        self.fabric.has_more = true;
        let (vm_nics, frame) = (&mut self.rx.tx.stack.vm_nics, &packet.frame);
        match port < NIC_COUNT && vm_nics.deliver(port, frame.bytes(), frame.pending) {
            true => self.recycle(packet),
            false => self.rx.on_buffer(port, packet.into_buffer()),
        }
    }

    /// Allocates a packet; a failure is counted as a drop.
    pub(super) fn new_packet(&mut self, bytes: usize) -> Option<FabricPacket> {
        let frame = self.rx.tx.stack.handoff.pool.take(bytes);
        self.fabric.drops[FabricDrop::NoBuffer as usize] += u64::from(frame.is_none());
        let mut packet = FabricPacket::new(POOL_OWNER, frame?);
        packet.metadata.arrived_at = self.now;
        Some(packet)
    }

    /// Allocates a packet and copies `head` and `rest` into it.
    pub(super) fn packet_from_parts(&mut self, head: &[u8], rest: &[u8]) -> Option<FabricPacket> {
        let mut packet = self.new_packet(head.len() + rest.len())?;
        packet.frame.bytes_mut()[..head.len()].copy_from_slice(head);
        packet.frame.bytes_mut()[head.len()..].copy_from_slice(rest);
        self.fabric.counters.copied_bytes += packet.frame.len() as u64;
        Some(packet)
    }

    pub(super) fn copy(&mut self, packet: &FabricPacket) -> Option<FabricPacket> {
        let mut copy = self.packet_from_parts(packet.frame.bytes(), &[])?;
        (copy.metadata, copy.frame.pending) = (packet.metadata, packet.frame.pending);
        Some(copy)
    }

    pub(super) fn recycle(&mut self, packet: FabricPacket) {
        self.rx.tx.recycle_frame(packet.owner.into(), packet.frame);
    }

    pub(super) fn drop_packet(&mut self, port: usize, packet: FabricPacket, reason: FabricDrop) {
        self.fabric.drops[reason as usize] += 1;
        let port = &mut self.fabric.ports[port];
        port.dropped += 1;
        if matches!(reason, FabricDrop::QueueFull | FabricDrop::Delay) {
            port.queues.shares[usize::from(packet.metadata.queue)].dropped += 1;
        }
        self.recycle(packet);
    }

    pub(super) fn mirror(&mut self, network: usize, packet: &FabricPacket) {
        if let Some(mirror) = &mut self.fabric.switches[network].mirror {
            self.fabric.counters.copied_bytes +=
                mirror.record(self.now, packet.frame.bytes()) as u64;
        }
    }

    /// Applies pending changes; must run before any frame is processed.
    pub(super) fn reconfigure(&mut self) {
        let version = self.rx.tx.stack.firewall.rules_version();
        if core::mem::replace(&mut self.fabric.firewall_version, version) != version {
            self.fabric.flows.invalidate();
        }
        if !core::mem::take(&mut self.fabric.is_changed) {
            return;
        }
        self.fabric.flows.invalidate();
        (0..NIC_COUNT).for_each(|it| self.refresh_nic(it));
        (0..self.fabric.switches.len()).for_each(|it| self.reconfigure_switch(it));
        (0..self.fabric.ports.len()).for_each(|it| self.reconfigure_port(it));
        let (fabric, handoff) = (&mut *self.fabric, &mut self.rx.tx.stack.handoff);
        handoff.is_switched = core::array::from_fn(|it| {
            fabric.ports[it].network.is_some() || fabric.ports[it].is_shaped
        });
        let has_networks = fabric.networks().next().is_some();
        fabric.is_configured = has_networks
            || !fabric.cores.is_empty()
            || handoff.is_switched.contains(&true)
            || fabric.nics.iter().any(|it| it.is_polled);
        if !has_networks {
            handoff.pool.shrink();
        }
    }

    fn refresh_nic(&mut self, index: usize) {
        let port = &mut self.fabric.ports[index];
        port.is_up = false;
        if let Some(nic) = self.rx.tx.nics.port(index) {
            let facts = nic.info();
            (port.name, port.is_up) = (facts.name.into(), facts.is_link_up);
            port.capabilities = PortCapabilities {
                mtu: facts.mtu,
                completes_checksums: facts.has_checksum_offload,
                segments_bytes_max: facts.tso_bytes_max,
            };
            self.fabric.lendable[index] = nic.receive_buffers() * 7 / 8;
            self.fabric.nics[index].is_polled = self.fabric.tuning.polled.contains(facts.name);
            nic.set_polled(self.fabric.nics[index].is_polled);
            let pairs = nic.spread_flows(self.fabric.cores.len());
            for (core, pair) in self.fabric.cores.iter().zip(pairs) {
                core.assign_queues(index, pair);
            }
        }
    }

    fn reconfigure_switch(&mut self, network: usize) {
        let (mut links, has_workloads) =
            ([false; UPLINK_COUNT], self.fabric.has_workloads(network));
        for (index, port) in self.fabric.members(network).filter(|(_, it)| it.is_up) {
            links[uplink_of(index)] |=
                port.is_uplink() && self.fabric.switches[network].is_running();
        }
        let switch = &mut self.fabric.switches[network];
        if switch.admin_state == NetworkState::Deactivating && !has_workloads {
            return self.destroy(network);
        }
        switch
            .addresses
            .remove_if(|at, _| !links[uplink_of(at.index())]);
        if let Some(tree) = &mut switch.tree {
            (0..UPLINK_COUNT).for_each(|it| tree.set_link_state(self.now, it, links[it]));
        }
    }

    fn reconfigure_port(&mut self, index: usize) {
        self.shape_port(index);
        let port = &self.fabric.ports[index];
        if port.kind == PortKind::Workload && !port.is_up && !port.is_persistent {
            self.release_port(index);
        } else if !port.is_up {
            self.drop_queued(index);
        }
        let network = self.fabric.ports[index].network;
        let other = network.and_then(|it| {
            self.fabric
                .members(it)
                .map(|(other, _)| other)
                .find(|it| *it != index)
        });
        let (port, switch) = (
            &mut self.fabric.ports[index],
            network.map(|it| &self.fabric.switches[it]),
        );
        port.is_shaped = port.queues.is_shaped();
        port.is_direct = switch.is_some_and(|it| it.is_direct);
        port.partner = other.filter(|_| port.is_direct && switch.is_some_and(Switch::is_running));
        port.is_monitored = switch.is_some_and(|it| {
            it.mirror.is_some()
                || it
                    .limit
                    .bytes_per_s
                    .or(port.settings.limit.bytes_per_s)
                    .is_some()
        });
    }

    pub(super) fn release_port(&mut self, index: usize) {
        self.drop_queued(index);
        let port = &mut self.fabric.ports[index];
        (port.network, port.settings) = (None, PortSettings::default());
    }

    pub(super) fn destroy(&mut self, network: usize) {
        for index in 0..self.fabric.ports.len() {
            if self.fabric.ports[index].network == Some(network) {
                self.release_port(index);
            }
        }
        let (fabric, tx) = (&mut *self.fabric, &mut self.rx.tx);
        let tombstone = Switch::new(&fabric.switches[network].name, NetworkState::Destroyed);
        let Some(gateway) = core::mem::replace(&mut fabric.switches[network], tombstone).gateway
        else {
            return;
        };
        let interface = gateway.interface;
        fabric
            .forwards
            .retain(|it| !gateway.subnet.contains((*it.to.ip()).into()));
        fabric
            .routes
            .retain(|(one, other)| *one != interface && *other != interface);
        fabric
            .connections
            .close_if(|ingress, it| [ingress.0, it.egress.0].contains(&(interface as u8)));
        tx.stack.routes.remove_if(|it| it.interface == interface);
        tx.stack.interfaces.remove(interface);
        while let Some(waiting) = tx.stack.neighbours.remove_one(interface) {
            waiting.into_iter().for_each(|it| tx.recycle(it.buffer));
        }
    }

    /// Removes expired connections, MAC addresses and leases.
    pub(super) fn sweep(&mut self) {
        let (fabric, now) = (&mut *self.fabric, self.now);
        fabric.sweep_at = now + SWEEP_INTERVAL;
        fabric.collect_core_counters();
        fabric.connections.close_if(|_, it| it.expires <= now);
        for switch in &mut fabric.switches {
            switch
                .addresses
                .remove_if(|_, seen| seen + switch.ageing <= now);
            if let Some(gateway) = &mut switch.gateway
                && let Some(leases) = &mut gateway.leases
                && let Some(own) = self.rx.tx.stack.interfaces.get_mut(gateway.interface)
            {
                for (address, _) in leases.entries.extract_if(.., |_, it| it.expires <= now) {
                    own.floating.retain(|it| *it != address);
                    fabric.leases_changed = true;
                }
            }
        }
    }
}

named_enum! {
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum FabricDrop {
        Malformed => "malformed",
        StackedTags => "stacked VLAN tags",
        Vlan => "VLAN not allowed",
        SpoofedSource => "false source",
        Blocked => "port blocked or down",
        Local => "stays on its link",
        Firewall => "firewall",
        NoRoute => "no route",
        HopLimit => "TTL expired",
        TooLarge => "too large",
        Untranslatable => "not translatable",
        ConnectionsFull => "too many connections",
        LeasesFull => "no address to lease",
        RateLimit => "bandwidth limit",
        QueueFull => "queue full",
        Delay => "delayed too long",
        NoBuffer => "no buffer",
        UnknownPeer => "unknown peer",
        Forged => "forged or replayed",
    }
}
