//! Wall time in whole kernels, from the real-time clock and from NTP.

use rayos_base::time::Duration;
use rayos_base::wall_time::WallTime;
use rayos_sim::dhcp::{DhcpHost, DhcpServer};
use rayos_sim::segment::Segment;
use rayos_sim::{Settings, World};

fn settings(rtc: Option<WallTime>, command_line: &str) -> Settings {
    Settings {
        command_line: format!("shell=framed {command_line}"),
        rtc,
        ..Settings::default()
    }
}

/// A kernel and a host that serves DHCP and NTP.
fn with_server(settings: Settings, time: WallTime) -> (World, DhcpHost) {
    let segment = Segment::new(1);
    let world = World::new(vec![Settings {
        segments: vec![segment.clone()],
        ..settings
    }]);
    let mut server = DhcpServer::new(1, 1);
    server.has_time = true;
    let mut host = DhcpHost::new(&segment, server);
    host.time = Some(time);
    (world, host)
}

fn lines(world: &mut World, command: &str) -> String {
    let text = world.exec_ok(0, command);
    let words = text
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    words.collect::<Vec<_>>().join("\n")
}

#[test]
fn a_machine_without_a_clock_does_not_know_the_time_until_a_server_says_it() {
    let time = WallTime::EARLIEST_PLAUSIBLE + Duration::from_secs(86_400);
    let (mut world, mut host) = with_server(settings(None, ""), time);
    let output = lines(&mut world, "date");
    assert!(output.starts_with("time unknown\n"), "{output}");
    assert!(lines(&mut world, "uptime").starts_with("started unknown\n"));

    host.run_for(&mut world, Duration::from_secs(10));
    let output = lines(&mut world, "date");
    assert!(
        output.starts_with("time 2025-01-02T00:00:10Z\n"),
        "{output}"
    );
    assert!(output.contains("source ntp 10.1.0.1\n"), "{output}");
    assert!(output.ends_with("ntp synchronized"), "{output}");
    // Instants from before the clock was set can now be shown as wall times too.
    let output = lines(&mut world, "uptime");
    assert!(
        output.starts_with("started 2025-01-02T00:00:00Z\n"),
        "{output}"
    );
    let output = lines(&mut world, "log | match clock");
    assert!(output.contains("set to 2025-01-02T00:00:0"), "{output}");
    // After one NTP exchange, the kernel sends no more requests for a while.
    host.run_for(&mut world, Duration::from_secs(600));
    assert_eq!(host.ntp_requests, 1);
}

#[test]
fn a_clock_that_is_a_little_off_is_slewed() {
    let rtc = WallTime::EARLIEST_PLAUSIBLE;
    let (mut world, mut host) =
        with_server(settings(Some(rtc), ""), rtc + Duration::from_millis(100));
    host.run_for(&mut world, Duration::from_secs(10));
    let output = lines(&mut world, "date");
    assert!(
        output.contains("offset 100.0 ms\n") || output.contains("offset 99.9 ms\n"),
        "{output}"
    );
    assert!(
        lines(&mut world, "log | match clock").ends_with("set to 2025-01-01T00:00:00Z from rtc")
    );
}

#[test]
fn time_servers_of_a_lease_are_left_alone_when_the_configuration_says_so() {
    let (mut world, mut host) =
        with_server(settings(None, "ntp=off"), WallTime::EARLIEST_PLAUSIBLE);
    host.run_for(&mut world, Duration::from_secs(60));
    assert_eq!(host.ntp_requests, 0);
    let output = lines(&mut world, "date");
    assert!(
        output.ends_with("ntp no server; boot with ntp=SERVER"),
        "{output}"
    );
}
