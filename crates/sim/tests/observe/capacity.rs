//! Exhausted limits are reported, and appear in `status all` and `limits`.

use rayos_base::limits::{LINE_MAX, TRACE_EVENTS_MAX};
use rayos_base::time::{Duration, Instant};
use rayos_base::trace::TraceEventKind;
use rayos_kernel::cmdline::capacity::Capacity;
use rayos_kernel::cmdline::limits::CONFIG_PROBLEMS_MAX;
use rayos_kernel::subsystem::Machine;
use rayos_sim::framed::Answer;
use rayos_sim::{Settings, World};

fn world(command_line: &str) -> World {
    World::with_command_line(&format!("shell=framed {command_line}"))
}

fn run(world: &mut World, line: &[u8]) -> Answer {
    for part in line.chunks(1024) {
        world.feed(0, part);
        world.run_for(Duration::from_millis(1));
    }
    world.feed(0, b"\n");
    let answer = world.read_answer(0, Duration::from_secs(5));
    answer.expect("no answer")
}

#[test]
fn a_report_that_does_not_fit_is_cut_at_a_row_and_says_so() {
    let mut world = world("");
    for number in 0..TRACE_EVENTS_MAX as u64 {
        let trace = world.machine(0).trace();
        trace.push(Instant::ZERO, 0, TraceEventKind::Wake, number, 7);
    }
    let line = format!("trace ring --count {TRACE_EVENTS_MAX}");
    let answer = run(&mut world, line.as_bytes());
    assert!(answer.has_succeeded);
    let lines: Vec<&str> = answer.text.lines().collect();
    assert_eq!(
        lines.last(),
        Some(&"(output truncated; narrow it with a filter, such as match or where)")
    );
    assert!(
        lines[lines.len() - 2].ends_with("  7"),
        "{}",
        lines[lines.len() - 2]
    );
    let json = run(&mut world, format!("{line} --json").as_bytes());
    assert!(json.text.ends_with("],\"cut\":true}\n"));
    assert_near(&mut world, "REPORT_CELLS_MAX");
}

#[test]
fn a_line_that_is_too_long_or_no_text_is_refused_and_the_next_one_works() {
    let mut world = world("");
    let answer = run(&mut world, &vec![b'x'; 3 * LINE_MAX]);
    assert!(!answer.has_succeeded);
    assert!(
        answer
            .text
            .starts_with("error: the line has 3072 bytes; at most 1024 are taken")
    );
    let answer = run(&mut world, b"echo \xff\xfe");
    assert_eq!(answer.text, "error: the line is not UTF-8 text at byte 6\n");
    assert_eq!(run(&mut world, b"echo ok").text, "ok\n");
    assert_near(&mut world, "LINE_MAX");
}

#[test]
fn excess_configuration_problems_are_counted() {
    let words: Vec<String> = (0..CONFIG_PROBLEMS_MAX + 3)
        .map(|n| format!("w{n}"))
        .collect();
    let mut world = world(&words.join(" "));
    let status = run(&mut world, b"status all");
    assert!(status.text.contains("and 3 more"));
    assert_near(&mut world, "CONFIG_PROBLEMS_MAX");
}

#[test]
fn a_rejection_appears_in_the_log_and_in_status() {
    let mut world = world("");
    assert!(
        !run(&mut world, b"status all")
            .text
            .contains("limit was reached")
    );
    run(&mut world, &vec![b'x'; 3 * LINE_MAX]);
    run(&mut world, b"echo ok");
    world.run_for(Duration::from_secs(2));
    let expected = "line: limit of 1024 reached, 1 refused; see limits";
    let log = run(&mut world, b"log warn").text;
    assert_eq!(log.matches(expected).count(), 1, "{log}");
    let status = run(&mut world, b"status all").text;
    let table = status.split("refused because a limit was reached:").nth(1);
    assert!(
        table.is_some_and(|table| table.contains("line ")),
        "{status}"
    );
}

/// Asserts that `status all` lists `name` as near its limit, and that `limits` shows refusals for it.
fn assert_near(world: &mut World, name: &str) {
    let status = run(world, b"status all");
    let near = status.text.split("near their limit:").nth(1).unwrap();
    assert!(near.contains(name), "{near}");
    let limits = run(
        world,
        format!("limits | where name={name} | where refused>0").as_bytes(),
    );
    assert!(limits.text.contains(name), "{}", limits.text);
}

#[test]
fn a_report_of_any_length_goes_out_over_a_console_of_any_speed() {
    for speed in [50, 960, 11_520, 0] {
        let mut world = world("");
        let fast = run(&mut world, b"limits --json").text;
        world.serial(0).set_speed(speed);
        let within = Duration::from_secs(1200);
        let slow = world.try_exec(0, "limits --json", within);
        let slow = slow.expect("no answer").text;
        // The usage figures differ in a few digits.
        assert!(slow.len().abs_diff(fast.len()) < 100);
        assert!(slow.ends_with("]}]}\n"), "{slow}");
    }
}

#[test]
fn capacities_follow_memory_and_can_be_set_as_far_as_it_allows() {
    let set = "limit=TCP_CONNECTIONS_MAX:49152 limit=TLS_BYTES_MAX:5M limit=FLOWS_MAX:2000 \
        limit=FLOWS_TENANT_MAX:300 limit=ROUTED_CONNECTIONS_MAX:9000 limit=S3_REQUESTS_MAX:0";
    for (memory_mib, settings, values) in [
        (512, "", [7680, 30 << 20, 16_384, 128, 8192, 16, 128]),
        (
            16_384,
            "",
            [49_152, 1022 << 20, 64_512, 4096, 65_536, 256, 512],
        ),
        (256, set, [8192, 5 << 20, 2000, 300, 9000, 16, 96]),
    ] {
        let mut world = World::single(Settings {
            memory_bytes: memory_mib << 20,
            command_line: format!("shell=framed {settings}"),
            ..Settings::default()
        });
        for (name, value) in Capacity::NAMES.into_iter().zip(values) {
            let rows = world.exec_ok(0, &format!("limits | where value={value}"));
            let is_shown = rows.lines().any(|it| it.starts_with(name));
            assert!(is_shown, "{name} with {memory_mib} MiB: {rows}");
        }
    }
}
