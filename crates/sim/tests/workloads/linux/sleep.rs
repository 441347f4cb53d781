//! Ticks skip the containers to which nothing has happened.

use super::Home;
use rayos_base::time::Duration;

impl Home {
    /// The number of turns that the node has given to its containers.
    fn steps(&mut self) -> u64 {
        let answer = self
            .site
            .world
            .exec_ok(0, "observe metrics containers_steps");
        let mut words = answer.split_whitespace();
        words.find_map(|it| it.parse().ok()).unwrap()
    }
}

#[test]
fn a_sleeping_container_gets_few_turns_however_many_ticks_there_are() {
    let mut home = Home::with_one_node();
    let line = "containers run busybox:1 --name idle -- 'repeat; sleep 600; trap; exit 0'";
    home.site.world.exec_ok(0, line);
    home.site.wait(20_000);

    // Each command takes several ticks.
    let before = home.steps();
    for _ in 0..500 {
        home.site.world.exec_ok(0, "uptime");
        home.site.wait(10);
    }
    let steps = home.steps() - before;
    assert!(steps < 50, "{steps} turns");

    // An event ends the sleep at once.
    let limit = Duration::from_millis(400);
    let answer = home.site.world.try_exec(0, "containers stop idle", limit);
    assert!(answer.is_some_and(|it| it.has_succeeded));
}
