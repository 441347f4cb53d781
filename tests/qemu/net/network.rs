//! RayOS and Linux on one network: pings, large packets, transfers over a bad wire, many connections, hostile frames.

use std::io::Read;
use std::net::{IpAddr, Shutdown};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rayos_base::prng::Prng;
use rayos_socket::checksum::checksum;
use rayos_tests::form;
use rayos_tests::lab::dhcp_server::DhcpServer;
use rayos_tests::lab::guest::Guest;
use rayos_tests::lab::host;
use rayos_tests::lab::wire::Impairments;
use rayos_tests::lab::{GUEST, HOST, HOST_V6, Lab};
use rayos_tests::poll;
use xtask::qemu::devices::DEFAULT_MAC_ADDRESS;

const ADDRESS: IpAddr = IpAddr::V4(GUEST);
const CONFIGURED_WITHIN: Duration = Duration::from_secs(60);
/// How long to wait for closed connections and idle flows to expire. They are retained for minutes by design.
const EXPIRED_WITHIN: Duration = Duration::from_secs(300);

fn transfer_bytes(long: u64) -> u64 {
    form::short_or_long(long / 100, long)
}

const REPLY_WITHIN: Duration = Duration::from_secs(60);
const WHOLE_TRANSFER: u64 = 100_000_000;

/// 5 % packet loss, plus reordering and every other impairment.
const BAD: Impairments = Impairments {
    seed: 5,
    lost: 50,
    duplicated: 5,
    corrupted: 2,
    held_back: 30,
    held_back_for: Duration::from_millis(8),
    delay: Duration::from_millis(1),
};

#[test]
fn pings_are_answered_both_ways() {
    let lab = Lab::new().unwrap();
    let mut guest = Guest::boot_in(&lab, &lab.machine()).unwrap();
    for size in 0..5 {
        host::ping(&lab, ADDRESS, size, REPLY_WITHIN).unwrap();
    }
    guest.run(&format!("net ping {HOST} --count 2")).unwrap();
}

#[test]
fn an_address_from_a_router_is_reachable_over_ipv6() {
    let lab = Lab::new().unwrap();
    let _router = DhcpServer::dnsmasq(&lab, 120, &["--ra-param=bridge0,5,60"]).unwrap();
    let mut guest = Guest::boot(&lab.machine()).unwrap();
    let address = slaac_address();
    guest.wait_until_reachable(&lab, address).unwrap();
    guest.run(&format!("net ping {HOST_V6} --count 2")).unwrap();
    host::check_echo(&lab, address, b"over IPv6").unwrap();
}

/// Returns the address that the machine derives from its MAC address and the lab's prefix (RFC 4291, appendix A).
fn slaac_address() -> IpAddr {
    let bytes: Vec<u16> = DEFAULT_MAC_ADDRESS
        .split(':')
        .map(|byte| u16::from_str_radix(byte, 16).unwrap())
        .collect();
    let mut segments = HOST_V6.segments();
    segments[4] = (bytes[0] ^ 2) << 8 | bytes[1];
    segments[5] = bytes[2] << 8 | 0xff;
    segments[6] = 0xfe00 | bytes[3];
    segments[7] = bytes[4] << 8 | bytes[5];
    IpAddr::from(segments)
}

#[test]
fn jumbo_frames_pass_if_the_device_supports_them() {
    let lab = Lab::with_mtu(9000).unwrap();
    let device = lab.network_device().with_property("host_mtu=9000");
    let mut guest = Guest::boot_in(&lab, &lab.machine_with_nic(device)).unwrap();
    // These sizes exceed a standard Ethernet frame, and the bridge never reassembles fragments.
    for size in 8900..8903 {
        host::ping(&lab, ADDRESS, size, REPLY_WITHIN).unwrap();
    }
    host::send_pattern(&lab, ADDRESS, 1_000_000).unwrap();
    guest.check_health().unwrap();
}

fn transfers_both_ways(lab: &Lab, guest: &mut Guest, bytes: u64) -> anyhow::Result<()> {
    guest.wait_until_reachable(lab, ADDRESS)?;
    let begun = Instant::now();
    let sum = host::send_pattern(lab, ADDRESS, bytes)?;
    let sent_within = begun.elapsed();
    poll::until("the machine's own sum", CONFIGURED_WITHIN, || {
        Ok((guest.service_field("discard", "last_bytes")? == bytes).then_some(()))
    })?;
    let reported = guest.service_field("discard", "last_checksum")?;
    ensure!(
        reported == format!("{sum:016x}"),
        "the host sent {sum:016x}, the machine read {reported}"
    );
    let begun = Instant::now();
    host::receive_pattern(lab, ADDRESS, bytes)?;
    let received_within = begun.elapsed();
    println!("{bytes} bytes to the machine in {sent_within:?}, from it in {received_within:?}");
    guest.check_health()
}

#[test]
fn a_transfer_arrives_whole_over_a_good_wire() {
    let lab = Lab::new().unwrap();
    let mut guest = Guest::boot(&lab.machine()).unwrap();
    transfers_both_ways(&lab, &mut guest, transfer_bytes(WHOLE_TRANSFER)).unwrap();
    let path = guest.run("netio").unwrap();
    let in_place = path.number("data path", "tcp_sent_in_place_bytes").unwrap();
    // Only virtio cards transmit directly from TCP's buffers.
    assert_eq!(in_place > 0, lab.network_device().model.is_none());
}

#[test]
fn a_transfer_arrives_whole_over_a_bad_wire() {
    let lab = Lab::new().unwrap();
    let (config, wire) = lab.machine_behind_wire(BAD).unwrap();
    let mut guest = Guest::boot(&config).unwrap();
    transfers_both_ways(&lab, &mut guest, transfer_bytes(WHOLE_TRANSFER))
        .with_context(|| format!("the wire: {:?}", wire.counters))
        .unwrap();
}

#[test]
fn transfers_work_without_optional_device_features() {
    let lab = Lab::new().unwrap();
    let plain = [
        "csum",
        "guest_csum",
        "host_tso4",
        "host_tso6",
        "guest_tso4",
        "guest_tso6",
        "mrg_rxbuf",
        "event_idx",
        "indirect_desc",
        "ctrl_vq",
    ];
    let device = plain.iter().fold(lab.network_device(), |device, name| {
        device.with_feature(name, false)
    });
    let mut guest = Guest::boot(&lab.machine_with_nic(device)).unwrap();
    transfers_both_ways(&lab, &mut guest, 1_000_000).unwrap();
}

/// Limits on state that outlives a closed connection.
const LINGERING_LIMITS: [&str; 3] = ["TCP_TIME_WAIT_MAX", "FLOWS_MAX", "FLOWS_TENANT_MAX"];

#[test]
fn a_thousand_connections_leave_every_pool_as_it_was() {
    let count = form::short_or_long(200, 1000);
    let lab = Lab::new().unwrap();
    let mut guest = Guest::boot_in(&lab, &lab.machine()).unwrap();

    // The first connection triggers one-off allocations.
    host::check_echo(&lab, ADDRESS, b"first").unwrap();
    let mut before = guest.limit_usage().unwrap();
    if !form::is_long_run() {
        // The state of closed connections takes a minute to expire, so the short form ignores it.
        before.retain(|(name, _)| !LINGERING_LIMITS.contains(&name.as_str()));
        before.extend(LINGERING_LIMITS.map(|name| (name.to_string(), u64::MAX)));
    }

    for number in 0..count {
        match number % 4 {
            0 => host::check_echo(&lab, ADDRESS, b"hello").unwrap(),
            // Closing with unread chargen data sends a reset.
            1 => drop(host::connect(&lab, ADDRESS, 19).unwrap()),
            2 => drop(host::connect(&lab, ADDRESS, 9).unwrap()),
            _ => {
                let mut stream = host::connect(&lab, ADDRESS, 7).unwrap();
                stream.shutdown(Shutdown::Write).unwrap();
                assert_eq!(stream.read(&mut [0]).unwrap(), 0);
            }
        }
    }

    let served = poll::until("all connections to be accepted", REPLY_WITHIN, || {
        let report = guest.run("net services")?;
        let counts = report.column("services", "connections")?;
        let served: u64 = counts.iter().filter_map(|it| it.as_u64()).sum();
        Ok((served > count).then_some(served))
    })
    .unwrap();
    assert_eq!(served, count + 1);

    guest
        .wait_for_baseline_usage(&before, EXPIRED_WITHIN)
        .unwrap();
    guest.check_health().unwrap();
}

#[test]
fn a_port_that_nobody_listens_on_is_not_opened() {
    let lab = Lab::new().unwrap();
    let _guest = Guest::boot_in(&lab, &lab.machine()).unwrap();
    let stream = host::start_connect(&lab, HOST, 23).unwrap();
    // Frames are handled in order, so an answer to the SYN would arrive before the echo.
    host::check_echo(&lab, ADDRESS, b"after the SYN").unwrap();
    // The SYN is either refused or silently dropped by the firewall.
    assert!(stream.peer_addr().is_err());
}

/// A plausible but malformed frame.
fn hostile_frame(prng: &mut Prng) -> Vec<u8> {
    let hardware: Vec<u8> = DEFAULT_MAC_ADDRESS
        .split(':')
        .map(|byte| u8::from_str_radix(byte, 16).unwrap())
        .collect();

    let mut frame = Vec::new();
    match prng.below(4) {
        0 => frame.extend([0xff; 6]),
        1 => frame.extend([0x33, 0x33, 0, 0, 0, 1]),
        _ => frame.extend(&hardware),
    }
    frame.extend([0x52, 0x54, 0, 0, 0, 9]);
    let kind: [u8; 2] = [[8, 0], [8, 6], [0x86, 0xdd], [0x81, 0]][prng.below(4) as usize];
    frame.extend(kind);

    let length = prng.below(200) as usize;
    let mut payload: Vec<u8> = (0..length).map(|_| prng.next_u64() as u8).collect();
    let start: &[u8] = match kind {
        [8, 0] => &[
            0x45, 0, 0, 60, 0, 0, 0, 0, 64, 6, 0, 0, 10, 77, 0, 1, 10, 77, 0, 2,
        ],
        [8, 6] => &[0, 1, 8, 0, 6, 4, 0, 1],
        [0x86, 0xdd] => &[0x60, 0, 0, 0, 0, 40, 6, 64],
        _ => &[],
    };

    // Keep most of the header valid, so that the frame gets deep into the parser.
    for (byte, right) in payload.iter_mut().zip(start) {
        if !prng.one_in(12) {
            *byte = *right;
        }
    }

    if kind == [8, 0] && payload.len() >= 20 && !prng.one_in(4) {
        payload[9] = [1, 6, 17, 2][prng.below(4) as usize];
        payload[10..12].fill(0);
        let sum = checksum(&payload[..20]);
        payload[10..12].copy_from_slice(&sum.to_be_bytes());
    }

    frame.extend(payload);
    frame
}

#[test]
fn hostile_frames_break_nothing() {
    let count = form::short_or_long(5_000, 100_000);
    let lab = Lab::new().unwrap();
    let (config, wire) = lab.machine_behind_wire(Impairments::default()).unwrap();
    let mut guest = Guest::boot_in(&lab, &config).unwrap();
    let mut prng = Prng::new(99);
    for number in 0..count {
        let mut frame = hostile_frame(&mut prng);
        if prng.one_in(10) {
            // Keep at least one byte: QEMU treats an empty datagram as end of file and stops reading.
            frame.truncate(1 + prng.below(frame.len() as u64) as usize);
        }
        assert!(wire.inject(&frame), "frame {number} is not taken");
        if number % 1000 == 999 {
            guest.wait_until_reachable(&lab, ADDRESS).unwrap();
        }
    }
    host::check_echo(&lab, ADDRESS, b"still there").unwrap();
    let report = guest.run("net status").unwrap();
    let errors = report.column("drops", "received").unwrap();
    let dropped: u64 = errors.iter().filter_map(|count| count.as_u64()).sum();
    println!("of {count} hostile frames {dropped} were dropped with a reason");
    // Frames not counted as dropped were valid by chance, or belong to a protocol with its own error counters.
    assert!(dropped > count / 4, "{dropped} of {count}");
    guest.check_health().unwrap();
}
