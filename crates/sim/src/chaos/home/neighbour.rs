//! A host on the LAN that keeps asking who has the containers' addresses.
//!
//! A container that should have ended gives itself away only when somebody asks for its address.

use crate::segment::{Segment, SegmentPort};
use rayos_base::time::{Duration, Instant};
use smoltcp::wire::{
    ArpOperation, ArpPacket, ArpRepr, EthernetAddress, EthernetFrame, EthernetProtocol,
    EthernetRepr,
};
use std::net::Ipv4Addr;

const OWN_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 97);
const ASK_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Neighbour {
    port: SegmentPort,
    addresses: Vec<Ipv4Addr>,
    due: Instant,
}

impl Neighbour {
    pub fn new(lan: &Segment, addresses: Vec<Ipv4Addr>) -> Self {
        Self {
            port: lan.add_port("neighbour"),
            addresses,
            due: Instant::ZERO,
        }
    }

    pub fn poll(&mut self, now: Instant) {
        // The guests report their answers themselves.
        self.port.advance(now);
        while self.port.receive_bytes().is_some() {}

        if now < self.due {
            return;
        }
        self.due = now + ASK_INTERVAL;
        let own = EthernetAddress(self.port.hardware_address());
        for address in &self.addresses {
            self.port.send(&arp_request(own, *address));
        }
    }
}

fn arp_request(own: EthernetAddress, target: Ipv4Addr) -> Vec<u8> {
    let header = EthernetRepr {
        src_addr: own,
        dst_addr: EthernetAddress::BROADCAST,
        ethertype: EthernetProtocol::Arp,
    };
    let request = ArpRepr::EthernetIpv4 {
        operation: ArpOperation::Request,
        source_hardware_addr: own,
        source_protocol_addr: OWN_ADDRESS,
        target_hardware_addr: EthernetAddress::default(),
        target_protocol_addr: target,
    };

    let bytes = vec![0; header.buffer_len() + request.buffer_len()];
    let mut frame = EthernetFrame::new_unchecked(bytes);
    header.emit(&mut frame);
    request.emit(&mut ArpPacket::new_unchecked(frame.payload_mut()));
    frame.into_inner()
}
