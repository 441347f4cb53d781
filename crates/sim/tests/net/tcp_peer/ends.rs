//! Connections that end before everything is said.

use crate::net::tcp_peer::lab::{Lab, socket};
use crate::net::tcp_peer::talk::Talk;
use rayos_base::time::Duration;
use rayos_kernel::config::service::Service;
use smoltcp::socket::tcp::State;
use std::net::SocketAddr;

/// A kernel that sends as fast as the peer reads.
fn flooded() -> (Lab, Talk) {
    let mut lab = Lab::new(1);
    let call = lab.connect(socket(5_000, 5_000), Service::Chargen.port());
    let mut talk = Talk::new(call);
    lab.run_until(|peer| {
        talk.receive(peer, u64::MAX);
        talk.received > 100_000
    });
    (lab, talk)
}

#[test]
fn a_reset_by_the_peer_ends_the_connection() {
    let (mut lab, talk) = flooded();
    lab.peer.socket(talk.socket).abort();
    lab.run_for(Duration::from_millis(10));
    assert_eq!(lab.connections(), 0);
}

#[test]
fn a_reset_by_the_kernel_reaches_the_peer() {
    let (mut lab, talk) = flooded();
    let peer = lab.peer.socket(talk.socket).local_endpoint().unwrap();
    let peer = SocketAddr::new(peer.addr.into(), peer.port);
    let answer = lab.ask(&format!("net close {peer}"));
    assert_eq!(answer["ok"], true, "{answer}");
    lab.run_for(Duration::from_millis(10));
    assert_eq!(lab.peer.socket(talk.socket).state(), State::Closed);
}

#[test]
fn a_peer_that_vanishes_is_given_up_and_may_come_back() {
    for is_window_open in [true, false] {
        let (mut lab, mut talk) = flooded();
        if !is_window_open {
            lab.run_for(Duration::from_secs(1));
        }
        let station = lab.peer.station();
        lab.segment.set_link(station, false);
        lab.run_until(|peer| {
            talk.receive(peer, u64::MAX);
            !peer.socket(talk.socket).can_recv()
        });
        lab.expect_no_connection();

        lab.segment.set_link(station, true);
        // What it still believes to have is refused; a new connection is not.
        lab.peer.socket(talk.socket).send_slice(b"?").unwrap();
        lab.run_until(|peer| peer.socket(talk.socket).state() == State::Closed);
        let call = lab.connect(socket(5_000, 5_000), Service::Echo.port());
        let mut talk = Talk::new(call);
        lab.run_until(|peer| {
            talk.send(peer, 10_000);
            talk.receive(peer, u64::MAX);
            talk.is_at_end(peer)
        });
        assert_eq!(talk.received, 10_000);
    }
}
