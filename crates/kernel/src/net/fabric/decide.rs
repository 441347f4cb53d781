//! The slow path: decides what becomes of the frames of a flow.

use super::bpdu::BRIDGES;
use super::classes::{Class, UNKNOWN_LANE};
use super::headers::{FrameKey, Headers, IPV4, Mac};
use super::loss::Loss;
use super::packet::Packet;
use super::path::Path;
use super::port::{Attachment, NODE, PortKind};
use super::router::NextHop;
use super::spanning_tree::PortState;
use super::{CARDS, leases, names};
use core::net::SocketAddrV4;
use rayos_base::tenant::Tenant;
use rayos_firewall::Tuple;
use rayos_socket::packet::Direction;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Way {
    Drop(Loss),
    /// Out of a port of a switch.
    Port(Attachment),
    /// Out of all ports that this one leads to.
    Flood(u8),
    /// Out of a card, whether or not it belongs to a switch.
    Wire(u8),
    /// To the node's interfaces on a card.
    Stack(u8),
    /// To the spanning tree, the DHCP server or the name server of the network.
    Service,
    /// Out of its tunnel.
    Unwrap,
    /// To a next hop whose hardware address the stack has to ask for.
    Resolve,
}

#[derive(Clone, Copy)]
pub struct FlowVerdict {
    pub way: Way,
    /// The VLAN in which it leaves; 0 if it meets no switch.
    pub vlan: u16,
    pub lane: u8,
    /// The class that its DSCP is set to.
    pub mark: Option<Class>,
    pub hop: Option<NextHop>,
    /// A frame for a group on a card: the wire and the node each get what the other one sends.
    pub is_shared: bool,
    /// It holds for this packet only.
    pub is_once: bool,
}

impl Path<'_> {
    #[inline(never)]
    pub(super) fn decide(&mut self, headers: &Headers, packet: &mut Packet) -> FlowVerdict {
        self.fabric.counters.decisions += 1;
        let mut verdict = FlowVerdict {
            way: Way::Service,
            vlan: 0,
            lane: Class::of_dscp(headers.key.dscp).lane(),
            mark: None,
            hop: None,
            is_shared: false,
            is_once: headers.is_notable,
        };
        let way = match headers.key.origin.index() {
            ..CARDS => self.decide_at_card(headers, packet, &mut verdict),
            _ => self.decide_in_switch(headers, packet, &mut verdict),
        };
        verdict.way = way.unwrap_or_else(Way::Drop);
        let sized = (&headers.key, packet.frame.len());
        self.fabric
            .flows
            .remember(self.now, &mut packet.label.flow, sized, verdict);
        verdict
    }

    fn decide_at_card(
        &mut self,
        headers: &Headers,
        packet: &mut Packet,
        verdict: &mut FlowVerdict,
    ) -> Result<Way, Loss> {
        let (key, origin) = (&headers.key, headers.key.origin);
        let is_member = self.fabric.ports[origin.index()].network.is_some();
        verdict.is_shared = is_member && key.to.is_group() && key.vlan == 0 && key.to != BRIDGES;
        if origin.peer == NODE {
            let mut switched = *verdict;
            let way = self.decide_in_switch(headers, packet, &mut switched);
            if verdict.is_shared || matches!(way, Ok(Way::Port(_) | Way::Stack(_))) {
                *verdict = switched;
                return way;
            }
            verdict.is_once = switched.is_once;
            return Ok(Way::Wire(origin.port));
        }
        match self
            .interface_with(origin.index(), key.to)
            .filter(|_| key.vlan == 0)
        {
            Some(interface) if self.is_tunnelled(interface, key) => {
                self.ask_firewall(tuple_of(key, interface), packet)?;
                Ok(Way::Unwrap)
            }
            Some(interface) if key.ether_type == IPV4 => {
                let routed = self.route(interface, (headers, packet), None, verdict)?;
                Ok(routed.unwrap_or(Way::Stack(origin.port)))
            }
            None if is_member => self.decide_in_switch(headers, packet, verdict),
            _ => Ok(Way::Stack(origin.port)),
        }
    }

    fn decide_in_switch(
        &mut self,
        headers: &Headers,
        packet: &mut Packet,
        verdict: &mut FlowVerdict,
    ) -> Result<Way, Loss> {
        let (key, from) = (&headers.key, headers.key.origin.index());
        let port = &self.fabric.ports[from];
        let network = port.network.ok_or(Loss::Blocked)?;
        // Without a tree of its own, a switch passes on that of others, so that they see loops.
        match (
            key.to == BRIDGES && port.is_uplink(),
            &self.fabric.switches[network].tree,
        ) {
            (true, Some(_)) => return Ok(Way::Service),
            (false, _) if key.to.0 & !0xf == BRIDGES.0 => return Err(Loss::Local),
            _ => {}
        }
        verdict.vlan = port.settings.vlan_of(key.vlan).ok_or(Loss::Vlan)?;
        verdict.mark = port.settings.class;
        verdict.lane = verdict.mark.map_or(verdict.lane, Class::lane);
        self.admit(network, key, verdict.vlan)?;
        if key.origin.peer != NODE {
            if let Some(way) = self.decide_at_gateway(network, (headers, packet), verdict)? {
                return Ok(way);
            }
            let gateway = self.fabric.switches[network].gateway.as_ref();
            let interface = self.interface_of(from).or(gateway.map(|it| it.interface));
            self.ask_firewall(tuple_of(key, interface.unwrap_or(usize::MAX)), packet)?;
        }
        self.switch(network, from, key.to, verdict)
    }

    /// Checks the sender's address and its port, and learns where it is.
    fn admit(&mut self, network: usize, key: &FrameKey, vlan: u16) -> Result<(), Loss> {
        let (fabric, from) = (&mut *self.fabric, key.origin.index());
        let is_uplink = fabric.ports[from].is_uplink();
        if key.from.is_group()
            || key.from == Mac(0)
            || fabric.owner_of(network, key.from) != (!is_uplink).then_some(from)
        {
            return Err(Loss::Source);
        }
        let state = fabric.port_state(from);
        let at = if from < CARDS {
            Attachment::at(from)
        } else {
            key.origin
        };
        let addresses = &mut fabric.switches[network].addresses;
        if is_uplink
            && state != PortState::Discarding
            && addresses.learn(self.now, (vlan, key.from), at)
        {
            fabric.flows.invalidate();
        }
        (state == PortState::Forwarding)
            .then_some(())
            .ok_or(Loss::Blocked)
    }

    /// `None` if the frame is not for the gateway.
    fn decide_at_gateway(
        &mut self,
        network: usize,
        (headers, packet): (&Headers, &mut Packet),
        verdict: &mut FlowVerdict,
    ) -> Result<Option<Way>, Loss> {
        let (key, fabric) = (&headers.key, &*self.fabric);
        let gateway = fabric.switches[network].gateway.as_ref();
        let Some(gateway) =
            gateway.filter(|it| fabric.leads(key.origin.index(), it.port, verdict.vlan))
        else {
            return Ok(None);
        };
        let is_addressed = fabric.ports[gateway.port].hardware == Some(key.to);
        let mut target = None;
        match key.udp_port() {
            Some(leases::SERVER_PORT)
                if gateway.leases.is_some() && (is_addressed || key.to == Mac::BROADCAST) =>
            {
                return Ok(Some(Way::Service));
            }
            _ if !is_addressed || key.ether_type != IPV4 => return Ok(None),
            Some(names::PORT) if *key.ends().to.ip() == gateway.address => {
                verdict.is_once = true;
                let is_foreign = names::Query::parse(headers.datagram(&packet.frame))
                    .is_some_and(|it| !it.is_local());
                match fabric.name_server.filter(|_| is_foreign && gateway.has_nat) {
                    Some(server) => target = Some(SocketAddrV4::new(server, names::PORT)),
                    None => return Ok(Some(Way::Service)),
                }
            }
            _ => {}
        }
        let (interface, own) = (gateway.interface, Way::Port(Attachment::at(gateway.port)));
        Ok(self
            .route(interface, (headers, packet), target, verdict)?
            .or(Some(own)))
    }

    /// The way from a port to a hardware address in the verdict's VLAN.
    pub(super) fn switch(
        &self,
        network: usize,
        from: usize,
        to: Mac,
        verdict: &mut FlowVerdict,
    ) -> Result<Way, Loss> {
        let Some(at) = self.fabric.locate(network, verdict.vlan, to) else {
            if !to.is_group() {
                (verdict.lane, verdict.is_once) = (UNKNOWN_LANE, true);
            }
            return Ok(Way::Flood(from as u8));
        };
        match at.index() {
            port if port == from => Err(Loss::Local),
            port if !self.fabric.leads(from, port, verdict.vlan) => Err(Loss::Blocked),
            port if self.is_for_node(port, verdict.vlan, to) => Ok(Way::Stack(at.port)),
            _ => Ok(Way::Port(at)),
        }
    }

    /// Would the node take this frame if it were on the wire of that port?
    pub(super) fn is_for_node(&self, index: usize, vlan: u16, to: Mac) -> bool {
        let port = &self.fabric.ports[index];
        port.kind == PortKind::Card
            && port.settings.untagged == Some(vlan)
            && (to.is_group() || self.interface_with(index, to).is_some())
    }

    fn interface_with(&self, card: usize, hardware: Mac) -> Option<usize> {
        let mut all = self.inlet.out.stack.interfaces.iter();
        Some(
            all.find(|(_, it)| it.port() == Some(card) && Mac::of(it.hardware.0) == hardware)?
                .0,
        )
    }

    pub(super) fn interface_of(&self, card: usize) -> Option<usize> {
        let mut all = self.inlet.out.stack.interfaces.iter();
        Some(
            all.find(|(_, it)| it.port() == Some(card) && it.is_primary)?
                .0,
        )
    }

    pub(super) fn ask_firewall(
        &mut self,
        tuple: Option<Tuple>,
        packet: &Packet,
    ) -> Result<(), Loss> {
        let firewall = &mut self.inlet.out.stack.firewall;
        let passes = tuple.is_none_or(|it| firewall.forwards(self.now, &it, packet.frame.len()));
        passes.then_some(()).ok_or(Loss::Firewall)
    }
}

/// What rules see of an IP packet that comes in there.
pub fn tuple_of(key: &FrameKey, interface: usize) -> Option<Tuple> {
    key.addresses().map(|[source, destination]| Tuple {
        direction: Direction::In,
        interface,
        tenant: Tenant::KERNEL,
        source,
        destination,
        protocol: key.protocol,
        source_port: key.ports[0],
        destination_port: key.ports[1],
    })
}
