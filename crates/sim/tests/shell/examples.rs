//! Help, its examples and the tour.

use rayos_base::time::Duration;
use rayos_kernel::shell::catalog::commands;
use rayos_sim::segment::Segment;
use rayos_sim::{DiskSettings, Settings, TextScreen, World, programs};

/// The commands whose examples need other nodes.
const NEED_CLUSTER: [&str; 3] = ["cluster", "diststore", "shard"];

/// The examples of these commands run in QEMU.
const NEED_HARDWARE: [&str; 4] = ["dhcp", "display", "mem", "profile"];

/// Boots a cluster whose first node has a spare disk and the files that the examples name.
fn boot(nodes: u64) -> World {
    let lan = Segment::new(0);
    let key = "cluster-key=examples-key-0123456789abcdef0123";
    let settings = (1..=nodes).map(|node| Settings {
        seed: node,
        command_line: format!("shell=framed debug=1 ip=off node={node} founders={nodes} {key}"),
        segments: vec![Segment::new(node), lan.clone()],
        memory_bytes: 512 << 20,
        disks: vec![DiskSettings::ssd(256), DiskSettings::ssd(64)],
        ..Settings::default()
    });
    let mut world = World::with_formatted_disks(settings.collect(), Duration::from_secs(3));
    for (file, program) in [
        ("web.wasm", "web"),
        ("web2.wasm", "web"),
        ("report.wasm", "hello"),
    ] {
        world
            .put_file(0, file, &programs::compile(program).unwrap())
            .unwrap();
    }
    let shop = b"services: {web: {image: web.wasm, expose: [80]}}";
    world.put_file(0, "shop.yml", shop).unwrap();
    world.exec_ok(0, "put notes.txt hello; put password.txt secret");
    world
}

#[test]
fn every_command_has_examples_that_work() {
    let mut failures = Vec::new();
    for command in commands() {
        assert!(!command.examples.is_empty(), "{}", command.name);
        if NEED_HARDWARE.contains(&command.name) {
            continue;
        }

        let mut world = boot(if NEED_CLUSTER.contains(&command.name) {
            3
        } else {
            1
        });
        for example in command.examples {
            let answer = world.exec(0, example);
            // These get as far as they can without a terminal, a boot stick, a blank node, an outage or a real processor.
            let is_excused = match command.name {
                "watch" => answer.text.contains("needs an interactive console"),
                "edit" => answer.text.contains("needs a terminal"),
                "cluster" => ["no blank node", "needs no rescue", "not installed"]
                    .iter()
                    .any(|it| answer.text.contains(it)),
                "install" => answer.text.contains("boot"),
                "boot" => answer.text.contains("not installed"),
                "vm" => example.contains("--image") && answer.text.contains("cannot run"),
                _ => false,
            };

            if !answer.has_succeeded && !is_excused {
                failures.push(format!("{example}: {}", answer.text));
            }
            if command.examples.len() > 1 {
                world.run_for(Duration::from_secs(2));
            }
        }
    }

    assert!(failures.is_empty(), "{failures:#?}");
}

/// Types a line, and returns what it adds to a terminal of that width.
fn type_line(world: &mut World, columns: usize, line: &str) -> String {
    world.feed(0, format!("\r\x1b[200;{columns}R").as_bytes());
    world.run_for(Duration::from_millis(50));
    world.serial(0).take_output();
    world.feed(0, format!("{line}\r").as_bytes());
    world.run_for(Duration::from_secs(2));
    // A wider screen shows the lines that the terminal would have to break.
    let mut screen = TextScreen::new(2 * columns);
    screen.feed(&world.serial(0).take_output());
    screen.text()
}

#[test]
fn help_and_the_tour_fit_narrow_and_wide_terminals() {
    let mut world = World::single(Settings {
        command_line: String::new(),
        segments: vec![Segment::new(0)],
        ..Settings::default()
    });
    for columns in [60, 80, 200] {
        let help = type_line(&mut world, columns, "help");
        assert!((10..=24).contains(&help.lines().count()), "{help}");
        let words = Vec::from_iter(help.split_whitespace());
        assert!(commands().all(|it| words.contains(&it.name)), "{help}");

        let topics = commands().map(|it| format!("help {}", it.name));
        for line in topics.chain((1..=10).map(|stop| format!("tour {stop}"))) {
            let text = type_line(&mut world, columns, &line);
            let fits = text
                .lines()
                .all(|it| it.trim_end().chars().count() <= columns);
            assert!(
                fits && !text.contains("error:") && text.trim_end().ends_with("rayos>"),
                "{columns}: {text}"
            );
        }
    }
}
