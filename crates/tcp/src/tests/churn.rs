//! Opening and closing many connections leaks nothing.

use super::pressure::{peer, syn};
use super::simulation::{LinkConditions, Simulation, address};
use crate::limits::{TCP_HALF_OPEN_MAX, TCP_TIME_WAIT_MAX};
use crate::{Tcp, TcpError, TcpEvent};
use rayos_base::seeds::short_or_long;
use rayos_base::tenant::Tenant;
use rayos_base::time::Duration;
use rayos_socket::packet::Endpoint;
use std::vec::Vec;

/// Runs one request and response, then closes from either side or aborts.
fn serve_one(sim: &mut Simulation, round: usize) {
    let (client, server) = sim.open();
    assert_eq!(sim.sides[0].write(client, b"ping"), 4);
    sim.run_for(Duration::from_millis(15));
    assert_eq!(sim.sides[1].readable(server), b"ping");
    sim.sides[1].consume(server, 4);
    assert_eq!(sim.sides[1].write(server, b"pong"), 4);
    match round % 4 {
        0 => sim.sides[1].release(server),
        1 => sim.sides[0].shutdown(client),
        2 => sim.sides[0].abort(client),
        _ => {}
    }
    sim.run_for(Duration::from_millis(15));
    sim.sides[0].release(client);
    sim.sides[1].release(server);
    assert_eq!(sim.sides[0].status(client), None);
    sim.run_for(Duration::from_millis(40));
}

#[test]
fn a_thousand_connections_leave_every_pool_as_it_was() {
    let rounds = short_or_long(1_000, 100_000);
    let mut sim = Simulation::new(1, LinkConditions::default());
    sim.is_checked = false;
    for round in 0..rounds {
        serve_one(&mut sim, round);
        while sim.sides[0].next_event(0).is_some() {}
        if round % 100 == 0 {
            sim.sides.iter().for_each(Tcp::assert_consistent);
        }
    }
    sim.run_for(Duration::from_secs(300));
    for tcp in &sim.sides {
        assert_eq!(tcp.in_use(), [0; 4]);
        assert!(tcp.view().time_wait.high_water <= Some(TCP_TIME_WAIT_MAX as u64));
    }
    assert_eq!(
        sim.sides[1].view().counters.connections_accepted,
        rounds as u64
    );
}

#[test]
fn a_full_table_refuses_new_connections_and_serves_existing_ones() {
    // Memory for eight connections.
    let mut sim = Simulation::with_memory(2, LinkConditions::default(), [16 << 20, 8 * 2048]);
    let pairs: Vec<_> = (0..8).map(|_| sim.open()).collect();
    let late = sim.connect();
    sim.run_for(Duration::from_millis(500));
    assert_eq!(sim.sides[1].accept(sim.listener), None);
    assert!(sim.sides[1].view().counters.connections_refused > 0);
    let (client, server) = pairs[3];
    assert_eq!(sim.sides[0].write(client, &[5; 3000]), 3000);
    sim.run_for(Duration::from_millis(100));
    assert_eq!(sim.sides[1].readable(server).len(), 3000);
    // A slot becomes free, and the late connection gets it.
    sim.sides[1].abort(pairs[0].1);
    sim.sides[1].release(pairs[0].1);
    sim.run_for(Duration::from_secs(30));
    assert!(sim.sides[1].accept(sim.listener).is_some());
    assert_eq!(sim.sides[0].status(late).and_then(|it| it.end), None);
    // Outbound connections are not evicted.
    let mut tcp = Tcp::new([0; 16], 2048);
    let remote = Endpoint::new(address(0), 9);
    let mut connect = |now| tcp.connect(now, Tenant::KERNEL, address(1), remote);
    assert!(connect(sim.now).is_ok());
    let later = sim.now + Duration::from_secs(100);
    assert_eq!(connect(later), Err(TcpError::ConnectionsFull));
}

#[test]
fn a_syn_flood_does_not_affect_open_connections() {
    let mut sim = Simulation::new(3, LinkConditions::default());
    let (client, server) = sim.open();
    for index in 0..4 * TCP_HALF_OPEN_MAX as u32 {
        let remote = peer(index, index as u16);
        sim.sides[1].inject(sim.now, 80, remote, &syn(index), &[]);
    }
    sim.sides[1].assert_consistent();
    let counters = sim.sides[1].view().counters;
    assert_eq!(counters.cookies_sent, 3 * TCP_HALF_OPEN_MAX as u64);
    assert_eq!(sim.sides[0].write(client, b"still here"), 10);
    sim.run_for(Duration::from_millis(100));
    assert_eq!(sim.sides[1].readable(server), b"still here");
    // The flood never completes a handshake; new connections still succeed.
    sim.open();
    sim.run_for(Duration::from_secs(100));
    assert_eq!(sim.sides[1].view().half_open.used, Some(0));
}

#[test]
fn events_are_delivered_once_and_in_order() {
    let mut sim = Simulation::new(4, LinkConditions::default());
    let (client, server) = sim.open();
    let block = sim.sides[0].fill(client, &[1; 50_000]);
    assert!(block >= 256 * 1024 && sim.sides[0].write_space(client) == 0);
    sim.run_for(Duration::from_millis(500));
    let events = core::iter::from_fn(|| sim.sides[1].next_event(0)).collect::<Vec<_>>();
    assert_eq!(events, [(server, TcpEvent::Readable)]);
    sim.sides[1].drain(server);
    sim.run_for(Duration::from_millis(500));
    sim.sides[1].abort(server);
    sim.run_for(Duration::from_millis(500));
    let events = core::iter::from_fn(|| sim.sides[0].next_event(0)).collect::<Vec<_>>();
    let expected =
        [TcpEvent::Opened, TcpEvent::Writable, TcpEvent::Closed].map(|event| (client, event));
    assert_eq!(events, expected);
    sim.sides[0].release(client);
    sim.sides[1].release(server);
    assert_eq!(sim.sides[0].readable(client), b"");
    assert_eq!(sim.sides[0].write(client, b"x"), 0);
}

#[test]
fn closing_a_listener_aborts_unaccepted_connections() {
    let mut sim = Simulation::new(5, LinkConditions::default());
    let client = sim.connect();
    sim.run_for(Duration::from_millis(50));
    sim.connect();
    sim.run_for(Duration::from_millis(6));
    let listener = sim.listener;
    sim.sides[1].unlisten(listener);
    sim.run_for(Duration::from_millis(50));
    assert!(sim.sides[0].status(client).unwrap().end.is_some());
    assert_eq!(sim.sides[1].in_use()[..2], [0; 2]);
    assert_eq!(sim.sides[1].accept(listener), None);
    assert!(sim.sides[1].listen(Tenant::KERNEL, None, 80, 1).is_ok());
    assert_eq!(
        sim.sides[1].listen(Tenant::KERNEL, None, 80, 1),
        Err(TcpError::PortInUse)
    );
}
