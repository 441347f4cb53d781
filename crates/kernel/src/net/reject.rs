//! Answers to packets that the firewall rejects.

use super::icmp::IcmpError;
use super::ip::IpHeader;
use super::rx::{Ingress, Rx};
use super::transport::TransportHeader;
use super::tx::IpParameters;
use rayos_socket::packet::protocol;
use smoltcp::wire::{TcpPacket, TcpSeqNumber};

const TCP_HEADER_BYTES: usize = 20;

impl Rx<'_> {
    /// A reset for TCP, an ICMP error for others.
    pub(super) fn reject(
        &mut self,
        ingress: &Ingress,
        header: &IpHeader,
        packet: &[u8],
        parsed: &TransportHeader,
    ) {
        if header.protocol != protocol::TCP {
            self.tx
                .send_icmp_error(ingress, packet, IcmpError::Prohibited);
            return;
        }
        let payload = packet.get(header.payload_start..).unwrap_or_default();
        let Ok(segment) = TcpPacket::new_checked(payload) else {
            return;
        };
        if segment.rst() || ingress.is_multicast {
            return;
        }
        let now = self.tx.now;
        if self.tx.stack.icmp_error_limit.take(now, 1).is_err() {
            self.tx.stack.icmp_errors_withheld += 1;
            return;
        }
        let Some(path) = self
            .tx
            .reply_path(ingress, header.destination, header.source)
        else {
            return;
        };
        let content = IpParameters::new(protocol::TCP, TCP_HEADER_BYTES);
        let (from, to) = (parsed.destination_port, parsed.source_port);
        self.tx.send_best_effort(&path, content, &mut |bytes| {
            bytes.fill(0);
            let mut reset = TcpPacket::new_unchecked(bytes);
            reset.set_header_len(TCP_HEADER_BYTES as u8);
            reset.set_src_port(from);
            reset.set_dst_port(to);
            reset.set_rst(true);
            // As for a port that is closed (RFC 9293 3.10.7.1).
            if segment.ack() {
                reset.set_seq_number(segment.ack_number());
            } else {
                let length = segment.segment_len();
                reset.set_seq_number(TcpSeqNumber(0));
                reset.set_ack_number(segment.seq_number() + length);
                reset.set_ack(true);
            }
        });
    }
}
