//! An overloaded 100 Mbit/s port, in simulated time.

use super::site::{Host::Wire, *};

const BYTES_PER_S: f64 = 12_500_000.0;
const STEP_US: u64 = 20;
const STEPS: u64 = 25_000;

/// A traffic stream: DSCP, frame size in bytes, and interval between frames in steps.
type Stream = (u8, usize, u64);
const FLOOD: Stream = (8, 1514, 3);
const CONTROL: Stream = (48, 100, 37);

/// Returns each stream's share of the port's rate and its P99 latency in microseconds, once the queues are full.
fn offer<const N: usize>(commands: &[&str], streams: [Stream; N]) -> [(f64, u64); N] {
    let mut site = Site::single_node(
        &[
            &[
                "network create lan --uplink eth1 --uplink eth2",
                "netio shape eth2 --rate 100mbit",
            ],
            commands,
        ]
        .concat(),
    );
    site.exchange(Wire(2), &sample_frame(mac(2), BROADCAST_MAC), Wire(1));

    let mut delays = streams.map(|_| Vec::new());
    for step in 0..2 * STEPS {
        for (port, (dscp, bytes, _)) in streams
            .iter()
            .enumerate()
            .filter(|(_, it)| step % it.2 == 0)
        {
            let payload = [&step.to_le_bytes()[..], &vec![0; bytes - 50]].concat();
            let frame = udp(
                (mac(1), mac(2)),
                "10.1.0.1:1",
                &format!("10.1.0.2:{port}"),
                &payload,
            );
            site.send(Wire(1), &with_byte(frame, TOS_OFFSET, dscp << 2));
        }

        site.run_for_us(STEP_US);
        for frame in site.receive(Wire(2)).iter().filter(|_| step >= STEPS) {
            delays[usize::from(frame[37])]
                .push((step + 1 - u64::from_le_bytes(frame[42..50].try_into().unwrap())) * STEP_US);
        }
    }
    site.assert_no_buffers_leaked();

    let measured = std::array::from_fn(|index| {
        let delays = &mut delays[index];
        delays.sort_unstable();
        let rate = (delays.len() * streams[index].1) as f64 * 1e6 / (STEPS * STEP_US) as f64;
        (rate / BYTES_PER_S, delays[delays.len() * 99 / 100])
    });
    println!("{commands:?}: {measured:.4?}");
    measured
}

fn assert_shares<const N: usize>(measured: [(f64, u64); N], expected: [f64; N]) {
    let is_near = measured
        .iter()
        .zip(expected)
        .all(|(it, share)| (it.0 / share - 1.0).abs() < 0.05);
    assert!(is_near, "{measured:?} instead of {expected:?}");
}

#[test]
fn the_highest_class_keeps_its_latency_under_a_flood_of_the_lowest() {
    let [alone] = offer(&[], [CONTROL]);
    let [control, flood] = offer(&[], [CONTROL, FLOOD]);
    assert!(control.1 * 10 <= alone.1 * 12 && flood.1 > 100 * alone.1);
    assert_shares([control, flood], [alone.0, 1.0 - alone.0]);
}

#[test]
fn shares_follow_the_weights_whatever_the_sizes_of_frames() {
    for shape in [
        "netio shape eth2 --scheduler wfq",
        "netio shape eth2 --scheduler drr",
    ] {
        let measured = offer(
            &[shape, "netio class eth2 video --weight 7"],
            [FLOOD, (0, 200, 2), (34, 700, 3)],
        );
        assert_shares(measured, [0.1, 0.2, 0.7]);
    }
}

#[test]
fn classes_and_senders_stay_within_their_rates() {
    assert_shares(
        offer(
            &["netio class eth2 voice --rate 30mbit"],
            [(46, 1000, 3), FLOOD],
        ),
        [0.3, 0.7],
    );
    assert_shares(
        offer(&["network connect lan eth1 --limit 40mbit"], [FLOOD]),
        [0.4],
    );
}

#[test]
fn fq_codel_shares_among_flows_and_shortens_a_standing_queue() {
    const FQ_CODEL: &[&str] = &["netio shape eth2 --scheduler fq-codel"];
    let [thin, one, two] = offer(FQ_CODEL, [(0, 100, 101), (0, 1514, 3), (0, 500, 3)]);
    assert!(thin.1 < 300);
    assert_shares([one, two], [0.5, 0.5]);
    let slightly_more = [(0, 1275, 5)];
    assert!(offer(FQ_CODEL, slightly_more)[0].1 < offer(&[], slightly_more)[0].1);
}
