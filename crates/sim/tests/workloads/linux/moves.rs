//! `schedule rebalance` and `schedule migrate`.

use super::{Home, WITHIN};
use crate::assert_contains;
use rayos_base::time::Duration;
use rayos_sim::guest::Action;
use rayos_sim::segment::Faults;

const HINT: &str = "schedule rebalance";
const PROJECT: &str = "name: shop
services:
  a: {image: 'busybox:1', command: ['use 24; repeat; sleep 1'], restart: always}
  b: {image: 'busybox:1', command: ['use 24; repeat; sleep 1'], restart: always}
  c: {image: 'busybox:1', command: ['use 24; repeat; sleep 1'], restart: always}
";

/// The number of containers on each node.
fn counts(home: &mut Home) -> [usize; 3] {
    [1, 2, 3].map(|node| {
        let line = format!("schedule containers | where node={node}");
        home.site.world.exec_ok(2, &line).matches("shop-").count()
    })
}

#[test]
fn a_rebalance_fills_empty_nodes_and_restarts_nothing_even_if_a_migration_fails() {
    let mut home = Home::with_three_nodes();
    let world = &mut home.site.world;
    world.exec_ok(0, "schedule drain 2; schedule drain 3");
    world.put_file(0, "shop.yml", PROJECT.as_bytes()).unwrap();
    world.exec_ok(0, "schedule apply shop.yml --detach");
    home.wait_for("status", "3 containers and");
    let undrain = "schedule undrain 2; schedule undrain 3";
    home.site.world.exec_ok(0, undrain);
    home.site.make_leader(2);
    home.site.wait(5000);
    assert_eq!(counts(&mut home), [3, 0, 0]);
    let problems = home.site.world.exec_ok(0, "status problems");

    // Nodes 1 and 2 still reach the leader, but not each other.
    home.site.lan.cut(0, 1);
    home.site.lan.cut(1, 0);
    let answer = home.site.world.exec_ok(2, HINT);
    assert_eq!(counts(&mut home), [2, 0, 1], "{answer}");
    assert_contains(&answer, "stayed");
    let hint = problems.lines().find(|it| it.contains(HINT));
    assert!(hint.is_some_and(|it| it.starts_with("info")), "{problems}");

    home.site.lan.heal();
    home.wait_for("status", "3 of 3 up");
    home.site.wait(3000);
    let answer = home.site.world.exec_ok(2, HINT);
    assert_eq!(counts(&mut home), [1, 1, 1], "{answer}");
    assert_eq!(home.count(&Action::Started), 3);

    assert_eq!(home.site.world.exec_ok(2, HINT), "none\n");
    let problems = home.site.world.exec_ok(0, "status problems");
    assert!(!problems.contains(HINT), "{problems}");
}

#[test]
fn another_node_shows_the_progress_of_a_migration() {
    let mut home = Home::with_three_nodes();
    let source = home.deploy_shop();
    let destination = (source + 1) % 3;
    let bystander = (source + 2) % 3;

    // Each round of the copy takes several round trips, so the migration lasts long enough to be seen.
    home.site.lan.set_faults(Faults {
        delay: Duration::from_millis(20),
        ..Faults::default()
    });
    let line = format!("schedule migrate shop-web-1 {}\n", destination + 1);
    home.site.world.feed(source, line.as_bytes());

    let deadline = home.now() + WITHIN;
    let mut shown = String::new();
    while !shown.contains("migrated") {
        assert!(home.now() < deadline, "{shown}");
        shown += &home.site.world.exec_ok(bystander, "schedule migration");
        home.site.wait(50);
    }

    // Only the pause and the two counts of connections are unknown, and the bytes that were sent are not.
    let has_progress = |row: &str| row.contains("round ") && row.matches("unknown").count() == 3;
    assert!(shown.lines().any(has_progress), "{shown}");
}
