//! Unreachable hosts are reported promptly, with the reason.

use super::*;
use crate::ping::PingView;
use crate::tx::Unreachable;
use Unreachable::{Filtered, Host, Network, NoRoute, Port, TimeExceeded};
use rayos_socket::checksum::checksum;
use rayos_socket::packet::Endpoint;
use rayos_tcp::TcpCloseReason;

fn ping(rig: &mut Rig, target: [u8; 4], span: Duration) -> PingView {
    let result = rig.ping(target);
    rig.run_for(span);
    result.try_recv().unwrap().unwrap()
}

/// Connects, waits for `span` and returns why the connection ended, if it did.
fn connect(rig: &mut Rig, to: [u8; 4], span: Duration) -> Option<TcpCloseReason> {
    let remote = Endpoint::new(to.into(), 80);
    let now = rig.now;
    let source = OWN_IP.into();
    let id = rig.tcp.connect(now, TENANT, source, remote);
    let id = id.unwrap();
    rig.run_for(span);
    rig.tcp.status(id).unwrap().end
}

/// An ICMP error about the last packet that went out.
fn error(rig: &mut Rig, kind: u8, code: u8) -> Vec<u8> {
    let sent = rig.take_sent();
    let quoted = sent.iter().rev().find(|frame| frame[12..14] == [8, 0]);
    let mut message = std::vec![kind, code, 0, 0, 0, 0, 0, 0];
    message.extend_from_slice(&quoted.unwrap()[14..]);
    let sum = checksum(&message);
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    from_peer(1, &message)
}

#[test]
fn neighbour_resolution_fails_after_three_solicitations() {
    let mut rig = Rig::new();
    let dead = [10, 0, 0, 9];
    let view = ping(&mut rig, dead, Duration::from_millis(3100));
    assert_eq!((view.is_done, view.error), (true, Some(Host)));
    let end = connect(&mut rig, dead, Duration::from_millis(3100));
    assert_eq!(end, Some(TcpCloseReason::HostUnreachable));
}

#[test]
fn an_icmp_error_ends_pings_and_connection_attempts() {
    for (kind, code, reason, end) in [
        (3, 0, Network, TcpCloseReason::Unreachable),
        (3, 1, Host, TcpCloseReason::HostUnreachable),
        (3, 3, Port, TcpCloseReason::Refused),
        (3, 13, Filtered, TcpCloseReason::HostUnreachable),
        (11, 0, TimeExceeded, TcpCloseReason::HostUnreachable),
    ] {
        let mut rig = Rig::with_peer();
        let far = [192, 0, 2, 1];
        let result = rig.ping(far);
        rig.tick();
        let icmp_error = error(&mut rig, kind, code);
        rig.inject(&icmp_error);
        let view = result.try_recv().unwrap().unwrap();
        assert_eq!((view.is_done, view.error), (true, Some(reason)));
        assert_eq!(connect(&mut rig, far, Duration::from_millis(1)), None);
        let icmp_error = error(&mut rig, kind, code);
        rig.inject(&icmp_error);
        let ends = rig.tcp.connections();
        let ends = ends.filter(|(_, known)| known.state.name() != "closed");
        assert_eq!(ends.count(), 0, "{end:?}");
    }
}

#[test]
fn a_ping_without_a_route_fails_at_once() {
    let mut rig = Rig::new();
    rig.stack.routes.remove_if(|route| route.gateway.is_some());
    let view = ping(&mut rig, [192, 0, 2, 1], Duration::from_millis(1));
    assert_eq!((view.is_done, view.error), (true, Some(NoRoute)));
}

#[test]
fn an_ipv6_parameter_problem_points_at_the_offending_byte() {
    use super::fuzz::{icmpv6, ipv6, own_ipv6};
    const UNASSIGNED_PROTOCOL: u8 = 200;
    const IPV6_START: usize = 14;
    const ICMP_START: usize = IPV6_START + 40;

    let mut rig = Rig::new();
    let header = [135, 0, 0, 0, 0, 0, 0, 0];
    let solicitation = [&header[..], &own_ipv6().octets(), &[1, 1], &PEER_MAC].concat();
    rig.inject(&ipv6(58, 255, &[], &icmpv6(solicitation)));
    let mut code_and_pointer = |frame: &[u8]| {
        let sent = rig.inject(frame);
        let error = sent.iter().find(|it| it[ICMP_START] == 4).unwrap();
        (error[ICMP_START + 1], error[ICMP_START + 7])
    };

    let unknown = |chain| ipv6(UNASSIGNED_PROTOCOL, 64, chain, b"payload");
    assert_eq!(code_and_pointer(&unknown(&[])), (1, 6));
    assert_eq!(code_and_pointer(&unknown(&[60, 60])), (1, 48));
    // Hop-by-Hop Options may only come first.
    assert_eq!(code_and_pointer(&unknown(&[60, 0])), (1, 40));
    // Pad1, a PadN of three bytes, and an unknown option that must be reported.
    let mut frame = unknown(&[60]);
    frame[IPV6_START + 42..][..6].copy_from_slice(&[0, 1, 1, 0, 0x9e, 0]);
    assert_eq!(code_and_pointer(&frame), (2, 46));
}
