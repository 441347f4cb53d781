//! Connections that end in the middle of a transfer.

use crate::net::tcp_peer::lab::{Lab, socket};
use crate::net::tcp_peer::stream::PatternStream;
use rayos_base::time::Duration;
use rayos_kernel::cmdline::values::TestService;
use smoltcp::socket::tcp::State;
use std::net::SocketAddr;

/// Sets up a kernel that sends as fast as the peer reads.
fn flooded() -> (Lab, PatternStream) {
    let mut lab = Lab::new(1);
    let call = lab.connect(socket(5_000, 5_000), TestService::Chargen.port());
    let mut stream = PatternStream::new(call);
    lab.run_until(|peer| {
        stream.receive(peer, u64::MAX);
        stream.received > 100_000
    });
    (lab, stream)
}

#[test]
fn a_reset_by_the_peer_ends_the_connection() {
    let (mut lab, stream) = flooded();
    lab.peer.socket(stream.socket).abort();
    lab.run_for(Duration::from_millis(10));
    assert_eq!(lab.connection_count(), 0);
}

#[test]
fn a_reset_by_the_kernel_reaches_the_peer() {
    let (mut lab, stream) = flooded();
    let peer = lab.peer.socket(stream.socket).local_endpoint().unwrap();
    let peer = SocketAddr::new(peer.addr.into(), peer.port);
    let answer = lab.ask(&format!("net close {peer}"));
    assert_eq!(answer["ok"], true, "{answer}");
    lab.run_for(Duration::from_millis(10));
    assert_eq!(lab.peer.socket(stream.socket).state(), State::Closed);
}

#[test]
fn a_peer_that_vanishes_times_out_and_can_reconnect() {
    for is_window_open in [true, false] {
        let (mut lab, mut stream) = flooded();
        if !is_window_open {
            lab.run_for(Duration::from_secs(1));
        }
        let index = lab.peer.port_index();
        lab.segment.set_link(index, false);
        lab.run_until(|peer| {
            stream.receive(peer, u64::MAX);
            !peer.socket(stream.socket).can_recv()
        });
        lab.expect_no_connection();

        lab.segment.set_link(index, true);
        // The stale connection is reset; a new one works.
        lab.peer.socket(stream.socket).send_slice(b"?").unwrap();
        lab.run_until(|peer| peer.socket(stream.socket).state() == State::Closed);
        let call = lab.connect(socket(5_000, 5_000), TestService::Echo.port());
        let mut stream = PatternStream::new(call);
        lab.run_until(|peer| {
            stream.send(peer, 10_000);
            stream.receive(peer, u64::MAX);
            stream.is_at_end(peer)
        });
        assert_eq!(stream.received, 10_000);
    }
}
