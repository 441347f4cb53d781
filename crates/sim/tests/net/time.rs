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
    // The next requests follow after 64, 128 and 256 s.
    host.run_for(&mut world, Duration::from_secs(600));
    assert_eq!(host.ntp_requests, 4);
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

/// How far a node's wall clock is from a true clock that showed `origin` when the world began.
fn error_ms(world: &mut World, node: usize, origin: WallTime) -> i64 {
    let now = world.now();
    world.machine(node).advance_to(now);
    let cx = world.kernel(node).cx();
    let time = cx.clock.at(cx.now()).unwrap();
    time.nanos_after(origin + Duration::from_nanos(now.as_nanos())) / 1_000_000
}

const ORIGIN: WallTime = WallTime::from_secs(1_900_000_000);
const YEAR: i64 = 365 * 86_400;

fn off_by(secs: i64) -> WallTime {
    WallTime::from_secs(ORIGIN.as_secs().saturating_add_signed(secs))
}

#[test]
fn a_wrong_and_drifting_clock_follows_the_server_and_the_rtc_is_corrected() {
    let machine = Settings {
        clock_drift_ppm: 200,
        ..settings(Some(off_by(-3 * YEAR)), "")
    };
    let (mut world, mut host) = with_server(machine, ORIGIN);
    for _ in 0..20 {
        host.run_for(&mut world, Duration::from_secs(100));
        assert!(error_ms(&mut world, 0, ORIGIN).abs() < 100);
    }
    // The real-time clock and the server have each set the clock once.
    assert_eq!(
        lines(&mut world, "log | match clock")
            .matches("set to 20")
            .count(),
        2
    );

    world.power_cycle(0);
    world.run_for(Duration::from_secs(1));
    assert!(error_ms(&mut world, 0, ORIGIN).abs() < 1_000);
}

#[test]
fn a_pull_by_https_waits_for_the_first_reply_of_the_server() {
    for rtc in [None, Some(off_by(-3 * YEAR))] {
        let (mut world, mut host) = with_server(settings(rtc, "ntp=10.1.0.1"), ORIGIN);
        let second = Duration::from_secs(1);
        world.run_for(second);
        let pull = "containers pull https://127.0.0.1/nothing app";
        world.serial(0).take_output();
        world.feed(0, format!("{pull}\n").as_bytes());
        world.run_for(second);

        host.run_for(&mut world, Duration::from_secs(15));
        // The node's own web server answers, so the handshake has succeeded.
        let output = world.serial(0).take_output();
        let answer = String::from_utf8_lossy(&output);
        assert!(answer.contains("404"), "{answer}");
    }
}

#[test]
fn without_a_server_the_nodes_agree_and_an_admin_sets_them_all() {
    let mut machines = Settings::founding_nodes(&Segment::new(0), 3, "");
    let clocks = [(9 * YEAR, 200), (0, -200), (-5 * 3600, 200)];
    for (machine, (rtc_error, drift_ppm)) in machines.iter_mut().zip(clocks) {
        machine.rtc = Some(off_by(rtc_error));
        machine.clock_drift_ppm = drift_ppm;
    }
    let world = &mut World::with_formatted_disks(machines, Duration::from_secs(10));
    let agreed_error_ms = |world: &mut World| {
        let errors = [0, 1, 2].map(|node| error_ms(world, node, ORIGIN));
        let spread = errors.iter().max().unwrap() - errors.iter().min().unwrap();
        assert!(spread < 100, "{errors:?}");
        errors[0]
    };
    // Left alone, the clocks would drift 120 ms apart.
    for _ in 0..10 {
        world.run_for(Duration::from_secs(30));
        assert!(agreed_error_ms(world).abs() < 1_000);
    }

    world.exec_ok(1, &format!("date set {}", off_by(-YEAR)));
    world.run_for(Duration::from_secs(5));
    assert!(agreed_error_ms(world) < -YEAR * 1_000);
    (0..3).for_each(|node| world.power_cycle(node));
    world.run_for(Duration::from_secs(10));
    assert!(agreed_error_ms(world) < -YEAR * 1_000);
}

#[test]
fn a_cluster_that_is_founded_with_a_wrong_date_works_once_the_date_is_set() {
    let cases = [
        (None, "the date is unknown"),
        (Some(off_by(-3 * YEAR)), "the date is before this kernel"),
    ];
    for (rtc, problem) in cases {
        let mut machines = Settings::founding_nodes(&Segment::new(0), 3, "");
        for machine in &mut machines {
            machine.rtc = rtc;
            machine.earliest_time = off_by(-YEAR);
        }
        let world = &mut World::with_formatted_disks(machines, Duration::from_secs(10));
        let status = world.exec(0, "status").text;
        assert!(status.contains(problem), "{status}");
        // The node issues its certificate with the wrong date, or fails to.
        let pull = "containers pull https://127.0.0.1/nothing app";
        world.exec(0, pull);

        world.exec_ok(1, &format!("date set {ORIGIN}"));
        world.run_for(Duration::from_secs(10));
        let status = world.exec(0, "status").text;
        assert!(!status.contains("the date is"), "{status}");
        let answer = world.exec(0, pull).text;
        assert!(answer.contains("404"), "{answer}");
    }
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
