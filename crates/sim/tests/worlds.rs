//! Several machines in one world, and lossy serial lines.

use rayos_base::time::Duration;
use rayos_sim::{Settings, World};

fn three_machines() -> World {
    let machine = |seed| Settings {
        seed,
        cores: seed as usize,
        ..Settings::default()
    };
    World::new(vec![machine(1), machine(2), machine(4)])
}

/// Each machine's output for the same commands.
fn transcripts() -> Vec<Vec<u8>> {
    let mut world = three_machines();
    for node in 0..3 {
        world.serial(node).set_loss_one_in(50);
        world.serial(node).set_speed(9_600);
    }
    for line in [
        "status\n",
        "cpu --json\n",
        "limits\n",
        "uptime; trace ring\n",
    ] {
        for node in 0..3 {
            world.feed(node, line.as_bytes());
        }
        world.run_for(Duration::from_millis(137));
    }
    world.run_for(Duration::from_secs(5));
    (0..3)
        .map(|node| world.serial(node).take_output())
        .collect()
}

#[test]
fn the_same_seeds_give_identical_output() {
    let first = transcripts();
    assert_eq!(first, transcripts());
    assert!(first.iter().all(|output| output.len() > 1000));
    assert!(first[0] != first[1] && first[1] != first[2]);
}

#[test]
fn machines_in_one_world_are_independent() {
    let mut world = three_machines();
    for node in 0..3 {
        world.feed(node, b"cpu | where key=cores_online\n");
    }
    world.feed(1, b"poweroff\n");
    world.run_for(Duration::from_secs(1));
    for (node, cores) in [(0, 1), (1, 2), (2, 4)] {
        let output = String::from_utf8(world.serial(node).take_output()).unwrap();
        assert!(
            output.contains(&format!("cores online  {cores}\n")),
            "{output:?}"
        );
        let is_off = !world.machine(node).power_actions.is_empty();
        assert_eq!(is_off, node == 1);
    }
    world.feed(2, b"echo still on\n");
    world.run_for(Duration::from_secs(1));
    let output = world.serial(2).take_output();
    assert_eq!(output, b"\x02still on\n\x030\x05");
}

#[test]
fn a_line_that_loses_bytes_loses_commands_and_nothing_else() {
    let mut world = World::single(Settings::default());
    world.serial(0).set_loss_one_in(7);
    for _ in 0..500 {
        world.feed(0, b"echo some words; mem map | limit 2\n");
        world.run_for(Duration::from_millis(1));
    }
    world.serial(0).set_loss_one_in(0);
    world.feed(0, b"\n");
    world.run_for(Duration::from_millis(1));
    let _ = world.serial(0).take_output();
    world.feed(0, b"echo heard\n");
    world.run_for(Duration::from_millis(1));
    assert_eq!(world.serial(0).take_output(), b"\x02heard\n\x030\x05");
}

#[test]
fn megabytes_without_an_end_are_one_refused_line() {
    let mut world = World::single(Settings::default());
    for _ in 0..1024 {
        world.feed(0, &[b'x'; 2048]);
        world.run_for(Duration::from_millis(1));
    }
    world.feed(0, b"\necho heard\n");
    world.run_for(Duration::from_millis(1));
    let output = String::from_utf8(world.serial(0).take_output()).unwrap();
    let expected = "error: the line has 2097152 bytes; at most 1024 are taken\n\x031\x05";
    assert!(output.contains(expected), "{output:?}");
    assert!(output.ends_with("\x02heard\n\x030\x05"), "{output:?}");
}
