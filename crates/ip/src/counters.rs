//! Interface and protocol counters, and drop reasons.

use core::ops::Index;
use rayos_base::measurement::{CounterField, Value};

named_enum! {
    /// Why a frame or packet was dropped.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum DropReason {
        /// The frame is too short, or contains neither ARP nor IP.
        Frame => "unknown frame type",
        /// The source address is one of this node's own, or is not a valid host address.
        Source => "invalid source",
        /// Sent to another host.
        NotForUs => "for another host",
        /// The tenant has exceeded its quota.
        Quota => "over quota",
        /// A header is inconsistent with itself or with the frame length.
        Malformed => "malformed",
        Checksum => "bad checksum",
        Firewall => "firewall",
        /// Fragments overlap, or exceed the count or size limit.
        Fragment => "bad fragments",
        /// Reassembly timed out before all fragments arrived.
        FragmentLate => "missing fragments",
        /// No memory is available to reassemble another datagram.
        FragmentFull => "too many fragments",
        /// No listener on the port, or an unknown protocol.
        NoListener => "no listener",
        /// Packets arrived faster than the service could read them.
        QueueFull => "queue full",
        /// No transmit buffer was available.
        NoFrame => "no free buffer",
        NoRoute => "no route",
        /// The next hop does not answer.
        Neighbour => "neighbour unreachable",
        /// The neighbour table is full.
        NeighbourFull => "neighbour table full",
        /// The packet exceeds the maximum size that can be sent.
        TooLarge => "too large",
        LinkDown => "link down",
    }
}

/// The number of dropped packets for each reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DropCounters([u64; DropReason::ALL.len()]);

impl DropCounters {
    pub const fn increment(&mut self, reason: DropReason) {
        self.0[reason as usize] += 1;
    }

    pub fn total(&self) -> u64 {
        self.0.iter().sum()
    }

    /// Returns the number of drops caused by a table, queue or pool that was temporarily full.
    pub fn overflow_count(&self) -> u64 {
        let full = [
            DropReason::FragmentFull,
            DropReason::QueueFull,
            DropReason::NoFrame,
            DropReason::NeighbourFull,
        ];
        full.into_iter().map(|reason| self[reason]).sum()
    }
}

impl Index<DropReason> for DropCounters {
    type Output = u64;

    fn index(&self, reason: DropReason) -> &u64 {
        &self.0[reason as usize]
    }
}

impl CounterField for DropCounters {
    fn value(&self) -> Value<'_> {
        Value::Counter(self.total())
    }
}

counters! {
    /// Traffic counters of one interface.
    #[derive(Copy)]
    pub struct InterfaceCounters: "interface" {
        /// Frames that an interface has received.
        received_frames,
        /// Bytes that an interface has received.
        received_bytes,
        /// Frames that an interface has sent.
        sent_frames,
        /// Bytes that an interface has sent.
        sent_bytes,
        /// Incoming frames and packets that were dropped.
        received_drops: DropCounters,
        /// Outgoing frames and packets that were dropped.
        sent_drops: DropCounters,
    }
}

counters! {
    /// Packet counters of one protocol.
    #[derive(Copy)]
    pub struct ProtocolCounters: "protocol" {
        /// Packets received, per protocol.
        received,
        /// Packets sent, per protocol.
        sent,
        /// Packets with a wrong length, header or checksum.
        errors,
    }
}

/// The counters of all protocols.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ProtocolStats {
    pub arp: ProtocolCounters,
    pub ipv4: ProtocolCounters,
    pub ipv6: ProtocolCounters,
    pub icmp: ProtocolCounters,
    pub icmpv6: ProtocolCounters,
    pub udp: ProtocolCounters,
    pub tcp: ProtocolCounters,
}

impl ProtocolStats {
    pub const fn by_protocol(&self) -> [(&'static str, ProtocolCounters); 7] {
        [
            ("arp", self.arp),
            ("ipv4", self.ipv4),
            ("ipv6", self.ipv6),
            ("icmp", self.icmp),
            ("icmpv6", self.icmpv6),
            ("udp", self.udp),
            ("tcp", self.tcp),
        ]
    }
}
