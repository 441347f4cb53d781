//! The remote port of a frame, for permissions limited to port ranges.

use super::stack::ETHERNET_HEADER_BYTES;
use rayos_socket::ip::IpHeader;
use rayos_socket::packet::{Direction, protocol};
use smoltcp::wire::{EthernetFrame, EthernetProtocol};

/// The port reported for a malformed frame. It matches no port range.
const INVALID_PORT: u16 = 0;

/// Returns the frame's remote port, or `None` for protocols without ports and for non-initial fragments. A malformed
/// frame yields port 0.
pub fn remote_port(frame: &[u8], direction: Direction) -> Option<u16> {
    let Ok(frame) = EthernetFrame::new_checked(frame) else {
        return Some(INVALID_PORT);
    };
    if !matches!(
        frame.ethertype(),
        EthernetProtocol::Ipv4 | EthernetProtocol::Ipv6
    ) {
        return None;
    }
    let packet = frame.into_inner().get(ETHERNET_HEADER_BYTES..);
    let packet = packet.unwrap_or_default();
    let Ok(header) = IpHeader::parse(packet) else {
        return Some(INVALID_PORT);
    };
    let is_later = header.fragment.is_some_and(|fragment| fragment.offset > 0);
    if is_later || !matches!(header.protocol, protocol::TCP | protocol::UDP) {
        return None;
    }
    let payload = packet.get(header.payload_start..header.end);
    let port = match (payload, direction) {
        (Some([_, _, high, low, ..]), Direction::Out) => u16::from_be_bytes([*high, *low]),
        (Some([high, low, _, _, ..]), Direction::In) => u16::from_be_bytes([*high, *low]),
        _ => INVALID_PORT,
    };
    Some(port)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_base::prng::Prng;
    use std::vec::Vec;

    /// Builds a frame that holds an IPv6 packet with the given next header and payload.
    fn frame(next: u8, payload: &[u8]) -> Vec<u8> {
        let mut frame = std::vec![0; 12];
        frame.extend([0x86, 0xdd, 0x60, 0, 0, 0]);
        frame.extend((payload.len() as u16).to_be_bytes());
        frame.extend([next, 64]);
        frame.extend([0xfe; 32]);
        frame.extend(payload);
        frame
    }

    fn ports(frame: &[u8]) -> [Option<u16>; 2] {
        [Direction::In, Direction::Out].map(|direction| remote_port(frame, direction))
    }

    #[test]
    fn remote_port_is_the_source_inbound_and_the_destination_outbound() {
        let udp = [0x12, 0x34, 0, 80, 0, 9, 0, 0, 1];
        for next in [protocol::UDP, protocol::TCP] {
            assert_eq!(ports(&frame(next, &udp)), [Some(0x1234), Some(80)]);
        }
        // ICMP and ARP have no ports.
        assert_eq!(ports(&frame(protocol::ICMPV6, &udp)), [None; 2]);
        let mut arp = frame(protocol::UDP, &udp);
        arp[12..14].copy_from_slice(&[8, 6]);
        assert_eq!(ports(&arp), [None; 2]);
    }

    #[test]
    fn only_the_first_fragment_has_a_port() {
        let udp = [0x12, 0x34, 0, 80, 0, 0, 0, 0];
        let fragment = |offset: u8| [[17, 0, 0, offset | 1, 0, 0, 0, 7], udp].concat();
        assert_eq!(ports(&frame(44, &fragment(0))), [Some(0x1234), Some(80)]);
        assert_eq!(ports(&frame(44, &fragment(8))), [None; 2]);
    }

    #[test]
    fn malformed_frames_yield_port_zero_and_never_panic() {
        assert_eq!(ports(&[]), [Some(0); 2]);
        assert_eq!(ports(&frame(protocol::UDP, &[1, 2, 3])), [Some(0); 2]);
        let mut cut = frame(protocol::UDP, &[1; 12]);
        cut.truncate(60);
        assert_eq!(ports(&cut), [Some(0); 2]);
        let mut prng = Prng::new(5);
        for _ in 0..20_000 {
            let mut bytes = frame(protocol::UDP, &[0x77; 40]);
            for _ in 0..prng.below(6) {
                let index = prng.below(bytes.len() as u64) as usize;
                bytes[index] = prng.below(256) as u8;
            }
            bytes.truncate(prng.below(bytes.len() as u64 + 1) as usize);
            ports(&bytes);
        }
    }
}
