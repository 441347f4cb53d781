//! Transmit offloads of a simulated NIC: checksums and TCP segmentation.

use rayos_base::network_port::Offload;
use rayos_socket::checksum::{InternetChecksum, checksum};
use smoltcp::wire::{Ipv4Packet, Ipv6Packet, TcpPacket};

const ETHERNET_HEADER_BYTES: usize = 14;
const TCP: u8 = 6;

/// Applies `offload` to `frame` as a NIC would, and passes each resulting frame to `send`.
pub fn apply(frame: &mut [u8], offload: Offload, send: &mut dyn FnMut(&[u8])) {
    match offload {
        Offload::None => send(frame),
        Offload::Checksum { start, offset } => {
            complete(frame, usize::from(start), usize::from(offset));
            send(frame);
        }
        Offload::Segments {
            start,
            offset,
            headers_bytes,
            segment_bytes,
            is_ipv6,
        } => {
            let start = usize::from(start);
            let offset = usize::from(offset);
            let (headers, payload) = frame.split_at(usize::from(headers_bytes));
            let size = usize::from(segment_bytes).max(1);

            for (index, chunk) in payload.chunks(size).enumerate() {
                let mut segment = [headers, chunk].concat();
                let (link, tcp) = segment.split_at_mut(start);
                let sum = update_ip(
                    &mut link[ETHERNET_HEADER_BYTES..],
                    is_ipv6,
                    index,
                    tcp.len(),
                );

                let mut tcp = TcpPacket::new_unchecked(tcp);
                tcp.set_seq_number(tcp.seq_number() + index * size);
                if (index + 1) * size < payload.len() {
                    tcp.set_fin(false);
                    tcp.set_psh(false);
                }
                tcp.set_checksum(sum.partial_sum());

                complete(&mut segment, start, offset);
                send(&segment);
            }
        }
    }
}

/// Fills in the checksum of the bytes from `start` onwards. The checksum field must already hold the sum of the
/// pseudo-header.
fn complete(frame: &mut [u8], start: usize, offset: usize) {
    let value = match checksum(&frame[start..]) {
        0 => u16::MAX,
        value => value,
    };
    frame[start + offset..start + offset + 2].copy_from_slice(&value.to_be_bytes());
}

/// Adapts the IP header to segment number `index`, and returns the sum of its pseudo-header.
fn update_ip(header: &mut [u8], is_ipv6: bool, index: usize, tcp_bytes: usize) -> InternetChecksum {
    let total_bytes = header.len() + tcp_bytes;
    let (source, destination) = if is_ipv6 {
        let mut ip = Ipv6Packet::new_unchecked(header);
        ip.set_payload_len(tcp_bytes as u16);
        (ip.src_addr().into(), ip.dst_addr().into())
    } else {
        let mut ip = Ipv4Packet::new_unchecked(header);
        ip.set_total_len(total_bytes as u16);
        ip.set_ident(ip.ident().wrapping_add(index as u16));
        ip.fill_checksum();
        (ip.src_addr().into(), ip.dst_addr().into())
    };
    InternetChecksum::pseudo_header(source, destination, TCP, tcp_bytes)
}
