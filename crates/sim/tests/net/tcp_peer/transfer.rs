//! Tests transfers in both directions, verifying every byte.

use crate::net::tcp_peer::lab::{LOSSES, Lab, SEEDS};
use crate::net::tcp_peer::stream::PatternStream;
use rayos_base::seeds::seeds;
use rayos_base::time::Duration;
use rayos_kernel::cmdline::values::TestService;

const BYTES_MAX: u64 = 100_000;

/// Sends data to the echo service, shuts down writing, and reads until the kernel's FIN.
fn run_echo(seed: u64) -> Lab {
    let mut lab = Lab::new(seed);
    lab.inject_faults(&LOSSES);
    let socket = lab.socket();
    let total = lab.prng.below(BYTES_MAX);
    let mut stream = PatternStream::new(lab.connect(socket, TestService::Echo.port()));
    lab.run_until(|peer| {
        stream.send(peer, total);
        stream.receive(peer, u64::MAX);
        stream.is_at_end(peer)
    });
    assert_eq!(stream.received, total);
    lab.expect_no_connection();
    lab
}

#[test]
fn echo_returns_every_byte_for_any_seed() {
    for seed in seeds(SEEDS) {
        run_echo(seed);
    }
}

#[test]
fn the_same_seed_gives_the_same_frames_at_the_same_time() {
    let [one, other] = [run_echo(5), run_echo(5)];
    assert_eq!(one.segment.counters(), other.segment.counters());
    assert_eq!(one.world.now(), other.world.now());
}

#[test]
fn the_kernel_reads_what_the_peer_has_sent_for_any_seed() {
    for seed in seeds(SEEDS) {
        let mut lab = Lab::new(seed);
        lab.inject_faults(&LOSSES);
        let socket = lab.socket();
        let total = lab.prng.below(BYTES_MAX);
        let mut stream = PatternStream::new(lab.connect(socket, TestService::Discard.port()));
        lab.run_until(|peer| {
            stream.send(peer, total);
            stream.is_at_end(peer)
        });
        let services = lab.ask("net services | where service=discard");
        let row = &services["report"][0]["rows"][0];
        assert_eq!(row[10], total);
        assert_eq!(row[11], format!("{:016x}", stream.sent.value()));
        lab.expect_no_connection();
    }
}

#[test]
fn a_peer_that_reads_now_and_then_gets_everything_for_any_seed() {
    for seed in seeds(SEEDS) {
        let mut lab = Lab::new(seed);
        lab.inject_faults(&LOSSES);
        let socket = lab.socket();
        let mut stream = PatternStream::new(lab.connect(socket, TestService::Chargen.port()));
        let mut total = 0;
        for _ in 0..5 {
            // Pause for long enough that the receive window closes and the kernel probes it.
            let pause = Duration::from_millis(lab.prng.below(100_000));
            lab.run_for(pause);
            total += lab.prng.below(BYTES_MAX / 5);
            lab.run_until(|peer| {
                stream.receive(peer, total);
                stream.received == total
            });
        }
        // If the reset is lost, the kernel's next segment triggers another.
        lab.peer.socket(stream.socket).abort();
        lab.expect_no_connection();
    }
}
