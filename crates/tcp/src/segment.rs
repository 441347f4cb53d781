//! The interface between TCP and IP: incoming and outgoing segments.

use crate::Flow;
use core::net::IpAddr;
use rayos_base::tenant::Tenant;

/// A received segment with a valid checksum. `header` and `payload` borrow from the frame.
#[derive(Clone, Copy, Debug)]
pub struct IncomingSegment<'a> {
    pub flow: Flow,
    /// The TCP header with its options.
    pub header: &'a [u8],
    pub payload: &'a [u8],
}

/// A segment to send. If the payload exceeds `segment_bytes`, it is split by the sink or by the device (TSO).
#[derive(Clone, Copy, Debug)]
pub struct OutgoingSegment<'a> {
    pub flow: Flow,
    /// The TCP header with its options; the sink fills in the checksum.
    pub header: &'a [u8],
    /// The payload as consecutive slices, which may be empty.
    pub payload: &'a [&'a [u8]],
    /// The maximum payload of one segment on the wire.
    pub segment_bytes: usize,
}

/// The properties of the path to an address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Route {
    /// The local address to send from.
    pub source: IpAddr,
    /// The path MTU.
    pub mtu: usize,
    /// The maximum payload of an `OutgoingSegment`: one wire segment, or a batch of them.
    pub payload_bytes_max: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SendError {
    /// No buffer is free or the neighbour is being resolved; retry when notified.
    Busy,
    /// There is no route to the address.
    Unreachable,
    /// The firewall denied the packet.
    Forbidden,
    /// The packet exceeds the maximum size for the path.
    TooLarge,
}

/// Where segments go: the IP layer, or a simulated wire in a test.
pub trait SegmentSink {
    fn route(&mut self, tenant: Tenant, source: Option<IpAddr>, to: IpAddr) -> Option<Route>;
    /// Returns the number of payload bytes that were left over because the sink became busy within a batch.
    fn send(&mut self, segment: &OutgoingSegment<'_>) -> Result<usize, SendError>;
}
